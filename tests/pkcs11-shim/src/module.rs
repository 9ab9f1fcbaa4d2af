//! The PKCS#11 module: the function table for applications, and the calls to the real module.
//!
//! Only this module has unsafe code, because it forwards a C interface. Every pointer that an
//! application passes goes unchanged to the real module; the shim itself reads and writes only what
//! the comments beside it name.

#![allow(unsafe_code)]
#![allow(non_snake_case)]

mod special;

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;
use std::ptr;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard};

use cryptoki_sys as sys;
use libloading::{Library, Symbol};

use crate::calls::Call;
use crate::control::{CONTROL, MODULE};
use crate::devices::{Device, Template};
use crate::faults::{Faults, Verdict, die};

/// Maximum number of private keys that are searched for a substitute.
const KEYS_MAX: usize = 256;
/// Longest value of an attribute that the shim reads.
const VALUE_BYTES_MAX: usize = 256;

struct Shim {
    /// Never unloaded, because threads may be inside a call.
    _library: Library,
    real: sys::CK_FUNCTION_LIST,
    faults: Option<Faults>,
    /// Held for reading during calls to the real module. Lost sessions are closed only while no
    /// call runs, because SoftHSM cannot handle a session that closes during a call.
    calls: RwLock<()>,
    tokens: Mutex<Tokens>,
}

/// Open sessions of this process.
#[derive(Default)]
struct Tokens {
    /// Slots of the sessions that are open and not lost.
    sessions: BTreeMap<sys::CK_SESSION_HANDLE, sys::CK_SLOT_ID>,
    /// Value in the control file at the last check.
    session_epoch: u64,
    absent: bool,
    /// The token was absent since the module was initialised.
    was_absent: bool,
}

static SHIM: OnceLock<Option<Shim>> = OnceLock::new();
static LIST: OnceLock<sys::CK_FUNCTION_LIST> = OnceLock::new();

fn load() -> Option<Shim> {
    let path = PathBuf::from(env::var_os(MODULE)?);
    // SAFETY: loading a PKCS#11 module runs its constructors, as for every application of it.
    let library = unsafe { Library::new(path) }.ok()?;
    let mut list: *mut sys::CK_FUNCTION_LIST = ptr::null_mut();
    {
        // SAFETY: the symbol has this type in every PKCS#11 module.
        let get: Symbol<'_, unsafe extern "C" fn(*mut *mut sys::CK_FUNCTION_LIST) -> sys::CK_RV> =
            unsafe { library.get(b"C_GetFunctionList\0") }.ok()?;
        // SAFETY: `list` lives until the call is back.
        if unsafe { get(&raw mut list) } != sys::CKR_OK {
            return None;
        }
    }
    // SAFETY: a module that answered CKR_OK points to a table that lives as long as itself.
    let real = *unsafe { list.as_ref() }?;
    let faults = match env::var_os(CONTROL) {
        Some(control) => Some(Faults::new(&PathBuf::from(control)).ok()?),
        None => None,
    };
    Some(Shim {
        _library: library,
        real,
        faults,
        calls: RwLock::default(),
        tokens: Mutex::default(),
    })
}

fn shim() -> Option<&'static Shim> {
    SHIM.get_or_init(load).as_ref()
}

/// Entry point of the module.
///
/// # Safety
/// `list` is null or may be written to.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn C_GetFunctionList(
    list: *mut *mut sys::CK_FUNCTION_LIST,
) -> sys::CK_RV {
    let Some(shim) = shim() else {
        return sys::CKR_GENERAL_ERROR;
    };
    if list.is_null() {
        return sys::CKR_ARGUMENTS_BAD;
    }
    let own = LIST.get_or_init(|| table(shim.real));
    // SAFETY: not null, and the caller's to be written to. Nobody writes to the table.
    unsafe { *list = ptr::from_ref(own).cast_mut() };
    sys::CKR_OK
}

/// Where a call's answer comes from: the shim, the real module, or the real module with another
/// return code.
struct Passage<'a> {
    verdict: Verdict,
    _inside: RwLockReadGuard<'a, ()>,
}

