//! Reports about the health of downstream clusters. Each cluster reports itself and those below it.

use std::collections::{BTreeMap, BTreeSet};

use chancery_api::chancery::cluster::v1::{
    ClusterReport, Condition, ReportedMember, StatusResponse,
};
use chancery_api::chancery::department::v1::AttachRequest;
use chancery_conditions::catalogue::authorities::PARENT_LOCKED_OUT;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Child, ChildHealth, Invited, Rotations};
use prost::Message as _;

use crate::locks;

/// Most clusters in one report.
const CLUSTERS_MAX: usize = 256;
/// Bytes of a report after which further clusters are left out.
const BYTES_MAX: usize = 128 << 10;
const CONDITIONS_MAX: usize = 8;
const PEOPLE_MAX: usize = 1_000;
const MEMBERS_MAX: usize = 16;
const ROOTS_MAX: usize = 256;
/// Longest name, and longest cause of a condition.
const NAME_CHARS_MAX: usize = 255;
const CAUSE_CHARS_MAX: usize = 300;
/// Seconds after which a report says nothing about the present.
const UNKNOWN_AFTER: i64 = 180;
/// The values of `health`, from good to bad.
pub const HEALTH: [&str; 4] = ["healthy", "warning", "critical", "unknown"];

/// This cluster's report for its parent: itself, then the clusters below it. `now` is in Unix seconds.
pub fn own(
    directory: &Directory,
    status: StatusResponse,
    name: &str,
    bundle_sync_seconds: u32,
    now: i64,
) -> Vec<ClusterReport> {
    let mut conditions = status.conditions;
    // Only the first ones are sent, and the parent must learn of members that it has to admit.
    conditions.sort_by_key(|c| (c.severity != "critical", c.name != PARENT_LOCKED_OUT.name));
    let ready = status
        .members
        .iter()
        .filter(|m| m.reachable && m.not_ready.is_empty());
    let ready = ready.count();
    let health = match conditions.first() {
        _ if ready == 0 => HEALTH[2],
        Some(worst) => &worst.severity,
        None if ready < status.members.len() => HEALTH[1],
        None => HEALTH[0],
    };
    let active = status.authorities.iter().filter(|a| a.status == "active");
    let own = ClusterReport {
        outage_budget_seconds: Some(status.outage_budget_seconds),
        next_expiry: active.map(|a| a.expires_at).min().unwrap_or(0),
        name: name.to_owned(),
        trust_domain: status.trust_domain,
        health: health.to_owned(),
        nodes: u32::try_from(status.members.len()).unwrap_or(u32::MAX),
        ready_nodes: u32::try_from(ready).unwrap_or(u32::MAX),
        entries: directory.written_entry_count() as u64,
        agents: directory.host_count() as u64,
        conditions,
        suspended: directory
            .departments()
            .own()
            .is_some_and(|own| own.suspended),
        cluster_id: status.cluster_id,
        invited_people: invited_people(directory, now),
        shut_out_node_ids: match directory.rotations().is_theft_unresolved() {
            true => Vec::new(),
            false => directory.rotations().reported_by_parent(),
        },
        bundle_sync_seconds,
        locks_digest: locks::digest_of(&locks::recorded(directory)),
        members: directory
            .members()
            .map(|member| ReportedMember {
                id: member.node_id.to_string(),
                address: member.api_address.clone(),
                key_sha256: hex::encode(&member.spki_sha256),
                joined_through: member.joined_through,
            })
            .collect(),
        ..ClusterReport::default()
    };
    let mut below = all(directory, now);
    for report in below.iter_mut().filter(|r| r.parent_cluster_id.is_empty()) {
        report.parent_cluster_id.clone_from(&own.cluster_id);
        report.members.clear();
    }
    bounded([own].into_iter().chain(below))
}

/// What a report has of a person's name, subject or invitation: the same for all of them.
pub fn person_digest(name: &str) -> u32 {
    let bare = name
        .rsplit([':', '/'])
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bare.as_bytes());
    u32::from_be_bytes(digest.as_ref().first_chunk().copied().unwrap_or_default())
}

