//! A node's data directory, filled with entries through the log.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use chancery_raft_store::command::{AdmitMember, AttestAgent, CreateEntries, FEATURE_LEVEL, Found};
use chancery_raft_store::model::{Entry, Selector};
use chancery_raft_store::snapshot::Snapshots;
use chancery_raft_store::store::Store;
use chancery_raft_store::store::rocks::RocksStore;
use chancery_raft_store::types::{LogEntry, LogId, PeerNode};
use chancery_raft_store::{Command, Proposal, Registry, RequestId, StateMachine};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, Membership};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

/// Entries of each agent.
pub(crate) const ENTRIES_OF_AGENT: usize = 100;
/// Entries that a client creates in one call.
const BATCH: usize = 50;
/// Unix milliseconds.
const NOW: i64 = 1_767_225_600_000;

/// The state of a node, and everything that is needed to change it.
pub(crate) struct World {
    pub(crate) runtime: Runtime,
    pub(crate) machine: StateMachine,
    pub(crate) registry: Registry,
    /// Index of the next log entry.
    next: u64,
    pub(crate) dir: TempDir,
}

/// A new folder on the disk that contains the project: a temporary folder may be in memory.
pub(crate) fn folder() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

pub(crate) fn log_id(index: u64) -> LogId {
    let leader_id = LeaderId {
        term: 1,
        node_id: 1,
    };
    LogId::new(leader_id, index)
}

/// The log entry at `index` with a client's request.
pub(crate) fn log_entry(index: u64, command: Command) -> LogEntry {
    let request = RequestId {
        node: 1,
        boot: 1,
        sequence: index,
    };
    let proposal = Proposal {
        time_ms: NOW,
        ..Proposal::new(Some(request), command)
    };
    LogEntry {
        log_id: log_id(index),
        payload: EntryPayload::Normal(proposal),
    }
}

pub(crate) fn agent_path(agent: usize) -> String {
    format!("/spire/agent/k8s_psat/production/{agent:08x}-7c1e-4b0e-9d59-2f0c6a3b11d4")
}

fn selector(kind: &str, value: String) -> Selector {
    let kind = kind.into();
    Selector { kind, value }
}

/// An entry like those that controllers create for a pod's service account.
pub(crate) fn entry(number: usize) -> Entry {
    let (namespace, account) = (number % 997, number / 997);
    // Ids have no order, like random ones.
    let scattered = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    Entry {
        id: format!("{scattered:016x}-3f6a-4b6f-8a51-0d9f").into(),
        spiffe_path: format!("/ns/team-{namespace}/sa/service-{account}").into(),
        parent_path: agent_path(number / ENTRIES_OF_AGENT).into(),
        selectors: vec![
            selector("k8s", format!("ns:team-{namespace}")),
            selector("k8s", format!("sa:service-{account}")),
        ]
        .into(),
        ..Entry::default()
    }
}

fn founding() -> [LogEntry; 2] {
    let address = String::from("node-1:8443");
    let peers = BTreeMap::from([(
        1,
        PeerNode {
            address: address.clone(),
        },
    )]);
    let membership = Membership::new(vec![[1].into()], peers).unwrap();
    let founder = AdmitMember {
        peer_address: address,
        api_address: "node-1:8081".into(),
        spki_sha256: vec![1; 32],
        version: "0.1.0".into(),
        ..AdmitMember::default()
    };
    let found = Found {
        cluster_id: "bench".into(),
        trust_domain: "example.org".into(),
        founder: Some(founder),
        feature_level: FEATURE_LEVEL,
        ..Found::default()
    };
    let membership = LogEntry {
        log_id: log_id(0),
        payload: EntryPayload::Membership(membership),
    };
    [membership, log_entry(1, Command::Found(found))]
}

fn attested(agent: usize) -> Command {
    Command::AttestAgent(AttestAgent {
        path: agent_path(agent),
        attestation_type: "k8s_psat".into(),
        selectors: vec![
            selector("k8s_psat", "cluster:production".into()),
            selector("k8s_psat", "agent_ns:spire".into()),
            selector("k8s_psat", format!("agent_node_name:node-{agent}")),
        ],
        serial: agent.to_string(),
        expires_at: NOW / 1000 + 3600,
        can_reattest: true,
        ..AttestAgent::default()
    })
}

pub(crate) fn open_store(dir: &Path) -> Arc<dyn Store> {
    let path = dir.join("store");
    let store = if path.exists() {
        RocksStore::open(&path)
    } else {
        RocksStore::create(&path)
    };
    Arc::new(store.unwrap())
}

pub(crate) fn open_machine(store: &Arc<dyn Store>, dir: &Path) -> (StateMachine, Registry) {
    let snapshots = Snapshots::open(&dir.join("snapshots")).unwrap();
    StateMachine::open(Arc::clone(store), snapshots).unwrap()
}

impl World {
    /// A cluster with this many entries, a hundred for each agent.
    pub(crate) fn with_entries(count: usize) -> Self {
        let dir = folder();
        let store = open_store(dir.path());
        let (machine, registry) = open_machine(&store, dir.path());
        let mut world = Self {
            runtime: Builder::new_current_thread().build().unwrap(),
            machine,
            registry,
            next: 2,
            dir,
        };
        world.apply_all(founding().into());
        for agents in 0..count / ENTRIES_OF_AGENT {
            let attest = log_entry(world.index(), attested(agents));
            let first = agents * ENTRIES_OF_AGENT;
            let batches = (first..first + ENTRIES_OF_AGENT).step_by(BATCH);
            let batches = batches.map(|from| create(from..from + BATCH));
            let mut entries = vec![attest];
            entries.extend(batches.map(|command| log_entry(world.index(), command)));
            world.apply_all(entries);
        }
        assert_eq!(world.registry.read().entry_count(), count);
        world
    }

    /// Returns the next log index.
    pub(crate) fn index(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Applies log entries as one group.
    pub(crate) fn apply_all(&mut self, entries: Vec<LogEntry>) {
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        let applied = self.machine.apply(futures::stream::iter(entries));
        self.runtime.block_on(applied).unwrap();
    }
}

/// A world that is created when a benchmark first needs it, so that skipped benchmarks cost
/// nothing.
pub(crate) struct Late {
    entries: usize,
    world: Option<World>,
}

impl Late {
    /// A world that will have this many entries.
    pub(crate) fn with_entries(entries: usize) -> Self {
        let world = None;
        Self { entries, world }
    }

    pub(crate) fn entries(&self) -> usize {
        self.entries
    }

    pub(crate) fn get(&mut self) -> &mut World {
        let entries = self.entries;
        self.world
            .get_or_insert_with(|| World::with_entries(entries))
    }

    /// The folder of a closed store with a snapshot.
    pub(crate) fn close(&mut self) -> TempDir {
        self.get().save();
        let world = self.world.take();
        world.map(|world| world.dir).unwrap()
    }
}

/// Creates the entries with these numbers.
pub(crate) fn create(numbers: std::ops::Range<usize>) -> Command {
    let entries = numbers.map(entry).collect();
    Command::CreateEntries(CreateEntries { entries })
}
