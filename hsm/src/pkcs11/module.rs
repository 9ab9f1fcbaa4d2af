//! PKCS#11 modules of this process. Each is loaded and initialised only once.
//!
//! A second `C_Initialize` from another thread has crashed modules, and unloading a module while
//! its threads run always crashes. So modules stay loaded until the process ends. A module is only
//! finalised to be initialised again at once, with no thread inside: after some losses, nothing
//! else makes the token's keys visible again.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_lc_rs::hmac;
use chancery_base::environment;
use cryptoki::context::{CInitializeFlags, Pkcs11};
use cryptoki::error::{Error as CryptokiError, RvError};
use cryptoki::slot::{Slot, TokenInfo as RawTokenInfo};

use super::Pkcs11Config;
use super::gate::{Concurrency, Gate, ModuleGuard, RestartOutcome};
use super::pin::Pin;
use super::raw::{self, Slots};
use crate::ckr::Ckr;
use crate::error::SignerError;
use crate::lock;

/// This module is limited to one thread at a time, whatever it reports. Its threads share a
/// connection. If the server dies while several threads wait for responses, some of them wait
/// forever: a thread whose read fails keeps a lock, or closes what the others wait for (p11-kit
/// 0.24, `rpc-transport.c`). The server handles one call of a connection at a time anyway.
const TAKES_ONE: &str = "p11-kit-client.so";
/// How long to wait for another thread that is initialising the same module.
const LOADING_SECONDS_MAX: u64 = 10;

/// A loaded and initialised module, with what this process remembers about its tokens.
#[derive(Debug)]
pub(super) struct Module {
    context: Pkcs11,
    slots: Slots,
    /// Slots in which sessions were opened since the last restart.
    used_slots: Mutex<BTreeSet<cryptoki_sys::CK_SLOT_ID>>,
    /// For `C_Initialize`.
    parameters: Option<&'static CStr>,
    /// Why the last restart failed. Other calls only report that the module is not initialised.
    start_error: Mutex<Option<SignerError>>,
    gate: Gate,
    restarts: AtomicU64,
    logins_tried: AtomicU64,
    /// Locked from the check whether a login is allowed until its outcome is known. So if two
    /// signers use one token, the second one learns of the first one's refusal.
    logging_in: Mutex<()>,
    /// Tokens, by serial, that refused their PIN, with their answers.
    refusals: Mutex<BTreeMap<String, Ckr>>,
    /// HMAC of the PIN that each token accepted last. The key never leaves this module.
    taken: Mutex<BTreeMap<String, hmac::Tag>>,
    known_by: hmac::Key,
}

impl Module {
    pub(super) fn context(&self) -> &Pkcs11 {
        &self.context
    }

    /// All slots, or only those with a token.
    pub(super) fn slots(
        &self,
        with_token: bool,
        inside: &ModuleGuard<'_>,
    ) -> Result<Vec<Slot>, SignerError> {
        let listed = self.slots.list(with_token, inside);
        listed.map_err(|error| lock(&self.start_error).clone().unwrap_or(error))
    }

    /// The token in a slot, initialised or not.
    pub(super) fn token_info(
        &self,
        slot: Slot,
        inside: &ModuleGuard<'_>,
    ) -> Result<RawTokenInfo, SignerError> {
        let info = self.context.get_token_info(slot);
        match info.map_err(SignerError::from_cryptoki) {
            // The clock is the only field that can be invalid.
            Err(SignerError::Answer { .. }) => self.slots.token_without_clock(slot, inside),
            info => info,
        }
    }

