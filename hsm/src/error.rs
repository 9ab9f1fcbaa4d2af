//! Errors: what failed, in which call, and whether to retry.
//!
//! Errors are plain values: cloneable, comparable and without secrets. One error is often reported
//! twice, to the caller and in [`Health`](crate::Health).

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use chancery_base::secret_file::SecretFileError;
use cryptoki::error::{Error as CryptokiError, RvError};

use crate::ckr::{Ckr, Loss};
use crate::disk::{KeyDirectoryProblem, KeyFileProblem};
use crate::pkcs11::{LoginPrevented, PinRecordProblem};
use crate::signer::{KeyId, KeyRef, KeyType, SignatureAlgorithm};

/// Why a signer did not complete a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignerError {
    /// No key has this id.
    #[error("no key {key}")]
    NotFound {
        /// The requested key.
        key: KeyRef,
    },
    /// Several objects have this id, and choosing one would be a guess.
    #[error("more than one {half} object has the id of key {key}; remove the wrong one")]
    Ambiguous {
        /// The requested key.
        key: KeyRef,
        /// `private` or `public`.
        half: &'static str,
    },
    /// The private key has no public key object.
    #[error("key {key} has no public object on the token")]
    PublicHalfMissing {
        /// The requested key.
        key: KeyRef,
    },
    /// Not exactly one existing private key matches the configuration.
    #[error("the token has {found} private keys with {key}; exactly one must match", found = count(*found))]
    NotOneKey {
        /// The configured label and id.
        key: String,
        /// 0, or 2 for several.
        found: usize,
    },
    /// The token requires the PIN for every signature with this existing key.
    #[error(
        "the key with {key} requires the PIN for each signature (CKA_ALWAYS_AUTHENTICATE), which is not supported; use another key"
    )]
    PinForEach {
        /// The configured label and id.
        key: String,
    },
    /// A key with this id exists already.
    #[error("a key with id {id} exists already")]
    AlreadyExists {
        /// The id.
        id: KeyId,
    },
    /// The key with this id has another label. It was not changed.
    #[error("key {id} is labelled \"{found}\", not \"{wanted}\"")]
    LabelMismatch {
        /// The id.
        id: KeyId,
        /// The label given.
        wanted: String,
        /// The label that the key has.
        found: String,
    },
    /// The label is empty or too long.
    #[error("a key label has 1 to {max} bytes, this one {bytes}", max = KeyRef::LABEL_BYTES_MAX)]
    LabelLength {
        /// Length of the label.
        bytes: usize,
    },
    /// The key cannot sign with this algorithm.
    #[error("a key of type {key_type} does not sign with {algorithm}")]
    AlgorithmMismatch {
        /// Type of the key.
        key_type: KeyType,
        /// The requested algorithm.
        algorithm: SignatureAlgorithm,
    },
    /// The key has an unsupported curve, size or exponent, or a malformed public key.
    #[error("key {id} cannot be used: {reason}")]
    UnsupportedKey {
        /// The id.
        id: KeyId,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The token does not guarantee that the private key was generated inside it and could never
    /// leave.
    #[error("key {key} is refused: {}", .attributes.join(", "))]
    UnsafeKey {
        /// The key.
        key: KeyRef,
        /// Each attribute that is missing or has a wrong value.
        attributes: Vec<&'static str>,
    },
    /// The backend returned a signature that does not verify with the key's public key. It was
    /// discarded.
    #[error("the signature made for key {id} does not verify with its public key")]
    WrongSignature {
        /// The id.
        id: KeyId,
    },
    /// The signature has a wrong length for its algorithm.
    #[error("a signature of {bytes} bytes has the wrong length for {algorithm}")]
    SignatureWidth {
        /// The algorithm.
        algorithm: SignatureAlgorithm,
        /// The actual length.
        bytes: usize,
    },
    /// The queue for the token's sessions is full; the call was not started.
    #[error("signer queue is full; retry in {} ms", .retry_after.as_millis())]
    Busy {
        /// The queued calls are done after this time, at the recent pace.
        retry_after: Duration,
    },
    /// Every session is stuck in a call whose caller has given up; the new call was not started.
    #[error("all {sessions} sessions hang inside the PKCS#11 module")]
    Stalled {
        /// Number of sessions.
        sessions: u32,
    },
    /// The call did not return in time. It may still take effect.
    #[error("no answer from the signer within {after:?}")]
    Deadline {
        /// How long the caller waited.
        after: Duration,
    },
    /// The signer was shut down.
    #[error("signer is closed")]
    Closed,
    /// A PKCS#11 call failed.
    #[error("{call} failed: {ckr}")]
    Call {
        /// The function, such as `C_Sign`.
        call: String,
        /// What it returned.
        ckr: Ckr,
    },
    /// A PKCS#11 call succeeded but returned something invalid.
    #[error("the PKCS#11 module returned something invalid: {problem}")]
    Answer {
        /// What is invalid.
        problem: String,
    },
    /// A KeyManager plugin is not running, returned an error, or gave an invalid answer.
    #[error("{message}")]
    Plugin {
        /// The error, with the plugin's name.
        message: String,
    },
    /// The interface of KeyManager plugins has no such operation.
    #[error("a KeyManager plugin cannot {operation} keys; new keys replace unused ones")]
    PluginLacks {
        /// `list` or `delete`.
        operation: &'static str,
    },
    /// aws-lc-rs returned an error.
    #[error("{operation} failed in the crypto library")]
    Crypto {
        /// What failed.
        operation: &'static str,
    },
    /// The module file does not exist.
    #[error("no PKCS#11 module at {}: install the vendor's library or correct the path", .path.display())]
    ModuleMissing {
        /// The configured path.
        path: PathBuf,
    },
    /// The file is not a PKCS#11 module that this process can load.
    #[error("{} is not a usable PKCS#11 module: {reason}", .path.display())]
    ModuleUnusable {
        /// The configured path.
        path: PathBuf,
        /// The loader's error.
        reason: String,
    },
    /// Another thread is initialising this module and has not returned.
    #[error("PKCS#11 module {} does not finish initialising; restart this node if that lasts", .path.display())]
    ModuleStuck {
        /// The configured path.
        path: PathBuf,
    },
    /// The token is lost, and a hanging call prevents that the module is initialised again.
    #[error(
        "{lost}; a call has not come back from the PKCS#11 module for {seconds} s, so it \
         cannot be initialised again; if that lasts, restart this node"
    )]
    ModuleHeld {
        /// What is wrong with the token.
        lost: Box<SignerError>,
        /// Duration of that call so far.
        seconds: u64,
    },
    /// No token matches.
    #[error("no token with {wanted}; {}", TokenName::list(.found))]
    TokenNotFound {
        /// What was searched for.
        wanted: String,
        /// Tokens that the module shows.
        found: Vec<TokenName>,
    },
    /// Several tokens match.
    #[error("several tokens with {wanted}: {}; choose one by its serial", TokenName::list(.found))]
    TokenAmbiguous {
        /// What was searched for.
        wanted: String,
        /// The tokens that match.
        found: Vec<TokenName>,
    },
    /// The token allows too few sessions for even one that signs.
    #[error("token {token} allows {limit} sessions, at least {needed} are needed")]
    TooFewSessions {
        /// The token.
        token: TokenName,
        /// Number of sessions that it allows.
        limit: u64,
        /// Number of sessions that are needed.
        needed: u64,
    },
    /// The PIN file cannot be used.
    #[error("PIN file {0}")]
    PinFile(SecretFileError),
    /// The passphrase file cannot be used.
    #[error("passphrase file {0}")]
    PassphraseFile(SecretFileError),
    /// The key directory cannot be used.
    #[error("key directory {}: {problem}", .path.display())]
    KeyDirectory {
        /// The directory.
        path: PathBuf,
        /// What is wrong with it.
        problem: KeyDirectoryProblem,
    },
    /// A file in the key directory is refused, or could not be written or removed.
    #[error("key file {}: {problem}", .path.display())]
    KeyFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        problem: KeyFileProblem,
    },
    /// The token refused the PIN, now or earlier in this process. It was tried once and is not
    /// tried again.
    #[error("{} for token {token}; not tried again ({ckr}): {}", pin_refusal(*.ckr), pin_remedy(*.ckr))]
    PinRefused {
        /// The token.
        token: TokenName,
        /// The token's answer.
        ckr: Ckr,
    },
    /// The token reports earlier failed logins, which use up attempts; no login was tried.
    #[error("token {token} reports {warning}; no login tried: {}", .warning.remedy())]
    PinGuarded {
        /// The token.
        token: TokenName,
        /// What the token reports.
        warning: PinWarning,
    },
    /// No login was tried because of another login, past or current.
    #[error(transparent)]
    Login(#[from] LoginPrevented),
    /// The record of tried PINs cannot be used; no login was tried.
    #[error("no login tried: the record of PIN attempts {} {problem}", .path.display())]
    PinRecord {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        problem: PinRecordProblem,
    },
    /// The module has not returned from a call since this process started.
    #[error("PKCS#11 module {} has not answered since this server started", .module.display())]
    NoAnswerYet {
        /// The configured path.
        module: PathBuf,
    },
    /// The configuration names the token to be initialised only by its serial.
    #[error("a new token needs a label: the token itself chooses its serial")]
    LabelNeeded,
    /// There is no token to initialise.
    #[error("no uninitialised token for {wanted}; {}", SlotSeen::list(.found))]
    NoBlankToken {
        /// The token to be created.
        wanted: String,
        /// Every slot of the module.
        found: Vec<SlotSeen>,
    },
    /// The token refused the security officer's PIN. It was tried once.
    #[error(
        "token {token} refused the security officer's PIN; not tried again ({ckr}): correct its file first"
    )]
    SoPinRefused {
        /// The token.
        token: TokenName,
        /// The token's answer.
        ckr: Ckr,
    },
    /// The security officer's PIN is locked, or one more wrong PIN would lock it; no login was
    /// tried.
    #[error(
        "the security officer's PIN of token {token} is locked or has one attempt left; no login tried: \
         set the user PIN with the vendor's tool"
    )]
    SoPinAtRisk {
        /// The token.
        token: TokenName,
    },
    /// A configured value is out of range.
    #[error("{field} must be {bounds}")]
    Config {
        /// The field.
        field: &'static str,
        /// The allowed values.
        bounds: &'static str,
    },
    /// The backend has reached its limit of keys, or lists more objects than can be read.
    #[error("more than {limit} keys")]
    TooManyKeys {
        /// The limit.
        limit: usize,
    },
    /// The system could not start a thread.
    #[error("cannot start a thread for the signer: {kind}")]
    Thread {
        /// The error of the system.
        kind: std::io::ErrorKind,
    },
}

