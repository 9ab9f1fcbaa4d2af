//! Names of keys in tokens that keep only one name for a key. It contains both the id and the label
//! of a [`KeyRef`], and has only letters, digits, `_` and `-`.

use crate::error::SignerError;
use crate::signer::{KeyId, KeyRef};

const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// Digits of a number with 128 bits.
const NUMBER_LENGTH: usize = 22;
/// Stored names have the positions in this list.
const KINDS: [&str; 6] = ["x509", "jwt", "wit", "wag", "access", "csr"];
/// First word of most labels, and its short form.
const PRODUCT: (&str, &str) = ("chancery", "c");

/// The name of a key.
///
/// # Errors
/// The label is too long or has other characters than a name.
pub(super) fn name_of(key: &KeyRef, bytes_max: usize) -> Result<String, SignerError> {
    let name = Some(write(key))
        .filter(|name| name.len() <= bytes_max)
        .or_else(|| pack(key))
        .unwrap_or_default();
    let is_valid = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'_' | b'-');
    if name.len() <= bytes_max && name.bytes().all(is_valid) && read(&name).as_ref() == Some(key) {
        return Ok(name);
    }
    Err(SignerError::UnsupportedKey {
        id: key.id,
        reason: "the token does not accept a name with this label",
    })
}

/// The key that [`name_of`] has named, if any.
pub(super) fn key_of(name: &str) -> Option<KeyRef> {
    read(name).filter(|key| write(key) == name || pack(key).is_some_and(|packed| packed == name))
}

/// The id and the words of the label, separated by `_`. Numbers of 128 bits, as in ids of keys and
/// clusters, have a short form.
fn write(key: &KeyRef) -> String {
    let mut name = short(u128::from_be_bytes(*key.id.as_bytes()));
    for word in key.label.split('/') {
        name.push('_');
        match uuid_number(word) {
            Some(number) => name.push_str(&short(number)),
            None if word == PRODUCT.0 => name.push_str(PRODUCT.1),
            None => name.push_str(word),
        }
    }
    name
}

/// A shorter name for `chancery/CLUSTER/KIND[/node-N]/EPOCH`: the id, `-`, the cluster, and one number for the
/// rest. It has at most 62 characters.
fn pack(key: &KeyRef) -> Option<String> {
    let (cluster, kind, node, epoch) = match key.label.split('/').collect::<Vec<_>>()[..] {
        [_, cluster, kind, epoch] => (cluster, kind, 0_u64, epoch),
        [_, cluster, kind, node, epoch] => (
            cluster,
            kind,
            node.strip_prefix("node-")?.parse().ok()?,
            epoch,
        ),
        _ => return None,
    };
    let kind = KINDS.iter().position(|known| *known == kind)? as u128;
    let rest = short(u128::from(node) << 36 | u128::from(epoch.parse::<u32>().ok()?) << 4 | kind);
    let id = short(u128::from_be_bytes(*key.id.as_bytes()));
    Some(format!(
        "{id}-{}{}",
        short(uuid_number(cluster)?),
        rest.trim_start_matches('0')
    ))
}

fn unpack(name: &str) -> Option<KeyRef> {
    let (id, rest) = name.split_once('-')?;
    let (cluster, rest) = rest.split_at_checked(NUMBER_LENGTH)?;
    let (cluster, rest) = (
        uuid::Uuid::from_u128(number(cluster)?),
        number(&format!("{rest:0>NUMBER_LENGTH$}"))?,
    );
    let (kind, epoch) = (
        KINDS.get((rest % 16) as usize)?,
        rest >> 4 & u128::from(u32::MAX),
    );
    let node = match rest >> 36 {
        0 => String::new(),
        node => format!("/node-{node}"),
    };
    Some(KeyRef {
        id: KeyId::new(number(id)?.to_be_bytes()),
        label: format!("{}/{cluster}/{kind}{node}/{epoch}", PRODUCT.0),
    })
}

