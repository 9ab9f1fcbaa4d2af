//! The attributes of a new key pair, and which of them are left out if a token refuses the key.
//!
//! Every template has `CKA_SENSITIVE = true`. `CKA_EXTRACTABLE` is false, unless keys are wrappable.

use cryptoki::error::RvError;
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, AttributeType, ObjectHandle};
use cryptoki::session::Session;

use super::rules::{KeyRules, Naming};
use super::{google_kms, objects};
use crate::ckr::Ckr;
use crate::error::SignerError;
use crate::public_key::{P256_OID, P384_OID, RSA_EXPONENT};
use crate::signer::{KeySpec, KeyType};

/// The attributes that are left out, in the order in which that is tried. A key that cannot be
/// extracted is safe without them. `CKA_PRIVATE` means that of the public key.
///
/// - tpm2-pkcs11 takes `CKA_VERIFY` for `CKA_DECRYPT`, which must be false.
/// - Before version 2.40 of the standard there is no `CKA_COPYABLE`. NSS, openCryptoki 3.8 and AWS
///   CloudHSM refuse it.
/// - AWS CloudHSM has no `CKA_SIGN_RECOVER` for EC keys.
/// - `CKA_PRIVATE` of public keys must be false for YubiHSM 2, and true for AWS CloudHSM. Without
///   it both use their own value.
const OMISSIONS: [&[AttributeType]; 6] = {
    use AttributeType::{Copyable, Private, SignRecover, Verify};
    [
        &[],
        &[Verify],
        &[Copyable],
        &[Copyable, SignRecover],
        &[Copyable, SignRecover, Private],
        ALL_OPTIONAL,
    ]
};
const ALL_OPTIONAL: &[AttributeType] = &[
    AttributeType::Copyable,
    AttributeType::SignRecover,
    AttributeType::Private,
    AttributeType::Verify,
];
/// Required attributes that [`refused_attribute`] leaves out of a test key.
const SUSPECTS: [AttributeType; 7] = [
    AttributeType::Decrypt,
    AttributeType::Unwrap,
    AttributeType::Derive,
    AttributeType::Sign,
    AttributeType::Private,
    AttributeType::PublicExponent,
    AttributeType::Label,
];

/// The objects of a new key.
#[derive(Debug)]
pub(super) struct NewPair {
    pub(super) public: ObjectHandle,
    pub(super) private: ObjectHandle,
    pub(super) omitted: &'static [AttributeType],
}

/// Creates a key pair with the first template that the token accepts. `make_room` runs before each
/// try.
pub(super) fn generate_pair(
    session: &Session,
    rules: KeyRules,
    spec: &KeySpec,
    make_room: impl Fn() -> Result<(), SignerError>,
) -> Result<NewPair, SignerError> {
    let omissions = match rules.naming {
        Naming::GoogleKms => &OMISSIONS[..1],
        Naming::Standard | Naming::NetHsm => &OMISSIONS[..],
    };
    let refused = |ckr, template| SignerError::KeyRefused {
        key_type: spec.key_type,
        mechanism: mechanism(spec.key_type).1,
        ckr,
        template,
    };
    let mut last = SignerError::Closed;
    for omitted in omissions {
        make_room()?;
        let template = Template::new(rules, spec, omitted)?;
        match template.generate(session, spec.key_type) {
            Ok((public, private)) => {
                return Ok(NewPair {
                    public,
                    private,
                    omitted,
                });
            }
            Err(SignerError::Call { ckr, .. }) if may_be_about_attributes(ckr) => {
                last = refused(ckr, Some(template.names()));
            }
            Err(SignerError::Call { ckr, .. }) if is_about_key_type(ckr) => {
                return Err(refused(ckr, None));
            }
            Err(error) => return Err(error),
        }
    }
    Err(last)
}

/// For a report about a token that refuses every template: the attribute without which it creates
/// the key, if there is one. That key is destroyed at once.
pub(super) fn refused_attribute(
    session: &Session,
    rules: KeyRules,
    spec: &KeySpec,
) -> Result<Option<AttributeType>, SignerError> {
    for suspect in SUSPECTS {
        let mut template = Template::new(rules, spec, ALL_OPTIONAL)?;
        for half in [&mut template.public, &mut template.private] {
            half.retain(|attribute| attribute.attribute_type() != suspect);
        }
        if let Ok((public, private)) = template.generate(session, spec.key_type) {
            objects::destroy(session, rules, Some(private), &[public])?;
            return Ok(Some(suspect));
        }
    }
    Ok(None)
}

struct Template {
    public: Vec<Attribute>,
    private: Vec<Attribute>,
}

