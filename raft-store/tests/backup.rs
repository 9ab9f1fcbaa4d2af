//! A backup contains the state at one log position, and any damage is detected.

mod narrowing;
mod older;
mod recover;
mod restore;

use std::io::Cursor;
use std::sync::Arc;

use chancery_raft_store::command::{
    ActivateAgents, Activation, AttestAgent, BeginKey, ClaimLogin, CreateEntries, CreateJoinToken,
    EntryFields, EntryUpdate, FEATURE_LEVEL, LoginEnd, RecordAuthority, RenewAgent, SettleLogin,
    UpdateEntries, VoterClock,
};
use chancery_raft_store::epoch::{
    Begun, EpochParameters, GAP, Lifetimes, begin_from_backup, begin_from_replay,
};
use chancery_raft_store::log::LogStore;
use chancery_raft_store::machine::BackupMaker;
use chancery_raft_store::model;
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityStatus, Cluster, EpochEnd, Holder, JoinToken, Member,
    PastEpoch,
};
use chancery_raft_store::snapshot::{self, Encoder, Header, Origin, Snapshots};
use chancery_raft_store::store::{Batch, Column, Durability, Store};
use chancery_raft_store::survivor::{replay, survivor};
use chancery_raft_store::types::LogEntry;
use chancery_raft_store::view::{Table, meta};
use chancery_raft_store::{Command, Proposal, Registry, RequestId, StateMachine, codec};
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use proptest::prelude::*;
use prost::Message;
use tempfile::TempDir;

use crate::support::model_store::ModelStore;
use crate::support::{
    Rows, append, apply_all, at, commands, entry, found, log_id, machine, membership, normal,
    open_log, rows_of,
};

const SNAPSHOTS: &str = "snapshots";

/// A node with a store in memory, and a folder for its snapshots.
struct Node {
    dir: TempDir,
    store: Arc<dyn Store>,
    machine: StateMachine,
    registry: Registry,
}

impl Node {
    fn over(store: Arc<dyn Store>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (machine, registry) = machine(&store, dir.path());
        Self {
            dir,
            store,
            machine,
            registry,
        }
    }

    fn new() -> Self {
        Self::over(Arc::new(ModelStore::default()))
    }

    fn snapshots(&self) -> Snapshots {
        Snapshots::open(&self.dir.path().join(SNAPSHOTS)).unwrap()
    }

    fn rows(&self) -> Rows {
        rows_of(&*self.store)
    }

    fn backup(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.registry.write_backup(&mut bytes, &maker()).unwrap();
        bytes
    }
}

fn maker() -> BackupMaker {
    BackupMaker {
        created_at_ms: 1_800_000_000_000,
        node_id: 2,
        program_version: "0.1.0".into(),
        stale_ms: None,
    }
}

fn asked(sequence: u64, command: Command) -> Proposal {
    let request = RequestId {
        node: 1,
        boot: 1,
        sequence,
    };
    Proposal {
        time_ms: 5_000,
        ..Proposal::new(Some(request), command)
    }
}

fn key(slot: &str, epoch: u64, node_id: u64) -> Command {
    Command::BeginKey(BeginKey {
        slot: slot.into(),
        epoch,
        node_id,
        key_id: vec![7; 16],
        key_label: format!("chancery/c/{slot}/{epoch}"),
    })
}

fn authority(id: &str, slot: &str, node_id: u64) -> Command {
    Command::RecordAuthority(RecordAuthority {
        authority: Some(Authority {
            id: id.into(),
            kind: AuthorityKind::X509.into(),
            slot: slot.into(),
            epoch: 1,
            key_id: vec![7; 16],
            key_label: format!("chancery/c/{slot}/1"),
            public_key: vec![0x30],
            node_id,
            expires_at: 1_900_000_000,
            ..Authority::default()
        }),
    })
}

