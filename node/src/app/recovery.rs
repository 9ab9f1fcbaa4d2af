//! `[recovery]`: before it starts, a node of the named cluster takes part in replacing that cluster.
//!
//! Afterwards the node belongs to another cluster, so the section never applies to it again. No
//! other record is needed, and a crash leaves either the old state or the new one.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use chancery_cluster::formation::{Next, Plan, Standby, stand_by};
use chancery_cluster::progress::Progress;
use chancery_commands::ReplayFlags;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::{Config, Recovery};
use chancery_transport::TcpPort;

use super::admin_port::AdminPort;
use super::data_dir::{LockedDataDir, set_aside_locked};
use super::host::Host;
use super::node::Node;
use super::signals::StopSignals;
use crate::backup::{self, Renewed};

/// Who a new epoch records as its cause.
const BY: &str = "[recovery] in the configuration";

/// Recovers, restores or leaves the cluster that `[recovery]` names. Returns the peer port, or
/// `None` if a signal to stop arrived first.
pub(super) async fn replace_cluster(
    config: &Config,
    plan: &Plan,
    host: &Host,
    lock: &Arc<LockedDataDir>,
    peer_port: TcpPort,
    admin_port: &AdminPort,
    stop: &mut StopSignals,
) -> anyhow::Result<Option<TcpPort>> {
    let Some(recovery) = &config.recovery else {
        return Ok(Some(peer_port));
    };
    let record = IdentityRecord::load(&config.data_dir)?;
    let Some(record) = record.filter(|record| record.node_id != 0) else {
        return Ok(Some(peer_port));
    };
    let cluster = &recovery.cluster_id;
    if record.cluster_id != *cluster {
        tracing::warn!(
            "[recovery] has no effect: it names cluster {cluster}, and this node belongs to cluster {}. If the \
             recovery is complete, remove the section",
            record.cluster_id
        );
        return Ok(Some(peer_port));
    }
    let node = Node::new(record, plan.clone(), host)?;
    let peers = config.cluster.peers.iter().chain(&recovery.other_peers);
    let standby = Standby {
        cluster_id: cluster.clone(),
        node: recovery.node.to_string(),
        peers: peers.map(ToString::to_string).collect(),
    };
    let state = format!("this node stands by for the recovery of cluster {cluster}");
    tracing::warn!(first_node = standby.node, "{state}");
    // The other nodes may start only after this one has reported that it is ready.
    let _ = host.service_manager.ready("Waiting for the recovery");
    let progress = Progress::with_state(Arc::clone(&host.clock), state);
    admin_port.forms(progress.clone());
    let missing = || {
        let file = recovery.backup_file.as_ref()?;
        (!file.exists()).then(|| format!("the backup {} does not exist yet", file.display()))
    };
    let next = tokio::select! {
        next = stand_by(plan, &node.peer_tls, peer_port, &standby, missing, &progress) => next?,
        () = stop.received() => return Ok(None),
    };
    admin_port.formed();
    let kept_in = match next {
        Next::Begin => {
            let renewed = begin(config, recovery, Arc::clone(lock)).context("[recovery]")?;
            for line in renewed.replay.to_string().lines() {
                tracing::warn!("[recovery] {}", line.trim_start_matches("warning: "));
            }
            renewed.aside
        }
        Next::Join => set_aside_locked(&config.data_dir, lock)?.map(|aside| aside.to),
    };
    tracing::warn!(
        target: "chancery::audit",
        event = "data_set_aside",
        from_cluster = %cluster,
        from_node = node.record.node_id,
        folder = %kept_in.unwrap_or_default().display(),
    );
    let peer_port = TcpPort::bind(config.peer.address).context("[peer] address")?;
    Ok(Some(peer_port))
}

/// Makes this node the first one of the new cluster.
fn begin(
    config: &Config,
    recovery: &Recovery,
    lock: Arc<LockedDataDir>,
) -> anyhow::Result<Renewed> {
    let flags = ReplayFlags {
        audit_archive: recovery.audit_archive.clone(),
        skip_replay: recovery.skip_replay,
    };
    if let Some(file) = &recovery.backup_file {
        return Ok(backup::restore_over(
            config,
            lock,
            file,
            &flags,
            BY.to_owned(),
        )?);
    }
    let survivor = backup::Recovery::look_locked(config, lock)?;
    if let Some(why) = survivor.short().filter(|_| !recovery.short_store) {
        bail!(
            "nothing was changed: the store has lost data ({why}). Another survivor or a backup may have it; set \
             recovery.short_store to recover without it"
        );
    }
    Ok(survivor.run(config, &flags, BY.to_owned())?)
}
