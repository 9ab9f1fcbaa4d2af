//! A log entry is applied only when it is synced on the disks of a majority of the voters (Raft
//! §5.3).

use std::collections::BTreeSet;

use chancery_raft_store::codec;
use chancery_raft_store::log::key;
use chancery_raft_store::store::Column;
use openraft::EntryPayload;

use super::{Event, Invariant};
use crate::disk::Columns;
use crate::observer::Facts;

#[derive(Default)]
pub(super) struct Commit;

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
fn direct_successors(disk: &Columns, index: u64, voters: &BTreeSet<u64>) -> Option<BTreeSet<u64>> {
    let mut log = disk
        .rows(Column::Log)
        .filter_map(|(_, bytes)| codec::decode_log_entry(bytes).ok());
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
            let mut successors = facts.disks.values().filter_map(|disk| {
                let log = &disk.content().durable;
                // The next membership begins only after this one is committed.
                let may_follow =
                    committed.membership.is_none() && holds(log, *index, &committed.bytes);
                may_follow.then(|| direct_successors(log, *index, voters))?
            });
            if holders.len() * 2 <= voters.len()
                && !successors.any(|next| holders_among(&next).len() * 2 > next.len())
            {
                return Err(format!(
                    "log entry {index} was applied while only {holders:?} of {voters:?} had it on the disk"
                ));
            }
        }
        Ok(())
    }
}
