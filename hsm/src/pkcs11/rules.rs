//! How a token names keys, and which attributes a key needs before it is used.

use cryptoki::object::{Attribute, AttributeType, ObjectHandle};
use cryptoki::session::Session;

use super::select::TokenInfo;
use super::{google_kms, one_name};
use crate::error::{NOT_LOCAL, SignerError};
use crate::signer::{KeyId, KeyRef};

/// Longest id of a key in a NetHSM.
const NETHSM_NAME_BYTES_MAX: usize = 128;

/// The rules for the keys of one token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyRules {
    pub(super) naming: Naming,
    /// The token is used without a login, so its keys cannot be private objects.
    pub(super) without_login: bool,
    pub(super) ignore_cka_local: bool,
    pub(super) wrappable: bool,
}

/// How a token names keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Naming {
    /// Keys have the `CKA_ID` and `CKA_LABEL` that they were created with.
    Standard,
    /// See [`google_kms`].
    GoogleKms,
    /// A Nitrokey NetHSM keeps only `CKA_ID`, and shows it as `CKA_LABEL` too
    /// (<https://github.com/Nitrokey/nethsm-pkcs11>, `pkcs11/src/backend/key.rs`).
    NetHsm,
}

impl Naming {
    pub(super) fn of(token: &TokenInfo) -> Self {
        if google_kms::is_key_ring(token) {
            Self::GoogleKms
        } else if token.model.contains("NetHSM") {
            Self::NetHsm
        } else {
            Self::Standard
        }
    }

    /// The attribute that identifies a key.
    pub(super) fn id_of(self, key: &KeyRef) -> Result<Attribute, SignerError> {
        let name = |bytes_max| one_name::name_of(key, bytes_max).map(String::into_bytes);
        Ok(match self {
            Self::Standard => Attribute::Id(key.id.as_bytes().to_vec()),
            Self::GoogleKms => Attribute::Label(name(google_kms::NAME_BYTES_MAX)?),
            Self::NetHsm => Attribute::Id(name(NETHSM_NAME_BYTES_MAX)?),
        })
    }

    /// The key with these attributes; `None` if it is none of Chancery's.
    pub(super) fn key_of(self, label: Vec<u8>, id: &[u8]) -> Option<KeyRef> {
        let label = String::from_utf8(label).ok()?;
        match self {
            Self::Standard => Some(KeyRef {
                id: KeyId::try_from(id).ok()?,
                label,
            }),
            Self::GoogleKms | Self::NetHsm => one_name::key_of(&label),
        }
    }
}

/// Attributes that the token must report for a private key: generated inside, never readable, and
/// unable to leave.
const CONFINED: [(Attribute, AttributeType, &str); 8] = [
    (
        Attribute::Token(true),
        AttributeType::Token,
        "CKA_TOKEN is not true",
    ),
    (
        Attribute::Private(true),
        AttributeType::Private,
        "CKA_PRIVATE is not true",
    ),
    (
        Attribute::Sensitive(true),
        AttributeType::Sensitive,
        "CKA_SENSITIVE is not true",
    ),
    (
        Attribute::Extractable(false),
        AttributeType::Extractable,
        "CKA_EXTRACTABLE is not false",
    ),
    (Attribute::Local(true), AttributeType::Local, NOT_LOCAL),
    (
        Attribute::AlwaysSensitive(true),
        AttributeType::AlwaysSensitive,
        "CKA_ALWAYS_SENSITIVE is not true",
    ),
    (
        Attribute::NeverExtractable(true),
        AttributeType::NeverExtractable,
        "CKA_NEVER_EXTRACTABLE is not true",
    ),
    (
        Attribute::Sign(true),
        AttributeType::Sign,
        "CKA_SIGN is not true",
    ),
];

/// Refuses a key that the token does not guarantee to be confined.
pub(super) fn require_confined(
    session: &Session,
    rules: KeyRules,
    private: ObjectHandle,
    key: &KeyRef,
) -> Result<(), SignerError> {
    let wanted = CONFINED.map(|(_, wanted, _)| wanted);
    let shown = session
        .get_attributes(private, &wanted)
        .map_err(SignerError::from_cryptoki)?;
    let attributes = not_confined(&shown, rules);
    if attributes.is_empty() {
        Ok(())
    } else {
        Err(SignerError::UnsafeKey {
            key: key.clone(),
            attributes,
        })
    }
}

/// Returns what is wrong. A missing attribute counts as wrong, because the token does not guarantee
/// it.
fn not_confined(shown: &[Attribute], rules: KeyRules) -> Vec<&'static str> {
    let is_waived = |attribute: &AttributeType| match attribute {
        // Google's library ignores the login: the process's cloud account has access to its keys.
        AttributeType::Private => rules.without_login || rules.naming == Naming::GoogleKms,
        AttributeType::Local => rules.ignore_cka_local || rules.wrappable,
        // A key that was unwrapped from a backup has lost its history (PKCS#11 v3.1 §5.18.4).
        AttributeType::Extractable
        | AttributeType::NeverExtractable
        | AttributeType::AlwaysSensitive => rules.wrappable,
        _ => false,
    };
    let wrong = CONFINED
        .iter()
        .filter(|(wanted, attribute, _)| !shown.contains(wanted) && !is_waived(attribute));
    wrong.map(|(_, _, complaint)| *complaint).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRICT: KeyRules = KeyRules {
        wrappable: false,
        naming: Naming::Standard,
        without_login: false,
        ignore_cka_local: false,
    };

    #[test]
    fn not_confined_ignoring_cka_local_waives_nothing_else() {
        let rules = KeyRules {
            ignore_cka_local: true,
            ..STRICT
        };
        let mut wanted = not_confined(&[], STRICT);
        wanted.retain(|complaint| *complaint != NOT_LOCAL);
        assert_eq!(wanted.len(), CONFINED.len() - 1);
        assert_eq!(not_confined(&[], rules), wanted);
    }

    #[test]
    fn not_confined_reports_every_wrong_attribute() {
        let good: Vec<Attribute> = CONFINED.into_iter().map(|(wanted, _, _)| wanted).collect();
        let not_confined = |shown: &[Attribute]| super::not_confined(shown, STRICT);
        assert!(not_confined(&good).is_empty());
        for (n, (_, _, complaint)) in CONFINED.iter().enumerate() {
            let mut missing = good.clone();
            missing.remove(n);
            assert_eq!(not_confined(&missing), [*complaint]);
        }
        let mut extractable = good;
        extractable[3] = Attribute::Extractable(true);
        assert_eq!(not_confined(&extractable), ["CKA_EXTRACTABLE is not false"]);
    }

    #[test]
    fn not_confined_wrappable_key_must_be_sensitive() {
        let rules = KeyRules {
            naming: Naming::Standard,
            without_login: false,
            ignore_cka_local: false,
            wrappable: true,
        };
        let restored = |sensitive| {
            [
                Attribute::Token(true),
                Attribute::Private(true),
                Attribute::Sign(true),
                Attribute::Extractable(true),
                Attribute::Sensitive(sensitive),
            ]
        };
        assert!(not_confined(&restored(true), rules).is_empty());
        assert_eq!(
            not_confined(&restored(false), rules),
            ["CKA_SENSITIVE is not true"]
        );
        assert_eq!(
            not_confined(
                &restored(true),
                KeyRules {
                    wrappable: false,
                    ..rules
                }
            )
            .len(),
            4
        );
    }
}
