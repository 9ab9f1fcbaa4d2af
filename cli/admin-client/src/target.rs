//! Chooses the server that a verb calls, from flags, variables and contexts.
//!
//! Flags come before variables, and variables before the current context. The admin socket is the
//! default. A command that names a socket reads no context, so it works whatever their state is.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use chancery_cli::CONNECTION_FLAGS;
use chancery_config::HostPort;
use clap::Args;
use tonic::Code;

use crate::channel::Channel;
use crate::connect::{self, SOCKET_VARIABLE};
use crate::contexts::{Context, ContextFiles, Contexts};
use crate::error::CliError;
use crate::host::Host;
use crate::input;
use crate::network::{Credentials, Network};

/// Environment variable for `-server`.
pub const SERVER_VARIABLE: &str = "CHANCERY_SERVER";
/// Environment variable for `-context`.
pub const CONTEXT_VARIABLE: &str = "CHANCERY_CONTEXT";

/// The flags that choose a server and the credentials.
#[derive(Debug, Args)]
pub struct TargetFlags {
    /// Path to the server's admin socket; by default SPIRE_SERVER_PRIVATE_SOCKET, or /tmp/spire-server/private/api.sock, or the package's
    #[arg(long = "socketPath", value_name = "PATH", help_heading = CONNECTION_FLAGS)]
    socket_path: Option<PathBuf>,
    /// Name that replaces %i in the socket path of the variable SPIRE_SERVER_PRIVATE_SOCKET_TEMPLATE
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true, help_heading = CONNECTION_FLAGS)]
    instance: String,
    /// Calls the cluster of this context, instead of the current one or the admin socket
    #[arg(long, value_name = "NAME", help_heading = CONNECTION_FLAGS)]
    pub context: Option<String>,
    /// Calls a cluster over the network: the API addresses of some of its servers, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = ServerFlag::address, help_heading = CONNECTION_FLAGS)]
    server: Vec<ServerFlag>,
    /// PEM file with the trust bundle that verifies the servers, if no context has their keys
    #[arg(long = "trustBundle", value_name = "FILE", help_heading = CONNECTION_FLAGS)]
    trust_bundle: Option<PathBuf>,
    /// Trust domain of the server; by default that of the trust bundle or of the SVID
    #[arg(long = "serverTrustDomain", value_name = "NAME", help_heading = CONNECTION_FLAGS)]
    server_trust_domain: Option<String>,
    /// Authenticates with an X.509-SVID from the Workload API at this socket, which also supplies the trust bundle
    #[arg(long = "workloadSocket", value_name = "PATH", help_heading = CONNECTION_FLAGS)]
    workload_socket: Option<String>,
    /// SPIFFE ID of the SVID to authenticate with; by default the first one
    #[arg(long = "clientSpiffeID", value_name = "ID", help_heading = CONNECTION_FLAGS)]
    client_spiffe_id: Option<String>,
}

/// A value of `-server`: an address to call. A verb that acts on a server also accepts its name.
#[derive(Debug, Clone)]
pub struct ServerFlag {
    text: String,
    is_address: bool,
}

impl ServerFlag {
    fn address(text: &str) -> Result<Self, <HostPort as FromStr>::Err> {
        Ok(Self {
            text: text.parse::<HostPort>()?.to_string(),
            is_address: true,
        })
    }

    /// The parser for a verb that calls [`TargetFlags::take_server_names`].
    ///
    /// # Errors
    /// None; clap needs this signature.
    pub fn address_or_name(text: &str) -> Result<Self, Infallible> {
        Ok(Self::address(text).unwrap_or_else(|_| Self {
            text: text.to_owned(),
            is_address: false,
        }))
    }
}

/// What a verb is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The cluster: any node can answer.
    Cluster,
    /// The node that it calls.
    OneNode,
}

/// Where the calls of a verb go.
#[derive(Clone)]
pub enum Target {
    /// The admin socket at this path.
    Socket(PathBuf),
    /// A cluster on the network.
    Remote(Remote),
}

/// A cluster on the network.
#[derive(Clone)]
pub struct Remote {
    /// Its nodes and the connection.
    pub network: Arc<Network>,
    /// The context that describes it, if there is one.
    pub files: Option<ContextFiles>,
}

impl TargetFlags {
    /// Removes the values of `-server` that are no addresses, and returns them.
    pub fn take_server_names(&mut self) -> Vec<String> {
        self.server
            .extract_if(.., |flag| !flag.is_address)
            .map(|flag| flag.text)
            .collect()
    }

