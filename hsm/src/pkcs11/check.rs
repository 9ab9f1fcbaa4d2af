//! Checks a module, a token and its keys, and reports the results for an administrator.
//!
//! Nothing on the token is changed. There is one login, under the same rules as any other.

use std::fmt;
use std::time::{Duration, Instant};

use chancery_base::environment;
use cryptoki::mechanism::{MechanismInfo, MechanismType};
use cryptoki::object::{Attribute, AttributeType};
use cryptoki::slot::{Slot, TokenInfo as RawTokenInfo};

use super::Pkcs11Config;
use super::login::LoginPolicy;
use super::module::{self, Module};
use super::objects;
use super::select::{self, TokenInfo, unpadded};
use super::signing::{self, SignInput};
use super::token::Token;
use crate::error::SignerError;
use crate::signer::{KeyListing, KeyType};

/// The results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survey {
    /// Name and version that the module reports.
    pub library: String,
    /// The token.
    pub token: TokenInfo,
    /// Versions and flags of the token.
    pub device: String,
    /// What the token reports about each mechanism that Chancery may use.
    pub mechanisms: Vec<String>,
    /// Whether the token is used without a login.
    pub without_login: bool,
    /// What the token's list of mechanisms lacks for keys of each type; empty if nothing.
    pub key_types: Vec<(KeyType, Vec<String>)>,
    /// Whether the token accepted the PIN.
    pub login: Result<(), SignerError>,
    /// Keys with the requested prefix; empty without a login.
    pub keys: Vec<KeySeen>,
    /// Duration of one signature with the first usable key, which was verified; `None` if there is
    /// no such key.
    pub signature: Option<Result<Duration, SignerError>>,
}

/// A key on the token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySeen {
    /// Id and label, and the number of its objects.
    pub listing: KeyListing,
    /// Type of the key, or why it would be refused.
    pub key_type: Result<KeyType, SignerError>,
    /// Whether the token would export it under a wrapping key.
    pub is_wrappable: bool,
}

/// Checks module and token, logs in, checks every key whose label starts with `prefix`, and signs
/// once. Blocks for as long as the module takes.
///
/// # Errors
/// What is wrong with configuration, module, token or PIN file before the login.
pub fn survey(config: &Pkcs11Config, prefix: &str) -> Result<Survey, SignerError> {
    config.check()?;
    let module = module::load(config)?;
    let token = Token::new(
        std::sync::Arc::clone(&module),
        config,
        None,
        &module.enter(),
    )?;
    // Enter after creating the token. Dropping the token enters too, and no thread may be inside
    // twice.
    let inside = module.enter();
    let (slot, _) = select::find(&module, &config.token, &inside)?;
    let mechanisms = MECHANISMS.map(|(mechanism, _)| Reported::of(&module, slot, mechanism));
    let mut survey = Survey {
        library: library(&module),
        token: token.info().clone(),
        device: device(&module.token_info(slot, &inside)?),
        mechanisms: MECHANISMS
            .iter()
            .zip(&mechanisms)
            .map(|((_, name), of)| format!("{name}: {of}"))
            .collect(),
        without_login: false,
        key_types: KeyType::ALL
            .map(|key_type| (key_type, missing(&mechanisms, key_type)))
            .into(),
        login: Ok(()),
        keys: Vec::new(),
        signature: None,
    };
    if let Err(error) = token.ensure_login(LoginPolicy::Guarded, &inside) {
        survey.login = Err(error);
    } else {
        survey.without_login = token.is_without_login();
        let session = token.open_session(&inside)?;
        for listing in objects::list(&session, token.key_rules(), prefix)? {
            let found = objects::find(&session, token.key_rules(), token.rsa(), &listing.key);
            if let Ok(found) = &found
                && survey.signature.is_none()
            {
                let began = environment::instant();
                let algorithm = found.public.key_type().algorithm();
                let input = SignInput::new(algorithm, b"chancery: a signature to check the token");
                let signed = signing::sign(&session, token.rsa(), &listing.key, found, &input);
                survey.signature = Some(signed.map(|_| since(began)));
            }
            let is_wrappable = found.as_ref().is_ok_and(|found| {
                session
                    .get_attributes(found.private, &[AttributeType::Extractable])
                    .is_ok_and(|shown| shown == [Attribute::Extractable(true)])
            });
            survey.keys.push(KeySeen {
                is_wrappable,
                listing,
                key_type: found.map(|found| found.public.key_type()),
            });
        }
    }
    drop(inside);
    Ok(survey)
}

