//! Creates the services, each with the components that it uses.

use chancery_api::chancery::host::v1::hosts_server::HostsServer;
use std::sync::Arc;

use chancery_admission::gate::LocalGate;
use chancery_api::chancery::access::v1::roles_server::RolesServer;
use chancery_api::chancery::access::v1::sign_ins_server::SignInsServer;
use chancery_api::chancery::audit::v1::audit_server::AuditServer;
use chancery_api::chancery::backup::v1::backup_server::BackupServer;
use chancery_api::chancery::cluster::v1::cluster_server::ClusterServer;
use chancery_api::chancery::department::v1::departments_server::DepartmentsServer;
use chancery_api::chancery::department::v1::estate_server::EstateServer;
use chancery_api::chancery::federation::v1::federation_server::FederationServer;
use chancery_api::chancery::inspect::v1::inspect_server::InspectServer;
use chancery_api::chancery::keys::v1::keys_server::KeysServer;
use chancery_api::chancery::keys::v1::offline_ca_server::OfflineCaServer;
use chancery_api::chancery::kubernetes::v1::kubernetes_server::KubernetesServer;
use chancery_api::chancery::ledger::v1::ledger_server::LedgerServer;
use chancery_api::chancery::migrate::v1::migration_server::MigrationServer;
use chancery_api::chancery::nested::v1::nested_server::NestedServer;
use chancery_api::chancery::oidc::v1::oidc_server::OidcServer;
use chancery_api::chancery::region::v1::region_server::RegionServer;
use chancery_api::chancery::returns::v1::returns_server::ReturnsServer;
use chancery_api::chancery::set::v1::sets_server::SetsServer;
use chancery_audit::Reader;
use chancery_cluster::addresses::MemberFinder;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::SelfStatus;
use chancery_common_services::absent_hosts::AbsentHosts;
use chancery_common_services::rebalance::Rebalance;
use chancery_department::meter::Meter;
use chancery_hsm::ReconnectingSigner;
use chancery_inspect::Reports;
use chancery_issuance::authority::{Driver, Issuer, ManualRotation, UpstreamTasks};
use chancery_issuance::ledger::Ledger;
use chancery_platform::Platforms;
use chancery_sign_in::Verifier;
use chancery_spire_services::bundle::own::OwnBundleCache;
use chancery_swarm_services::SwarmsService;
use chancery_transport::Services;
use chancery_web::federation::Federation;

use crate::access::{RolesService, SignInsService};
use crate::audit::AuditService;
use crate::backup::{BackupService, LastBackup};
use crate::cluster::ClusterService;
use crate::department::DepartmentsService;
use crate::federation::FederationService;
use crate::hosts::HostsService;
use crate::inspect::InspectService;
use crate::keys::KeysService;
use crate::kubernetes::KubernetesService;
use crate::ledger::LedgerService;
use crate::migrate::MigrationService;
use crate::nested::{ChildClusters, NestedService};
use crate::offline_ca::OfflineCaService;
use crate::oidc::OidcService;
use crate::region::RegionService;
use crate::returns::ReturnsService;
use crate::set::SetsService;

/// The components that the services for administrators and downstream clusters use.
pub struct AdminServices {
    /// Replicated state.
    pub state: StateHandle,
    /// The authorities of this node.
    pub issuer: Issuer,
    /// Who holds SVIDs of which authority.
    pub ledger: Ledger,
    /// Rotation by administrators.
    pub manual_rotation: ManualRotation,
    /// Creates authorities.
    pub driver: Driver,
    /// `keys.pkcs11.wrappable_keys`.
    pub wrappable_keys: bool,
    /// Key files are encrypted with a passphrase that is not on the servers' disks.
    pub is_passphrase_elsewhere: bool,
    /// The upstream CA, if the cluster has one.
    pub upstream_tasks: Option<UpstreamTasks>,
    /// Fetches the bundles of other trust domains.
    pub federation: Federation,
    /// Reads the audit logs of all nodes.
    pub audit_reader: Reader,
    /// What the nodes know of agents and calls.
    pub reports: Reports,
    /// The departments' use of their quotas.
    pub meter: Meter,
    /// The encoded trust bundle.
    pub own_bundle: OwnBundleCache,
    /// Spreads streams over the nodes.
    pub rebalance: Rebalance,
    /// The service of swarms, which sets can declare too.
    pub templates: SwarmsService,
    /// Knows the rights of a caller.
    pub gate: Arc<LocalGate>,
    /// Knows the identity providers.
    pub verifier: Verifier,
    /// Knows which entries the tokens of platforms get.
    pub platforms: Platforms,
    /// Status of this node.
    pub this: Arc<dyn SelfStatus>,
    /// The HSM, if there is one.
    pub token: Option<Arc<ReconnectingSigner>>,
    /// Connects to members whose address has changed.
    pub finder: MemberFinder,
    /// Finds the offline hosts that need a server.
    pub absent_hosts: AbsentHosts,
    /// When this node last wrote a backup.
    pub last_backup: LastBackup,
    /// Serves the OIDC documents.
    pub oidc: OidcService,
    /// Checks pods.
    pub kubernetes: KubernetesService,
    /// Names this node's region.
    pub region: RegionService,
    /// `agents.return_within` in seconds.
    pub return_within: u32,
}