    /// Chooses the target. It does not connect.
    ///
    /// # Errors
    /// Flags contradict each other, or a context cannot be read.
    pub fn resolve(&self, scope: Scope, host: &Host<'_>) -> Result<Target, CliError> {
        let names_socket = self.socket_path.is_some() || !self.instance.is_empty();
        let names_cluster = self.context.is_some() || !self.server.is_empty();
        if names_socket && names_cluster {
            return Err(CliError::Flags(
                "-socketPath and -instance cannot be combined with -server or -context",
            ));
        }
        let prefers_socket =
            names_socket || variable(host, SOCKET_VARIABLE).is_some() || host.is_spire_server;
        if (names_cluster || !prefers_socket)
            && let Some(remote) = self.remote(scope, host)?
        {
            return Ok(Target::Remote(remote));
        }
        if self.trust_bundle.is_some()
            || self.workload_socket.is_some()
            || self.client_spiffe_id.is_some()
        {
            return Err(CliError::Flags(
                "-trustBundle, -workloadSocket and -clientSpiffeID need -server or -context",
            ));
        }
        connect::socket(self.socket_path.as_deref(), &self.instance, host).map(Target::Socket)
    }

    /// [`Self::resolve`] for verbs that make no sense on the admin socket.
    ///
    /// # Errors
    /// Also if the target is a socket.
    pub fn resolve_remote(&self, host: &Host<'_>) -> Result<Remote, CliError> {
        match self.resolve(Scope::Cluster, host)? {
            Target::Remote(remote) => Ok(remote),
            Target::Socket(_) => Err(CliError::Flags(
                "this command would use the admin socket, which needs no sign-in; name a cluster with -context, \
                 or add one with `chancery context add`",
            )),
        }
    }

    /// A new context from the flags and variables.
    ///
    /// # Errors
    /// No server is given, or a flag that chooses another target.
    pub fn new_context(&self, host: &Host<'_>) -> Result<Context, CliError> {
        if self.socket_path.is_some() || !self.instance.is_empty() || self.context.is_some() {
            return Err(CliError::Flags(
                "a new context takes -server, not -socketPath, -instance or -context",
            ));
        }
        let mut context = self.without_context(self.servers(host)?, host);
        // A person who passes a trust bundle may have SPIFFE_ENDPOINT_SOCKET set for other programs.
        if context.trust_bundle.is_some() && self.workload_socket.is_none() {
            context.workload_socket = None;
        }
        if context.servers.is_empty() {
            return Err(CliError::Flags("-server is required"));
        }
        Ok(context)
    }

    /// `None` if nothing names a cluster.
    fn remote(&self, scope: Scope, host: &Host<'_>) -> Result<Option<Remote>, CliError> {
        let servers = self.servers(host)?;
        let is_fixed = scope == Scope::OneNode && !servers.is_empty();
        let files = self.context_files(&servers, host)?;
        let context = match &files {
            Some(files) => self.applied_to(files.load()?, servers),
            None if servers.is_empty() => return Ok(None),
            None => self.without_context(servers, host),
        };
        let credentials = Credentials::of(&context, files.as_ref());
        let network = Network::new(context, credentials, scope, is_fixed);
        Ok(Some(Remote { network, files }))
    }

    fn servers(&self, host: &Host<'_>) -> Result<Vec<String>, CliError> {
        match variable(host, SERVER_VARIABLE) {
            Some(list) if self.server.is_empty() && self.context.is_none() => {
                let parse = |text: &str| match text.trim().parse::<HostPort>() {
                    Ok(address) => Ok(address.to_string()),
                    Err(why) => Err(CliError::Message(format!("{SERVER_VARIABLE} {why}"))),
                };
                list.split(',').map(parse).collect()
            }
            _ => Ok(self.server.iter().map(|flag| flag.text.clone()).collect()),
        }
    }

    /// The context that is named, or that knows one of `servers`, or that is current.
    fn context_files(
        &self,
        servers: &[String],
        host: &Host<'_>,
    ) -> Result<Option<ContextFiles>, CliError> {
        if let Some(name) = self
            .context
            .clone()
            .or_else(|| variable(host, CONTEXT_VARIABLE))
        {
            return Contexts::of(host)?.named(&name).map(Some);
        }
        let (Ok(contexts), false) = (Contexts::of(host), host.is_spire_server) else {
            return Ok(None);
        };
        let current = contexts.current()?;
        if servers.is_empty() {
            return current.map(|name| contexts.named(&name)).transpose();
        }
        let knows_a_server = |files: &ContextFiles| {
            files.load().is_ok_and(|context| {
                let nodes = context.nodes.iter().map(|node| &node.address);
                // A department could report the address of another cluster.
                !context.is_reported()
                    && nodes
                        .chain(&context.servers)
                        .any(|known| servers.contains(known))
            })
        };
        let mut found: Vec<_> = contexts.all().into_iter().filter(knows_a_server).collect();
        if found.len() <= 1 {
            return Ok(found.pop());
        }
        let chosen = found
            .into_iter()
            .find(|files| Some(&files.name) == current.as_ref());
        chosen.map(Some).ok_or(CliError::Flags(
            "several contexts have the address in -server; choose one with -context",
        ))
    }

