//! The changes that a cluster made after a backup, and the [`Withdrawal`]s among them that a restore applies.
//!
//! Only events that a member in the backup has signed are applied. A lift must meet more conditions (`collect`),
//! because a false lock is an outage, but a false lift lets a thief back in.

mod collect;
mod event;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;

use chancery_audit_log::verify::read_admin_log;
use chancery_audit_log::{PublicKey, Timestamp, fingerprint};
use chancery_raft_store::Actor;
use chancery_raft_store::apply::Withdrawal;
use chancery_raft_store::journal::Record;
use chancery_raft_store::model::{BundleAuthority, Cluster, Member};
use serde_json::json;

use self::collect::Collector;
pub use self::event::ChangeEvent;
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
    /// Why events could not be read or verified.
    pub problems: Vec<String>,
}

/// One change after a [`Baseline`].
#[derive(Debug)]
pub struct LaterChange {
    /// Parsed values would need several times the memory.
    json: Box<[u8]>,
    /// Whether it may be applied.
    pub is_verified: bool,
    /// What a restore applies for it.
    pub withdrawal: Option<Box<Withdrawal>>,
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
    /// Reads and merges the admin logs of these audit directories. `derived` are further keys of the baseline's members.
    pub fn read(baseline: Baseline<'_>, derived: Vec<PublicKey>, directories: &[PathBuf]) -> Self {
        let keys: Vec<_> = baseline
            .members
            .iter()
            .flat_map(|member| &member.audit_checkpoints)
            .filter_map(|checkpoint| PublicKey::parse(&checkpoint.key))
            .chain(derived)
            .filter(|key| key.writer.cluster == baseline.cluster.id)
            .collect();
        let mut collector = Collector::new(baseline);
        let mut problems = Vec::new();
        for directory in directories {
            match read_admin_log(directory, &keys, &mut |event| collector.add(event)) {
                Ok(found) => problems.extend(found),
                Err(error) => problems.push(format!("{}: {error}", directory.display())),
            }
        }
        let mut later = collector.finish(problems);
        later.select_withdrawals(baseline.cluster, baseline.bundle_authorities);
        later
    }

    /// What a restore applies, in order.
    pub fn withdrawals(&self) -> impl Iterator<Item = &Withdrawal> {
        self.changes
            .iter()
            .filter_map(|change| change.withdrawal.as_deref())
    }

    fn select_withdrawals(&mut self, cluster: &Cluster, bundle: &[BundleAuthority]) {
        // One key can have several records, for example after its certificate was renewed.
        let mut trusted: BTreeSet<_> = bundle
            .iter()
            .map(|key| (key.id.clone(), fingerprint(&key.der), key.expires_at))
            .collect();
        let mut deleted_departments = BTreeSet::new();
        for change in self.changes.iter_mut().filter(|change| change.is_verified) {
            let event = change.event();
            match event.object.as_str() {
                "bundle_authority" if event.after.is_null() => {
                    trusted.remove(&event.bundle_record());
                }
                "bundle_authority" => {
                    trusted.insert(event.bundle_record());
                }
                // It is another department with the same name.
                "department" if deleted_departments.contains(&event.name) => continue,
                "department" if event.after.is_null() => {
                    deleted_departments.insert(event.name.clone());
                }
                _ => {}
            }
            change.withdrawal = event.withdrawal(&cluster.trust_domain).map(Box::new);
        }
        let trusted_ids: BTreeSet<_> = trusted.iter().map(|(id, ..)| id).collect();
        for change in &mut self.changes {
            change.withdrawal.take_if(|withdrawal| {
                matches!(&**withdrawal, Withdrawal::RemoveFromBundle(key) if trusted_ids.contains(&key.id))
            });
        }
    }
}

impl LaterChange {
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
                "before": change.before,
                "after": change.after,
            });
            later.changes.push(LaterChange {
                json: event.to_string().into_bytes().into(),
                is_verified: true,
                withdrawal: None,
            });
        }
    }
    later.select_withdrawals(cluster, bundle);
    later.withdrawals().cloned().collect()
}

/// Parses `bytes` as the event of a change, for the fuzz target.
pub fn read_as_change(bytes: &[u8]) -> Option<Withdrawal> {
    serde_json::from_slice::<ChangeEvent>(bytes)
        .ok()?
        .withdrawal("example.org")
}
