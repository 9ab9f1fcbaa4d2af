//! What this node serves to agents, administrators and probes.

use std::sync::Arc;

use chancery_admin_services::{
    AdminServices, KubernetesService, LastBackup, OidcService, RegionService,
};
use chancery_admission::authz::{GateLayer, GateService};
use chancery_admission::gate::LocalGate;
use chancery_admission::ratelimit::RateLimits;
use chancery_admission::signing_queues::SigningQueues;
use chancery_api::chancery::invite::v1::invitations_server::InvitationsServer;
use chancery_api::chancery::lock::v1::locks_server::LocksServer;
use chancery_api::chancery::rotation::v1::rotation_server::RotationServer;
use chancery_api::chancery::settings::v1::settings_server::SettingsServer;
use chancery_api::grpc::health::v1::health_server::HealthServer;
use chancery_common_services::absent_hosts::AbsentHosts;
use chancery_common_services::rebalance::Rebalance;
use chancery_invite_services::InvitationsService;
use chancery_issuance::authority::{Driver, UpstreamTasks};
use chancery_issuance::signing::SvidSigner;
use chancery_issuance::upstream::Settings as Upstream;
use chancery_istio::IstioCa;
use chancery_lock_services::LocksService;
use chancery_platform::Exchange;
use chancery_rotation_services::RotationService;
use chancery_sign_in::Verifier;
use chancery_spire_services::SpireServices;
use chancery_spire_services::bundle::own::OwnBundleCache;
use chancery_swarm_services::{MinterService, SwarmServices};
use chancery_transport::{Limits, ListenError, Services, Standings, TcpPort, serve_agents};
use tokio::net::TcpListener;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tower::Layer as _;

use super::admin_port::AdminPort;
use super::attestors::{AttestorFiles, attestors};
use super::metrics_svids::MetricsSvids;
use super::parts::Parts;
use super::plugins::with_plugin_attestors;
use super::settings::pacing;
use crate::health::HealthService;
use crate::http_status::{self, Endpoints};

/// Services of the agent port and the admin socket, with the authorization in front of both.
pub(super) struct Api {
    services: GateService<Services>,
    standings: Standings,
    /// Issues the access tokens of the token endpoint.
    pub(super) minter: MinterService,
    /// Issues the SVIDs of platforms' jobs.
    pub(super) exchange: Arc<Exchange>,
    /// Issues the certificates of Istio's proxies.
    pub(super) istio: Option<Arc<IstioCa>>,
    pub(super) locks: LocksService,
}

