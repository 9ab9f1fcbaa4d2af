//! Shows which server has written some files. All servers have the same key for backups, and so has the thief of one.

use anyhow::{Context as _, anyhow};
use aws_lc_rs::digest::{self, SHA256};
use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _,
    UnparsedPublicKey,
};

use crate::archive::Files;

const KEY: &str = "writer.key";
const SIGNATURE: &str = "writer.signature";
const LABEL: &[u8] = b"chancery backup writer v1\n";

/// Adds the server's peer key, given as PKCS#8, and its signature of all other files.
///
/// # Errors
/// The key is damaged.
pub fn add(files: &mut Files, peer_key: &[u8]) -> anyhow::Result<()> {
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, peer_key)
        .context("the peer key is damaged")?;
    let failed = |_| anyhow!("cannot sign with the peer key");
    files.insert(
        KEY.into(),
        pair.public_key()
            .as_der()
            .map_err(failed)?
            .as_ref()
            .to_vec()
            .into(),
    );
    #[allow(
        clippy::disallowed_methods,
        reason = "the simulation writes no backups"
    )]
    let signature = pair
        .sign(&SystemRandom::new(), &message(files))
        .map_err(failed)?;
    files.insert(SIGNATURE.into(), signature.as_ref().to_vec().into());
    Ok(())
}

/// The SHA-256 of the writer's peer key, as members record it. `None` without a valid signature.
pub fn writer(files: &Files) -> Option<Vec<u8>> {
    let key = files.get(KEY)?;
    let verified = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &key[..])
        .verify(&message(files), files.get(SIGNATURE)?);
    verified
        .ok()
        .map(|()| digest::digest(&SHA256, key).as_ref().to_vec())
}

fn message(files: &Files) -> Vec<u8> {
    let mut all = digest::Context::new(&SHA256);
    for (name, bytes) in files.iter().filter(|(name, _)| *name != SIGNATURE) {
        all.update(format!("{name}\n{}\n", bytes.len()).as_bytes());
        all.update(bytes);
    }
    [LABEL, all.finish().as_ref()].concat()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn writer_is_unknown_after_any_change() {
        let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING)
            .unwrap()
            .to_pkcs8v1()
            .unwrap();
        let mut files = Files::from([("a".to_owned(), vec![1].into())]);
        assert_eq!(writer(&files), None);
        add(&mut files, key.as_ref()).unwrap();
        assert!(writer(&files).is_some());
        for name in ["a", "b", KEY, SIGNATURE] {
            let mut changed = files.clone();
            changed.insert(name.to_owned(), vec![2].into());
            assert_eq!(writer(&changed), None, "{name}");
        }
    }
}