fn login(serial: &str, ordered: bool) -> Command {
    Command::ClaimLogin(ClaimLogin {
        serial: serial.into(),
        node_id: 1,
        boot: 1,
        sequence: 1 + u64::from(ordered),
        ordered,
        holder_unreachable: false,
        repeats: false,
    })
}

fn name(id: &str) -> chancery_raft_store::command::AuthorityName {
    chancery_raft_store::command::AuthorityName {
        kind: AuthorityKind::X509.into(),
        id: id.into(),
    }
}

/// A cluster with records of most kinds.
fn history() -> Vec<LogEntry> {
    let create = |id: &str| {
        let entries = vec![entry(id, "/spire/agent/join_token/t", "/w", &[id])];
        Command::CreateEntries(CreateEntries { entries })
    };
    let update = |id: &str| {
        Command::UpdateEntries(UpdateEntries {
            updates: vec![EntryUpdate {
                id: id.into(),
                values: Some(entry(id, "", "/w2", &[id])),
                fields: Some(EntryFields {
                    spiffe_path: true,
                    ..EntryFields::default()
                }),
            }],
        })
    };
    let token = |byte: u8| {
        Command::CreateJoinToken(CreateJoinToken {
            token: Some(JoinToken {
                return_within: None,
                department: String::new(),
                sha256: vec![byte; 32],
                expires_at: 0,
                origin: None,
                running_end_ms: 0,
                creator: None,
                member: None,
                name: None,
            }),
            ttl: 600,
            ..CreateJoinToken::default()
        })
    };
    let attest = Command::AttestAgent(AttestAgent {
        path: "/spire/agent/join_token/t".into(),
        attestation_type: "join_token".into(),
        serial: "1".into(),
        expires_at: 3_600,
        token_sha256: vec![1; 32],
        ..AttestAgent::default()
    });
    let commands = [
        found("c"),
        Command::AdmitMember(crate::support::admission(2)),
        create("a"),
        create("b"),
        update("a"),
        token(1),
        token(2),
        attest,
        // A shared authority, and an active and a prepared one of node 2.
        key("x509", 1, 1),
        authority("shared", "x509", 0),
        Command::ActivateAuthority(name("shared")),
        key("x509/node-2", 1, 2),
        authority("own", "x509/node-2", 2),
        Command::ActivateAuthority(name("own")),
        key("x509/node-1", 1, 1),
        authority("prepared", "x509/node-1", 1),
        // An open intent whose node will be gone.
        key("jwt", 1, 2),
        // Open logins whose nodes will be gone, one of them after a refusal.
        login("open", false),
        login("refused", false),
        Command::SettleLogin(SettleLogin {
            serial: "refused".into(),
            node_id: 1,
            boot: 1,
            sequence: 1,
            end: LoginEnd::Refused.into(),
            why: "CKR_PIN_INCORRECT".into(),
        }),
        login("refused", true),
    ];
    let mut log = vec![membership(1, 0, &[1, 2])];
    for (index, command) in (1u64..).zip(commands) {
        log.push(normal(1, index, asked(index, command)));
    }
    log
}

fn beginning(end: EpochEnd) -> EpochParameters {
    EpochParameters {
        keys: Default::default(),
        keeps_own_disk: true,
        withdrawals: Vec::new(),
        cluster_id: "next".into(),
        end,
        state_at_ms: Some(1_800_000_000_000),
        now_ms: 1_800_000_100_000,
        by: "uid 0 at host".into(),
        member: Member {
            peer_address: "new:8443".into(),
            api_address: "new:8081".into(),
            spki_sha256: vec![9; 32],
            version: "0.1.0".into(),
            ..Member::default()
        },
        founding_peers: vec!["new:8443".into(), "b:8443".into(), "c:8443".into()],
        lifetimes: Lifetimes {
            x509_svid: 3_600,
            jwt_svid: 300,
            ca: 86_400,
            entries: chancery_raft_store::apply::DefaultTtls {
                x509: 3_600,
                jwt: 300,
                wit: 1_800,
            },
        },
    }
}

