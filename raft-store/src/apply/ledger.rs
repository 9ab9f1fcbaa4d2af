//! Which agents and servers hold SVIDs of an authority. Each start of a node has its own rows.
//!
//! The rows never report too few holders. A note whose number is lower than the row's arrived late,
//! and changes nothing. If there are too many rows, a holder is counted without its name.

use super::Ruling;
use crate::command::{AuthorityName, HolderNote, NoteHolders, Outcome, PruneHolders, Refusal};
use crate::model::{AuthorityKind, AuthorityStatus, Cluster, Holder};
use crate::store::StoreError;
use crate::view::Txn;

/// Rows that are read for one authority, one for each start of a node. Expired rows are pruned each
/// minute.
const STARTS_MAX: usize = 10_000;

/// Each note is accepted or refused on its own; see [`Outcome::holders`].
pub(super) fn note(txn: &mut Txn<'_>, command: &NoteHolders) -> Ruling {
    let whole = |note: &HolderNote| {
        note.authority.is_some()
            && note.path.len() <= Holder::PATH_BYTES_MAX
            && !note.path.contains('\0')
    };
    let known = command.node_id != 0 && command.boot != 0 && command.number != 0;
    if !known || command.notes.len() > NoteHolders::NOTES_MAX || !command.notes.iter().all(whole) {
        return Ok(Err(Refusal::Malformed));
    }
    let mut cluster = txn.cluster()?.cloned().unwrap_or_default();
    let mut holders = Vec::with_capacity(command.notes.len());
    for note in &command.notes {
        holders.push(one(txn, &mut cluster, command, note)?.into());
    }
    txn.put_cluster(&cluster);
    Ok(Ok(Outcome {
        holders,
        ..Outcome::default()
    }))
}

fn one(
    txn: &mut Txn<'_>,
    cluster: &mut Cluster,
    command: &NoteHolders,
    note: &HolderNote,
) -> Result<Refusal, StoreError> {
    let name = note.authority.clone().unwrap_or_default();
    let mut holder = Holder {
        kind: name.kind,
        authority_id: name.id,
        node_id: command.node_id,
        boot: command.boot,
        path: note.path.clone(),
        until: note.until,
        number: command.number,
        surplus: 0,
    };
    let before = txn.holder(&holder)?;
    if before
        .as_ref()
        .is_some_and(|row| row.number > command.number)
    {
        return Ok(Refusal::None);
    }
    if note.until <= txn.settled().unix_seconds() {
        if before.is_some() {
            txn.remove_holder(&holder);
            cluster.holder_rows = cluster.holder_rows.saturating_sub(1);
        }
        return Ok(Refusal::None);
    }
    // SVIDs of an authority that left the bundle are worthless and must not be handed out.
    let Some(authority) = txn.authority(holder.kind, &holder.authority_id)? else {
        return Ok(Refusal::NotFound);
    };
    if authority.status() == AuthorityStatus::Revoked {
        return Ok(Refusal::NotFound);
    }
    // An SVID expires no later than the authority that signed it.
    holder.until = holder.until.min(authority.expires_at);
    if holder.until <= txn.settled().unix_seconds() {
        return Ok(Refusal::NotFound);
    }
    if before.is_none() && cluster.holder_rows >= Holder::ROWS_MAX {
        return surplus(txn, cluster, holder).map(|()| Refusal::None);
    }
    if before.is_none() {
        cluster.holder_rows += 1;
    }
    txn.put_holder(&holder);
    Ok(Refusal::None)
}

/// Counts a holder without a row of its own. There is one such row for each authority, and
/// authorities are few, so these rows may exceed the limit.
fn surplus(txn: &mut Txn<'_>, cluster: &mut Cluster, holder: Holder) -> Result<(), StoreError> {
    let mut row = Holder {
        node_id: 0,
        boot: 0,
        path: String::new(),
        number: 0,
        ..holder
    };
    match txn.holder(&row)? {
        Some(before) => {
            row.until = row.until.max(before.until);
            row.surplus = before.surplus.saturating_add(1);
        }
        None => {
            row.surplus = 1;
            cluster.holder_rows += 1;
        }
    }
    txn.put_holder(&row);
    Ok(())
}

/// Keeps counting a deleted agent until everything that nodes signed for agents has expired: its
/// workloads may still use their SVIDs.
pub(super) fn keep_deleted_agent(txn: &mut Txn<'_>, path: &str) -> Result<(), StoreError> {
    let mut cluster = txn.cluster()?.cloned().unwrap_or_default();
    for kind in AuthorityKind::ALL.map(i32::from) {
        for authority in txn.authorities(kind)? {
            let signed = txn.holders_named(kind, &authority.id, Holder::AGENTS, STARTS_MAX)?;
            let until = signed.iter().map(|row| row.until).max().unwrap_or(0);
            if until <= txn.settled().unix_seconds()
                || authority.status() == AuthorityStatus::Revoked
            {
                continue;
            }
            let name = AuthorityName {
                kind,
                id: authority.id,
            };
            let note = HolderNote {
                authority: Some(name),
                path: path.to_owned(),
                until,
            };
            one(txn, &mut cluster, &NoteHolders::default(), &note)?;
        }
    }
    txn.put_cluster(&cluster);
    Ok(())
}

/// Removes rows that have expired by the cluster clock.
pub(super) fn prune(txn: &mut Txn<'_>, command: &PruneHolders) -> Ruling {
    let mut outcome = Outcome::default();
    for key in &command.keys {
        let Some(row) = txn.holder_by_key(key)? else {
            continue;
        };
        if txn.settled().has_passed(row.until) {
            txn.remove_holder(&row);
            outcome.removed += 1;
        }
    }
    txn.change_cluster(|cluster| {
        cluster.holder_rows = cluster.holder_rows.saturating_sub(outcome.removed);
    })?;
    Ok(Ok(outcome))
}
