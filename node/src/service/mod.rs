//! The gRPC services: one thin module per API, which converts between messages and records.
//!
//! - A service never reads state, decides, and then writes. Decisions that depend on state are
//!   made when the command is applied (`raft-store`).
//! - It reads state through [`StateHandle`], whose methods name how fresh the state is.
//! - Every method requires the [`Permit`] of its call, so an unauthorized call cannot be served.
//! - An error that makes an agent drop its identity is returned only after a read barrier. Without
//!   a quorum the call fails with UNAVAILABLE instead.
//!
//! Authentication is in `transport`, authorization in `authz`, signing in `issuance`.

pub mod access;
mod activator;
mod agent;
mod audit;
mod backup;
mod batch;
mod bundle;
pub mod cluster;
mod debug;
mod department;
pub mod entry;
mod federation;
pub mod fuzzing;
pub mod gate;
mod inspect;
mod keys;
pub mod kubernetes;
mod ledger;
mod local_authority;
mod logger;
mod migrate;
mod nested;
pub mod oidc;
pub mod page;
mod propagation;
mod rebalance;
pub mod region;
pub mod set;
mod status;
mod svid;
mod swarm;
pub mod timestamp;
mod trust_domain;
mod trust_domain_error;
pub mod watch;
mod wire;

use std::time::Duration;

use chancery_api::chancery::audit::v1::audit_server::AuditServer;
use chancery_api::chancery::backup::v1::backup_server::BackupServer;
use chancery_api::chancery::department::v1::departments_server::DepartmentsServer;
use chancery_api::chancery::department::v1::estate_server::EstateServer;
use chancery_api::chancery::federation::v1::federation_server::FederationServer;
use chancery_api::chancery::inspect::v1::inspect_server::InspectServer;
use chancery_api::chancery::keys::v1::keys_server::KeysServer;
use chancery_api::chancery::ledger::v1::ledger_server::LedgerServer;
use chancery_api::chancery::migrate::v1::migration_server::MigrationServer;
use chancery_api::chancery::nested::v1::nested_server::NestedServer;
use chancery_api::chancery::signing::v1::signing_server::SigningServer;
use chancery_api::chancery::swarm::v1::access_token_authority_server::AccessTokenAuthorityServer;
use chancery_api::chancery::swarm::v1::minter_server::MinterServer;
use chancery_api::chancery::swarm::v1::revocations_server::RevocationsServer;
use chancery_api::chancery::swarm::v1::swarms_server::SwarmsServer;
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
use chancery_audit::{Audit, Reader};
use chancery_base::environment::Stopwatch;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_department::meter::Meter;
use chancery_department::sight::Sight;
use chancery_identity::id::SpiffeId;
use chancery_inspect::Reports;
use chancery_issuance::authority::{Issuer, ManualRotation, ServerSvid, UpstreamTasks};
use chancery_issuance::ledger::Ledger;
use chancery_issuance::signing::SvidSigner;
use chancery_raft_store::Actor;
use chancery_raft_store::model::AuthorityKind;
use chancery_telemetry::LogLevels;
use chancery_transport::{Caller, Services};
use chancery_web::federation::Federation;
use tonic::{Request, Status};

use self::agent::AgentVersions;
pub use self::backup::LastBackup;
use self::bundle::own::OwnBundleCache;
use self::nested::ChildClusters;
pub use self::nested::estate::bundles as estate_bundles;
use self::rebalance::Rebalance;
pub use self::swarm::MinterService;
use self::watch::Watches;
use crate::authz::{CallDeadline, Permit};
use crate::pacing::{Lane, Pacing, Slots};
use crate::ratelimit::{Allowance, RateLimits};
use chancery_swarm::Swarms;

/// What the services share; one per node. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    state: StateHandle,
    issuer: Issuer,
    signer: SvidSigner,
    audit: Audit,
    audit_reader: Reader,
    reports: Reports,
    manual_rotation: ManualRotation,
    members: Members,
    ledger: Ledger,
    limits: RateLimits,
    pacing: Pacing,
    agent_versions: AgentVersions,
    attestors: Attestors,
    watches: Watches,
    swarms: Swarms,
    meter: Meter,
    child_clusters: ChildClusters,
    own_bundle: OwnBundleCache,
    rebalance: Rebalance,
    upstream_tasks: Option<UpstreamTasks>,
    federation: Option<Federation>,
}

