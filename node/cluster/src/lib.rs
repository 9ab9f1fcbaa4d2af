//! Consensus for the rest of the node: propose a command, pass a read barrier, ask for the age of
//! the local state or for the leader.
//!
//! Only this crate and `raft-store` use openraft. The Raft core, its log writer and the peer
//! network run on their own tokio runtime, so that a signing load cannot delay heartbeats.
//!
//! Invariants:
//!
//! - A node whose disk is older than its peers remember runs no Raft until it has copied their
//!   state. Every start has a random number beside its count. Nothing that must be unique depends
//!   on a counter from one disk alone.
//! - A node never discards a log entry that it knows is committed. It compares every append and
//!   snapshot with its own log first. After a contradiction it runs no Raft on that data again.
//! - Nodes identify each other by the public keys in the membership. Each call between nodes names
//!   its target, and any other node refuses it.

pub mod absence;
pub mod addresses;
pub mod agreement;
mod append;
pub mod barrier;
pub mod catch_up;
mod change_quota;
mod clock_vote;
pub mod conditions;
mod departed;
pub mod disk;
mod divergence;
mod exchange;
mod fatal;
pub mod formation;
mod group_commit;
mod leader_stop;
pub mod left_behind;
mod majority;
mod member_conditions;
pub mod membership;
mod network;
mod opaque;
pub mod peer_channels;
mod peer_health;
pub mod peer_keys;
pub mod peer_port;
pub mod peers;
mod pieces;
pub mod progress;
pub mod propose;
mod quorum_loss;
pub mod regions;
mod remedies;
mod report;
mod role_changes;
mod rollback;
mod round_trips;
mod running_time;
pub mod server;
pub mod state_handle;
pub mod stateful_set;
pub mod status;
mod succession;
pub mod time;
mod timers;
pub mod token;
pub mod upgrade;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_api::chancery::peer::v1::{
    CertifyRequest, CertifyResponse, Checkpoint as WireCheckpoint, HandOverRequest, HoldersRequest,
    HoldersResponse, Pin, ReachRequest, ReachResponse,
};
use chancery_base::environment::Clock;
use chancery_raft_store::command::RequestId;
use chancery_raft_store::high_water::{HighWaterError, Owner};
use chancery_raft_store::log::{LogStore, WriteTimes};
use chancery_raft_store::machine::StateMachine;
use chancery_raft_store::runtime;
use chancery_raft_store::snapshot::Snapshots;
use chancery_raft_store::store::Store;
use chancery_raft_store::types::{PeerNode, Vote};
use chancery_raft_store::{Registry, Types};
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::error::RaftError;
use openraft::metrics::RaftServerMetrics;
use openraft::{ServerState, SnapshotPolicy};
use tokio::sync::watch;
use tonic::Status;

pub use barrier::{BarrierError, Barriers};
pub use network::Network;
pub use propose::{ProposeError, Proposer};

use crate::disk::Disk;
use append::Append;
use departed::Contacts;
use opaque::Opaque;
use peer_health::PeerHealth;
use peers::{PeerError, PeerTransport};
use regions::Regions;
use rollback::RollbackGuard;
use time::VoterTime;
use timers::Timers;

/// How long a hand-over waits for another node to become leader.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(2);

/// A leader that reached no quorum for this long counts as none. It may miss one regular barrier.
const LEADS_WITHIN: Duration = Duration::from_secs(3);

/// Most log entries that one purge removes behind a snapshot.
const PURGE_BATCH_MAX: u64 = 256;

/// openraft's handle with Chancery's types.
pub type Raft = openraft::Raft<Types, StateMachine>;

/// Raft on this node. Cheap to clone.
#[derive(Clone)]
pub struct Consensus {
    inner: Opaque<Inner>,
}

struct Inner {
    raft: Opaque<Raft>,
    registry: Registry,
    network: Network,
    clock: Arc<dyn Clock>,
    me: u64,
    boot: u64,
    request: AtomicU64,
    snapshots: Snapshots,
    disk: Disk,
    writes: WriteTimes,
    /// Boot time in milliseconds of the last contact with a quorum; 0 means never.
    quorum_at: AtomicU64,
    quorum_loss: quorum_loss::QuorumLoss,
    voter_time: VoterTime,
    appends: group_commit::Sender<Append>,
    role_changes: watch::Receiver<()>,
    timers: Timers,
    leader_stop: leader_stop::LeaderStop,
    /// Each voter's clock minus this node's boot time, in milliseconds, from its last status.
    voters_clocks: Mutex<BTreeMap<u64, i64>>,
    supported_levels: upgrade::SupportedLevels,
    contacts: Contacts,
    regions: Regions,
}

