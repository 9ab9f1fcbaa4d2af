//! Reads the servers from a file, a context or flags.

use std::path::{Path, PathBuf};

use chancery_admin_client::{CliError, RemoteCluster};
use chancery_client::workload::Socket;
use serde::Deserialize;

use super::{AdminChannel, TargetError};

/// How to reach a server.
#[derive(Clone)]
pub struct ServerConfig {
    /// Name in reports.
    pub name: String,
    /// `host:port` of its agent port.
    pub api: String,
    /// For administrative calls, if they can be sent to it.
    pub admin: Option<AdminChannel>,
}

/// The servers of one cluster.
#[derive(Clone, Default)]
pub struct TargetConfig {
    /// All servers.
    pub servers: Vec<ServerConfig>,
    /// PEM file with the trust bundle; without it, an administrative call returns the bundle.
    pub bundle: Option<PathBuf>,
    /// Version to report if the servers do not return one.
    pub version: Option<String>,
}

#[derive(Deserialize)]
struct ClusterFile {
    nodes: Vec<ClusterNode>,
}

#[derive(Deserialize)]
struct ClusterNode {
    id: String,
    api: String,
    admin_socket: PathBuf,
}

impl TargetConfig {
    /// Reads the `cluster.json` of `deploy/local/up`.
    ///
    /// # Errors
    /// The file cannot be read or is invalid.
    pub fn from_file(path: &Path) -> Result<Self, TargetError> {
        let wrong = |why: String| TargetError::File {
            path: path.to_owned(),
            why,
        };
        let text = std::fs::read_to_string(path).map_err(|e| wrong(e.to_string()))?;
        let file: ClusterFile = serde_json::from_str(&text)
            .map_err(|e| wrong(format!("not a cluster.json of deploy/local/up: {e}")))?;
        let servers = file.nodes.into_iter().map(|node| ServerConfig {
            name: format!("node {}", node.id),
            api: node.api,
            admin: Some(AdminChannel::to_socket(&node.admin_socket)),
        });
        Ok(Self {
            servers: servers.collect(),
            // The bundle beside the file may be outdated; the admin sockets return the current one.
            bundle: None,
            version: None,
        })
    }

    /// Uses flags. The sockets belong to the servers in the same order.
    pub fn from_flags(servers: &[String], sockets: &[PathBuf]) -> Self {
        let servers = servers.iter().enumerate().map(|(at, server)| ServerConfig {
            name: server.clone(),
            api: server.clone(),
            admin: sockets.get(at).map(|path| AdminChannel::to_socket(path)),
        });
        Self {
            servers: servers.collect(),
            ..Self::default()
        }
    }

    /// Uses all members of the cluster of a context of the `chancery` command line.
    ///
    /// # Errors
    /// The context cannot be read, or no server answers.
    pub async fn from_context(name: &str) -> Result<Self, TargetError> {
        let cluster = RemoteCluster::of_context(name).await?;
        Ok(Self::remote(&cluster, cluster.addresses()))
    }

    /// Administers `servers` with an X.509-SVID from the Workload API at `socket`.
    ///
    /// # Errors
    /// There is no SVID, or no server answers.
    pub async fn with_svid(
        servers: &[String],
        socket: &Socket,
        bundle: Option<PathBuf>,
    ) -> Result<Self, TargetError> {
        let socket = match socket {
            Socket::Unix(path) => format!("unix://{}", path.display()),
            Socket::Tcp(_) => socket.to_string(),
        };
        let cluster = RemoteCluster::with_svid(servers.to_vec(), socket, bundle).await?;
        Ok(Self::remote(&cluster, servers.to_vec()))
    }

    /// Puts the name of the cluster before those of its servers.
    #[must_use]
    pub fn in_cluster(mut self, cluster: &str) -> Self {
        for server in &mut self.servers {
            server.name = format!("{cluster} {}", server.name);
        }
        self
    }

    fn remote(cluster: &RemoteCluster, addresses: Vec<String>) -> Self {
        let servers = addresses.into_iter().map(|address| ServerConfig {
            name: address.clone(),
            admin: Some(AdminChannel::Remote(cluster.through(&address))),
            api: address,
        });
        Self {
            servers: servers.collect(),
            ..Self::default()
        }
    }
}

impl From<CliError> for TargetError {
    fn from(error: CliError) -> Self {
        let why = chancery_base::errors::chain(&error);
        match error {
            CliError::NoNode(_) | CliError::Refused(_) => Self::NoRemoteAdmin(why),
            _ => Self::Context(why),
        }
    }
}
