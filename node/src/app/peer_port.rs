//! What this node serves to the other nodes.

use std::sync::Arc;

use chancery_api::chancery::audit::v1::audit_copies_server::AuditCopiesServer;
use chancery_api::chancery::audit::v1::audit_peer_server::AuditPeerServer;
use chancery_api::chancery::backup::v1::backup_peer_server::BackupPeerServer;
use chancery_api::chancery::federation::v1::federation_leader_server::FederationLeaderServer;
use chancery_api::chancery::inspect::v1::inspect_peer_server::InspectPeerServer;
use chancery_api::chancery::peer::v1::agents_server::AgentsServer;
use chancery_api::chancery::peer::v1::bootstrap_server::BootstrapServer;
use chancery_api::chancery::peer::v1::custody_server::CustodyServer;
use chancery_api::chancery::rotation::v1::key_copies_server::KeyCopiesServer;
use chancery_api::chancery::rotation::v1::rotation_peer_server::RotationPeerServer;
use chancery_api::chancery::settings::v1::settings_peer_server::SettingsPeerServer;
use chancery_api::chancery::swarm::v1::swarm_peer_server::SwarmPeerServer;
use chancery_api::chancery::web::v1::web_certificates_server::WebCertificatesServer;
use chancery_cluster::formation::{self, Admission};
use chancery_cluster::peer_port;
use chancery_cluster::peers::MESSAGE_BYTES_MAX;
use chancery_cluster::server::PeerServer;
use chancery_issuance::authority::{Certifier, KeyCopiesService};
use chancery_spire_services::watch::AgentsKnown;
use chancery_transport::{Limits, ListenError, Services, TcpPort};
use chancery_web::acme::CertificateService;
use chancery_web::federation::LeaderService;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::kubernetes::pod_membership;
use super::parts::Parts;
use chancery_swarm::SwarmPeerService;

/// Serves the port on the runtime of consensus, until `stop`.
pub(super) fn serve(
    parts: &Parts,
    port: TcpPort,
    stop: CancellationToken,
) -> JoinHandle<Result<(), ListenError>> {
    let Parts { host, node, .. } = parts;
    let peer_keys = parts.cluster.peer_keys.clone();
    let peers = PeerServer::new(
        parts.cluster.consensus.clone(),
        peer_keys.clone(),
        Arc::new(parts.health.clone()),
    );
    let others = services(parts, &peers);
    let limits = Limits::of_peers().beside(&host.descriptors);
    host.consensus_runtime.spawn(peer_port::serve(
        port,
        node.peer_tls.clone(),
        limits,
        peer_keys,
        peers,
        others,
        stop,
    ))
}

/// Those beside `Raft` and `Control`.
fn services(parts: &Parts, peers: &PeerServer) -> Services {
    let Parts {
        cluster, issuance, ..
    } = parts;
    let certifier = Certifier::new(
        peers.clone(),
        cluster.state.clone(),
        issuance.ca_keys.clone(),
    );
    let agents = AgentsKnown::new(
        peers.clone(),
        parts.watches.clone(),
        issuance.ledger.clone(),
    );
    let certificates = CertificateService::new(peers.clone(), issuance.acme.clone());
    let federation = LeaderService::new(peers.clone(), parts.federation.clone());
    let swarms = SwarmPeerService::new(peers.clone(), parts.swarms.clone());
    let audit = chancery_audit::PeerService::new(peers.clone(), parts.audit_reader.clone());
    let reports = chancery_inspect::PeerService::new(peers.clone(), parts.reports.clone());
    let admission = Admission::new(
        parts.node.plan.clone(),
        parts.node.peer_tls.clone(),
        cluster.consensus.clone(),
        cluster.proposer.clone(),
        cluster.barriers.clone(),
        pod_membership(parts),
    );
    Services::default()
        .with(CustodyServer::new(certifier).max_decoding_message_size(Certifier::MESSAGE_BYTES_MAX))
        .with(
            WebCertificatesServer::new(certificates)
                .max_decoding_message_size(CertificateService::MESSAGE_BYTES_MAX),
        )
        .with(
            FederationLeaderServer::new(federation)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
        )
        .with(SwarmPeerServer::new(swarms).max_encoding_message_size(MESSAGE_BYTES_MAX))
        .with(AuditPeerServer::new(audit))
        .with(AuditCopiesServer::new(chancery_audit::CopiesService {
            peers: peers.clone(),
            reader: parts.audit_reader.clone(),
        }))
        .with(SettingsPeerServer::new(
            chancery_settings_services::PeerService {
                peers: peers.clone(),
                own: Arc::clone(&parts.settings.own),
            },
        ))
        .with(RotationPeerServer::new(
            chancery_rotation_services::PeerService {
                peers: peers.clone(),
                state: cluster.state.clone(),
                contacts: parts.reports.contacts().clone(),
            },
        ))
        .with(
            KeyCopiesServer::new(KeyCopiesService {
                peers: peers.clone(),
                finder: cluster.finder.clone(),
                state: cluster.state.clone(),
                ca_keys: issuance.ca_keys.clone(),
            })
            .max_decoding_message_size(KeyCopiesService::MESSAGE_BYTES_MAX),
        )
        .with(BackupPeerServer::new(chancery_backup::PeerService {
            peers: peers.clone(),
            folder: chancery_backup::Folder::of(&parts.config.data_dir),
            cluster_id: parts.node.record.cluster_id.clone(),
        }))
        .with(InspectPeerServer::new(reports))
        .with(AgentsServer::new(agents).max_encoding_message_size(MESSAGE_BYTES_MAX))
        .with(
            BootstrapServer::new(admission).max_decoding_message_size(formation::MESSAGE_BYTES_MAX),
        )
}
