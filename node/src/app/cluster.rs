//! This node's part in the cluster: consensus, on its own runtime, and the replicated state.

use std::sync::Arc;

use anyhow::Context as _;
use chancery_cluster::addresses::MemberFinder;
use chancery_cluster::disk;
use chancery_cluster::left_behind::{LeftBehind, left_behind};
use chancery_cluster::peer_channels::PeerChannels;
use chancery_cluster::peer_keys::PeerKeys;
use chancery_cluster::peers::GrpcPeers;
use chancery_cluster::regions::Regions;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_cluster::{Barriers, Consensus, ConsensusError, Proposer, Start};
use chancery_raft_store::journal::Journal;
use chancery_raft_store::store::Store;
use chancery_server_config::Config;
use tokio::task::JoinHandle;

use super::host::Host;
use super::node::Node;
use super::storage::OpenStorage;

pub(super) struct Cluster {
    pub(super) consensus: Consensus,
    pub(super) proposer: Proposer,
    pub(super) barriers: Barriers,
    /// What this node knows of the others.
    pub(super) members: Members,
    /// By which it recognizes them.
    pub(super) peer_keys: PeerKeys,
    /// Connections to them for reports and searches.
    pub(super) channels: PeerChannels,
    /// Connects to members whose address changed.
    pub(super) finder: MemberFinder,
    /// Reads and writes of everything that issues or serves.
    pub(super) state: StateHandle,
    /// Applied changes that the audit log does not have yet.
    pub(super) journal: Journal,
    pub(super) store: Arc<dyn Store>,
}

impl Cluster {
    /// Starts Raft over `storage`, and what watches the disk below it.
    pub(super) async fn start(
        config: &Config,
        host: &Host,
        node: &Node,
        storage: OpenStorage,
    ) -> anyhow::Result<Self> {
        let OpenStorage {
            storage,
            store,
            disk,
            journal,
        } = storage;
        let peer_keys = PeerKeys::new(storage.registry.clone(), &node.record.pins).introduce(
            node.record.node_id,
            node.record.boot,
            node.plan.own.clone(),
        );
        let peer_tls = node.peer_tls.clone();
        let peers = Arc::new(GrpcPeers::new(peer_tls.clone(), peer_keys.clone()));
        let start = Start {
            disk: disk.clone(),
            cluster_id: node.record.cluster_id.clone(),
            node_id: node.record.node_id,
            boot: node.record.boot,
            peers: Arc::<GrpcPeers>::clone(&peers),
            clock: Arc::clone(&host.clock),
            heartbeat: config.raft.heartbeat(),
            election: config.raft.election(),
            regions: Regions {
                own: config.region.clone(),
                of_leader: config.cluster.leader_region.clone(),
            },
            snapshot_after: u64::from(config.raft.snapshot_after_entries),
            keep_after_snapshot: u64::from(config.raft.entries_kept_after_snapshot),
        };
        let stale_limit = config.issuance.stale_issuance_limit;
        let always_answers_polls = config.issuance.always_answer_polls;
        let external_address = config.api.external_address.clone();
        // What is started here spawns tasks, which belong on the runtime of consensus.
        let started = host.consensus_runtime.spawn(async move {
            let consensus = Consensus::start(start, storage).await?;
            let proposer = Proposer::start(consensus.clone());
            let barriers = Barriers::start(consensus.clone(), stale_limit);
            tokio::spawn(peer_keys.clone().follow());
            let members = Members::start(consensus.clone(), peer_keys.clone());
            tokio::spawn(disk::verify(Arc::clone(&store), consensus.clone()));
            tokio::spawn(disk::watch(
                disk,
                Arc::clone(&store),
                consensus.clone(),
                members.clone(),
            ));
            let state = StateHandle::new(
                consensus.clone(),
                proposer.clone(),
                barriers.clone(),
                stale_limit,
                always_answers_polls,
                members.clone(),
                external_address.map(|address| address.to_string()),
            );
            Ok::<_, ConsensusError>(Self {
                channels: PeerChannels::new(consensus.clone(), peers),
                finder: MemberFinder::new(consensus.clone(), peer_keys.clone(), peer_tls),
                consensus,
                proposer,
                barriers,
                members,
                peer_keys,
                state,
                journal,
                store,
            })
        });
        Ok(started
            .await
            .context("consensus panicked while starting")??)
    }

    /// Changes the membership while this node leads, keeps the leader in its region, and looks for
    /// members that moved. The returned task ends if the cluster was restored or recovered without
    /// this node. Needs the peer port.
    pub(super) fn follow_membership(&self, host: &Host, node: &Node) -> JoinHandle<LeftBehind> {
        let consensus = self.consensus.clone();
        host.consensus_runtime
            .spawn(consensus.drive_membership(self.members.clone()));
        host.consensus_runtime
            .spawn(self.members.clone().keep_leader_in_region());
        host.consensus_runtime
            .spawn(self.finder.clone().search(node.plan.peers.clone()));
        host.consensus_runtime.spawn(left_behind(
            self.consensus.clone(),
            self.barriers.clone(),
            node.plan.clone(),
            node.peer_tls.clone(),
        ))
    }
}
