//! The PKCS#11 functions that the shim does not just forward.

use super::{Call, attributes, padded, read, shim, sys};

macro_rules! enter {
    ($call:ident, $session:expr) => {{
        let Some(shim) = shim() else {
            return sys::CKR_GENERAL_ERROR;
        };
        match shim.enter(Call::$call, $session) {
            Ok(passage) => (shim, passage),
            Err(rv) => return rv,
        }
    }};
}

/// The function of the real module.
macro_rules! real {
    ($shim:ident . $name:ident) => {
        match $shim.real.$name {
            Some(real) => real,
            None => return sys::CKR_FUNCTION_NOT_SUPPORTED,
        }
    };
}

pub(super) unsafe extern "C" fn C_Initialize(arguments: sys::CK_VOID_PTR) -> sys::CK_RV {
    let (shim, passage) = enter!(Initialize, None);
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_Initialize)(arguments) };
    if rv == sys::CKR_OK {
        let mut tokens = shim.tokens();
        tokens.sessions.clear();
        tokens.was_absent = tokens.absent;
    }
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_Finalize(reserved: sys::CK_VOID_PTR) -> sys::CK_RV {
    let (shim, passage) = enter!(Finalize, None);
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_Finalize)(reserved) };
    if rv == sys::CKR_OK {
        shim.tokens().sessions.clear();
    }
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_GetSlotList(
    present: sys::CK_BBOOL,
    list: sys::CK_SLOT_ID_PTR,
    count: sys::CK_ULONG_PTR,
) -> sys::CK_RV {
    let (shim, passage) = enter!(GetSlotList, None);
    if present == sys::CK_TRUE && shim.tokens().absent {
        // SAFETY: the standard has callers give a count that may be written to.
        match unsafe { count.as_mut() } {
            Some(count) => *count = 0,
            None => return sys::CKR_ARGUMENTS_BAD,
        }
        return shim.leave(&passage, sys::CKR_OK);
    }
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_GetSlotList)(present, list, count) };
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_GetTokenInfo(
    slot: sys::CK_SLOT_ID,
    info: sys::CK_TOKEN_INFO_PTR,
) -> sys::CK_RV {
    let (shim, passage) = enter!(GetTokenInfo, None);
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_GetTokenInfo)(slot, info) };
    if rv == sys::CKR_OK
        && let Some((manufacturer, model)) = shim.device().and_then(|device| device.name())
        // SAFETY: the module behind has just filled it in.
        && let Some(info) = unsafe { info.as_mut() }
    {
        info.manufacturerID = padded(manufacturer);
        info.model = padded(model);
    }
    if rv == sys::CKR_OK
        && let Some(control) = shim.faults.as_ref().map(|faults| faults.control())
        // SAFETY: the module behind has just filled it in.
        && let Some(info) = unsafe { info.as_mut() }
    {
        if let Some(serial) = &control.serial
            && info.flags & sys::CKF_TOKEN_INITIALIZED != 0
        {
            info.serialNumber = padded(serial);
        }
        if let Some(clock) = &control.clock {
            info.flags |= sys::CKF_CLOCK_ON_TOKEN;
            info.utcTime = padded(clock);
        }
        if control.device.is_some_and(|device| !device.has_login()) {
            info.flags &= !sys::CKF_LOGIN_REQUIRED;
        }
    }
    let hidden = shim.faults.as_ref().map(|f| f.control().pin_flags_hidden);
    if rv == sys::CKR_OK && hidden == Some(true) {
        // SAFETY: the module behind has just filled it in.
        if let Some(info) = unsafe { info.as_mut() } {
            info.flags &= !(sys::CKF_USER_PIN_COUNT_LOW
                | sys::CKF_USER_PIN_FINAL_TRY
                | sys::CKF_USER_PIN_LOCKED);
        }
    }
    if rv == sys::CKR_OK
        && let Some(faults) = &shim.faults
        && let Some(tries) = faults.control().pin_tries
        && faults.control().pin_flags
    {
        let left = u64::from(tries).saturating_sub(faults.state().wrong_pins().unwrap_or(0));
        let flags = match left {
            0 => sys::CKF_USER_PIN_LOCKED,
            1 => sys::CKF_USER_PIN_FINAL_TRY | sys::CKF_USER_PIN_COUNT_LOW,
            left if left < u64::from(tries) => sys::CKF_USER_PIN_COUNT_LOW,
            _ => 0,
        };
        // SAFETY: the module behind has just filled it in.
        if let Some(info) = unsafe { info.as_mut() } {
            info.flags |= flags;
        }
    }
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_OpenSession(
    slot: sys::CK_SLOT_ID,
    flags: sys::CK_FLAGS,
    application: sys::CK_VOID_PTR,
    notify: sys::CK_NOTIFY,
    session: sys::CK_SESSION_HANDLE_PTR,
) -> sys::CK_RV {
    let (shim, passage) = enter!(OpenSession, None);
    if let Some(Err(rv)) = shim.device().map(|device| device.check_session(flags)) {
        return shim.leave(&passage, rv);
    }
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_OpenSession)(slot, flags, application, notify, session) };
    // SAFETY: the module behind has just written it.
    if rv == sys::CKR_OK
        && let Some(session) = unsafe { session.as_ref() }
    {
        shim.tokens().sessions.insert(*session, slot);
    }
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_CloseSession(session: sys::CK_SESSION_HANDLE) -> sys::CK_RV {
    let (shim, passage) = enter!(CloseSession, Some(session));
    shim.tokens().sessions.remove(&session);
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_CloseSession)(session) };
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_CloseAllSessions(slot: sys::CK_SLOT_ID) -> sys::CK_RV {
    let (shim, passage) = enter!(CloseAllSessions, None);
    shim.tokens().sessions.retain(|_, of| *of != slot);
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_CloseAllSessions)(slot) };
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_Login(
    session: sys::CK_SESSION_HANDLE,
    user: sys::CK_USER_TYPE,
    pin: sys::CK_UTF8CHAR_PTR,
    length: sys::CK_ULONG,
) -> sys::CK_RV {
    let (shim, passage) = enter!(Login, Some(session));
    if shim.device().is_some_and(|device| !device.has_login()) {
        return shim.leave(&passage, sys::CKR_USER_TYPE_INVALID);
    }
    let limited = match &shim.faults {
        Some(faults) if user == sys::CKU_USER => faults
            .control()
            .pin_tries
            .map(|tries| (faults.state(), tries)),
        _ => None,
    };
    if let Some((state, tries)) = limited
        && state
            .wrong_pins()
            .is_ok_and(|wrong| wrong >= u64::from(tries))
    {
        return sys::CKR_PIN_LOCKED;
    }
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_Login)(session, user, pin, length) };
    if let Some((state, _)) = limited
        && matches!(rv, sys::CKR_OK | sys::CKR_PIN_INCORRECT)
    {
        // If a try cannot be recorded, the token allows one more.
        let _ = state.pin_was(rv == sys::CKR_OK);
    }
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_GetMechanismList(
    slot: sys::CK_SLOT_ID,
    list: sys::CK_MECHANISM_TYPE_PTR,
    count: sys::CK_ULONG_PTR,
) -> sys::CK_RV {
    let (shim, passage) = enter!(GetMechanismList, None);
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_GetMechanismList)(slot, list, count) };
    if rv == sys::CKR_OK
        && !list.is_null()
        && let Some(device) = shim.device()
        // SAFETY: the module behind has just written it.
        && let Some(count) = unsafe { count.as_mut() }
    {
        // SAFETY: the module behind has just written as many mechanisms as `count` says.
        let known = unsafe { std::slice::from_raw_parts_mut(list, *count as usize) };
        let kept = known.iter().copied();
        let kept: Vec<_> = kept.filter(|m| device.has_mechanism(*m)).collect();
        known[..kept.len()].copy_from_slice(&kept);
        *count = kept.len() as sys::CK_ULONG;
    }
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_GenerateKeyPair(
    session: sys::CK_SESSION_HANDLE,
    mechanism: sys::CK_MECHANISM_PTR,
    public: sys::CK_ATTRIBUTE_PTR,
    public_count: sys::CK_ULONG,
    private: sys::CK_ATTRIBUTE_PTR,
    private_count: sys::CK_ULONG,
    public_key: sys::CK_OBJECT_HANDLE_PTR,
    private_key: sys::CK_OBJECT_HANDLE_PTR,
) -> sys::CK_RV {
    let (shim, passage) = enter!(GenerateKeyPair, Some(session));
    let generate = real!(shim.C_GenerateKeyPair);
    if let Some(refused) = shim
        .faults
        .as_ref()
        .and_then(|f| f.control().refused_attribute)
    {
        // SAFETY: the standard has callers give as many attributes as they say.
        let given = unsafe { [read(public, public_count), read(private, private_count)] };
        if given
            .iter()
            .flatten()
            .any(|(kind, _)| *kind == refused as sys::CK_ATTRIBUTE_TYPE)
        {
            return shim.leave(&passage, sys::CKR_GENERAL_ERROR);
        }
    }
    let Some(device) = shim.device() else {
        // SAFETY: the arguments as the caller gave them.
        let rv = unsafe {
            generate(
                session,
                mechanism,
                public,
                public_count,
                private,
                private_count,
                public_key,
                private_key,
            )
        };
        return shim.leave(&passage, rv);
    };
    // SAFETY: the standard has callers give a mechanism, and as many attributes as they say.
    let templates = unsafe {
        match mechanism.as_ref() {
            Some(mechanism) => device.key_pair(
                mechanism.mechanism,
                read(public, public_count),
                read(private, private_count),
            ),
            None => Err(sys::CKR_ARGUMENTS_BAD),
        }
    };
    let rv = match templates {
        Err(rv) => rv,
        Ok((mut public, mut private)) => {
            let (mut public, mut private) = (attributes(&mut public), attributes(&mut private));
            // SAFETY: the values of both templates live until the call is back.
            unsafe {
                generate(
                    session,
                    mechanism,
                    public.as_mut_ptr(),
                    public.len() as sys::CK_ULONG,
                    private.as_mut_ptr(),
                    private.len() as sys::CK_ULONG,
                    public_key,
                    private_key,
                )
            }
        }
    };
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_GetAttributeValue(
    session: sys::CK_SESSION_HANDLE,
    object: sys::CK_OBJECT_HANDLE,
    template: sys::CK_ATTRIBUTE_PTR,
    count: sys::CK_ULONG,
) -> sys::CK_RV {
    let (shim, passage) = enter!(GetAttributeValue, Some(session));
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_GetAttributeValue)(session, object, template, count) };
    if rv == sys::CKR_OK
        && !template.is_null()
        && shim.device().is_some_and(|device| !device.reports_local())
    {
        // SAFETY: the module behind has just filled in as many attributes as `count` says.
        for shown in unsafe { std::slice::from_raw_parts(template, count as usize) } {
            if shown.type_ == sys::CKA_LOCAL && !shown.pValue.is_null() {
                // SAFETY: the module behind has just written this byte.
                unsafe { *shown.pValue.cast::<sys::CK_BBOOL>() = sys::CK_FALSE };
            }
        }
    }
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_DestroyObject(
    session: sys::CK_SESSION_HANDLE,
    object: sys::CK_OBJECT_HANDLE,
) -> sys::CK_RV {
    let (shim, passage) = enter!(DestroyObject, Some(session));
    let destroy = real!(shim.C_DestroyObject);
    let of_public_key = shim
        .device()
        .and_then(|device| device.destroys_public_key());
    let mut other_half = None;
    if let Some(rv) = of_public_key {
        // SAFETY: no search is under way in a session that destroys an object.
        match unsafe { shim.public_half(session, object) } {
            Some(public) => other_half = Some(public),
            None => return shim.leave(&passage, rv),
        }
    }
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { destroy(session, object) };
    if let Some(public) = other_half.filter(|_| rv == sys::CKR_OK) {
        // SAFETY: an object that was just found.
        unsafe { destroy(session, public) };
    }
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_FindObjects(
    session: sys::CK_SESSION_HANDLE,
    objects: sys::CK_OBJECT_HANDLE_PTR,
    max: sys::CK_ULONG,
    count: sys::CK_ULONG_PTR,
) -> sys::CK_RV {
    let (shim, passage) = enter!(FindObjects, Some(session));
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_FindObjects)(session, objects, max, count) };
    if shim.hides_keys() {
        // SAFETY: the standard has callers give a count that may be written to.
        if let Some(count) = unsafe { count.as_mut() } {
            *count = 0;
        }
    }
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_SignInit(
    session: sys::CK_SESSION_HANDLE,
    mechanism: sys::CK_MECHANISM_PTR,
    key: sys::CK_OBJECT_HANDLE,
) -> sys::CK_RV {
    let (shim, passage) = enter!(SignInit, Some(session));
    let swaps = shim
        .faults
        .as_ref()
        .is_some_and(|f| f.control().swapped_keys);
    // SAFETY: who begins to sign has ended its search; the session is one that is open.
    let other = swaps
        .then(|| unsafe { shim.swapped(session, key) })
        .flatten();
    // SAFETY: the arguments as the caller gave them, but for a key that was just found.
    let rv = unsafe { real!(shim.C_SignInit)(session, mechanism, other.unwrap_or(key)) };
    shim.leave(&passage, rv)
}

pub(super) unsafe extern "C" fn C_Sign(
    session: sys::CK_SESSION_HANDLE,
    data: sys::CK_BYTE_PTR,
    length: sys::CK_ULONG,
    signature: sys::CK_BYTE_PTR,
    signature_length: sys::CK_ULONG_PTR,
) -> sys::CK_RV {
    // A null buffer only asks for the length, which takes a token no time.
    let (shim, passage) = if signature.is_null() {
        let Some(shim) = shim() else {
            return sys::CKR_GENERAL_ERROR;
        };
        (shim, shim.untouched())
    } else {
        let (shim, passage) = enter!(Sign, Some(session));
        if let Some(faults) = &shim.faults {
            faults.wait_for_signature();
        }
        (shim, passage)
    };
    // SAFETY: the arguments as the caller gave them.
    let rv = unsafe { real!(shim.C_Sign)(session, data, length, signature, signature_length) };
    shim.leave(&passage, rv)
}
