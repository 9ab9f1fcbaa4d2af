//! Registration entries: create, update, delete, prune.

use prost::Message;

use super::confine::{Confinement, Stop};
use super::{Ruling, federation};
use crate::command::{
    CreateEntries, DeleteEntries, EntryResult, EntryUpdate, Outcome, PruneEntries, Refusal,
    UpdateEntries,
};
use crate::model::Entry;
use crate::store::StoreError;
use crate::view::{Similarity, Table, Txn};

/// Each entry succeeds or fails on its own, in order. An entry may be similar to an earlier one of
/// the same batch.
pub(super) fn create(
    txn: &mut Txn<'_>,
    limits: &mut Confinement,
    command: &CreateEntries,
) -> Ruling {
    txn.forget_deleted_entries()?;
    let mut outcome = Outcome::default();
    let mut room = Room::new();
    outcome.entries.reserve_exact(command.entries.len());
    for draft in &command.entries {
        outcome
            .entries
            .push(room.fit(create_one(txn, limits, draft)?));
    }
    Ok(Ok(outcome))
}

pub(super) fn create_one(
    txn: &mut Txn<'_>,
    limits: &mut Confinement,
    draft: &Entry,
) -> Result<EntryResult, StoreError> {
    create_in(txn, limits, draft, None)
}

/// An entry of `set` may be similar to another one of that set. So a renamed entry is created before
/// the old one is deleted, and its workloads keep their identity. It also keeps its position.
pub(super) fn create_in(
    txn: &mut Txn<'_>,
    limits: &mut Confinement,
    draft: &Entry,
    set: Option<&str>,
) -> Result<EntryResult, StoreError> {
    if draft.id.is_empty() || draft.selectors.is_empty() {
        return Ok(refused(Refusal::Malformed));
    }
    if let Err(stop) = limits.check_new(txn, draft) {
        return stopped(stop);
    }
    let similarity = Similarity::of(draft);
    // Look for a similar entry first: controllers learn from it that they need not create one.
    let similar = txn.similar_entry(draft, &similarity)?;
    let inherited = similar.as_ref().map(Entry::position);
    if let Some(existing) = similar
        && (set.is_none()
            || txn
                .set_of(&Table::Entries.key(existing.id.as_bytes()))?
                .as_deref()
                != set)
    {
        return Ok(EntryResult {
            refusal: Refusal::AlreadyExists.into(),
            entry: Some(existing),
            ..EntryResult::default()
        });
    }
    if txn.entry(&draft.id)?.is_some() {
        return Ok(refused(Refusal::AlreadyExists));
    }
    if let Some(refused) = federation::unknown_bundle(txn, &draft.federates_with)? {
        return Ok(refused);
    }
    if txn.is_in_swarm(&draft.spiffe_path)? {
        return Ok(refused(Refusal::EntryInSwarm));
    }
    if let Err(stop) = limits.check_claims(txn, None, draft) {
        return stopped(stop);
    }
    if let Err(stop) = limits.take_room(txn, None, draft) {
        return stopped(stop);
    }
    let sequence = txn.next_sequence()?;
    let position = inherited.or(draft.position).unwrap_or(sequence.into());
    let entry = Entry {
        sequence,
        position: txn.is_upgraded()?.then_some(position),
        revision_number: 0,
        created_at: txn.creation_second(&draft.id)?,
        ..draft.clone()
    };
    txn.insert_entry(&entry, &similarity);
    Ok(done(entry))
}

/// Each entry succeeds or fails on its own, in order. An update may make two entries similar; only
/// `create` checks for that.
///
/// The entries of one SPIFFE ID can only change their claims together. So a command that sets claims changes nothing
/// if they differ at its end.
pub(super) fn update(
    txn: &mut Txn<'_>,
    limits: &mut Confinement,
    command: &UpdateEntries,
) -> Ruling {
    let mut outcome = Outcome::default();
    let mut room = Room::new();
    let mut all_fields = command.updates.iter().filter_map(|update| update.fields);
    let compares_last = all_fields.any(|fields| fields.svid_values) && limits.defer_claims();
    for update in &command.updates {
        outcome
            .entries
            .push(room.fit(update_one(txn, limits, update)?));
    }
    if compares_last {
        let mut done = Vec::from_iter(command.updates.iter().zip(&mut outcome.entries));
        done.retain(|(_, result)| result.refusal() == Refusal::None);
        let mut refusal = None;
        for (update, _) in &done {
            refusal = different_claims(txn, limits, &update.id)?;
            if refusal.is_some() {
                break;
            }
        }
        if let Some(refusal) = refusal {
            txn.roll_back();
            for (_, result) in done {
                result.clone_from(&refusal);
            }
        }
    }
    Ok(Ok(outcome))
}

/// The refusal for the stored entry with this id, if another of its SPIFFE ID has other claims.
pub(super) fn different_claims(
    txn: &Txn<'_>,
    limits: &Confinement,
    id: &str,
) -> Result<Option<EntryResult>, StoreError> {
    let Some(entry) = txn.entry(id)? else {
        return Ok(None);
    };
    let compared = limits.compare_claims(txn, &entry);
    compared.err().map(stopped).transpose()
}