fn invited_people(directory: &Directory, now: i64) -> Vec<u32> {
    let signed_in = directory
        .access()
        .invited_roles(now)
        .map(|role| &role.subject);
    let invited = directory
        .invitations()
        .filter(|one| one.kind() == Invited::Admin && one.uses_left() > 0 && now <= one.expires_at)
        .map(|one| &one.name);
    Vec::from_iter(BTreeSet::from_iter(
        signed_in.chain(invited).map(|name| person_digest(name)),
    ))
}

/// The record of what the downstream cluster with this path reported; `None` without a cluster ID.
pub fn record(path: &str, reports: Vec<ClusterReport>) -> Option<ChildHealth> {
    let mut clusters = bounded(reports);
    let (first, below) = clusters.split_first_mut()?;
    (first.parent_cluster_id, first.age_seconds) = (String::new(), 0);
    // The other reports need a parent among these, or they would look attached elsewhere.
    if first.cluster_id.is_empty() {
        return None;
    }
    let own: BTreeSet<_> = below
        .iter()
        .map(|r| r.cluster_id.clone())
        .filter(|id| !id.is_empty())
        .collect();
    for report in below
        .iter_mut()
        .filter(|r| !own.contains(&r.parent_cluster_id))
    {
        report.parent_cluster_id.clone_from(&first.cluster_id);
    }
    Some(ChildHealth {
        path: path.to_owned(),
        cluster_id: first.cluster_id.clone(),
        received_at: 0,
        reports: AttachRequest {
            clusters,
            ..AttachRequest::default()
        }
        .encode_to_vec(),
    })
}

/// The record that shows a cluster and those below it as `unknown`; `None` if `health` already does.
pub fn as_unknown(health: &ChildHealth, now: i64) -> Option<ChildHealth> {
    let mut request = AttachRequest::decode(health.reports.as_slice()).ok()?;
    if request.clusters.iter().all(|r| r.health == HEALTH[3]) {
        return None;
    }
    let age = now.saturating_sub(health.received_at).max(0);
    for report in &mut request.clusters {
        report.health = HEALTH[3].to_owned();
        report.age_seconds = report.age_seconds.saturating_add(age);
    }
    Some(ChildHealth {
        reports: request.encode_to_vec(),
        ..health.clone()
    })
}

/// The reports of a record at the Unix second `now`.
pub fn reports(directory: &Directory, health: &ChildHealth, now: i64) -> Vec<ClusterReport> {
    own_reports(directory, &first_attached(directory), health, now)
}

/// By cluster ID, the record of the caller that attached with it first.
fn first_attached(directory: &Directory) -> BTreeMap<&str, &Child> {
    let mut children: Vec<_> = directory
        .children()
        .filter(|child| directory.downstream_entry(&child.path).is_some())
        .collect();
    children.sort_by_key(|child| std::cmp::Reverse(child.first_seen));
    children
        .into_iter()
        .map(|child| (child.cluster_id.as_str(), &**child))
        .collect()
}

/// A caller can report anything. So this leaves out the IDs of other departments' clusters, and marks the
/// names of other departments.
fn own_reports(
    directory: &Directory,
    attached: &BTreeMap<&str, &Child>,
    health: &ChildHealth,
    now: i64,
) -> Vec<ClusterReport> {
    let department = |path: &str| {
        directory
            .departments()
            .of_server(path)
            .map(|d| d.name.as_str())
    };
    let own = department(&health.path);
    if attached
        .get(&*health.cluster_id)
        .is_some_and(|first| department(&first.path).is_some_and(|d| Some(d) != own))
    {
        return Vec::new();
    }
    let request = AttachRequest::decode(health.reports.as_slice());
    let mut reports = request.unwrap_or_default().clusters;
    let age = now.saturating_sub(health.received_at).max(0);
    reports.retain(|r| r.parent_cluster_id.is_empty() || !attached.contains_key(&*r.cluster_id));
    for report in &mut reports {
        for name in [&mut report.name, &mut report.department] {
            if own != Some(name.as_str()) && directory.departments().get(name).is_some() {
                *name = format!("{}/{name}", own.unwrap_or(&health.path));
            }
        }
        report.age_seconds = report.age_seconds.saturating_add(age);
        if age > UNKNOWN_AFTER {
            report.health = HEALTH[3].to_owned();
        }
    }
    if let Some(first) = reports.first_mut() {
        first.department = own.unwrap_or_default().to_owned();
    }
    reports
}

