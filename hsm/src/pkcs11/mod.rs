//! Keys on a PKCS#11 token.
//!
//! A module is initialised once in a process. Tokens and keys are found by name, never by position.
//! A PIN is tried once, and only one of the nodes that share a token tries it. Each session belongs
//! to one thread. Callers wait no longer than their deadline. A signature is returned only if it
//! verifies with the key's public key.
//!
//! By default, keys that could leave the token are neither created nor used. An initialised token is
//! never initialised again.
//!
//! After a loss the signer recovers in steps: a new session, a new login, then finalising and
//! initialising the module again with no thread inside. A missing token is looked for five times a
//! second. Restarts of the module become rarer while they do not help.

mod awaited;
mod bench;
mod check;
mod ending;
mod existing;
mod gate;
mod google_kms;
mod init;
mod login;
mod module;
mod objects;
mod one_name;
mod pin;
mod pool;
mod queue;
mod raw;
mod record;
mod refresh;
mod rules;
mod select;
mod signing;
mod templates;
mod token;
mod trial;
mod uri;
mod worker;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use chancery_base::environment;
use tokio::sync::oneshot;

pub(crate) use self::objects::LISTED_MAX;
use crate::error::{SignerError, TokenName};
use crate::lock;
use crate::public_key::PublicKeyInfo;
use crate::signature::Signature;
use crate::signer::{BackendKind, Health, KeyListing, KeyRef, KeySpec, SignatureAlgorithm, Signer};
pub use awaited::{ReconnectingSigner, RetryOutcome};
pub use bench::{Pace, pace};
pub use check::{KeySeen, Survey, survey};
pub use ending::end_process;
pub use existing::ExistingKey;
use gate::ModuleGuard;
pub use init::InitOutcome;
use login::LoginPolicy;
pub use login::{ClaimRefused, LOGIN_INTERRUPTED, LoginCoordinator, LoginEnd, LoginPrevented};
use objects::Created;
use pool::{Pool, PoolHandle};
use queue::Lane;
pub use record::{PinRecordProblem, Tried, parse as parse_record};
use refresh::Subject;
pub use select::{TokenInfo, TokenSelector};
use signing::SignInput;
use token::Token;
pub use trial::{Trial, sign_once, try_key_type};
pub use uri::{Pkcs11Uri, UriError};
use worker::{TokenCondition, Worker};

/// How long loading, initialising and the first login may take together.
const OPEN_SECONDS_MAX: u64 = 30;
/// How often a missing token is looked for.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// How often the task that looks for the token checks whether the signer was dropped, while the
/// token is usable.
const CLOSED_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for one check.
const LOOK_DEADLINE: Duration = Duration::from_secs(5);
/// Sessions besides those that sign: one that keeps the login, and one that creates and destroys
/// keys.
const SESSIONS_BESIDES: u64 = 2;

/// Location of the keys, and how to access them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pkcs11Config {
    /// Path of the vendor's library.
    pub module: PathBuf,
    /// Which of its tokens to use.
    pub token: TokenSelector,
    /// Text that the module receives in `pReserved` of `C_Initialize`, as NSS requires.
    pub init_parameters: Option<String>,
    /// Whether to log in. If not, `pin_file` is not read.
    pub login: bool,
    /// Accepts keys whose `CKA_LOCAL` is not true.
    pub ignore_cka_local: bool,
    /// Creates and accepts keys that may leave the token under a wrapping key.
    pub wrappable_keys: bool,
    /// A file with the user PIN, readable by its owner only.
    pub pin_file: PathBuf,
    /// Directory for the record of tried PINs, if it cannot be beside the PIN file.
    pub record_dir: Option<PathBuf>,
    /// Sessions that sign, each with a thread: 1 to 64.
    pub sessions: u32,
    /// Calls that may be queued for a session: 1 to 65,536.
    pub queue_max: u32,
    /// How long a caller waits, including the time in the queue: 1 ms to 10 minutes.
    pub deadline: Duration,
    /// The same for creating a key, which takes long for RSA.
    pub generate_deadline: Duration,
}

impl Pkcs11Config {
    /// The defaults: 4 sessions, 1,024 queued calls, 5 s, and 60 s for creating a key.
    pub fn new(
        module: impl Into<PathBuf>,
        token: TokenSelector,
        pin_file: impl Into<PathBuf>,
    ) -> Self {
        Self {
            module: module.into(),
            token,
            init_parameters: None,
            login: true,
            ignore_cka_local: false,
            wrappable_keys: false,
            pin_file: pin_file.into(),
            record_dir: None,
            sessions: 4,
            queue_max: 1024,
            deadline: Duration::from_secs(5),
            generate_deadline: Duration::from_secs(60),
        }
    }

