//! A signer for a token that may be missing when the server starts.
//!
//! It exists at once. Until the token is open, every call fails immediately with the reason. The
//! token is looked for five times a second, so it is used within a second of its return. A module
//! call that hangs blocks only its own thread.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use chancery_base::environment;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::login::{LoginCoordinator, LoginPrevented};
use super::queue::Lane;
use super::record::PinRecordProblem;
use super::refresh::{Refreshes, Subject};
use super::select::TokenInfo;
use super::token::Token;
use super::worker::Worker;
use super::{LOOK_INTERVAL, Pkcs11Config, Pkcs11Signer, module, operators_login, pool};
use crate::ckr::Loss;
use crate::error::SignerError;
use crate::lock;
use crate::public_key::PublicKeyInfo;
use crate::signature::Signature;
use crate::signer::{BackendKind, Health, KeyListing, KeyRef, KeySpec, SignatureAlgorithm, Signer};

/// After this time without returning, a module is reported as not answering.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// For so long after the start, waiting for the login of another node is no error.
const OTHER_LOGINS: Duration = Duration::from_secs(30);
/// How long dropping the signer waits for the thread that opens the token.
const END_SECONDS_MAX: u64 = 2;
/// After this time, an ordered login is reported as hanging.
const RETRY_LIMIT: Duration = Duration::from_secs(20);

/// Signs with the keys of a token once the token can be opened.
#[derive(Debug)]
pub struct ReconnectingSigner {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    config: Pkcs11Config,
    signer: OnceLock<Pkcs11Signer>,
    council: OnceLock<Arc<dyn LoginCoordinator>>,
    opening: Mutex<Opening>,
    changed: Condvar,
    /// The login that an administrator ordered, kept until the token is open.
    ordered: Mutex<Option<Token>>,
    /// An ordered login is running, or hanging in the module. Never two at once: each may use up a
    /// try of the PIN.
    ordering: AtomicBool,
}

#[derive(Debug, Default)]
struct Opening {
    /// Start of the current attempt.
    began: Option<Instant>,
    /// Why the last attempt failed.
    error: Option<SignerError>,
    /// A thread is trying to open the token.
    runs: bool,
    /// The signer was dropped.
    closed: bool,
}

impl ReconnectingSigner {
    /// Creates a signer; [`ReconnectingSigner::start`] begins to look for its token.
    ///
    /// # Errors
    /// A configured value is out of range.
    pub fn new(config: Pkcs11Config) -> Result<Self, SignerError> {
        config.check()?;
        Ok(Self {
            shared: Arc::new(Shared {
                config,
                signer: OnceLock::new(),
                council: OnceLock::new(),
                opening: Mutex::default(),
                changed: Condvar::new(),
                ordered: Mutex::default(),
                ordering: AtomicBool::new(false),
            }),
        })
    }

    /// Starts to look for the token. `council` coordinates logins with the other nodes that share
    /// it. Call this once, inside a runtime.
    ///
    /// # Errors
    /// [`SignerError::Thread`].
    pub fn start(&self, council: Arc<dyn LoginCoordinator>) -> Result<(), SignerError> {
        let shared = Arc::clone(&self.shared);
        let runtime = Handle::current();
        // Only the first call sets it.
        let _ = shared.council.set(council);
        lock(&shared.opening).runs = true;
        let spawned = pool::spawn("hsm-await".into(), move || {
            shared.open(&runtime);
            lock(&shared.opening).runs = false;
            shared.changed.notify_all();
        });
        if spawned.is_err() {
            lock(&self.shared.opening).runs = false;
        }
        spawned
    }

