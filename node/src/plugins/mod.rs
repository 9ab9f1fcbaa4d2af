//! What the server offers to external plugins, and the types of plugins that no other module calls.
//!
//! | module | what it does |
//! | --- | --- |
//! | `host_services` | `AgentStore` and `IdentityProvider` |
//! | `node_attestor` | attests agents by a `NodeAttestor` plugin |
//! | `publish` | sends the trust bundle to `Notifier` and `BundlePublisher` plugins |

mod host_services;
mod node_attestor;
mod publish;

use chancery_cluster::state_handle::StateHandle;
use chancery_identity::bundle::{JwtAuthority, X509Authority};
use chancery_issuance::authority::Issuer;
use chancery_plugin::sdk::types;

pub(crate) use host_services::HostServices;
pub(crate) use node_attestor::PluginAttestor;
pub(crate) use publish::publish_bundles;

/// The parts of a running server that plugins use.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
}

impl Server {
    /// The trust bundle; `None` before it has a root.
    fn bundle(&self) -> Option<types::Bundle> {
        let bundle = self.issuer.bundle();
        let root = |root: &X509Authority| types::X509Certificate {
            asn1: root.der().to_vec(),
            tainted: root.is_tainted(),
        };
        let key = |key: &JwtAuthority| types::JwtKey {
            public_key: key.spki_der().to_vec(),
            key_id: key.kid().to_owned(),
            expires_at: key.expires_at(),
            tainted: key.is_tainted(),
        };
        let wit_key = |key: &JwtAuthority| types::WitKey {
            public_key: key.spki_der().to_vec(),
            key_id: key.kid().to_owned(),
            expires_at: key.expires_at(),
            tainted: key.is_tainted(),
        };
        (!bundle.x509_authorities.is_empty()).then(|| types::Bundle {
            trust_domain: bundle.trust_domain.as_str().to_owned(),
            x509_authorities: bundle.x509_authorities.iter().map(root).collect(),
            jwt_authorities: bundle.jwt_authorities.iter().map(key).collect(),
            refresh_hint: bundle.refresh_hint,
            sequence_number: bundle.sequence,
            wit_authorities: bundle.wit_authorities.iter().map(wit_key).collect(),
        })
    }
}