/// What to do about an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// The same call may succeed a little later.
    Retry,
    /// Session, login or device was lost. The signer reconnects by itself at the next call.
    Reopen,
    /// The same call will fail until somebody fixes the cause.
    GiveUp,
}

impl SignerError {
    /// Whether and how to retry the call. PIN errors must never be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Busy { .. }
            | Self::Stalled { .. }
            | Self::Deadline { .. }
            | Self::Plugin { .. }
            | Self::ModuleStuck { .. } => Retry::Retry,
            Self::Call { ckr, .. } => match ckr.loss() {
                Loss::Session | Loss::Device => Retry::Reopen,
                Loss::None if ckr.is_passing() => Retry::Retry,
                Loss::None => Retry::GiveUp,
            },
            Self::WrongSignature { .. } | Self::TokenNotFound { .. } | Self::ModuleHeld { .. } => {
                Retry::Reopen
            }
            Self::Thread { .. } | Self::NoAnswerYet { .. } => Retry::Retry,
            Self::Login(barred) if barred.passes() => Retry::Retry,
            Self::NotFound { .. }
            | Self::Ambiguous { .. }
            | Self::PublicHalfMissing { .. }
            | Self::NotOneKey { .. }
            | Self::PinForEach { .. }
            | Self::AlreadyExists { .. }
            | Self::LabelMismatch { .. }
            | Self::LabelLength { .. }
            | Self::AlgorithmMismatch { .. }
            | Self::UnsupportedKey { .. }
            | Self::UnsafeKey { .. }
            | Self::SignatureWidth { .. }
            | Self::Closed
            | Self::Answer { .. }
            | Self::PluginLacks { .. }
            | Self::Crypto { .. }
            | Self::ModuleMissing { .. }
            | Self::ModuleUnusable { .. }
            | Self::TokenAmbiguous { .. }
            | Self::TooFewSessions { .. }
            | Self::PinFile(_)
            | Self::PassphraseFile(_)
            | Self::KeyDirectory { .. }
            | Self::KeyFile { .. }
            | Self::PinRefused { .. }
            | Self::PinGuarded { .. }
            | Self::Login(_)
            | Self::PinRecord { .. }
            | Self::LabelNeeded
            | Self::NoBlankToken { .. }
            | Self::SoPinRefused { .. }
            | Self::SoPinAtRisk { .. }
            | Self::Config { .. }
            | Self::TooManyKeys { .. } => Retry::GiveUp,
        }
    }

    /// A short, fixed name: the `result` label of the metrics.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::NotFound { .. } => "not_found",
            Self::Ambiguous { .. } => "ambiguous",
            Self::PublicHalfMissing { .. } => "public_half_missing",
            Self::NotOneKey { .. } => "not_one_key",
            Self::PinForEach { .. } => "pin_for_each",
            Self::AlreadyExists { .. } => "already_exists",
            Self::LabelMismatch { .. } => "label_mismatch",
            Self::LabelLength { .. } => "label_length",
            Self::AlgorithmMismatch { .. } => "algorithm_mismatch",
            Self::UnsupportedKey { .. } => "unsupported_key",
            Self::UnsafeKey { .. } => "unsafe_key",
            Self::WrongSignature { .. } => "wrong_signature",
            Self::SignatureWidth { .. } => "signature_width",
            Self::Busy { .. } => "busy",
            Self::Stalled { .. } => "stalled",
            Self::Deadline { .. } => "deadline",
            Self::Closed => "closed",
            Self::Call { ckr, .. } => match ckr.loss() {
                Loss::Session => "session_lost",
                Loss::Device => "device_lost",
                Loss::None => "call_failed",
            },
            Self::Answer { .. } => "answer",
            Self::Plugin { .. } | Self::PluginLacks { .. } => "plugin",
            Self::Crypto { .. } => "crypto",
            Self::ModuleMissing { .. }
            | Self::ModuleUnusable { .. }
            | Self::ModuleStuck { .. }
            | Self::NoAnswerYet { .. } => "module",
            Self::ModuleHeld { .. } => "module_held",
            Self::TokenNotFound { .. } => "token_not_found",
            Self::TokenAmbiguous { .. } => "token_ambiguous",
            Self::TooFewSessions { .. } => "too_few_sessions",
            Self::PinFile(_) => "pin_file",
            Self::PassphraseFile(_) => "passphrase_file",
            Self::KeyDirectory { .. } => "key_directory",
            Self::KeyFile { .. } => "key_file",
            Self::PinRefused { .. } => "pin_refused",
            Self::PinGuarded { .. } => "pin_guarded",
            Self::Login(barred) => barred.kind(),
            Self::PinRecord { .. } => "pin_record",
            Self::LabelNeeded => "label_needed",
            Self::NoBlankToken { .. } => "no_blank_token",
            Self::SoPinRefused { .. } => "so_pin_refused",
            Self::SoPinAtRisk { .. } => "so_pin_at_risk",
            Self::Config { .. } => "config",
            Self::TooManyKeys { .. } => "too_many_keys",
            Self::Thread { .. } => "thread",
        }
    }

    /// Keeps the call and the return code. All other errors of the `cryptoki` crate are answers
    /// that it could not read.
    pub(crate) fn from_cryptoki(error: CryptokiError) -> Self {
        match error {
            CryptokiError::Pkcs11(code, function) => Self::Call {
                call: format!("C_{function:?}"),
                ckr: Ckr::new(code),
            },
            other => Self::Answer {
                problem: other.to_string(),
            },
        }
    }
}