    /// An administrator's way to continue after a refused PIN: one login, whatever was refused
    /// before and however many attempts the token has left, unless it is locked. Success clears the
    /// recorded refusals, here and on the nodes that share the token.
    ///
    /// # Errors
    /// [`SignerError::PinRefused`] if the token refuses again; [`super::LoginPrevented`] if another
    /// login is running, or if the PIN is the refused one and `same_pin` is not set; what is wrong
    /// with module, token or PIN file; [`SignerError::Deadline`] after 20 s, when the login may
    /// still be running.
    pub async fn retry(&self, same_pin: bool) -> Result<RetryOutcome, SignerError> {
        if self.health().usable {
            let signer = self.signer()?;
            let forget = |worker: &mut Worker| worker.token().forget_failed_login();
            signer.pool.run(Lane::First, RETRY_LIMIT, forget).await?;
            return Ok(RetryOutcome::NotNeeded(signer.name()));
        }
        if self.shared.ordering.swap(true, Ordering::AcqRel) {
            return Err(LoginPrevented::OrderUnderWay.into());
        }
        let ordering = Ordered(Arc::clone(&self.shared));
        let (reply, answer) = oneshot::channel();
        pool::spawn("hsm-retry".into(), move || {
            let shared = &ordering.0;
            // After a device error the module may still have a broken connection.
            restart(&shared.config.module);
            let council = shared.council.get().cloned();
            let outcome = operators_login(&shared.config, council, same_pin).map(|token| {
                let info = token.info().clone();
                // Kept, so that the next sessions find the token logged in.
                *lock(&shared.ordered) = Some(token);
                info
            });
            // End it before reporting the outcome: the receiver may order the next login.
            drop(ordering);
            // The caller may have given up; the outcome is also in the log and in the record.
            let _ = reply.send(outcome);
        })?;
        let after = RETRY_LIMIT;
        let token = match tokio::time::timeout(after, answer).await {
            Ok(answered) => answered.unwrap_or(Err(SignerError::Closed))?,
            Err(_) => return Err(SignerError::Deadline { after }),
        };
        self.shared.changed.notify_all();
        if let Some(signer) = self.shared.signer.get() {
            let looked = signer.look().await;
            lock(&self.shared.ordered).take();
            looked?;
        }
        Ok(RetryOutcome::LoggedIn(token))
    }

    pub(super) fn signer(&self) -> Result<&Pkcs11Signer, SignerError> {
        let signer = self.shared.signer.get();
        signer.ok_or_else(|| self.shared.why_not())
    }
}

/// An ordered login that is running; the next one may begin after this is dropped.
struct Ordered(Arc<Shared>);

impl Drop for Ordered {
    fn drop(&mut self) {
        self.0.ordering.store(false, Ordering::Release);
    }
}

/// Outcome of an ordered login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RetryOutcome {
    /// The token accepted the PIN.
    LoggedIn(TokenInfo),
    /// The token is already in use with the PIN that it accepted before; nothing was tried.
    NotNeeded(crate::error::TokenName),
}

impl Shared {
    /// Tries to open the token until it is open or the signer is dropped.
    fn open(&self, runtime: &Handle) {
        let mut told = (false, String::new());
        let started = environment::instant();
        let refreshes = Refreshes::default();
        loop {
            lock(&self.opening).began = Some(environment::instant());
            let opened = Pkcs11Signer::open_blocking(&self.config, self.council.get().cloned());
            let error = match opened {
                Ok(signer) => {
                    runtime.spawn(signer.look_for_token());
                    // No other thread sets it.
                    let _ = self.signer.set(signer);
                    lock(&self.ordered).take();
                    return;
                }
                Err(error) => error,
            };
            let waited = environment::instant().saturating_duration_since(started);
            let report = (is_expected(&error, waited), error.to_string());
            if report != told {
                if report.0 {
                    tracing::info!(%error, "the token is not ready; trying again");
                } else {
                    tracing::error!(%error, "the token cannot be used; trying again");
                }
                told = report;
            }
            // Without a loaded module, each attempt initialises it.
            let is_start =
                matches!(&error, SignerError::Call { call, .. } if call == "C_Initialize");
            let subject = lost(&error);
            if subject.is_some_and(|subject| refreshes.begin(subject, environment::instant())) {
                restart(&self.config.module);
            }
            let pause = subject
                .filter(|_| is_start)
                .map_or(LOOK_INTERVAL, |subject| refreshes.wait(subject));
            let mut opening = lock(&self.opening);
            opening.began = None;
            opening.error = Some(error);
            if opening.closed {
                return;
            }
            let waited = self.changed.wait_timeout(opening, pause);
            let (opening, _) = waited.unwrap_or_else(PoisonError::into_inner);
            if opening.closed {
                return;
            }
        }
    }

