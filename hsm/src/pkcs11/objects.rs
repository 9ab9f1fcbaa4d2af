//! Key objects: created so that they cannot leave the token, found by id, and checked before use.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use aws_lc_rs::digest::Digest;
use cryptoki::error::{Error as CryptokiError, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{
    Attribute, AttributeType, KeyType as RawKeyType, ObjectClass, ObjectHandle,
};
use cryptoki::session::Session;

use super::google_kms;
use super::token::TokenInfo;
use crate::error::SignerError;
use crate::public_key::{P256_OID, P384_OID, PublicKeyInfo, RSA_EXPONENT, VerifyingKey};
use crate::signer::{KeyId, KeyListing, KeyRef, KeySpec, KeyType, SignatureAlgorithm};

/// Objects that a listing reads at most: a token usually has dozens of keys.
pub(crate) const LISTED_MAX: usize = 10_000;

/// DigestInfo of SHA-256 before its digest (RFC 8017 §9.2, note 1).
const SHA256_DIGEST_INFO: [u8; 19] = [
    0x30, 0x31, 0x30, 0x0d, 0x06, 0x09, 0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02, 0x01, 0x05,
    0x00, 0x04, 0x20,
];

/// How a token names keys, and what it accepts for new ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyRules {
    /// Keys have the `CKA_ID` and `CKA_LABEL` that they were created with.
    Standard,
    /// See [`google_kms`].
    GoogleKms,
}

impl KeyRules {
    pub(super) fn of(token: &TokenInfo) -> Self {
        if google_kms::is_key_ring(token) {
            Self::GoogleKms
        } else {
            Self::Standard
        }
    }

    /// The attribute that identifies a key.
    fn id_of(self, key: &KeyRef) -> Result<Attribute, SignerError> {
        Ok(match self {
            Self::Standard => Attribute::Id(key.id.as_bytes().to_vec()),
            Self::GoogleKms => Attribute::Label(google_kms::name_of(key)?.into_bytes()),
        })
    }

    /// The key with these attributes; `None` if it is none of Chancery's.
    fn key_of(self, label: Vec<u8>, id: &[u8]) -> Option<KeyRef> {
        let label = String::from_utf8(label).ok()?;
        match self {
            Self::Standard => Some(KeyRef {
                id: KeyId::try_from(id).ok()?,
                label,
            }),
            Self::GoogleKms => google_kms::key_of(&label),
        }
    }
}

/// A key that was found and checked, valid in the session that found it.
#[derive(Debug, Clone)]
pub(super) struct Found {
    private: ObjectHandle,
    pub(super) public: VerifyingKey,
}

/// Finds both objects of a key by its id, and refuses a key that the token does not guarantee to be
/// confined.
pub(super) fn find(session: &Session, rules: KeyRules, key: &KeyRef) -> Result<Found, SignerError> {
    let private = find_one(session, rules, KeyObject::Private, key)?
        .ok_or_else(|| SignerError::NotFound { key: key.clone() })?;
    require_confined(session, rules, private, key)?;
    let public = find_one(session, rules, KeyObject::Public, key)?
        .ok_or_else(|| SignerError::PublicHalfMissing { key: key.clone() })?;
    let public = read_public(session, public, key.id)?;
    Ok(Found { private, public })
}

/// Signs a digest. Returns the raw signature, whose length fits the key.
pub(super) fn sign(
    session: &Session,
    found: &Found,
    algorithm: SignatureAlgorithm,
    digest: &Digest,
) -> Result<Vec<u8>, SignerError> {
    let raw = sign_with(session, found.private, algorithm, digest)?;
    if raw.len() == found.public.key_type().signature_bytes() {
        Ok(raw)
    } else {
        Err(SignerError::SignatureWidth {
            algorithm,
            bytes: raw.len(),
        })
    }
}

/// Signs a digest with any private key. Returns the raw signature.
pub(super) fn sign_with(
    session: &Session,
    private: ObjectHandle,
    algorithm: SignatureAlgorithm,
    digest: &Digest,
) -> Result<Vec<u8>, SignerError> {
    let signed = match algorithm {
        SignatureAlgorithm::EcdsaP256Sha256 | SignatureAlgorithm::EcdsaP384Sha384 => {
            session.sign(&Mechanism::Ecdsa, private, digest.as_ref())
        }
        SignatureAlgorithm::RsaPkcs1Sha256 => {
            let info = [&SHA256_DIGEST_INFO, digest.as_ref()].concat();
            session.sign(&Mechanism::RsaPkcs, private, &info)
        }
    };
    signed.map_err(SignerError::from_cryptoki)
}