impl AdminServices {
    /// Adds the services, and starts their background work. Without the gate in front of them they reject
    /// every call.
    pub fn add_to(self, services: Services) -> Services {
        let trust_domain = self.issuer.trust_domain();
        let nested = NestedService {
            state: self.state.clone(),
            issuer: self.issuer.clone(),
            child_clusters: ChildClusters::start(self.state.clone()),
            own_bundle: self.own_bundle.clone(),
            rebalance: self.rebalance.clone(),
        };
        services
            .with(NestedServer::new(nested.clone()))
            .with(EstateServer::new(nested))
            .with(ClusterServer::new(ClusterService {
                wrappable_keys: self.wrappable_keys,
                is_passphrase_elsewhere: self.is_passphrase_elsewhere,
                state: self.state.clone(),
                issuer: self.issuer.clone(),
                manual_rotation: self.manual_rotation.clone(),
                upstream_tasks: self.upstream_tasks.clone(),
                this: self.this.clone(),
                token: self.token.clone(),
                finder: self.finder.clone(),
                absent_hosts: self.absent_hosts.clone(),
            }))
            .with(RolesServer::new(RolesService {
                state: self.state.clone(),
                trust_domain: trust_domain.clone(),
                verifier: self.verifier.clone(),
            }))
            .with(SignInsServer::new(SignInsService {
                state: self.state.clone(),
                issuer: self.issuer.clone(),
                gate: self.gate.clone(),
                verifier: self.verifier.clone(),
            }))
            .with(SetsServer::new(SetsService {
                state: self.state.clone(),
                trust_domain: trust_domain.clone(),
                federation: self.federation.clone(),
                platforms: self.platforms.clone(),
                templates: self.templates.clone(),
                verifier: self.verifier.clone(),
            }))
            .with(AuditServer::new(AuditService {
                state: self.state.clone(),
                trust_domain: trust_domain.clone(),
                audit_reader: self.audit_reader.clone(),
            }))
            .with(DepartmentsServer::new(DepartmentsService {
                state: self.state.clone(),
                issuer: self.issuer.clone(),
                meter: self.meter.clone(),
            }))
            .with(HostsServer::new(HostsService {
                state: self.state.clone(),
            }))
            .with(ReturnsServer::new(ReturnsService {
                state: self.state.clone(),
                return_within: self.return_within,
            }))
            .with(FederationServer::new(FederationService {
                federation: self.federation.clone(),
            }))
            .with(InspectServer::new(InspectService {
                platforms: self.platforms.clone(),
                state: self.state.clone(),
                trust_domain: trust_domain.clone(),
                reports: self.reports.clone(),
                return_within: self.return_within,
            }))
            .with(LedgerServer::new(LedgerService {
                state: self.state.clone(),
                trust_domain: trust_domain.clone(),
                ledger: self.ledger.clone(),
            }))
            .with(MigrationServer::new(MigrationService {
                state: self.state.clone(),
                trust_domain: trust_domain.clone(),
            }))
            .with(KeysServer::new(KeysService::new(
                self.state.clone(),
                self.manual_rotation,
            )))
            .with(BackupServer::new(BackupService::new(
                self.state,
                self.last_backup,
            )))
            .with(OfflineCaServer::new(OfflineCaService(self.driver)))
            .with(OidcServer::new(self.oidc))
            .with(KubernetesServer::new(self.kubernetes))
            .with(RegionServer::new(self.region))
    }
}
