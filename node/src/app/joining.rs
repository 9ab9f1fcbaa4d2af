//! How a new node joins a cluster: with the listed peers, or with a join token.

use chancery_conditions::catalogue::server::CLUSTER_NOT_FOUNDED;
use futures::FutureExt as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use chancery_base::environment::uuid_v4;
use chancery_base::secrets::join_token;
use chancery_cluster::formation::{self, Ways};
use chancery_cluster::progress::Progress;
use chancery_cluster::token::{NodeToken, TEXT_BYTES_MAX};
use chancery_server_config::{Config, Defaults};
use chancery_transport::TcpPort;

use super::admin_port::AdminPort;
use super::host::Host;
use super::node::Node;
use super::signals::StopSignals;

/// The node has joined or restored a cluster for which it must read its configuration again.
#[derive(Debug, thiserror::Error)]
#[error("the configuration must be read again with the defaults of this node's cluster")]
pub(super) struct OtherDefaults;

impl Node {
    /// Joins a cluster or forms one, unless the node belongs to one already. Returns the peer port,
    /// or `None` if a signal to stop arrived first.
    ///
    /// Fails with [`OtherDefaults`] if `config` was read before the node's cluster was known, and does not fit it.
    pub(super) async fn join_cluster(
        &mut self,
        config: &Config,
        host: &Host,
        peer_port: TcpPort,
        admin_port: &AdminPort,
        stop: &mut StopSignals,
    ) -> anyhow::Result<Option<TcpPort>> {
        if self.record.node_id != 0 {
            self.check_defaults(config)?;
            return Ok(Some(peer_port));
        }
        let ways = configured_ways(config)?;
        // Other members may start only after this one has reported that it is ready.
        let _ = host
            .service_manager
            .ready("Waiting for the other members of the cluster");
        let (plan, tls) = (self.plan.clone(), self.peer_tls.clone());
        let progress = Progress::new(Arc::clone(&host.clock));
        admin_port.forms(progress.clone());
        let join = async move {
            formation::form(&plan, &tls, peer_port, ways, uuid_v4(), &progress).await
        };
        let formed = tokio::select! {
            formed = host.consensus_runtime.spawn(join) => formed.context("formation panicked")??,
            () = stop.received() => return Ok(None),
        };
        let record = &mut self.record;
        record.founded = !formed.founder;
        record.cluster_id = formed.cluster_id;
        record.node_id = formed.node_id;
        record.pins = formed.pins;
        record.has_safe_defaults = match formed.founder {
            true => config.defaults == Defaults::Safe,
            false => formed.has_safe_defaults,
        };
        record.save(&config.data_dir)?;
        tracing::info!(cluster = %record.cluster_id, node = record.node_id, founder = formed.founder, "member of the cluster");
        CLUSTER_NOT_FOUNDED.clear("");
        self.check_defaults(config)?;
        admin_port.formed();
        // Formation has closed the port.
        let peer_port = TcpPort::bind_after_close(config.peer.address)
            .await
            .context("[peer] address")?;
        Ok(Some(peer_port))
    }

    fn check_defaults(&self, config: &Config) -> Result<(), OtherDefaults> {
        if config.fits(&self.record) {
            return Ok(());
        }
        tracing::info!("starting again: {OtherDefaults}");
        Err(OtherDefaults)
    }
}

/// The configured ways into a cluster. Fails if there is none, so that the node does not found a
/// cluster by mistake.
fn configured_ways(config: &Config) -> anyhow::Result<Ways> {
    let peers = &config.cluster.peers;
    let by_list =
        peers.contains(&config.peer.advertise) || config.kubernetes.stateful_set.is_some();
    let token = match &config.cluster.join_token_file {
        // A listed node needs no token: the file of an earlier join may be gone.
        Some(path) if by_list && matches!(path.try_exists(), Ok(false)) => {
            tracing::warn!(
                path = %path.display(),
                "[cluster] join_token_file does not exist: joining by [cluster] peers. Remove the key"
            );
            None
        }
        // `init` names the file for a later `join`, and does not write it.
        Some(path) if matches!(path.try_exists(), Ok(false)) => bail!(
            "{} has no data of a cluster, and [cluster] join_token_file {} does not exist. If this server has lost its \
             data, check that its disk is mounted. To join a cluster, run `chancery invite server` on a member, and \
             `chancery join` here; if no member is left, restore a backup",
            config.data_dir.display(),
            path.display()
        ),
        Some(path) => Some(read_token(path)?),
        None => None,
    };
    if let Some(token) = &token {
        tracing::info!(cluster = %token.cluster_id, "this node has no cluster yet: joining by its token");
    } else if by_list {
        tracing::info!(
            ?peers,
            "this node has no cluster yet: looking for its peers"
        );
    } else if let Some(why) = config.unlisted() {
        bail!("[cluster] peers {why}");
    } else {
        bail!(
            "this node belongs to no cluster, and its configuration names none: create one with `chancery \
             init`, join one with `chancery invite server` on a member and `chancery join` here, or list its nodes in \
             [cluster] peers"
        );
    }
    let config = Arc::new(config.clone());
    let obstacle = Box::new(move || {
        let config = Arc::clone(&config);
        async move { super::former_cluster::obstacle(&config).await }.boxed()
    });
    Ok(Ways {
        token,
        by_list,
        obstacle,
    })
}

fn read_token(path: &Path) -> anyhow::Result<NodeToken> {
    let key = || format!("[cluster] join_token_file {}", path.display());
    let text = join_token(path).read_text();
    let text = text.context("[cluster] join_token_file")?;
    if text.len() > TEXT_BYTES_MAX {
        bail!(
            "{}: too long for a join token; run `chancery invite server` on a member, and `chancery join` here",
            key()
        );
    }
    NodeToken::decode(&text).with_context(key)
}