/// Settings of a node's consensus.
pub struct Start {
    /// Cluster id from the identity record.
    pub cluster_id: String,
    /// Node id from the identity record.
    pub node_id: u64,
    /// Start number of this node, counted in the identity record.
    pub boot: u64,
    /// Connections to the peers.
    pub peers: Arc<dyn PeerTransport>,
    /// Time source.
    pub clock: Arc<dyn Clock>,
    /// Free space and stalls of the disk that holds the store.
    pub disk: Disk,
    /// Interval of heartbeats.
    pub heartbeat: Duration,
    /// Shortest and longest election timeout.
    pub election: (Duration, Duration),
    /// Region of this node, and preferred region of the leader.
    pub regions: Regions,
    /// Log entries between snapshots.
    pub snapshot_after: u64,
    /// Log entries kept behind a snapshot, so that slightly late members need no snapshot.
    pub keep_after_snapshot: u64,
}

/// The opened storage of a node.
pub struct Storage {
    /// Raft log.
    pub log: LogStore,
    /// Raft state machine.
    pub machine: StateMachine,
    /// Read access to the replicated state.
    pub registry: Registry,
    /// Snapshot directory.
    pub snapshots: Snapshots,
}

impl Storage {
    /// Opens log and state in `store` without a high-water mark. For the simulation.
    #[cfg(feature = "faults")]
    pub fn open_unmarked(
        store: Arc<dyn Store>,
        snapshots: Snapshots,
    ) -> Result<Self, chancery_raft_store::store::StoreError> {
        let log = LogStore::open(Arc::clone(&store))?;
        let (machine, registry) = StateMachine::open(store, snapshots.clone())?;
        Ok(Self {
            log,
            machine,
            registry,
            snapshots,
        })
    }

    /// Opens log and state in `store`, after checking them against the high-water mark in
    /// `data_dir`: an older copy is refused. `this` is the node that owns the store.
    pub fn open(
        store: Arc<dyn Store>,
        snapshots: Snapshots,
        data_dir: &Path,
        this: &Owner,
    ) -> Result<Self, HighWaterError> {
        let failed = |cause| HighWaterError::Failed {
            path: data_dir.to_path_buf(),
            cause,
        };
        let log = LogStore::open_marked(Arc::clone(&store), data_dir, this)?;
        let (machine, registry) = StateMachine::open(store, snapshots.clone()).map_err(failed)?;
        machine.check_covers(log.durable().purged).map_err(failed)?;
        Ok(Self {
            log,
            machine,
            registry,
            snapshots,
        })
    }
}

/// Consensus did not start, or has stopped for good.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// openraft refuses the timers.
    #[error("Raft's settings: {0}")]
    Settings(String),
    /// The Raft core ended. It does not restart.
    #[error("the Raft core stopped: {0}")]
    Fatal(String),
    /// The disk of this node is an older copy, as a peer found. It must [catch up](catch_up) before
    /// it starts consensus again.
    #[error("{0}")]
    RolledBack(String),
    /// This node has committed log entries that its peers have lost. It must never start consensus
    /// on this data again.
    #[error("{0}")]
    Diverged(String),
    /// Another part of consensus requires this process to end.
    #[error("{0}")]
    Ended(String),
    /// The first node could not create the cluster.
    #[error("cannot initialise the cluster: {0}")]
    Initialise(String),
}

/// Term and leader as this node knows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// Term.
    pub term: u64,
    /// Leader, if known.
    pub leader: Option<u64>,
}

impl Leadership {
    fn of(metrics: &RaftServerMetrics<Types>) -> Self {
        Self {
            term: metrics.vote.leader_id().term,
            leader: metrics.current_leader,
        }
    }
}

