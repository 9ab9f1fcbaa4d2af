//! Decides whether a PIN may be tried now. This is asked before each login, unless the process is
//! still logged in.
//!
//! Before a PIN reaches a token, a file on this machine records the attempt. If other nodes share
//! the token ([`LoginCoordinator`]), they have also agreed that only this process tries. After a
//! refusal, only an administrator can order another attempt, and must confirm it explicitly if the
//! PIN is unchanged. An interrupted attempt is repeated only if the coordinator grants that.

use std::fmt;
use std::sync::Arc;

use super::Pkcs11Config;
use super::pin::Pin;
use super::record::{Record, RecordLocations, Tried};
use crate::ckr::{Ckr, is_device_error};
use crate::error::{LOGIN_FAILED_REMEDY, SignerError, TokenName};

/// Stands for the token's answer to a login that was interrupted. It is stored in replicated state.
pub const LOGIN_INTERRUPTED: &str = "cut off";

/// Who requests a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoginPolicy {
    /// The program: no login after a refusal, or while the token reports failed attempts.
    Guarded,
    /// An administrator, once: only a locked PIN prevents the login.
    Operator {
        /// Allows the PIN that was refused.
        same_pin: bool,
    },
}

/// Outcome of a login, as reported to the nodes that share the token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginEnd {
    /// The token accepted the PIN.
    Accepted,
    /// The token refused it, with this answer.
    Refused(String),
    /// No PIN reached the token.
    NotTried,
}

/// Why other nodes do not leave an attempt to this process. `by` names the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimRefused {
    /// The token refused the PIN of another node.
    Refused {
        /// The other node.
        by: String,
        /// The token's answer.
        said: String,
    },
    /// Another node is trying its PIN, or began to and has not reported the outcome.
    UnderWay {
        /// The other node.
        by: String,
    },
    /// The other nodes cannot be asked.
    Unasked {
        /// The reason.
        why: String,
    },
    /// The other nodes refuse the attempt.
    Denied {
        /// The reason.
        why: String,
    },
}

impl ClaimRefused {
    /// A login of `by` was interrupted, and only an administrator may order the next one.
    #[must_use]
    pub fn interrupted(by: &str) -> Self {
        Self::Refused {
            by: by.to_owned(),
            said: LOGIN_INTERRUPTED.to_owned(),
        }
    }
}

/// The nodes that share tokens, of which only one at a time tries its PIN on a token. Tokens are
/// identified by serial. The methods may block for a few seconds at most.
pub trait LoginCoordinator: fmt::Debug + Send + Sync {
    /// Requests the right to try a PIN. Every granted claim is settled, unless the process dies
    /// before.
    ///
    /// # Errors
    /// [`ClaimRefused`].
    fn claim(&self, serial: &str, ordered: bool) -> Result<(), ClaimRefused>;

    /// The same as [`Self::claim`] if the last login on this machine was interrupted. Until the token
    /// accepts a PIN, all nodes together get one such claim. By default there is none.
    ///
    /// # Errors
    /// [`ClaimRefused`].
    fn claim_repeat(&self, _serial: &str) -> Result<(), ClaimRefused> {
        Err(ClaimRefused::interrupted("this machine"))
    }

    /// Reports the outcome of the attempt, at once or as soon as possible.
    fn settle(&self, serial: &str, end: LoginEnd);

    /// Reports a refused PIN that was tried without a claim because no other node could be asked.
    /// The other nodes receive the report as soon as possible.
    fn report_unclaimed_refusal(&self, serial: &str, said: &str);

    /// Reports the outcome of an attempt by an earlier process on this machine, which may not have
    /// reported it itself.
    fn tried(&self, serial: &str, said: &str);

    /// Whether a claim would be refused until an administrator orders a login. Does not block.
    fn is_refused(&self, _serial: &str) -> bool {
        false
    }
}