    /// The variables for trust and credentials apply only here. So a person who has signed out of a
    /// context does not continue as a workload.
    fn without_context(&self, servers: Vec<String>, host: &Host<'_>) -> Context {
        let from_variables = Context {
            trust_bundle: variable(host, "CHANCERY_TRUST_BUNDLE").map(PathBuf::from),
            workload_socket: variable(host, "SPIFFE_ENDPOINT_SOCKET"),
            ..Context::default()
        };
        let context = self.applied_to(from_variables, servers);
        Context {
            trust_bundle: context.trust_bundle.as_deref().map(absolute),
            ..context
        }
    }

    fn applied_to(&self, context: Context, servers: Vec<String>) -> Context {
        let workload_socket =
            self.workload_socket
                .as_ref()
                .map(|socket| match socket.contains(':') {
                    true => socket.clone(),
                    false => format!("unix://{}", absolute(Path::new(socket)).display()),
                });
        Context {
            servers: if servers.is_empty() {
                context.servers
            } else {
                servers
            },
            trust_domain: self.server_trust_domain.clone().or(context.trust_domain),
            trust_bundle: self.trust_bundle.clone().or(context.trust_bundle),
            workload_socket: workload_socket.or(context.workload_socket),
            client_spiffe_id: self.client_spiffe_id.clone().or(context.client_spiffe_id),
            ..context
        }
    }
}

impl Target {
    /// The cluster of a context, without any flag or variable.
    ///
    /// # Errors
    /// The context cannot be read.
    pub fn of_context(files: ContextFiles) -> Result<Self, CliError> {
        let context = files.load()?;
        let credentials = Credentials::of(&context, Some(&files));
        let network = Network::new(context, credentials, Scope::Cluster, false);
        let files = Some(files);
        Ok(Self::Remote(Remote { network, files }))
    }

    /// Connects to the server.
    ///
    /// # Errors
    /// [`CliError::Unreachable`], [`CliError::NoNode`].
    pub async fn channel(&self) -> Result<Channel, CliError> {
        match self {
            Self::Socket(path) => connect::connect(path).await,
            Self::Remote(remote) => remote.channel().await,
        }
    }

    /// The server of the last call, for messages: `unix:PATH` or `HOST:PORT`.
    pub fn server(&self) -> String {
        match self {
            Self::Socket(path) => format!("unix:{}", path.display()),
            Self::Remote(remote) => remote.network.server(),
        }
    }
}

impl Remote {
    /// Connects to a node.
    ///
    /// # Errors
    /// [`CliError::NoNode`].
    pub async fn channel(&self) -> Result<Channel, CliError> {
        self.network.connect().await?;
        Ok(Channel::of_network(Arc::clone(&self.network)))
    }

    /// After a verb: stores the members that the cluster reported, and names the node that answered.
    ///
    /// # Errors
    /// That of `result`, with advice.
    pub fn finish<T>(
        &self,
        result: Result<T, CliError>,
        host: &mut Host<'_>,
    ) -> Result<T, CliError> {
        if let Err(error) = self.save_nodes() {
            let warning = format!("cannot update the context: {}", error.with_causes());
            input::warn(&[warning], host)?;
        }
        let Some(node) = self.network.last_node() else {
            return result;
        };
        let is_refused =
            matches!(&result, Err(error) if matches!(error.root(), CliError::Refused(_)));
        if self.network.scope == Scope::OneNode && !is_refused {
            host.err(&format!("Called {node}.\n"))?;
        }
        result.map_err(|error| match self.advice(error.root(), &node) {
            Some(advice) => CliError::Message(format!("{}\n{advice}", error.with_causes())),
            None => error,
        })
    }

    fn save_nodes(&self) -> Result<(), CliError> {
        let (Some(files), Some(nodes)) = (&self.files, self.network.changed_nodes()) else {
            return Ok(());
        };
        // Read again, so that flags of this command are not stored.
        files.save(&Context {
            nodes,
            ..files.load()?
        })
    }

    fn advice(&self, error: &CliError, node: &str) -> Option<String> {
        let status = match error {
            CliError::Refused(status) => status,
            CliError::Lost { .. } | CliError::NoAnswer { .. } if self.network.was_writing() => {
                return Some(
                    "The change may have been applied; check before you repeat it.".to_owned(),
                );
            }
            _ => return None,
        };
        let (context, login) = match &self.files {
            Some(ContextFiles { name, .. }) => (
                format!(" (context {name})"),
                format!("`chancery login -context {name}`"),
            ),
            None => (String::new(), "`chancery login`".to_owned()),
        };
        let has_no_credentials = match self.network.credentials() {
            Credentials::None => true,
            Credentials::Stored(files) => !files.has_key(),
            _ => false,
        };
        // If a sign-in has ended, the server's error says what to do.
        let remedy = match status.code() {
            Code::Unauthenticated | Code::PermissionDenied if has_no_credentials => {
                format!(" You are not signed in; run {login}.")
            }
            _ => String::new(),
        };
        Some(format!("The error is from {node}{context}.{remedy}"))
    }
}

/// A path that stays valid in another working directory.
pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// The value of an environment variable, unless it is empty.
pub fn variable(host: &Host<'_>, name: &str) -> Option<String> {
    (host.variable)(name).filter(|value| !value.is_empty())
}