/// The reports about all clusters below this one, on all levels. Without those that have lost their entry, or do not
/// count.
pub fn all(directory: &Directory, now: i64) -> Vec<ClusterReport> {
    let records = directory.departments().health();
    let records = records.filter(|health| directory.downstream_entry(&health.path).is_some());
    let attached = first_attached(directory);
    records
        .filter(|health| {
            directory
                .child(&health.path, &health.cluster_id)
                .is_none_or(|child| child.is_current())
        })
        .flat_map(|health| own_reports(directory, &attached, health, now))
        .collect()
}

/// Of several reports about one cluster, the metrics show the one with the highest precedence.
///
/// A caller can report any cluster ID, and must not hide that cluster's failure.
pub(crate) fn precedence(report: &ClusterReport) -> [bool; 4] {
    let [healthy, warning, critical, _] = HEALTH.map(|known| known == report.health);
    // This cluster sets the department of a direct report, so another department cannot forge one.
    let is_direct = report.parent_cluster_id.is_empty();
    // `healthy` wins over `unknown`: a cluster that changes its SPIFFE ID leaves a stale record.
    [critical, warning, is_direct, healthy]
}

/// Whether reports differ in more than counts and wording.
pub fn differ_in_health(one: &[ClusterReport], other: &[ClusterReport]) -> bool {
    let gist = |report: &ClusterReport| {
        let conditions = report
            .conditions
            .iter()
            .map(|c| (c.name.clone(), c.subject.clone()));
        let conditions: Vec<_> = conditions.collect();
        (
            report.cluster_id.clone(),
            report.health.clone(),
            report.nodes,
            report.ready_nodes,
            report.suspended,
            report.locks_digest,
            report.members.clone(),
            report.invited_people.clone(),
            report.shut_out_node_ids.clone(),
            (report.proxy_seconds, report.proxy_root_ids.clone()),
            conditions,
        )
    };
    !one.iter().map(gist).eq(other.iter().map(gist))
}

/// Whether they differ in their counts.
pub fn differ_in_counts(one: &[ClusterReport], other: &[ClusterReport]) -> bool {
    let counts = |report: &ClusterReport| (report.entries, report.agents);
    !one.iter().map(counts).eq(other.iter().map(counts))
}