/// Creates a key pair, reads its attributes back, and destroys it if the private key is not
/// confined.
pub(super) fn generate(
    session: &Session,
    rules: KeyRules,
    spec: &KeySpec,
) -> Result<PublicKeyInfo, SignerError> {
    let key = &spec.key;
    if find_one(session, rules, KeyObject::Private, key)?.is_some() {
        return Err(SignerError::AlreadyExists { id: key.id });
    }
    // Left by a crash during an earlier attempt. It is useless, and would make the public key
    // ambiguous.
    if let Some(public) = find_one(session, rules, KeyObject::Public, key)? {
        require_label(session, rules, public, key)?;
        session
            .destroy_object(public)
            .map_err(SignerError::from_cryptoki)?;
        tracing::warn!(%key, "removed a public key object without a private key");
    }
    let (public, private) = generate_pair(session, rules, spec)?;
    let checked = require_confined(session, rules, private, key)
        .and_then(|()| read_public(session, public, key.id))
        .and_then(|public| {
            if public.key_type() == spec.key_type {
                Ok(public.info())
            } else {
                let reason = "token created a key of another type";
                Err(SignerError::UnsupportedKey { id: key.id, reason })
            }
        });
    if let Err(error) = &checked
        && let Err(left) = destroy(session, rules, Some(private), Some(public))
    {
        tracing::error!(%key, %error, %left, "refused key could not be destroyed");
    }
    checked
}

/// Destroys a key.
pub(super) fn delete(session: &Session, rules: KeyRules, key: &KeyRef) -> Result<(), SignerError> {
    let private = find_one(session, rules, KeyObject::Private, key)?;
    let public = find_one(session, rules, KeyObject::Public, key)?;
    if private.is_none() && public.is_none() {
        return Err(SignerError::NotFound { key: key.clone() });
    }
    for object in [private, public].into_iter().flatten() {
        require_label(session, rules, object, key)?;
    }
    destroy(session, rules, private, public)
}

/// Destroys the objects of a key, the private one first: after a crash in between, no key is left
/// that can sign.
fn destroy(
    session: &Session,
    rules: KeyRules,
    private: Option<ObjectHandle>,
    public: Option<ObjectHandle>,
) -> Result<(), SignerError> {
    // There both objects are one key, and only the private one can be destroyed.
    let public = public.filter(|_| rules != KeyRules::GoogleKms);
    for object in [private, public].into_iter().flatten() {
        session
            .destroy_object(object)
            .map_err(SignerError::from_cryptoki)?;
    }
    Ok(())
}

