//! Agents: attestation, renewal, bans.

use chancery_raft_store::command::{
    ActivateAgents, Activation, AttestAgent, CreateSignIn, ImportBan, RenewAgent, SetAgentVersion,
    SetPresence,
};
use chancery_raft_store::model::{Presence, SignIn};
use chancery_raft_store::{Command, Refusal};

use super::{AGENT, World, agent_path, attest, attestation, renew};
use crate::support::selector;

pub(super) fn activate(serials: &[&str]) -> Command {
    let activation = |serial: &&str| Activation {
        address: String::new(),
        path: AGENT.into(),
        serial: (*serial).into(),
    };
    Command::ActivateAgents(ActivateAgents {
        activations: serials.iter().map(activation).collect(),
    })
}

fn pending(world: &World) -> Vec<String> {
    world
        .agent(AGENT)
        .unwrap()
        .pending
        .into_iter()
        .map(|p| p.serial)
        .collect()
}

#[test]
fn set_presence_outlasts_an_attestation_until_spires_agent_takes_over() {
    let mut world = World::new();
    world.ok(attest(AGENT, "1"));
    let sequence = world.agent(AGENT).unwrap().sequence;
    world.ok(Command::SetPresence(SetPresence {
        sequences: vec![sequence + 1, sequence],
        presence: Presence::Silent.into(),
    }));
    world.ok(attest(AGENT, "2"));
    for (version, presence) in [
        ("chancery-0.6.0", Presence::Silent),
        ("1.15.5", Presence::NotExpected),
    ] {
        world.ok(Command::SetAgentVersion(SetAgentVersion {
            path: AGENT.into(),
            version: version.into(),
        }));
        assert_eq!(world.agent(AGENT).unwrap().presence(), presence);
    }
}

#[test]
fn activate_records_a_new_address_and_keeps_the_old_one_without() {
    let mut world = World::new();
    let attested = Command::AttestAgent(AttestAgent {
        address: "192.0.2.1".into(),
        ..attestation(AGENT, "1")
    });
    assert!(attested.feature_level().is_some());
    world.ok(attested);
    world.ok(renew("2"));
    world.ok(activate(&["2"]));
    assert_eq!(world.agent(AGENT).unwrap().address, "192.0.2.1");

    let moved = Command::ActivateAgents(ActivateAgents {
        activations: vec![Activation {
            path: AGENT.into(),
            serial: String::new(),
            address: "192.0.2.2".into(),
        }],
    });
    assert!(moved.feature_level().is_some());
    world.ok(moved);
    let agent = world.agent(AGENT).unwrap();
    assert_eq!((&*agent.address, &*agent.serial), ("192.0.2.2", "2"));
}

#[test]
fn moves_keep_the_first_address_and_those_of_sign_ins() {
    let mut world = World::new();
    let attest_from = |host: u8| {
        Command::AttestAgent(AttestAgent {
            address: format!("192.0.2.{host}"),
            ..attestation(AGENT, &host.to_string())
        })
    };
    let sign_in = SignIn {
        token_sha256: vec![1; 32],
        key_sha256: vec![1; 32],
        token_expires_at: i64::from(i32::MAX) * 2,
        subject: "user:p:a".into(),
        address: "[::ffff:192.0.2.3]:4000".into(),
        ..SignIn::default()
    };
    world.ok(Command::CreateSignIn(CreateSignIn { sign_in, ttl: 30 }));
    world.ok(attest_from(1));
    for host in 2..50 {
        world.ok(Command::ActivateAgents(ActivateAgents {
            activations: vec![Activation {
                path: AGENT.into(),
                serial: String::new(),
                address: format!("192.0.2.{host}"),
            }],
        }));
    }
    world.ok(attest_from(50));
    assert_eq!(
        world.agent(AGENT).unwrap().earlier_addresses,
        ["192.0.2.1", "192.0.2.3"]
    );
}