impl Consensus {
    /// Starts Raft on the current runtime, which must be the one reserved for it.
    pub fn start(
        start: Start,
        storage: Storage,
    ) -> BoxFuture<'static, Result<Self, ConsensusError>> {
        // An `async fn` is compiled in each crate that calls it, and this one contains all of openraft.
        Box::pin(Self::start_raft(start, storage))
    }

    async fn start_raft(start: Start, storage: Storage) -> Result<Self, ConsensusError> {
        let timers = Timers::new(start.heartbeat, start.election);
        let config = openraft::Config {
            cluster_name: start.cluster_id.clone(),
            enable_pre_vote: Some(true),
            // A restarted leader would begin a new term without a pre-vote.
            enable_leader_restore: Some(false),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(start.snapshot_after),
            max_in_snapshot_log_to_keep: start.keep_after_snapshot,
            purge_batch_size: start.snapshot_after.clamp(1, PURGE_BATCH_MAX),
            max_payload_entries: 512,
            replication_lag_threshold: start.snapshot_after,
            install_snapshot_timeout: 600_000,
            ..timers.limits()
        };
        let config = config
            .validate()
            .map_err(|e| ConsensusError::Settings(e.to_string()))?;
        let Storage {
            log,
            machine,
            registry,
            snapshots,
        } = storage;
        let network = Network {
            health: PeerHealth::default(),
            cluster_id: start.cluster_id.into(),
            me: start.node_id,
            peers: start.peers,
            rollback: RollbackGuard::new(
                log.witness(),
                registry.clone(),
                start.node_id,
                start.boot,
            ),
        };
        let writes = log.write_times();
        let raft = Raft::new(
            start.node_id,
            Arc::new(config),
            network.clone(),
            log,
            machine,
        )
        .await
        .map_err(|error| match error {
            RaftError::APIError(error) => ConsensusError::Settings(error.to_string()),
            RaftError::Fatal(error) => ConsensusError::Fatal(fatal::cause(&error)),
        })?;
        let start_ms = start.clock.now_unix_ms();
        let contacts = Contacts::start(start.node_id, start.clock.boottime());
        let (appends, queue) = group_commit::queue();
        let (changes, role_changes) = watch::channel(());
        runtime::spawn(role_changes::forward(raft.server_metrics(), changes));
        let inner = Inner {
            raft: Opaque::new(raft),
            registry,
            network,
            clock: start.clock,
            me: start.node_id,
            boot: start.boot,
            request: AtomicU64::new(first_number(start_ms, runtime::random())),
            snapshots,
            disk: start.disk,
            writes,
            quorum_at: AtomicU64::new(0),
            quorum_loss: quorum_loss::QuorumLoss::default(),
            voter_time: VoterTime::default(),
            appends,
            role_changes,
            timers,
            leader_stop: leader_stop::LeaderStop::default(),
            voters_clocks: Mutex::default(),
            supported_levels: upgrade::SupportedLevels::default(),
            contacts,
            regions: start.regions,
        };
        let consensus = Self {
            inner: Opaque::new(inner),
        };
        runtime::spawn(consensus.clone().watch_leadership());
        runtime::spawn(consensus.clone().run_timers());
        runtime::spawn(consensus.clone().watch_leader_stop());
        runtime::spawn(consensus.clone().run_appends(queue));
        Ok(consensus)
    }

    /// Counts and logs changes of leader.
    async fn watch_leadership(self) {
        let mut changes = self.role_changes();
        let mut last = None;
        loop {
            let leader = self.leadership().leader;
            if leader != last {
                if let Some(leader) = leader {
                    // A quorum has just elected it.
                    self.note_quorum();
                    chancery_telemetry::leader_change();
                    tracing::info!(leader, "leader changed");
                }
                chancery_telemetry::leader(leader == Some(self.inner.me));
                last = leader;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Changes of this node's vote, role, leader or membership from now on. They end with the Raft core.
    fn role_changes(&self) -> watch::Receiver<()> {
        let mut changes = self.inner.role_changes.clone();
        changes.mark_unchanged();
        changes
    }

    async fn core_ended(&self) {
        let mut changes = self.role_changes();
        while changes.changed().await.is_ok() {}
    }

    /// Records a contact with a quorum: a barrier passed, or a leader was elected.
    fn note_quorum(&self) {
        let now = u64::try_from(self.clock().boottime().as_millis()).unwrap_or(u64::MAX);
        self.inner.quorum_at.store(now.max(1), Ordering::Relaxed);
    }

    /// Time since the last contact with a quorum; `None` before the first.
    fn since_quorum(&self) -> Option<Duration> {
        match self.inner.quorum_at.load(Ordering::Relaxed) {
            0 => None,
            at => Some(
                self.clock()
                    .boottime()
                    .saturating_sub(Duration::from_millis(at)),
            ),
        }
    }

    /// Whether a quorum was reached within `limit`. openraft names the last leader until there is
    /// another, so the name alone proves nothing.
    fn had_quorum_within(&self, limit: Duration) -> bool {
        self.since_quorum().is_some_and(|age| age <= limit)
    }

    /// Whether callers should wait for an election. After a long time without a quorum they should not, unless this
    /// process was suspended in that time and has not tried yet.
    fn expects_leader(&self) -> bool {
        const LEADER_KNOWN: Duration = Duration::from_secs(5);
        self.since_quorum().is_some_and(|age| {
            age <= LEADER_KNOWN || !self.inner.quorum_loss.has_outlasted_election()
        })
    }

    /// Returns when no quorum has been reached for `limit`.
    async fn quorum_lost_for(&self, limit: Duration) {
        // Every write waits for this, and a short timer would wake another thread.
        while let Some(left) = self.since_quorum().and_then(|age| limit.checked_sub(age)) {
            tokio::time::sleep(left + Duration::from_millis(1)).await;
        }
    }

    /// Creates a cluster with this node as its only member. Does nothing if there is one.
    pub async fn initialise(&self, address: String) -> Result<(), ConsensusError> {
        let fatal = |e: &dyn std::fmt::Display| ConsensusError::Initialise(e.to_string());
        if self
            .inner
            .raft
            .is_initialized()
            .await
            .map_err(|e| fatal(&e))?
        {
            return Ok(());
        }
        let members = std::collections::BTreeMap::from([(self.inner.me, PeerNode { address })]);
        self.inner
            .raft
            .initialize(members)
            .await
            .map_err(|e| fatal(&e))
    }

    /// This node's id.
    pub fn me(&self) -> u64 {
        self.inner.me
    }

    /// The replicated state of this node.
    pub fn registry(&self) -> &Registry {
        &self.inner.registry
    }

    /// Time source.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.inner.clock
    }

    /// Cluster this node belongs to.
    pub fn cluster_id(&self) -> &str {
        &self.inner.network.cluster_id
    }

    /// A request id that this node never used before.
    fn next_request(&self) -> RequestId {
        RequestId {
            node: self.inner.me,
            boot: self.inner.boot,
            sequence: self.next_number(),
        }
    }

    /// A number that no start of this node has used; it grows within one start.
    pub fn next_number(&self) -> u64 {
        self.inner.request.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Current term and leader.
    pub fn leadership(&self) -> Leadership {
        let metrics = self.inner.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        Leadership::of(&metrics)
    }

    /// The vote on this node's disk.
    fn stored_vote(&self) -> Vote {
        self.inner.raft.server_metrics().borrow_watched().vote
    }

    /// The leader, if a quorum confirmed it lately. A node without a quorum still remembers its
    /// last leader, also after a restart.
    pub fn confirmed_leader(&self) -> Option<u64> {
        let leader = self.leadership().leader;
        leader.filter(|_| self.had_quorum_within(LEADS_WITHIN))
    }

    /// Whether this node believes that it leads.
    pub fn is_leader(&self) -> bool {
        let metrics = self.inner.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.state == ServerState::Leader
    }

    /// Whether this node leads, and a quorum answered it lately.
    fn leads_a_quorum(&self) -> bool {
        self.is_leader() && self.had_quorum_within(LEADS_WITHIN)
    }

    /// Voters and learners of the effective membership.
    pub fn voters_and_learners(&self) -> (Vec<u64>, Vec<u64>) {
        let metrics = self.inner.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        (
            membership.voter_ids().collect(),
            membership.non_write_voter_ids().collect(),
        )
    }

    /// The members, as peers receive them.
    pub fn pins(&self) -> Vec<Pin> {
        let registry = self.registry().read();
        registry
            .members()
            .map(|m| Pin {
                node_id: m.node_id,
                peer_address: m.peer_address.clone(),
                spki_sha256: m.spki_sha256.clone(),
            })
            .collect()
    }

    /// State digests, as peers receive them.
    pub fn checkpoints(&self) -> Vec<WireCheckpoint> {
        let checkpoints = self.registry().checkpoints().into_iter();
        let history = self.registry().history();
        checkpoints
            .map(|c| WireCheckpoint {
                index: c.index,
                digest: c.digest,
                log_id: history.log_id(c.index).as_ref().map(wire::log_id),
            })
            .collect()
    }

    /// Committed log entries that this node has not applied yet.
    pub fn apply_lag(&self) -> u64 {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = metrics.cluster_committed.map_or(0, |id| id.index);
        committed.saturating_sub(metrics.last_applied.map_or(0, |id| id.index))
    }

    /// Last log entry in the snapshot, and last log entry purged from the log.
    #[cfg(feature = "faults")]
    pub fn covered_and_purged(&self) -> (Option<u64>, Option<u64>) {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let covered = metrics.snapshot.map(|id| id.index);
        (covered, metrics.purged.map(|id| id.index))
    }

    /// Waits until leadership differs from `seen`, at most `limit`.
    pub async fn leadership_changed(&self, seen: Leadership, limit: Duration) {
        let mut changes = self.role_changes();
        let changed = async {
            while self.leadership() == seen {
                if changes.changed().await.is_err() {
                    // The core has stopped. The caller's deadline ends the wait.
                    std::future::pending::<()>().await;
                }
            }
        };
        // A timeout is as good as a change: the caller looks again.
        let _ = tokio::time::timeout(limit, changed).await;
    }

    /// Returns when this node believes that it leads.
    async fn until_leader(&self) {
        let mut changes = self.role_changes();
        while !self.is_leader() {
            if changes.changed().await.is_err() {
                // The core has stopped.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Runs `task` each time this node becomes the leader, and cancels it when the node no longer
    /// leads. Never returns.
    pub async fn while_leader<F: Future<Output = ()>>(self, task: impl Fn() -> F) {
        loop {
            let seen = self.leadership();
            let lead = async {
                if seen.leader == Some(self.me()) {
                    task().await;
                }
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = self.leadership_changed(seen, Duration::MAX) => {}
                () = lead => {}
            }
        }
    }

    /// Returns the reason when the Raft core has stopped. The process must end then.
    pub async fn died(&self) -> ConsensusError {
        tokio::select! {
            biased;
            why = self.inner.network.rollback.ended() => why,
            () = self.core_ended() => {
                let last = self.inner.raft.metrics();
                let state = last.borrow_watched().running_state.clone();
                let why = state.err().map(|error| fatal::cause(&error));
                ConsensusError::Fatal(why.unwrap_or_else(|| "its metrics ended".into()))
            }
        }
    }

    /// Requests the end of this process. The first reason counts.
    pub fn end(&self, why: String) {
        self.inner.network.rollback.end(why);
    }

    /// Hands leadership to another voter, if this node leads and there is one.
    pub async fn step_down(&self) {
        let (voters, _) = self.voters_and_learners();
        self.hand_over_to_best(&voters.into_iter().collect()).await;
    }

    /// Hands leadership to the voter in `heirs` with the longest log, if this node leads. A voter that
    /// has just failed to take over is left out, so that a caller that retries does not stop all writes.
    pub async fn hand_over_to_any(&self, heirs: &BTreeSet<u64>) {
        let failed = self.failed_heir();
        let others = heirs
            .iter()
            .copied()
            .filter(|id| Some(*id) != failed)
            .collect();
        self.hand_over_to_best(&others).await;
    }

    async fn hand_over_to_best(&self, heirs: &BTreeSet<u64>) {
        if !self.is_leader() {
            return;
        }
        let target = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            // In an idle cluster, the log of a voter that is down is as long as the others.
            let last_answer = |id: &u64| metrics.heartbeat.as_ref()?.get(id).copied().flatten();
            metrics
                .replication
                .iter()
                .flatten()
                .filter(|(id, _)| **id != self.inner.me && heirs.contains(id))
                .max_by_key(|(id, matched)| (matched.map(|last| last.index), last_answer(id)))
                .map(|(id, _)| *id)
        };
        if let Some(target) = target {
            self.transfer_to(target).await;
        }
    }

    async fn transfer_to(&self, target: u64) {
        self.begin_transfer(target);
        // A stopped core has no leadership to transfer.
        let _ = self.inner.raft.trigger().transfer_leader(target).await;
        let another_leads = async {
            loop {
                let seen = self.leadership();
                if seen.leader.is_some_and(|id| id != self.me()) {
                    return;
                }
                self.leadership_changed(seen, HAND_OVER_LIMIT).await;
            }
        };
        // After a timeout too, callers read who leads.
        let _ = tokio::time::timeout(HAND_OVER_LIMIT, another_leads).await;
    }

    /// Transfers leadership, whichever node leads, and returns the new leader.
    ///
    /// # Errors
    /// The leader's error; Unavailable if there is no leader or it does not answer.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, Status> {
        const LIMIT: Duration = Duration::from_secs(5);
        let no_leader = || Status::unavailable("no leader is known");
        let leader = self.leadership().leader.ok_or_else(no_leader)?;
        if leader == self.me() {
            self.hand_over(to).await?;
        } else {
            let request = HandOverRequest {
                target: Some(self.inner.network.target(leader)),
                to: to.unwrap_or(0),
            };
            let peers = &self.inner.network.peers;
            let answer = peers.hand_over(leader, request, LIMIT).await;
            let answer = answer.map_err(|e| match e {
                PeerError::Refused { why, .. } => Status::failed_precondition(why),
                _ => Status::unavailable(e.to_string()),
            })?;
            if answer.leader != 0 {
                return Ok(answer.leader);
            }
        }
        self.leadership().leader.ok_or_else(no_leader)
    }

    /// Requests a certificate for this node's key from a member with the token. `request` has no
    /// target yet.
    ///
    /// # Errors
    /// [`PeerError`].
    pub async fn certify(
        &self,
        to: u64,
        request: CertifyRequest,
        timeout: Duration,
    ) -> Result<CertifyResponse, PeerError> {
        let network = &self.inner.network;
        let request = CertifyRequest {
            target: Some(network.target(to)),
            ..request
        };
        let answer = network.peers.certify(to, request, timeout).await;
        answer.map_err(|e| network.rollback.inspect(e))
    }

    /// Asks a member how far its watching agents have received changes; empty if it does not answer
    /// in time. `request` has no target yet.
    pub async fn reach(&self, to: u64, request: ReachRequest, timeout: Duration) -> ReachResponse {
        let network = &self.inner.network;
        let request = ReachRequest {
            target: Some(network.target(to)),
            ..request
        };
        let answer = network.peers.reach(to, request, timeout).await;
        answer
            .map_err(|e| network.rollback.inspect(e))
            .unwrap_or_default()
    }

    /// Asks a member which agents may hold SVIDs of some authorities; `None` if it does not answer
    /// in time. `request` has no target yet.
    pub async fn holders(
        &self,
        to: u64,
        request: HoldersRequest,
        timeout: Duration,
    ) -> Option<HoldersResponse> {
        let network = &self.inner.network;
        let request = HoldersRequest {
            target: Some(network.target(to)),
            ..request
        };
        let answer = network.peers.holders(to, request, timeout).await;
        answer.map_err(|e| network.rollback.inspect(e)).ok()
    }

    /// Hands leadership to `to`, or to the voter with the longest log.
    ///
    /// # Errors
    /// FailedPrecondition if this node does not lead or `to` is not a voter, Unavailable if no
    /// other node took over.
    async fn hand_over(&self, to: Option<u64>) -> Result<(), Status> {
        if !self.is_leader() {
            return Err(Status::failed_precondition("this node is not the leader"));
        }
        let (voters, _) = self.voters_and_learners();
        match to {
            Some(to) if to == self.me() => return Ok(()),
            Some(to) if !voters.contains(&to) => {
                return Err(Status::failed_precondition(format!(
                    "node {to} is not a voter; only a voter can lead"
                )));
            }
            Some(to) => self.transfer_to(to).await,
            None if voters.len() < 2 => {
                return Err(Status::failed_precondition("there is no other voter"));
            }
            None => self.step_down().await,
        }
        let leader = self.leadership().leader;
        if leader == Some(self.me()) || to.is_some_and(|to| leader != Some(to)) {
            return Err(Status::unavailable(
                "the other node did not take over in time; run `chancery status`",
            ));
        }
        Ok(())
    }

    /// Free space and stalls of the disk that holds the store.
    pub fn disk(&self) -> &Disk {
        &self.inner.disk
    }

    /// Stops Raft.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "the Raft core did not stop cleanly");
        }
    }
}

/// First request number of a start. The start number comes from the disk, which may be an older
/// copy. So the time is part of the number, and random bits in case the clock was set back too.
fn first_number(start_ms: i64, random: u64) -> u64 {
    const RANDOM_BITS: u32 = 20;
    let ms = u64::try_from(start_ms).unwrap_or(0);
    (ms << RANDOM_BITS) | (random >> (u64::BITS - RANDOM_BITS))
}
