//! The store of a node that is not running: what it contains, and a copy of its state to which its whole
//! log is applied.

use std::io;
use std::sync::Arc;

use crate::log::stored_entries;
use crate::machine::transfer::{Filler, current_column, for_each_row, load};
use crate::machine::{Registry, StateMachine, stored_cluster};
use crate::migrate::UncertainEntry;
use crate::model::{Authority, AuthorityKind, BundleAuthority, Cluster, Member};
use crate::snapshot::{Header, SnapshotFile, Snapshots};
use crate::store::{Column, Store, StoreError};
use crate::view::{Table, meta};
use crate::{codec, migrate};

/// Contents of the store of a node that lost its quorum.
#[derive(Clone, Debug)]
pub struct StoreSummary {
    /// The cluster at `applied`.
    pub cluster: Cluster,
    /// Members at `applied`.
    pub members: Vec<Member>,
    /// Its own authorities at `applied`.
    pub authorities: Vec<Authority>,
    /// The rest of its trust bundle at `applied`.
    pub bundle_authorities: Vec<BundleAuthority>,
    /// Last applied log entry.
    pub applied: u64,
    /// Last log entry on disk. Those after `applied` may or may not have been acknowledged.
    pub last: u64,
}

/// Reads the store of a node that is not running.
///
/// # Errors
/// A store that cannot be read, or that never had a cluster.
pub fn survivor(store: &dyn Store, snapshots: &Snapshots) -> Result<StoreSummary, StoreError> {
    let (directory, applied) = match newer_snapshot(store, snapshots)? {
        Some((file, index)) => {
            let mut directory = crate::Directory::default();
            file.read(|_, rows| directory.absorb(&rows))?;
            (directory, index)
        }
        None => {
            let (directory, applied, _) = load(store, current_column(store)?)?;
            (directory, applied.map_or(0, |id| id.index))
        }
    };
    let cluster = directory.cluster().clone();
    if !cluster.is_founded() {
        return Err(StoreError::corrupt(
            "the store holds no cluster: the command that founds it was never applied here",
        ));
    }
    let last = store.last(Column::Log)?;
    let last = last
        .map(|(_, bytes)| codec::decode_log_entry(&bytes))
        .transpose()?
        .map_or(applied, |entry| entry.log_id.index.max(applied));
    Ok(StoreSummary {
        cluster,
        members: directory.members().map(|m| (**m).clone()).collect(),
        authorities: AuthorityKind::ALL
            .into_iter()
            .flat_map(|kind| directory.authorities_of(kind))
            .map(|a| (**a).clone())
            .collect(),
        bundle_authorities: directory
            .federation()
            .authorities()
            .map(|a| (**a).clone())
            .collect(),
        applied,
        last,
    })
}

/// The newest snapshot, if it is ahead of the tables. That happens if the node crashes between
/// receiving and installing it.
pub(crate) fn newer_snapshot(
    store: &dyn Store,
    snapshots: &Snapshots,
) -> Result<Option<(SnapshotFile, u64)>, StoreError> {
    let column = current_column(store)?;
    let applied = store.get(column, &Table::Meta.key(meta::APPLIED))?;
    let applied = applied.map(|b| codec::decode_log_id(&b)).transpose()?;
    let current = snapshots
        .current()
        .map_err(|e| StoreError::corrupt(format!("snapshot directory: {e}")))?;
    let Some(file) = current else {
        return Ok(None);
    };
    let header: Header = file.check()?;
    if header.applied.is_empty() {
        return Ok(None);
    }
    let position = codec::decode_log_id(&header.applied)?;
    Ok((Some(position) > applied).then_some((file, position.index)))
}

/// Copies the state of `from`, which is not changed, into the new store `into`, and applies all
/// later log entries of `from` there, committed or not: some of them may have been acknowledged. An
/// older state is [migrated](migrate) first.
///
/// # Errors
/// A store that cannot be read or written; a log with a hole.
pub fn replay(
    from: &dyn Store,
    from_snapshots: &Snapshots,
    into: &Arc<dyn Store>,
    into_snapshots: &Snapshots,
) -> Result<Vec<UncertainEntry>, io::Error> {
    Replay::copy(from, from_snapshots, into, into_snapshots)?.apply_log(from)
}

/// The copy of a state, before the rest of the log is applied.
pub(crate) struct Replay {
    pub(crate) machine: StateMachine,
    registry: Registry,
    /// Feature level of the original; `None` if its cluster is not founded yet.
    pub(crate) level: Option<u32>,
}

impl Replay {
    pub(crate) fn copy(
        from: &dyn Store,
        from_snapshots: &Snapshots,
        into: &Arc<dyn Store>,
        into_snapshots: &Snapshots,
    ) -> Result<Self, StoreError> {
        let mut copy = Filler::new(&**into, current_column(&**into)?);
        match newer_snapshot(from, from_snapshots)? {
            Some((file, _)) => drop(file.read(|_, rows| copy.put_all(rows))?),
            None => for_each_row(from, current_column(from)?, &mut |key, value| {
                copy.put(key, value)
            })?,
        }
        copy.finish()?;
        let cluster = stored_cluster(&**into)?;
        migrate::convert_state(&**into)?;
        let (machine, registry) = StateMachine::open(Arc::clone(into), into_snapshots.clone())?;
        Ok(Self {
            machine,
            registry,
            level: cluster.is_founded().then_some(cluster.feature_level),
        })
    }

    pub(crate) fn apply_log(mut self, from: &dyn Store) -> Result<Vec<UncertainEntry>, io::Error> {
        let mut uncertain = Vec::new();
        for entry in stored_entries(from, self.machine.next_index()) {
            let applied =
                migrate::apply_entry(&mut self.machine, &self.registry, &mut self.level, entry?);
            uncertain.extend(applied.map_err(io::Error::other)?);
        }
        Ok(uncertain)
    }
}