    /// Checks that every value is in range.
    ///
    /// # Errors
    /// [`SignerError::Config`] with the first field that is out of range.
    pub fn check(&self) -> Result<(), SignerError> {
        let refuse = |field, bounds| Err(SignerError::Config { field, bounds });
        let deadlines = Duration::from_millis(1)..=Duration::from_secs(600);
        if !(1..=64).contains(&self.sessions) {
            return refuse("sessions", "1 to 64");
        }
        if !(1..=65_536).contains(&self.queue_max) {
            return refuse("queue_max", "1 to 65536");
        }
        if !deadlines.contains(&self.deadline) {
            return refuse("deadline", "1 ms to 10 minutes");
        }
        if !deadlines.contains(&self.generate_deadline) {
            return refuse("generate_deadline", "1 ms to 10 minutes");
        }
        Ok(())
    }
}

/// Checks a configuration as far as possible without a login: value ranges, module, token and PIN
/// file, which is read but not kept. Blocks for as long as the module takes.
///
/// # Errors
/// The errors that [`Pkcs11Signer::open`] would return before its login.
pub fn probe(config: &Pkcs11Config) -> Result<TokenInfo, SignerError> {
    config.check()?;
    let module = module::load(config)?;
    let token = Token::new(Arc::clone(&module), config, None, &module.enter())?;
    Ok(token.info().clone())
}

/// An administrator's way to continue after a refused PIN, if no other node shares the token: one
/// login, whatever was refused before and however many attempts the token has left, unless it is
/// locked. Success clears the recorded refusals. The login ends with this call, unless this process
/// has other logins on the token. Blocks for as long as the module takes.
///
/// # Errors
/// [`SignerError::PinRefused`] if the token refuses again; [`LoginPrevented::SamePin`] for the refused
/// PIN without `same_pin`; and those of [`probe`].
pub fn retry_login(config: &Pkcs11Config, same_pin: bool) -> Result<TokenInfo, SignerError> {
    let token = operators_login(config, None, same_pin)?;
    Ok(token.info().clone())
}

/// The same for a token that other nodes share. The login lasts as long as the returned token.
fn operators_login(
    config: &Pkcs11Config,
    council: Option<Arc<dyn LoginCoordinator>>,
    same_pin: bool,
) -> Result<Token, SignerError> {
    config.check()?;
    let module = module::load(config)?;
    let token = Token::new(Arc::clone(&module), config, council, &module.enter())?;
    token.ensure_login(LoginPolicy::Operator { same_pin }, &token.module().enter())?;
    Ok(token)
}

/// Prepares a token for [`Pkcs11Signer::open`]: initialises the first blank one with the selector's
/// label (1 to 32 bytes), and sets its user PIN from `config.pin_file`. The security officer's PIN
/// is set from `so_pin_file`, which follows the same rules.
///
/// An existing token with that label is not changed, and then no login is tried and neither PIN
/// file is read. Only if its user PIN was never set, that is done now, with one login. So the call
/// may be repeated, whatever happened to the last one. Two processes that do this at once may
/// initialise two tokens; both then get [`SignerError::TokenAmbiguous`]. Blocks for as long as the
/// module takes.
///
/// # Errors
/// [`SignerError::LabelNeeded`] for a selector with only a serial; [`SignerError::NoBlankToken`];
/// [`SignerError::PinFile`], before anything is changed; [`SignerError::SoPinRefused`] and
/// [`SignerError::SoPinAtRisk`] if only the user PIN was missing.
pub fn init_token(config: &Pkcs11Config, so_pin_file: &Path) -> Result<InitOutcome, SignerError> {
    config.check()?;
    let label = init::new_label(&config.token)?;
    let module = module::load(config)?;
    init::init(&module, config, label, so_pin_file)
}

/// Number of logins (calls of `C_Login`) that this process tried with `module`; 0 if it is not
/// loaded.
#[must_use]
pub fn logins_tried(module: &Path) -> u64 {
    module::loaded(module).map_or(0, |module| module.logins_tried())
}

/// How often this process has restarted `module` after a loss; 0 if it is not loaded.
#[must_use]
pub fn restarts(module: &Path) -> u64 {
    module::loaded(module).map_or(0, |module| module.restarts())
}

/// Signs with the keys of one token.
///
/// Dropping it closes the queue and waits up to 2 s until the threads have closed their sessions,
/// except those that hang in the module. The last thread logs out. Drop the signer before the
/// process exits.
#[derive(Debug)]
pub struct Pkcs11Signer {
    pool: Pool<Worker>,
    condition: Arc<TokenCondition>,
    name: Arc<Mutex<TokenName>>,
    deadline: Duration,
    generate_deadline: Duration,
}

