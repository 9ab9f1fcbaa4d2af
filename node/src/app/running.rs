//! A server that has started: its tasks, and why it stops.

use std::io;

use chancery_cluster::left_behind::LeftBehind;
use chancery_issuance::authority::StuckModule;
use chancery_server_config::Config;
use chancery_transport::ListenError;
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::data_dir::{prevent_starts, quarantine};
use super::parts::Parts;
use super::signals::StopSignals;

/// The server stops if a port closes or a task panics.
pub(super) struct Running {
    pub(super) agents: JoinHandle<Result<(), ListenError>>,
    pub(super) peers: JoinHandle<Result<(), ListenError>>,
    pub(super) admin: JoinHandle<()>,
    /// Ends when the cluster was restored or recovered without this node.
    pub(super) left_behind: JoinHandle<LeftBehind>,
    /// Background tasks. Founding and announcing end when they are done, the others never.
    pub(super) tasks: JoinSet<()>,
    /// Closes the ports of agents, administrators and probes.
    pub(super) stop_api: CancellationToken,
    pub(super) stop_peers: CancellationToken,
}

/// The cluster has removed this node.
#[derive(Debug, thiserror::Error)]
#[error("{why}: remove {} (chancery cluster rejoin -yes does it) before it joins again", .data_dir.display())]
pub(super) struct Removed {
    why: String,
    data_dir: std::path::PathBuf,
}

impl Removed {
    /// Keeps the node from starting again. A pod of a StatefulSet joins as a new member instead.
    pub(super) fn record(config: &Config, why: String) -> Self {
        if config.kubernetes.stateful_set.is_none() {
            // The rest is advice, which the refused start gives itself.
            let fact = why.split(';').next().unwrap_or_default();
            prevent_starts(&config.data_dir, &chancery_base::printable(fact));
        }
        Self {
            why,
            data_dir: config.data_dir.clone(),
        }
    }
}

impl Running {
    /// Waits until the server has to stop. Returns why, or `None` after a signal.
    pub(super) async fn stop_reason(
        &mut self,
        parts: &Parts,
        stop: &mut StopSignals,
    ) -> Option<anyhow::Error> {
        let data_dir = &parts.config.data_dir;
        let members = &parts.cluster.members;
        let mut stuck = std::pin::pin!(StuckModule::detected(&parts.issuance.issuer, members));
        loop {
            tokio::select! {
                () = stop.received() => return None,
                why = members.removed() => return Some(Removed::record(&parts.config, why).into()),
                index = members.is_wrong() => return Some(quarantine(data_dir, index)),
                died = parts.cluster.consensus.died() => return Some(anyhow::Error::new(died)),
                stuck = &mut stuck => return Some(stuck.into()),
                found = &mut self.left_behind => return Some(match found {
                    Ok(found) => anyhow::Error::new(found),
                    Err(panicked) => task_panicked(panicked),
                }),
                result = &mut self.agents => return Some(port_ended("agent port", result)),
                result = &mut self.peers => return Some(port_ended("peer port", result)),
                result = &mut self.admin => {
                    return Some(port_ended("admin socket", result.map(Ok::<_, io::Error>)));
                }
                Some(result) = self.tasks.join_next() => if let Err(panicked) = result {
                    return Some(task_panicked(panicked));
                },
            }
        }
    }

    /// Closes the agent port and the admin socket, and waits for the calls under way.
    pub(super) async fn close_api(&mut self) {
        self.stop_api.cancel();
        // A handle must not be awaited again if `stop_reason` has its result. The other results do
        // not matter.
        if !self.agents.is_finished() {
            let _ = (&mut self.agents).await;
        }
        if !self.admin.is_finished() {
            let _ = (&mut self.admin).await;
        }
    }
}

fn task_panicked(error: JoinError) -> anyhow::Error {
    anyhow::Error::new(error).context("a background task failed")
}

fn port_ended<E: std::error::Error + Send + Sync + 'static>(
    port: &'static str,
    result: Result<Result<(), E>, JoinError>,
) -> anyhow::Error {
    match result {
        Ok(Ok(())) => anyhow::anyhow!("the {port} closed"),
        Ok(Err(error)) => anyhow::Error::new(error).context(port),
        Err(panicked) => anyhow::Error::new(panicked).context(port),
    }
}