/// A token, by label and serial.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenName {
    /// `CK_TOKEN_INFO.label` without its padding.
    pub label: String,
    /// `CK_TOKEN_INFO.serialNumber` without its padding.
    pub serial: String,
}

impl TokenName {
    fn list(tokens: &[Self]) -> String {
        if tokens.is_empty() {
            return "the module shows no initialised token".into();
        }
        let names: Vec<String> = tokens.iter().map(Self::to_string).collect();
        format!("found {}", names.join(", "))
    }
}

impl fmt::Display for TokenName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\" (serial {})", self.label, self.serial)
    }
}

/// A slot and its contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotSeen {
    /// Slot number; valid until the module renumbers its slots.
    pub slot: u64,
    /// What is in the slot.
    pub content: SlotContent,
}

/// What is in a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlotContent {
    /// Nothing.
    Empty,
    /// A token that was never initialised.
    Blank {
        /// Serial number; empty if the token gets one only when it is initialised.
        serial: String,
    },
    /// An initialised token.
    Token(TokenName),
}

impl SlotSeen {
    fn list(slots: &[Self]) -> String {
        if slots.is_empty() {
            return "the module shows no slot".into();
        }
        let slots: Vec<String> = slots.iter().map(Self::to_string).collect();
        format!("found {}", slots.join(", "))
    }
}