impl Pkcs11Signer {
    /// Loads the module, finds the token, logs in once and opens the sessions.
    ///
    /// May be called again after an error. The process remembers a refused PIN, and then returns
    /// the error without another attempt.
    ///
    /// # Errors
    /// What is wrong with configuration, module, token or PIN; [`SignerError::Deadline`] if the
    /// module does not return within 30 s.
    pub async fn open(config: Pkcs11Config) -> Result<Self, SignerError> {
        config.check()?;
        let (reply, answer) = oneshot::channel();
        // A module may hang, and must not block a thread of the runtime.
        pool::spawn("hsm-open".into(), move || {
            // If the caller has given up, the new signer is dropped, which closes it.
            let _ = reply.send(Self::open_blocking(&config, None));
        })?;
        let after = Duration::from_secs(OPEN_SECONDS_MAX);
        let signer: Self = match tokio::time::timeout(after, answer).await {
            Ok(answered) => answered.unwrap_or(Err(SignerError::Closed))?,
            Err(_) => return Err(SignerError::Deadline { after }),
        };
        tokio::spawn(signer.look_for_token());
        Ok(signer)
    }

    /// Checks whether the token has returned, while it is not usable. Ends when the signer is
    /// dropped.
    fn look_for_token(&self) -> impl Future<Output = ()> + Send + use<> {
        look_for_token(self.pool.caller(), Arc::clone(&self.condition))
    }