#[test]
fn delete_agent_is_recorded_in_the_sign_ins_from_its_address_up_to_a_limit() {
    let mut world = World::new();
    for host in [1, 2] {
        let sign_in = SignIn {
            token_sha256: vec![host; 32],
            key_sha256: vec![host; 32],
            token_expires_at: i64::from(i32::MAX) * 2,
            subject: "user:p:a".into(),
            address: format!("192.0.2.{host}:4000"),
            ..SignIn::default()
        };
        world.ok(Command::CreateSignIn(CreateSignIn { sign_in, ttl: 30 }));
    }
    let mut join_and_leave = |path: &str| {
        world.ok(Command::AttestAgent(AttestAgent {
            address: "192.0.2.1".into(),
            ..attestation(path, "1")
        }));
        world.ok(Command::DeleteAgent(agent_path(path)));
        world.ask(|txn| txn.sign_ins())
    };
    join_and_leave(AGENT);
    let sign_ins = join_and_leave(AGENT);
    assert_eq!(sign_ins[0].former_hosts, [AGENT]);
    assert!(!sign_ins[0].may_be_on_former_host("/other"));

    for number in 0..SignIn::FORMER_HOSTS_MAX {
        join_and_leave(&format!("{AGENT}{number}"));
    }
    let sign_ins = join_and_leave(AGENT);
    assert_eq!(sign_ins[0].former_hosts.len(), SignIn::FORMER_HOSTS_MAX);
    assert!(sign_ins[0].may_be_on_former_host("/other"));
    assert!(sign_ins[1].former_hosts.is_empty());
}

#[test]
fn attest_again_replaces_serials_and_keeps_sequence() {
    let mut world = World::new();
    world.ok(attest(AGENT, "1"));
    let first = world.agent(AGENT).unwrap();
    assert_eq!(
        first.selectors,
        [selector("a"), selector("b")],
        "as a set, in order"
    );
    world.ok(Command::SetAgentVersion(SetAgentVersion {
        path: AGENT.into(),
        version: "1.14".into(),
    }));
    world.ok(renew("2"));
    world.ok(Command::AttestAgent(AttestAgent {
        selectors: vec![selector("c")],
        ..attestation(AGENT, "3")
    }));
    let second = world.agent(AGENT).unwrap();
    assert_eq!(
        (
            second.sequence,
            second.serial.as_str(),
            second.pending.len()
        ),
        (first.sequence, "3", 0)
    );
    assert_eq!(
        (second.selectors, second.agent_version),
        (vec![selector("c")], "1.14".into())
    );
}

#[test]
fn banned_agent_cannot_attest_renew_or_activate() {
    let mut world = World::new();
    world.ok(attest(AGENT, "1"));
    world.ok(renew("2"));
    world.ok(Command::BanAgent(agent_path(AGENT)));
    assert_eq!(world.refused(attest(AGENT, "3")), Refusal::AgentBanned);
    assert_eq!(world.refused(renew("4")), Refusal::AgentBanned);
    world.ok(activate(&["2"]));
    let agent = world.agent(AGENT).unwrap();
    assert!(agent.is_banned() && agent.pending.is_empty());
    world.ok(Command::DeleteAgent(agent_path(AGENT)));
    world.ok(attest(AGENT, "5"));
    assert_eq!(
        world.refused(Command::BanAgent(agent_path("/spire/agent/x509pop/none"))),
        Refusal::NotFound
    );
}

fn imported(path: &str) -> ImportBan {
    ImportBan {
        path: path.into(),
        attestation_type: "x509pop".into(),
        selectors: vec![selector("b"), selector("a"), selector("b")],
        can_reattest: true,
        expires_at: 77,
        origin: None,
    }
}

#[test]
fn import_ban_unknown_agent_cannot_attest() {
    let mut world = World::new();
    world.ok(Command::ImportBan(imported(AGENT)));
    let agent = world.agent(AGENT).unwrap();
    assert!(agent.is_banned() && agent.can_reattest && agent.sequence > 0);
    assert_eq!(agent.selectors, [selector("a"), selector("b")]);
    assert_eq!(
        (agent.attestation_type.as_str(), agent.expires_at),
        ("x509pop", 77)
    );
    assert_eq!(world.refused(attest(AGENT, "1")), Refusal::AgentBanned);
    assert_eq!(world.refused(renew("1")), Refusal::AgentBanned);

    // Once more changes nothing.
    let before = world.rows_but_clock();
    world.ok(Command::ImportBan(imported(AGENT)));
    assert_eq!(world.rows_but_clock(), before);

    world.ok(Command::DeleteAgent(agent_path(AGENT)));
    world.ok(attest(AGENT, "2"));
    assert_eq!(
        world.refused(Command::ImportBan(imported(""))),
        Refusal::Malformed
    );
}