    /// Enters the module. A thread keeps the result for as long as it makes calls.
    pub(super) fn enter(&self) -> ModuleGuard<'_> {
        self.gate.enter()
    }

    /// Finalises the module and initialises it again, unless that happened after `generation` or
    /// was tried a moment ago. Must not be called from inside the module.
    pub(super) fn restart(&self, generation: u64) -> RestartOutcome {
        self.gate.exclusively(generation, || {
            // Yubico's module leaves its session open on the device, which has only 16.
            for slot in std::mem::take(&mut *lock(&self.used_slots)) {
                self.slots.close_sessions(slot);
            }
            if let Err(error) = self.context.clone().finalize() {
                tracing::debug!(%error, "the module could not be finalised");
            }
            self.restarts.fetch_add(1, Ordering::Relaxed);
            let failed = start(&self.context, self.parameters).err();
            let mut start_error = lock(&self.start_error);
            match &failed {
                None => tracing::info!("PKCS#11 module initialised again"),
                // The next caller tries again.
                Some(error) if failed != *start_error => {
                    tracing::warn!(%error, "PKCS#11 module could not be initialised again");
                }
                Some(_) => {}
            }
            *start_error = failed;
        })
    }

    pub(super) fn note_session(&self, slot: Slot) {
        lock(&self.used_slots).insert(slot.into());
    }

    pub(super) fn restarts(&self) -> u64 {
        self.restarts.load(Ordering::Relaxed)
    }

    pub(super) fn logins_tried(&self) -> u64 {
        self.logins_tried.load(Ordering::Relaxed)
    }

    pub(super) fn begin_login(&self) -> MutexGuard<'_, ()> {
        lock(&self.logging_in)
    }

    pub(super) fn count_login(&self) {
        self.logins_tried.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn refusal(&self, serial: &str) -> Option<Ckr> {
        lock(&self.refusals).get(serial).copied()
    }

    pub(super) fn remember_refusal(&self, serial: &str, ckr: Ckr) {
        lock(&self.refusals).insert(serial.to_owned(), ckr);
    }

    /// The token accepted a PIN: earlier refusals no longer matter.
    pub(super) fn remember_taken(&self, serial: &str, pin: &Pin) {
        let tag = hmac::sign(&self.known_by, pin.bytes());
        lock(&self.taken).insert(serial.to_owned(), tag);
        lock(&self.refusals).remove(serial);
    }

    /// Whether this is the PIN that the token last accepted from this process.
    pub(super) fn has_taken(&self, serial: &str, pin: &Pin) -> bool {
        let taken = lock(&self.taken);
        // The comparison takes constant time.
        taken
            .get(serial)
            .is_some_and(|tag| hmac::verify(&self.known_by, pin.bytes(), tag.as_ref()).is_ok())
    }
}

enum Entry {
    Loading,
    Ready(Arc<Module>),
}

static MODULES: Mutex<BTreeMap<PathBuf, Entry>> = Mutex::new(BTreeMap::new());
static LOADED: Condvar = Condvar::new();

/// The configured module. The first call in this process loads and initialises it.
pub(super) fn load(config: &Pkcs11Config) -> Result<Arc<Module>, SignerError> {
    let path = config.module.as_path();
    let real = resolve(path)?;
    {
        let limit = Duration::from_secs(LOADING_SECONDS_MAX);
        let is_loading = |modules: &mut BTreeMap<PathBuf, Entry>| {
            matches!(modules.get(&real), Some(Entry::Loading))
        };
        // The lock is not held while a module initialises, so one that hangs does not block others.
        let (mut modules, _) = LOADED
            .wait_timeout_while(lock(&MODULES), limit, is_loading)
            .unwrap_or_else(PoisonError::into_inner);
        match modules.get(&real) {
            Some(Entry::Ready(module)) => return Ok(Arc::clone(module)),
            Some(Entry::Loading) => return Err(SignerError::ModuleStuck { path: path.into() }),
            None => modules.insert(real.clone(), Entry::Loading),
        };
    }
    let module = initialise(&real, config).map(Arc::new);
    let mut modules = lock(&MODULES);
    match &module {
        Ok(module) => modules.insert(real, Entry::Ready(Arc::clone(module))),
        Err(_) => modules.remove(&real),
    };
    LOADED.notify_all();
    module
}

/// The module at `path`, if it is loaded.
pub(super) fn loaded(path: &Path) -> Option<Arc<Module>> {
    match lock(&MODULES).get(&resolve(path).ok()?) {
        Some(Entry::Ready(module)) => Some(Arc::clone(module)),
        _ => None,
    }
}

/// The resolved path, so that a module with two names is initialised once.
fn resolve(path: &Path) -> Result<PathBuf, SignerError> {
    let unusable = |reason: String| SignerError::ModuleUnusable {
        path: path.to_owned(),
        reason,
    };
    let real = path.canonicalize().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => SignerError::ModuleMissing {
            path: path.to_owned(),
        },
        _ => unusable(error.to_string()),
    })?;
    if real.is_file() {
        Ok(real)
    } else {
        Err(unusable("not a file".into()))
    }
}

