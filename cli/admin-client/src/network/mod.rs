//! Calls to a cluster over the network.
//!
//! | module | what it does |
//! | --- | --- |
//! | `choose` | finds a node that answers and has a quorum |
//! | `call` | sends a call, and decides whether another node may receive it too |
//! | `connection` | one HTTP/2 connection to a node |
//! | `trust` | verifies nodes by their pinned keys, or by a trust bundle |
//! | `credentials` | the client's certificate: a sign-in or an X.509-SVID |

mod call;
mod choose;
mod connection;
mod credentials;
mod trust;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chancery_api::chancery::access::v1::GetDiscoveryResponse;
use chancery_base::printable;
use serde::{Deserialize, Serialize};

pub(crate) use self::call::is_repeatable;
use self::connection::Connection;
pub use self::credentials::{Credentials, SignInKey};
pub(crate) use self::trust::has_unknown_key;
use crate::contexts::Context;
use crate::error::CliError;
use crate::target::Scope;

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its node ID.
    pub id: String,
    /// `HOST:PORT` of its API.
    pub address: String,
    /// SHA-256 of its SubjectPublicKeyInfo, in lower-case hex.
    pub key_sha256: String,
}

/// No node could be called, so nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoNode(String);

impl From<NoNode> for CliError {
    fn from(error: NoNode) -> Self {
        Self::NoNode(error.0)
    }
}

/// The nodes of a cluster, and the connection to one of them.
pub struct Network {
    /// The context as the command began, with its flags applied.
    pub context: Context,
    /// Whether calls may move to another node.
    pub scope: Scope,
    /// Only the addresses in `context.servers` are called.
    is_fixed: bool,
    state: Mutex<State>,
}

struct State {
    credentials: Credentials,
    /// The members as they were last reported. Their keys are the pins.
    nodes: Vec<Node>,
    /// The last connection, which may be closed.
    last: Option<Connection>,
    /// Whether the next call may use `last`.
    is_usable: bool,
    /// Whether the last call was a write that must not be repeated.
    was_writing: bool,
}

impl Network {
    /// With `is_fixed`, no other addresses than the context's `servers` are called.
    pub fn new(
        context: Context,
        credentials: Credentials,
        scope: Scope,
        is_fixed: bool,
    ) -> Arc<Self> {
        let state = Mutex::new(State {
            credentials,
            nodes: context.nodes.clone(),
            last: None,
            is_usable: false,
            was_writing: false,
        });
        Arc::new(Self {
            context,
            scope,
            is_fixed,
            state,
        })
    }

    /// Connects to a node, unless there is a connection.
    ///
    /// # Errors
    /// [`NoNode`].
    pub async fn connect(&self) -> Result<(), NoNode> {
        self.connection(&[]).await.map(drop)
    }

    /// What the node reported about its cluster; `None` from a SPIRE server.
    ///
    /// # Errors
    /// [`CliError::NoNode`], [`CliError::Refused`].
    pub async fn discovery(&self) -> Result<Option<GetDiscoveryResponse>, CliError> {
        let connection = self.connection(&[]).await?;
        let discovery = connection.discovery.as_ref().clone();
        discovery.map_err(|status| CliError::Refused(Box::new(status)))
    }

    /// The context with the members and the trust domain that the cluster reports.
    ///
    /// # Errors
    /// As [`Self::discovery`].
    pub async fn discovered_context(&self) -> Result<Context, CliError> {
        let mut context = self.context.clone();
        if let Some(discovery) = self.discovery().await? {
            context.trust_domain = Some(discovery.trust_domain);
            context.cluster_id = Some(discovery.cluster_id).filter(|id| !id.is_empty());
        }
        context.nodes.clone_from(&self.state().nodes);
        if !context.nodes.is_empty() {
            context.trust_bundle = None;
        }
        Ok(context)
    }

    /// What the client presents to servers.
    pub fn credentials(&self) -> Credentials {
        self.state().credentials.clone()
    }

    /// Later calls use these credentials.
    pub fn set_credentials(&self, credentials: Credentials) {
        let mut state = self.state();
        (state.credentials, state.is_usable) = (credentials, false);
    }

    /// The members, if they differ from those in the context.
    pub fn changed_nodes(&self) -> Option<Vec<Node>> {
        Some(self.state().nodes.clone()).filter(|nodes| *nodes != self.context.nodes)
    }

    /// The address of the last call; before that, the addresses that the user gave.
    pub fn server(&self) -> String {
        match &self.state().last {
            Some(last) => last.address.clone(),
            None => self.context.servers.join(", "),
        }
    }

    /// The node of the last call, such as `node 2 at 10.0.0.2:8081`.
    pub fn last_node(&self) -> Option<String> {
        let state = self.state();
        let Connection {
            address,
            key_sha256,
            ..
        } = state.last.as_ref()?;
        let by_key = state
            .nodes
            .iter()
            .find(|node| node.key_sha256 == *key_sha256);
        let node = by_key.or_else(|| state.nodes.iter().find(|node| node.address == *address));
        Some(match node {
            Some(node) => format!("node {} at {address}", printable(&node.id)),
            None => format!("the server at {address}"),
        })
    }

    /// Whether the last call was a write that must not be repeated.
    pub fn was_writing(&self) -> bool {
        self.state().was_writing
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
