//! The CA certificates and token keys with which a downstream server signs without asking this cluster.
//!
//! All servers of a cluster call with one SPIFFE ID, and its leader publishes the keys of all. So that ID is the origin
//! of these records, and the theft of one server affects all of them.

use chancery_department::sight::Sight;
use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_raft_store::Directory;
use chancery_raft_store::model::{Agent, Department};
use chancery_telemetry::rfc3339;

use crate::disruption::list;

/// Paths of the downstream servers that have a trusted CA certificate or key.
pub fn holders(directory: &Directory, now: i64) -> BTreeSet<&str> {
    let cas = directory
        .downstream_cas()
        .filter(|ca| directory.is_trusted(ca, now));
    let mut paths = publishers(directory);
    paths.extend(cas.map(|ca| ca.caller_path.as_str()));
    paths
}

/// The agents, neither banned nor locked, that are the servers with this path. Each can get a CA certificate.
pub fn servers<'a>(
    directory: &'a Directory,
    path: &'a str,
) -> impl Iterator<Item = &'a Arc<Agent>> {
    directory
        .entries_named(path)
        .filter(|entry| entry.downstream)
        .filter_map(|entry| directory.agent(&entry.parent_path))
        .filter(|agent| !agent.is_banned())
}

/// Paths of the downstream servers with JWT or WIT keys in the trust bundle.
pub fn publishers(directory: &Directory) -> BTreeSet<&str> {
    directory
        .federation()
        .authorities()
        .filter(|key| key.is_published_key())
        .map(|key| key.publisher.as_str())
        .collect()
}

/// Names the keys that a server has published.
pub fn describe(directory: &Directory, path: &str) -> Option<String> {
    let keys = directory
        .federation()
        .authorities()
        .filter(|key| key.publisher == path);
    // The server chooses these IDs.
    let ids = list(keys.map(|key| format!("{:.48}", key.id)))?;
    Some(format!(
        "token keys that {} has published ({ids})",
        directory.spiffe_id(path)
    ))
}

/// How to revoke the keys of the server with this SPIFFE ID.
pub fn remedy(id: &str) -> String {
    format!("run `chancery rotate -compromised -downstream {id}`")
}

/// What a stolen server can still sign after its department was suspended or deleted.
pub fn warnings(directory: &Directory, department: &Department, now: i64) -> Vec<String> {
    let keys = publishers(directory)
        .into_iter()
        .filter(|path| department.has_server(path))
        .filter_map(|path| {
            Some(format!(
                "the {} stay trusted, and can sign for any SPIFFE ID. If a server is stolen, {}",
                describe(directory, path)?,
                remedy(&directory.spiffe_id(path))
            ))
        });
    let cas = directory
        .downstream_cas()
        .filter(|ca| department.has_server(&ca.caller_path) && directory.is_trusted(ca, now))
        .map(|ca| ca.expires_at)
        .max()
        .map(|until| format!(
            "the department's CA certificates stay valid until {}; `chancery rotate -compromised` ends them",
            rfc3339(until)
        ));
    cas.into_iter().chain(keys).collect()
}

/// What the rotation after `lock -server` waits for; `None` if it does not.
pub fn why_rotation_waits(directory: &Directory) -> Option<String> {
    let owed = directory.rotations().owed.as_ref()?;
    let members = owed
        .node_ids
        .iter()
        .filter(|id| directory.member(**id).is_some());
    let servers = directory
        .stolen_servers_to_remove()
        .map(|agent| crate::host_names::host_name(directory, &Sight::default(), &agent.path));
    let in_doubt: BTreeSet<_> = directory
        .servers_to_confirm()
        .map(|agent| crate::host_names::host_name(directory, &Sight::default(), &agent.path))
        .collect();
    let waits = [
        list(in_doubt.into_iter())
            .map(|names| format!("you have locked or confirmed {names} with `chancery lock -server`")),
        list(members.map(u64::to_string)).map(|ids| format!("node {ids} has left the cluster")),
        list(servers).map(|names| {
            format!(
                "its cluster has removed {names}, and with an HSM has confirmed a new PIN; see `chancery status` there. If that \
                 cluster is down, run `chancery rotate -compromised` here"
            )
        }),
        owed.awaits_pin.then(|| {
            "you have changed the PIN in the HSM and on all servers, and have run `chancery rotate -compromised -pinChanged`".to_owned()
        }),
    ];
    let waits = Vec::from_iter(waits.into_iter().flatten());
    (!waits.is_empty()).then(|| {
        format!(
            "the stolen keys are still trusted: the rotation waits until {}",
            waits.join(", and until ")
        )
    })
}
