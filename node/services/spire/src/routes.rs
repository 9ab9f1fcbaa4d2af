//! Creates the services, each with the components that it uses.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use chancery_admission::pacing::Pacing;
use chancery_admission::ratelimit::RateLimits;
use chancery_admission::signing_queues::SigningQueues;
use chancery_api::chancery::signing::v1::signing_server::SigningServer;
use chancery_api::chancery::swarm::v1::access_token_authority_server::AccessTokenAuthorityServer;
use chancery_api::chancery::swarm::v1::wag_authority_server::WagAuthorityServer;
use chancery_api::chancery::watch::v1::watch_server::WatchServer;
use chancery_api::spire::api::server::agent::v1::agent_server::AgentServer;
use chancery_api::spire::api::server::bundle::v1::bundle_server::BundleServer;
use chancery_api::spire::api::server::debug::v1::debug_server::DebugServer;
use chancery_api::spire::api::server::entry::v1::entry_server::EntryServer;
use chancery_api::spire::api::server::localauthority::v1::local_authority_server::LocalAuthorityServer;
use chancery_api::spire::api::server::logger::v1::logger_server::LoggerServer;
use chancery_api::spire::api::server::svid::v1::svid_server::SvidServer;
use chancery_api::spire::api::server::trustdomain::v1::trust_domain_server::TrustDomainServer;
use chancery_attest::Attestors;
use chancery_audit::Audit;
use chancery_base::environment::Stopwatch;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::rebalance::Rebalance;
use chancery_issuance::authority::{Issuer, ManualRotation, ServerSvid, UpstreamTasks};
use chancery_issuance::ledger::Ledger;
use chancery_issuance::signing::SvidSigner;
use chancery_platform::Platforms;
use chancery_telemetry::LogLevels;
use chancery_transport::Services;
use chancery_web::federation::Federation;

use crate::agent::{AgentService, AgentVersions};
use crate::bundle::BundleService;
use crate::bundle::own::OwnBundleCache;
use crate::debug::DebugService;
use crate::entry::EntryService;
use crate::entry::recreated::Recreated;
use crate::local_authority::LocalAuthorityService;
use crate::logger::LoggerService;
use crate::svid::SvidService;
use crate::trust_domain::TrustDomainService;
use crate::watch::{Heartbeats, WatchService, Watches};

/// The components that SPIRE's services use.
pub struct SpireServices {
    /// Replicated state.
    pub state: StateHandle,
    /// The authorities of this node.
    pub issuer: Issuer,
    /// Signs and records SVIDs.
    pub signer: SvidSigner,
    /// What an SVID passes before it is signed.
    pub queues: SigningQueues,
    /// The queues of `queues`, for their rate.
    pub pacing: Pacing,
    /// Rate limits.
    pub limits: RateLimits,
    /// Node attestors; join tokens always work.
    pub attestors: Attestors,
    /// `agents.return_within` in seconds.
    pub return_within: u32,
    /// This node's audit log.
    pub audit: Audit,
    /// Who holds SVIDs of which authority.
    pub ledger: Ledger,
    /// Rotation by administrators.
    pub manual_rotation: ManualRotation,
    /// The upstream CA, if the cluster has one.
    pub upstream_tasks: Option<UpstreamTasks>,
    /// Fetches the bundles of other trust domains.
    pub federation: Federation,
    /// Knows which entries the tokens of platforms get.
    pub platforms: Platforms,
    /// Open streams of agents.
    pub watches: Watches,
    /// The encoded trust bundle.
    pub own_bundle: OwnBundleCache,
    /// Spreads streams over the nodes.
    pub rebalance: Rebalance,
    /// Whether clients should prefer other nodes.
    pub impaired: Arc<AtomicBool>,
    /// Log levels of this process.
    pub log: LogLevels,
    /// Started with the process.
    pub uptime: Stopwatch,
    /// The SVID that this node presents to clients.
    pub server_svid: ServerSvid,
    /// Whether the program runs as `spire-server`.
    pub is_spire_server: bool,
}

impl SpireServices {
    /// Adds the services, and starts their background work. Without the gate in front of them they reject
    /// every call.
    pub fn add_to(self, services: Services) -> Services {
        let trust_domain = self.issuer.trust_domain();
        let recreated = Recreated::start(self.state.clone());
        let svid = Arc::new(SvidService {
            state: self.state.clone(),
            issuer: self.issuer.clone(),
            signer: self.signer.clone(),
            queues: self.queues.clone(),
            limits: self.limits.clone(),
            recreated: recreated.clone(),
        });
        let authority = LocalAuthorityService {
            state: self.state.clone(),
            issuer: self.issuer.clone(),
            manual_rotation: self.manual_rotation.clone(),
        };
        services
            .with(AgentServer::new(AgentService {
                state: self.state.clone(),
                trust_domain: trust_domain.clone(),
                signer: self.signer.clone(),
                queues: self.queues.clone(),
                limits: self.limits.clone(),
                attestors: self.attestors.clone(),
                return_within: self.return_within,
                contacts: self.watches.contacts().clone(),
                audit: self.audit.clone(),
                agent_versions: AgentVersions::start(self.state.clone()),
            }))
            .with(EntryServer::new(EntryService::new(
                self.state.clone(),
                trust_domain.clone(),
                self.federation.clone(),
                self.platforms.clone(),
                self.watches.clone(),
                recreated,
                self.is_spire_server,
            )))
            .with(SvidServer::from_arc(Arc::clone(&svid)))
            .with(SigningServer::from_arc(svid))
            .with(BundleServer::new(BundleService {
                state: self.state.clone(),
                issuer: self.issuer.clone(),
                limits: self.limits.clone(),
                upstream_tasks: self.upstream_tasks.clone(),
                contacts: self.watches.contacts().clone(),
            }))
            .with(LocalAuthorityServer::new(authority.clone()))
            .with(WagAuthorityServer::new(authority.clone()))
            .with(AccessTokenAuthorityServer::new(authority))
            .with(TrustDomainServer::new(TrustDomainService {
                state: self.state.clone(),
                trust_domain: trust_domain.clone(),
                federation: self.federation.clone(),
            }))
            .with(WatchServer::new(WatchService {
                state: self.state.clone(),
                issuer: self.issuer.clone(),
                ledger: self.ledger.clone(),
                pacing: self.pacing.clone(),
                watches: self.watches.clone(),
                own_bundle: self.own_bundle.clone(),
                rebalance: self.rebalance.clone(),
                heartbeats: Heartbeats::new(self.impaired),
                return_within: self.return_within,
            }))
            .with(DebugServer::new(DebugService {
                state: self.state.clone(),
                issuer: self.issuer.clone(),
                server_svid: self.server_svid.clone(),
                uptime: self.uptime,
            }))
            .with(LoggerServer::new(LoggerService::new(self.log)))
    }
}