/// Why no login was tried although the token itself reports no problem.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoginPrevented {
    /// The token refused a PIN of this machine before.
    #[error(
        "token {token} refused the PIN before ({said}); no login tried: correct the PIN file, then run \
         `chancery hsm retry`"
    )]
    Refused {
        /// The token.
        token: TokenName,
        /// The token's answer.
        said: String,
    },
    /// A login failed with an error that is not about the PIN, but may have used up an attempt.
    #[error(
        "a login of {by} on token {token} failed ({said}); no login tried: {LOGIN_FAILED_REMEDY}"
    )]
    Failed {
        /// The token.
        token: TokenName,
        /// This machine, or another node.
        by: String,
        /// The token's answer.
        said: String,
    },
    /// A login was interrupted, and may not be repeated.
    #[error(
        "a login of {by} on token {token} was interrupted, and its result is unknown; no login tried: make sure \
         that the PIN file is right, then run `chancery hsm retry`"
    )]
    CutOff {
        /// The token.
        token: TokenName,
        /// This machine, or a node.
        by: String,
    },
    /// The token refused the PIN of another node that shares it.
    #[error(
        "token {token} refused the PIN of {by} ({said}); no login tried: correct the PIN there, then run \
         `chancery hsm retry` there"
    )]
    RefusedElsewhere {
        /// The token.
        token: TokenName,
        /// The other node.
        by: String,
        /// The token's answer.
        said: String,
    },
    /// Another node that shares the token is trying its PIN.
    #[error(
        "{by} is trying its PIN on token {token}; waiting for the result. If that node stays down, run \
         `chancery hsm retry` here"
    )]
    UnderWay {
        /// The token.
        token: TokenName,
        /// The other node.
        by: String,
    },
    /// The nodes that share the token cannot be asked.
    #[error("no login tried on token {token} while the nodes that share it cannot be asked: {why}")]
    Unasked {
        /// The token.
        token: TokenName,
        /// The reason.
        why: String,
    },
    /// The nodes that share the token refuse the attempt.
    #[error("no login tried on token {token}: the cluster refuses it: {why}")]
    Denied {
        /// The token.
        token: TokenName,
        /// The reason.
        why: String,
    },
    /// An administrator ordered a login before, and its outcome is not known yet.
    #[error(
        "an earlier `chancery hsm retry` is still running; nothing was tried: wait for its result"
    )]
    OrderUnderWay,
    /// An administrator ordered a login, but the PIN is still the refused one.
    #[error(
        "the PIN file still holds the PIN that token {token} refused; nothing was tried: correct it, or use \
         -samePin if the token's PIN has been changed to it"
    )]
    SamePin {
        /// The token.
        token: TokenName,
    },
}

impl LoginPrevented {
    /// Whether this resolves itself, without an administrator.
    pub(crate) fn passes(&self) -> bool {
        matches!(
            self,
            Self::UnderWay { .. } | Self::Unasked { .. } | Self::Denied { .. }
        )
    }

    /// A short, fixed name for metrics.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::UnderWay { .. } => "login_under_way",
            Self::Unasked { .. } => "login_unasked",
            Self::Denied { .. } => "login_denied",
            Self::Failed { .. } => "login_failed",
            _ => "pin_refused",
        }
    }
}

/// Checks before a PIN is tried.
#[derive(Debug, Clone)]
pub(super) struct LoginGuard {
    places: RecordLocations,
    council: Option<Arc<dyn LoginCoordinator>>,
}

/// The right to try a PIN once.
#[derive(Debug)]
pub(super) struct Attempt<'a> {
    council: Option<&'a dyn LoginCoordinator>,
    claimed: bool,
    serial: &'a str,
    record: Record,
    before: Option<Tried>,
}

impl LoginGuard {
    pub(super) fn new(config: &Pkcs11Config, council: Option<Arc<dyn LoginCoordinator>>) -> Self {
        Self {
            places: RecordLocations::new(&config.pin_file, config.record_dir.as_deref()),
            council,
        }
    }