fn restored(backup: &[u8]) -> (Node, Begun) {
    restored_at(backup, beginning(EpochEnd::Restored).now_ms)
}

fn restored_at(backup: &[u8], now_ms: i64) -> (Node, Begun) {
    let mut beginning = beginning(EpochEnd::Restored);
    beginning.now_ms = now_ms;
    restored_with(backup, &beginning)
}

fn restored_with(backup: &[u8], beginning: &EpochParameters) -> (Node, Begun) {
    let store: Arc<dyn Store> = Arc::new(ModelStore::default());
    let dir = tempfile::tempdir().unwrap();
    let snapshots = Snapshots::open(&dir.path().join(SNAPSHOTS)).unwrap();
    let begun = begin_from_backup(&*store, &snapshots, Cursor::new(backup), beginning).unwrap();
    let (machine, registry) = machine(&store, dir.path());
    let node = Node {
        dir,
        store,
        machine,
        registry,
    };
    (node, begun)
}

async fn filled() -> Node {
    let mut node = Node::new();
    apply_all(&mut node.machine, history()).await.unwrap();
    node
}

/// A backup of [`history`], for the stored sample.
pub(crate) fn sample() -> Vec<u8> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(filled()).backup()
}

/// Checks that an epoch can begin from it.
pub(crate) fn restores(backup: &[u8]) {
    restored(backup);
}