impl Template {
    fn new(
        rules: KeyRules,
        spec: &KeySpec,
        omitted: &[AttributeType],
    ) -> Result<Self, SignerError> {
        let mut both = vec![Attribute::Token(true), rules.naming.id_of(&spec.key)?];
        match rules.naming {
            Naming::Standard => both.push(Attribute::Label(spec.key.label.as_bytes().to_vec())),
            Naming::NetHsm => {}
            Naming::GoogleKms => {
                return Ok(Self {
                    public: Vec::new(),
                    private: google_kms::template(&spec.key, spec.key_type)?,
                });
            }
        }
        let optional = |attributes: [Attribute; 2]| {
            let attributes = attributes.into_iter();
            attributes.filter(|attribute| !omitted.contains(&attribute.attribute_type()))
        };
        let mut public = both.clone();
        public.extend(parameters(spec.key_type));
        public.extend(optional([
            Attribute::Verify(true),
            Attribute::Private(false),
        ]));
        let mut private = both;
        private.extend([
            Attribute::Private(!rules.without_login),
            Attribute::Sensitive(true),
            Attribute::Extractable(rules.wrappable),
            Attribute::Sign(true),
            Attribute::Decrypt(false),
            Attribute::Unwrap(false),
            Attribute::Derive(false),
        ]);
        private.extend(optional([
            Attribute::SignRecover(false),
            Attribute::Copyable(false),
        ]));
        Ok(Self { public, private })
    }

    /// Returns the public and the private object.
    fn generate(
        &self,
        session: &Session,
        key_type: KeyType,
    ) -> Result<(ObjectHandle, ObjectHandle), SignerError> {
        let made = session.generate_key_pair(&mechanism(key_type).0, &self.public, &self.private);
        made.map_err(SignerError::from_cryptoki)
    }

    /// The names of its attributes, each once.
    fn names(&self) -> String {
        let mut names = Vec::new();
        for attribute in self.private.iter().chain(&self.public) {
            let name = attribute.attribute_type().to_string();
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names.join(", ")
    }
}

fn mechanism(key_type: KeyType) -> (Mechanism<'static>, &'static str) {
    match key_type {
        KeyType::EcP256 | KeyType::EcP384 => (Mechanism::EccKeyPairGen, "CKM_EC_KEY_PAIR_GEN"),
        KeyType::Rsa2048 | KeyType::Rsa4096 => {
            (Mechanism::RsaPkcsKeyPairGen, "CKM_RSA_PKCS_KEY_PAIR_GEN")
        }
    }
}

/// The curve or the size of a key.
fn parameters(key_type: KeyType) -> Vec<Attribute> {
    let rsa = |bits: u32| {
        vec![
            Attribute::ModulusBits(cryptoki::types::Ulong::new(bits.into())),
            Attribute::PublicExponent(RSA_EXPONENT.to_vec()),
        ]
    };
    match key_type {
        KeyType::EcP256 => vec![Attribute::EcParams(P256_OID.to_vec())],
        KeyType::EcP384 => vec![Attribute::EcParams(P384_OID.to_vec())],
        KeyType::Rsa2048 => rsa(2048),
        KeyType::Rsa4096 => rsa(4096),
    }
}

/// NSS and tpm2-pkcs11 answer a template that they refuse with `CKR_GENERAL_ERROR`.
fn may_be_about_attributes(ckr: Ckr) -> bool {
    ckr.is_vague()
        || matches!(
            ckr.code(),
            RvError::AttributeTypeInvalid
                | RvError::AttributeValueInvalid
                | RvError::AttributeReadOnly
                | RvError::TemplateInconsistent
                | RvError::TemplateIncomplete
                | RvError::ArgumentsBad
        )
}

fn is_about_key_type(ckr: Ckr) -> bool {
    matches!(
        ckr.code(),
        RvError::MechanismInvalid
            | RvError::KeySizeRange
            | RvError::CurveNotSupported
            | RvError::DomainParamsInvalid
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signer::{KeyId, KeyRef};

    #[test]
    fn template_with_any_omission_keeps_the_key_confined() {
        let key = KeyRef {
            id: KeyId::new([7; KeyId::BYTES]),
            label: "chancery/x509/1".into(),
        };
        let spec = KeySpec {
            key,
            key_type: KeyType::EcP256,
        };
        for naming in [Naming::Standard, Naming::NetHsm] {
            let rules = KeyRules {
                wrappable: false,
                naming,
                without_login: false,
                ignore_cka_local: true,
            };
            for omitted in OMISSIONS {
                let private = Template::new(rules, &spec, omitted).unwrap().private;
                assert!(private.contains(&Attribute::Private(true)), "{omitted:?}");
                for needed in [Attribute::Sensitive(true), Attribute::Extractable(false)] {
                    assert!(private.contains(&needed), "{omitted:?}");
                    assert!(!SUSPECTS.contains(&needed.attribute_type()));
                }
            }
        }
    }
}
