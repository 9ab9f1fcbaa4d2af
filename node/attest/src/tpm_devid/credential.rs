//! `TPM2_MakeCredential` without a TPM (TPM 2.0 Part 1 §24).

use aws_lc_rs::cipher::{AES_128, EncryptingKey, EncryptionContext, UnboundCipherKey};
use aws_lc_rs::hmac;
use aws_lc_rs::rsa::{
    OAEP_SHA256_MGF1SHA256, OaepPublicEncryptingKey, PublicEncryptingKey, PublicKeyComponents,
};
use chancery_base::environment;
use chancery_client::attest::binary::{Base64, sized};
use chancery_client::attest::tpm_devid::messages::Activation;
use chancery_client::attest::tpm_devid::public::{Public, algorithm};
use chancery_identity::pki::SubjectKey;

/// Encrypts `secret` so that only the TPM with `ek` decrypts it, and only while it holds the key
/// with this `name`. `None` unless `ek` is an RSA key with SHA-256 and AES-128.
pub(super) fn make(ek: &Public, name: &[u8], secret: &[u8]) -> Option<Activation> {
    let SubjectKey::Rsa { n, e } = &ek.key else {
        return None;
    };
    if ek.symmetric != Some([algorithm::AES, 128, algorithm::CFB])
        || !ek.name.starts_with(&algorithm::SHA256.to_be_bytes())
    {
        return None;
    }
    let seed = environment::random::<32>();
    let key: PublicEncryptingKey = PublicKeyComponents { n, e }.try_into().ok()?;
    let key = OaepPublicEncryptingKey::new(key).ok()?;
    let mut encrypted_seed = vec![0; key.ciphertext_size()];
    key.encrypt(
        &OAEP_SHA256_MGF1SHA256,
        &seed,
        &mut encrypted_seed,
        Some(b"IDENTITY\0"),
    )
    .ok()?;

    let cipher = UnboundCipherKey::new(&AES_128, &derive(&seed, b"STORAGE\0", name, 128)).ok()?;
    let mut encrypted = sized(secret);
    // The key encrypts one message, so the specification fixes the IV.
    let iv = EncryptionContext::Iv128([0; 16].into());
    EncryptingKey::cfb128(cipher)
        .ok()?
        .less_safe_encrypt(&mut encrypted, iv)
        .ok()?;
    let integrity = mac(
        &derive(&seed, b"INTEGRITY\0", &[], 256),
        &[&encrypted, name],
    );
    Some(Activation {
        credential: Base64([sized(integrity.as_ref()), encrypted].concat()),
        secret: Base64(encrypted_seed),
    })
}

/// `KDFa` with SHA-256, for at most 256 bits (Part 1 §11.4.10.2).
fn derive(seed: &[u8], label: &[u8], context: &[u8], bits: u32) -> Vec<u8> {
    let block = mac(
        seed,
        &[&1u32.to_be_bytes(), label, context, &bits.to_be_bytes()],
    );
    block.as_ref()[..bits as usize / 8].to_vec()
}

fn mac(key: &[u8], parts: &[&[u8]]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &parts.concat())
}
