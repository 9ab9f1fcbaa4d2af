//! Tests of each command, using only the pure `apply` function.

mod agents;
mod authorities;
mod bounds;
mod bundle;
mod chains;
mod children;
mod clock;
mod deleted_entries;
mod departments;
mod downstream;
mod entries;
mod federation;
mod invitations;
mod issuance;
mod ledger;
mod locks;
mod logins;
mod members;
mod membership;
mod origins;
mod pruning;
mod reach;
mod retries;
mod returns;
mod rotations;
mod scope;
mod sets;
mod standing;
mod stolen;
mod svid_values;
mod swarms;
mod tokens;
mod updates;
mod upstream;
mod wrong_dates;

use chancery_raft_store::apply::apply;
use chancery_raft_store::command::{
    AgentPath, AttestAgent, CreateEntries, CreateJoinToken, DeleteEntries, EntryResult, RenewAgent,
};
use chancery_raft_store::model::{Agent, Cluster, Entry, JoinToken};
use chancery_raft_store::store::StoreError;
use chancery_raft_store::view::{Table, Txn, Writes, meta};
use chancery_raft_store::{ChangeKind, Command, Outcome, Proposal, Refusal};

use crate::recorded_logs::Notes;
use crate::support::{Map, Rows, found, selector, write_to};

/// A founded cluster.
struct World {
    rows: Rows,
    index: u64,
    time_ms: i64,
    /// 0 unless a test counts running time.
    running_ms: i64,
    changes: Vec<ChangeKind>,
    notes: Notes,
}

const START_MS: i64 = 1_800_000_000_000;

impl World {
    fn empty() -> Self {
        Self {
            rows: Rows::new(),
            index: 0,
            time_ms: START_MS,
            running_ms: 0,
            changes: Vec::new(),
            notes: Notes::default(),
        }
    }

    fn new() -> Self {
        let mut world = Self::empty();
        world.ok(found("cluster"));
        world
    }

    fn propose(&mut self, proposal: &Proposal) -> Outcome {
        self.index += 1;
        self.notes.add(self.index, proposal);
        let applied = apply(&Map(&self.rows), &Writes::new(), self.index, proposal).unwrap();
        write_to(&mut self.rows, applied.writes);
        self.changes = applied.changes.into_iter().map(|c| c.kind).collect();
        applied.outcome
    }

    fn run(&mut self, command: Command) -> Outcome {
        let proposal = Proposal {
            time_ms: self.time_ms,
            running_ms: self.running_ms,
            ..Proposal::new(None, command)
        };
        self.propose(&proposal)
    }

    fn ok(&mut self, command: Command) -> Outcome {
        self.run(command).accepted().unwrap()
    }

    fn refused(&mut self, command: Command) -> Refusal {
        self.run(command).accepted().unwrap_err()
    }

    fn ask<T>(&self, question: impl FnOnce(&Txn<'_>) -> Result<T, StoreError>) -> T {
        let (view, none) = (Map(&self.rows), Writes::new());
        question(&Txn::new(&view, &none, self.index, self.time_ms)).unwrap()
    }

    fn entry(&self, id: &str) -> Option<Entry> {
        self.ask(|t| t.entry(id))
    }

    fn agent(&self, path: &str) -> Option<Agent> {
        self.ask(|t| t.agent(path))
    }

    fn cluster(&self) -> Cluster {
        self.ask(|t| Ok(t.cluster()?.cloned())).unwrap()
    }

    /// Changes state that no command can change.
    fn change_cluster(&mut self, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = self.cluster();
        change(&mut cluster);
        let (writes, _) = {
            let (view, none) = (Map(&self.rows), Writes::new());
            let mut txn = Txn::new(&view, &none, self.index, self.time_ms);
            txn.put_cluster(&cluster);
            txn.finish()
        };
        write_to(&mut self.rows, writes);
    }

    /// Moves the date further than the cluster clock would step without the voters' clocks.
    fn skip_to(&mut self, time_ms: i64) {
        self.time_ms = time_ms;
        self.change_cluster(|cluster| cluster.clock_ms = time_ms);
    }

    fn create(&mut self, entries: Vec<Entry>) -> Vec<EntryResult> {
        self.ok(Command::CreateEntries(CreateEntries { entries }))
            .entries
    }

    fn delete(&mut self, ids: &[&str]) -> Vec<EntryResult> {
        let ids = ids.iter().map(|s| (*s).into()).collect();
        self.ok(Command::DeleteEntries(DeleteEntries { ids }))
            .entries
    }

    /// All rows, but without the clock.
    fn rows_but_clock(&self) -> Rows {
        let mut rows = self.rows.clone();
        rows.remove(&Table::Meta.key(meta::CLUSTER));
        // Those stay until the SVIDs of a deleted entry have expired.
        rows.retain(|key, _| key[0] != Table::FormerEntries as u8);
        rows
    }

    fn of(&self, table: Table) -> usize {
        self.rows.keys().filter(|k| k[0] == table as u8).count()
    }
}

const AGENT: &str = "/spire/agent/x509pop/a";

fn attestation(path: &str, serial: &str) -> AttestAgent {
    AttestAgent {
        address: String::new(),
        member: None,
        return_key: Vec::new(),
        key_sha256: Vec::new(),
        is_key_unproven: false,
        path: path.into(),
        attestation_type: "x509pop".into(),
        selectors: vec![selector("b"), selector("a"), selector("b")],
        serial: serial.into(),
        expires_at: 100,
        can_reattest: false,
        token_sha256: Vec::new(),
        holder: None,
        origin: None,
    }
}

fn attest(path: &str, serial: &str) -> Command {
    Command::AttestAgent(attestation(path, serial))
}

fn renew(serial: &str) -> Command {
    Command::RenewAgent(RenewAgent {
        caller_serial: String::new(),
        return_key: Vec::new(),
        path: AGENT.into(),
        serial: serial.into(),
        expires_at: 200,
        holder: None,
    })
}

fn agent_path(path: &str) -> AgentPath {
    AgentPath { path: path.into() }
}

fn token(sha256: u8, ttl: i32) -> CreateJoinToken {
    CreateJoinToken {
        token: Some(JoinToken {
            return_within: None,
            department: String::new(),
            sha256: vec![sha256; 32],
            expires_at: 0,
            origin: None,
            running_end_ms: 0,
            creator: None,
            member: None,
            name: None,
        }),
        ttl,
        alias: None,
        accept_similar_alias: false,
    }
}

fn attest_with_token(sha256: u8, path: &str) -> Command {
    Command::AttestAgent(AttestAgent {
        attestation_type: "join_token".into(),
        token_sha256: vec![sha256; 32],
        ..attestation(path, "1")
    })
}
