//! Lists downstream servers for administrators, and retires them.

use std::collections::BTreeMap;
use std::sync::Arc;

use chancery_admission::authz::Permit;
use chancery_api::chancery::cluster::v1 as api;
use chancery_audit::events;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::status;
use chancery_department::roots::lacks_root;
use chancery_department::{clusters, health};
use chancery_identity::id::TrustDomain;
use chancery_inspect::downstream_keys;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{Command, RetireChild};
use chancery_raft_store::model::{Child, ChildStanding, DownstreamCa};
use chancery_telemetry::rfc3339;
use tonic::Status;

/// CA certificates listed per server: those that expire last.
const CAS_LISTED_MAX: usize = 16;

/// SPIFFE path and cluster ID.
type ChildName = (String, String);

/// What the state has about a downstream server.
#[derive(Default)]
struct ChildServer {
    /// Its last report, if it sends any.
    child: Option<Arc<Child>>,
    /// Valid CA certificates, by expiry.
    cas: Vec<Arc<DownstreamCa>>,
    jwt_key_ids: Vec<String>,
}

/// All downstream servers: those that sent a report, those with keys in the bundle, and those that
/// have both a valid CA certificate and a downstream entry.
fn child_servers(directory: &Directory, now: i64) -> BTreeMap<ChildName, ChildServer> {
    let mut all: BTreeMap<ChildName, ChildServer> = BTreeMap::new();
    for child in directory.children() {
        let name = (child.path.clone(), child.cluster_id.clone());
        all.entry(name).or_default().child = Some(Arc::clone(child));
    }
    let keys = directory.federation().authorities();
    for key in keys.filter(|key| key.is_published_key()) {
        let name = (key.publisher.clone(), key.cluster_id.clone());
        all.entry(name)
            .or_default()
            .jwt_key_ids
            .push(key.id.clone());
    }
    let cas = directory.downstream_cas();
    for ca in cas.filter(|ca| directory.is_trusted(ca, now)) {
        let name = (ca.caller_path.clone(), ca.cluster_id.clone());
        if all.contains_key(&name) || directory.downstream_entry(&ca.caller_path).is_some() {
            all.entry(name).or_default().cas.push(Arc::clone(ca));
        }
    }
    all.retain(|(_, cluster_id), server| {
        directory.retirement_of(cluster_id, &[]).is_none()
            && server
                .child
                .as_ref()
                .is_none_or(|child| child.standing() != ChildStanding::Retired)
    });
    all
}

/// The response to ListChildren from this node's state at `now` (Unix seconds).
pub(crate) fn list(
    trust_domain: &str,
    directory: &Directory,
    now: i64,
) -> api::ListChildrenResponse {
    let one = |((path, cluster_id), server): (ChildName, ChildServer)| {
        let child = server.child.as_deref().cloned().unwrap_or_default();
        let last = server.cas.iter().rev().take(CAS_LISTED_MAX);
        let ca = |ca: &Arc<DownstreamCa>| api::ChildCa {
            subject_key_id: ca.subject_key_id.clone(),
            authority_id: ca.authority_id.clone(),
            expires_at: ca.expires_at,
        };
        let reported = directory
            .departments()
            .health_of(&path, &cluster_id)
            .filter(|_| child.is_current());
        api::Child {
            reports: reported
                .map(|record| health::reports(directory, record, now))
                .unwrap_or_default(),
            spiffe_id: format!("spiffe://{trust_domain}{path}"),
            standing: match child.standing() {
                ChildStanding::Current | ChildStanding::Retired => "",
                ChildStanding::Replaced => "replaced",
                ChildStanding::Waiting => "waiting",
                ChildStanding::Contested => "contested",
            }
            .to_owned(),
            has_entry: directory.downstream_entry(&path).is_some(),
            lacks_root: server.child.is_some() && lacks_root(directory, &child),
            cluster_id,
            name: child.name,
            version: child.version,
            ca_count: u32::try_from(server.cas.len()).unwrap_or(u32::MAX),
            cas: last.map(ca).collect(),
            jwt_key_ids: server.jwt_key_ids,
            first_seen: child.first_seen,
            last_seen: child.last_seen,
            node_id: match child.node_id {
                0 => String::new(),
                id => id.to_string(),
            },
        }
    };
    api::ListChildrenResponse {
        children: child_servers(directory, now).into_iter().map(one).collect(),
    }
}

