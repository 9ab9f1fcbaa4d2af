//! A node that must not start consensus on its data: it catches up first if its disk is an older
//! copy, and it stays out for good if its log has diverged.
//!
//! Both are detected while consensus runs. The server then notes the reason in the identity record
//! and starts again in the same process, so that nothing of its state is served any more.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::Context as _;
use chancery_cluster::absence::{AbsentNode, Reason};
use chancery_cluster::catch_up::{CatchUpError, OutdatedNode, catch_up};
use chancery_cluster::peer_keys::PeerKeys;
use chancery_cluster::peers::GrpcPeers;
use chancery_cluster::{ConsensusError, Storage, conditions};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::Config;
use chancery_transport::TcpPort;

use super::admin_port::AdminPort;
use super::host::Host;
use super::node::Node;
use super::running::Removed;
use super::signals::StopSignals;
use super::storage::OpenStorage;

/// Whether the server stopped because its disk is an older copy, its log has diverged, or its cluster has other defaults.
pub(super) fn must_start_again(error: &anyhow::Error) -> bool {
    error.is::<super::joining::OtherDefaults>()
        || matches!(
            error.downcast_ref(),
            Some(ConsensusError::RolledBack(_) | ConsensusError::Diverged(_))
        )
}

/// Notes such a reason for the next start.
pub(super) fn note_reason(data_dir: &Path, reason: &anyhow::Error) -> anyhow::Result<()> {
    let record = IdentityRecord::load(data_dir)?;
    let mut record = record.context("the identity record is missing")?;
    match reason.downcast_ref() {
        Some(ConsensusError::Diverged(_)) => record.diverged = true,
        _ => record.behind = true,
    }
    Ok(record.save(data_dir)?)
}

/// Starts the program again in this process. Returns only if that fails.
pub(super) fn start_again() -> anyhow::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next();
    let failed = match std::env::current_exe() {
        Ok(program) => {
            let mut command = Command::new(program);
            if let Some(name) = name {
                command.arg0(name);
            }
            command.args(arguments).exec()
        }
        Err(error) => error,
    };
    anyhow::Error::new(failed)
        .context("this server could not start again by itself: start it again")
}

impl Node {
    /// Copies the state of the other members if the disk is an older copy. Returns the peer port, or
    /// `None` after a signal to stop. A node whose log has diverged only waits for that signal.
    pub(super) async fn catch_up(
        &mut self,
        config: &Config,
        host: &Host,
        peer_port: TcpPort,
        admin_port: &AdminPort,
        stop: &mut StopSignals,
    ) -> anyhow::Result<Option<TcpPort>> {
        if !(self.record.behind || self.record.diverged) {
            return Ok(Some(peer_port));
        }
        // To Raft on its peers, this node is down.
        drop(peer_port);
        let wait = async {
            if !self.record.diverged {
                self.copy_state(config, host, admin_port).await?;
            }
            if self.record.diverged {
                self.stay_out(config, host, admin_port).await?;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            waited = wait => waited?,
            () = stop.received() => return Ok(None),
        }
        admin_port.formed();
        let peer_port = TcpPort::bind_after_close(config.peer.address)
            .await
            .context("[peer] address")?;
        Ok(Some(peer_port))
    }

    /// Replaces the state by that of another member, unless the logs have diverged. The identity
    /// record has the result.
    async fn copy_state(
        &mut self,
        config: &Config,
        host: &Host,
        admin_port: &AdminPort,
    ) -> anyhow::Result<()> {
        tracing::warn!(
            "the data directory is an older copy: copying the state of the other nodes; until then this node neither \
             votes nor issues"
        );
        let _ = host
            .service_manager
            .ready("Copying the state of the other nodes: the data directory is an older copy");
        let OpenStorage {
            storage,
            store,
            disk,
            journal,
        } = OpenStorage::open(config, host, self)?;
        drop((store, journal));
        let outdated = OutdatedNode {
            node: self.absent(Reason::Outdated, &storage, host, admin_port),
            boot: self.record.boot,
            disk,
        };
        let copy = host.consensus_runtime.spawn(catch_up(outdated, storage));
        match copy.await.context("catching up panicked")? {
            Ok(boot) => (self.record.boot, self.record.behind) = (boot, false),
            Err(CatchUpError::Diverged(why)) => {
                tracing::error!("{why}");
                self.record.diverged = true;
            }
            Err(CatchUpError::Removed(why)) => return Err(Removed::record(config, why).into()),
            Err(error @ CatchUpError::Storage(_)) => return Err(error.into()),
        }
        Ok(self.record.save(&config.data_dir)?)
    }

    /// Reports that the log has diverged, to administrators and to the other members. Returns only
    /// with an error.
    async fn stay_out(
        &mut self,
        config: &Config,
        host: &Host,
        admin_port: &AdminPort,
    ) -> anyhow::Result<()> {
        let opened = OpenStorage::open(config, host, self)?;
        let node = self.absent(Reason::Diverged, &opened.storage, host, admin_port);
        tracing::error!(
            log_index = node.registry.applied_index(),
            "this node has confirmed writes that the other nodes have lost, so it keeps its data and does not take \
             part: stop all nodes and run `chancery cluster recover` here (docs/runbooks/recover-from-one-survivor.md)"
        );
        let _ = host.service_manager.ready(
            "Not taking part: the other nodes have lost confirmed writes; see `chancery status`",
        );
        match node.report(Reason::Diverged).await {}
    }

    /// This node outside of Raft. From now on `cluster status` returns the reason.
    fn absent(
        &self,
        reason: Reason,
        storage: &Storage,
        host: &Host,
        admin_port: &AdminPort,
    ) -> AbsentNode {
        let peer_keys = PeerKeys::new(storage.registry.clone(), &self.record.pins);
        let node = AbsentNode {
            cluster_id: self.record.cluster_id.clone(),
            node_id: self.record.node_id,
            registry: storage.registry.clone(),
            peers: Arc::new(GrpcPeers::new(self.peer_tls.clone(), peer_keys.clone())),
            peer_keys,
        };
        node.raise(reason, "");
        // A copy: the store must close when the node has caught up.
        let (status, me, clock) = (node.status(), node.node_id, Arc::clone(&host.clock));
        admin_port.is_absent(Arc::new(move || {
            let mut status = status.clone();
            status.conditions = conditions::own(me, clock.now_unix_ms());
            let advice = status.conditions.iter();
            let advice = advice.map(|c| format!("{}. {} See {}", c.cause, c.remedy, c.runbook));
            status.advice = advice.collect();
            status
        }));
        node
    }
}
