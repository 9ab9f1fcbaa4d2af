//! Logins on PKCS#11 tokens. The log decides who logs in, so that of all nodes that share a token
//! only one at a time tries its PIN.

use super::Ruling;
use crate::command::{ClaimLogin, LoginEnd, Outcome, Refusal, SettleLogin};
use crate::model::{LoginAttempt, LoginRefused, TokenLogin};
use crate::store::StoreError;
use crate::view::Txn;

/// Opens a login. It is refused if the token refused the last one, or if another login is open,
/// unless an administrator orders it. Even an administrator must wait while the open login may
/// still finish. One interrupted login may be replaced without an order, by any node.
pub(super) fn claim(txn: &mut Txn<'_>, command: &ClaimLogin) -> Ruling {
    if !(1..=TokenLogin::SERIAL_BYTES_MAX).contains(&command.serial.len()) {
        return Ok(Err(Refusal::Malformed));
    }
    if txn.member(command.node_id)?.is_none() {
        return Ok(Err(Refusal::NotFound));
    }
    let mut login = match txn.token_login(&command.serial)? {
        Some(login) => login,
        None if txn.count_token_logins()? >= TokenLogin::COUNT_MAX => {
            return Ok(Err(Refusal::TooManyTokens));
        }
        None => TokenLogin {
            serial: command.serial.clone(),
            ..TokenLogin::default()
        },
    };
    if login.refusal.is_some() && !command.ordered {
        return Ok(Err(Refusal::LoginRefused));
    }
    if let Some(open) = &login.attempt {
        let own = open.node_id == command.node_id;
        let lost = txn.now().saturating_sub(open.begun_at) >= TokenLogin::LOST_AFTER;
        // A node tries one PIN after the other, so its earlier attempt in the same start is over.
        let over = own && open.boot == command.boot && open.sequence < command.sequence;
        let gone = match own {
            true => command.repeats && open.boot < command.boot,
            false => is_gone(txn, open, command)?,
        };
        if gone && !command.ordered {
            login.lost += 1;
            if login.lost >= TokenLogin::LOST_MAX {
                return Ok(Err(Refusal::LoginRefused));
            }
        } else if !over && !(command.ordered && (own || lost || gone)) {
            return Ok(Err(Refusal::LoginUnderWay));
        }
        // The replaced login may have used up a try of the PIN. It counts as refused until the
        // token accepts a PIN, even if the ordered login never reaches the token.
        if !over && command.ordered {
            login.refusal.get_or_insert_with(|| LoginRefused {
                node_id: open.node_id,
                why: "cut off".to_owned(),
                at: txn.now(),
            });
        }
    }
    if command.repeats {
        // The interrupted login counts even if it had no claim, like that of `hsm check`.
        login.lost = login.lost.max(1);
    }
    login.attempt = Some(LoginAttempt {
        node_id: command.node_id,
        boot: command.boot,
        sequence: command.sequence,
        begun_at: txn.now(),
    });
    txn.put_token_login(&login);
    Ok(Ok(Outcome::default()))
}

/// Whether the node of the login `open` will not report the outcome: it was removed, or the
/// claiming node cannot reach it.
fn is_gone(txn: &Txn<'_>, open: &LoginAttempt, command: &ClaimLogin) -> Result<bool, StoreError> {
    let least = TokenLogin::UNREACHABLE_AFTER.as_secs().cast_signed();
    let old = txn.now().saturating_sub(open.begun_at) >= least;
    Ok(txn.member(open.node_id)?.is_none() || (command.holder_unreachable && old))
}

/// Closes the open login, if it is the one that the command names.
pub(super) fn settle(txn: &mut Txn<'_>, command: &SettleLogin) -> Ruling {
    let (node_id, why) = (command.node_id, &command.why);
    let Some(mut login) = txn.token_login(&command.serial)? else {
        return Ok(Err(Refusal::NotFound));
    };
    let open = login.attempt.take();
    if !open.is_some_and(|open| open.is(node_id, command.boot, command.sequence)) {
        return Ok(Err(Refusal::Conflict));
    }
    if why.len() > TokenLogin::WHY_BYTES_MAX {
        return Ok(Err(Refusal::Malformed));
    }
    match command.end() {
        LoginEnd::Accepted => (login.refusal, login.lost) = (None, 0),
        LoginEnd::Refused => {
            login.refusal = Some(LoginRefused {
                node_id,
                why: why.clone(),
                at: txn.now(),
            });
        }
        LoginEnd::NotTried => {}
        LoginEnd::Unspecified => return Ok(Err(Refusal::Malformed)),
    }
    if login.refusal.is_some() || login.lost > 0 {
        txn.put_token_login(&login);
    } else {
        txn.remove_token_login(&login.serial);
    }
    Ok(Ok(Outcome::default()))
}
