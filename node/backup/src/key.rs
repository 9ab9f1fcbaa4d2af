//! The recovery key, and the key that servers derive from it.

use std::sync::Mutex;

use age::pq::{Identity, Recipient};
use age::secrecy::ExposeSecret as _;
use anyhow::{Context as _, anyhow, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use chancery_identity::text::to_utf_8;
use serde::{Deserialize, Serialize};
use zeroize::{ZeroizeOnDrop, Zeroizing};

const PREFIX: &str = "AGE-SECRET-KEY-PQ-1";
/// The prefix, 32 bytes and a checksum in Bech32.
const CHARS: usize = PREFIX.len() + 58;
const SIGNING_LABEL: &[u8] = b"chancery full backup signature v1";

/// Decrypts full backups, and verifies that a server wrote them. It is an identity of age.
pub struct RecoveryKey(pub(crate) Identity);

impl RecoveryKey {
    /// Creates a random key.
    pub fn generate() -> Self {
        Self(Identity::generate())
    }

    /// Finds the key in a text. Letter case, spaces and line breaks do not matter, because people copy it from paper.
    ///
    /// # Errors
    /// The text has no key, a mistyped one, or different ones.
    pub fn find(bytes: &[u8]) -> anyhow::Result<Self> {
        let text = Zeroizing::new(String::from_iter(
            to_utf_8(bytes)
                .iter()
                .filter(|byte| byte.is_ascii_graphic())
                .map(|byte| char::from(byte.to_ascii_uppercase())),
        ));
        let mut keys = text
            .match_indices(PREFIX)
            .map(|(start, _)| &text[start..text.len().min(start + CHARS)]);
        let key = keys
            .next()
            .with_context(|| format!("found no recovery key; it begins with {PREFIX}"))?;
        ensure!(
            keys.all(|other| other == key),
            "found several recovery keys; pass only one"
        );
        key.parse().map(Self).map_err(|_| {
            anyhow!("the recovery key is incomplete or mistyped; compare its {CHARS} characters with the original")
        })
    }

    /// One line, without its end.
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(self.0.to_string().expose_secret().to_owned())
    }

    /// A short name that is no secret.
    pub fn id(&self) -> String {
        id(&self.0.to_public().to_string())
    }

    /// The key for the servers of a cluster.
    pub fn writer_key(&self, cluster_id: &str, generation: u64) -> WriterKey {
        WriterKey {
            cluster_id: cluster_id.to_owned(),
            generation,
            recipient: self.0.to_public().to_string(),
            signing_secret: self.signing_secret().as_ref().to_vec(),
        }
    }

    pub(crate) fn signing_secret(&self) -> hmac::Tag {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.to_text().as_bytes());
        hmac::sign(&key, SIGNING_LABEL)
    }
}

/// Encrypts and signs full backups. It cannot decrypt them.
#[derive(Serialize, Deserialize, ZeroizeOnDrop)]
pub struct WriterKey {
    /// A server that joins another cluster must not bring its key along.
    pub cluster_id: String,
    /// Members take over the key with the highest number.
    pub generation: u64,
    recipient: String,
    pub(crate) signing_secret: Vec<u8>,
}

impl WriterKey {
    /// [`RecoveryKey::id`].
    pub fn id(&self) -> String {
        id(&self.recipient)
    }

    /// Reads what [`Self::to_bytes`] has returned.
    ///
    /// # Errors
    /// It is damaged.
    pub fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        serde_json::from_slice::<Self>(bytes)
            .ok()
            .filter(|key| key.has_valid_recipient() && key.signing_secret.len() == 32)
            .context("the key for writing full backups is damaged")
    }

    /// Reads the file of `backup.key_file`.
    ///
    /// # Errors
    /// It cannot be read, or has no such key.
    pub fn read(path: &std::path::Path) -> anyhow::Result<Self> {
        let bytes = chancery_base::secret_file::SecretFile::document(path, 64 << 10)
            .may_be_open(true)
            .read()?;
        Self::parse(&to_utf_8(&bytes)).with_context(|| {
            format!("{} must be the file of `chancery backup recovery-key -writerKeyFile`, not the recovery key", path.display())
        })
    }

    /// For its file, and for other members.
    pub fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(serde_json::to_vec(self).expect("it has only strings and numbers"))
    }

    /// A server reads its key every second, and checking a post-quantum recipient is slow. So the last valid one is
    /// remembered. It is a public key.
    fn has_valid_recipient(&self) -> bool {
        static LAST_VALID: Mutex<Option<String>> = Mutex::new(None);
        let mut last = chancery_base::lock(&LAST_VALID);
        if last.as_ref() != Some(&self.recipient) {
            if self.recipient().is_err() {
                return false;
            }
            *last = Some(self.recipient.clone());
        }
        true
    }

    pub(crate) fn recipient(&self) -> anyhow::Result<Recipient> {
        self.recipient.parse().map_err(anyhow::Error::msg)
    }
}

fn id(recipient: &str) -> String {
    hex::encode(&digest(&SHA256, recipient.as_bytes()).as_ref()[..8])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn find_wrapped_lower_case_utf_16_gives_the_same_key(around in "\\PC{0,40}", at in 0..CHARS) {
            let key = RecoveryKey::generate().to_text();
            let text = format!("\u{feff}{around}\r\n{}\r\n  {}\r\n{around}", &key[..at], key[at..].to_lowercase());
            let utf_16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
            for bytes in [text.as_bytes(), &utf_16] {
                prop_assert_eq!(&RecoveryKey::find(bytes).unwrap().to_text(), &key);
            }
        }

        #[test]
        fn find_missing_character_is_refused(at in 0..CHARS) {
            let mut key = RecoveryKey::generate().to_text();
            key.remove(at);
            prop_assert!(RecoveryKey::find(key.as_bytes()).is_err());
        }
    }

    #[test]
    fn writer_key_stored_has_the_id_but_not_the_recovery_key() {
        let key = RecoveryKey::generate();
        let stored = key.writer_key("c", 1).to_bytes();
        assert_eq!(WriterKey::parse(&stored).unwrap().id(), key.id());
        assert!(RecoveryKey::find(&stored).is_err());
    }
}
