//! The servers to measure: addresses, trust bundle and channels for administration.
//!
//! Promises: every server in a [`Target`] answered when it was created. It does not matter whether
//! it is Chancery or SPIRE.

mod admin;
mod config;
mod status;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chancery_api::spire::api::types::Bundle;
use chancery_client::attest::get_bundle;
use chancery_client::tls::{Trust, TrustError, is_stranger};
use chancery_identity::id::TrustDomain;
use chancery_tls::roots_file::read_certificates;
use futures::future::join_all;
use tonic::Status;

use crate::fault::{Fault, Kind, innermost};
use crate::fleet::dial;
use crate::verdict::Problem;
pub use admin::AdminChannel;
pub use config::{ServerConfig, TargetConfig};
use status::version;
pub use status::{leader, uses_pkcs11};

/// Time limit for the first response.
const PATIENCE: Duration = Duration::from_secs(5);

/// A server.
#[derive(Debug, Clone)]
pub struct Node {
    /// Name in reports.
    pub name: String,
    /// Address of its agent port.
    pub address: SocketAddr,
}

/// A server that takes administrative calls.
#[derive(Clone)]
pub struct Admin {
    /// Index of the server.
    pub node: usize,
    /// The channel for these calls.
    pub channel: AdminChannel,
}

/// The servers of one cluster.
pub struct Target {
    /// Their trust domain and its roots.
    pub trust: Trust,
    /// At least one.
    pub nodes: Vec<Node>,
    /// At least one.
    pub admins: Vec<Admin>,
    /// Servers that do not answer, with the reason.
    pub absent: Vec<String>,
    /// `Chancery 1.2.3`, or the version from the command line.
    pub version: Option<String>,
}

/// Why the servers cannot be measured.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// A file cannot be read.
    #[error("{}: {why}", .path.display())]
    File {
        /// Its path.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// No server is named.
    #[error(
        "no server is named: give --cluster CLUSTER_JSON, --context NAME, or --server ADDR with --admin-socket PATH or --workload-socket ADDR"
    )]
    Nobody,
    /// No admin socket answers. Without one there are no agents.
    #[error("no admin socket answers ({0}); start the server or check --admin-socket")]
    NoAdmin(String),
    /// A context cannot be used.
    #[error("{0}")]
    Context(String),
    /// No server can be administered over the network.
    #[error("cannot administer the servers: {0}")]
    NoRemoteAdmin(String),
    /// No server answers.
    #[error("{why}")]
    Unreachable {
        /// The problem that decides the exit code.
        problem: Problem,
        /// The reason for each server.
        why: String,
    },
    /// The trust bundle is invalid.
    #[error("trust bundle {path}: {cause}")]
    Bundle {
        /// Its source.
        path: String,
        /// The reason.
        cause: TrustError,
    },
}

impl Target {
    /// Connects to the servers.
    ///
    /// # Errors
    /// No server can be administered, or no agent port answers.
    pub async fn find(named: &TargetConfig) -> Result<Arc<Self>, TargetError> {
        if named.servers.is_empty() {
            return Err(TargetError::Nobody);
        }
        let (first, bundle) = first_admin(named).await?;
        let trust = trust(named, bundle)?;
        let found = join_all(named.servers.iter().map(|server| reach(server, &trust))).await;
        let (mut nodes, mut absent, mut reachable_admins) = (Vec::new(), Vec::new(), Vec::new());
        for (server, found) in named.servers.iter().zip(found) {
            match found {
                Ok(node) => {
                    reachable_admins.extend(server.admin.clone().map(|channel| Admin {
                        node: nodes.len(),
                        channel,
                    }));
                    nodes.push(node);
                }
                Err(why) => absent.push(why),
            }
        }
        if nodes.is_empty() {
            return Err(unreachable(&absent));
        }
        if reachable_admins.is_empty() {
            return Err(TargetError::NoAdmin(
                "tried those of all servers that answer".into(),
            ));
        }
        Ok(Arc::new(Self {
            trust,
            nodes,
            version: version(first).await.or_else(|| named.version.clone()),
            admins: reachable_admins,
            absent: absent.into_iter().map(|fault| fault.message).collect(),
        }))
    }