/// The reverse of [`write`] and [`pack`].
fn read(name: &str) -> Option<KeyRef> {
    if !name.contains('_') {
        return unpack(name);
    }
    let (id, label) = name.split_once('_')?;
    let words: Vec<String> = label
        .split('_')
        .map(|word| match number(word) {
            Some(number) => uuid::Uuid::from_u128(number).to_string(),
            None if word == PRODUCT.1 => PRODUCT.0.to_owned(),
            None => word.to_owned(),
        })
        .collect();
    Some(KeyRef {
        id: KeyId::new(number(id)?.to_be_bytes()),
        label: words.join("/"),
    })
}

/// The number of a UUID in its usual form.
fn uuid_number(word: &str) -> Option<u128> {
    let uuid = uuid::Uuid::try_parse(word).ok()?;
    (uuid.to_string() == word).then(|| uuid.as_u128())
}

fn short(mut number: u128) -> String {
    let mut digits = [b'0'; NUMBER_LENGTH];
    for digit in digits.iter_mut().rev() {
        *digit = DIGITS[(number % 62) as usize];
        number /= 62;
    }
    digits.iter().map(|digit| char::from(*digit)).collect()
}

/// The number that [`short`] has written.
fn number(text: &str) -> Option<u128> {
    if text.len() != NUMBER_LENGTH {
        return None;
    }
    text.bytes().try_fold(0_u128, |number, digit| {
        let digit = DIGITS.iter().position(|known| *known == digit)?;
        number.checked_mul(62)?.checked_add(digit as u128)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::pkcs11::google_kms::NAME_BYTES_MAX;

    fn name_of(key: &KeyRef) -> Result<String, SignerError> {
        super::name_of(key, NAME_BYTES_MAX)
    }

    fn key(id: [u8; 16], label: &str) -> KeyRef {
        KeyRef {
            id: KeyId::new(id),
            label: label.into(),
        }
    }

    #[test]
    fn name_of_authority_key_is_valid_and_reversible() {
        let cluster = "chancery/f47ac10b-58cc-4372-a567-0e02b2c3d479";
        for id in [[0; 16], [0xff; 16], *b"0123456789abcdef"] {
            for slot in ["x509/1", "jwt/4294967295", "x509/4294967295"] {
                let key = key(id, &format!("{cluster}/{slot}"));
                let name = name_of(&key).unwrap();
                assert!(name.len() <= NAME_BYTES_MAX, "{name}");
                assert_eq!(key_of(&name), Some(key), "{name}");
            }
        }
    }

    #[test]
    fn name_of_label_that_cannot_be_read_back_is_refused() {
        for label in [
            "",
            "c",
            "a_b",
            "a b",
            "é",
            "0123456789012345678901",
            &"x".repeat(41),
        ] {
            let name = name_of(&key([7; 16], label));
            let fits = label.is_empty();
            assert_eq!(name.is_ok(), fits, "{label:?}: {name:?}");
        }
    }

    #[test]
    fn key_of_foreign_name_is_none() {
        for name in ["", "my-key", "a_b", "zzzzzzzzzzzzzzzzzzzzzz_c_x509_1"] {
            assert_eq!(key_of(name), None, "{name}");
        }
    }

    proptest! {
        #[test]
        fn name_of_any_kind_node_and_epoch_fits(id: [u8; 16], kind in 0..KINDS.len(), node in 1_u64.., epoch: u32) {
            for node in [String::new(), "/node-3".to_owned(), format!("/node-{node}")] {
                let key = key(id, &format!("chancery/{}/{}{node}/{epoch}", uuid::Uuid::from_bytes(id), KINDS[kind]));
                prop_assert_eq!(key_of(&name_of(&key).unwrap()), Some(key));
            }
        }

        #[test]
        fn key_of_any_name_has_that_name(name in "[0-9A-Za-z]{22}_[0-9A-Za-z_-]{0,40}") {
            if let Some(key) = key_of(&name) {
                prop_assert_eq!(name_of(&key).ok(), Some(name));
            }
        }
    }
}