fn since(began: Instant) -> Duration {
    environment::instant().saturating_duration_since(began)
}

fn library(module: &Module) -> String {
    match module.context().get_library_info() {
        Ok(info) => format!(
            "{} {} of {}, Cryptoki {}",
            unpadded(info.library_description()).trim(),
            info.library_version(),
            unpadded(info.manufacturer_id()).trim(),
            info.cryptoki_version()
        ),
        Err(error) => format!("unknown ({})", SignerError::from_cryptoki(error)),
    }
}

fn device(token: &RawTokenInfo) -> String {
    let flags = [
        (token.login_required(), "CKF_LOGIN_REQUIRED"),
        (token.user_pin_initialized(), "CKF_USER_PIN_INITIALIZED"),
        (token.write_protected(), "CKF_WRITE_PROTECTED"),
        (
            token.protected_authentication_path(),
            "CKF_PROTECTED_AUTHENTICATION_PATH",
        ),
        (token.error_state(), "CKF_ERROR_STATE"),
    ];
    let mut facts = vec![
        format!("hardware {}", token.hardware_version()),
        format!("firmware {}", token.firmware_version()),
    ];
    facts.extend(
        flags
            .iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, name)| (*name).to_owned()),
    );
    facts.join(", ")
}

/// The mechanisms that Chancery may use.
const MECHANISMS: [(MechanismType, &str); 5] = [
    (MechanismType::ECC_KEY_PAIR_GEN, "CKM_EC_KEY_PAIR_GEN"),
    (MechanismType::ECDSA, "CKM_ECDSA"),
    (
        MechanismType::RSA_PKCS_KEY_PAIR_GEN,
        "CKM_RSA_PKCS_KEY_PAIR_GEN",
    ),
    (MechanismType::RSA_PKCS, "CKM_RSA_PKCS"),
    (MechanismType::SHA256_RSA_PKCS, "CKM_SHA256_RSA_PKCS"),
];

/// What a token reports about a mechanism.
#[derive(Debug)]
enum Reported {
    Missing,
    Unreadable(SignerError),
    Listed(MechanismInfo),
}

impl Reported {
    fn of(module: &Module, slot: Slot, mechanism: MechanismType) -> Self {
        let context = module.context();
        let read = context.get_mechanism_list(slot).and_then(|known| {
            if !known.contains(&mechanism) {
                return Ok(Self::Missing);
            }
            context
                .get_mechanism_info(slot, mechanism)
                .map(Self::Listed)
        });
        read.unwrap_or_else(|error| Self::Unreadable(SignerError::from_cryptoki(error)))
    }

    /// Why the mechanism is of no use for keys of this size.
    fn lacks(&self, generates: bool, bits: usize) -> Option<String> {
        let info = match self {
            Self::Missing => return Some("is missing".to_owned()),
            Self::Unreadable(error) => return Some(format!("is unknown ({error})")),
            Self::Listed(info) => info,
        };
        let (min, max) = (info.min_key_size(), info.max_key_size());
        if generates && !info.generate_key_pair() {
            Some("cannot generate key pairs".to_owned())
        } else if !generates && !info.sign() {
            Some("cannot sign".to_owned())
        } else {
            // 0 if the token does not report it.
            (max > 0 && !(min..=max).contains(&bits))
                .then(|| format!("only supports keys of {min} to {max} bits"))
        }
    }
}

impl fmt::Display for Reported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("missing"),
            Self::Unreadable(error) => write!(f, "unknown ({error})"),
            Self::Listed(info) => {
                write!(f, "{} to {} bits", info.min_key_size(), info.max_key_size())
            }
        }
    }
}

/// What is missing for keys of a type. `reported` has the order of [`MECHANISMS`].
fn missing(reported: &[Reported; MECHANISMS.len()], key_type: KeyType) -> Vec<String> {
    let (generates, signs, bits) = match key_type {
        KeyType::EcP256 => (0, &[1][..], 256),
        KeyType::EcP384 => (0, &[1][..], 384),
        KeyType::Rsa2048 => (2, &[3, 4][..], 2048),
        KeyType::Rsa4096 => (2, &[3, 4][..], 4096),
    };
    let lacks = |n: usize| {
        let why = reported[n].lacks(n == generates, bits)?;
        Some(format!("{} {why}", MECHANISMS[n].1))
    };
    // One mechanism that signs is enough.
    let none_signs: Option<Vec<_>> = signs.iter().copied().map(lacks).collect();
    lacks(generates)
        .into_iter()
        .chain(none_signs.into_iter().flatten())
        .collect()
}
