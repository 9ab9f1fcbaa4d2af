//! Calls for which the `cryptoki` crate has no suitable safe function.
//!
//! - `C_GetSlotList`: the crate repeats the call for as long as the module reports a longer list,
//!   and p11-kit's client always does so if its server shows no token. The thread would stay inside
//!   the module forever, which prevents a restart.
//! - `C_GetTokenInfo`: the crate fails if it cannot parse the token's clock.
//! - `C_Initialize` with parameters.
//! - `C_CloseAllSessions`.

// The `cryptoki` crate does not expose its list of functions.
#![allow(unsafe_code)]

use std::ffi::CStr;
use std::path::Path;
use std::ptr::NonNull;
use std::sync::Mutex;

use cryptoki::context::{CInitializeArgs, CInitializeFlags, Function};
use cryptoki::error::Rv;
use cryptoki::slot::{Slot, TokenInfo};
use cryptoki_sys as sys;

use super::gate::ModuleGuard;
use crate::error::SignerError;
use crate::lock;

/// Maximum number of slots.
const SLOTS_MAX: usize = 4096;
/// How often the list is requested while it grows.
const TRIES: usize = 3;

type Initialize = unsafe extern "C" fn(sys::CK_VOID_PTR) -> sys::CK_RV;
type GetSlotList =
    unsafe extern "C" fn(sys::CK_BBOOL, sys::CK_SLOT_ID_PTR, sys::CK_ULONG_PTR) -> sys::CK_RV;
type GetTokenInfo = unsafe extern "C" fn(sys::CK_SLOT_ID, sys::CK_TOKEN_INFO_PTR) -> sys::CK_RV;

/// The arguments of `C_Initialize`. NSS and some other modules read `parameters` from `pReserved`.
pub(super) fn initialize_arguments(
    flags: CInitializeFlags,
    parameters: Option<&'static CStr>,
) -> CInitializeArgs {
    match parameters {
        None => CInitializeArgs::new(flags),
        // SAFETY: the string ends with a zero byte and is never freed. Modules only read it.
        Some(text) => unsafe {
            CInitializeArgs::new_with_reserved(flags, NonNull::from(text).cast())
        },
    }
}

/// The functions of one module that describe its slots.
#[derive(Debug)]
pub(super) struct Slots {
    get: GetSlotList,
    token_info: GetTokenInfo,
    close_all: sys::CK_C_CloseAllSessions,
    separate: Option<SeparateInstance>,
}

/// Some modules return a new set of functions each time, each with its own state, such as p11-kit's
/// client with its connection. Such functions are initialised for each use and finalised after
/// it.
#[derive(Debug)]
struct SeparateInstance {
    initialize: Initialize,
    finalize: Initialize,
    alone: Mutex<()>,
}

impl Slots {
    /// Gets the functions of the module at `path`, which must be loaded already and stay loaded.
    ///
    /// # Errors
    /// [`SignerError::ModuleUnusable`].
    pub(super) fn of(path: &Path) -> Result<Self, SignerError> {
        let unusable = |reason: String| SignerError::ModuleUnusable {
            path: path.to_owned(),
            reason,
        };
        // SAFETY: the library was loaded before, so none of its initialisers runs now.
        let library = unsafe { sys::Pkcs11::new(path) }.map_err(|e| unusable(e.to_string()))?;
        let list = || {
            let mut list: sys::CK_FUNCTION_LIST_PTR = std::ptr::null_mut();
            // SAFETY: `list` is a valid place for the pointer, as PKCS#11 v3.1 §5.4.4 requires.
            let rv = unsafe { library.C_GetFunctionList(&raw mut list) };
            let got = rv == sys::CKR_OK && !list.is_null();
            got.then_some(list)
                .ok_or_else(|| unusable(format!("C_GetFunctionList answers {rv:#x}")))
        };
        let (first, list) = (list()?, list()?);
        // SAFETY: the pointer comes from the module, is not null, and stays valid while the module
        // is loaded.
        let functions = unsafe { *list };
        // Modules are never unloaded, because that would also unload the code of their threads and
        // destructors.
        std::mem::forget(library);
        let missing = |name: &str| unusable(format!("it has no {name}"));
        let (initialize, finalize) = (functions.C_Initialize, functions.C_Finalize);
        let separate = if first == list {
            None
        } else {
            Some(SeparateInstance {
                initialize: initialize.ok_or_else(|| missing("C_Initialize"))?,
                finalize: finalize.ok_or_else(|| missing("C_Finalize"))?,
                alone: Mutex::default(),
            })
        };
        let get = functions.C_GetSlotList;
        Ok(Self {
            get: get.ok_or_else(|| missing("C_GetSlotList"))?,
            token_info: functions
                .C_GetTokenInfo
                .ok_or_else(|| missing("C_GetTokenInfo"))?,
            close_all: functions.C_CloseAllSessions,
            separate,
        })
    }

