//! Decides when to abandon a new key.
//!
//! A token may store a key pair in several steps. If the node, the token or the connection between
//! them fails meanwhile, the key may never become usable. Only a key with another ID helps then.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_hsm::SignerError;

use crate::authority::key_check::KeyError;

/// Shortest time between two abandoned keys of a slot. Each costs two writes to the log.
const PAUSE: Duration = Duration::from_secs(60);
/// The pause after a key that could not be deleted. Such keys fill the token.
const PAUSE_AFTER_ORPHAN: Duration = Duration::from_secs(3_600);

/// For each slot, the boot time from which its next key may be abandoned. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct UnusableKeys(Arc<Mutex<BTreeMap<String, Duration>>>);

impl UnusableKeys {
    pub(super) fn should_abandon(&self, slot: &str, why: &KeyError, now: Duration) -> bool {
        is_about_the_key(why) && self.slots().get(slot).is_none_or(|from| *from <= now)
    }

    pub(super) fn abandoned(&self, slot: &str, is_deleted: bool, now: Duration) {
        let pause = if is_deleted {
            PAUSE
        } else {
            PAUSE_AFTER_ORPHAN
        };
        self.slots().insert(slot.to_owned(), now + pause);
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<String, Duration>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// After any other error the same key may work, for example once the token is available again.
fn is_about_the_key(why: &KeyError) -> bool {
    matches!(
        why,
        KeyError::BadSignature
            | KeyError::Signer(
                SignerError::Ambiguous { .. }
                    | SignerError::LabelMismatch { .. }
                    | SignerError::PublicHalfMissing { .. }
                    | SignerError::UnsafeKey { .. }
                    | SignerError::UnsupportedKey { .. }
                    | SignerError::WrongSignature { .. }
            )
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn should_abandon_token_that_does_not_answer_keeps_the_key() {
        let why = KeyError::Signer(SignerError::Deadline { after: PAUSE });
        assert!(!UnusableKeys::default().should_abandon("x509", &why, PAUSE));
    }

    #[test]
    fn should_abandon_only_bad_keys_for_a_day_limits_each_slot() {
        for (is_deleted, expected) in [(true, 1_440), (false, 24)] {
            let (keys, mut count) = (UnusableKeys::default(), 0);
            for now in (0..86_400).map(Duration::from_secs) {
                if keys.should_abandon("x509", &KeyError::BadSignature, now) {
                    keys.abandoned("x509", is_deleted, now);
                    count += 1;
                }
            }
            assert_eq!(count, expected);
            assert!(keys.should_abandon("jwt", &KeyError::BadSignature, Duration::ZERO));
        }
    }
}
