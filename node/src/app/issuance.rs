//! The issuer of SVIDs, with its CA keys and the ledger of holders.

use std::sync::Arc;

use anyhow::Context as _;
use chancery_audit::Audit;
use chancery_issuance::authority::{CaKeys, Intermediates, Issuer, ServerSvid};
use chancery_issuance::composer::Composers;
use chancery_issuance::ledger::Ledger;
use chancery_plugin::{Kind, Plugins};
use chancery_server_config::Config;
use chancery_transport::TlsState;
use chancery_web::acme::AcmeStore;

use super::ca_keys::KeyBackend;
use super::cluster::Cluster;
use super::node::Node;
use super::settings::{lifetimes, seconds};
use super::web::acme_store;

pub(super) struct Issuance {
    pub(super) ca_keys: CaKeys,
    pub(super) issuer: Issuer,
    pub(super) composers: Composers,
    /// Holders of SVIDs, by authority.
    pub(super) ledger: Ledger,
    /// This server's own SVID.
    pub(super) server_svid: ServerSvid,
    /// The TLS of the agent port: the server SVID and the roots of its clients.
    pub(super) tls: Arc<TlsState>,
    /// Certificates of the public HTTPS endpoints from an ACME server.
    pub(super) acme: AcmeStore,
}

impl Issuance {
    /// Nothing is signed before the tasks of [`super::background`] have found an authority.
    pub(super) fn new(
        config: &Config,
        node: &Node,
        cluster: &Cluster,
        keys: &KeyBackend,
        plugins: &Plugins,
        audit: Audit,
    ) -> anyhow::Result<Self> {
        let trust_domain = &config.trust_domain;
        let intermediates = Intermediates::new(
            trust_domain.clone(),
            seconds(config.issuance.intermediate_ttl),
            super::key_type(config.issuance.intermediate_key_type),
            cluster.members.clone(),
        );
        let ca_keys = CaKeys::new(Arc::clone(&keys.signer), intermediates);
        let server_svid = ServerSvid::default();
        let composers: Composers = plugins.of(Kind::CredentialComposer).collect();
        let issuer = Issuer::new(
            cluster.state.clone(),
            ca_keys.clone(),
            composers.clone(),
            lifetimes(config),
            trust_domain.clone(),
            server_svid.clone(),
        );
        let ledger = Ledger::open(
            cluster.state.clone(),
            node.record.boot,
            &config.data_dir,
            audit,
        )
        .map_err(anyhow::Error::msg)
        .context("cannot open the ledger of holders")?;
        let tls = TlsState::new(trust_domain.clone(), config.admin_ids.iter().cloned());
        let registry = cluster.state.registry().clone();
        tls.refuse_protocols(Box::new(move |protocol| {
            chancery_client::servers::cluster::excludes(protocol, registry.read().cluster().ids())
        }));
        tls.set_node_key(
            node.peer_tls
                .identity()
                .context("TLS does not support the node's key")?,
        );
        Ok(Self {
            acme: acme_store(config)?,
            ca_keys,
            issuer,
            composers,
            ledger,
            server_svid,
            tls,
        })
    }
}
