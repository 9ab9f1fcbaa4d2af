//! `[recovery]`: the servers recover or restore their cluster when they start.

use std::path::PathBuf;

use chancery_config::{ConfigFile, HostPort, address, addresses, boolean, path, text};

use super::Cluster;

const CLUSTER_ID: &str = "recovery.cluster_id";
const NODE: &str = "recovery.node";

/// A cluster to replace with a recovered or restored one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// The cluster to replace. Nodes of any other cluster ignore the section.
    pub cluster_id: String,
    /// Peer address of the first node of the new cluster.
    pub node: HostPort,
    /// The backup to restore; `None` recovers from the data of that node.
    pub backup_file: Option<PathBuf>,
    /// Whether a store that has lost data is accepted.
    pub short_store: bool,
    /// An archive of audit logs to read besides this node's own log.
    pub audit_archive: Option<PathBuf>,
    /// Whether later locks, bans, suspensions and revocations are only listed.
    pub skip_replay: bool,
    /// Peer addresses of the servers besides those in `cluster.peers`.
    pub other_peers: Vec<HostPort>,
}

#[rustfmt::skip]
pub(super) fn read(file: &mut ConfigFile, cluster: &Cluster) -> Option<Recovery> {
    let cluster_id = file.optional(CLUSTER_ID, text(64), "no recovery",
        "ID of a cluster that its servers [replace when they start](runbooks/recovery-on-kubernetes.md#how-it-works). Has no effect on a server of any other cluster.");
    let node = file.optional(NODE, address(), "required with `recovery.cluster_id`",
        "The address in `cluster.peers` of the server that recovers or restores. The others set their data aside and join it.");
    let backup_file = file.optional("recovery.backup_file", path(), "the server recovers from its own data",
        "Backup that this server restores. It waits until the file exists.");
    let short_store = file.or("recovery.short_store", boolean(), "false",
        "Recovers from a store that has lost data, as `cluster recover -shortStore` does.");
    let audit_archive = file.optional("recovery.audit_archive", path(), "only the server's own audit log",
        "Folder with an archive or with copies of audit logs, from which the server also applies later locks, bans, suspensions and revocations.");
    let skip_replay = file.or("recovery.skip_replay", boolean(), "false",
        "Does not apply later locks, bans, suspensions and revocations, as `backup restore -skipReplay`.");
    let other_peers = file.or("recovery.other_peers", addresses(64), "[]",
        "Peer addresses of the servers that `cluster.peers` does not list. The recovery waits until they have left the old cluster too.");
    if cluster_id.is_none() && node.is_none() && backup_file.is_none() {
        return None;
    }
    let cluster_id = file.needed(CLUSTER_ID, cluster_id, "is required in [recovery]; `chancery cluster status` shows it");
    let node = file.needed(NODE, node, "is required in [recovery]")?;
    if !cluster.peers.contains(&node) {
        file.report(NODE, format!("is {node}, which cluster.peers does not list; the other nodes would not find it"));
    }
    Some(Recovery { cluster_id: cluster_id?, node, backup_file, short_store, audit_archive, skip_replay, other_peers })
}