fn initialise(real: &Path, config: &Pkcs11Config) -> Result<Module, SignerError> {
    let path = config.module.as_path();
    let context = Pkcs11::new(real).map_err(|error| match error {
        CryptokiError::LibraryLoading(_) | CryptokiError::MissingSymbol(_) => {
            SignerError::ModuleUnusable {
                path: path.to_owned(),
                reason: error.to_string(),
            }
        }
        other => SignerError::from_cryptoki(other),
    })?;
    let parameters = config.init_parameters.as_deref().map(kept).transpose()?;
    let mut width = start(&context, parameters).map_err(|error| match error {
        SignerError::Call { ckr, .. }
            if parameters.is_some() || ckr.code() == RvError::ArgumentsBad =>
        {
            SignerError::InitParameters {
                path: path.to_owned(),
                ckr,
                are_set: parameters.is_some(),
            }
        }
        error => error,
    })?;
    if real.file_name().is_some_and(|name| name == TAKES_ONE) {
        width = Concurrency::One;
    }
    Ok(Module {
        context,
        slots: Slots::of(real)?,
        used_slots: Mutex::default(),
        parameters,
        start_error: Mutex::default(),
        gate: Gate::new(width),
        restarts: AtomicU64::new(0),
        logins_tried: AtomicU64::new(0),
        logging_in: Mutex::default(),
        refusals: Mutex::default(),
        taken: Mutex::default(),
        known_by: hmac::Key::new(hmac::HMAC_SHA256, &environment::random::<32>()),
    })
}

/// Parameters as a C string that is never freed, because a module may keep the pointer. There is
/// one copy of each text, however often a start fails.
fn kept(parameters: &str) -> Result<&'static CStr, SignerError> {
    static KEPT: Mutex<Vec<&'static CStr>> = Mutex::new(Vec::new());
    let text = CString::new(parameters).map_err(|_| SignerError::Config {
        field: "init_parameters",
        bounds: "text without zero bytes",
    })?;
    let mut kept = lock(&KEPT);
    if let Some(known) = kept.iter().find(|known| **known == text.as_c_str()) {
        return Ok(known);
    }
    let text: &'static CStr = Box::leak(text.into_boxed_c_str());
    kept.push(text);
    Ok(text)
}

/// How many threads the module accepts: any number, if it can use the system's locks (PKCS#11 v3.1
/// §5.4).
fn start(context: &Pkcs11, parameters: Option<&'static CStr>) -> Result<Concurrency, SignerError> {
    let initialise = |flags| match context.initialize(raw::initialize_arguments(flags, parameters))
    {
        // Initialised already, by another library of this process or through a hard link to this
        // file.
        Err(CryptokiError::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => Ok(()),
        done => done,
    };
    match initialise(CInitializeFlags::OS_LOCKING_OK) {
        Ok(()) => Ok(Concurrency::Many),
        Err(CryptokiError::Pkcs11(RvError::CantLock, _)) => {
            let exclusively = initialise(CInitializeFlags::empty());
            exclusively.map_err(SignerError::from_cryptoki)?;
            Ok(Concurrency::One)
        }
        Err(error) => Err(SignerError::from_cryptoki(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TokenSelector;

    fn load(path: &Path) -> Result<Arc<Module>, SignerError> {
        super::load(&Pkcs11Config::new(
            path,
            TokenSelector::Label("ca".into()),
            "pin",
        ))
    }

    #[test]
    fn load_missing_module_says_what_to_do() {
        let error = load(Path::new("/nowhere/libvendor.so")).expect_err("no such file");
        assert_eq!(
            error.to_string(),
            "no PKCS#11 module at /nowhere/libvendor.so: \
             install the vendor's library or correct the path"
        );
    }

    #[test]
    fn load_other_file_is_refused_by_name() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = dir.path().join("module.so");
        std::fs::write(&text, "not a library").expect("writes");
        for path in [text.as_path(), dir.path()] {
            let error = load(path).expect_err("no module");
            assert!(
                matches!(error, SignerError::ModuleUnusable { .. }),
                "{error}"
            );
            assert!(
                error.to_string().contains(&path.display().to_string()),
                "{error}"
            );
        }
    }
}
