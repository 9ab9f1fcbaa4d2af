//! The agent's external plugins.
//!
//! | module | what it does |
//! | --- | --- |
//! | `node_attestor` | attests this host by a `NodeAttestor` plugin |
//! | `key_manager` | the agent's own keys in a `KeyManager` plugin |
//!
//! `WorkloadAttestor` and `SVIDStore` plugins are beside their built-in counterparts.

mod key_manager;
mod node_attestor;

use std::sync::Arc;

use chancery_client::attest::NodeAttestor;
use chancery_client::credentials::{self, KeyAndCsr, Svid};
use chancery_client::tls::{ClientIdentity, Credential};
use chancery_plugin::{Host, Kind, Plugins, Program};
use rustls::sign::CertifiedKey;
use tonic::service::Routes;

use crate::config::Config;
use key_manager::KeyManager;
use node_attestor::PluginAttestor;

/// The running plugins. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AgentPlugins {
    pub(crate) all: Plugins,
    key_manager: Option<Arc<KeyManager>>,
}

impl AgentPlugins {
    /// Starts them in the background.
    pub(crate) fn start(config: &Config) -> Self {
        let host = Host {
            program: Program::Agent,
            trust_domain: config.trust_domain.clone(),
            services: Routes::default(),
            service_names: Vec::new(),
        };
        let all = Plugins::start(&config.plugins, &host);
        let key_manager = all.of(Kind::KeyManager).next().map(KeyManager::new);
        Self {
            key_manager: key_manager.map(Arc::new),
            all,
        }
    }

    /// The `NodeAttestor` plugin, if there is one.
    pub(crate) fn node_attestor(&self) -> Option<Box<dyn NodeAttestor>> {
        let plugin = self.all.of(Kind::NodeAttestor).next()?;
        Some(Box::new(PluginAttestor(plugin)))
    }

    /// A new key for the agent's own SVID: in the key manager if there is one, else in memory.
    pub(crate) async fn generate_key(&self) -> Result<KeyAndCsr, String> {
        let generated = match &self.key_manager {
            Some(manager) => manager.generate().await,
            None => credentials::generate().map_err(|error| error.to_string()),
        };
        generated.map_err(|why| format!("cannot generate a key: {why}"))
    }

    /// A CSR for the key of the agent's current SVID.
    pub(crate) async fn reuse_current_key(&self, svid: &Svid) -> Result<KeyAndCsr, String> {
        match &self.key_manager {
            Some(manager) if svid.key.is_empty() => manager.reuse_current(&svid.chain).await,
            _ => credentials::reuse(&svid.key)
                .map_err(|why| format!("cannot use the agent's key: {why}")),
        }
    }

    /// A CSR for the `key` of an interrupted attestation. If that is unusable, for a new key.
    pub(crate) async fn reuse_next_key(&self, key: &[u8]) -> Result<KeyAndCsr, String> {
        match (&self.key_manager, credentials::reuse(key)) {
            (_, Ok(reused)) => Ok(reused),
            (Some(manager), Err(_)) => manager.reuse_next().await,
            (None, Err(_)) => self.generate_key().await,
        }
    }

    /// Whether the key of an SVID from an earlier run still exists.
    ///
    /// # Errors
    /// The key manager does not respond.
    pub(crate) async fn has_key_of(&self, svid: &Svid) -> Result<bool, String> {
        match &self.key_manager {
            Some(manager) if svid.key.is_empty() => manager.resume(&svid.chain).await,
            _ => Ok(!svid.key.is_empty()),
        }
    }

    /// The agent's own SVID, for TLS.
    pub(crate) fn credential(&self, svid: &Svid) -> OwnCredential {
        OwnCredential {
            identity: ClientIdentity {
                chain: svid.chain.clone(),
                key: svid.key.to_vec(),
            },
            key_manager: self.key_manager.clone().filter(|_| svid.key.is_empty()),
        }
    }
}

/// The agent's own SVID, wherever its key is.
pub(crate) struct OwnCredential {
    identity: ClientIdentity,
    key_manager: Option<Arc<KeyManager>>,
}

impl Credential for OwnCredential {
    fn certified_key(&self) -> Result<Arc<CertifiedKey>, rustls::Error> {
        match &self.key_manager {
            None => self.identity.certified_key(),
            Some(manager) => {
                let missing = || rustls::Error::General("the key manager lacks the key".into());
                manager.key_of(&self.identity.chain).ok_or_else(missing)
            }
        }
    }
}
