//! A simulated machine: its disk and clocks, and the node on it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_base::environment::Clock;
use chancery_cluster::absence::AbsentNode;
use chancery_cluster::catch_up::{CatchUpError, OutdatedNode, catch_up};
use chancery_cluster::disk::{Disk as RoomOnDisk, Margin};
use chancery_cluster::peer_keys::PeerKeys;
use chancery_cluster::regions::Regions;
use chancery_cluster::server::PeerServer;
use chancery_cluster::status::{Members, SelfStatus};
use chancery_cluster::{Barriers, Consensus, Proposer, Start, Storage};
use chancery_raft_store::command::FEATURE_LEVEL;
use chancery_raft_store::identity_record::Pin;
use chancery_raft_store::runtime::{self, Host};
use chancery_raft_store::snapshot::Snapshots;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::clock::SimClock;
use crate::coverage::Met;
use crate::disk::Disk;
use crate::executor::{Executor, Group};
use crate::network::{Network, SimPeers, key_of};
use crate::observer::Observer;
use crate::random::Random;

/// Cluster id of every run.
pub const CLUSTER_ID: &str = "00000000-0000-4000-8000-000000000000";
/// Log entries between two snapshots: few, so that there are many.
const SNAPSHOT_AFTER: u64 = 24;
/// Log entries kept behind a snapshot: few, so that a delayed node needs the snapshot.
const KEEP_AFTER_SNAPSHOT: u64 = 8;

const NO_MARGIN: Margin = Margin {
    min_free: 0,
    reserve: 0,
};

/// Shortest and longest time that the disk takes before and after a write.
#[derive(Debug)]
pub struct Speed {
    ms: Mutex<(u64, u64)>,
}

impl Speed {
    /// For a healthy disk, in milliseconds.
    pub const SOUND_MS: u64 = 1;

    /// Sets the longest time in milliseconds.
    pub fn set(&self, ms_max: u64) {
        self.set_between(0, ms_max);
    }

    /// Sets both times in milliseconds.
    pub fn set_between(&self, min: u64, max: u64) {
        *self.ms.lock().unwrap_or_else(PoisonError::into_inner) = (min, max);
    }

    fn ms(&self) -> (u64, u64) {
        *self.ms.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A machine, whether its node runs or not.
pub struct Machine {
    /// Node id.
    pub id: u64,
    /// Its disk, which outlives processes.
    pub disk: Disk,
    /// Its clocks.
    pub clock: Arc<SimClock>,
    /// Speed of its disk.
    pub speed: Arc<Speed>,
    /// Folder for snapshots.
    pub directory: PathBuf,
    /// Members that its node received when it joined, as in the identity record.
    pub pins: Vec<Pin>,
    /// Number of starts, as in the identity record.
    pub boot: u64,
    /// The process on it.
    pub process: Process,
    /// The process may end by itself, because of an injected fault.
    pub may_end: bool,
    /// The disk is damaged permanently, so the node never starts again.
    pub lost: bool,
    /// The disk is an older copy, and the node has not caught up yet.
    pub put_back: bool,
    /// The node knows that it must catch up, as in the identity record.
    pub behind: bool,
    /// The node has stopped taking part, because its log has diverged from the others.
    pub diverged: bool,
    /// The node ended because it was removed. It would end again after a restart.
    pub told_removed: bool,
}

/// The process on a machine.
pub enum Process {
    /// There is none.
    Down,
    /// It reads its store.
    Starting(Group),
    /// It runs.
    Up(Running),
}

/// A running node.
#[derive(Clone)]
pub struct Running {
    /// Its tasks.
    pub group: Group,
    /// Its consensus.
    pub consensus: Consensus,
    /// Writes through this node.
    pub proposer: Proposer,
    /// Read barriers of this node.
    pub barriers: Barriers,
    /// The members' status on this node.
    pub members: Members,
}

impl Machine {
    /// A new machine.
    pub fn new(id: u64, directory: PathBuf, clock: SimClock, pins: Vec<Pin>) -> Self {
        Self {
            id,
            disk: Disk::default(),
            clock: Arc::new(clock),
            speed: Arc::new(Speed {
                ms: Mutex::new((0, Speed::SOUND_MS)),
            }),
            directory,
            pins,
            boot: 0,
            process: Process::Down,
            may_end: false,
            lost: false,
            put_back: false,
            behind: false,
            diverged: false,
            told_removed: false,
        }
    }

    /// The node, if it runs.
    pub fn running(&self) -> Option<&Running> {
        match &self.process {
            Process::Up(running) => Some(running),
            Process::Down | Process::Starting(_) => None,
        }
    }

    /// The tasks of the process, if there is one.
    pub fn group(&self) -> Option<Group> {
        match &self.process {
            Process::Up(running) => Some(running.group),
            Process::Starting(group) => Some(*group),
            Process::Down => None,
        }
    }
}

/// Peer address of a node.
pub fn address(node: u64) -> String {
    format!("node-{node}:8443")
}

/// Peer address and key of a node.
pub fn pin(node: u64) -> Pin {
    Pin {
        node_id: node,
        peer_address: address(node),
        spki_sha256: key_of(node).to_vec(),
    }
}

/// Environment for the code of one process.
pub struct NodeHost {
    /// Runs its tasks.
    pub executor: Executor,
    /// Its tasks.
    pub group: Group,
    /// Its random numbers.
    pub random: Mutex<Random>,
    /// Speed of its disk.
    pub speed: Arc<Speed>,
    /// Its clocks.
    pub clock: Arc<SimClock>,
    /// Counts events.
    pub observer: Observer,
}

impl NodeHost {
    fn draw(&self, bound: u64) -> u64 {
        let mut random = self.random.lock().unwrap_or_else(PoisonError::into_inner);
        random.below(bound)
    }
}

impl Host for NodeHost {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.executor.spawn_boxed(self.group, task);
    }

    fn storage(&self, name: &str, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        if name == "snapshot-build" {
            self.observer.met(Met::SnapshotBuilt);
        }
        // The node may be killed before the write takes effect, or before it gets the answer.
        let (min, max) = self.speed.ms();
        let half = || Duration::from_millis(min + self.draw(max - min + 1));
        let (before, behind) = (half(), half());
        Box::pin(async move {
            sleep(before).await;
            work();
            sleep(behind).await;
        })
    }

    fn random(&self) -> u64 {
        let mut random = self.random.lock().unwrap_or_else(PoisonError::into_inner);
        random.draw()
    }

    fn shown(&self, moment: Instant) -> Instant {
        self.clock.shown(moment)
    }

    fn moment(&self, shown: Instant) -> Instant {
        self.clock.moment(shown)
    }
}

/// The status that a node reports.
struct Status(Consensus);

impl SelfStatus for Status {
    fn node_status(&self) -> wire::NodeStatusResponse {
        let (applied_index, state_digest) = self.0.registry().digest();
        wire::NodeStatusResponse {
            applied_index,
            state_digest,
            clock_unix_ms: self.0.clock().now_unix_ms(),
            feature_level: FEATURE_LEVEL,
            members: self.0.pins(),
            checkpoints: self.0.checkpoints(),
            ..wire::NodeStatusResponse::default()
        }
    }

