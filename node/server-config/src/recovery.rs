//! `[recovery]`: the servers recover or restore their cluster when they start.

use chancery_audit_log::Timestamp;
use std::path::PathBuf;

use chancery_config::{ConfigFile, HostPort, Type, address, addresses, boolean, other, path, text};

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
    /// Address of an object store with the backup, in place of the file.
    pub backup_address: Option<String>,
    /// The key that opens a full backup.
    pub recovery_key_file: Option<PathBuf>,
    /// The key that has replaced it.
    pub new_recovery_key_file: Option<PathBuf>,
    /// ID of a cluster that may still run, because a thief has it.
    pub stolen_cluster: Option<String>,
    /// The changes from this time on are a mistake to undo.
    pub undo_from: Option<Timestamp>,
    /// The same for those before this time.
    pub undo_until: Option<Timestamp>,
    /// The same for those of this actor.
    pub undo_actor: Option<String>,
    /// Whether later events may be unreadable or unverified.
    pub accept_incomplete_log: bool,
    /// Whether the cluster may get new roots.
    pub accept_new_roots: bool,
    /// Whether a store that has lost data is accepted.
    pub short_store: bool,
    /// An archive of audit logs to read besides this node's own log.
    pub audit_archive: Option<PathBuf>,
    /// Whether later withdrawals are only listed.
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
    let backup_address = file.optional("recovery.backup_address", text(1_024), "none", "Address of an object store whose newest backup this server restores, in place of `recovery.backup_file`.");
    super::backup::check_address(file, "recovery.backup_address", backup_address.as_deref());
    let recovery_key_file = file.optional("recovery.recovery_key_file", path(), "none", "File with the recovery key, for a full backup.");
    let new_recovery_key_file = file.optional("recovery.new_recovery_key_file", path(), "none",
        "If the recovery key was replaced after the backup: file with the current key, as `init -restore -newRecoveryKeyFile`. The file must exist.");
    let stolen_cluster = file.optional("recovery.stolen_cluster", text(64), "none", "Continues although the cluster with this ID still runs, as `init -restore -stolenCluster` does.");
    let accept_incomplete_log = file.or("recovery.accept_incomplete_log", boolean(), "false",
        "Continues although later events are missing, unreadable or not verified, as `init -restore -acceptIncompleteLog` does.");
    let accept_new_roots = file.or("recovery.accept_new_roots", boolean(), "false", "Continues without a key for a root that hosts trust, as `init -restore -acceptNewRoots` does.");
    let undo_from = file.optional("recovery.undo_from", time(), "none", "Undoes the changes from this time on, as `init -restore -undoFrom` does.");
    let undo_until = file.optional("recovery.undo_until", time(), "none", "The same as `-undoUntil`.");
    let undo_actor = file.optional("recovery.undo_actor", text(2_048), "none", "The same as `-undoActor`.");
    let short_store = file.or("recovery.short_store", boolean(), "false",
        "Recovers from a store that has lost data, as `cluster recover -shortStore` does.");
    let audit_archive = file.optional("recovery.audit_archive", path(), "only the server's own audit log",
        "Folder with an archive or with copies of audit logs, from which the server also applies the changes that took access away.");
    let skip_replay = file.or("recovery.skip_replay", boolean(), "false",
        "Applies nothing from audit logs, as `init -restore -skipReplay`.");
    let other_peers = file.or("recovery.other_peers", addresses(64), "[]",
        "Peer addresses of the servers that `cluster.peers` does not list. The recovery waits until they have left the old cluster too.");
    if cluster_id.is_none() && node.is_none() && backup_file.is_none() && backup_address.is_none() {
        return None;
    }
    let cluster_id = file.needed(CLUSTER_ID, cluster_id, "is required in [recovery]; `chancery status -verbose` shows it");
    let node = file.needed(NODE, node, "is required in [recovery]")?;
    if !cluster.peers.contains(&node) {
        file.report(NODE, format!("is {node}, which cluster.peers does not list; the other nodes would not find it"));
    }
    Some(Recovery { cluster_id: cluster_id?, node, backup_file, backup_address, recovery_key_file, new_recovery_key_file, stolen_cluster, undo_from, undo_until, undo_actor, accept_incomplete_log, accept_new_roots, short_store, audit_archive, skip_replay, other_peers })
}

fn time() -> Type<Timestamp> {
    other("a time in RFC 3339, as text", |value| {
        let time = value.as_str().and_then(Timestamp::parse);
        time.ok_or_else(|| "must be a time such as \"2027-01-31T12:00:00Z\"".to_owned())
    })
}
