//! The admin logs that come with a backup or from an object store.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use chancery_audit::replay::Baseline;
use chancery_audit_log::{PublicKey, Writer};
use chancery_backup::admin_log::Pieces;
use chancery_backup::archive::Files;
use chancery_backup::writer_proof;
use chancery_raft_store::model::Member;

/// By the peer key of the server that has written them.
#[derive(Clone, Default)]
pub(super) struct AdminLogs(BTreeMap<Vec<u8>, Pieces>);

impl AdminLogs {
    /// Keeps the pieces of each writer apart, so that a thief cannot damage the logs of other servers.
    pub(super) fn add(&mut self, files: &Files) {
        if let Some(writer) = writer_proof::writer(files) {
            self.0.entry(writer).or_default().extend(files);
        }
    }

    /// The audit keys that members have signed with their peer keys. A state lacks them in a member's first seconds.
    pub(super) fn keys_of_members(&self, baseline: Baseline<'_>) -> Vec<PublicKey> {
        let of_member = |member: &Member| {
            let own = Writer {
                cluster: baseline.cluster.id.clone(),
                node: member.node_id,
            };
            self.0
                .get(&member.spki_sha256)?
                .keys()
                .find(|key| key.writer == own)
        };
        baseline.members.iter().filter_map(of_member).collect()
    }

    /// Writes them as audit archives below a folder.
    pub(super) fn write(&self, folder: &Path) -> io::Result<()> {
        self.write_if(folder, |_, _| true)
    }

    /// The same without what a server has sent in the name of another member.
    pub(super) fn write_for_searches(
        &self,
        folder: &Path,
        cluster_id: &str,
        members: &[Member],
    ) -> io::Result<()> {
        self.write_if(folder, |peer_key, node| {
            let mut named = members.iter().filter(|member| member.node_id == node.node);
            node.cluster != cluster_id || named.all(|member| member.spki_sha256 == peer_key)
        })
    }

    fn write_if(
        &self,
        folder: &Path,
        is_wanted: impl Fn(&[u8], &Writer) -> bool,
    ) -> io::Result<()> {
        self.0.iter().try_for_each(|(peer_key, pieces)| {
            pieces.write(&folder.join(hex::encode(&peer_key[..8])), |node| {
                is_wanted(peer_key, node)
            })
        })
    }
}

/// What is known of the time after a state, besides the audit directories.
#[derive(Clone, Default)]
pub(super) struct Sent {
    /// The logs of its own cluster.
    pub(super) own: AdminLogs,
    /// Those of the clusters in the object store that may have continued it.
    pub(super) of_later_clusters: AdminLogs,
    /// An object store has its cluster's log, so `own` does not end with the backup.
    pub(super) is_from_store: bool,
    /// What could not be read in the store.
    pub(super) unread: Vec<String>,
}
