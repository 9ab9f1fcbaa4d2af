//! The state of one thread: a session, the handles found in it, and how to recover both.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cryptoki::object::AttributeType;
use cryptoki::session::Session;
use tokio::sync::Notify;

use super::gate::{ModuleGuard, RestartOutcome};
use super::objects::{self, Created, Found};
use super::refresh::{Subject, recover, refresh};
use super::signing::{self, SignInput};
use super::templates;
use super::token::{Token, discard, of_generation};
use crate::ckr::Loss;
use crate::error::SignerError;
use crate::lock;
use crate::public_key::PublicKeyInfo;
use crate::signature::Signature;
use crate::signer::{KeyId, KeyListing, KeyRef, KeySpec};

/// Handles that one thread keeps: more keys than any node uses at a time.
const HANDLES_MAX: usize = 64;

/// If a call takes longer while the token is lost, it is reported as the reason why the module
/// cannot be restarted.
const HELD: Duration = Duration::from_secs(5);

/// State of the token when it was last used, for `health`.
#[derive(Debug)]
pub(super) struct TokenCondition {
    usable: AtomicBool,
    /// A signature has failed since the token was usable.
    signing_failed: AtomicBool,
    last_error: Mutex<Option<SignerError>>,
    lost: Notify,
}

impl Default for TokenCondition {
    fn default() -> Self {
        Self {
            usable: AtomicBool::new(true),
            signing_failed: AtomicBool::new(false),
            last_error: Mutex::default(),
            lost: Notify::new(),
        }
    }
}

impl TokenCondition {
    pub(super) fn is_usable(&self) -> bool {
        self.usable.load(Ordering::Acquire)
    }

    pub(super) fn last_error(&self) -> Option<SignerError> {
        lock(&self.last_error).clone()
    }

    /// Returns when the token was lost after the last call returned. Supports one caller.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }

    fn failed(&self, error: &SignerError, signing: bool) {
        self.signing_failed.fetch_or(signing, Ordering::AcqRel);
        let before = lock(&self.last_error).replace(error.clone());
        let is_held = |of: &SignerError| matches!(of, SignerError::ModuleHeld { .. });
        let is_new = is_held(error) && !before.as_ref().is_some_and(is_held);
        if self.usable.swap(false, Ordering::AcqRel) || is_new {
            tracing::error!(%error, "the token is not usable");
        }
        self.lost.notify_one();
    }

    /// A token that cannot sign may still find keys, often from a cache of its module. So after a
    /// failed signature only a call that is `conclusive` counts.
    fn succeeded(&self, conclusive: impl FnOnce() -> bool) {
        if self.signing_failed.load(Ordering::Acquire) {
            if !conclusive() {
                return;
            }
            self.signing_failed.store(false, Ordering::Release);
        }
        if !self.usable.swap(true, Ordering::AcqRel) {
            *lock(&self.last_error) = None;
            tracing::info!("the token is usable again");
        }
    }
}

/// How to recover from an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recovery {
    /// Nothing to do: the session is fine.
    None,
    /// A new session may help, and after that a restart of the module.
    NewSession,
    /// Only a new session may help.
    NewSessionOnly,
    /// The token is missing, or the module has lost sight of it: restart the module.
    RestartModule,
    /// Nothing helps now; the next call starts from the beginning.
    Later,
}

#[derive(Debug)]
pub(super) struct Worker {
    token: Arc<Token>,
    condition: Arc<TokenCondition>,
    session: Option<Session>,
    /// Generation of the module when the session was opened.
    generation: u64,
    epoch: u64,
    handles: BTreeMap<KeyId, Found>,
    /// The current call is a signature.
    signing: bool,
}

impl Worker {
    /// Opens a session immediately, so that a token with too few sessions reports that at the
    /// start.
    pub(super) fn open(
        token: Arc<Token>,
        condition: Arc<TokenCondition>,
    ) -> Result<Self, SignerError> {
        let (session, generation) = {
            let inside = token.module().enter();
            (token.open_session(&inside)?, inside.generation())
        };
        let epoch = token.epoch();
        Ok(Self {
            token,
            condition,
            session: Some(session),
            generation,
            epoch,
            handles: BTreeMap::new(),
            signing: false,
        })
    }