    /// Name of the trust domain.
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.trust.trust_domain
    }

    /// The servers that take administrative calls, in turn, by number.
    pub fn admin(&self, number: usize) -> &Admin {
        &self.admins[number % self.admins.len()]
    }

    /// Whether the servers are Chancery's.
    pub fn is_chancery(&self) -> bool {
        self.version.iter().any(|v| v.starts_with("Chancery"))
    }

    /// Whether agents can use their own source addresses.
    pub fn is_on_loopback(&self) -> bool {
        let all = |node: &Node| node.address.ip().is_loopback() && node.address.is_ipv4();
        self.nodes.iter().all(all)
    }
}

/// The first channel for administration that answers, and the trust bundle that it returns.
async fn first_admin(named: &TargetConfig) -> Result<(AdminChannel, Bundle), TargetError> {
    let mut why = Vec::new();
    for channel in named
        .servers
        .iter()
        .filter_map(|server| server.admin.as_ref())
    {
        match (within(channel.bundle()).await, channel.socket()) {
            (Ok(bundle), _) => return Ok((channel.clone(), bundle)),
            (Err(status), Some(socket)) => {
                why.push(format!("{}: {}", socket.display(), innermost(&status)));
            }
            // It has tried the other nodes too.
            (Err(status), None) => return Err(TargetError::NoRemoteAdmin(innermost(&status))),
        }
    }
    if why.is_empty() {
        why.push("--admin-socket is missing".into());
    }
    Err(TargetError::NoAdmin(why.join(", ")))
}

/// The configured trust bundle, or the one that the server returned.
fn trust(named: &TargetConfig, server_bundle: Bundle) -> Result<Trust, TargetError> {
    let trust_domain =
        TrustDomain::parse(&server_bundle.trust_domain).map_err(|e| TargetError::Bundle {
            path: "of the server".into(),
            cause: e.into(),
        })?;
    let roots = match &named.bundle {
        Some(path) => read_certificates(path).map_err(|e| TargetError::File {
            path: path.clone(),
            why: e.to_string(),
        })?,
        None => Vec::from_iter(
            server_bundle
                .x509_authorities
                .into_iter()
                .map(|root| root.asn1),
        ),
    };
    Ok(Trust {
        trust_domain,
        roots,
    })
}

/// Requests the bundle of a server, which needs no client certificate. Errors contain its address.
async fn reach(server: &ServerConfig, trust: &Trust) -> Result<Node, Fault> {
    let answered = async {
        let mut addresses = tokio::net::lookup_host(&server.api).await?;
        let address = addresses
            .next()
            .ok_or_else(|| Status::unavailable("its name cannot be resolved"))?;
        let to = dial::unauthenticated(address, None, trust)?;
        within(get_bundle(to.channel.clone())).await?;
        Ok::<_, Status>(address)
    };
    match answered.await {
        Ok(address) => Ok(Node {
            name: server.name.clone(),
            address,
        }),
        Err(status) => {
            let fault = Fault::of(&status);
            let why = match is_stranger(&status) {
                true => "its certificate is not from a CA in the trust bundle",
                false => &fault.message,
            };
            let message = match server.name == server.api {
                true => format!("{}: {why}", server.api),
                false => format!("{} ({}): {why}", server.name, server.api),
            };
            Err(Fault { message, ..fault })
        }
    }
}

/// The error if no server answers. Expired certificates are reported separately.
fn unreachable(absent: &[Fault]) -> TargetError {
    let why: Vec<_> = absent.iter().map(|fault| fault.message.as_str()).collect();
    let why = why.join("; ");
    match absent.iter().any(|fault| fault.kind == Kind::Expired) {
        true => TargetError::Unreachable {
            problem: Problem::Expired,
            why: format!("credentials have expired: {why}; check the clock of this machine"),
        },
        false => TargetError::Unreachable {
            problem: Problem::Unreachable,
            why: format!(
                "no server can be reached: {why}; check that it is running and that the address is that of its agent port"
            ),
        },
    }
}

pub(crate) async fn within<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(PATIENCE, call).await;
    answer.unwrap_or_else(|_| {
        Err(Status::deadline_exceeded(format!(
            "no answer within {PATIENCE:?}"
        )))
    })
}
