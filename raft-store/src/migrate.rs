//! States below [`OLDEST_LEVEL`]. No other module knows what the lower feature levels were.
//!
//! `apply` has only the rules from that level on, so an older state is converted before a command is
//! applied to it. Members must never do that independently: they have applied different parts of the
//! log by the old rules, so their states would differ. Therefore only a state without a second replica
//! is migrated: a backup, the survivor of a recovery, and the only member of a cluster.
//!
//! A cluster that has reached [`OLDEST_LEVEL`] still has log entries and snapshots from before. A new
//! member must get a newer state instead of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::{fmt, io};

use openraft::EntryPayload;

use crate::apply::{ApplyError, retire_of_removed};
use crate::command::{Command, OLDEST_LEVEL, Outcome, Proposal, Refusal};
use crate::journal::Record;
use crate::log::{key, stored_entries};
use crate::machine::transfer::{build, current_column, for_each_row, header, snapshot_meta};
use crate::machine::{Registry, StateMachine, stored_cluster};
use crate::model::{Cluster, Revocation};
use crate::snapshot::{SnapshotFile, Snapshots};
use crate::store::{Batch, Column, Durability, Store, StoreError};
use crate::survivor;
use crate::types::LogEntry;
use crate::view::{StoredState, Table, Txn, View as _, Writes, decode, meta};

/// The ledger records who holds SVIDs.
const LEDGER_LEVEL: u32 = 3;
/// Revocations have an index, and the authorities of removed members are retired.
const INDEXED_REVOCATIONS_LEVEL: u32 = 11;
/// Commands have actors, and every member keeps a journal for its audit log.
const AUDIT_LEVEL: u32 = 12;
/// The trust bundle has today's limits.
const LARGE_BUNDLE_LEVEL: u32 = 14;
/// A role in a department also applies in the department's own cluster.
const WIDER_ROLES_LEVEL: u32 = 17;
/// `Unbind` also ends the sign-in of an invited person.
const UNBIND_INVITED_LEVEL: u32 = 22;
/// A host may repeat its attestation after a crash, and a node its interrupted login.
const REPEATS_LEVEL: u32 = 23;

/// The state of a member whose cluster is below [`OLDEST_LEVEL`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OlderState {
    /// Its feature level.
    pub level: u32,
    /// Every node that may have a replica: Raft's members in the state, and in the log after it.
    pub members: BTreeSet<u64>,
    /// Index of its last log entry.
    pub last: u64,
}

/// A log entry that was not applied before the migration. The log has no outcomes, and the old rules
/// may have given its caller the opposite answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncertainEntry {
    /// Its index.
    pub index: u64,
    /// [`Command::name`].
    pub command: &'static str,
    /// Who caused it, if the log entry says so.
    pub actor: Option<String>,
    /// Why today's rules refuse it, or a part of it; `None` if they accept it.
    pub refusal: Option<Refusal>,
}

impl fmt::Display for UncertainEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "log entry {} ({}", self.index, self.command)?;
        if let Some(actor) = &self.actor {
            write!(f, " by {actor:?}")?;
        }
        match self.refusal {
            Some(refusal) => write!(
                f,
                ") is refused ({refusal:?}), but the older version may have acknowledged it"
            ),
            None => write!(
                f,
                ") is accepted, but the older version may have refused it"
            ),
        }
    }
}

/// Reads the store of a node that is not running; `None` if it needs no migration.
///
/// # Errors
/// A store that cannot be read.
pub fn older_state(
    store: &dyn Store,
    snapshots: &Snapshots,
) -> Result<Option<OlderState>, StoreError> {
    read_older_state(store, Some(snapshots))
}

/// The same for a node that may be running. It does not see a snapshot that the node has yet to install.
///
/// # Errors
/// A store that cannot be read.
pub fn older_state_in_store(store: &dyn Store) -> Result<Option<OlderState>, StoreError> {
    read_older_state(store, None)
}

fn read_older_state(
    store: &dyn Store,
    snapshots: Option<&Snapshots>,
) -> Result<Option<OlderState>, StoreError> {
    let cluster = stored_cluster(store)?;
    if cluster.feature_level >= OLDEST_LEVEL {
        return Ok(None);
    }
    let newer = snapshots.map(|snapshots| survivor::newer_snapshot(store, snapshots));
    let (cluster, state) = match newer.transpose()?.flatten() {
        Some((file, _)) => (file.cluster()?, file.check_once()?),
        None => (cluster, header(store, current_column(store)?)?),
    };
    let position = snapshot_meta(&state)?;
    let mut members = BTreeSet::from_iter(position.last_membership.nodes().map(|(id, _)| *id));
    let mut level = cluster.is_founded().then_some(cluster.feature_level);
    let mut last = position.last_log_id.map(|id| id.index);
    for entry in stored_entries(store, last.map_or(0, |index| index + 1)) {
        let entry = entry?;
        level = level.or(founding_level(&entry));
        last = Some(entry.log_id.index);
        if let EntryPayload::Membership(membership) = &entry.payload {
            members.extend(membership.nodes().map(|(id, _)| *id));
        }
    }
    Ok(level
        .filter(|level| *level < OLDEST_LEVEL)
        .map(|level| OlderState {
            level,
            members,
            last: last.unwrap_or(0),
        }))
}