impl Api {
    /// Starts the background tasks of the services.
    pub(super) fn new(
        parts: &Parts,
        rotation: RotationService,
        upstream: Option<UpstreamTasks>,
        driver: Driver,
        attestor_files: AttestorFiles,
        extra_roots: Vec<Vec<u8>>,
        verifier: Verifier,
    ) -> Self {
        let Parts {
            config,
            cluster,
            issuance,
            ..
        } = parts;
        let (state, issuer) = (&cluster.state, &issuance.issuer);
        let audit = parts.audit_reader.audit();
        let limits = RateLimits::new(config.ratelimit.clone(), config.trust_domain.clone());
        let providers = verifier.clone();
        let gate = Arc::new(LocalGate::new(
            state.clone(),
            config.trust_domain.clone(),
            config.admin_ids.clone(),
            limits.clone(),
            parts.reports.contacts().clone(),
            move |sign_in| super::departments::has_provider(&providers.settings(), sign_in),
        ));
        super::reload::allow(parts, Arc::clone(&gate), limits.clone(), verifier.clone());
        let pacing = pacing(config);
        let spire = SpireServices {
            state: state.clone(),
            issuer: issuer.clone(),
            signer: SvidSigner::new(
                state.clone(),
                issuer.clone(),
                issuance.ledger.clone(),
                audit.clone(),
            ),
            queues: SigningQueues::new(
                state.clone(),
                issuer.clone(),
                pacing.clone(),
                parts.meter.clone(),
            ),
            pacing,
            limits,
            return_within: config.agents.return_within,
            is_spire_server: config.is_spire_server,
            attestors: with_plugin_attestors(parts, attestors(config, attestor_files, state)),
            audit: audit.clone(),
            ledger: issuance.ledger.clone(),
            manual_rotation: parts.manual_rotation.clone(),
            upstream_tasks: upstream,
            federation: parts.federation.clone(),
            platforms: parts.platforms.clone(),
            watches: parts.watches.clone(),
            own_bundle: OwnBundleCache::new(issuer.clone()),
            rebalance: Rebalance::start(state, cluster.members.clone()),
            impaired: parts.health.impaired(),
            log: parts.process.log.clone(),
            uptime: parts.process.uptime,
            server_svid: issuance.server_svid.clone(),
        };
        let swarm = SwarmServices {
            state: state.clone(),
            issuer: issuer.clone(),
            swarms: parts.swarms.clone(),
            signer: spire.signer.clone(),
            queues: spire.queues.clone(),
            audit: audit.clone(),
            verifier: verifier.clone(),
        };
        let exchange = Exchange::new(
            parts.platforms.clone(),
            state.clone(),
            issuer.clone(),
            spire.signer.clone(),
            spire.queues.clone(),
        );
        let istio = config.istio.as_ref().map(|settings| {
            let components = chancery_istio::Components {
                state: state.clone(),
                issuer: issuer.clone(),
                signer: spire.signer.clone(),
                queues: spire.queues.clone(),
                audit: audit.clone(),
                admin_ids: parts.admin_ids.subscribe(),
                sync_seconds: config.kubernetes.bundle_sync_seconds,
            };
            IstioCa::new(settings, extra_roots, components)
        });
        let locks = LocksService {
            state: state.clone(),
            trust_domain: config.trust_domain.clone(),
            gate: Arc::clone(&gate),
            verifier: verifier.clone(),
            watches: parts.watches.clone(),
            has_parent: matches!(config.upstream, Some(Upstream::Parent(_)))
                || config.isolated_parent.is_some(),
            exchanged_prefix: super::attestors::exchanged_prefix(config),
            reports: parts.reports.clone(),
            swarms: parts.swarms.peers.clone(),
            istio: istio.clone(),
            cluster_secret_sha256: parts.node.plan.secret_sha256(),
        };
        let absent_hosts = AbsentHosts {
            state: state.clone(),
            reports: parts.reports.clone(),
            issuer: issuer.clone(),
            return_within: config.agents.return_within,
        };
        let admin = AdminServices {
            absent_hosts: absent_hosts.clone(),
            driver,
            wrappable_keys: config.keys.are_wrappable(),
            is_passphrase_elsewhere: rotation.settings.is_passphrase_elsewhere,
            state: state.clone(),
            issuer: issuer.clone(),
            ledger: issuance.ledger.clone(),
            manual_rotation: spire.manual_rotation.clone(),
            upstream_tasks: spire.upstream_tasks.clone(),
            federation: parts.federation.clone(),
            audit_reader: parts.audit_reader.clone(),
            reports: parts.reports.clone(),
            meter: parts.meter.clone(),
            own_bundle: spire.own_bundle.clone(),
            rebalance: spire.rebalance.clone(),
            templates: swarm.templates(),
            gate: Arc::clone(&gate),
            verifier,
            platforms: parts.platforms.clone(),
            this: Arc::new(parts.health.clone()),
            token: parts.keys.token.clone(),
            finder: cluster.finder.clone(),
            last_backup: LastBackup::load(&config.data_dir),
            oidc: OidcService::new(
                state.clone(),
                config.issuance.jwt_issuer.as_deref(),
                config.web.jwks_uri.as_deref(),
                parts.oidc_keys.clone(),
            ),
            kubernetes: KubernetesService::new(
                state.clone(),
                config.kubernetes.registrars.clone(),
                parts.admin_ids.subscribe(),
                istio.clone(),
            ),
            region: RegionService::new(
                config.region.clone(),
                parts.health.impaired(),
                state.clone(),
            ),
            return_within: config.agents.return_within,
        };
        let invitations = InvitationsService {
            absent_hosts,
            state: state.clone(),
            issuer: issuer.clone(),
            gate: Arc::clone(&gate),
            settings: Arc::clone(&parts.settings.own),
            return_within: config.agents.return_within,
            enrolment_file: config.enrolment_file(),
            refresh_hint: config.web.refresh_hint(),
            bundle_sync_seconds: config.kubernetes.bundle_sync_seconds,
        };
        let health = HealthService::new(issuer.clone(), parts.agent_port.clone());
        let services = admin
            .add_to(swarm.add_to(spire.add_to(Services::default())))
            .with(InvitationsServer::new(invitations))
            .with(SettingsServer::new(parts.settings.clone()))
            .with(LocksServer::new(locks.clone()))
            .with(RotationServer::new(rotation))
            .with(HealthServer::new(health));
        let standings_gate = Arc::clone(&gate);
        Self {
            standings: Standings::new(move |caller| standings_gate.connection_standing(caller)),
            locks,
            minter: swarm.minter(),
            exchange: Arc::new(exchange),
            istio,
            services: GateLayer::new(gate, parts.process.audit.clone()).layer(services),
        }
    }