/// As many reports as fit, with short texts that have no control characters.
fn bounded(reports: impl IntoIterator<Item = ClusterReport>) -> Vec<ClusterReport> {
    let cut = |text: &str, chars| -> String {
        text.chars()
            .filter(|c| !c.is_control())
            .take(chars)
            .collect()
    };
    let name = |text: &str| cut(text, NAME_CHARS_MAX);
    let condition = |condition: &Condition| Condition {
        name: name(&condition.name),
        severity: name(&condition.severity),
        subject: name(&condition.subject),
        cause: cut(&condition.cause, CAUSE_CHARS_MAX),
        ..Condition::default()
    };
    let one = |report: ClusterReport| ClusterReport {
        cluster_id: name(&report.cluster_id),
        parent_cluster_id: name(&report.parent_cluster_id),
        name: name(&report.name),
        department: name(&report.department),
        trust_domain: name(&report.trust_domain),
        health: HEALTH
            .into_iter()
            .find(|known| *known == report.health)
            .unwrap_or(HEALTH[3])
            .to_owned(),
        conditions: report
            .conditions
            .iter()
            .take(CONDITIONS_MAX)
            .map(condition)
            .collect(),
        members: report
            .members
            .iter()
            .take(MEMBERS_MAX)
            .map(|member| ReportedMember {
                id: name(&member.id),
                address: name(&member.address),
                key_sha256: name(&member.key_sha256),
                joined_through: member.joined_through,
            })
            .collect(),
        invited_people: report
            .invited_people
            .iter()
            .copied()
            .take(PEOPLE_MAX)
            .collect(),
        shut_out_node_ids: report
            .shut_out_node_ids
            .iter()
            .copied()
            .take(Rotations::STOLEN_MAX)
            .collect(),
        // A part of the list would confirm that the proxies have dropped the other roots.
        proxy_root_ids: match report.proxy_root_ids.len() <= ROOTS_MAX {
            true => report.proxy_root_ids.iter().map(|id| name(id)).collect(),
            false => Vec::new(),
        },
        ..report
    };
    let mut bytes = 0;
    let reports = reports.into_iter().take(CLUSTERS_MAX).map(one);
    let fits = |report: &ClusterReport| {
        bytes += report.encoded_len();
        bytes <= BYTES_MAX
    };
    reports.take_while(fits).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn precedence_prefers_failures_then_direct_reports() {
        let rising = [
            ("sibling", "healthy"),
            ("", "unknown"),
            ("", "healthy"),
            ("parent", "warning"),
            ("parent", "critical"),
            ("", "critical"),
        ];
        let rising = rising.map(|(parent, health)| ClusterReport {
            parent_cluster_id: parent.into(),
            health: health.into(),
            ..ClusterReport::default()
        });
        assert!(rising.is_sorted_by(|a, b| precedence(a) < precedence(b)));
    }

    #[test]
    fn record_without_cluster_id_is_none() {
        assert!(record("/a", vec![ClusterReport::default(); 2]).is_none());
    }

    #[test]
    fn record_huge_report_is_bounded_and_becomes_unknown() {
        let condition = Condition {
            cause: "\u{1b}x".repeat(10_000),
            ..Condition::default()
        };
        let report = ClusterReport {
            cluster_id: "a".into(),
            health: "healthy".into(),
            conditions: vec![condition; 20],
            ..ClusterReport::default()
        };
        let health = record("/a", vec![report; 300]).unwrap();
        assert!(health.reports.len() < BYTES_MAX + 1_024);
        let at = |now| reports(&Directory::default(), &health, now);
        assert_eq!(
            at(UNKNOWN_AFTER)[0].conditions[0].cause,
            "x".repeat(CAUSE_CHARS_MAX)
        );
        assert_eq!(at(UNKNOWN_AFTER)[1].parent_cluster_id, "a");
        assert_eq!(at(UNKNOWN_AFTER)[0].health, "healthy");
        assert!(at(UNKNOWN_AFTER + 1).iter().all(|r| r.health == "unknown"));
    }

    #[test]
    fn reports_in_the_name_of_a_sibling_are_dropped_or_marked() {
        use chancery_raft_store::model::Department;
        use chancery_raft_store::view::Table;

        let mut directory = Directory::default();
        for name in ["a", "b"] {
            let department = Department {
                name: name.into(),
                prefix: format!("/{name}"),
                ..Department::default()
            };
            directory
                .absorb_row(
                    &Table::Departments.key(name.as_bytes()),
                    Some(&department.encode_to_vec()),
                )
                .unwrap();
        }
        let sibling = Child {
            path: "/b/server".into(),
            ..Child::default()
        };
        let shown = |ids: &[&str]| -> Vec<String> {
            let forged = |id: &&str| ClusterReport {
                cluster_id: (*id).into(),
                parent_cluster_id: "of-b".into(),
                department: "b".into(),
                ..ClusterReport::default()
            };
            let health = record("/a/server", ids.iter().map(forged).collect()).unwrap();
            let reports = own_reports(&directory, &[("of-b", &sibling)].into(), &health, 0);
            reports
                .into_iter()
                .map(|report| report.department)
                .collect()
        };
        assert_eq!(shown(&["of-b", "other"]), [""; 0]);
        assert_eq!(shown(&["of-a", "of-b", "other"]), ["a", "a/b"]);
    }
}
