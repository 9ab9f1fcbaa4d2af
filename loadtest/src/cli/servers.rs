//! The flags that choose what to measure: clusters, or an agent.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chancery_client::workload::Socket;
use clap::{ArgGroup, Args};
use futures::future::try_join_all;

use super::{Failure, USAGE};
use crate::scenario::Scenario;
use crate::target::{Target, TargetConfig, TargetError};

/// The servers to measure.
#[derive(Args)]
#[command(group = ArgGroup::new("subject").required(true).multiple(true))]
#[command(group = ArgGroup::new("rights"))]
pub(super) struct ServerArgs {
    /// For developers: the cluster.json that a checkout's deploy/local/up writes; repeat for each cluster
    #[arg(long, value_name = "CLUSTER_JSON", group = "subject", conflicts_with_all = ["server", "bundle", "rights", "server_version"])]
    cluster: Vec<PathBuf>,
    /// Cluster of a context of the `chancery` command line, with its sign-in or SVID; repeat for each cluster
    #[arg(long, value_name = "NAME", group = "subject", conflicts_with_all = ["server", "bundle", "rights"])]
    context: Vec<String>,
    /// Address of a server's agent port as host:port; repeat for each server
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "ADDR",
        group = "subject",
        requires = "rights"
    )]
    server: Vec<String>,
    /// PEM file with the trust bundle of the servers (default: read from the admin socket or the Workload API)
    #[arg(long, alias = "trustBundle", value_name = "PEM", requires = "server")]
    bundle: Option<PathBuf>,
    /// Admin socket of a server; repeat in the order of --server
    #[arg(long, alias = "socketPath", value_name = "PATH", group = "rights")]
    admin_socket: Vec<PathBuf>,
    /// Workload API of an agent, as a path or tcp://IP:PORT. The scenario `workload` measures it; with --server, it supplies an administrator's SVID
    #[arg(long, alias = "workloadSocket", value_name = "ADDR", groups = ["subject", "rights"], value_parser = socket)]
    workload_socket: Option<Socket>,
    /// Version to show in reports for servers or agents that do not report one, such as 'SPIRE 1.15.2'
    #[arg(long, alias = "serverVersion", value_name = "TEXT")]
    pub(super) server_version: Option<String>,
}

/// What the flags name.
pub(super) enum Found {
    /// At least one.
    Clusters(Vec<Arc<Target>>),
    Agent {
        socket: Socket,
        version: Option<String>,
    },
}

impl Found {
    pub(super) fn targets(&self) -> &[Arc<Target>] {
        match self {
            Self::Clusters(targets) => targets,
            Self::Agent { .. } => &[],
        }
    }
}

impl ServerArgs {
    /// Whether all clusters are those of `deploy/local/up`.
    pub(super) fn are_for_development(&self) -> bool {
        !self.cluster.is_empty() && self.context.is_empty()
    }

    /// Checks that the flags fit the scenario, and connects to the servers.
    pub(super) async fn find(&self, scenario: &Scenario) -> Result<Found, Failure> {
        if scenario.calls_workload_api() {
            let socket = self
                .workload_socket
                .clone()
                .filter(|_| self.server.is_empty());
            let text = "this scenario measures an agent; give only --workload-socket";
            return Ok(Found::Agent {
                socket: socket.ok_or_else(|| Failure::new(USAGE, text))?,
                version: self.server_version.clone(),
            });
        }
        if self.admin_socket.len() > self.server.len() {
            let text =
                "there are more --admin-socket than --server flags; name both in the same order";
            return Err(Failure::new(USAGE, text));
        }
        let is_estate = distinct(&self.cluster).count() + distinct(&self.context).count() > 1;
        if let Some(why) = scenario.why_indivisible().filter(|_| is_estate) {
            let text = format!("this scenario cannot use several clusters, because {why}");
            return Err(Failure::new(USAGE, text));
        }
        let clusters = self
            .clusters()
            .await?
            .into_iter()
            .map(async |(name, mut config)| {
                config.bundle.clone_from(&self.bundle);
                config.version.clone_from(&self.server_version);
                if !is_estate {
                    return Ok(Target::find(&config).await?);
                }
                let found = Target::find(&config.in_cluster(&name)).await;
                found.map_err(|error| failure_of(&name, error))
            });
        Ok(Found::Clusters(try_join_all(clusters).await?))
    }

    /// The clusters with their names.
    async fn clusters(&self) -> Result<Vec<(String, TargetConfig)>, Failure> {
        let mut clusters = Vec::new();
        for file in distinct(&self.cluster) {
            let folder = file.parent().and_then(Path::file_name);
            let name = folder.unwrap_or(file.as_os_str()).to_string_lossy();
            clusters.push((name.into_owned(), TargetConfig::from_file(file)?));
        }
        let contexts = distinct(&self.context).map(async |name| {
            let config = TargetConfig::from_context(name).await;
            Ok::<_, Failure>((name.clone(), config.map_err(|e| failure_of(name, e))?))
        });
        clusters.extend(try_join_all(contexts).await?);
        if clusters.is_empty() {
            let config = match &self.workload_socket {
                Some(socket) if !self.server.is_empty() => {
                    TargetConfig::with_svid(&self.server, socket, self.bundle.clone()).await?
                }
                _ => TargetConfig::from_flags(&self.server, &self.admin_socket),
            };
            clusters.push((String::new(), config));
        }
        Ok(clusters)
    }
}

/// A cluster that is named twice would receive twice the load, and its usage would count twice.
fn distinct<T: Ord>(names: &[T]) -> impl Iterator<Item = &T> {
    let mut seen = BTreeSet::new();
    names.iter().filter(move |name| seen.insert(*name))
}

fn failure_of(cluster: &str, error: TargetError) -> Failure {
    let Failure { code, text } = error.into();
    Failure::new(code, format!("cluster {cluster}: {text}"))
}

/// Parses a path, or a value of `SPIFFE_ENDPOINT_SOCKET`.
fn socket(text: &str) -> Result<Socket, String> {
    match text.contains(':') {
        true => text.parse::<Socket>().map_err(|e| e.to_string()),
        false => std::path::absolute(text)
            .map(Socket::Unix)
            .map_err(|e| e.to_string()),
    }
}