    fn outage_parts(&self) -> Vec<(&'static str, i64)> {
        Vec::new()
    }

    fn stale_limit(&self) -> Duration {
        Duration::ZERO
    }
}

/// Parameters for the start of a process.
pub struct Boot {
    /// Node id.
    pub id: u64,
    /// Start number.
    pub boot: u64,
    /// Its tasks.
    pub group: Group,
    /// Its disk.
    pub disk: Disk,
    /// Snapshot directory.
    pub directory: PathBuf,
    /// Its clocks.
    pub clock: Arc<SimClock>,
    /// Members that it received when it joined.
    pub pins: Vec<Pin>,
    /// Whether it is the first node of a new cluster.
    pub founder: bool,
    /// Whether it must catch up first.
    pub behind: bool,
}

/// What became of a start.
pub enum Started {
    /// The node runs.
    Running(Running),
    /// The node has the state of the others now, and must start again. Its start number counts on
    /// from this one.
    CaughtUp(u64),
    /// The node was removed.
    Removed,
}

/// Starts a node in the same order as the server. Runs among the node's tasks.
///
/// # Errors
/// Why it cannot start.
pub async fn start(boot: Boot, network: Network, observer: Observer) -> Result<Started, String> {
    let watcher = {
        let (observer, id) = (observer.clone(), boot.id);
        Arc::new(move |batch: &_| observer.wrote(id, batch))
    };
    let store = boot.disk.mount(watcher);
    let snapshots = Snapshots::open(&boot.directory).map_err(|e| e.to_string())?;
    let storage = Storage::open_unmarked(store, snapshots).map_err(|e| e.to_string())?;
    let pins = PeerKeys::new(storage.registry.clone(), &boot.pins);
    let clock: Arc<dyn Clock> = Arc::clone(&boot.clock) as Arc<dyn Clock>;
    let peers = Arc::new(SimPeers::new(network.clone(), boot.id, pins.clone()));
    // Not monitored: a simulated disk always has space, and its stalls affect only Raft.
    let disk = RoomOnDisk::new(&boot.directory, NO_MARGIN, Duration::MAX);
    if boot.behind {
        let outdated_node = OutdatedNode {
            node: AbsentNode {
                cluster_id: CLUSTER_ID.into(),
                node_id: boot.id,
                registry: storage.registry.clone(),
                peers,
                peer_keys: pins,
            },
            boot: boot.boot,
            disk,
        };
        return match catch_up(outdated_node, storage).await {
            Ok(boot) => Ok(Started::CaughtUp(boot)),
            Err(CatchUpError::Removed(_)) => Ok(Started::Removed),
            Err(error) => Err(error.to_string()),
        };
    }
    let start = Start {
        cluster_id: CLUSTER_ID.into(),
        node_id: boot.id,
        boot: boot.boot,
        peers,
        clock,
        disk,
        heartbeat: Duration::from_millis(250),
        election: (Duration::from_millis(300), Duration::from_millis(450)),
        regions: Regions::default(),
        snapshot_after: SNAPSHOT_AFTER,
        keep_after_snapshot: KEEP_AFTER_SNAPSHOT,
    };
    let consensus = Consensus::start(start, storage)
        .await
        .map_err(|e| e.to_string())?;
    let proposer = Proposer::start(consensus.clone());
    let barriers = Barriers::start(consensus.clone(), Duration::MAX);
    // Requests the other members' status continuously, as the server does.
    runtime::spawn(pins.clone().follow());
    let members = Members::start(consensus.clone(), pins.clone());
    let status = Arc::new(Status(consensus.clone()));
    network.listen(
        boot.id,
        boot.group,
        PeerServer::new(consensus.clone(), pins.clone(), status),
        pins,
    );
    runtime::spawn(consensus.clone().drive_membership(members.clone()));
    if boot.founder {
        consensus
            .initialise(address(boot.id))
            .await
            .map_err(|e| e.to_string())?;
    }
    Ok(Started::Running(Running {
        group: boot.group,
        consensus,
        proposer,
        barriers,
        members,
    }))
}
