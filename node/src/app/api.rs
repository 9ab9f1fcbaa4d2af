//! What this node serves to agents, administrators and probes.

use std::sync::Arc;

use chancery_api::chancery::access::v1::roles_server::RolesServer;
use chancery_api::chancery::access::v1::sign_ins_server::SignInsServer;
use chancery_api::chancery::cluster::v1::cluster_server::ClusterServer;
use chancery_api::chancery::kubernetes::v1::kubernetes_server::KubernetesServer;
use chancery_api::chancery::oidc::v1::oidc_server::OidcServer;
use chancery_api::chancery::region::v1::region_server::RegionServer;
use chancery_api::chancery::set::v1::sets_server::SetsServer;
use chancery_api::grpc::health::v1::health_server::HealthServer;
use chancery_issuance::authority::{ManualRotation, UpstreamTasks};
use chancery_sign_in::Verifier;
use chancery_transport::{Limits, ListenError, Services, TcpPort, serve_agents};
use tokio::net::TcpListener;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tower::Layer as _;

use super::admin_port::AdminPort;
use super::attestors::{AttestorFiles, attestors};
use super::parts::Parts;
use super::plugins::with_plugin_attestors;
use super::settings::pacing;
use crate::authz::layer::{GateLayer, GateService};
use crate::health::HealthService;
use crate::http_status::{self, Endpoints};
use crate::ratelimit::RateLimits;
use crate::service::access::{RolesService, SignInsService};
use crate::service::cluster::ClusterService;
use crate::service::kubernetes::KubernetesService;
use crate::service::oidc::OidcService;
use crate::service::region::RegionService;
use crate::service::set::SetsService;
use crate::service::{self, gate::LocalGate};

/// Services of the agent port and the admin socket, with the authorization in front of both.
pub(super) struct Api {
    services: GateService<Services>,
    context: service::Context,
}

impl Api {
    /// Starts the background tasks of the services.
    pub(super) fn new(
        parts: &Parts,
        upstream: Option<UpstreamTasks>,
        attestor_files: AttestorFiles,
        verifier: Verifier,
    ) -> Self {
        let Parts {
            config,
            cluster,
            issuance,
            ..
        } = parts;
        let manual_rotation = ManualRotation::new(
            cluster.state.clone(),
            cluster.members.clone(),
            issuance.ca_keys.clone(),
        );
        let built_in = attestors(config, attestor_files, &issuance.issuer, &cluster.state);
        let context = service::Context::new(
            cluster.state.clone(),
            issuance.issuer.clone(),
            manual_rotation,
            cluster.members.clone(),
            issuance.ledger.clone(),
            RateLimits::new(config.ratelimit.clone(), config.trust_domain.clone()),
            pacing(config),
            parts.watches.clone(),
            parts.swarms.clone(),
            parts.meter.clone(),
            parts.audit_reader.clone(),
            parts.reports.clone(),
        )
        .with_attestors(with_plugin_attestors(parts, built_in))
        .with_upstream(upstream)
        .with_federation(parts.federation.clone());
        let gate = Arc::new(LocalGate::new(&context, config.admin_ids.clone()));
        let sign_ins = SignInsService::new(context.clone(), Arc::clone(&gate), verifier.clone());
        let services = Self::services(parts, &context)
            .with(SignInsServer::new(sign_ins))
            .with(SetsServer::new(SetsService::new(
                context.clone(),
                verifier.clone(),
            )))
            .with(RolesServer::new(RolesService::new(
                context.clone(),
                verifier,
            )));
        Self {
            context,
            services: GateLayer::new(gate, parts.process.audit.clone()).layer(services),
        }
    }

    /// What issues the access tokens of the token endpoint.
    pub(super) fn minter(&self) -> service::MinterService {
        service::MinterService::new(self.context.clone())
    }

    pub(super) fn serve_admins(&self, port: AdminPort) -> JoinHandle<()> {
        port.serve(self.services.clone())
    }

    fn services(parts: &Parts, context: &service::Context) -> Services {
        let process = service::Process {
            log: parts.process.log.clone(),
            uptime: parts.process.uptime,
            server_svid: parts.issuance.server_svid.clone(),
            last_backup: service::LastBackup::load(&parts.config.data_dir),
        };
        let cluster = ClusterService::new(
            context.clone(),
            Arc::new(parts.health.clone()),
            parts.keys.token.clone(),
            parts.cluster.finder.clone(),
        );
        let health = HealthService::new(parts.issuance.issuer.clone(), parts.agent_port.clone());
        let oidc = OidcService::new(
            context.clone(),
            parts.config.issuance.jwt_issuer.as_deref(),
            parts.config.web.jwks_uri.as_deref(),
            parts.oidc_keys.clone(),
        );
        let kubernetes = KubernetesService::new(
            parts.cluster.state.clone(),
            parts.config.kubernetes.registrars.clone(),
        );
        let region = RegionService::new(parts.config.region.clone());
        service::all(context, process)
            .with(ClusterServer::new(cluster))
            .with(HealthServer::new(health))
            .with(KubernetesServer::new(kubernetes))
            .with(OidcServer::new(oidc))
            .with(RegionServer::new(region))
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
        let limits = Limits::of_agents(&config.api.limits)
            .within(host.open_files_max)
            .beside(&host.descriptors);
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
        let mut feed = state.registry().subscribe();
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
) {
    for (listener, endpoints) in listeners {
        tasks.spawn(http_status::serve(
            listener,
            endpoints,
            Arc::new(parts.health.clone()),
            parts.process.metrics.clone(),
            parts.host.descriptors.clone(),
            stop.clone(),
        ));
    }
}
