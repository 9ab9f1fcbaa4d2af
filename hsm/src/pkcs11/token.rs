//! One token and its login.
//!
//! A login belongs to the token and the whole process. It ends with the last session, and handles
//! of private keys become invalid with it. So one session does nothing but keep the login. A PIN is
//! tried once ([`super::login`] ensures that across processes and machines), and not at all while
//! the token reports failed attempts. Only an administrator can override either rule.
//!
//! If the token is gone and another one matches the configuration, that one replaces it: an HSM
//! that was restored from a backup has another serial number.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use cryptoki::error::{Error as CryptokiError, RvError};
use cryptoki::session::{Session, SessionState, UserType};
use cryptoki::slot::Slot;

use super::Pkcs11Config;
use super::gate::ModuleGuard;
use super::login::{LoginCoordinator, LoginGuard, LoginPolicy};
use super::module::Module;
use super::pin::Pin;
use super::refresh::Refreshes;
use super::rules::{KeyRules, Naming};
use super::select::{self, TokenInfo, TokenSelector};
use super::signing::RsaMechanism;
use crate::ckr::Ckr;
use crate::error::{PinWarning, SignerError, TokenName};
use crate::lock;
use crate::signer::{KeyId, KeyRef, SignatureAlgorithm};

/// How a token is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    LoggedIn,
    WithoutLogin,
}

/// One token and its login.
#[derive(Debug)]
pub(super) struct Token {
    module: Arc<Module>,
    info: TokenInfo,
    /// The token of the last login.
    name: Arc<Mutex<TokenName>>,
    selector: TokenSelector,
    /// Serial number of the token on which a key was last found. It is chosen if several match.
    preferred: Mutex<String>,
    /// `None` if the configuration forbids a login.
    pin_file: Option<PathBuf>,
    /// The token is used without a login.
    without_login: AtomicBool,
    ignore_cka_local: bool,
    wrappable: bool,
    rsa: RsaMechanism,
    refreshes: Refreshes,
    gatekeeper: LoginGuard,
    /// The session that keeps the login, and the generation of the module in which it was opened.
    /// Locked during a login, so that one thread tries and the others wait.
    login: Mutex<Option<(Session, u64)>>,
    /// Grows when existing handles must not be used any more.
    epoch: AtomicU64,
    /// Locked while keys are created or destroyed, because neither is atomic in a token.
    changing: Mutex<()>,
    /// Keys that were found before. If one is missing later, the module may have lost sight of it.
    known: Mutex<BTreeSet<KeyId>>,
    /// The key that signed last. After a loss, the token is usable again once it shows this key.
    last_used: Mutex<Option<(KeyRef, SignatureAlgorithm)>>,
}

impl Token {
    /// Finds the token and checks that its PIN file is readable, even if no login is needed now:
    /// the next one may be needed at the worst time.
    pub(super) fn new(
        module: Arc<Module>,
        config: &Pkcs11Config,
        council: Option<Arc<dyn LoginCoordinator>>,
        inside: &ModuleGuard<'_>,
    ) -> Result<Self, SignerError> {
        let (_, info) = select::find(&module, &config.token, inside)?;
        let pin_file = config.login.then(|| config.pin_file.clone());
        pin_file.as_deref().map(Pin::read).transpose()?;
        Ok(Self {
            module,
            name: Arc::new(Mutex::new(info.name())),
            selector: config.token.clone(),
            preferred: Mutex::new(info.serial.clone()),
            info,
            pin_file,
            without_login: AtomicBool::new(false),
            ignore_cka_local: config.ignore_cka_local,
            wrappable: config.wrappable_keys,
            rsa: RsaMechanism::default(),
            refreshes: Refreshes::default(),
            gatekeeper: LoginGuard::new(config, council),
            login: Mutex::default(),
            epoch: AtomicU64::new(0),
            changing: Mutex::default(),
            known: Mutex::default(),
            last_used: Mutex::default(),
        })
    }

    /// The token's information when it was first found.
    pub(super) fn info(&self) -> &TokenInfo {
        &self.info
    }