/// Removes a server's keys from the bundle, and its record. It then fails if a thief may be left with a trusted CA.
pub(crate) async fn retire(
    state: &StateHandle,
    trust_domain: &TrustDomain,
    permit: &Permit,
    wanted: &str,
) -> Result<api::RetireChildResponse, Status> {
    // The server is selected from current state, not from stale state.
    state.ensure_latest().await?;
    let trust_domain = trust_domain.as_str();
    let now = state.own_clock();
    let (path, cluster_id, suspect) = {
        let directory = state.local();
        let (path, cluster_id) = find(trust_domain, &child_servers(&directory, now), wanted)?;
        if let Some(entry) = directory
            .downstream_entry(&path)
            .filter(|_| wanted != cluster_id || !directory.cluster().is_upgraded())
        {
            return Err(Status::failed_precondition(format!(
                "entry {} still makes spiffe://{trust_domain}{path} a downstream server; delete the entry first",
                entry.id
            )));
        }
        check_not_needed(&directory, &path, &cluster_id, now)?;
        let suspect = directory
            .child(&path, &cluster_id)
            .filter(|child| may_be_stolen(&directory, child, now))
            .cloned();
        (path, cluster_id, suspect)
    };
    let spiffe_id = format!("spiffe://{trust_domain}{path}");
    let command = RetireChild {
        path: path.clone(),
        cluster_id: cluster_id.clone(),
    };
    let outcome = state
        .write(permit.actor(), Command::RetireChild(command))
        .await?;
    let outcome = outcome
        .accepted()
        .map_err(|refusal| status::refused(refusal, &spiffe_id))?;
    // It could get further certificates until the write.
    let directory = state.local();
    let held = |ca: &&Arc<DownstreamCa>| {
        (&ca.caller_path, &ca.cluster_id) == (&path, &cluster_id) && directory.is_trusted(ca, now)
    };
    let cas = Vec::from_iter(directory.downstream_cas().filter(held));
    let ca_until = cas.last().map_or(0, |ca| ca.expires_at);
    let jwt_key_ids: Vec<_> = outcome.pruned.into_iter().map(|key| key.id).collect();
    events::child_retired(
        permit.actor(),
        &spiffe_id,
        &cluster_id,
        &jwt_key_ids,
        ca_until,
    );
    if let Some(suspect) = suspect {
        check_no_trusted_ca(&directory, &suspect, now)?;
    }
    let mut authority_ids: Vec<_> = cas.iter().map(|ca| ca.authority_id.clone()).collect();
    authority_ids.sort_unstable();
    authority_ids.dedup();
    Ok(api::RetireChildResponse {
        spiffe_id,
        cluster_id,
        jwt_key_ids,
        ca_until,
        authority_ids,
    })
}

/// Whether the cluster may be a thief's copy: it competes with another one for its department, or the last rotation has
/// followed a theft there.
fn may_be_stolen(directory: &Directory, child: &Child, now: i64) -> bool {
    let is_contested = match child.standing() {
        // The usual remains of a restore or a recovery are silent.
        ChildStanding::Replaced => clusters::reported_at(directory, child, now).is_some(),
        _ => directory
            .children_of(&child.path)
            .any(|one| !one.is_current() && one.standing() != ChildStanding::Retired),
    };
    let mut last = directory.rotations().last.iter();
    child.is_of_department() && is_contested
        || last.any(|rotation| rotation.downstream.contains(&child.path))
}

/// Besides its own CAs, a copy has the earlier ones of the disk from which it was recovered.
fn check_no_trusted_ca(directory: &Directory, retired: &Child, now: i64) -> Result<(), Status> {
    let until = directory
        .downstream_cas()
        .filter(|ca| ca.caller_path == retired.path && directory.is_trusted(ca, now))
        .filter(|ca| ca.cluster_id == retired.cluster_id || ca.issued_at <= retired.first_seen)
        .map(|ca| ca.expires_at)
        .max();
    let Some(until) = until else {
        return Ok(());
    };
    Err(Status::failed_precondition(format!(
        "the cluster {} is retired, but it may have the key of a CA that is trusted until {}. If the cluster is yours, stop its \
         servers and run `chancery set-aside -yes` on each. Otherwise lock the stolen server with `chancery lock -server`. If that \
         starts no rotation here, {}, also if you have rotated before",
        retired.cluster_id,
        rfc3339(until),
        downstream_keys::remedy(&directory.spiffe_id(&retired.path))
    )))
}

/// Retiring cannot be undone, so it refuses a running cluster unless another one is there to take over.
fn check_not_needed(
    directory: &Directory,
    path: &str,
    cluster_id: &str,
    now: i64,
) -> Result<(), Status> {
    let is_running = |child: &Child| clusters::reported_at(directory, child, now).is_some();
    let mut running = directory
        .children_of(path)
        .filter(|child| is_running(child));
    match (running.next(), running.next()) {
        (Some(only), None)
            if only.cluster_id == cluster_id
                && only.is_current()
                && directory.downstream_entry(path).is_some() =>
        {
            Err(Status::failed_precondition(format!(
                "the cluster {cluster_id} is running, and no other has its SPIFFE ID; stop it first, or run `chancery department retire`"
            )))
        }
        _ => Ok(()),
    }
}

