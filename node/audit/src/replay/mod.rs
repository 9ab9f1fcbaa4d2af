//! The changes that a cluster made after a backup, and the [`Withdrawal`]s among them that a restore applies.
//!
//! Only events that a member in the backup has signed are applied, and those of its `successors` on this machine. An
//! event that gives access back must meet more conditions (`collect`), because a false lock is an outage, but a false
//! lift lets a thief back in. Whatever may hide a withdrawal is reported, so that the caller can refuse.

mod bounds;
mod collect;
mod departments;
mod event;
mod net;
mod successors;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;

use chancery_audit_log::verify::read_admin_log;
use chancery_audit_log::{PublicKey, Timestamp};
use chancery_raft_store::Actor;
use chancery_raft_store::apply::Withdrawal;
use chancery_raft_store::journal::Record;
use chancery_raft_store::model::{BundleAuthority, Cluster, Member};
use serde_json::json;

use self::collect::Collector;
pub use self::event::ChangeEvent;
pub use self::net::Mistake;
use self::successors::Successors;
use crate::changes::describe::Describer;

/// The state that a restore or a recovery begins with.
#[derive(Clone, Copy)]
pub struct Baseline<'a> {
    /// Its cluster.
    pub cluster: &'a Cluster,
    /// Their checkpoints have the keys that verify events.
    pub members: &'a [Member],
    /// The keys of others in its trust bundle.
    pub bundle_authorities: &'a [BundleAuthority],
    /// It has all changes up to this log index.
    pub applied: u64,
    /// It may have those up to this one, because a recovery also applies uncommitted log entries.
    pub last: u64,
    /// When it was current, in Unix milliseconds.
    pub at_ms: i64,
}

/// What audit logs say about the time after a [`Baseline`].
#[derive(Debug, Default)]
pub struct LaterChanges {
    /// In the order of the Raft log.
    pub changes: Vec<LaterChange>,
    /// The periods for which there is no verified log. The last one has no end.
    pub gaps: Vec<Period>,
    /// The directories with a log of the baseline's cluster that begins before the baseline and ends after it, each
    /// with that end. Any other log cannot show that nothing was withdrawn.
    pub continuing: Vec<(PathBuf, Timestamp)>,
    /// Why events could not be read or verified, unless that is in `unread`.
    pub problems: Vec<String>,
    /// What could not be read, although it may have withdrawals.
    pub unread: Vec<String>,
    /// The IDs of the recovery keys that a server has replaced by another.
    pub replaced_recovery_keys: BTreeSet<String>,
}

/// One change after a [`Baseline`].
#[derive(Debug)]
pub struct LaterChange {
    /// Parsed values would need several times the memory.
    json: Box<[u8]>,
    /// Its position in the Raft log.
    pub log_index: u64,
    trust: Trust,
    /// It may have taken access away, but no known key has signed it.
    is_unsigned_withdrawal: bool,
    /// The operator wants it undone.
    pub is_mistake: bool,
    /// What a restore applies for it.
    pub withdrawal: Option<Box<Withdrawal>>,
}

/// What a change may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    None,
    Withdraws,
    /// It may also give access back.
    Lifts,
}

/// The time between two known changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// Its start.
    pub from: Timestamp,
    /// `None` if it lasts until the restore.
    pub to: Option<Timestamp>,
}

impl LaterChanges {
    /// Reads and merges the admin logs of these audit directories. `derived` are further keys of the baseline's members,
    /// and those of the nodes of other clusters that ran on this machine.
    pub fn read(
        baseline: Baseline<'_>,
        derived: Vec<PublicKey>,
        directories: &[PathBuf],
        mistake: &Mistake,
    ) -> Self {
        let mut keys: Vec<_> = baseline
            .members
            .iter()
            .flat_map(|member| &member.audit_checkpoints)
            .filter_map(|checkpoint| PublicKey::parse(&checkpoint.key))
            .filter(|key| key.writer.cluster == baseline.cluster.id)
            .chain(derived)
            .collect();
        let successors = Successors::find(baseline.cluster, &keys, directories);
        keys.retain(|key| {
            key.writer.cluster == baseline.cluster.id
                || successors.real.contains(&key.writer.cluster)
        });
        let mut collector = Collector::new(baseline);
        let (mut problems, mut unread) = (Vec::new(), Vec::new());
        let saved_at = Timestamp::from_millis(baseline.at_ms);
        let mut continuing = Vec::new();
        for directory in directories {
            let read = read_admin_log(directory, &keys, &mut |event| {
                if !successors.drills.contains(&event.writer.cluster) {
                    collector.add(event);
                }
            });
            let logged = collector.take_logged();
            if let Some(period) = logged.filter(|period| period.contains(&saved_at)) {
                continuing.push((directory.clone(), *period.end()));
            }
            match read {
                Ok(found) => {
                    for damage in found {
                        match damage.ended.is_some_and(|ended| ended < saved_at) {
                            true => problems.push(damage.text),
                            false => unread.push(damage.text),
                        }
                    }
                }
                Err(error) => unread.push(format!("{}: {error}", directory.display())),
            }
        }
        let mut later = collector.finish(continuing, problems, unread);
        net::select(
            &mut later.changes,
            &baseline.cluster.trust_domain,
            baseline.bundle_authorities,
            mistake,
        );
        later
    }

    /// The changes that may have taken access away, and that are not applied only because no known key has signed them.
    pub fn unverified_withdrawals(&self) -> impl Iterator<Item = &LaterChange> {
        self.changes
            .iter()
            .filter(|change| change.is_unsigned_withdrawal && !change.is_mistake)
    }

    /// What a restore applies, in order.
    pub fn withdrawals(&self) -> impl Iterator<Item = &Withdrawal> {
        self.changes
            .iter()
            .filter_map(|change| change.withdrawal.as_deref())
    }
}

impl LaterChange {
    /// Whether it may be applied.
    pub fn is_verified(&self) -> bool {
        self.trust != Trust::None
    }

    /// Parses its event.
    pub fn event(&self) -> ChangeEvent {
        serde_json::from_slice(&self.json).unwrap_or_default()
    }
}

/// What a restore applies if a verified log has the events of these records. For tests that have no files.
pub fn withdrawals_of(
    cluster: &Cluster,
    bundle: &[BundleAuthority],
    records: &[Record],
) -> Vec<Withdrawal> {
    let describer = Describer::new(&cluster.trust_domain);
    let mut later = LaterChanges::default();
    for record in records {
        for change in record
            .rows
            .iter()
            .filter_map(|row| describer.change(&record.command, row))
        {
            let event = json!({
                "object": change.object,
                "name": change.name,
                "actor": record.actor.as_ref().map_or(Actor::AUTOMATIC, |actor| actor.id.as_str()),
                "command": record.command,
                "committed_at": Timestamp::from_millis(record.time_ms).to_string(),
                "before": change.before,
                "after": change.after,
            });
            later.changes.push(LaterChange {
                json: event.to_string().into_bytes().into(),
                log_index: record.log_index,
                trust: Trust::Lifts,
                is_unsigned_withdrawal: false,
                is_mistake: false,
                withdrawal: None,
            });
        }
    }
    net::select(
        &mut later.changes,
        &cluster.trust_domain,
        bundle,
        &Mistake::default(),
    );
    later.withdrawals().cloned().collect()
}

/// Parses `bytes` as the event of a change, for the fuzz target.
pub fn read_as_change(bytes: &[u8]) -> Option<Withdrawal> {
    serde_json::from_slice::<ChangeEvent>(bytes)
        .ok()?
        .withdrawal("example.org")
}