impl Shim {
    fn tokens(&self) -> MutexGuard<'_, Tokens> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs before a call. `Err` is the answer of a call that is not forwarded.
    fn enter(
        &self,
        call: Call,
        session: Option<sys::CK_SESSION_HANDLE>,
    ) -> Result<Passage<'_>, sys::CK_RV> {
        let Some(faults) = &self.faults else {
            return Ok(self.untouched());
        };
        if call.is_counted() {
            // If the count cannot be written, a test that checks it fails.
            let _ = faults.state().count(call);
        }
        let verdict = faults.judge(call);
        self.look_at_token(faults);
        let passage = Passage {
            verdict,
            ..self.untouched()
        };
        if let Some(rv) = self.absence(call, session) {
            return Err(rv);
        }
        match passage.verdict {
            Verdict::Answer(code) => Err(code as sys::CK_RV),
            _ => Ok(passage),
        }
    }

    /// A call that is forwarded unchanged.
    fn untouched(&self) -> Passage<'_> {
        Passage {
            verdict: Verdict::Pass,
            _inside: self.calls.read().unwrap_or_else(PoisonError::into_inner),
        }
    }

    /// Runs after a call.
    fn leave(&self, passage: &Passage<'_>, rv: sys::CK_RV) -> sys::CK_RV {
        match passage.verdict {
            Verdict::AnswerAfter(code) => code as sys::CK_RV,
            Verdict::KillAfter => {
                die();
                rv
            }
            Verdict::Pass | Verdict::Answer(_) => rv,
        }
    }

    /// Closes sessions that were lost since the last call.
    fn look_at_token(&self, faults: &Faults) {
        let control = faults.control();
        let is_lost = |tokens: &Tokens| {
            control.session_epoch != tokens.session_epoch || control.token_absent && !tokens.absent
        };
        let lost = is_lost(&self.tokens());
        let alone = lost.then(|| self.calls.write().unwrap_or_else(PoisonError::into_inner));
        let mut tokens = self.tokens();
        let lost = alone.is_some() && is_lost(&tokens);
        tokens.session_epoch = control.session_epoch;
        tokens.absent = control.token_absent;
        tokens.was_absent |= control.token_absent;
        if lost && let Some(close) = self.real.C_CloseAllSessions {
            let slots: Vec<_> = tokens.sessions.values().copied().collect();
            for slot in slots {
                // SAFETY: a function of the module behind, with a slot that it named.
                unsafe { close(slot) };
            }
            tokens.sessions.clear();
        }
    }

    /// The return code of a call whose token or session no longer exists.
    fn absence(&self, call: Call, session: Option<sys::CK_SESSION_HANDLE>) -> Option<sys::CK_RV> {
        let tokens = self.tokens();
        match session {
            Some(session) if !tokens.sessions.contains_key(&session) => Some(if tokens.absent {
                sys::CKR_DEVICE_REMOVED
            } else {
                sys::CKR_SESSION_HANDLE_INVALID
            }),
            Some(_) => None,
            None if !tokens.absent => None,
            None => match call {
                Call::GetTokenInfo
                | Call::GetMechanismList
                | Call::GetMechanismInfo
                | Call::InitToken
                | Call::OpenSession => Some(sys::CKR_TOKEN_NOT_PRESENT),
                _ => None,
            },
        }
    }

    fn device(&self) -> Option<Device> {
        self.faults.as_ref()?.control().device
    }

    fn hides_keys(&self) -> bool {
        let hidden = |faults: &Faults| faults.control().keys_hidden_until_initialised;
        self.tokens().was_absent && self.faults.as_ref().is_some_and(hidden)
    }

    /// A different private key of the same type as `key`, if there is one.
    ///
    /// # Safety
    /// No search is under way in the session.
    unsafe fn swapped(
        &self,
        session: sys::CK_SESSION_HANDLE,
        key: sys::CK_OBJECT_HANDLE,
    ) -> Option<sys::CK_OBJECT_HANDLE> {
        // SAFETY: as above.
        let found = unsafe {
            let kind = self.value(session, key, sys::CKA_KEY_TYPE)?;
            self.find(session, sys::CKO_PRIVATE_KEY, (sys::CKA_KEY_TYPE, kind))?
        };
        found.into_iter().find(|other| *other != key)
    }

    /// The public key of a private key; `None` for a public key.
    ///
    /// # Safety
    /// No search is under way in the session.
    unsafe fn public_half(
        &self,
        session: sys::CK_SESSION_HANDLE,
        key: sys::CK_OBJECT_HANDLE,
    ) -> Option<sys::CK_OBJECT_HANDLE> {
        // SAFETY: as above.
        let found = unsafe {
            let id = self.value(session, key, sys::CKA_ID)?;
            self.find(session, sys::CKO_PUBLIC_KEY, (sys::CKA_ID, id))?
        };
        found.into_iter().next().filter(|public| *public != key)
    }

    /// The value of an attribute.
    ///
    /// # Safety
    /// The session is open.
    unsafe fn value(
        &self,
        session: sys::CK_SESSION_HANDLE,
        object: sys::CK_OBJECT_HANDLE,
        kind: sys::CK_ATTRIBUTE_TYPE,
    ) -> Option<Vec<u8>> {
        let mut template = vec![(kind, vec![0; VALUE_BYTES_MAX])];
        let mut wanted = attributes(&mut template);
        // SAFETY: one attribute with room for its value.
        let rv =
            unsafe { (self.real.C_GetAttributeValue?)(session, object, wanted.as_mut_ptr(), 1) };
        let length = usize::try_from(wanted[0].ulValueLen).ok()?;
        let mut value = template.pop()?.1;
        value.truncate(length);
        (rv == sys::CKR_OK).then_some(value)
    }

    /// The objects of a class with this attribute.
    ///
    /// # Safety
    /// No search is under way in the session.
    unsafe fn find(
        &self,
        session: sys::CK_SESSION_HANDLE,
        class: sys::CK_OBJECT_CLASS,
        attribute: (sys::CK_ATTRIBUTE_TYPE, Vec<u8>),
    ) -> Option<Vec<sys::CK_OBJECT_HANDLE>> {
        let class = (sys::CKA_CLASS, class.to_ne_bytes().to_vec());
        let mut template = vec![class, attribute];
        let mut wanted = attributes(&mut template);
        let mut found = vec![0; KEYS_MAX];
        let mut count = 0;
        // SAFETY: two attributes, room for as many handles as is said, and a search that is ended.
        let ended = unsafe {
            if (self.real.C_FindObjectsInit?)(session, wanted.as_mut_ptr(), 2) != sys::CKR_OK {
                return None;
            }
            let room = found.len() as sys::CK_ULONG;
            (self.real.C_FindObjects?)(session, found.as_mut_ptr(), room, &raw mut count);
            (self.real.C_FindObjectsFinal?)(session)
        };
        found.truncate(usize::try_from(count).ok()?);
        (ended == sys::CKR_OK).then_some(found)
    }
}

