//! What a restore keeps of the departments that have a cluster of their own.
//!
//! It admits none of their newer servers. Those could get CA certificates, and the log neither shows which of them a person
//! still has to confirm after a theft, nor that its own end is complete. So the restore only records the cluster, by which
//! the parent knows that the department needs an invitation.

use std::collections::BTreeMap;

use chancery_base::environment::random;
use chancery_raft_store::apply::Withdrawal;
use chancery_raft_store::model::{Allowance, Department};

use super::event::path_in;
use super::{ChangeEvent, LaterChange, Trust};

/// A department that is newer than the restored state.
struct Created {
    /// Of the change that created it.
    position: usize,
    /// Its last change.
    last: ChangeEvent,
}

/// Adds to the withdrawals that each change has by itself.
pub(super) fn select(changes: &mut [LaterChange], trust_domain: &str) {
    let mut created = BTreeMap::<String, Created>::new();
    // By their IDs, with the path of their servers and the position of their last change.
    let mut clusters = BTreeMap::<String, (String, usize)>::new();
    // By the IDs of their agents.
    let mut removed_servers = BTreeMap::<String, usize>::new();
    for position in 0..changes.len() {
        let change = &changes[position];
        if change.trust == Trust::None || change.is_mistake {
            continue;
        }
        let (event, may_lift) = (change.event(), change.trust == Trust::Lifts);
        let is_deleted = event.after.is_null();
        match event.object.as_str() {
            "department" if is_deleted || !may_lift => _ = created.remove(&event.name),
            "department" if event.before.is_null() => {
                created.insert(
                    event.name.clone(),
                    Created {
                        position,
                        last: event,
                    },
                );
            }
            "department" => {
                if let Some(department) = created.get_mut(&event.name) {
                    department.last = event;
                }
            }
            "retired_cluster" => _ = clusters.remove(&event.name),
            "downstream_cluster" if is_deleted => _ = clusters.remove(event.text("cluster_id")),
            "downstream_cluster" => {
                let path = path_in(trust_domain, &event.name).unwrap_or_default();
                if path.starts_with(Department::SERVERS) {
                    clusters.insert(event.text("cluster_id").to_owned(), (path, position));
                }
            }
            "agent"
                if matches!(
                    change.withdrawal.as_deref(),
                    Some(Withdrawal::RemoveServer(_))
                ) =>
            {
                removed_servers.insert(event.name, position);
            }
            // The servers of a cluster count again if the cluster does.
            "agent" if may_lift && event.after["member"]["removed"] == false => {
                if let Some(removal) = removed_servers.remove(&event.name) {
                    changes[removal].withdrawal = None;
                }
            }
            _ => {}
        }
    }
    for (cluster_id, (path, position)) in clusters {
        if let Some(department) = created.remove(&path[Department::SERVERS.len()..]) {
            let creation = &mut changes[department.position];
            if let Some(record) = record(&creation.event(), &department.last, trust_domain) {
                let withdrawal = Withdrawal::RecreateDepartment(Box::new(record));
                creation.withdrawal = Some(Box::new(withdrawal));
            }
        }
        changes[position].withdrawal = Some(Box::new(Withdrawal::NoteCluster { path, cluster_id }));
    }
}

/// The department with its last values, and without servers.
fn record(creation: &ChangeEvent, last: &ChangeEvent, trust_domain: &str) -> Option<Department> {
    let mut department = last.department(last.name.clone());
    match last.after["isolated"] == true {
        true => department.trust_domain = last.text("prefix").strip_prefix("spiffe://")?.to_owned(),
        false => department.prefix = path_in(trust_domain, last.text("prefix"))?,
    }
    if let Some(policy) = &mut department.limits.policy {
        policy.allowance = policy.allowance.take().and_then(Allowance::unless_empty);
    }
    let created_ms = creation.time().micros() / 1_000;
    Some(Department {
        suspended: last.after["suspended"] == true,
        revision: last.number("revision").unsigned_abs(),
        created_at: created_ms / 1_000,
        created_at_millis: u32::try_from(created_ms % 1_000).ok()?,
        page_key: random::<32>().to_vec(),
        ..department
    })
}