    fn why_not(&self) -> SignerError {
        let opening = lock(&self.opening);
        let now = environment::instant();
        let silent = opening
            .began
            .is_some_and(|began| now.saturating_duration_since(began) >= SILENT_AFTER);
        match &opening.error {
            Some(error) if !silent => error.clone(),
            _ => SignerError::NoAnswerYet {
                module: self.config.module.clone(),
            },
        }
    }
}

/// Whether `error` is usual when nodes that share a PIN file or a token start together.
fn is_expected(error: &SignerError, waited: Duration) -> bool {
    let another_logs_in = match error {
        // SoftHSM cannot describe a token while another process logs in.
        SignerError::Call { call, .. } => call == "C_GetTokenInfo",
        SignerError::PinRecord { problem, .. } => *problem == PinRecordProblem::Held,
        SignerError::Login(LoginPrevented::UnderWay { .. }) => true,
        _ => false,
    };
    another_logs_in && waited < OTHER_LOGINS
}

/// Some modules show a token that returned, or its keys, only after they are initialised again.
fn lost(error: &SignerError) -> Option<Subject> {
    match error {
        SignerError::TokenNotFound { .. } => Some(Subject::MissingToken),
        SignerError::Call { ckr, .. } if ckr.loss() != Loss::None => Some(Subject::Device),
        _ => None,
    }
}

fn restart(path: &Path) {
    if let Some(module) = module::loaded(path) {
        let generation = module.enter().generation();
        module.restart(generation);
    }
}

impl Drop for ReconnectingSigner {
    /// Waits for a bounded time. If the process exits while a thread is inside the module, the
    /// module's destructors free memory that the thread still uses.
    fn drop(&mut self) {
        let mut opening = lock(&self.shared.opening);
        opening.closed = true;
        self.shared.changed.notify_all();
        let limit = Duration::from_secs(END_SECONDS_MAX);
        let waited = self
            .shared
            .changed
            .wait_timeout_while(opening, limit, |opening| opening.runs);
        drop(waited);
    }
}

#[async_trait]
impl Signer for ReconnectingSigner {
    fn kind(&self) -> BackendKind {
        BackendKind::Pkcs11
    }

    fn token_serials(&self) -> Vec<String> {
        let signer = self.shared.signer.get();
        signer.map(Signer::token_serials).unwrap_or_default()
    }

    async fn generate(&self, spec: &KeySpec) -> Result<PublicKeyInfo, SignerError> {
        self.signer()?.generate(spec).await
    }

    async fn public_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        self.signer()?.public_key(key).await
    }

    async fn expect_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        self.signer()?.expect_key(key).await
    }

    async fn sign(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        self.signer()?.sign(key, algorithm, message).await
    }

    async fn sign_first(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        self.signer()?.sign_first(key, algorithm, message).await
    }

    async fn delete(&self, key: &KeyRef) -> Result<(), SignerError> {
        self.signer()?.delete(key).await
    }

    async fn list(&self, label_prefix: &str) -> Result<Vec<KeyListing>, SignerError> {
        self.signer()?.list(label_prefix).await
    }

    fn health(&self) -> Health {
        match self.shared.signer.get() {
            Some(signer) => signer.health(),
            None => Health {
                usable: false,
                last_error: Some(self.shared.why_not()),
                sessions: 0,
                sessions_free: 0,
                queued: 0,
                hanging: None,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Retry;

    #[test]
    fn is_expected_record_held_by_another_node_only_at_the_start() {
        let record = |problem| SignerError::PinRecord {
            path: "pin.tried".into(),
            problem,
        };
        let held = record(PinRecordProblem::Held);
        assert!(is_expected(&held, Duration::from_secs(3)));
        assert!(!is_expected(&held, OTHER_LOGINS));
        assert_eq!(held.retry(), Retry::Retry);
        let damaged = record(PinRecordProblem::Damaged);
        assert!(!is_expected(&damaged, Duration::ZERO));
        assert_eq!(damaged.retry(), Retry::GiveUp);
    }
}