    /// Runs `work`. If that may help, it is repeated with a new session, and then after a restart
    /// of the module. The outcome is recorded for `health`.
    pub(super) fn attempt<T>(
        &mut self,
        mut work: impl FnMut(&mut Self, &ModuleGuard<'_>) -> Result<T, SignerError>,
    ) -> Result<T, SignerError> {
        let token = Arc::clone(&self.token);
        let (mut fresh, mut restarted) = (self.session.is_none(), false);
        loop {
            let (error, remedy, generation) = {
                let inside = token.module().enter();
                self.drop_outdated(&inside);
                self.signing = false;
                match work(self, &inside) {
                    Ok(done) => {
                        // Without a key to test it with, any success must do.
                        let conclusive = || self.signing || token.last_used().is_none();
                        let was_lost = restarted || !self.condition.is_usable();
                        self.condition.succeeded(conclusive);
                        if was_lost && self.condition.is_usable() {
                            token.refreshes().forget(Subject::Device);
                            token.refreshes().forget(Subject::MissingToken);
                        }
                        return Ok(done);
                    }
                    Err(error) => {
                        let remedy = self.remedy(&error);
                        if remedy == Recovery::None {
                            return Err(error);
                        }
                        self.release_session(&error);
                        (error, remedy, inside.generation())
                    }
                }
            };
            if matches!(remedy, Recovery::NewSession | Recovery::NewSessionOnly) && !fresh {
                tracing::debug!(%error, "opening a new session");
                fresh = true;
                continue;
            }
            let may_restart =
                matches!(remedy, Recovery::NewSession | Recovery::RestartModule) && !restarted;
            let subject = match error {
                SignerError::Call { .. } | SignerError::WrongSignature { .. } => Subject::Device,
                _ => Subject::MissingToken,
            };
            let error = match may_restart.then(|| recover(&token, subject, generation)) {
                Some(RestartOutcome::Restarted) => {
                    (fresh, restarted) = (true, true);
                    continue;
                }
                Some(RestartOutcome::Blocked(since)) if since >= HELD => SignerError::ModuleHeld {
                    lost: Box::new(error),
                    seconds: since.as_secs(),
                },
                _ => error,
            };
            // A missing key is no problem of the token; every other error is.
            if remedy != Recovery::NewSessionOnly {
                self.condition.failed(&error, self.signing);
            }
            return Err(error);
        }
    }

    /// Like [`Worker::attempt`], but after an error that `may_help` accepts, the module is
    /// [refreshed](super::refresh) for `subject`, and `work` is repeated.
    pub(super) fn attempt_or_refresh<T>(
        &mut self,
        subject: Subject,
        may_help: fn(&SignerError) -> bool,
        mut work: impl FnMut(&mut Self, &ModuleGuard<'_>) -> Result<T, SignerError>,
    ) -> Result<T, SignerError> {
        let generation = self.token.module().enter().generation();
        let mut outcome = self.attempt(&mut work);
        if outcome.as_ref().is_err_and(may_help) && refresh(&self.token, subject, generation) {
            outcome = self.attempt(&mut work);
        }
        if outcome.is_ok() {
            self.token.refreshes().forget(subject);
        }
        outcome
    }

    /// Drops a session from before a restart of the module, and handles from before a new login.
    fn drop_outdated(&mut self, inside: &ModuleGuard<'_>) {
        if self.generation != inside.generation() {
            let session = self.session.take();
            drop(session.and_then(|session| of_generation(session, self.generation, inside)));
            self.generation = inside.generation();
            self.handles.clear();
        }
        if self.epoch != self.token.epoch() {
            self.handles.clear();
            self.epoch = self.token.epoch();
        }
    }

    /// Checks whether the token has returned: signs with the last used key, or searches for the
    /// token if there is none.
    pub(super) fn probe(&mut self, inside: &ModuleGuard<'_>) -> Result<(), SignerError> {
        let Some((key, algorithm)) = self.token.last_used() else {
            return self.session(inside).map(drop);
        };
        self.handles.remove(&key.id);
        let input = SignInput::new(algorithm, b"chancery: is the token back?");
        let signed = self.sign(&key, &input, inside).map(drop);
        if signed
            .as_ref()
            .is_err_and(|error| self.remedy(error) == Recovery::None)
        {
            // The token answers and refuses this key, so the key is no test of the token.
            self.token.unlearn(&key.id);
        }
        signed
    }

    pub(super) fn generate(
        &mut self,
        spec: &KeySpec,
        inside: &ModuleGuard<'_>,
    ) -> Result<Created, SignerError> {
        let token = Arc::clone(&self.token);
        let _alone = token.begin_change();
        let session = token.open_session(inside)?;
        let outcome = objects::generate(&session, token.key_rules(), spec);
        release(session, &outcome);
        outcome
    }

    /// See [`templates::refused_attribute`].
    pub(super) fn refused_attribute(
        &mut self,
        spec: &KeySpec,
        inside: &ModuleGuard<'_>,
    ) -> Result<Option<AttributeType>, SignerError> {
        let token = Arc::clone(&self.token);
        let session = self.session(inside)?;
        templates::refused_attribute(session, token.key_rules(), spec)
    }

    pub(super) fn public_key(
        &mut self,
        key: &KeyRef,
        inside: &ModuleGuard<'_>,
    ) -> Result<PublicKeyInfo, SignerError> {
        // This is called when a key is proved or checked, so do not use a remembered handle.
        self.handles.remove(&key.id);
        Ok(self.find(key, inside)?.public.info())
    }

    pub(super) fn sign(
        &mut self,
        key: &KeyRef,
        input: &SignInput,
        inside: &ModuleGuard<'_>,
    ) -> Result<Signature, SignerError> {
        self.signing = true;
        let found = self.find(key, inside)?;
        input.algorithm.require_for(found.public.key_type())?;
        let token = Arc::clone(&self.token);
        let signature = signing::sign(self.session(inside)?, token.rsa(), key, &found, input)?;
        token.used(key, input.algorithm);
        Ok(signature)
    }

    pub(super) fn delete(
        &mut self,
        key: &KeyRef,
        inside: &ModuleGuard<'_>,
    ) -> Result<(), SignerError> {
        let token = Arc::clone(&self.token);
        let _alone = token.begin_change();
        let session = token.open_session(inside)?;
        let outcome = objects::delete(&session, token.key_rules(), key);
        token.forget_handles();
        if outcome.is_ok() {
            token.unlearn(&key.id);
        }
        release(session, &outcome);
        outcome
    }

    pub(super) fn list(
        &mut self,
        prefix: &str,
        inside: &ModuleGuard<'_>,
    ) -> Result<Vec<KeyListing>, SignerError> {
        let token = Arc::clone(&self.token);
        objects::list(self.session(inside)?, token.key_rules(), prefix)
    }

    pub(super) fn token(&self) -> Arc<Token> {
        Arc::clone(&self.token)
    }

    pub(super) fn session(&mut self, inside: &ModuleGuard<'_>) -> Result<&Session, SignerError> {
        if self.session.is_none() {
            self.session = Some(self.token.open_session(inside)?);
            self.generation = inside.generation();
        }
        self.session.as_ref().ok_or(SignerError::Closed)
    }

    fn find(&mut self, key: &KeyRef, inside: &ModuleGuard<'_>) -> Result<Found, SignerError> {
        if let Some(found) = self.handles.get(&key.id) {
            return Ok(found.clone());
        }
        let token = Arc::clone(&self.token);
        let session = self.session(inside)?;
        let found = match objects::find(session, token.key_rules(), token.rsa(), key) {
            // If the token shows other keys, only this one is missing.
            Err(SignerError::NotFound { .. }) if objects::sees_any(session)? => {
                self.token.unlearn(&key.id);
                return Err(SignerError::NotFound { key: key.clone() });
            }
            found => found?,
        };
        self.token.know(key.id);
        if self.handles.len() >= HANDLES_MAX {
            self.handles.clear();
        }
        self.handles.insert(key.id, found.clone());
        Ok(found)
    }

    fn remedy(&self, error: &SignerError) -> Recovery {
        match error {
            SignerError::Call { ckr, .. } => match ckr.loss() {
                Loss::None => Recovery::None,
                Loss::Session => Recovery::NewSession,
                Loss::Device => Recovery::RestartModule,
            },
            SignerError::WrongSignature { .. } => Recovery::NewSession,
            // Some modules show keys of another process only in new sessions, and some show no keys
            // at all after a loss.
            SignerError::NotFound { key } if self.token.knows(&key.id) => Recovery::NewSession,
            SignerError::NotFound { .. } | SignerError::NotOneKey { found: 0, .. } => {
                Recovery::NewSessionOnly
            }
            SignerError::TokenNotFound { .. } | SignerError::TokenAmbiguous { .. } => {
                Recovery::RestartModule
            }
            SignerError::PinRefused { .. }
            | SignerError::LoginFailed { .. }
            | SignerError::LoginOptional { .. }
            | SignerError::PinGuarded { .. }
            | SignerError::PinFile(_)
            | SignerError::PinRecord { .. }
            | SignerError::Login(_) => Recovery::Later,
            _ => Recovery::None,
        }
    }

    fn release_session(&mut self, error: &SignerError) {
        self.handles.clear();
        if let Some(session) = self.session.take() {
            discard(session, error);
        }
    }
}

fn release<T>(session: Session, outcome: &Result<T, SignerError>) {
    match outcome {
        Ok(_) => drop(session),
        Err(error) => discard(session, error),
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(session) = self.session.take() {
            let inside = self.token.module().enter();
            drop(of_generation(session, self.generation, &inside));
        }
    }
}
