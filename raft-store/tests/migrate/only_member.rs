//! The migration of a cluster's only member.

use chancery_raft_store::command::{AuthorityName, BeginKey, RecordAuthority};
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, Revocation};
use chancery_raft_store::view::{Txn, Writes};
use openraft::RaftLogReader as _;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::support::{Map, admission, column_of, commands, vote};

/// Commands that record the authority `{slot}-{epoch}`.
fn prepare(slot: &str, epoch: u64, node_id: u64) -> Vec<Command> {
    let begin = BeginKey {
        slot: slot.into(),
        epoch,
        node_id: node_id.max(1),
        key_id: vec![7; 16],
        key_label: "label".into(),
    };
    let authority = Some(Authority {
        id: format!("{slot}-{epoch}"),
        kind: AuthorityKind::X509.into(),
        slot: slot.into(),
        epoch,
        node_id,
        key_id: vec![7; 16],
        public_key: vec![1],
        expires_at: 86_400,
        ..Authority::default()
    });
    vec![
        Command::BeginKey(begin),
        Command::RecordAuthority(RecordAuthority { authority }),
    ]
}

fn activate(id: &str) -> Vec<Command> {
    vec![Command::ActivateAuthority(AuthorityName {
        kind: AuthorityKind::X509.into(),
        id: id.into(),
    })]
}

/// Log indexes of the journal's records. A gap fails the test.
fn journal_of(node: &Node) -> Vec<u64> {
    let records = node.start().0.keep_journal().unwrap().after(1).unwrap();
    assert!(records.iter().all(|record| record.gap.is_none()));
    records.iter().map(|record| record.log_index).collect()
}

