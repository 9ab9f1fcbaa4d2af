//! The keys of an agent's earlier SVIDs.
//!
//! A backup records the key that the agent had then. The real host has had that key, and an older copy of its disk
//! never has. So a [`LastingKey`](crate::lasting_key::LastingKey) counts only together with it.
//!
//! Each renewal appends one record: the start of the public key's SHA-256, and the private P-256 key. A full file
//! replaces the previous full one.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::encoding::AsBigEndian as _;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use chancery_base::secret_file::SecretFile;
use zeroize::Zeroizing;

use crate::credentials::ChallengeKey;

/// The file that grows.
pub(crate) const NAME: &str = "agent.former-keys";
/// The last full file.
pub(crate) const FULL_NAME: &str = "agent.former-keys.old";
const DIGEST_START_BYTES: usize = 8;
const RECORD_BYTES: usize = DIGEST_START_BYTES + 32;
/// With an SVID lifetime of one hour, one file lasts for 18 months.
const FILE_BYTES_MAX: usize = 32_768 * RECORD_BYTES;

/// The content of the files.
pub(crate) struct FormerKeys(Vec<Zeroizing<Vec<u8>>>);

impl FormerKeys {
    /// Reads the files of a folder that can be read.
    pub(crate) fn load(dir: &Path) -> Self {
        let read = |name: &str| {
            SecretFile::document(&dir.join(name), FILE_BYTES_MAX)
                .read()
                .ok()
        };
        Self([NAME, FULL_NAME].into_iter().filter_map(read).collect())
    }

    /// The key whose public key has this SHA-256.
    pub(crate) fn find(&self, sha256: &[u8; 32]) -> Option<ChallengeKey> {
        self.0
            .iter()
            .flat_map(|file| file.as_chunks::<RECORD_BYTES>().0)
            .filter_map(|record| record.strip_prefix(&sha256[..DIGEST_START_BYTES]))
            .filter_map(from_private)
            .find(|key| digest(&SHA256, &key.public).as_ref() == sha256)
    }
}

/// Appends a key (PKCS#8 DER), and syncs it. Skips one that is not a P-256 key, because it cannot answer a challenge.
pub(crate) fn append(dir: &Path, pkcs8: &[u8]) -> io::Result<()> {
    let Some(record) = record_of(pkcs8) else {
        return Ok(());
    };
    let path = dir.join(NAME);
    if fs::metadata(&path).is_ok_and(|file| file.len() >= FILE_BYTES_MAX as u64) {
        fs::rename(&path, dir.join(FULL_NAME))?;
    }
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)?;
    // A crash may have left a part of a record.
    let length = file.metadata()?.len();
    let end = length - length % RECORD_BYTES as u64;
    file.write_all_at(&record, end)?;
    file.sync_data()?;
    if end == 0 {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

fn record_of(pkcs8: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let key = ChallengeKey::parse(pkcs8)?;
    let private = key.pair.private_key().as_be_bytes().ok()?;
    let sha256 = digest(&SHA256, &key.public);
    let start = &sha256.as_ref()[..DIGEST_START_BYTES];
    Some(Zeroizing::new([start, private.as_ref()].concat()))
}

fn from_private(private: &[u8]) -> Option<ChallengeKey> {
    let public = PrivateKey::from_private_key(&ECDH_P256, private)
        .ok()?
        .compute_public_key()
        .ok()?;
    let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
    let pair = EcdsaKeyPair::from_private_key_and_public_key(algorithm, private, public.as_ref());
    ChallengeKey::of(pair.ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::{Svid, generate};
    use crate::state::{Keys, State, Store};

    fn new_key() -> Zeroizing<Vec<u8>> {
        generate().unwrap().key
    }

    fn has(dir: &Path, key: &[u8]) -> bool {
        let sha256 = digest(&SHA256, &ChallengeKey::parse(key).unwrap().public);
        FormerKeys::load(dir)
            .find(sha256.as_ref().try_into().unwrap())
            .is_some()
    }

    fn set_length(dir: &Path, length: usize) {
        let file = OpenOptions::new().write(true).open(dir.join(NAME));
        file.unwrap().set_len(length as u64).unwrap();
    }

    fn state(id: &str, key: &[u8]) -> State {
        State {
            svid: Svid {
                id: id.into(),
                chain: vec![vec![1]],
                key: Zeroizing::new(key.to_vec()),
                issued_at: 0,
                expires_at: 0,
            },
            roots: vec![vec![2]],
            reattestable: false,
            members: Vec::new(),
        }
    }

    #[test]
    fn append_after_a_torn_write_keeps_whole_records() {
        let dir = tempfile::tempdir().unwrap();
        let keys = [new_key(), new_key(), new_key()];
        append(dir.path(), &keys[0]).unwrap();
        append(dir.path(), &keys[1]).unwrap();
        set_length(dir.path(), 2 * RECORD_BYTES - 1);

        append(dir.path(), &keys[2]).unwrap();

        assert_eq!(keys.map(|key| has(dir.path(), &key)), [true, false, true]);
    }

    #[test]
    fn append_to_a_full_file_keeps_that_file_and_drops_the_one_before() {
        let dir = tempfile::tempdir().unwrap();
        let keys = [new_key(), new_key(), new_key()];
        for key in &keys {
            append(dir.path(), key).unwrap();
            set_length(dir.path(), FILE_BYTES_MAX);
        }
        assert_eq!(keys.map(|key| has(dir.path(), &key)), [false, true, true]);
    }

    #[test]
    fn save_keeps_each_replaced_key_of_the_agent_with_the_lasting_key() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), Keys::Disk).unwrap();
        let keys = [new_key(), new_key(), new_key(), new_key()];
        let kept = || keys.each_ref().map(|key| has(dir.path(), key));
        store.save(&state("a", &keys[0])).unwrap();
        store.save(&state("a", &keys[1])).unwrap();
        store.save_lasting_key("a", &new_key()).unwrap();
        store.save(&state("a", &keys[2])).unwrap();
        store.save(&state("a", &keys[2])).unwrap();
        store.set_aside().unwrap();
        store.save(&state("a", &keys[3])).unwrap();
        assert_eq!(kept(), [false, true, true, false]);
        let length = fs::metadata(dir.path().join(NAME)).unwrap().len();
        assert_eq!(length, 2 * RECORD_BYTES as u64);

        store.save_lasting_key("b", &new_key()).unwrap();
        assert_eq!(kept(), [false; 4]);
    }

    #[test]
    fn save_that_cannot_keep_the_replaced_key_does_not_replace_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), Keys::Disk).unwrap();
        let key = new_key();
        store.save(&state("a", &key)).unwrap();
        store.save_lasting_key("a", &new_key()).unwrap();
        fs::create_dir(dir.path().join(NAME)).unwrap();

        let error = store.save(&state("a", &new_key())).unwrap_err();

        assert!(error.to_string().contains(NAME), "{error}");
        store.save(&state("a", &key)).unwrap();
    }
}