#[test]
fn import_ban_known_agent_loses_its_serials() {
    let mut world = World::new();
    world.ok(attest(AGENT, "1"));
    world.ok(renew("2"));
    let before = world.agent(AGENT).unwrap();
    world.ok(Command::ImportBan(imported(AGENT)));
    let agent = world.agent(AGENT).unwrap();
    assert!(agent.is_banned() && agent.pending.is_empty());
    assert_eq!(
        (agent.sequence, agent.selectors, agent.expires_at),
        (before.sequence, before.selectors, before.expires_at)
    );
}

#[test]
fn renew_unknown_or_reattesting_agent_is_refused() {
    let mut world = World::new();
    assert_eq!(world.refused(renew("1")), Refusal::NotFound);
    world.ok(Command::AttestAgent(AttestAgent {
        can_reattest: true,
        ..attestation(AGENT, "1")
    }));
    assert_eq!(world.refused(renew("2")), Refusal::AgentMustReattest);
}

#[test]
fn renew_keeps_four_pending_svids() {
    for chosen in 0..4 {
        let mut world = World::new();
        world.ok(attest(AGENT, "1"));
        for serial in ["2", "3", "4", "5", "6"] {
            world.ok(renew(serial));
        }
        assert_eq!(pending(&world), ["3", "4", "5", "6"]);
        let serial = pending(&world)[chosen].clone();
        world.ok(activate(&[&serial]));
        let agent = world.agent(AGENT).unwrap();
        assert_eq!((agent.serial, agent.expires_at), (serial, 200));
        assert_eq!(
            pending(&world),
            ["3", "4", "5", "6"][chosen + 1..],
            "older ones are dropped, newer ones wait"
        );
    }
}

#[test]
fn activate_serial_not_pending_changes_nothing() {
    let mut world = World::new();
    world.ok(attest(AGENT, "1"));
    for serial in ["2", "3"] {
        world.ok(renew(serial));
    }
    world.ok(activate(&["3"]));
    let before = world.rows_but_clock();
    world.ok(activate(&["2", "3", "9"]));
    world.ok(Command::ActivateAgents(ActivateAgents {
        activations: vec![Activation {
            address: String::new(),
            path: "/spire/agent/none".into(),
            serial: "2".into(),
        }],
    }));
    assert_eq!(world.rows_but_clock(), before);
    assert_eq!(world.agent(AGENT).unwrap().serial, "3");
}

#[test]
fn attest_new_known_agent_is_refused_until_it_is_evicted() {
    let mut world = World::new();
    let attest_new = |serial| Command::AttestNewAgent(attestation(AGENT, serial));
    world.ok(attest_new("1"));
    assert_eq!(world.refused(attest_new("2")), Refusal::AlreadyExists);
    assert_eq!(world.agent(AGENT).unwrap().serial, "1");
    world.ok(Command::BanAgent(agent_path(AGENT)));
    assert_eq!(world.refused(attest_new("3")), Refusal::AlreadyExists);
    world.ok(Command::DeleteAgent(agent_path(AGENT)));
    world.ok(attest_new("4"));
    assert_eq!(world.agent(AGENT).unwrap().serial, "4");
}

#[test]
fn renew_agent_with_a_replaced_svid_is_refused() {
    let renew = |caller: &str, serial: &str| {
        Command::RenewAgent(RenewAgent {
            path: AGENT.into(),
            serial: serial.into(),
            caller_serial: caller.into(),
            ..RenewAgent::default()
        })
    };
    let mut world = World::new();
    world.ok(attest(AGENT, "1"));
    world.ok(renew("1", "2"));
    world.ok(renew("2", "3"));
    world.ok(activate(&["2"]));
    assert_eq!(world.refused(renew("1", "4")), Refusal::NotFound);
}