/// Copies a template.
///
/// # Safety
/// `attributes` points to `count` attributes, and each value has the length that it says.
unsafe fn read(attributes: sys::CK_ATTRIBUTE_PTR, count: sys::CK_ULONG) -> Template {
    if attributes.is_null() || count == 0 {
        return Template::new();
    }
    // SAFETY: see above.
    let attributes = unsafe { std::slice::from_raw_parts(attributes, count as usize) };
    let value = |attribute: &sys::CK_ATTRIBUTE| {
        if attribute.pValue.is_null() || attribute.ulValueLen == 0 {
            return Vec::new();
        }
        let length = attribute.ulValueLen as usize;
        // SAFETY: see above.
        unsafe { std::slice::from_raw_parts(attribute.pValue.cast::<u8>(), length) }.to_vec()
    };
    let read = attributes.iter();
    read.map(|attribute| (attribute.type_, value(attribute)))
        .collect()
}

/// The attributes of a template, which must live as long as they are used.
fn attributes(template: &mut Template) -> Vec<sys::CK_ATTRIBUTE> {
    let attribute = |(kind, value): &mut (sys::CK_ATTRIBUTE_TYPE, Vec<u8>)| sys::CK_ATTRIBUTE {
        type_: *kind,
        pValue: value.as_mut_ptr().cast(),
        ulValueLen: value.len() as sys::CK_ULONG,
    };
    template.iter_mut().map(attribute).collect()
}

/// Text as in `CK_TOKEN_INFO`: without a terminator, filled with spaces.
fn padded<const N: usize>(text: &str) -> [sys::CK_UTF8CHAR; N] {
    let mut padded = [b' '; N];
    for (to, from) in padded.iter_mut().zip(text.bytes()) {
        *to = from;
    }
    padded
}