/// Finds the server with this cluster ID or SPIFFE ID.
fn find(
    trust_domain: &str,
    all: &BTreeMap<ChildName, ChildServer>,
    wanted: &str,
) -> Result<ChildName, Status> {
    let is_it = |(path, cluster_id): &&ChildName| {
        let id = wanted
            .strip_prefix("spiffe://")
            .and_then(|id| id.strip_prefix(trust_domain));
        id == Some(path.as_str()) || !wanted.is_empty() && wanted == cluster_id
    };
    let found: Vec<_> = all.keys().filter(is_it).collect();
    match found[..] {
        [] => Err(Status::not_found(format!(
            "no downstream server has the cluster ID or SPIFFE ID {wanted:?}; list them with `chancery cluster children`"
        ))),
        [one] => Ok(one.clone()),
        [(_, cluster_id), ..] if cluster_id == wanted => {
            let ids = found
                .iter()
                .map(|(path, _)| format!("spiffe://{trust_domain}{path}"));
            Err(Status::failed_precondition(format!(
                "the cluster {wanted} has attached with several SPIFFE IDs; give one of them: {}",
                Vec::from_iter(ids).join(", ")
            )))
        }
        _ => {
            let ids: Vec<_> = found
                .iter()
                .map(|(path, cluster_id)| match &**cluster_id {
                    "" => format!("one without an ID (spiffe://{trust_domain}{path})"),
                    id => id.to_owned(),
                })
                .collect();
            Err(Status::failed_precondition(format!(
                "{wanted} is the SPIFFE ID of several clusters; give one of these IDs: {}",
                ids.join(", ")
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::ChildStanding::{Contested, Current, Replaced, Retired};
    use chancery_raft_store::model::{
        Authority, AuthorityKind, AuthorityStatus, Department, Rotation, Rotations,
    };
    use chancery_raft_store::view::Table;
    use prost::Message;

    use super::*;

    const NOW: i64 = 1_000;

    fn put(directory: &mut Directory, table: Table, key: &str, row: &impl Message) {
        let (key, row) = (table.key(key.as_bytes()), row.encode_to_vec());
        directory.absorb_row(&key, Some(&row)).unwrap();
    }

    fn cluster(id: &str, standing: ChildStanding) -> Child {
        Child {
            path: format!("{}shop", Department::SERVERS),
            cluster_id: id.into(),
            standing: standing.into(),
            first_seen: 500,
            ..Child::default()
        }
    }

    #[test]
    fn may_be_stolen_holds_for_a_cluster_with_a_rival_or_after_a_theft() {
        for (own, last_seen, other, expected) in [
            (Current, 0, Replaced, true),
            (Current, 0, Contested, true),
            (Contested, 0, Current, true),
            (Replaced, NOW, Current, true),
            (Replaced, 0, Current, false),
            (Current, 0, Current, false),
            (Current, 0, Retired, false),
        ] {
            let mut directory = Directory::default();
            let child = Child {
                last_seen,
                ..cluster("own", own)
            };
            for one in [&child, &cluster("other", other)] {
                let key = format!("{}\0{}", one.path, one.cluster_id);
                put(&mut directory, Table::Children, &key, one);
            }
            let found = may_be_stolen(&directory, &child, NOW);
            assert_eq!(found, expected, "{own:?} beside {other:?}");

            let rotations = Rotations {
                last: Some(Rotation {
                    downstream: vec![child.path.clone()],
                    ..Rotation::default()
                }),
                ..Rotations::default()
            };
            put(&mut directory, Table::Rotations, "rotations", &rotations);
            assert!(may_be_stolen(&directory, &child, NOW));
        }
    }

    #[test]
    fn check_no_trusted_ca_fails_for_own_and_copied_cas_of_a_trusted_root() {
        for (holder, issued_at, status, is_ok) in [
            ("copy", 600, AuthorityStatus::Active, false),
            ("original", 400, AuthorityStatus::Old, false),
            ("original", 600, AuthorityStatus::Active, true),
            ("copy", 600, AuthorityStatus::Revoked, true),
        ] {
            let (mut directory, copy) = (Directory::default(), cluster("copy", Retired));
            let root = Authority {
                id: "root".into(),
                kind: AuthorityKind::X509.into(),
                status: status.into(),
                ..Authority::default()
            };
            put(&mut directory, Table::Authorities, "\u{1}root", &root);
            let ca = DownstreamCa {
                caller_path: copy.path.clone(),
                cluster_id: holder.into(),
                authority_id: root.id,
                issued_at,
                expires_at: NOW + 1,
                ..DownstreamCa::default()
            };
            put(&mut directory, Table::DownstreamCas, "ca", &ca);
            let checked = check_no_trusted_ca(&directory, &copy, NOW);
            assert_eq!(checked.is_ok(), is_ok, "{holder} {issued_at} {status:?}");
        }
    }
}