/// Fills the new store `into` with the migrated state of a cluster's only member, which keeps its
/// identity. All its log entries are applied, and a snapshot replaces them. `from` is not changed.
///
/// # Errors
/// A store that cannot be read or written.
pub fn only_member(
    from: &dyn Store,
    from_snapshots: &Snapshots,
    into: &Arc<dyn Store>,
    into_snapshots: &Snapshots,
) -> Result<Vec<UncertainEntry>, io::Error> {
    // The vote, the owner, and the changes that the audit log does not have yet.
    let mut batch = Batch::default();
    for_each_row(from, Column::Raft, &mut |row, value| {
        if row != key::STATE_COLUMN {
            batch.put(Column::Raft, row, value);
        }
        Ok(())
    })?;
    into.write(batch, Durability::Buffered)?;
    let mut replay = survivor::Replay::copy(from, from_snapshots, into, into_snapshots)?;
    // Otherwise the audit log reports these log entries as missed, like those before them.
    if replay.level >= Some(AUDIT_LEVEL) {
        replay.machine.keep_journal()?;
    }
    let uncertain = replay.apply_log(from)?;
    let column = current_column(&**into)?;
    let applied = into.get(column, &Table::Meta.key(meta::APPLIED))?;
    let mut batch = Batch::default();
    batch.put(Column::Raft, key::PURGED, applied.unwrap_or_default());
    into.write(batch, Durability::Synced)?;
    build(&**into, into_snapshots, column, 0, &|| Ok(()))?;
    Ok(uncertain)
}

/// Whether the state with this record must be migrated.
pub fn is_older(cluster: &Cluster) -> bool {
    cluster.is_founded() && cluster.feature_level < OLDEST_LEVEL
}

/// Whether this log entry founds a cluster below [`OLDEST_LEVEL`].
pub fn begins_older_log(entry: &LogEntry) -> bool {
    founding_level(entry).is_some_and(|level| level < OLDEST_LEVEL)
}

/// Whether this snapshot has a state below [`OLDEST_LEVEL`].
///
/// # Errors
/// A file that cannot be read.
pub fn is_older_snapshot(file: &SnapshotFile) -> Result<bool, StoreError> {
    Ok(is_older(&file.cluster()?))
}

/// Whether Raft would send a new member log entries or a snapshot from below [`OLDEST_LEVEL`]. Blocks
/// while it reads their beginning.
///
/// # Errors
/// A store or a snapshot that cannot be read.
pub fn sends_older_history(registry: &Registry, snapshots: &Snapshots) -> io::Result<bool> {
    if let Some(file) = snapshots.current()?
        && is_older_snapshot(&file)?
    {
        return Ok(true);
    }
    if registry.store().get(Column::Raft, key::PURGED)?.is_some() {
        return Ok(false);
    }
    for entry in stored_entries(registry.store(), 0) {
        if let Some(level) = founding_level(&entry?) {
            return Ok(level < OLDEST_LEVEL);
        }
    }
    Ok(false)
}

/// Whether a caller may have caused this change although the record names no actor: a member without an
/// audit log may have received the call, or have been the leader.
pub fn may_lack_actor(record: &Record) -> bool {
    (1..AUDIT_LEVEL).contains(&record.feature_level)
}

/// Raises the stored state to [`OLDEST_LEVEL`] if it is below. All other levels only added optional
/// fields. The digest stays as it is, because no other node has this state.
pub(crate) fn convert_state(store: &dyn Store) -> Result<(), StoreError> {
    let cluster = stored_cluster(store)?;
    if !is_older(&cluster) {
        return Ok(());
    }
    let column = current_column(store)?;
    let state = StoredState { store, column };
    let mut converted = Cluster {
        feature_level: OLDEST_LEVEL,
        ..cluster.clone()
    };
    if cluster.feature_level < LEDGER_LEVEL {
        // What the existing authorities have signed is not in the ledger.
        converted.ledger_from = cluster.last_sequence;
    }
    if cluster.feature_level < INDEXED_REVOCATIONS_LEVEL {
        converted.revocations = index_revocations(state)?;
    }
    let none = Writes::new();
    let mut txn = Txn::new(&state, &none, 0, 0).at(cluster.time());
    txn.put_cluster(&converted);
    retire_of_removed(&mut txn)?;
    state.write(txn.finish().0)
}