/// Defines functions that pass through `enter` and `leave`; with `session` first where they have one.
macro_rules! passes {
    (@session $first:ident) => { None };
    (@session session $first:ident) => { Some($first) };
    ($($(#[$kind:ident])? fn $name:ident / $call:ident ($first:ident: $first_type:ty $(, $arg:ident: $type:ty)*);)*) => {
        $(
            unsafe extern "C" fn $name($first: $first_type $(, $arg: $type)*) -> sys::CK_RV {
                let Some(shim) = shim() else {
                    return sys::CKR_GENERAL_ERROR;
                };
                let session = passes!(@session $($kind)? $first);
                let passage = match shim.enter(Call::$call, session) {
                    Ok(passage) => passage,
                    Err(rv) => return rv,
                };
                let Some(real) = shim.real.$name else {
                    return sys::CKR_FUNCTION_NOT_SUPPORTED;
                };
                // SAFETY: the arguments as the caller gave them.
                let rv = unsafe { real($first $(, $arg)*) };
                shim.leave(&passage, rv)
            }
        )*
    };
}

passes! {
    fn C_GetMechanismInfo / GetMechanismInfo (slot: sys::CK_SLOT_ID, mechanism: sys::CK_MECHANISM_TYPE, info: sys::CK_MECHANISM_INFO_PTR);
    fn C_InitToken / InitToken (slot: sys::CK_SLOT_ID, pin: sys::CK_UTF8CHAR_PTR, length: sys::CK_ULONG, label: sys::CK_UTF8CHAR_PTR);
    #[session] fn C_InitPIN / InitPIN (session: sys::CK_SESSION_HANDLE, pin: sys::CK_UTF8CHAR_PTR, length: sys::CK_ULONG);
    #[session] fn C_GetSessionInfo / GetSessionInfo (session: sys::CK_SESSION_HANDLE, info: sys::CK_SESSION_INFO_PTR);
    #[session] fn C_Logout / Logout (session: sys::CK_SESSION_HANDLE);
    #[session] fn C_SetAttributeValue / SetAttributeValue (session: sys::CK_SESSION_HANDLE, object: sys::CK_OBJECT_HANDLE, template: sys::CK_ATTRIBUTE_PTR, count: sys::CK_ULONG);
    #[session] fn C_FindObjectsInit / FindObjectsInit (session: sys::CK_SESSION_HANDLE, template: sys::CK_ATTRIBUTE_PTR, count: sys::CK_ULONG);
    #[session] fn C_FindObjectsFinal / FindObjectsFinal (session: sys::CK_SESSION_HANDLE);
}

/// The real module's function table, with some functions replaced by the shim's.
fn table(real: sys::CK_FUNCTION_LIST) -> sys::CK_FUNCTION_LIST {
    sys::CK_FUNCTION_LIST {
        C_Initialize: Some(special::C_Initialize),
        C_Finalize: Some(special::C_Finalize),
        C_GetFunctionList: Some(C_GetFunctionList),
        C_GetSlotList: Some(special::C_GetSlotList),
        C_GetTokenInfo: Some(special::C_GetTokenInfo),
        C_GetMechanismList: Some(special::C_GetMechanismList),
        C_GetMechanismInfo: Some(C_GetMechanismInfo),
        C_InitToken: Some(C_InitToken),
        C_InitPIN: Some(C_InitPIN),
        C_OpenSession: Some(special::C_OpenSession),
        C_CloseSession: Some(special::C_CloseSession),
        C_CloseAllSessions: Some(special::C_CloseAllSessions),
        C_GetSessionInfo: Some(C_GetSessionInfo),
        C_Login: Some(special::C_Login),
        C_Logout: Some(C_Logout),
        C_DestroyObject: Some(special::C_DestroyObject),
        C_GetAttributeValue: Some(special::C_GetAttributeValue),
        C_SetAttributeValue: Some(C_SetAttributeValue),
        C_FindObjectsInit: Some(C_FindObjectsInit),
        C_FindObjects: Some(special::C_FindObjects),
        C_FindObjectsFinal: Some(C_FindObjectsFinal),
        C_SignInit: Some(special::C_SignInit),
        C_Sign: Some(special::C_Sign),
        C_GenerateKeyPair: Some(special::C_GenerateKeyPair),
        ..real
    }
}