/// Whether the module shows any key at all.
pub(super) fn sees_any(session: &Session) -> Result<bool, SignerError> {
    for half in [KeyObject::Private, KeyObject::Public] {
        let template = [Attribute::Class(half.class()), Attribute::Token(true)];
        if !find_up_to(session, &template, 1)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lists keys whose label has the prefix and whose id has the right length. PKCS#11 cannot search
/// by prefix, so all keys are read.
pub(super) fn list(
    session: &Session,
    rules: KeyRules,
    prefix: &str,
) -> Result<Vec<KeyListing>, SignerError> {
    let mut found: BTreeMap<(String, KeyId), (u32, u32)> = BTreeMap::new();
    for half in [KeyObject::Private, KeyObject::Public] {
        let template = [Attribute::Class(half.class()), Attribute::Token(true)];
        let objects = find_up_to(session, &template, LISTED_MAX + 1)?;
        if objects.len() > LISTED_MAX {
            return Err(SignerError::TooManyKeys { limit: LISTED_MAX });
        }
        for object in objects {
            let wanted = [AttributeType::Label, AttributeType::Id];
            let attributes = match session.get_attributes(object, &wanted) {
                Ok(attributes) => attributes,
                // The key was destroyed after it was found.
                Err(CryptokiError::Pkcs11(RvError::ObjectHandleInvalid, _)) => continue,
                Err(error) => return Err(SignerError::from_cryptoki(error)),
            };
            let (label, id) = label_and_id(attributes);
            if let Some(key) = rules.key_of(label, &id)
                && key.label.starts_with(prefix)
            {
                let counts = found.entry((key.label, key.id)).or_default();
                match half {
                    KeyObject::Private => counts.0 += 1,
                    KeyObject::Public => counts.1 += 1,
                }
            }
        }
    }
    let listing = |((label, id), (private_objects, public_objects))| KeyListing {
        key: KeyRef { id, label },
        private_objects,
        public_objects,
    };
    Ok(found.into_iter().map(listing).collect())
}

#[derive(Debug, Clone, Copy)]
enum KeyObject {
    Private,
    Public,
}

impl KeyObject {
    fn class(self) -> ObjectClass {
        match self {
            Self::Private => ObjectClass::PRIVATE_KEY,
            Self::Public => ObjectClass::PUBLIC_KEY,
        }
    }

    const fn as_str(self) -> &'static str {
        match self {
            Self::Private => "private",
            Self::Public => "public",
        }
    }
}

/// The only object with this id. Tokens accept duplicates, and choosing one would be a guess.
fn find_one(
    session: &Session,
    rules: KeyRules,
    half: KeyObject,
    key: &KeyRef,
) -> Result<Option<ObjectHandle>, SignerError> {
    let template = [
        Attribute::Class(half.class()),
        Attribute::Token(true),
        rules.id_of(key)?,
    ];
    let found = find_up_to(session, &template, 2)?;
    match found.as_slice() {
        [] => Ok(None),
        [one] => Ok(Some(*one)),
        _ => Err(SignerError::Ambiguous {
            key: key.clone(),
            half: half.as_str(),
        }),
    }
}

pub(super) fn find_up_to(
    session: &Session,
    template: &[Attribute],
    limit: usize,
) -> Result<Vec<ObjectHandle>, SignerError> {
    let at_a_time = NonZeroUsize::new(limit.min(256)).unwrap_or(NonZeroUsize::MIN);
    session
        .iter_objects_with_cache_size(template, at_a_time)
        .map_err(SignerError::from_cryptoki)?
        .take(limit)
        .collect::<Result<_, _>>()
        .map_err(SignerError::from_cryptoki)
}

fn generate_pair(
    session: &Session,
    rules: KeyRules,
    spec: &KeySpec,
) -> Result<(ObjectHandle, ObjectHandle), SignerError> {
    let mechanism = match spec.key_type {
        KeyType::EcP256 | KeyType::EcP384 => Mechanism::EccKeyPairGen,
        KeyType::Rsa2048 | KeyType::Rsa4096 => Mechanism::RsaPkcsKeyPairGen,
    };
    if rules == KeyRules::GoogleKms {
        let private = google_kms::template(&spec.key, spec.key_type)?;
        let made = session.generate_key_pair(&mechanism, &[], &private);
        return made.map_err(SignerError::from_cryptoki);
    }
    let (public, private) = (public_template(spec), private_template(spec));
    let mut refused = None;
    for (more_public, more_private) in OPTIONAL_ATTRIBUTES {
        let public = [&public[..], more_public].concat();
        let private = [&private[..], more_private].concat();
        match session.generate_key_pair(&mechanism, &public, &private) {
            Err(error) if is_about_attributes(&error) => {
                // The token may have created the key in spite of the error: do not create a second
                // one with the same id.
                if find_one(session, rules, KeyObject::Private, &spec.key)?.is_some() {
                    return Err(SignerError::from_cryptoki(error));
                }
                refused = Some(error);
            }
            made => return made.map_err(SignerError::from_cryptoki),
        }
    }
    Err(refused.map_or(SignerError::Closed, SignerError::from_cryptoki))
}

/// Attributes of the public and the private key that some tokens need and others refuse, in the
/// order in which they are tried. A key that cannot be extracted is safe without them.
///
/// - Before version 2.40 of the standard there is no `CKA_COPYABLE`, and AWS CloudHSM has neither
///   it nor `CKA_SIGN_RECOVER` for EC keys.
/// - `CKA_PRIVATE` of public keys must be false for YubiHSM 2, and true for AWS CloudHSM. Without
///   it both use their own value.
const OPTIONAL_ATTRIBUTES: [(&[Attribute], &[Attribute]); 3] = [
    (
        &[Attribute::Private(false)],
        &[Attribute::SignRecover(false), Attribute::Copyable(false)],
    ),
    (&[Attribute::Private(false)], &[]),
    (&[], &[]),
];

fn is_about_attributes(error: &CryptokiError) -> bool {
    matches!(
        error,
        CryptokiError::Pkcs11(
            RvError::AttributeTypeInvalid
                | RvError::AttributeValueInvalid
                | RvError::AttributeReadOnly
                | RvError::TemplateInconsistent,
            _,
        )
    )
}

fn public_template(spec: &KeySpec) -> Vec<Attribute> {
    let mut template = vec![
        Attribute::Token(true),
        Attribute::Verify(true),
        Attribute::Id(spec.key.id.as_bytes().to_vec()),
        Attribute::Label(spec.key.label.as_bytes().to_vec()),
    ];
    let rsa = |bits: u32| {
        [
            Attribute::ModulusBits(cryptoki::types::Ulong::new(bits.into())),
            Attribute::PublicExponent(RSA_EXPONENT.to_vec()),
        ]
    };
    match spec.key_type {
        KeyType::EcP256 => template.push(Attribute::EcParams(P256_OID.to_vec())),
        KeyType::EcP384 => template.push(Attribute::EcParams(P384_OID.to_vec())),
        KeyType::Rsa2048 => template.extend(rsa(2048)),
        KeyType::Rsa4096 => template.extend(rsa(4096)),
    }
    template
}

fn private_template(spec: &KeySpec) -> Vec<Attribute> {
    vec![
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Sign(true),
        Attribute::Decrypt(false),
        Attribute::Unwrap(false),
        Attribute::Derive(false),
        Attribute::Id(spec.key.id.as_bytes().to_vec()),
        Attribute::Label(spec.key.label.as_bytes().to_vec()),
    ]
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
    (
        Attribute::Local(true),
        AttributeType::Local,
        "CKA_LOCAL is not true",
    ),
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

fn require_confined(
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
    // Google's library needs no login: the process's cloud account has access to its keys.
    let needs_no_login =
        |wanted: &Attribute| rules == KeyRules::GoogleKms && *wanted == Attribute::Private(true);
    let wrong = CONFINED
        .iter()
        .filter(|(wanted, _, _)| !shown.contains(wanted) && !needs_no_login(wanted));
    wrong.map(|(_, _, complaint)| *complaint).collect()
}

fn require_label(
    session: &Session,
    rules: KeyRules,
    object: ObjectHandle,
    key: &KeyRef,
) -> Result<(), SignerError> {
    // There the label is part of what the key was found by.
    if rules == KeyRules::GoogleKms {
        return Ok(());
    }
    let shown = session
        .get_attributes(object, &[AttributeType::Label])
        .map_err(SignerError::from_cryptoki)?;
    let (label, _) = label_and_id(shown);
    if label == key.label.as_bytes() {
        return Ok(());
    }
    Err(SignerError::LabelMismatch {
        id: key.id,
        wanted: key.label.clone(),
        found: String::from_utf8_lossy(&label).into_owned(),
    })
}

fn label_and_id(attributes: Vec<Attribute>) -> (Vec<u8>, Vec<u8>) {
    let (mut label, mut id) = (Vec::new(), Vec::new());
    for attribute in attributes {
        match attribute {
            Attribute::Label(bytes) => label = bytes,
            Attribute::Id(bytes) => id = bytes,
            _ => {}
        }
    }
    (label, id)
}

fn read_public(
    session: &Session,
    public: ObjectHandle,
    id: KeyId,
) -> Result<VerifyingKey, SignerError> {
    let unsupported = |reason| SignerError::UnsupportedKey { id, reason };
    let read = |wanted: &[AttributeType]| {
        session
            .get_attributes(public, wanted)
            .map_err(SignerError::from_cryptoki)
    };
    let key = match read(&[AttributeType::KeyType])?.as_slice() {
        [Attribute::KeyType(RawKeyType::EC)] => {
            match read(&[AttributeType::EcParams, AttributeType::EcPoint])?.as_slice() {
                [Attribute::EcParams(params), Attribute::EcPoint(point)] => {
                    VerifyingKey::from_pkcs11_ec(params, point)
                }
                _ => Err("token does not show curve and point"),
            }
        }
        [Attribute::KeyType(RawKeyType::RSA)] => {
            match read(&[AttributeType::Modulus, AttributeType::PublicExponent])?.as_slice() {
                [
                    Attribute::Modulus(modulus),
                    Attribute::PublicExponent(exponent),
                ] => VerifyingKey::from_pkcs11_rsa(modulus, exponent),
                _ => Err("token does not show modulus and exponent"),
            }
        }
        _ => Err("neither EC nor RSA"),
    };
    key.map_err(unsupported)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_confined_reports_every_wrong_attribute() {
        let good: Vec<Attribute> = CONFINED.into_iter().map(|(wanted, _, _)| wanted).collect();
        let not_confined = |shown: &[Attribute]| super::not_confined(shown, KeyRules::Standard);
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
}