impl fmt::Display for SlotSeen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {}: ", self.slot)?;
        match &self.content {
            SlotContent::Empty => f.write_str("empty"),
            SlotContent::Blank { serial } if serial.is_empty() => {
                f.write_str("uninitialised, without a serial")
            }
            SlotContent::Blank { serial } => write!(f, "uninitialised (serial {serial})"),
            SlotContent::Token(token) => write!(f, "token {token}"),
        }
    }
}

/// What a token reports about failed logins (`CKF_USER_PIN_*`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinWarning {
    /// At least one wrong PIN since the last login.
    CountLow,
    /// One more wrong PIN locks it.
    FinalTry,
    /// It is locked.
    Locked,
    /// The PIN must be changed first.
    MustChange,
    /// No user PIN was ever set.
    NotSet,
}

impl PinWarning {
    fn remedy(self) -> &'static str {
        match self {
            Self::CountLow | Self::FinalTry => {
                "make sure that the PIN file is right, then allow one attempt with `chancery hsm retry`"
            }
            Self::Locked => "unlock it with the security officer's PIN",
            Self::MustChange => {
                "change the PIN with the vendor's tool and write the new one into the PIN file"
            }
            Self::NotSet => "set the user PIN with `chancery hsm init`",
        }
    }
}

impl fmt::Display for PinWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CountLow => "an earlier wrong PIN (USER_PIN_COUNT_LOW)",
            Self::FinalTry => "one attempt left (USER_PIN_FINAL_TRY)",
            Self::Locked => "a locked PIN (USER_PIN_LOCKED)",
            Self::MustChange => "a PIN to be changed (USER_PIN_TO_BE_CHANGED)",
            Self::NotSet => "no user PIN",
        })
    }
}

