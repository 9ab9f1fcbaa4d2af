use chancery_raft_store::apply::apply;
use chancery_raft_store::command::{
    AdmitMember, ChangeMembers, Command, Found, Proposal, RemoveMember,
};
use chancery_raft_store::store::{Row, StoreError};
use chancery_raft_store::view::{View, Writes};

use super::*;

/// An empty store: the state consists of a test's writes alone.
struct Nothing;

impl View for Nothing {
    fn row(&self, _: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(None)
    }

    fn rows(&self, _: &[u8], _: usize) -> Result<Vec<Row>, StoreError> {
        Ok(Vec::new())
    }
}

/// The state of a cluster with nodes 1 to `members`, one of them a voter, after `further` commands.
fn state(members: u8, further: Vec<Command>) -> Directory {
    let admission = |n: u8| AdmitMember {
        peer_address: format!("n{n}:1"),
        spki_sha256: vec![n; 32],
        ..AdmitMember::default()
    };
    let mut commands = vec![Command::Found(Found {
        cluster_id: "c".into(),
        trust_domain: "example.org".into(),
        founder: Some(admission(1)),
        founding_peers: vec!["n1:1".into()],
        feature_level: chancery_raft_store::command::FEATURE_LEVEL,
        ..Found::default()
    })];
    commands.extend((2..=members).map(|n| Command::AdmitMember(admission(n))));
    commands.extend(further);
    let mut writes = Writes::new();
    for (index, command) in (1..).zip(commands) {
        let applied = apply(&Nothing, &writes, index, &Proposal::new(None, command)).unwrap();
        applied.outcome.accepted().unwrap();
        writes.extend(applied.writes);
    }
    let mut directory = Directory::default();
    directory.absorb(&writes).unwrap();
    directory
}

/// Reported members: id, and the node that reported it.
fn reported(of: &[(u64, Option<u64>)]) -> Known {
    let reported = of.iter().map(|(id, by)| {
        let member = ("n9:1".into(), [9; 32]);
        (*id, Reported { member, by: *by })
    });
    Known {
        reported: reported.collect(),
        ..Known::default()
    }
}

#[test]
fn counts_report_of_removed_member_is_ignored() {
    let both = state(2, Vec::new());
    assert!(reported(&[(3, Some(2))]).counts(3, &both));
    assert!(
        reported(&[(3, None)]).counts(3, &both),
        "when this node joined"
    );
    assert!(
        !reported(&[(2, Some(2))]).counts(2, &both),
        "the state knows"
    );
    assert!(!reported(&[]).counts(3, &both), "nobody told it");
    let change = ChangeMembers {
        remove: vec![2],
        ..ChangeMembers::default()
    };
    let remove = RemoveMember { node_id: 2 };
    let gone = state(
        2,
        vec![
            Command::ChangeMembers(change),
            Command::RemoveMember(remove),
        ],
    );
    assert!(!reported(&[(3, Some(2))]).counts(3, &gone));
    assert!(!reported(&[(3, Some(2)), (4, Some(3))]).counts(4, &gone));
    assert!(reported(&[(3, Some(1))]).counts(3, &gone));
}

#[test]
fn counts_without_state_uses_members_from_join() {
    let none = Directory::default();
    let known = reported(&[(1, None), (6, Some(1)), (7, Some(6)), (8, Some(9))]);
    assert!(known.counts(6, &none));
    assert!(known.counts(7, &none), "by one that was told");
    assert!(!known.counts(8, &none), "by a stranger");
    let circle = reported(&[(3, Some(4)), (4, Some(3))]);
    assert!(!circle.counts(3, &none));
}

#[test]
fn address_is_that_of_the_latest_start() {
    let mut known = Known::default();
    let address = |known: &Known, boot| known.address(3, boot, "recorded:1".into());
    assert_eq!(address(&known, 4), "recorded:1");
    let stated = Stated {
        boot: 5,
        address: "stated:1".into(),
    };
    known.stated.insert(3, stated);
    assert_eq!(address(&known, 4), "stated:1");
    let before_level_8 = "the record of start 5 has the address of an earlier one";
    assert_eq!(address(&known, 5), "stated:1", "{before_level_8}");
    assert_eq!(address(&known, 6), "recorded:1");
}

#[test]
fn is_address_accepts_only_short_printable_text() {
    assert!(is_address("[2001:db8::4]:8082"));
    for bad in ["", "a b:1", "\u{1b}[2J:1", "\u{e4}:1", &"a".repeat(260)] {
        assert!(!is_address(bad), "{bad:?}");
    }
}
