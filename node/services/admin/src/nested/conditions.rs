//! Conditions of downstream clusters.
//!
//! The record of a cluster names the node that it is attached to. That node reports within seconds
//! that the stream has ended. If that node is down too, the leader reports the missing contact.

use chancery_conditions::catalogue::server::DEPARTMENT_CLUSTER_CONTESTED;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_base::release::Release;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::authorities::{
    DOWNSTREAM_DETACHED, DOWNSTREAM_KEY_LIMIT_NEAR, DOWNSTREAM_TOO_OLD,
};
use chancery_department::health;
use chancery_department::roots::lacks_root;
use chancery_raft_store::model::{BundleBounds, Child, ChildHealth, ChildStanding};
use chancery_raft_store::{Actor, Command, Directory};
use chancery_telemetry::rfc3339;

use super::ChildClusters;
use super::child_report::CONTACT_INTERVAL;

const INTERVAL: Duration = Duration::from_millis(500);
/// The same without downstream clusters.
const INTERVAL_ALONE: Duration = Duration::from_secs(1);
/// Time for a downstream cluster to elect a leader and attach again.
const REATTACH: Duration = Duration::from_secs(4);
/// Time for downstream clusters to notice that this node has started.
const STARTING: Duration = Duration::from_secs(30);
/// Seconds without a recorded contact after which a cluster is attached to no node.
const SILENT_AFTER: i64 = CONTACT_INTERVAL + 60;

/// Seconds within which this node notices that the predecessor of a restored cluster has gone.
const SUCCESSOR_WAITS: i64 = 20;

/// Keeps the conditions current, and records the health of a detached cluster as unknown. Never returns.
pub(super) async fn report(state: StateHandle, clusters: ChildClusters) {
    let consensus = state.consensus();
    let started = consensus.clock().boottime();
    let started_at = consensus.clock().now_unix_ms().div_euclid(1000);
    let mut since: BTreeMap<String, Duration> = BTreeMap::new();
    loop {
        let is_alone = state.local().children().next().is_none();
        next_tick(if is_alone { INTERVAL_ALONE } else { INTERVAL }).await;
        let (me, is_leader) = (consensus.me(), consensus.is_leader());
        let boottime = consensus.clock().boottime();
        let now = consensus.clock().now_unix_ms().div_euclid(1000);
        let has_started = boottime >= started + STARTING;
        let is_detached = |child: &Child| match child.node_id == me {
            true => !clusters.is_attached(child) && (has_started || child.last_seen >= started_at),
            false => is_leader && has_started && child.last_seen + SILENT_AFTER <= now,
        };
        let outdated = {
            let directory = state.local();
            let children = directory.children().map(|child| &**child);
            let mut detached = Vec::from_iter(children.filter(|child| {
                child.is_current()
                    && is_detached(child)
                    && directory.downstream_entry(&child.path).is_some()
            }));
            let others = directory
                .children()
                .filter(|child| !child.is_current() && clusters.is_attached(child));
            DEPARTMENT_CLUSTER_CONTESTED.replace(others.filter_map(|child| {
                Some((child.cluster_id.clone(), contested(child, &directory, now)?))
            }));
            let ids: BTreeSet<_> = detached.iter().map(|child| &child.cluster_id).collect();
            since.retain(|id, _| ids.contains(id));
            detached.retain(|child| {
                boottime >= *since.entry(child.cluster_id.clone()).or_insert(boottime) + REATTACH
            });
            DOWNSTREAM_DETACHED.replace(
                detached
                    .iter()
                    .map(|child| (child.cluster_id.clone(), cause(child, &directory))),
            );
            DOWNSTREAM_KEY_LIMIT_NEAR.replace(near_key_limit(&directory, now));
            DOWNSTREAM_TOO_OLD.replace(directory.children().filter_map(|child| {
                let cause = too_old(child).filter(|_| clusters.is_attached(child))?;
                Some((child.cluster_id.clone(), cause))
            }));
            detached
                .iter()
                .find_map(|child| unknown_health(child, &directory, now))
        };
        if let Some(health) = outdated {
            let actor = Actor::automatic();
            // A write that fails is repeated in the next round.
            let write = state.write(&actor, Command::NoteChildHealth(health));
            drop(tokio::time::timeout(REATTACH, write).await);
        }
    }
}

/// Replaces the last report of a detached cluster, which every node would otherwise show for minutes.
fn unknown_health(child: &Child, directory: &Directory, now: i64) -> Option<ChildHealth> {
    let last = directory
        .departments()
        .health_of(&child.path, &child.cluster_id)?;
    // Reports have a stream of their own. A recent one shows that the cluster is attaching again.
    let age = Duration::from_secs(now.saturating_sub(last.received_at).try_into().ok()?);
    health::as_unknown(last, now).filter(|_| age >= REATTACH)
}

