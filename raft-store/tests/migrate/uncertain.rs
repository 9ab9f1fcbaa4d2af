//! Unapplied log entries to which the older version may have given the opposite answer.

use chancery_raft_store::command::{AttestAgent, CreateJoinToken, Principal, SyncEstate};
use chancery_raft_store::model::{Binding, Department, JoinToken, Limits, Role};
use chancery_raft_store::{Actor, Refusal};

use super::*;

const EDITOR: &str = "spiffe://example.org/editor";

fn join_token() -> Command {
    Command::CreateJoinToken(CreateJoinToken {
        token: Some(JoinToken {
            sha256: vec![7; 32],
            ..JoinToken::default()
        }),
        ttl: 600,
        ..CreateJoinToken::default()
    })
}

fn attest() -> Command {
    Command::AttestAgent(AttestAgent {
        path: "/spire/agent/join_token/t".into(),
        attestation_type: "join_token".into(),
        serial: "1".into(),
        expires_at: 3_600,
        token_sha256: vec![7; 32],
        key_sha256: vec![1; 32],
        ..AttestAgent::default()
    })
}

async fn uncertain(level: u32, tail: Vec<Command>) -> Vec<UncertainEntry> {
    Node::at_level(level, Vec::new(), tail).await.migrated().1
}

#[tokio::test]
async fn only_member_editors_entry_with_a_reserved_path_is_reported_as_refused() {
    let isolated = Department {
        name: "lab".into(),
        trust_domain: "example.org".into(),
        limits: Limits {
            max_ttl: 60,
            max_entries: 10,
            ..Limits::default()
        },
        ..Department::default()
    };
    let estate = Command::SyncEstate(SyncEstate {
        department: Some(isolated),
        ..SyncEstate::default()
    });
    let bind = Command::Bind(Binding {
        subject: EDITOR.into(),
        role: Role::Editor.into(),
        department: "lab".into(),
    });
    let principal = Principal {
        spiffe_id: EDITOR.into(),
        ..Principal::default()
    };
    let by_editor = |path| Proposal {
        actor: Some(Actor {
            id: EDITOR.into(),
            principal: Some(principal.clone().into()),
            ..Actor::default()
        }),
        ..at(NOW_MS, create(path))
    };
    let proposals = [
        at(NOW_MS, estate),
        at(NOW_MS, bind),
        by_editor("/chancery/departments/sub"),
        by_editor("/chancery-docs"),
    ];
    let old = Node::with(&log_with(FEATURE_LEVEL, proposals), 4).await;
    old.set_level(21);

    let (new, uncertain) = old.migrated();
    let refused = UncertainEntry {
        index: 4,
        command: "create_entries",
        actor: Some(EDITOR.into()),
        refusal: Some(Refusal::Breach),
    };
    assert_eq!(uncertain, [refused]);
    assert!(
        uncertain[0]
            .to_string()
            .contains("may have acknowledged it")
    );
    assert_eq!(new.count(Table::Entries), 1);
}

#[tokio::test]
async fn only_member_repeated_join_token_below_level_23_is_reported_as_accepted() {
    let tail = || vec![join_token(), attest(), attest()];
    let accepted = UncertainEntry {
        index: 4,
        command: attest().name(),
        actor: None,
        refusal: None,
    };
    assert!(accepted.to_string().contains("may have refused it"));
    assert_eq!(uncertain(22, tail()).await, [accepted]);
    assert_eq!(uncertain(23, tail()).await, []);
}

#[tokio::test]
async fn only_member_accepted_entries_and_raised_levels_are_not_reported() {
    let tail = vec![create("/a"), raise(22), create("/b"), raise(OLDEST_LEVEL)];
    assert_eq!(uncertain(21, tail).await, []);
}

#[tokio::test]
async fn only_member_reports_nothing_after_the_oldest_level_is_reached() {
    // The first and the third attestation have no token, and the last one is a repeat.
    let tail = vec![
        attest(),
        raise(OLDEST_LEVEL),
        attest(),
        join_token(),
        attest(),
        attest(),
    ];
    let reported = uncertain(22, tail).await;
    let reported = Vec::from_iter(reported.iter().map(|entry| (entry.index, entry.refusal)));
    assert_eq!(reported, [(2, Some(Refusal::TokenUnknown))]);
}
