//! Join tokens: used once, and not after they expire.

use chancery_raft_store::command::{AttestAgent, CreateJoinToken};
use chancery_raft_store::model::{Entry, Selector};
use chancery_raft_store::view::Table;
use chancery_raft_store::{Command, Refusal};

use super::{AGENT, START_MS, World, agent_path, attest, attest_with_token, attestation, token};
use crate::support::{entry, selector};

#[test]
fn attest_with_used_join_token_is_refused() {
    let mut world = World::new();
    let made = world.ok(Command::CreateJoinToken(token(7, 60)));
    assert_eq!(made.expires_at, START_MS / 1000 + 60);
    assert_eq!(
        world.refused(Command::CreateJoinToken(token(7, 60))),
        Refusal::AlreadyExists
    );
    world.ok(attest_with_token(7, "/spire/agent/join_token/t"));
    assert_eq!(
        world.refused(attest_with_token(7, "/spire/agent/join_token/u")),
        Refusal::TokenUnknown
    );
    assert_eq!(
        world.refused(attest_with_token(8, "/spire/agent/join_token/v")),
        Refusal::TokenUnknown
    );
    assert_eq!(world.of(Table::Agents), 1);
}

#[test]
fn attest_with_expired_join_token_removes_it() {
    let mut world = World::new();
    world.ok(Command::CreateJoinToken(token(7, 60)));
    world.ok(Command::CreateJoinToken(token(8, 60)));
    world.time_ms += 60_000;
    world.ok(attest_with_token(8, "/spire/agent/join_token/last-second"));
    world.time_ms += 1_000;
    assert_eq!(
        world.refused(attest_with_token(7, "/spire/agent/join_token/t")),
        Refusal::TokenExpired
    );
    assert_eq!(world.of(Table::JoinTokens), 0);
    assert_eq!(
        world.refused(attest_with_token(7, "/spire/agent/join_token/t")),
        Refusal::TokenUnknown
    );
    assert_eq!(world.agent("/spire/agent/join_token/t"), None);
}

#[test]
fn create_join_token_malformed_is_refused() {
    let mut world = World::new();
    assert_eq!(
        world.refused(Command::CreateJoinToken(token(7, 0))),
        Refusal::Malformed
    );
    assert_eq!(
        world.refused(Command::CreateJoinToken(token(7, -1))),
        Refusal::Malformed
    );
    assert_eq!(
        world.refused(Command::CreateJoinToken(CreateJoinToken {
            token: None,
            ..token(7, 1)
        })),
        Refusal::Malformed
    );
    assert_eq!(world.of(Table::JoinTokens), 0);
}

#[test]
fn create_join_token_existing_alias_is_refused() {
    let mut world = World::new();
    world.create(vec![entry(
        "1",
        "/spire/agent/join_token/t",
        "/group",
        &["a"],
    )]);
    let alias = entry("2", "/spire/agent/join_token/t", "/group", &["a"]);
    let command = CreateJoinToken {
        alias: Some(alias),
        ..token(7, 60)
    };
    assert_eq!(
        world.refused(Command::CreateJoinToken(command.clone())),
        Refusal::AlreadyExists
    );
    assert_eq!(world.of(Table::JoinTokens), 0);

    // Unless an existing alias is accepted.
    let command = CreateJoinToken {
        accept_similar_alias: true,
        ..command
    };
    let made = world.ok(Command::CreateJoinToken(command.clone()));
    assert_eq!(made.entries[0].entry.as_ref().unwrap().id, "1");
    assert_eq!(
        (world.of(Table::JoinTokens), world.of(Table::Entries)),
        (1, 1)
    );
    // An entry that only has the same id is not an alias.
    let command = CreateJoinToken {
        alias: Some(entry("1", "/spire/agent/join_token/u", "/group", &["a"])),
        accept_similar_alias: true,
        ..token(8, 60)
    };
    assert_eq!(
        world.refused(Command::CreateJoinToken(command)),
        Refusal::AlreadyExists
    );
    assert_eq!(world.of(Table::JoinTokens), 1);
}

#[test]
fn delete_agent_removes_only_its_alias() {
    let mut world = World::new();
    let path = "/spire/agent/join_token/t";
    let named = |name: &str| Selector {
        kind: "spiffe_id".into(),
        value: format!("spiffe://example.org{name}"),
    };
    let with = |id: &str, parent: &str, selectors: Vec<Selector>| Entry {
        selectors: selectors.into(),
        ..entry(id, parent, &format!("/name-{id}"), &[])
    };
    let alias = with("alias", path, vec![named(path)]);
    world.ok(Command::CreateJoinToken(CreateJoinToken {
        alias: Some(alias),
        ..token(7, 60)
    }));
    world.create(vec![
        with("two-selectors", path, vec![named(path), selector("a")]),
        with("other-name", path, vec![named("/spire/agent/join_token/u")]),
        with("workload", path, vec![selector("a")]),
        with(
            "other-parent",
            "/spire/agent/join_token/t2",
            vec![named(path)],
        ),
    ]);
    world.ok(attest_with_token(7, path));
    world.ok(Command::DeleteAgent(agent_path(path)));
    assert_eq!(world.agent(path), None);
    assert_eq!(world.entry("alias"), None);
    for id in ["two-selectors", "other-name", "workload", "other-parent"] {
        assert!(world.entry(id).is_some(), "{id}");
    }
    assert_eq!(
        world.refused(Command::DeleteAgent(agent_path(path))),
        Refusal::NotFound
    );

    // An agent of another attestor has no alias, whatever its entries look like.
    world.create(vec![with("not-alias", AGENT, vec![named(AGENT)])]);
    world.ok(attest(AGENT, "1"));
    world.ok(Command::DeleteAgent(agent_path(AGENT)));
    assert!(world.entry("not-alias").is_some());
}

#[test]
fn attest_repeated_with_used_join_token_needs_same_key_within_a_minute() {
    const PATH: &str = "/spire/agent/join_token/t";
    let with_key = |key: &[u8], serial| {
        Command::AttestAgent(AttestAgent {
            token_sha256: vec![7; 32],
            key_sha256: key.to_vec(),
            ..attestation(PATH, serial)
        })
    };
    let mut world = World::new();
    world.ok(Command::CreateJoinToken(token(7, 600)));
    world.ok(with_key(b"key", "1"));
    world.time_ms += 60_000;
    for other in [&b"other"[..], b""] {
        assert_eq!(world.refused(with_key(other, "9")), Refusal::TokenUnknown);
    }
    world.ok(with_key(b"key", "2"));
    world.ok(Command::BanAgent(agent_path(PATH)));
    assert_eq!(world.refused(with_key(b"key", "3")), Refusal::AgentBanned);
    world.time_ms += 1_000;
    assert_eq!(world.refused(with_key(b"key", "4")), Refusal::TokenUnknown);
}

#[test]
fn attest_with_unproven_key_needs_unused_token() {
    let attest = |is_key_unproven, serial| {
        Command::AttestAgent(AttestAgent {
            token_sha256: vec![7; 32],
            key_sha256: b"key".to_vec(),
            is_key_unproven,
            ..attestation("/spire/agent/join_token/t", serial)
        })
    };
    let mut world = World::new();
    world.ok(Command::CreateJoinToken(token(7, 600)));
    world.ok(attest(true, "1"));
    assert_eq!(world.refused(attest(true, "2")), Refusal::TokenUnknown);
    world.ok(attest(false, "2"));
}
