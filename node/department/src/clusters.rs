//! Which of the clusters with one SPIFFE ID counts.

use chancery_raft_store::Directory;
use chancery_raft_store::model::{Child, Department, Succession};

use crate::health::{self, HEALTH};

/// Seconds within which a cluster that has attached sends its first report of health.
const FIRST_HEALTH_WITHIN: i64 = 30;

/// When the cluster last reported its health; `None` if it is silent at `now` (Unix seconds).
pub fn reported_at(directory: &Directory, child: &Child, now: i64) -> Option<i64> {
    let Some(record) = directory
        .departments()
        .health_of(&child.path, &child.cluster_id)
    else {
        return Some(child.last_seen).filter(|at| now < at + FIRST_HEALTH_WITHIN);
    };
    let reports = health::reports(directory, record, now);
    reports
        .first()
        .filter(|own| own.health != HEALTH[3])
        .map(|_| record.received_at)
}

/// What decides whether the cluster that sends this `report` takes over from others.
pub fn succession(
    directory: &Directory,
    report: &Child,
    past_cluster_ids: &[String],
    now: i64,
) -> Succession {
    let last_heard = directory
        .children_of(&report.path)
        .filter(|other| other.is_current() && other.cluster_id != report.cluster_id)
        .filter_map(|other| reported_at(directory, other, now))
        .max();
    let first_seen = directory
        .child(&report.path, &report.cluster_id)
        .map(|own| own.first_seen);
    Succession {
        past_cluster_ids: past_cluster_ids.to_vec(),
        are_others_silent: last_heard.is_none(),
        have_both_reported: last_heard
            .zip(first_seen)
            .is_some_and(|(theirs, own)| theirs > own),
    }
}

/// Whether a department is bound to a cluster. That begins with its first server, a moment before its first report.
pub fn is_bound(directory: &Directory, department: &Department) -> bool {
    directory
        .children_of(&department.server_path())
        .any(Child::is_current)
        || directory
            .enrolled_servers(department)
            .any(|agent| !agent.is_removed_node())
}

/// What to do about a department that has a cluster, but no server that this cluster knows.
pub fn how_to_reconnect(department: &Department) -> String {
    let name = &department.name;
    let consent = match department.is_isolated() {
        true => "",
        false => " -sharedTrustDomain",
    };
    format!(
        "the parent cluster knows no server of department {name}; run `chancery invite department {name}{consent}` in the \
         parent, and paste the invitation into `chancery join` on one of the department's servers"
    )
}

/// Whether the reports of this cluster may change what others rely on.
pub fn counts(directory: &Directory, path: &str, cluster_id: &str) -> bool {
    match directory.child(path, cluster_id) {
        Some(child) => child.is_current(),
        None => !directory
            .children_of(path)
            .any(|other| other.is_of_department() && other.is_current()),
    }
}