    /// Checks whether a PIN may be tried. `taken_before` means that the token accepted this PIN
    /// from this process before: then the process may log in even if the other nodes cannot be
    /// asked.
    pub(super) fn leave<'a>(
        &'a self,
        token: &'a TokenName,
        pin: &Pin,
        policy: LoginPolicy,
        taken_before: bool,
    ) -> Result<Attempt<'a>, SignerError> {
        let mut record = self.places.lock()?;
        let council = self.council.as_deref();
        let serial = token.serial.as_str();
        let before = match policy {
            LoginPolicy::Guarded => self.unrefused(&record, token)?,
            LoginPolicy::Operator { same_pin } => {
                // An administrator's order also overrides a damaged record.
                let before = record.of(serial).ok().flatten().cloned();
                if let Some(before) = &before
                    && before
                        .said
                        .as_deref()
                        .is_some_and(|said| !is_device_error(said))
                    && !same_pin
                    && before.is_of(pin.bytes())?
                {
                    let token = token.clone();
                    return Err(LoginPrevented::SamePin { token }.into());
                }
                before
            }
        };
        let mut claimed = council.is_some();
        if policy == LoginPolicy::Guarded && before.is_some() {
            self.claim_repeat(token)?;
        } else if let Some(council) = council {
            let ordered = policy != LoginPolicy::Guarded;
            match council.claim(serial, ordered) {
                Ok(()) => {}
                Err(ClaimRefused::Unasked { .. }) if taken_before => claimed = false,
                Err(refused) => return Err(barred(token, refused).into()),
            }
        }
        if let Err(error) = record.begin(serial, pin.bytes()) {
            if let Some(council) = council.filter(|_| claimed) {
                council.settle(serial, LoginEnd::NotTried);
            }
            return Err(error);
        }
        Ok(Attempt {
            council,
            claimed,
            serial,
            record,
            before,
        })
    }

    /// Whether the record of this machine or the other nodes would prevent a login.
    pub(super) fn is_refused(&self, serial: &str) -> bool {
        let council = self.council.as_ref();
        let record = self.places.lock();
        !record.is_ok_and(|record| matches!(record.of(serial), Ok(None)))
            || council.is_some_and(|council| council.is_refused(serial))
    }

    /// Removes the record of a login with `pin` that was interrupted or ended with a device error.
    /// The caller knows that the token accepts this PIN.
    pub(super) fn forget_failure(&self, serial: &str, pin: &Pin) -> Result<(), SignerError> {
        let mut record = self.places.lock()?;
        if let Some(tried) = record.of(serial)?
            && tried.said.as_deref().is_none_or(is_device_error)
            && tried.is_of(pin.bytes())?
        {
            record.restore(serial, None)?;
        }
        Ok(())
    }

    /// Fails if the token refused a PIN of this machine. Returns an interrupted attempt, if there is one.
    fn unrefused(&self, record: &Record, token: &TokenName) -> Result<Option<Tried>, SignerError> {
        let tried = record.of(&token.serial)?;
        let Some(said) = tried.and_then(|tried| tried.said.clone()) else {
            return Ok(tried.cloned());
        };
        if let Some(council) = &self.council {
            council.tried(&token.serial, &said);
        }
        let token = token.clone();
        if is_device_error(&said) {
            let by = "this machine".to_owned();
            return Err(LoginPrevented::Failed { token, by, said }.into());
        }
        Err(LoginPrevented::Refused { token, said }.into())
    }

    /// Claims the repeat of an interrupted login. Without a coordinator nothing would count the repeats.
    fn claim_repeat(&self, token: &TokenName) -> Result<(), LoginPrevented> {
        let Some(council) = &self.council else {
            return Err(barred(token, ClaimRefused::interrupted("this machine")));
        };
        council.claim_repeat(&token.serial).map_err(|refused| {
            if matches!(refused, ClaimRefused::Refused { .. }) {
                // Otherwise the other nodes keep waiting for the result.
                council.tried(&token.serial, LOGIN_INTERRUPTED);
            }
            barred(token, refused)
        })?;
        tracing::warn!(target: "chancery::audit", event = "login_repeated", serial = token.serial);
        Ok(())
    }
}

fn barred(token: &TokenName, refused: ClaimRefused) -> LoginPrevented {
    let token = token.clone();
    match refused {
        ClaimRefused::Refused { by, said } if said == LOGIN_INTERRUPTED => {
            LoginPrevented::CutOff { token, by }
        }
        ClaimRefused::Refused { by, said } if is_device_error(&said) => {
            LoginPrevented::Failed { token, by, said }
        }
        ClaimRefused::Refused { by, said } => LoginPrevented::RefusedElsewhere { token, by, said },
        ClaimRefused::UnderWay { by } => LoginPrevented::UnderWay { token, by },
        ClaimRefused::Unasked { why } => LoginPrevented::Unasked { token, why },
        ClaimRefused::Denied { why } => LoginPrevented::Denied { token, why },
    }
}