    /// Valid once a session is open.
    pub(super) fn key_rules(&self) -> KeyRules {
        KeyRules {
            naming: Naming::of(&self.info),
            without_login: self.is_without_login(),
            ignore_cka_local: self.ignore_cka_local,
            wrappable: self.wrappable,
        }
    }

    pub(super) fn is_without_login(&self) -> bool {
        self.without_login.load(Ordering::Acquire)
    }

    /// The name of the token in use, which changes if the token is replaced.
    pub(super) fn shared_name(&self) -> Arc<Mutex<TokenName>> {
        Arc::clone(&self.name)
    }

    pub(super) fn rsa(&self) -> &RsaMechanism {
        &self.rsa
    }

    pub(super) fn refreshes(&self) -> &Refreshes {
        &self.refreshes
    }

    pub(super) fn module(&self) -> &Module {
        &self.module
    }

    pub(super) fn know(&self, key: KeyId) {
        lock(&self.known).insert(key);
        let serial = lock(&self.name).serial.clone();
        *lock(&self.preferred) = serial;
    }

    pub(super) fn knows(&self, key: &KeyId) -> bool {
        lock(&self.known).contains(key)
    }

    /// Forgets a key that was destroyed, or whose existence is uncertain.
    pub(super) fn unlearn(&self, key: &KeyId) {
        lock(&self.known).remove(key);
        lock(&self.last_used).take_if(|(last, _)| last.id == *key);
    }

    pub(super) fn last_used(&self) -> Option<(KeyRef, SignatureAlgorithm)> {
        lock(&self.last_used).clone()
    }