/// The cause of `department_cluster_contested` for a cluster that is attached although it does not count.
fn contested(child: &Child, directory: &Directory, now: i64) -> Option<String> {
    let current = directory
        .children_of(&child.path)
        .find(|other| other.is_current())?;
    let what = match child.standing() {
        ChildStanding::Current | ChildStanding::Retired => return None,
        ChildStanding::Waiting if now < child.first_seen + SUCCESSOR_WAITS => return None,
        ChildStanding::Replaced => "was replaced by it, but reports again",
        ChildStanding::Waiting | ChildStanding::Contested => "reports too",
    };
    Some(format!(
        "department {} has the cluster {}; the cluster {} {what}, and gets no CA certificate",
        name(current),
        current.cluster_id,
        child.cluster_id
    ))
}

fn name(child: &Child) -> &str {
    match &*child.name {
        "" => &child.cluster_id,
        name => name,
    }
}

/// The cause of `downstream_too_old`, if it applies to this cluster's version.
fn too_old(child: &Child) -> Option<String> {
    let release = Release::parse(&child.version)?;
    release.is_too_old().then(|| {
        format!(
            "downstream cluster {} runs Chancery {release}, which is more than one release older than this server",
            name(child)
        )
    })
}

fn cause(child: &Child, directory: &Directory) -> String {
    let name = name(child);
    let root = match lacks_root(directory, child) {
        true => "; it has not confirmed the current root, so it may be locked out",
        false => "",
    };
    format!(
        "downstream cluster {name} (spiffe://{}{}) is not attached; its last recorded contact was at {}{root}",
        directory.cluster().trust_domain,
        child.path,
        rfc3339(child.last_seen)
    )
}

/// Publishers, and all of them together, that have nine tenths of the keys that they may have.
fn near_key_limit(directory: &Directory, now: i64) -> Vec<(String, String)> {
    let cluster = directory.cluster();
    let keys = || directory.federation().authorities().map(|key| &**key);
    let bounds = BundleBounds::of(cluster, keys());
    let (mut counts, mut bytes) = (BTreeMap::<&str, usize>::new(), 0);
    for key in keys().filter(|key| key.is_published_key() && !key.is_spent(now)) {
        *counts.entry(&key.publisher).or_default() += 1;
        bytes += key.bytes();
    }
    // Large RSA keys reach the limit of bytes first.
    let count: usize = counts.values().sum();
    let fitting = (bounds.published_bytes * count).checked_div(bytes);
    let total = (
        "",
        count,
        bounds.published.min(fitting.unwrap_or(usize::MAX)),
    );
    let each = counts
        .iter()
        .map(|(path, n)| (*path, *n, bounds.published_by_one));
    let near = each
        .chain([total])
        .filter(|(_, n, limit)| n * 10 >= limit * 9);
    near.map(|(path, count, limit)| {
        let who = match path {
            "" => "all downstream servers together have".to_owned(),
            path => format!("spiffe://{}{path} has", cluster.trust_domain),
        };
        let cause = format!("{who} published {count} of at most {limit} keys");
        (path.to_owned(), cause)
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::{AuthorityKind, BundleAuthority};
    use chancery_raft_store::view::Table;
    use prost::Message;

    use super::*;

    fn put(directory: &mut Directory, table: Table, key: &[u8], row: &impl Message) {
        let row = row.encode_to_vec();
        directory.absorb_row(&table.key(key), Some(&row)).unwrap();
    }

    #[test]
    fn too_old_names_the_cluster_and_its_release() {
        let of = |version: &str| {
            too_old(&Child {
                name: "payments".into(),
                version: version.into(),
                ..Child::default()
            })
        };
        let cause = of("0.3.0").unwrap();
        assert!(cause.contains("payments runs Chancery 0.3,"), "{cause}");
        for version in [env!("CARGO_PKG_VERSION"), "99.0.0", "unknown", ""] {
            assert_eq!(of(version), None, "{version}");
        }
    }

    #[test]
    fn near_key_limit_nine_tenths_names_the_publisher() {
        let mut directory = Directory::default();
        // One SPIFFE ID may have 256 keys.
        for sequence in 1..=231_u64 {
            assert_eq!(near_key_limit(&directory, 0), []);
            let key = BundleAuthority {
                kind: AuthorityKind::Jwt.into(),
                id: sequence.to_string(),
                sequence,
                publisher: "/a".into(),
                expires_at: 1_000,
                ..BundleAuthority::default()
            };
            let row = sequence.to_be_bytes();
            put(&mut directory, Table::BundleAuthorities, &row, &key);
        }
        let [(subject, cause)] = &near_key_limit(&directory, 0)[..] else {
            panic!("not one condition");
        };
        assert!(
            subject == "/a" && cause.contains("231 of at most 256"),
            "{cause}"
        );
    }

    #[test]
    fn near_key_limit_large_keys_reports_how_many_fit() {
        let mut directory = Directory::default();
        // All downstream servers together may use 768 KiB.
        for sequence in 0..9_u64 {
            let key = BundleAuthority {
                kind: AuthorityKind::Jwt.into(),
                der: vec![0; 78_643],
                publisher: "/a".into(),
                expires_at: 1_000,
                ..BundleAuthority::default()
            };
            assert_eq!(near_key_limit(&directory, 0), []);
            let row = sequence.to_be_bytes();
            put(&mut directory, Table::BundleAuthorities, &row, &key);
        }
        let near = near_key_limit(&directory, 0);
        assert!(near[0].1.contains("9 of at most 10"), "{near:?}");
    }
}
