//! CA certificates of downstream servers.
//!
//! A certificate is signed first and handed out only after it is recorded here, so the state lists
//! every key that can sign for the trust domain. Recording also makes the final authorization
//! check: the entry may have been deleted, or the authority tainted, since the request.

use super::Ruling;
use crate::command::{Outcome, RecordDownstreamCa, Refusal};
use crate::model::{AuthorityKind, AuthorityStatus, DownstreamCa};
use crate::view::Txn;

/// Expired certificates that one command removes at most.
const FORGET_MAX: usize = 16;
/// Certificates that are counted at most.
const COUNTED_MAX: usize = 50_000;

pub(super) fn record(txn: &mut Txn<'_>, command: &RecordDownstreamCa) -> Ruling {
    let Some(ca) = command.ca.as_ref().filter(|ca| is_complete(ca)) else {
        return Ok(Err(Refusal::Malformed));
    };
    let entry = txn.entry(&ca.entry_id)?;
    if !entry.is_some_and(|e| e.downstream && e.spiffe_path == ca.caller_path) {
        return Ok(Err(Refusal::NotFound));
    }
    let authority = txn.authority(AuthorityKind::X509.into(), &ca.authority_id)?;
    // An authority that was replaced between signing and recording is still trusted.
    let trusted = authority.is_some_and(|a| {
        let signs = matches!(a.status(), AuthorityStatus::Active | AuthorityStatus::Old);
        signs && !a.tainted
    });
    if !trusted {
        return Ok(Err(Refusal::Conflict));
    }
    if txn.has_downstream_ca(ca)? {
        return Ok(Err(Refusal::AlreadyExists));
    }
    txn.forget_ended_downstream_cas(FORGET_MAX)?;
    let ca = DownstreamCa {
        released: false,
        ..ca.clone()
    };
    let now = txn.now();
    let known = txn.downstream_cas(COUNTED_MAX)?.into_iter();
    let valid = known.filter(|known| known.expires_at >= now);
    let of_caller = valid.filter(|known| known.caller_path == ca.caller_path);
    if of_caller.count() >= DownstreamCa::OF_ONE_ID_MAX {
        return Ok(Err(Refusal::TooManyCas));
    }
    txn.put_downstream_ca(&ca);
    Ok(Ok(Outcome::default()))
}

fn is_complete(ca: &DownstreamCa) -> bool {
    let texts = [
        &ca.caller_path,
        &ca.entry_id,
        &ca.authority_id,
        &ca.serial,
        &ca.subject_key_id,
    ];
    texts.iter().all(|text| !text.is_empty()) && 0 < ca.issued_at && ca.issued_at < ca.expires_at
}
