//! Detects a cluster that cannot elect a leader any more after a disk was lost.
//!
//! In Raft any server may become a candidate, even if it is not in the newest membership of its own
//! log (dissertation §4.2.2). openraft allows only voters of that membership. So if a leader is
//! lost permanently during a change of voters, and only learners received the last part of its log,
//! there may be no node that can win: the possible candidates lack log entries that their voters
//! have. `chancery cluster recover` on the node with the newest log solves this. It loses no
//! acknowledged write, because the leader's log had them all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_raft_store::codec;
use chancery_raft_store::log::key;
use chancery_raft_store::store::{Column, StoreError};
use chancery_raft_store::types::LogId;
use chancery_raft_store::view::{Table, meta};
use openraft::EntryPayload;
use tokio::time::sleep;

use crate::disk::Columns;
use crate::observer::state_column;
use crate::world::{Stuck, World};

/// Time for pending messages to arrive, and for an election.
const SETTLED_WITHIN: Duration = Duration::from_secs(5);

/// What determines a node's chance in an election.
#[derive(Clone, Debug)]
pub struct Ballot {
    /// Its newest log entry.
    pub last: Option<LogId>,
    /// Sets of voters in the newest membership of its log, committed or not.
    pub voters: Vec<BTreeSet<u64>>,
}

impl Ballot {
    /// Reads it from a node's disk.
    ///
    /// # Errors
    /// A row cannot be decoded.
    pub fn read(disk: &Columns) -> Result<Self, StoreError> {
        let mut voters = None;
        let mut last = None;
        for (_, bytes) in disk.rows(Column::Log) {
            let entry = codec::decode_log_entry(bytes)?;
            last = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = &entry.payload {
                voters = Some(membership.get_joint_config().clone());
            }
        }
        let state = |name| disk.value(state_column(disk), &Table::Meta.key(name));
        let applied = state(meta::APPLIED).map(|bytes| codec::decode_log_id(bytes));
        let purged = disk.value(Column::Raft, key::PURGED);
        let purged = purged.map(|bytes| codec::decode_log_id(bytes));
        for id in [applied, purged].into_iter().flatten() {
            last = last.max(Some(id?));
        }
        let stored = state(meta::MEMBERSHIP).map(|bytes| codec::decode_membership(bytes));
        let voters = match (voters, stored) {
            (Some(voters), _) => voters,
            (None, Some(stored)) => stored?.membership().get_joint_config().clone(),
            (None, None) => Vec::new(),
        };
        Ok(Self { last, voters })
    }
}

/// Nodes that could win an election: voters of their own newest membership whose log is not older
/// than that of a majority of each set.
pub fn electable(ballots: &BTreeMap<u64, Ballot>) -> Vec<u64> {
    let wins = |id: &u64, own: &Ballot| {
        let grants = |voter: &u64| ballots.get(voter).is_some_and(|b| b.last <= own.last);
        own.voters.iter().any(|set| set.contains(id))
            && own.voters.iter().all(|set| {
                let votes = set.iter().filter(|voter| grants(voter)).count();
                votes * 2 > set.len()
            })
    };
    let candidates = ballots.iter().filter(|(id, own)| wins(id, own));
    candidates.map(|(id, _)| *id).collect()
}

fn ballots(world: &World) -> Result<BTreeMap<u64, Ballot>, Stuck> {
    let machines = world.machines();
    let running = machines.values().filter(|m| m.running().is_some());
    running
        .map(|machine| {
            let ballot = Ballot::read(&machine.disk.content().visible);
            let ballot = ballot.map_err(|e| Stuck(format!("disk of {}: {e}", machine.id)))?;
            Ok((machine.id, ballot))
        })
        .collect()
}

/// Waits until a cluster without faults is quiet. Returns the node with the newest log if no node
/// can be elected.
///
/// # Errors
/// No node can be elected although no disk is lost, or an invariant was violated.
pub async fn survivor(world: &World) -> Result<Option<u64>, Stuck> {
    let until = world.executor().now() + SETTLED_WITHIN;
    loop {
        if let Some(violation) = world.observer().violation() {
            return Err(Stuck(violation));
        }
        let ballots = ballots(world)?;
        if !electable(&ballots).is_empty() {
            return Ok(None);
        }
        if world.executor().now() >= until {
            let machines = world.machines();
            let lost = machines.values().any(|m| m.disk.is_damaged() || m.behind);
            drop(machines);
            if !lost {
                return Err(Stuck(format!("nobody can be elected: {ballots:?}")));
            }
            let newest = ballots.iter().max_by_key(|(_, ballot)| ballot.last);
            return Ok(newest.map(|(id, _)| *id));
        }
        sleep(Duration::from_millis(100)).await;
    }
}
