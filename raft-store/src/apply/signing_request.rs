//! A key that waits for its certificate from an offline CA.

use super::{Ruling, authority};
use crate::command::{Outcome, RecordAuthority, Refusal, SetSigningRequest};
use crate::model::{Authority, AuthorityKind, KeyIntent, SigningRequest};
use crate::view::Txn;

/// Closes the intent. From then on the key depends on no node.
pub(super) fn set(txn: &mut Txn<'_>, command: &SetSigningRequest) -> Ruling {
    let intent = txn.intent(SigningRequest::SLOT)?.unwrap_or_default();
    let is_next = match command.request {
        Some(_) => intent.node_id != 0,
        None => intent.request.is_some(),
    };
    if !is_next || intent.epoch != command.epoch {
        return Ok(Err(Refusal::Conflict));
    }
    txn.put_intent(&KeyIntent {
        node_id: 0,
        request: command.request.clone(),
        ..intent
    });
    Ok(Ok(Outcome::default()))
}

/// The authority takes the next epoch of the shared slot, so a root that is being created is refused.
pub(super) fn certify(txn: &mut Txn<'_>, command: &RecordAuthority) -> Ruling {
    let Some(draft) = command.authority.as_ref().filter(|a| a.has_upstream_root()) else {
        return Ok(Err(Refusal::Malformed));
    };
    let mut waiting = txn.intent(SigningRequest::SLOT)?.unwrap_or_default();
    if waiting
        .request
        .take()
        .is_none_or(|request| request.public_key != draft.public_key)
    {
        return Ok(Err(Refusal::Conflict));
    }
    txn.put_intent(&waiting);
    let slot = AuthorityKind::X509.as_str();
    let intent = KeyIntent {
        slot: slot.to_owned(),
        epoch: txn.intent(slot)?.map_or(0, |last| last.epoch) + 1,
        recorded_at: txn.now(),
        ..waiting
    };
    let draft = Authority {
        kind: AuthorityKind::X509.into(),
        slot: intent.slot.clone(),
        epoch: intent.epoch,
        key_id: intent.key_id.clone(),
        key_label: intent.key_label.clone(),
        certified_at: txn.now(),
        ..draft.clone()
    };
    authority::prepare(txn, &draft, intent)
}