fn count(found: usize) -> &'static str {
    if found == 0 { "no" } else { "several" }
}

fn pin_refusal(ckr: Ckr) -> &'static str {
    match ckr.code() {
        RvError::PinIncorrect | RvError::PinLenRange | RvError::PinInvalid => "wrong PIN",
        RvError::PinLocked => "locked PIN",
        RvError::PinExpired => "expired PIN",
        _ => "login refused",
    }
}

fn pin_remedy(ckr: Ckr) -> &'static str {
    match ckr.code() {
        RvError::PinLocked => {
            "unlock it with the security officer's PIN, then run `chancery hsm retry`"
        }
        RvError::PinExpired => {
            "change it with the vendor's tool, correct the PIN file, then run `chancery hsm retry`"
        }
        _ => "correct the PIN file, then run `chancery hsm retry`",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(code: RvError) -> SignerError {
        SignerError::Call {
            call: "C_Sign".into(),
            ckr: Ckr::new(code),
        }
    }

    #[test]
    fn retry_lost_token_is_reopen() {
        for code in [
            RvError::SessionHandleInvalid,
            RvError::ObjectHandleInvalid,
            RvError::KeyHandleInvalid,
            RvError::UserNotLoggedIn,
            RvError::DeviceError,
            RvError::DeviceRemoved,
            RvError::TokenNotPresent,
            RvError::GeneralError,
            RvError::CryptokiNotInitialized,
        ] {
            assert_eq!(call(code).retry(), Retry::Reopen, "{code:?}");
        }
        assert_eq!(
            call(RvError::DeviceError).to_string(),
            "C_Sign failed: CKR_DEVICE_ERROR"
        );
        assert_eq!(call(RvError::SessionCount).retry(), Retry::Retry);
        assert_eq!(call(RvError::MechanismInvalid).retry(), Retry::GiveUp);
    }

    #[test]
    fn retry_pin_error_is_give_up() {
        let token = TokenName {
            label: "ca".into(),
            serial: "1".into(),
        };
        for code in [
            RvError::PinIncorrect,
            RvError::PinLocked,
            RvError::PinExpired,
            RvError::VendorDefined(1),
        ] {
            let refused = SignerError::PinRefused {
                token: token.clone(),
                ckr: Ckr::new(code),
            };
            assert_eq!(refused.retry(), Retry::GiveUp);
            // A vendor-specific code has a certain meaning only at a login.
            let vague = matches!(code, RvError::VendorDefined(_));
            assert!(vague || call(code).retry() == Retry::GiveUp, "{code:?}");
        }
        let guarded = SignerError::PinGuarded {
            token,
            warning: PinWarning::CountLow,
        };
        assert_eq!(guarded.retry(), Retry::GiveUp);
    }

    #[test]
    fn no_blank_token_error_lists_every_slot() {
        let token = TokenName {
            label: "ca".into(),
            serial: "42".into(),
        };
        let slots = [
            SlotContent::Token(token),
            SlotContent::Empty,
            SlotContent::Blank {
                serial: String::new(),
            },
            SlotContent::Blank {
                serial: "43".into(),
            },
        ];
        let found = slots.into_iter().zip(7..);
        let error = SignerError::NoBlankToken {
            wanted: "label \"new\" and serial 44".into(),
            found: found
                .map(|(content, slot)| SlotSeen { slot, content })
                .collect(),
        };
        assert_eq!(
            error.to_string(),
            "no uninitialised token for label \"new\" and serial 44; found \
             slot 7: token \"ca\" (serial 42), slot 8: empty, \
             slot 9: uninitialised, without a serial, slot 10: uninitialised (serial 43)"
        );
    }

    #[test]
    fn pin_refused_error_says_what_to_do() {
        let error = SignerError::PinRefused {
            token: TokenName {
                label: "ca".into(),
                serial: "42".into(),
            },
            ckr: Ckr::new(RvError::PinIncorrect),
        };
        assert_eq!(
            error.to_string(),
            "wrong PIN for token \"ca\" (serial 42); not tried again (CKR_PIN_INCORRECT): \
             correct the PIN file, then run `chancery hsm retry`"
        );
    }
}
