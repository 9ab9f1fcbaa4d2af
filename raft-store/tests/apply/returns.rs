//! Agents that return after their SVID has expired.

use chancery_raft_store::command::{
    AttestAgent, NoteDownstreamMember, PruneAgents, RenewAgent, ReturnAgent, ReturnProof,
};
use chancery_raft_store::model::{DownstreamMember, Entry};
use chancery_raft_store::{Command, Refusal};

use super::agents::activate;
use super::{AGENT, START_MS, World, agent_path, attestation, token};
use crate::support::entry;

const NOW: i64 = START_MS / 1_000;

/// An agent whose SVID, with the key 1, expired 100 s ago.
fn world() -> World {
    let mut world = World::new();
    world.ok(attest_with_expired_svid());
    world
}

fn attest_with_expired_svid() -> Command {
    Command::AttestAgent(AttestAgent {
        return_key: vec![1],
        expires_at: NOW - 100,
        ..attestation(AGENT, "1")
    })
}

/// A return for the key 2, with a certificate that claims to be recent.
fn with(key: u8, window: u32) -> Command {
    Command::ReturnAgent(ReturnAgent {
        renewal: RenewAgent {
            caller_serial: String::new(),
            path: AGENT.into(),
            serial: "2".into(),
            expires_at: NOW + 100,
            holder: None,
            return_key: vec![2],
        },
        proof: ReturnProof {
            key_sha256: vec![key],
            signed_at: Some(NOW),
            expires_at: NOW,
            default_return_within: window,
            lasting_key: Vec::new(),
            former_key: Vec::new(),
        },
    })
}

#[test]
fn return_agent_needs_the_last_key_within_the_window() {
    let mut world = world();
    assert_eq!(world.refused(with(1, 0)), Refusal::ReturnsOff);
    assert_eq!(world.refused(with(1, 99)), Refusal::ReturnTooLate);
    assert_eq!(world.refused(with(9, 100)), Refusal::ReturnKeyUnknown);
    world.ok(with(1, 100));
    // The response was lost.
    world.ok(with(1, 100));
    world.ok(activate(&["2"]));
    assert_eq!(world.refused(with(1, 100)), Refusal::ReturnKeyUnknown);
    world.ok(with(2, 100));
}

#[test]
fn return_agent_after_ban_or_eviction_is_refused() {
    let mut world = world();
    world.ok(Command::BanAgent(agent_path(AGENT)));
    assert_eq!(world.refused(with(1, 100)), Refusal::AgentBanned);
    world.ok(Command::DeleteAgent(agent_path(AGENT)));
    assert_eq!(world.refused(with(1, 100)), Refusal::ReturnKeyUnknown);
}

#[test]
fn return_agent_of_removed_node_or_cluster_is_refused() {
    let mut world = world();
    world.create(vec![Entry {
        downstream: true,
        ..entry("e", AGENT, "/nested", &["a"])
    }]);
    let note = |node_id, removed| {
        let member = DownstreamMember {
            cluster_id: "c".into(),
            node_id,
            entry_id: "e".into(),
            removed,
            refused: false,
            is_stolen: false,
            is_unconfirmed: false,
            force_after: None,
            vouched_by: String::new(),
        };
        Command::NoteDownstreamMember(NoteDownstreamMember {
            path: AGENT.into(),
            member,
            past_cluster_ids: Vec::new(),
        })
    };
    for removed in [false, true, false] {
        world.ok(note(1, removed));
    }
    assert_eq!(world.refused(with(1, 100)), Refusal::ReturnOfFormerMember);
    world.ok(note(2, false));
    assert_eq!(world.refused(with(1, 100)), Refusal::ReturnOfFormerMember);
    // It attests and joins again, and the removal of its former id arrives late.
    world.ok(attest_with_expired_svid());
    world.ok(note(2, false));
    world.ok(note(1, true));
    world.ok(with(1, 100));
    world.delete(&["e"]);
    assert_eq!(world.refused(with(1, 100)), Refusal::ReturnOfFormerMember);
}

#[test]
fn prune_agents_within_the_window_keeps_the_agent() {
    let mut world = world();
    for (default_return_within, removed) in [(100, 0), (99, 1)] {
        let prune = PruneAgents {
            paths: vec![AGENT.into()],
            expired_for: 1,
            include_non_reattestable: true,
            default_return_within,
        };
        assert_eq!(world.ok(Command::PruneAgents(prune)).removed, removed);
    }
}

/// A renewal for the key 3.
fn renewal(expires_at: i64) -> Command {
    Command::RenewAgent(RenewAgent {
        path: AGENT.into(),
        serial: "3".into(),
        expires_at,
        return_key: vec![3],
        ..RenewAgent::default()
    })
}

#[test]
fn return_agent_with_a_pending_key_survives_lost_responses() {
    let mut world = world();
    world.ok(renewal(NOW));
    for _ in 0..4 {
        world.ok(with(3, 100));
    }
    world.ok(with(3, 100));
}

#[test]
fn attest_agent_repeated_after_ten_minutes_needs_the_first_key() {
    let attest = |key| {
        Command::AttestAgent(AttestAgent {
            token_sha256: vec![7; 32],
            key_sha256: vec![key],
            return_key: vec![key],
            expires_at: NOW + 3_600,
            ..attestation(AGENT, "1")
        })
    };
    let mut world = world();
    world.ok(Command::CreateJoinToken(token(7, 60)));
    world.ok(attest(1));
    world.time_ms += 600_000;
    assert_eq!(world.refused(attest(2)), Refusal::TokenUnknown);
    world.ok(attest(1));
}

#[test]
fn note_member_under_another_id_does_not_escape_its_removal() {
    let mut world = World::new();
    world.ok(Command::AttestAgent(attestation(AGENT, "1")));
    for (node_id, removed) in [(1, false), (2, false), (1, true), (3, false)] {
        let member = DownstreamMember {
            node_id,
            removed,
            refused: removed,
            ..DownstreamMember::default()
        };
        world.ok(Command::NoteDownstreamMember(NoteDownstreamMember {
            path: AGENT.into(),
            member,
            past_cluster_ids: Vec::new(),
        }));
    }
    assert!(world.agent(AGENT).unwrap().is_removed_node());
}
