//! The parts of a server that its ports and background tasks work with.

use std::sync::Arc;

use chancery_api::chancery::inspect::v1::Diagnostics;
use chancery_audit::{Changes, Reader, SelfCheck};
use chancery_debug_bundle::without_secrets;
use chancery_department::meter::Meter;
use chancery_identity::id::SpiffeId;
use chancery_inspect::Reports;
use chancery_issuance::authority::ManualRotation;
use chancery_issuance::upstream::Settings as Upstream;
use chancery_platform::Platforms;
use chancery_plugin::Plugins;
use chancery_server_config::Config;
use chancery_settings_services::SettingsService;
use chancery_spire_services::watch::{AdminPaths, Watches};
use chancery_transport::{Limits, Resources};
use chancery_web::bundle::BundleSource;
use chancery_web::federation::{Federation, MemberLink};
use chancery_web::key_set::KeySet;
use chancery_web::swarms::{Offers, SwarmIssuers};
use tokio::sync::watch;

use super::Process;
use super::ca_keys::KeyBackend;
use super::cluster::Cluster;
use super::host::Host;
use super::issuance::Issuance;
use super::node::Node;
use crate::health::{AgentPort, Connections, Health};
use chancery_swarm::Swarms;

pub(super) struct Parts {
    pub(super) config: Config,
    /// The `admin_ids` in force.
    pub(super) admin_ids: watch::Sender<Vec<SpiffeId>>,
    pub(super) process: Process,
    pub(super) host: Host,
    pub(super) node: Node,
    pub(super) keys: KeyBackend,
    pub(super) cluster: Cluster,
    pub(super) issuance: Issuance,
    pub(super) plugins: Plugins,
    /// Bundles of other trust domains.
    pub(super) federation: Federation,
    /// The keys of OIDC discovery.
    pub(super) oidc_keys: KeySet,
    pub(super) agent_port: AgentPort,
    /// The limits of the agent port, with its counters.
    pub(super) agent_limits: Limits,
    pub(super) health: Health,
    /// Agents that follow the registry here.
    pub(super) watches: Watches,
    pub(super) swarms: Swarms,
    pub(super) platforms: Platforms,
    /// Counts the signatures of departments.
    pub(super) meter: Meter,
    /// Records applied changes in the audit log.
    pub(super) changes: Changes,
    pub(super) audit_reader: Reader,
    /// What only each node knows, for people.
    pub(super) reports: Reports,
    pub(super) settings: SettingsService,
    pub(super) manual_rotation: ManualRotation,
}

impl Parts {
    #[expect(clippy::too_many_arguments, reason = "one for each step of the start")]
    pub(super) fn new(
        config: Config,
        process: Process,
        host: Host,
        node: Node,
        keys: KeyBackend,
        cluster: Cluster,
        issuance: Issuance,
        plugins: &Plugins,
    ) -> Self {
        let agent_port = AgentPort::default();
        let agent_limits = agent_limits(&config, &host);
        let connections = Connections::new(&agent_limits);
        let reported_connections = connections.clone();
        let issuer = issuance.issuer.clone();
        let own_bundle: BundleSource = Arc::new(move || issuer.bundle());
        let members = MemberLink {
            keys: cluster.peer_keys.clone(),
            tls: node.peer_tls.clone(),
        };
        let jwt_issuer = config.issuance.jwt_issuer.as_deref();
        let offers = Offers {
            introspection: config.web.introspection.clone(),
            access_tokens: config.issuance.enable_access_tokens,
            token_endpoint: config.web.token_endpoint.is_some(),
        };
        let issuers = SwarmIssuers::new(cluster.state.clone(), jwt_issuer, offers);
        // An UpstreamAuthority plugin may lead to other servers of the trust domain too.
        let is_downstream = matches!(
            config.upstream,
            Some(Upstream::Parent(_) | Upstream::Plugin)
        );
        let (audit, trust_domain) = (process.audit.clone(), config.trust_domain.as_str());
        let changes = Changes::new(audit.clone(), cluster.journal.clone(), trust_domain);
        let (state, channels) = (cluster.state.clone(), cluster.channels.clone());
        let audit_check = SelfCheck::new(audit.clone());
        let reports = Reports::new(
            state.clone(),
            cluster.members.clone(),
            channels.clone(),
            audit_check,
            diagnostics(&process),
            move || reported_connections.report(),
        );
        if let Some(restore) = crate::backup::ReplayReport::load(&config.data_dir) {
            reports.contacts().refused().set_lost(restore.lost_hosts);
        }
        Self {
            manual_rotation: ManualRotation::new(
                state.clone(),
                cluster.members.clone(),
                issuance.ca_keys.clone(),
                matches!(config.upstream, Some(Upstream::Manual(_))),
            ),
            settings: SettingsService {
                state: state.clone(),
                channels: channels.clone(),
                own: Arc::clone(&process.settings),
            },
            audit_reader: Reader::new(changes.clone(), state, channels),
            changes,
            platforms: Platforms::default(),
            meter: Meter::default(),
            swarms: Swarms::new(
                cluster.state.clone(),
                members.clone(),
                issuers,
                is_downstream,
                config.issuance.user_issuer_ca_file.clone(),
            ),
            oidc_keys: KeySet::new(
                cluster.state.clone(),
                Arc::clone(&own_bundle),
                config.web.own_keys_only,
            ),
            federation: Federation::new(
                cluster.state.clone(),
                members,
                config.web.federation.clone(),
                config.trust_domain.clone(),
                own_bundle,
            ),
            health: Health::new(
                &config,
                Arc::clone(&process.settings),
                cluster.state.clone(),
                issuance.issuer.clone(),
                Arc::clone(&issuance.tls),
                cluster.members.clone(),
                issuance.ledger.clone(),
                agent_port.clone(),
                connections,
                plugins.clone(),
                audit,
            ),
            plugins: plugins.clone(),
            agent_port,
            agent_limits,
            watches: Watches::start(
                cluster.state.clone(),
                reports.contacts().clone(),
                AdminPaths::new(&config.trust_domain, &config.admin_ids),
            ),
            reports,
            admin_ids: watch::Sender::new(config.admin_ids.clone()),
            config,
            process,
            host,
            node,
            keys,
            cluster,
            issuance,
        }
    }
}

fn agent_limits(config: &Config, host: &Host) -> Limits {
    let resources = Resources {
        memory_bytes: chancery_inspect::memory_limit_bytes(),
        open_files: host.open_files_max,
    };
    let limits = Limits::of_agents(&config.api.limits, resources).beside(&host.descriptors);
    tracing::info!(
        connections = limits.connections_max,
        limited_by = limits.limited_by.as_str(),
        "limit of connections on the agent port"
    );
    limits
}

/// This node's part of a debug bundle.
fn diagnostics(process: &Process) -> impl Fn() -> Diagnostics + use<> {
    let (metrics, log) = (process.metrics.clone(), process.log_file.clone());
    let version = format!(
        "chancery {} {}",
        env!("CARGO_PKG_VERSION"),
        process.commit.unwrap_or_default()
    );
    move || Diagnostics {
        version: version.trim_end().to_owned(),
        metrics: without_secrets(&chancery_telemetry::page(&metrics)),
        log: without_secrets(&log.recent()),
        ..Diagnostics::default()
    }
}