    pub(super) fn serve_admins(&self, port: AdminPort) -> JoinHandle<()> {
        port.serve(self.services.clone())
    }

    /// The port accepts connections once the server has an SVID.
    pub(super) fn serve_agents(
        &self,
        parts: &Parts,
        port: TcpPort,
        stop: CancellationToken,
        tasks: &mut JoinSet<()>,
    ) -> JoinHandle<Result<(), ListenError>> {
        let Parts { config, host, .. } = parts;
        let limits = Limits {
            standings: self.standings.clone(),
            ..parts.agent_limits.clone()
        };
        tasks.spawn(limits.memory.clone().watch());
        let (address, tls) = (port.local_addr(), Arc::clone(&parts.issuance.tls));
        let served = serve_agents(
            port,
            config.api.proxy_protocol_trusted_cidrs.clone(),
            Arc::clone(&tls),
            Arc::clone(&host.clock),
            limits,
            self.services.clone(),
            stop,
        );
        let state = parts.agent_port.clone();
        tokio::spawn(async move { state.follow(served, address, &tls).await })
    }
}

/// Logs SPIRE's message for the admin socket once the trust bundle exists: SPIRE serves the socket
/// from then on, and scripts wait for the message. The transport logs it for the agent port.
pub(super) fn log_admin_api(parts: &Parts, tasks: &mut JoinSet<()>) {
    let (state, issuer) = (parts.cluster.state.clone(), parts.issuance.issuer.clone());
    let address = parts.config.api.admin_socket.clone();
    tasks.spawn(async move {
        // Subscribes before the first read, so that no change is missed.
        let mut feed = state.registry().subscribe_to_cluster();
        while issuer.bundle().x509_authorities.is_empty() {
            if let Err(RecvError::Closed) = feed.recv().await {
                return;
            }
        }
        tracing::info!(network = "unix", address = %address.display(), "Starting Server APIs");
    });
}

/// Serves health and metrics over HTTP.
pub(super) fn serve_status(
    parts: &Parts,
    listeners: Vec<(TcpListener, Endpoints)>,
    stop: &CancellationToken,
    tasks: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    for (listener, mut endpoints) in listeners {
        if let (true, Some(settings)) = (endpoints.metrics, &parts.config.metrics_tls) {
            let svids = MetricsSvids {
                state: parts.cluster.state.clone(),
                issuer: parts.issuance.issuer.clone(),
                tls: Arc::clone(&parts.issuance.tls),
            };
            endpoints.tls = Some(settings.start(Arc::new(svids), tasks)?);
        }
        tasks.spawn(http_status::serve(
            listener,
            endpoints,
            Arc::new(parts.health.clone()),
            parts.process.metrics.clone(),
            parts.host.descriptors.clone(),
            stop.clone(),
        ));
    }
    Ok(())
}