    pub(super) fn used(&self, key: &KeyRef, algorithm: SignatureAlgorithm) {
        let mut last = lock(&self.last_used);
        if last.as_ref().is_none_or(|(last, _)| last != key) {
            *last = Some((key.clone(), algorithm));
        }
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub(super) fn forget_handles(&self) {
        self.epoch.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn begin_change(&self) -> MutexGuard<'_, ()> {
        lock(&self.changing)
    }

    /// Opens a logged-in session.
    pub(super) fn open_session(&self, inside: &ModuleGuard<'_>) -> Result<Session, SignerError> {
        let slot = self.ensure_login(LoginPolicy::Guarded, inside)?;
        self.open_session_in(slot)
    }

    /// Opens a session that can write, because AWS CloudHSM has no others
    /// (<https://docs.aws.amazon.com/cloudhsm/latest/userguide/ki-pkcs11-sdk.html>). A token that
    /// is write-protected can still sign.
    fn open_session_in(&self, slot: Slot) -> Result<Session, SignerError> {
        self.module.note_session(slot);
        let context = self.module.context();
        let session = match context.open_rw_session(slot) {
            Err(CryptokiError::Pkcs11(RvError::TokenWriteProtected, _)) => {
                context.open_ro_session(slot)
            }
            session => session,
        };
        session.map_err(SignerError::from_cryptoki)
    }

    /// Logs in if necessary, and returns the token's current slot.
    pub(super) fn ensure_login(
        &self,
        policy: LoginPolicy,
        inside: &ModuleGuard<'_>,
    ) -> Result<Slot, SignerError> {
        let mut login = lock(&self.login);
        if let Some((session, generation)) = login.take()
            && let Some(session) = of_generation(session, generation, inside)
        {
            match session.get_session_info() {
                Ok(info) if is_user(info.session_state()) || self.is_without_login() => {
                    *login = Some((session, generation));
                    return Ok(info.slot_id());
                }
                Ok(_) => {}
                Err(error) => discard(session, &SignerError::from_cryptoki(error)),
            }
        }
        let (slot, info) = self.find(inside)?;
        let session = self.open_session_in(slot)?;
        let access = self.log_in(&session, &info, policy);
        let access = access.map_err(|error| error.of_login(info.login_required))?;
        self.without_login
            .store(access == Access::WithoutLogin, Ordering::Release);
        let before = std::mem::replace(&mut *lock(&self.name), info.name());
        if before.serial != info.serial {
            tracing::warn!(target: "chancery::audit", event = "token_replaced", before = before.serial, serial = info.serial);
        }
        self.forget_handles();
        *login = Some((session, inside.generation()));
        Ok(slot)
    }

    /// Whether a new login is expected to succeed, so that the present one may be given up.
    pub(super) fn can_log_in_again(&self, inside: &ModuleGuard<'_>) -> bool {
        let Some(pin_file) = self.pin_file.as_ref().filter(|_| !self.is_without_login()) else {
            return true;
        };
        // If the token cannot be found, the login is lost anyway.
        let Ok((_, info)) = self.find(inside) else {
            return true;
        };
        info.pin_warning.is_none()
            && !self.gatekeeper.is_refused(&info.serial)
            && Pin::read(pin_file).is_ok_and(|pin| self.module.has_taken(&info.serial, &pin))
    }

    /// If `hsm check` or `hsm bench` has met a device error with the PIN that this process is logged
    /// in with, removes the record of that. It would prevent every further login on this machine.
    pub(super) fn forget_failed_login(&self) -> Result<(), SignerError> {
        let serial = lock(&self.name).serial.clone();
        match self.pin_file.as_deref().map(Pin::read) {
            Some(Ok(pin)) if self.module.has_taken(&serial, &pin) => {
                self.gatekeeper.forget_failure(&serial, &pin)
            }
            _ => Ok(()),
        }
    }

    fn find(&self, inside: &ModuleGuard<'_>) -> Result<(Slot, TokenInfo), SignerError> {
        let preferred = lock(&self.preferred).clone();
        select::find_preferring(&self.module, &self.selector, Some(&preferred), inside)
    }

    fn log_in(
        &self,
        session: &Session,
        info: &TokenInfo,
        policy: LoginPolicy,
    ) -> Result<Access, SignerError> {
        let Some(pin_file) = &self.pin_file else {
            return Ok(Access::WithoutLogin);
        };
        // The flag alone does not decide: Thales ProtectServer does not set it, and shows private
        // keys only after a login.
        let has_no_pin = info.pin_warning == Some(PinWarning::NotSet);
        if !info.login_required && (has_no_pin || self.is_without_login()) {
            return Ok(Access::WithoutLogin);
        }
        let name = info.name();
        let _alone = self.module.begin_login();
        // Another signer of this process may have logged in: the login applies to the whole
        // process.
        let now = session
            .get_session_info()
            .map_err(SignerError::from_cryptoki)?;
        if is_user(now.session_state()) {
            return Ok(Access::LoggedIn);
        }
        let refused = |ckr| SignerError::refused_login(name.clone(), ckr);
        let stopped = |warning| SignerError::PinGuarded {
            token: name.clone(),
            warning,
        };
        match (policy, info.pin_warning) {
            (LoginPolicy::Guarded, warning) => {
                if let Some(ckr) = self.module.refusal(&name.serial) {
                    return Err(refused(ckr));
                }
                if let Some(warning) = warning {
                    return Err(stopped(warning));
                }
            }
            (LoginPolicy::Operator { .. }, Some(PinWarning::Locked)) => {
                return Err(stopped(PinWarning::Locked));
            }
            (LoginPolicy::Operator { .. }, _) => {}
        }
        // Read for this login only; wiped when this function returns.
        let pin = Pin::read(pin_file)?;
        let taken_before = self.module.has_taken(&name.serial, &pin);
        let attempt = self.gatekeeper.leave(&name, &pin, policy, taken_before)?;
        self.module.count_login();
        let outcome = session.login_with_raw(UserType::User, &pin.for_login());
        match outcome.map_err(SignerError::from_cryptoki) {
            Ok(()) => tracing::info!(token = %name, "logged in"),
            Err(SignerError::Call { ckr, .. }) if !info.login_required && has_no_login(ckr) => {
                tracing::info!(token = %name, %ckr, "the token has no login, and is used without one");
                attempt.not_tried();
                return Ok(Access::WithoutLogin);
            }
            Err(SignerError::Call { ckr, .. }) if ckr.code() == RvError::UserAlreadyLoggedIn => {
                // The token did not check the PIN.
                attempt.not_tried();
                return Ok(Access::LoggedIn);
            }
            Err(SignerError::Call { ckr, .. }) if counts_as_attempt(ckr, taken_before) => {
                tracing::error!(token = %name, %ckr, "the login failed; it is not tried again");
                self.module.remember_refusal(&name.serial, ckr);
                attempt.refused(ckr);
                return Err(refused(ckr));
            }
            Err(error) => {
                attempt.not_tried();
                return Err(error);
            }
        }
        self.module.remember_taken(&name.serial, &pin);
        attempt.accepted();
        Ok(Access::LoggedIn)
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        let login = lock(&self.login).take();
        if let Some((session, generation)) = login {
            let inside = self.module.enter();
            drop(of_generation(session, generation, &inside));
        }
    }
}

/// Returns a session only if the module was not restarted since it was opened. Otherwise the
/// session is gone, and closing it could close another one that has the same handle now.
pub(super) fn of_generation(
    session: Session,
    generation: u64,
    inside: &ModuleGuard<'_>,
) -> Option<Session> {
    if generation == inside.generation() {
        return Some(session);
    }
    std::mem::forget(session);
    None
}

fn is_user(state: SessionState) -> bool {
    matches!(state, SessionState::RoUser | SessionState::RwUser)
}

/// Whether `C_Login` says that this token has no login for users.
fn has_no_login(ckr: Ckr) -> bool {
    matches!(
        ckr.code(),
        RvError::FunctionNotSupported
            | RvError::UserTypeInvalid
            | RvError::UserPinNotInitialized
            | RvError::UserAlreadyLoggedIn
    )
}

/// Whether a failed `C_Login` may have used up an attempt, so that another one could lock the token.
/// Vendor-specific and ambiguous codes count. `CKR_GENERAL_ERROR` does not if the token has accepted
/// the same PIN from this process: tpm2-pkcs11 reports every error of the TPM with it.
fn counts_as_attempt(ckr: Ckr, taken_before: bool) -> bool {
    match ckr.code() {
        RvError::GeneralError => !taken_before,
        _ => !never_reached_the_pin(ckr),
    }
}

/// Whether `C_Login` failed before the token checked the PIN.
fn never_reached_the_pin(ckr: Ckr) -> bool {
    matches!(
        ckr.code(),
        RvError::SessionHandleInvalid
            | RvError::SessionClosed
            | RvError::DeviceError
            | RvError::DeviceMemory
            | RvError::HostMemory
            | RvError::SessionCount
            | RvError::DeviceRemoved
            | RvError::TokenNotPresent
            | RvError::TokenNotRecognized
            | RvError::SlotIdInvalid
            | RvError::CryptokiNotInitialized
            // There is no PIN to compare with: the token is being initialised, or another process
            // is writing its file (SoftHSM).
            | RvError::UserPinNotInitialized
    )
}

/// Drops a session after an error. A lost session is not closed, because its handle may belong to a
/// new session of another thread by now.
pub(super) fn discard(session: Session, error: &SignerError) {
    match error {
        SignerError::Call { ckr, .. } if ckr.session_is_gone() => std::mem::forget(session),
        _ => drop(session),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_reached_the_pin_ambiguous_error_is_false() {
        for code in [
            RvError::PinIncorrect,
            RvError::PinLocked,
            RvError::GeneralError,
            RvError::FunctionFailed,
            RvError::VendorDefined(0x8000_0001),
        ] {
            assert!(!never_reached_the_pin(Ckr::new(code)), "{code:?}");
        }
        assert!(never_reached_the_pin(Ckr::new(RvError::DeviceError)));
        assert!(never_reached_the_pin(Ckr::new(
            RvError::UserPinNotInitialized
        )));
    }

    #[test]
    fn counts_as_attempt_without_free_session_is_false() {
        assert!(!counts_as_attempt(Ckr::new(RvError::SessionCount), false));
    }
}