#[tokio::test]
async fn only_member_applies_the_whole_log_and_keeps_the_identity() {
    let old = Node::at_level(23, vec![create("/a")], vec![create("/b"), create("/c")]).await;
    open_log(Arc::clone(&old.store))
        .save_vote(&vote(3, 1))
        .await
        .unwrap();
    let columns = || {
        [Column::Raft, Column::Log, Column::StateA, Column::StateB]
            .map(|column| column_of(&*old.store, column))
    };
    let before = columns();

    let (new, uncertain) = old.migrated();
    assert_eq!(uncertain, []);
    assert_eq!(columns(), before);
    assert!(old.snapshots.current().unwrap().is_none());
    assert_eq!(new.cluster().id, "c");
    assert_eq!(new.cluster().feature_level, OLDEST_LEVEL);
    assert_eq!(journal_of(&new), [2, 3, 4]);
    assert!(column_of(&*new.store, Column::Log).is_empty());
    assert_eq!(
        migrate::older_state(&*new.store, &new.snapshots).unwrap(),
        None
    );

    let last = Some(log_id(1, 4));
    let mut log = open_log(Arc::clone(&new.store));
    assert_eq!(log.read_vote().await.unwrap(), Some(vote(3, 1)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (last, last));
    let (mut machine, registry) = new.start();
    machine.check_covers(log.durable().purged).unwrap();
    let snapshot = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(snapshot.meta.last_log_id, last);
    assert!(snapshot.meta.last_membership.voter_ids().eq([1]));
    assert!(!migrate::sends_older_history(&registry, &new.snapshots).unwrap());

    let next = vec![normal(3, 5, at(NOW_MS, create("/d")))];
    append(&mut log, next.clone()).await.await.unwrap();
    apply_all(&mut machine, next).await.unwrap();
    assert_eq!(registry.read().entry_count(), 4);
}

#[tokio::test]
async fn only_member_with_a_received_snapshot_continues_from_it() {
    let log = log_of(FEATURE_LEVEL, vec![create("/a"), create("/b")]);
    let leader = Node::with(&log, 4).await;
    leader.set_level(23);
    let old = Node::at_level(23, Vec::new(), Vec::new()).await;
    old.receive(&leader).await;
    let (new, _) = old.migrated();
    leader.set_level(OLDEST_LEVEL);
    assert_eq!(new.rows(), leader.rows());
}

#[tokio::test]
async fn only_member_not_founded_applies_the_older_founding_at_the_oldest_level() {
    let current = Node::with(&log_of(OLDEST_LEVEL, vec![create("/a")]), 3).await;
    for applied in [0, 1] {
        let old = Node::with(&log_of(0, vec![create("/a")]), applied).await;
        let (new, uncertain) = old.migrated();
        assert_eq!(uncertain, []);
        assert_eq!(new.rows(), current.rows(), "{applied}");
    }
}

#[tokio::test]
async fn only_member_below_level_3_does_not_know_the_holders_of_existing_authorities() {
    for (level, expected) in [(0, [false, true]), (2, [false, true]), (3, [true, true])] {
        let applied = [prepare("x509", 1, 0), activate("x509-1")].concat();
        let old = Node::at_level(level, applied, prepare("x509", 2, 0)).await;
        let (new, _) = old.migrated();
        let (_, registry) = new.start();
        let directory = registry.read();
        let authorities = directory.authorities(AuthorityKind::X509);
        let has_all = [0, 1].map(|number| directory.has_all_holders(&authorities[number]));
        assert_eq!(has_all, expected, "level {level}");
    }
}

#[tokio::test]
async fn only_member_level_10_keeps_and_indexes_the_last_revocation_of_each_path() {
    let old = Node::at_level(10, Vec::new(), Vec::new()).await;
    let stored = [("/s/a", 601), ("/s/a", 603), ("/s/b", 602), ("/s/a", 602)];
    for (sequence, (path, until)) in (1..).zip(stored) {
        let revocation = Revocation {
            path: path.into(),
            sequence,
            until,
            ..Revocation::default()
        };
        let key = [until.to_be_bytes(), sequence.to_be_bytes()].concat();
        old.put(Table::Revocations.key(&key), revocation.encode_to_vec());
    }
    old.change_cluster(|cluster| cluster.revocations = 4);

    let (new, _) = old.migrated();
    let tables = [
        Table::Revocations,
        Table::RevocationPath,
        Table::RevocationMinter,
    ];
    assert_eq!(tables.map(|table| new.count(table)), [2, 2, 0]);
    assert_eq!(new.cluster().revocations, 2);
    let rows = new.rows();
    let until = |path| {
        let found = Txn::new(&Map(&rows), &Writes::new(), 2, NOW_MS).revocation(path);
        found.unwrap().unwrap().until
    };
    assert_eq!(["/s/a", "/s/b"].map(until), [603, 602]);
}

#[tokio::test]
async fn only_member_level_10_retires_the_authorities_of_removed_members() {
    use AuthorityStatus::{Active, Old, Revoked};

    let applied = [
        vec![Command::AdmitMember(admission(2))],
        prepare("x509/node-1", 1, 1),
        activate("x509/node-1-1"),
        prepare("x509/node-2", 1, 2),
        activate("x509/node-2-1"),
        prepare("x509/node-2", 2, 2),
    ];
    let old = Node::at_level(10, applied.concat(), Vec::new()).await;
    let mut removal = Batch::default();
    removal.delete(Column::StateA, Table::Members.key(&2u64.to_be_bytes()));
    old.store.write(removal, Durability::Synced).unwrap();

    let rows = old.migrated().0.rows();
    let status = |id| {
        let kind = AuthorityKind::X509.into();
        let found = Txn::new(&Map(&rows), &Writes::new(), 11, NOW_MS).authority(kind, id);
        found.unwrap().unwrap().status()
    };
    let statuses = ["x509/node-1-1", "x509/node-2-1", "x509/node-2-2"].map(status);
    assert_eq!(statuses, [Active, Old, Revoked]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(23), ..ProptestConfig::default() })]

    #[test]
    fn only_member_level_23_gives_the_state_of_the_whole_log(
        mut proposals in prop::collection::vec(commands::proposal(), 0..80),
        split in any::<prop::sample::Index>(),
    ) {
        proposals.retain(|proposal| match &proposal.command {
            // Both clusters stay at the oldest level, so even their digests must be equal.
            Some(Command::RaiseFeatureLevel(raise)) => raise.level <= OLDEST_LEVEL,
            // A random node may never have been a member, and the migration would retire its authority.
            Some(Command::RecordAuthority(record)) => record.authority.iter().all(|a| a.node_id == 0),
            _ => true,
        });
        let applied = 2 + split.index(proposals.len() + 1);
        let log = log_with(OLDEST_LEVEL, proposals);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let current = runtime.block_on(Node::with(&log, log.len()));
        let old = runtime.block_on(Node::with(&log, applied));
        old.set_level(23);
        prop_assert_eq!(old.migrated().0.rows(), current.rows());
    }
}