fn of_table(rows: &Rows, table: Table) -> Rows {
    let of = |key: &[u8]| Table::of(key).unwrap().0 == table;
    rows.iter()
        .filter(|(key, _)| of(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

#[tokio::test]
async fn write_backup_has_header_and_rows_of_one_position() {
    let node = filled().await;
    let bytes = node.backup();
    let survey = snapshot::verify(bytes.as_slice()).unwrap();
    let last = history().len() as u64 - 1;
    assert_eq!(survey.applied, log_id(1, last));
    let origin = survey.header.origin.clone().unwrap();
    assert_eq!(origin.format, Origin::FORMAT);
    assert_eq!(origin.trust_domain, "example.org");
    assert_eq!((origin.node_id, origin.stale_ms), (2, None));
    assert_eq!(hex::encode(origin.state_digest), node.registry.digest().1);
    assert_eq!(survey.cluster.id, "c");
    for (table, rows) in [
        (Table::Entries, 2),
        (Table::Agents, 1),
        (Table::JoinTokens, 1),
        (Table::Authorities, 3),
        (Table::Members, 2),
        (Table::Requests, last),
        (Table::Relationships, 0),
    ] {
        assert_eq!(survey.count(table), rows, "{table:?}");
    }
    let mut rows = Rows::new();
    snapshot::decode(bytes.as_slice(), |_, part| {
        rows.extend(part.into_iter().map(|(k, v)| (k, v.unwrap())));
        Ok(())
    })
    .unwrap();
    assert_eq!(rows, node.rows());
}

#[tokio::test]
async fn verify_damaged_backup_is_refused() {
    let bytes = filled().await.backup();
    for at in 0..bytes.len() {
        for bit in [0x01, 0x10, 0xff] {
            let mut bad = bytes.clone();
            bad[at] ^= bit;
            snapshot::verify(bad.as_slice())
                .err()
                .unwrap_or_else(|| panic!("byte {at} flipped by {bit:#x} is not noticed"));
        }
        snapshot::verify(&bytes[..at])
            .err()
            .unwrap_or_else(|| panic!("a cut at {at} is not noticed"));
    }
    let longer = [bytes.as_slice(), b"\0"].concat();
    snapshot::verify(longer.as_slice()).unwrap_err();
    snapshot::verify(bytes.as_slice()).unwrap();
}

/// The backup with changes in its header and rows, and correct checksums.
fn changed(bytes: &[u8], change: impl FnOnce(&mut Header, &mut Rows)) -> Vec<u8> {
    let mut rows = Rows::new();
    let mut header = snapshot::decode(bytes, |_, part| {
        rows.extend(part.into_iter().map(|(k, v)| (k, v.unwrap())));
        Ok(())
    })
    .unwrap();
    change(&mut header, &mut rows);
    let mut encoder = Encoder::new(Vec::new(), header).unwrap();
    for (key, value) in rows {
        encoder.row(key, value).unwrap();
    }
    encoder.finish().unwrap()
}

#[tokio::test]
async fn verify_inconsistent_backup_is_refused() {
    type Change = Box<dyn FnOnce(&mut Header, &mut Rows)>;
    let bytes = filled().await.backup();
    let said = |change: Change| {
        snapshot::verify(changed(&bytes, change).as_slice())
            .unwrap_err()
            .to_string()
    };
    fn origin(header: &mut Header) -> &mut Origin {
        header.origin.as_mut().unwrap()
    }
    let cases: Vec<(&str, Change)> = vec![
        (
            "of another cluster",
            Box::new(|h, _| h.cluster_id = "d".into()),
        ),
        (
            "of another log position",
            Box::new(|h, _| h.applied = codec::encode_log_id(&log_id(1, 3))),
        ),
        (
            "of no log position",
            Box::new(|h, _| h.applied = Vec::new()),
        ),
        (
            "of another digest",
            Box::new(|h, _| origin(h).state_digest = vec![1; 32]),
        ),
        (
            "of another trust domain",
            Box::new(|h, _| origin(h).trust_domain = "other.org".into()),
        ),
        (
            "of a newer format",
            Box::new(|h, _| origin(h).format = Origin::FORMAT + 1),
        ),
        (
            "an entry under another id",
            Box::new(|_, rows| {
                let entry = rows.remove(&Table::Entries.key(b"a")).unwrap();
                rows.insert(Table::Entries.key(b"z"), entry);
            }),
        ),
        (
            "an entry that is gone from its table alone",
            Box::new(|_, rows| drop(rows.remove(&Table::Entries.key(b"a")))),
        ),
        (
            "an agent that does not decode",
            Box::new(|_, rows| {
                let path = b"/spire/agent/join_token/t";
                rows.insert(Table::Agents.key(path), vec![0xff; 3]);
            }),
        ),
        (
            "an unknown table",
            Box::new(|_, rows| drop(rows.insert(vec![200, 1], Vec::new()))),
        ),
        (
            "an unknown fact",
            Box::new(|_, rows| drop(rows.insert(Table::Meta.key(b"zz"), Vec::new()))),
        ),
    ];
    for (what, change) in cases {
        let said = said(change);
        assert!(said.starts_with("corrupt store: "), "{what}: {said}");
    }
    // `inspect` accepts even what must not be restored.
    let strange = changed(&bytes, |_, rows| {
        drop(rows.remove(&Table::Entries.key(b"a")))
    });
    assert_eq!(
        snapshot::inspect(strange.as_slice())
            .unwrap()
            .count(Table::Entries),
        1
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn backup_of_any_state_can_be_restored(
        proposals in prop::collection::vec(commands::proposal(), 0..60)
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut node = Node::new();
        let mut log = vec![membership(1, 0, &[1]), normal(1, 1, at(1, found("c")))];
        log.extend((2u64..).zip(proposals).map(|(index, p)| normal(1, index, p)));
        runtime.block_on(apply_all(&mut node.machine, log)).unwrap();
        let bytes = node.backup();
        let survey = snapshot::verify(bytes.as_slice()).unwrap();
        prop_assert_eq!(survey.count(Table::Entries) as usize, node.registry.read().entry_count());
        let (restored, _) = restored(&bytes);
        prop_assert_eq!(
            of_table(&restored.rows(), Table::Entries),
            of_table(&node.rows(), Table::Entries)
        );
        snapshot::verify(restored.backup().as_slice()).unwrap();
    }
}