/// Keeps the revocation of each path that ends last, and returns their number.
fn index_revocations(state: StoredState<'_>) -> Result<u64, StoreError> {
    let mut writes = Writes::new();
    let mut by_path = BTreeMap::new();
    // The keys begin with the end of the revocation.
    for (row, value) in state.rows(&Table::Revocations.key(&[]), usize::MAX)? {
        let revocation: Revocation = decode(Table::Revocations, &value)?;
        if let Some(earlier) = by_path.insert(revocation.path, row) {
            writes.insert(earlier, None);
        }
    }
    for (path, row) in &by_path {
        let key = Table::of(row).map(|(_, key)| key.to_vec());
        writes.insert(Table::RevocationPath.key(path.as_bytes()), key);
    }
    state.write(writes)?;
    Ok(by_path.len() as u64)
}

/// Applies a log entry of any feature level to a converted state. `level` follows the level that the
/// older version had at each log entry; it is `None` until the cluster is founded.
pub(crate) fn apply_entry(
    machine: &mut StateMachine,
    registry: &Registry,
    level: &mut Option<u32>,
    mut entry: LogEntry,
) -> Result<Option<UncertainEntry>, ApplyError> {
    let mut older = None;
    if let EntryPayload::Normal(proposal) = &mut entry.payload {
        match &mut proposal.command {
            // Today's rules refuse these two if they are not needed, which loses nothing.
            Some(Command::Found(found)) => {
                level.get_or_insert(found.feature_level);
                found.feature_level = found.feature_level.max(OLDEST_LEVEL);
            }
            Some(Command::RaiseFeatureLevel(raise)) => *level = level.map(|l| l.max(raise.level)),
            _ => older = level.filter(|level| *level < OLDEST_LEVEL),
        }
    }
    let (Some(older), EntryPayload::Normal(proposal)) = (older, &entry.payload) else {
        return machine.apply_entry(&entry).map(|_| None);
    };
    let was_stricter = had_stricter_rules(registry, proposal, older);
    // Every refusal counts, because a new rule of one command can make any later command fail.
    let refusal = first_refusal(&machine.apply_entry(&entry)?);
    Ok((was_stricter || refusal.is_some()).then(|| UncertainEntry {
        index: entry.log_id.index,
        command: proposal.command.as_ref().map_or("unknown", Command::name),
        actor: proposal.actor.as_ref().map(|actor| actor.id.clone()),
        refusal,
    }))
}

/// Whether the rules of `level` may refuse this proposal although today's rules accept it.
fn had_stricter_rules(registry: &Registry, proposal: &Proposal, level: u32) -> bool {
    let state = registry.read();
    let has_role = proposal.actor.iter().any(|actor| actor.principal.is_some());
    let is_in_department = state.departments().own().is_some();
    let relaxed_at = match &proposal.command {
        Some(Command::AttestAgent(attest) | Command::AttestNewAgent(attest))
            if !attest.token_sha256.is_empty() && state.agent(&attest.path).is_some() =>
        {
            REPEATS_LEVEL
        }
        Some(Command::ClaimLogin(claim))
            if claim.repeats || state.token_login(&claim.serial).is_some() =>
        {
            REPEATS_LEVEL
        }
        Some(Command::Unbind(_)) => UNBIND_INVITED_LEVEL,
        _ if has_role && is_in_department => WIDER_ROLES_LEVEL,
        Some(Command::AppendBundle(_) | Command::SyncUpstream(_)) => LARGE_BUNDLE_LEVEL,
        Some(Command::RevokeInSwarm(_)) => INDEXED_REVOCATIONS_LEVEL,
        _ => return false,
    };
    level < relaxed_at
}

/// The refusal of the command, or of the first refused item of its batch.
fn first_refusal(outcome: &Outcome) -> Option<Refusal> {
    let of_set = outcome.set.iter().flat_map(|set| &set.refused);
    [outcome.refusal()]
        .into_iter()
        .chain(outcome.entries.iter().map(|item| item.refusal()))
        .chain(outcome.federated_bundles.iter().map(|item| item.refusal()))
        .chain(outcome.relationships.iter().map(|item| item.refusal()))
        .chain(outcome.holders())
        .chain(of_set.map(|change| change.result.refusal()))
        .find(|refusal| *refusal != Refusal::None)
}

fn founding_level(entry: &LogEntry) -> Option<u32> {
    match &entry.payload {
        EntryPayload::Normal(Proposal {
            command: Some(Command::Found(found)),
            ..
        }) => Some(found.feature_level),
        _ => None,
    }
}
