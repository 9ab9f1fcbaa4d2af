//! A log entry is applied only when it is synced on the disks of a majority of the voters (Raft
//! §5.3).

use std::collections::{BTreeMap, BTreeSet};

use chancery_raft_store::codec;
use chancery_raft_store::log::key;
use chancery_raft_store::store::Column;
use chancery_raft_store::types::{LogEntry, LogId};
use openraft::EntryPayload;

use super::{Event, Invariant};
use crate::disk::Columns;
use crate::observer::Facts;

#[derive(Default)]
pub(super) struct Commit {
    /// The memberships that leaders have sent. A leader uses one before any disk has it.
    sent: BTreeMap<LogId, LogEntry>,
}

impl Commit {
    /// The direct successors of `voters` that the leader of a log entry has sent after it.
    fn sent_successors(&self, bytes: &[u8], voters: &BTreeSet<u64>) -> Option<BTreeSet<u64>> {
        let id = codec::decode_log_entry(bytes).ok()?.log_id;
        let sent = self.sent.values();
        let of_leader = sent.filter(|entry| entry.log_id.leader_id == id.leader_id);
        direct_successors(of_leader.cloned(), id.index, voters)
    }
}

/// Whether a log contains an entry, or contained it before it was purged.
fn holds(disk: &Columns, index: u64, bytes: &[u8]) -> bool {
    let stored = disk.value(Column::Log, &index.to_be_bytes());
    let purged = disk
        .value(Column::Raft, key::PURGED)
        .and_then(|bytes| codec::decode_log_id(bytes).ok());
    stored.is_some_and(|stored| stored == bytes) || purged.is_some_and(|id| id.index >= index)
}

/// The voters that replace `voters` after `index` without a joint membership. They count as soon as they
/// are in the leader's log, which is safe only if all majorities of both overlap (dissertation §4.1).
fn direct_successors(
    mut log: impl Iterator<Item = LogEntry>,
    index: u64,
    voters: &BTreeSet<u64>,
) -> Option<BTreeSet<u64>> {
    let membership = log.find_map(|entry| match entry.payload {
        EntryPayload::Membership(next) if entry.log_id.index > index => Some(next),
        _ => None,
    })?;
    let [next] = membership.get_joint_config().as_slice() else {
        return None;
    };
    let majorities = voters.len() / 2 + 1 + next.len() / 2 + 1;
    (majorities > voters.union(next).count()).then(|| next.clone())
}

impl Invariant for Commit {
    fn name(&self) -> &'static str {
        "what is applied is synced on a majority"
    }

    fn see(&mut self, event: &Event<'_>, facts: &Facts) -> Result<(), String> {
        if let Event::Led { request, .. } = event {
            let memberships = request
                .entries
                .iter()
                .filter_map(|bytes| codec::decode_log_entry(bytes).ok())
                .filter(|entry| matches!(entry.payload, EntryPayload::Membership(_)));
            self.sent
                .extend(memberships.map(|entry| (entry.log_id, entry)));
        }
        let Event::Committed { index, committed } = event else {
            return Ok(());
        };
        // The entry that begins a joint membership needs a majority of both sets. Later entries may
        // be committed by its end, for which only the new voters count.
        let sets = &facts.reference.membership().voters;
        let needed = match committed.membership {
            Some(_) => sets.as_slice(),
            None => sets.last().map(std::slice::from_ref).unwrap_or_default(),
        };
        let holders_among = |voters: &BTreeSet<u64>| -> Vec<u64> {
            voters
                .iter()
                .filter(|voter| {
                    let disk = facts.disks.get(voter).map(|disk| disk.content());
                    let now = disk.as_ref().map(|disk| &disk.durable);
                    // A voter's disk may be replaced after it has acknowledged the log entry.
                    let before = facts.replaced.iter().filter(|(node, _)| node == *voter);
                    let mut disks = now.into_iter().chain(before.map(|(_, synced)| synced));
                    disks.any(|disk| holds(disk, *index, &committed.bytes))
                })
                .copied()
                .collect()
        };
        for voters in needed {
            let holders = holders_among(voters);
            if holders.len() * 2 > voters.len() {
                continue;
            }
            let stored = facts.disks.values().filter_map(|disk| {
                let disk = &disk.content().durable;
                let log = disk
                    .rows(Column::Log)
                    .filter_map(|(_, bytes)| codec::decode_log_entry(bytes).ok());
                holds(disk, *index, &committed.bytes)
                    .then(|| direct_successors(log, *index, voters))?
            });
            let mut successors = stored.chain(self.sent_successors(&committed.bytes, voters));
            // The next membership begins only after this one is committed.
            if committed.membership.is_some()
                || !successors.any(|next| holders_among(&next).len() * 2 > next.len())
            {
                return Err(format!(
                    "log entry {index} was applied while only {holders:?} of {voters:?} had it on the disk"
                ));
            }
        }
        Ok(())
    }
}
