//! The generated code of SPIRE's plugin SDK, by short names.

#[allow(
    missing_docs,
    unreachable_pub,
    dead_code,
    rustdoc::all,
    clippy::all,
    clippy::disallowed_methods,
    reason = "generated code"
)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/packages.rs"));
}

pub(crate) use generated::plugin as go_plugin;
pub(crate) use generated::spire::hostservice::common::metrics::v1 as metrics;
pub use generated::spire::hostservice::server::agentstore::v1 as agent_store;
pub use generated::spire::hostservice::server::identityprovider::v1 as identity_provider;
pub use generated::spire::plugin::types;
pub(crate) use generated::spire::service::common::config::v1 as config;
pub(crate) use generated::spire::service::private::init::v1 as init;

/// Plugins of the server.
pub mod server {
    pub use super::generated::spire::plugin::server::bundlepublisher::v1 as bundle_publisher;
    pub use super::generated::spire::plugin::server::credentialcomposer::v1 as credential_composer;
    pub use super::generated::spire::plugin::server::keymanager::v1 as key_manager;
    pub use super::generated::spire::plugin::server::nodeattestor::v1 as node_attestor;
    pub use super::generated::spire::plugin::server::notifier::v1 as notifier;
    pub use super::generated::spire::plugin::server::upstreamauthority::v1 as upstream_authority;
}

/// Plugins of the agent.
pub mod agent {
    pub use super::generated::spire::plugin::agent::keymanager::v1 as key_manager;
    pub use super::generated::spire::plugin::agent::nodeattestor::v1 as node_attestor;
    pub use super::generated::spire::plugin::agent::svidstore::v1 as svid_store;
    pub use super::generated::spire::plugin::agent::workloadattestor::v1 as workload_attestor;
}
