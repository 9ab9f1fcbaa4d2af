//! What goes with a department that is retired.

use std::collections::BTreeSet;

use chancery_department::sight::Sight;
use chancery_department::{clusters, health};
use chancery_inspect::host_names::host_name;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{ChildStanding, Department};
use chancery_telemetry::rfc3339;

use crate::removal::Removal;

/// `DeleteDepartment` removes its servers, roles and keys, so those are only listed. `now` is in Unix seconds.
pub(super) fn plan(directory: &Directory, department: &Department, now: i64) -> Removal {
    let (mut removal, sight, name) = (Removal::default(), Sight::default(), &department.name);
    let servers = directory.enrolled_servers(department);
    removal.list(
        "servers",
        servers.map(|agent| host_name(directory, &sight, &agent.path)),
    );
    let entries = Vec::from_iter(directory.entries_of_department(department));
    let parents = BTreeSet::from_iter(entries.iter().map(|entry| entry.parent_path.as_str()));
    let is_its_host = |agent: &&std::sync::Arc<chancery_raft_store::model::Agent>| {
        agent.department == *name
            || parents.contains(agent.path.as_str())
                && chancery_inspect::host_names::alias_of(directory, &sight, &agent.path)
                    .is_some_and(|alias| department.contains(alias))
    };
    removal.add_hosts(
        directory,
        &sight,
        &Vec::from_iter(directory.agents_after(0).filter(is_its_host)),
    );
    removal.add_invitations(directory, now, |one| {
        one.department == name || matches!(one.kind, "department" | "enrolment") && one.name == name
    });
    removal.add_entries(directory, entries.iter().copied());
    let swarms = directory
        .swarms()
        .all()
        .filter(|swarm| department.contains(&swarm.prefix));
    removal.add_swarms(swarms.map(|swarm| swarm.name.clone()).collect());
    let roles = directory
        .access()
        .bindings()
        .chain(directory.access().invited_roles(now));
    let roles = roles.filter(|role| role.department == *name);
    removal.list(
        "roles",
        roles.map(|role| format!("{} ({})", role.subject, role.role().as_str())),
    );
    let keys = directory.federation().authorities();
    let keys = keys.filter(|key| key.is_published_key() && department.has_server(&key.publisher));
    let bundle = department
        .is_isolated()
        .then(|| format!("the trust bundle of {}", department.trust_domain));
    removal.list(
        "keys",
        keys.map(|key| format!("{:.48}", key.id)).chain(bundle),
    );

    let notes = &mut removal.report.notes;
    let validity = match ca_valid_until(directory, department, now) {
        Some(until) => Some(format!("Its CA stays valid until {}", rfc3339(until))),
        None => may_have_unrecorded_ca(directory, department).then(|| {
            "This cluster was restored or recovered, and has no record of the department's CA. That CA stays valid \
             until it expires"
                .to_owned()
        }),
    };
    notes.extend(validity.map(|validity| {
        format!(
            "{validity}, and whoever has its servers' disks can sign any ID until then. Destroy the disks, or \
             end it sooner with `chancery rotate -compromised -kind x509`."
        )
    }));
    notes.extend(
        (!department.enrolled.is_empty()).then(|| {
            "Switch off its servers, and the hosts that are connected to them.".to_owned()
        }),
    );
    let assigned = directory
        .agents_after(0)
        .filter(|agent| department.claim(agent).is_some())
        .filter(|agent| directory.owner_of(agent) == name && !is_its_host(agent));
    notes.extend(
        chancery_inspect::disruption::list(
            assigned.map(|agent| host_name(directory, &sight, &agent.path)),
        )
        .map(|names| format!("These hosts were only assigned to it, and stay: {names}.")),
    );
    removal
}

/// Whether the department has a cluster that may have a valid CA, and has not reported its suspension.
pub(super) fn may_still_issue(directory: &Directory, department: &Department, now: i64) -> bool {
    let has_ca = match department.is_isolated() {
        // It renews its own root.
        true => clusters::is_bound(directory, department),
        false => {
            ca_valid_until(directory, department, now).is_some()
                || may_have_unrecorded_ca(directory, department)
        }
    };
    // The parent refuses a cluster that another has replaced, so that one can never confirm.
    let records = directory.departments().health().filter(|record| {
        let child = directory.child(&record.path, &record.cluster_id);
        department.has_server(&record.path)
            && directory.downstream_entry(&record.path).is_some()
            && !child.is_some_and(|child| {
                matches!(
                    child.standing(),
                    ChildStanding::Replaced | ChildStanding::Retired
                )
            })
    });
    let reports = Vec::from_iter(
        records.filter_map(|record| health::reports(directory, record, now).into_iter().next()),
    );
    has_ca && (reports.is_empty() || reports.iter().any(|report| !report.suspended))
}

/// Whether the department has a cluster whose CA a restore or a recovery may have left without a record.
fn may_have_unrecorded_ca(directory: &Directory, department: &Department) -> bool {
    directory.cluster().may_lack_downstream_cas()
        && !department.is_isolated()
        && (clusters::is_bound(directory, department) || directory.lacks_servers(department))
}

/// When the last CA expires that this cluster has signed for the department; `None` if none is valid.
fn ca_valid_until(directory: &Directory, department: &Department, now: i64) -> Option<i64> {
    directory
        .downstream_cas()
        .filter(|ca| department.has_server(&ca.caller_path) && directory.is_trusted(ca, now))
        .map(|ca| ca.expires_at)
        .max()
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::command::FEATURE_LEVEL;
    use chancery_raft_store::model::{Child, Cluster, PastEpoch};
    use chancery_raft_store::view::{Table, meta};
    use prost::Message;

    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn put(directory: &mut Directory, table: Table, key: &[u8], row: &impl Message) {
        let row = row.encode_to_vec();
        directory.absorb_row(&table.key(key), Some(&row)).unwrap();
    }

    #[test]
    fn may_still_issue_without_a_recorded_ca_holds_only_after_a_restore() {
        let department = |name: &str| Department {
            name: name.into(),
            prefix: format!("/{name}"),
            ..Department::default()
        };
        let shop = department("shop");
        let child = Child {
            path: shop.server_path(),
            ..Child::default()
        };
        let mut directory = Directory::default();
        let key = format!("{}\0", child.path);
        put(&mut directory, Table::Children, key.as_bytes(), &child);
        assert!(!may_still_issue(&directory, &shop, NOW));

        let restored = Cluster {
            trust_domain: "example.org".into(),
            feature_level: FEATURE_LEVEL,
            past_epochs: vec![PastEpoch::default()],
            ..Cluster::default()
        };
        put(&mut directory, Table::Meta, meta::CLUSTER, &restored);
        assert!(may_still_issue(&directory, &shop, NOW));
        let without_cluster = department("team");
        assert!(!may_still_issue(&directory, &without_cluster, NOW));
    }
}
