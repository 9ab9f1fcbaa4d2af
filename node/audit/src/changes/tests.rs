//! The journal of a real store, and the admin log in real files.

use std::path::Path;
use std::sync::Arc;

use chancery_audit_log::read::{Filter, Start, page};
use chancery_base::environment::Stopwatch;
use chancery_raft_store::command::{AdmitMember, CreateEntries, FEATURE_LEVEL, Found};
use chancery_raft_store::model::{Entry, Selector};
use chancery_raft_store::snapshot::Snapshots;
use chancery_raft_store::store::rocks::RocksStore;
use chancery_raft_store::types::{LogEntry, LogId};
use chancery_raft_store::{Command, Proposal, StateMachine};
use openraft::EntryPayload;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::RaftStateMachine as _;

use super::*;
use crate::DIRECTORY;
use crate::tests::started;

async fn apply(machine: &mut StateMachine, index: u64, command: Command) {
    let leader = LeaderId {
        term: 1,
        node_id: 1,
    };
    let entry = LogEntry {
        log_id: LogId::new(leader, index),
        payload: EntryPayload::Normal(Proposal::new(None, command)),
    };
    let entries = futures::stream::iter([Ok((entry, None))]);
    machine.apply(entries).await.unwrap();
}

fn found() -> Command {
    Command::Found(Found {
        cluster_id: "c1".into(),
        trust_domain: "example.org".into(),
        founder: Some(AdmitMember {
            peer_address: "node-1:8443".into(),
            api_address: "node-1:8081".into(),
            spki_sha256: vec![1; 32],
            ..AdmitMember::default()
        }),
        feature_level: FEATURE_LEVEL,
        ..Found::default()
    })
}

fn create(name: &str) -> Command {
    let entries = vec![Entry {
        id: name.into(),
        parent_path: "/host".into(),
        spiffe_path: format!("/{name}").into(),
        selectors: vec![Selector {
            kind: "unix".into(),
            value: "uid:1000".into(),
        }]
        .into(),
        ..Entry::default()
    }];
    Command::CreateEntries(CreateEntries { entries })
}

/// A founded cluster.
async fn machine_in(dir: &Path) -> (StateMachine, Journal) {
    let store = Arc::new(RocksStore::create(&dir.join("store")).unwrap());
    let snapshots = Snapshots::open(&dir.join("snapshots")).unwrap();
    let (mut machine, _): (StateMachine, _) = StateMachine::open(store, snapshots).unwrap();
    let journal = machine.keep_journal().unwrap();
    apply(&mut machine, 1, found()).await;
    (machine, journal)
}

/// The events in the files that name the entry.
fn events_of(dir: &Path, name: &str) -> usize {
    let logs = dir.join(DIRECTORY);
    let read = page(&logs, LogName::Admin, Start::Oldest, &Filter::default()).unwrap();
    let events = read.records.iter();
    let of_entry = events.filter(|event| event.json().contains(&format!("/{name}\"")));
    of_entry.count()
}

#[tokio::test]
async fn changes_after_a_write_are_gathered_until_a_reader_waits_for_them() {
    let dir = tempfile::tempdir().unwrap();
    let (mut machine, journal) = machine_in(dir.path()).await;
    let audit = started(dir.path(), |_| ());
    let changes = Changes {
        gather_time: 3_600 * PAUSE,
        ..Changes::new(audit.clone(), journal.clone(), "example.org")
    };
    let running = tokio::spawn(changes.clone().run());
    let mut written = changes.written.subscribe();
    drop(written.wait_for(|index| *index == 1).await.unwrap());

    apply(&mut machine, 2, create("first")).await;
    apply(&mut machine, 3, create("second")).await;
    // The first record leaves the journal a second after its write.
    let began = Stopwatch::start();
    while journal.after(0).unwrap().len() > 2 {
        assert!(began.elapsed() < 60 * PAUSE, "it stays in the journal");
        tokio::time::sleep(PAUSE / 20).await;
    }
    assert_eq!(events_of(dir.path(), "first"), 0);

    while *written.borrow() < 3 {
        assert!(began.elapsed() < 120 * PAUSE, "they are not written");
        changes.written().await;
    }
    let counts = ["first", "second"].map(|name| events_of(dir.path(), name));
    assert_eq!(counts, [1, 1]);
    running.abort();
    audit.finish();
}

#[tokio::test]
async fn run_changes_are_logged_once_and_leave_the_journal() {
    let dir = tempfile::tempdir().unwrap();
    let (mut machine, journal) = machine_in(dir.path()).await;
    let audit = started(dir.path(), |_| ());
    let running = tokio::spawn(Changes::new(audit.clone(), journal.clone(), "example.org").run());

    // The second change comes after a removal, when both tasks are idle.
    for (index, name) in [(2, "first"), (3, "second")] {
        apply(&mut machine, index, create(name)).await;
        assert_eq!(*journal.newest().borrow(), index);
        let began = Stopwatch::start();
        while !journal.after(0).unwrap().is_empty() {
            assert!(began.elapsed() < 60 * PAUSE, "{name} stays in the journal");
            tokio::time::sleep(PAUSE / 20).await;
        }
        assert_eq!(events_of(dir.path(), name), 1, "events of {name}");
    }
    running.abort();
    audit.finish();
}