fn update_one(
    txn: &mut Txn<'_>,
    limits: &mut Confinement,
    update: &EntryUpdate,
) -> Result<EntryResult, StoreError> {
    let Some(before) = txn.entry(&update.id)? else {
        return Ok(refused(Refusal::NotFound));
    };
    let floor = txn.cluster()?.map_or(0, |c| c.revision_floor);
    let entry = Entry {
        // Grows even if no field changes: it counts updates.
        revision_number: before.revision_number.saturating_add(1).max(floor),
        ..update.onto(&before)
    };
    if let Err(stop) = limits
        .check_old(txn, &before)
        .and_then(|()| limits.check_new(txn, &entry))
    {
        return stopped(stop);
    }
    if entry.selectors.is_empty() {
        return Ok(refused(Refusal::Malformed));
    }
    // The update may have set only one of the two fields, so check the result.
    let kind = &entry.selectors[0].kind;
    if entry.store_svid && entry.selectors.iter().any(|s| s.kind != *kind) {
        return Ok(refused(Refusal::EntryMixedSelectors));
    }
    if entry.encoded_len() > Entry::BYTES_MAX {
        return Ok(refused(Refusal::EntryTooLarge));
    }
    // An entry that is already below a swarm's prefix can still be changed, and moved out of it.
    if entry.spiffe_path != before.spiffe_path && txn.is_in_swarm(&entry.spiffe_path)? {
        return Ok(refused(Refusal::EntryInSwarm));
    }
    let federates_anew = update.fields.is_some_and(|fields| fields.federates_with);
    if federates_anew && let Some(refused) = federation::unknown_bundle(txn, &entry.federates_with)?
    {
        return Ok(refused);
    }
    if let Err(stop) = limits.check_claims(txn, Some(&before), &entry) {
        return stopped(stop);
    }
    if let Err(stop) = limits.take_room(txn, Some(&before), &entry) {
        return stopped(stop);
    }
    txn.replace_entry(&before, &entry);
    Ok(done(entry))
}

pub(super) fn delete(txn: &mut Txn<'_>, limits: &Confinement, command: &DeleteEntries) -> Ruling {
    txn.forget_deleted_entries()?;
    let mut outcome = Outcome::default();
    let mut room = Room::new();
    for id in &command.ids {
        let result = match txn.entry(id)? {
            Some(entry) => match limits.check_old(txn, &entry) {
                Ok(()) => {
                    txn.remove_entry(&entry);
                    room.fit(gone(entry))
                }
                Err(stop) => stopped(stop)?,
            },
            None => refused(Refusal::NotFound),
        };
        outcome.entries.push(result);
    }
    Ok(Ok(outcome))
}

/// Deletes the candidates that have expired by the cluster clock. An entry whose expiry was
/// extended since the proposal stays.
pub(super) fn prune(txn: &mut Txn<'_>, command: &PruneEntries) -> Ruling {
    txn.forget_deleted_entries()?;
    let mut outcome = Outcome::default();
    let mut room = Room::new();
    for id in &command.ids {
        let result = match txn.entry(id)? {
            Some(entry)
                if entry.expires_at != 0
                    && txn.time().has_outlived(entry.created_at, entry.expires_at) =>
            {
                txn.remove_entry(&entry);
                outcome.removed += 1;
                room.fit(gone(entry))
            }
            Some(_) => refused(Refusal::Conflict),
            None => refused(Refusal::NotFound),
        };
        outcome.entries.push(result);
    }
    Ok(Ok(outcome))
}

/// Bytes that are left of [`Outcome::ENTRIES_BYTES_MAX`].
pub(super) struct Room(usize);

impl Room {
    pub(super) fn new() -> Self {
        Self(Outcome::ENTRIES_BYTES_MAX)
    }

    /// Returns the result, with only the entry's id if the entry no longer fits.
    pub(super) fn fit(&mut self, mut result: EntryResult) -> EntryResult {
        let Some(entry) = &result.entry else {
            return result;
        };
        match self.0.checked_sub(entry.encoded_len()) {
            Some(left) => self.0 = left,
            None => {
                result.entry_id = entry.id.to_string();
                result.entry = None;
            }
        }
        result
    }
}

/// What an outcome reports about a deleted entry.
pub(super) fn gone(entry: Entry) -> EntryResult {
    done(Entry {
        id: entry.id,
        spiffe_path: entry.spiffe_path,
        parent_path: entry.parent_path,
        ..Entry::default()
    })
}

fn done(entry: Entry) -> EntryResult {
    EntryResult {
        refusal: Refusal::None.into(),
        entry: Some(entry),
        ..EntryResult::default()
    }
}

pub(super) fn stopped(stop: Stop) -> Result<EntryResult, StoreError> {
    let (refusal, breach) = stop.refusal()?;
    Ok(EntryResult {
        breach,
        ..refused(refusal)
    })
}

pub(super) fn refused(refusal: Refusal) -> EntryResult {
    EntryResult {
        refusal: refusal.into(),
        ..EntryResult::default()
    }
}