    /// All slots, or only those with a token.
    ///
    /// # Errors
    /// [`SignerError::Call`], with `CKR_BUFFER_TOO_SMALL` if the module contradicts itself.
    pub(super) fn list(
        &self,
        with_token: bool,
        _: &ModuleGuard<'_>,
    ) -> Result<Vec<Slot>, SignerError> {
        self.initialised(|| self.listed(with_token))
    }

    /// The information of a token, without its clock.
    pub(super) fn token_without_clock(
        &self,
        slot: Slot,
        _: &ModuleGuard<'_>,
    ) -> Result<TokenInfo, SignerError> {
        self.initialised(|| {
            let mut info = sys::CK_TOKEN_INFO::default();
            // SAFETY: `info` is a valid place for the answer.
            let rv = unsafe { (self.token_info)(slot.into(), &raw mut info) };
            ruled(rv, Function::GetTokenInfo)?;
            info.flags &= !sys::CKF_CLOCK_ON_TOKEN;
            TokenInfo::try_from(info).map_err(SignerError::from_cryptoki)
        })
    }

    /// Closes the sessions of this process. No thread may be inside the module.
    pub(super) fn close_sessions(&self, slot: sys::CK_SLOT_ID) {
        // A separate instance has none of them.
        if let (Some(close_all), None) = (self.close_all, &self.separate) {
            // SAFETY: it takes no pointer. The result does not matter, because `C_Finalize` follows.
            unsafe { close_all(slot) };
        }
    }

    /// Runs `call` while these functions are initialised.
    fn initialised<T>(
        &self,
        call: impl FnOnce() -> Result<T, SignerError>,
    ) -> Result<T, SignerError> {
        let Some(separate) = &self.separate else {
            return call();
        };
        let _alone = lock(&separate.alone);
        let mut arguments = sys::CK_C_INITIALIZE_ARGS {
            CreateMutex: None,
            DestroyMutex: None,
            LockMutex: None,
            UnlockMutex: None,
            flags: sys::CKF_OS_LOCKING_OK,
            pReserved: std::ptr::null_mut(),
        };
        // SAFETY: the arguments live until the call returns, and no other thread calls these
        // functions.
        let rv = unsafe { (separate.initialize)((&raw mut arguments).cast()) };
        ruled(rv, Function::Initialize)?;
        let outcome = call();
        // SAFETY: no other thread is inside these functions. The result does not matter.
        unsafe { (separate.finalize)(std::ptr::null_mut()) };
        outcome
    }

    fn listed(&self, with_token: bool) -> Result<Vec<Slot>, SignerError> {
        let with_token = if with_token {
            sys::CK_TRUE
        } else {
            sys::CK_FALSE
        };
        let mut count: sys::CK_ULONG = 0;
        // SAFETY: without a list, the module only returns the length (PKCS#11 v3.1 §5.2).
        let rv = unsafe { (self.get)(with_token, std::ptr::null_mut(), &raw mut count) };
        ruled(rv, Function::GetSlotList)?;
        let mut answer = sys::CKR_OK;
        for _ in 0..TRIES {
            let wanted = usize::try_from(count).unwrap_or(usize::MAX);
            if wanted == 0 {
                break;
            }
            let mut slots = vec![0; wanted.min(SLOTS_MAX)];
            count = sys::CK_ULONG::try_from(slots.len()).unwrap_or_default();
            // SAFETY: `count` is the length of the list.
            answer = unsafe { (self.get)(with_token, slots.as_mut_ptr(), &raw mut count) };
            if answer == sys::CKR_BUFFER_TOO_SMALL {
                continue;
            }
            ruled(answer, Function::GetSlotList)?;
            // There may be fewer slots now.
            slots.truncate(usize::try_from(count).unwrap_or(usize::MAX));
            let slots = slots.into_iter().map(Slot::try_from);
            return slots
                .collect::<Result<_, _>>()
                .map_err(SignerError::from_cryptoki);
        }
        ruled(answer, Function::GetSlotList)?;
        Ok(Vec::new())
    }
}

fn ruled(rv: sys::CK_RV, function: Function) -> Result<(), SignerError> {
    let ruled = Rv::from(rv).into_result(function);
    ruled.map_err(SignerError::from_cryptoki)
}