    fn open_blocking(
        config: &Pkcs11Config,
        council: Option<Arc<dyn LoginCoordinator>>,
    ) -> Result<Self, SignerError> {
        let module = module::load(config)?;
        let token = Token::new(Arc::clone(&module), config, council, &module.enter())?;
        let token = Arc::new(token);
        token.ensure_login(LoginPolicy::Guarded, &token.module().enter())?;

        let wanted = allowed_sessions(token.info(), u64::from(config.sessions))?;
        let condition = Arc::new(TokenCondition::default());
        let mut workers = Vec::new();
        for _ in 0..wanted {
            match Worker::open(Arc::clone(&token), Arc::clone(&condition)) {
                Ok(worker) => workers.push(worker),
                // Other applications also count towards the token's limit. Fewer sessions can still
                // sign.
                Err(error) if !workers.is_empty() => {
                    tracing::warn!(%error, opened = workers.len(), wanted, "fewer sessions");
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        let name = token.shared_name();
        let queue_max = usize::try_from(config.queue_max).unwrap_or(usize::MAX);
        tracing::info!(token = %token.info().name(), sessions = workers.len(), "token opened");
        Ok(Self {
            pool: Pool::start("hsm", workers, queue_max)?,
            condition,
            name,
            deadline: config.deadline,
            generate_deadline: config.generate_deadline,
        })
    }

    /// The token in use.
    fn name(&self) -> TokenName {
        lock(&self.name).clone()
    }

    async fn create(&self, spec: &KeySpec) -> Result<Created, SignerError> {
        spec.key.check_label()?;
        let (lane, spec) = (Lane::Key(spec.key.id), spec.clone());
        // tpm2-pkcs11 frees the TPM's memory for keys only when it is finalised.
        let may_help = |error: &SignerError| matches!(error, SignerError::KeyRefused { ckr, .. } if ckr.is_vague());
        let work = move |worker: &mut Worker| {
            worker.attempt_or_refresh(Subject::Creation, may_help, |worker, inside| {
                worker.generate(&spec, inside)
            })
        };
        self.pool.run(lane, self.generate_deadline, work).await
    }

    /// Checks whether the token is usable. If it needs a login, the usual rules apply.
    async fn look(&self) -> Result<(), SignerError> {
        let look = |worker: &mut Worker| worker.attempt(Worker::probe);
        self.pool.run(Lane::Probe, LOOK_DEADLINE, look).await
    }

    /// Signs, and returns how long that took in the session's thread, without the time in the
    /// queue.
    async fn time_signature(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
    ) -> Result<Duration, SignerError> {
        let (lane, key) = (Lane::Key(key.id), key.clone());
        let input = SignInput::new(algorithm, b"chancery: how fast is the token?");
        let work = move |worker: &mut Worker, inside: &ModuleGuard<'_>| {
            let began = environment::instant();
            worker.sign(&key, &input, inside)?;
            Ok(environment::instant().saturating_duration_since(began))
        };
        self.run(lane, self.deadline, work).await
    }

    async fn sign_in(
        &self,
        lane: Lane,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        let key = key.clone();
        let input = SignInput::new(algorithm, message);
        let work =
            move |worker: &mut Worker, inside: &ModuleGuard<'_>| worker.sign(&key, &input, inside);
        self.run(lane, self.deadline, work).await
    }

    async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        deadline: Duration,
        mut work: impl FnMut(&mut Worker, &ModuleGuard<'_>) -> Result<T, SignerError> + Send + 'static,
    ) -> Result<T, SignerError> {
        self.pool
            .run(lane, deadline, move |worker| worker.attempt(&mut work))
            .await
    }
}

/// Checks whether the token has returned, while it is not usable. Ends when the pool is dropped.
async fn look_for_token(pool: PoolHandle<Worker>, condition: Arc<TokenCondition>) {
    while !pool.is_closed() {
        if condition.is_usable() {
            // After a timeout, the loop checks again whether the signer is closed.
            let _ = tokio::time::timeout(CLOSED_INTERVAL, condition.lost()).await;
            continue;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
        if condition.is_usable() {
            continue;
        }
        let look = |worker: &mut Worker| worker.attempt(Worker::probe);
        let outcome = pool.run(Lane::Probe, LOOK_DEADLINE, look).await;
        if let Err(error) = outcome {
            tracing::debug!(%error, "the token has not returned yet");
        }
    }
}

/// How many sessions may sign within the token's own limit.
fn allowed_sessions(info: &TokenInfo, wanted: u64) -> Result<u64, SignerError> {
    let Some(limit) = info.sessions_max else {
        return Ok(wanted);
    };
    match limit.checked_sub(SESSIONS_BESIDES) {
        None | Some(0) => Err(SignerError::TooFewSessions {
            token: info.name(),
            limit,
            needed: SESSIONS_BESIDES + 1,
        }),
        Some(allowed) if allowed < wanted => {
            tracing::warn!(token = %info.name(), limit, allowed, wanted, "the token allows fewer sessions than configured");
            Ok(allowed)
        }
        Some(_) => Ok(wanted),
    }
}

#[async_trait]
impl Signer for Pkcs11Signer {
    fn kind(&self) -> BackendKind {
        BackendKind::Pkcs11
    }

    fn token_serials(&self) -> Vec<String> {
        vec![self.name().serial]
    }

    async fn generate(&self, spec: &KeySpec) -> Result<PublicKeyInfo, SignerError> {
        Ok(self.create(spec).await?.public)
    }

    async fn expect_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        let (id, key) = (key.id, key.clone());
        let may_help = |error: &SignerError| {
            matches!(
                error,
                SignerError::NotFound { .. } | SignerError::PublicHalfMissing { .. }
            )
        };
        let work = move |worker: &mut Worker| {
            worker.attempt_or_refresh(Subject::Key(id), may_help, |worker, inside| {
                worker.public_key(&key, inside)
            })
        };
        self.pool.run(Lane::Key(id), self.deadline, work).await
    }

    async fn public_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        let key = key.clone();
        self.run(Lane::Key(key.id), self.deadline, move |worker, inside| {
            worker.public_key(&key, inside)
        })
        .await
    }

    async fn sign(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        self.sign_in(Lane::Key(key.id), key, algorithm, message)
            .await
    }

    async fn sign_first(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        self.sign_in(Lane::First, key, algorithm, message).await
    }

    async fn delete(&self, key: &KeyRef) -> Result<(), SignerError> {
        let (id, key) = (key.id, key.clone());
        // tpm2-pkcs11 regards a key as busy after a failed signature, until it is finalised.
        let may_help =
            |error: &SignerError| matches!(error, SignerError::Call { ckr, .. } if ckr.is_vague());
        let work = move |worker: &mut Worker| {
            worker.attempt_or_refresh(Subject::Key(id), may_help, |worker, inside| {
                worker.delete(&key, inside)
            })
        };
        self.pool.run(Lane::Key(id), self.deadline, work).await
    }

    async fn list(&self, label_prefix: &str) -> Result<Vec<KeyListing>, SignerError> {
        let prefix = label_prefix.to_owned();
        self.run(Lane::Listing, self.deadline, move |worker, inside| {
            worker.list(&prefix, inside)
        })
        .await
    }

    fn health(&self) -> Health {
        let load = self.pool.load();
        let stalled = (load.stuck >= load.workers).then_some(SignerError::Stalled {
            sessions: load.workers,
        });
        let last_error = self.condition.last_error().or(stalled);
        Health {
            usable: self.condition.is_usable() && load.stuck < load.workers,
            last_error,
            sessions: load.workers,
            sessions_free: load.idle,
            queued: load.queued,
            hanging: load.hanging,
        }
    }
}
