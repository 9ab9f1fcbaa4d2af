//! Starts the external plugins, and the leader's tasks that call them.

use std::ops::Deref;
use std::sync::Arc;

use chancery_attest::Attestors;
use chancery_plugin::{Host, Kind, Plugins, Program};
use chancery_server_config::Config;
use tokio::task::JoinSet;

use super::parts::Parts;
use crate::plugins::{HostServices, PluginAttestor, Server, publish_bundles};

/// The plugins of a server, with their host services.
pub(super) struct ServerPlugins {
    plugins: Plugins,
    services: HostServices,
}

impl Deref for ServerPlugins {
    type Target = Plugins;

    fn deref(&self) -> &Plugins {
        &self.plugins
    }
}

impl ServerPlugins {
    /// Early, because a plugin may have the CA keys. Host services fail until [`Self::serve`].
    pub(super) fn start(config: &Config) -> Self {
        let services = HostServices::default();
        let host = Host {
            program: Program::Server,
            trust_domain: config.trust_domain.clone(),
            services: services.routes(),
            service_names: HostServices::NAMES.into(),
        };
        Self {
            plugins: Plugins::start(&config.plugins, &host),
            services,
        }
    }

    /// Serves the host services, and sends the trust bundle to plugins while this node leads.
    pub(super) fn serve(&self, parts: &Parts, tasks: &mut JoinSet<()>) {
        let server = Server {
            state: parts.cluster.state.clone(),
            issuer: parts.issuance.issuer.clone(),
        };
        self.services.set(server.clone());
        for kind in [Kind::Notifier, Kind::BundlePublisher] {
            for plugin in parts.plugins.of(kind) {
                let server = server.clone();
                let task = move || publish_bundles(kind, plugin.clone(), server.clone());
                tasks.spawn(parts.cluster.consensus.clone().while_leader(task));
            }
        }
    }
}

/// Adds the `NodeAttestor` plugins to the built-in attestors.
pub(super) fn with_plugin_attestors(parts: &Parts, mut attestors: Attestors) -> Attestors {
    for plugin in parts.plugins.of(Kind::NodeAttestor) {
        let trust_domain = parts.config.trust_domain.clone();
        attestors.add(Arc::new(PluginAttestor {
            plugin,
            trust_domain,
        }));
    }
    attestors
}