impl Attempt<'_> {
    fn settle(&self, end: LoginEnd) {
        let Some(council) = self.council else {
            return;
        };
        match end {
            end if self.claimed => council.settle(self.serial, end),
            LoginEnd::Refused(said) => council.report_unclaimed_refusal(self.serial, &said),
            LoginEnd::Accepted | LoginEnd::NotTried => {}
        }
    }

    /// The token accepted the PIN. Its record is removed.
    pub(super) fn accepted(mut self) {
        self.note(|record, serial| record.restore(serial, None));
        self.settle(LoginEnd::Accepted);
    }

    /// The token refused it.
    pub(super) fn refused(mut self, ckr: Ckr) {
        self.note(|record, serial| record.refused(serial, &ckr.to_string()));
        self.settle(LoginEnd::Refused(ckr.to_string()));
    }

    /// The PIN never reached the token.
    pub(super) fn not_tried(mut self) {
        let before = self.before.take();
        self.note(|record, serial| record.restore(serial, before));
        self.settle(LoginEnd::NotTried);
    }

    /// If the outcome cannot be written, the record still says that an attempt was begun, which
    /// counts as an interruption.
    fn note(&mut self, write: impl FnOnce(&mut Record, &str) -> Result<(), SignerError>) {
        let path = self.record.path().to_owned();
        if let Err(error) = write(&mut self.record, self.serial) {
            tracing::error!(%error, path = %path.display(), "the outcome of a login could not be recorded");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::OpenOptionsExt as _;
    use std::sync::Mutex;

    use super::*;
    use crate::pkcs11::TokenSelector;

    /// Other nodes that cannot be asked; records what they would be told.
    #[derive(Debug, Default)]
    struct Unreachable {
        settled: Mutex<Vec<LoginEnd>>,
        unclaimed: Mutex<Vec<String>>,
    }

    impl LoginCoordinator for Unreachable {
        fn claim(&self, _: &str, _: bool) -> Result<(), ClaimRefused> {
            Err(ClaimRefused::Unasked {
                why: "no quorum".to_owned(),
            })
        }

        fn settle(&self, _: &str, end: LoginEnd) {
            self.settled.lock().expect("no panic").push(end);
        }

        fn report_unclaimed_refusal(&self, serial: &str, said: &str) {
            let told = format!("{serial}: {said}");
            self.unclaimed.lock().expect("no panic").push(told);
        }

        fn tried(&self, _: &str, _: &str) {}
    }

    #[test]
    fn refused_login_without_a_claim_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("pin");
        let mut options = std::fs::OpenOptions::new();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .expect("a file");
        std::io::Write::write_all(&mut file, b"4711-0815").expect("writes");
        let config = Pkcs11Config::new("module", TokenSelector::Label("ca".to_owned()), &path);
        let away = Arc::new(Unreachable::default());
        let others: Arc<dyn LoginCoordinator> = away.clone();
        let gatekeeper = LoginGuard::new(&config, Some(others));
        let pin = Pin::read(&path).expect("reads");
        let token = TokenName {
            label: "ca".to_owned(),
            serial: "7".to_owned(),
        };
        let leave =
            |taken_before| gatekeeper.leave(&token, &pin, LoginPolicy::Guarded, taken_before);
        let barred = leave(false).expect_err("no coordinator can be asked");
        assert!(
            matches!(barred, SignerError::Login(LoginPrevented::Unasked { .. })),
            "{barred}"
        );
        leave(true)
            .expect("this PIN was accepted before")
            .accepted();
        leave(true)
            .expect("this PIN was accepted before")
            .not_tried();
        assert!(away.unclaimed.lock().expect("no panic").is_empty());
        let refused = Ckr::new(cryptoki::error::RvError::PinIncorrect);
        leave(true)
            .expect("this PIN was accepted before")
            .refused(refused);
        assert_eq!(
            *away.unclaimed.lock().expect("no panic"),
            ["7: CKR_PIN_INCORRECT"]
        );
        assert!(away.settled.lock().expect("no panic").is_empty());
        let barred = leave(true).expect_err("it was refused");
        assert!(
            matches!(barred, SignerError::Login(LoginPrevented::Refused { .. })),
            "{barred}"
        );
    }
}