impl Context {
    /// Starts the services' background work on the current runtime.
    #[allow(clippy::too_many_arguments, reason = "each is a different component")]
    pub fn new(
        state: StateHandle,
        issuer: Issuer,
        manual_rotation: ManualRotation,
        members: Members,
        ledger: Ledger,
        limits: RateLimits,
        pacing: Pacing,
        watches: Watches,
        swarms: Swarms,
        meter: Meter,
        audit_reader: Reader,
        reports: Reports,
    ) -> Self {
        let audit = audit_reader.audit().clone();
        let agent_versions = AgentVersions::start(state.clone());
        let child_clusters = ChildClusters::start(state.clone());
        let own_bundle = OwnBundleCache::new(issuer.clone());
        let rebalance = Rebalance::start(&state, members.clone());
        Self {
            signer: SvidSigner::new(state.clone(), issuer.clone(), ledger.clone(), audit.clone()),
            audit,
            audit_reader,
            reports,
            state,
            issuer,
            manual_rotation,
            members,
            ledger,
            limits,
            pacing,
            agent_versions,
            attestors: Attestors::default(),
            watches,
            swarms,
            meter,
            child_clusters,
            own_bundle,
            rebalance,
            upstream_tasks: None,
            federation: None,
        }
    }

    /// Adds node attestors; join tokens always work.
    #[must_use]
    pub fn with_attestors(mut self, attestors: Attestors) -> Self {
        self.attestors = attestors;
        self
    }

    /// The queue in which requests wait for a signature by authorities of this kind.
    fn signing_queue(&self, kind: AuthorityKind) -> &Slots {
        self.pacing.slots(self.issuer.signs_in_token(kind))
    }

    /// Takes signatures for an SVID with this path from the quotas of its departments.
    fn take_signatures(&self, path: &str, count: u32) -> Result<(), Status> {
        let now = self.state.consensus().clock().boottime();
        self.meter.take(&self.state.local(), path, count, now)
    }

    /// The lane of the signing queues for SVIDs with this path.
    fn lane(&self, path: &str) -> Lane {
        let directory = self.state.local();
        Lane(
            directory
                .departments()
                .of_path(path)
                .map(|department| department.name.as_str().into()),
        )
    }

    /// Time over which agents replace the X.509-SVIDs of a tainted authority. Assumes that this
    /// node has to sign all of them, because the other nodes may be down.
    fn renewal_window(&self) -> Duration {
        let (known, members) = {
            let directory = self.state.local();
            let known = directory.entry_count() + directory.agent_count();
            (known, directory.members().count())
        };
        // Each agent has its own SVID for an entry, and agents are spread over the nodes.
        let issued = self.ledger.unrenewed_svids().saturating_mul(members);
        let in_token = self.issuer.signs_in_token(AuthorityKind::X509);
        self.pacing.window(known.max(issued), in_token)
    }

    /// Sets the upstream CA, if the cluster has one.
    #[must_use]
    pub fn with_upstream(mut self, upstream_tasks: Option<UpstreamTasks>) -> Self {
        self.upstream_tasks = upstream_tasks;
        self
    }

    /// Sets what fetches the bundles of other trust domains.
    #[must_use]
    pub fn with_federation(mut self, federation: Federation) -> Self {
        self.federation = Some(federation);
        self
    }

    fn federation(&self) -> Result<&Federation, Status> {
        let federation = self.federation.as_ref();
        federation.ok_or_else(|| Status::unavailable("this server is starting; try again"))
    }
}

/// This process, for the services that are about it.
pub struct Process {
    /// Its log levels.
    pub log: LogLevels,
    /// Started with the process.
    pub uptime: Stopwatch,
    /// The SVID that it presents to clients.
    pub server_svid: ServerSvid,
    /// When it last wrote a backup.
    pub last_backup: LastBackup,
}

/// The services that need only the context. Without a [`gate`] in front of them they reject every call.
fn of_context(context: &Context) -> Services {
    Services::default()
        .with(AgentServer::new(agent::AgentService::new(context.clone())))
        .with(EntryServer::new(entry::EntryService::new(context.clone())))
        .with(SvidServer::new(svid::SvidService::new(context.clone())))
        .with(SigningServer::new(svid::SvidService::new(context.clone())))
        .with(BundleServer::new(bundle::BundleService::new(
            context.clone(),
        )))
        .with(LocalAuthorityServer::new(
            local_authority::LocalAuthorityService::new(context.clone()),
        ))
        .with(TrustDomainServer::new(
            trust_domain::TrustDomainService::new(context.clone()),
        ))
        .with(FederationServer::new(federation::FederationService::new(
            context.clone(),
        )))
        .with(LedgerServer::new(ledger::LedgerService::new(
            context.clone(),
        )))
        .with(SwarmsServer::new(swarm::SwarmsService::new(
            context.clone(),
        )))
        .with(MinterServer::new(swarm::MinterService::new(
            context.clone(),
        )))
        .with(RevocationsServer::new(swarm::RevocationsService::new(
            context.clone(),
        )))
        .with(WagAuthorityServer::new(
            local_authority::LocalAuthorityService::new(context.clone()),
        ))
        .with(AccessTokenAuthorityServer::new(
            local_authority::LocalAuthorityService::new(context.clone()),
        ))
        .with(AuditServer::new(audit::AuditService(context.clone())))
        .with(InspectServer::new(inspect::InspectService(context.clone())))
        .with(DepartmentsServer::new(department::DepartmentsService(
            context.clone(),
        )))
        .with(EstateServer::new(nested::estate::EstateService(
            context.clone(),
        )))
        .with(WatchServer::new(watch::WatchService::new(context.clone())))
        .with(NestedServer::new(nested::NestedService::new(
            context.clone(),
        )))
        .with(MigrationServer::new(migrate::MigrationService::new(
            context.clone(),
        )))
}

/// The services of the admin socket and the agent port; the table in `authz` says who may call them.
/// `app` adds [`cluster::ClusterService`] and `health::HealthService`, which need more of the node's
/// state.
pub fn all(context: &Context, process: Process) -> Services {
    let Process {
        log,
        uptime,
        server_svid,
        last_backup,
    } = process;
    of_context(context)
        .with(BackupServer::new(backup::BackupService::new(
            context.clone(),
            last_backup,
        )))
        .with(KeysServer::new(keys::KeysService::new(context.clone())))
        .with(LoggerServer::new(logger::LoggerService::new(log)))
        .with(DebugServer::new(debug::DebugService::new(
            context.clone(),
            server_svid,
            uptime,
        )))
}

/// The proof that the call was authorized. Every method checks it first.
fn permit<T>(request: &Request<T>) -> Result<&Permit, Status> {
    Permit::of(request.extensions())
}

/// What the caller of an authorized call may see.
fn sight<T>(context: &Context, request: &Request<T>) -> Result<Sight, Status> {
    let rights = permit(request)?.rights();
    let of_member = rights.map(|(rights, right)| Sight::of(&context.state.local(), rights, right));
    Ok(of_member.unwrap_or_default())
}

/// The caller of an authorized call, for its commands and audit events.
fn actor<T>(request: &Request<T>) -> Result<Actor, Status> {
    Ok(permit(request)?.actor().clone())
}

/// The caller's share of the method's rate limit. Each method takes from it at the same point as
/// SPIRE.
fn allowance<T>(context: &Context, request: &Request<T>) -> Result<Allowance, Status> {
    let method = permit(request)?.method();
    let extensions = request.extensions();
    let caller = extensions.get::<Caller>();
    let caller = caller.ok_or_else(|| Status::internal("caller is unknown"))?;
    context.limits.allowance(method, caller, deadline(request)?)
}

/// The error of the methods for WIT keys while WIT-SVIDs are disabled: SPIRE's before 1.16.
fn check_wit_enabled(context: &Context) -> Result<(), Status> {
    let disabled = || Status::unimplemented("WIT-SVID functionality is not yet implemented");
    let is_enabled = context.issuer.issues(AuthorityKind::Wit);
    is_enabled.then_some(()).ok_or_else(disabled)
}

/// When the caller stops waiting.
fn deadline<T>(request: &Request<T>) -> Result<CallDeadline, Status> {
    CallDeadline::of(request.extensions())
}

/// The agent that calls.
fn calling_agent<T>(request: &Request<T>) -> Result<&SpiffeId, Status> {
    let agent = permit(request)?.agent();
    agent.ok_or_else(|| Status::internal("caller ID missing from request context"))
}
