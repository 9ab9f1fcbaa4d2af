//! The ways by which a locked host or person could join again.

use chancery_raft_store::apply::token_of_agent;
use chancery_raft_store::command::SetHostGroup;
use chancery_raft_store::command::{
    CreateInvitation, EnrolDepartment, ImportBan, Principal, RedeemInvitation, Redemption,
};
use chancery_raft_store::model::{
    Binding, Invitation, Invited, Lock, LockKind, LockOwner, NameClaim, Naming, Origin, OriginKind,
    Role, Selector,
};
use chancery_raft_store::{Actor, Directory};
use proptest::prelude::*;

use super::departments::department;
use super::locks::{change, lift, lock, set};
use super::*;
use crate::support::entry;

const NOW: i64 = START_MS / 1_000;
const NAME: &str = "/ads/web";
const INVITER: &str = "/boss";

/// The departments `ads` and `pay` own the agents below `/spire/agent/ads` and `/spire/agent/pay`.
fn with_departments() -> World {
    let mut world = World::new();
    for name in ["ads", "pay"] {
        let mut new = department(name, &format!("/{name}"), "");
        new.limits.max_entries = 100;
        new.limits.max_agents = 100;
        new.limits.policy.get_or_insert_default().agents = vec![format!("/spire/agent/{name}")];
        world.ok(Command::CreateDepartment(new));
    }
    world
}

fn as_member_of_ads(world: &mut World, role: Role, command: Command) -> Refusal {
    let spiffe_id = format!("spiffe://example.org/staff/{}", role.as_str());
    world.ok(Command::Bind(Binding {
        subject: spiffe_id.clone(),
        role: role.into(),
        department: "ads".into(),
    }));
    let principal = Some(Box::new(Principal {
        spiffe_id,
        ..Default::default()
    }));
    let proposal = Proposal {
        time_ms: world.time_ms,
        actor: Some(Actor {
            principal,
            ..Default::default()
        }),
        ..Proposal::new(None, command)
    };
    world.propose(&proposal).refusal()
}

fn directory(world: &World) -> Directory {
    let mut directory = Directory::default();
    for (key, value) in &world.rows {
        directory.absorb_row(key, Some(value)).unwrap();
    }
    directory
}

/// Attests, and checks that a node's early check agrees with `apply`.
fn is_admitted(world: &mut World, kind: OriginKind, name: &str) -> bool {
    let path = format!("/spire/agent/{name}");
    let origin = Origin::new(kind, "same");
    let is_open = directory(world)
        .closure_for(&origin, &path, &[], world.time_ms / 1_000)
        .is_none();
    let outcome = world.run(Command::AttestAgent(AttestAgent {
        origin: Some(origin.into()),
        expires_at: NOW + 60,
        ..attestation(&path, "1")
    }));
    assert_eq!(outcome.refusal() == Refusal::None, is_open, "{path}");
    is_open
}

/// Locks a host, and checks that a dry run would have named the same origins.
fn lock_host(world: &mut World, path: &str) -> Lock {
    let expected =
        directory(world).origins_closed_by(&world.agent(path).unwrap(), LockOwner::Platform);
    world.ok(set(lock(LockKind::Host, path)));
    let stored = world
        .ask(|txn| txn.same_lock(&lock(LockKind::Host, path)))
        .unwrap();
    assert_eq!(stored.closed, expected);
    stored
}

fn path_of(token: &str) -> String {
    format!("{}{token}", Agent::JOIN_TOKEN_PATH)
}

fn join(token: &str) -> Command {
    Command::AttestAgent(AttestAgent {
        attestation_type: Agent::JOIN_TOKEN.into(),
        token_sha256: token_of_agent(&path_of(token)).unwrap(),
        ..attestation(&path_of(token), "1")
    })
}

fn named_token(token: &str, name: &str) -> CreateJoinToken {
    let path = path_of(token);
    let selectors = vec![Selector {
        kind: "spiffe_id".into(),
        value: format!("spiffe://example.org{path}"),
    }]
    .into();
    CreateJoinToken {
        token: token_of_agent(&path).map(|sha256| JoinToken {
            sha256,
            ..Default::default()
        }),
        ttl: 60,
        alias: Some(Entry {
            id: token.into(),
            parent_path: path.into(),
            spiffe_path: name.into(),
            selectors,
            ..Default::default()
        }),
        accept_similar_alias: false,
    }
}

fn invite(number: u8, kind: Invited, name: &str) -> Command {
    let invitation = Invitation {
        sha256: vec![number; 32],
        kind: kind.into(),
        name: name.into(),
        count: 9,
        inviter: lock(LockKind::Id, INVITER).target,
        ..Default::default()
    };
    Command::CreateInvitation(CreateInvitation {
        invitation,
        ttl: 60,
    })
}

fn redeem(token: &str) -> Command {
    Command::RedeemInvitation(RedeemInvitation {
        sha256: vec![1; 32],
        used_for: token_of_agent(&path_of(token)).unwrap(),
        redemption: Some(Redemption::Host(named_token(token, NAME))),
    })
}

/// The host `a` has joined, and `b` has only fetched its token.
fn with_invited_host() -> World {
    let mut world = with_departments();
    for command in [
        invite(1, Invited::Host, NAME),
        redeem("a"),
        redeem("b"),
        join("a"),
        Command::SetHostGroup(SetHostGroup {
            path: NAME.into(),
            is_group: true,
        }),
    ] {
        world.ok(command);
    }
    world
}

fn enrol(tokens: &[&str]) -> Command {
    let server = |token: &&str| Entry {
        downstream: true,
        ..entry(token, &path_of(token), "/chancery/departments/pay", &["a"])
    };
    Command::EnrolDepartment(EnrolDepartment {
        name: "pay".into(),
        entries: tokens.iter().map(server).collect(),
        ttl: 60,
        ..Default::default()
    })
}

#[test]
fn attest_origin_of_a_locked_host_admits_only_running_hosts() {
    for kind in [OriginKind::PublicKey, OriginKind::KubernetesNode] {
        let world = &mut with_departments();
        assert!(is_admitted(world, kind, "stolen") && is_admitted(world, kind, "other"));
        let stored = lock_host(world, "/spire/agent/stolen");
        world.ok(Command::DeleteAgent(agent_path("/spire/agent/stolen")));
        assert!(!is_admitted(world, kind, "new"));
        assert!(is_admitted(world, kind, "other"));
        world.time_ms += 61_000;
        assert!(!is_admitted(world, kind, "other"));
        world.ok(lift(stored.clone()));
        assert!(is_admitted(world, kind, "new"));
        // As after a restore from a backup without the agent.
        world.ok(change(None, Some(stored)));
        assert!(!is_admitted(world, kind, "newer"));
    }
}

#[test]
fn attest_origin_locked_by_a_department_admits_hosts_of_others() {
    for (kind, expected) in [
        (OriginKind::PublicKey, [false, false, true]),
        (OriginKind::KubernetesNode, [false, true, true]),
    ] {
        let world = &mut with_departments();
        assert!(is_admitted(world, kind, "ads/1"));
        assert_eq!(
            as_member_of_ads(
                world,
                Role::Responder,
                set(lock(LockKind::Host, "/spire/agent/ads/1"))
            ),
            Refusal::None
        );
        assert_eq!(
            ["ads/2", "unowned", "pay/1"].map(|name| is_admitted(world, kind, name)),
            expected
        );
    }
}

#[test]
fn set_locks_evicted_host_extends_its_lock() {
    let world = &mut with_invited_host();
    let forever = lock(LockKind::Host, &path_of("a"));
    world.ok(set(Lock {
        until: NOW + 5,
        ..forever.clone()
    }));
    world.ok(Command::DeleteAgent(agent_path(&path_of("a"))));
    world.ok(set(forever.clone()));
    assert_eq!(world.ask(|txn| txn.same_lock(&forever)).unwrap().until, 0);
    assert_eq!(world.run(redeem("c")).refusal(), Refusal::Breach);
}

#[test]
fn redeem_earlier_invitation_of_an_editor_for_a_locked_name_is_refused() {
    let world = &mut with_departments();
    let Command::CreateInvitation(mut create) = invite(1, Invited::Host, NAME) else {
        unreachable!()
    };
    create.invitation.principal = Some(Principal {
        spiffe_id: "spiffe://example.org/staff/editor".into(),
        ..Default::default()
    });
    assert_eq!(
        as_member_of_ads(world, Role::Editor, Command::CreateInvitation(create)),
        Refusal::None
    );
    world.ok(Command::CreateJoinToken(named_token("a", NAME)));
    world.ok(join("a"));
    let stored = lock_host(world, &path_of("a"));
    assert_eq!(world.refused(redeem("b")), Refusal::TokenUnknown);
    world.ok(lift(stored));
    assert_eq!(world.refused(redeem("b")), Refusal::TokenUnknown);
}

#[test]
fn set_locks_repeated_leaves_the_enrolment_of_the_replacement_open() {
    let world = &mut with_departments();
    world.ok(enrol(&["a", "b"]));
    world.ok(join("a"));
    lock_host(world, &path_of("a"));
    world.ok(enrol(&["c", "d"]));
    world.ok(set(lock(LockKind::Host, &path_of("a"))));
    world.ok(join("c"));
}

#[test]
fn ban_agent_closes_its_origin_until_the_eviction() {
    for kind in [OriginKind::PublicKey, OriginKind::KubernetesNode] {
        let world = &mut with_departments();
        let path = "/spire/agent/stolen";
        assert!(is_admitted(world, kind, "stolen"));
        let origin = world.agent(path).unwrap().origin;
        for ban in [
            Command::BanAgent(agent_path(path)),
            Command::ImportBan(ImportBan {
                path: path.into(),
                origin,
                ..Default::default()
            }),
        ] {
            world.ok(ban);
            assert!(!is_admitted(world, kind, "new"));
            world.ok(Command::DeleteAgent(agent_path(path)));
            assert_eq!(world.of(Table::ClosedOrigins), 0);
        }
    }
}

#[test]
fn invitation_of_a_banned_host_opens_only_by_the_platforms_eviction() {
    let host = || agent_path(&path_of("a"));
    let banned = || {
        let mut world = with_invited_host();
        world.ok(Command::BanAgent(host()));
        assert_eq!(world.refused(redeem("c")), Refusal::Breach);
        world
    };

    let world = &mut banned();
    for command in [Command::DeleteAgent(host()), redeem("c"), join("b")] {
        world.ok(command);
    }

    let mut replacement = named_token("d", NAME);
    replacement.token.as_mut().unwrap().name = Some(Box::new(NameClaim {
        alias_id: "d".into(),
        naming: Naming::Replacement.into(),
        ..Default::default()
    }));
    let no_group = Command::SetHostGroup(SetHostGroup {
        path: NAME.into(),
        is_group: false,
    });
    for (by_editor, by_host) in [
        (vec![Command::DeleteAgent(host())], None),
        (
            vec![no_group, Command::CreateJoinToken(replacement)],
            Some(join("d")),
        ),
    ] {
        let world = &mut banned();
        for command in by_editor {
            assert_eq!(
                as_member_of_ads(world, Role::Editor, command),
                Refusal::None
            );
        }
        if let Some(command) = by_host {
            world.ok(command);
        }
        assert!(world.agent(&path_of("a")).is_none());
        assert_eq!(world.refused(redeem("c")), Refusal::TokenUnknown);
        assert_eq!(world.refused(join("b")), Refusal::TokenUnknown);
    }
}

#[test]
fn redeem_invitation_of_a_locked_host_is_refused_until_the_lift() {
    let world = &mut with_invited_host();
    let stored = lock_host(world, &path_of("a"));
    assert_eq!(world.refused(redeem("c")), Refusal::Breach);
    assert_eq!(world.refused(join("b")), Refusal::AgentBanned);
    for command in [lift(stored), redeem("c"), join("b")] {
        world.ok(command);
    }
}

#[test]
fn set_locks_inviter_loses_the_unused_tokens_of_its_invitations() {
    let world = &mut with_invited_host();
    world.ok(set(lock(LockKind::Id, INVITER)));
    assert_eq!(world.refused(join("b")), Refusal::TokenUnknown);
}

#[test]
fn attest_spare_token_of_a_locked_or_banned_server_is_refused() {
    for is_enrolled_again in [false, true] {
        let world = &mut with_departments();
        world.ok(enrol(&["a", "spare"]));
        world.ok(join("a"));
        if is_enrolled_again {
            world.ok(enrol(&["spare"]));
        }
        lock_host(world, &path_of("a"));
        assert_eq!(world.refused(join("spare")), Refusal::AgentBanned);
        for command in [
            enrol(&["b", "c"]),
            join("b"),
            Command::BanAgent(agent_path(&path_of("b"))),
        ] {
            world.ok(command);
        }
        assert_eq!(world.refused(join("c")), Refusal::TokenUnknown);
    }
}

#[test]
fn editor_host_locked_by_the_platform_is_neither_evicted_nor_replaced() {
    let world = &mut with_invited_host();
    world.ok(Command::SetHostGroup(SetHostGroup {
        path: NAME.into(),
        is_group: false,
    }));
    let stored = lock_host(world, &path_of("a"));
    let create = |token, name| Command::CreateJoinToken(named_token(token, name));
    for command in [
        Command::DeleteAgent(agent_path(&path_of("a"))),
        create("c", NAME),
        invite(2, Invited::Host, NAME),
    ] {
        assert_eq!(
            as_member_of_ads(world, Role::Editor, command.clone()),
            Refusal::Breach
        );
        world.ok(command);
    }
    assert_eq!(
        as_member_of_ads(world, Role::Editor, create("d", "/ads/other")),
        Refusal::None
    );
    world.ok(lift(stored));
    assert_eq!(
        as_member_of_ads(world, Role::Editor, create("e", NAME)),
        Refusal::None
    );
}

#[test]
fn set_locks_second_lock_replaces_only_one_that_ends_earlier() {
    for (first, second, expected) in [
        (0, NOW + 8, "first"),
        (0, 0, "first"),
        (NOW + 9, NOW + 8, "first"),
        (NOW + 8, NOW + 9, "second"),
        (NOW + 8, 0, "second"),
    ] {
        let mut world = with_departments();
        for (until, reason) in [(first, "first"), (second, "second")] {
            world.ok(set(Lock {
                until,
                reason: reason.into(),
                ..lock(LockKind::Id, "/a")
            }));
        }
        let stored = world.ask(|txn| txn.same_lock(&lock(LockKind::Id, "/a")));
        assert_eq!(stored.unwrap().reason, expected, "{first} {second}");
    }
}

#[test]
fn extended_by_after_an_outage_compares_the_remaining_times() {
    let timed = |until, origin_ms| Lock {
        until,
        origin_ms: Some(origin_ms),
        ..Lock::default()
    };
    assert_eq!(
        timed(100, 0).extended_by(timed(1_008, 1_000_000)),
        timed(100, 0)
    );
}

#[test]
fn set_locks_person_revokes_the_invitations_for_that_person() {
    for (subject, left) in [
        ("user:corp:carol", "caroline"),
        ("invited:carol", "pay/Carol caroline"),
    ] {
        let mut world = with_departments();
        for (number, name) in (1..).zip(["carol", "pay/Carol", "caroline"]) {
            world.ok(invite(number, Invited::Admin, name));
        }
        world.ok(set(Lock {
            target: subject.into(),
            ..lock(LockKind::Person, "")
        }));
        let names = Vec::from_iter(
            directory(&world)
                .invitations()
                .map(|invitation| invitation.name.clone()),
        );
        assert_eq!(names.join(" "), left);
    }
}

proptest! {
    #[test]
    fn parse_displayed_origin_returns_it(kind in prop::sample::select(OriginKind::ALL.to_vec()), id in ".*") {
        let origin = Origin::new(kind, id);
        prop_assert_eq!(Origin::parse(&origin.to_string()), Some(origin));
    }
}

#[test]
fn invite_host_for_a_shared_name_with_a_lock_needs_a_confirmed_group() {
    use chancery_raft_store::model::Naming;

    // As after an upgrade: these tokens claim no name.
    let world = &mut with_departments();
    for token in ["a", "b"] {
        world.ok(Command::CreateJoinToken(named_token(token, NAME)));
        world.ok(join(token));
    }
    lock_host(world, &path_of("a"));
    let Command::CreateInvitation(mut create) = invite(1, Invited::Host, NAME) else {
        unreachable!()
    };
    create.invitation.set_naming(Naming::Single);
    let create = Command::CreateInvitation(create);

    assert_eq!(world.refused(create.clone()), Refusal::HostNameUnconfirmed);
    world.ok(Command::SetHostGroup(SetHostGroup {
        path: NAME.into(),
        is_group: true,
    }));
    world.ok(create);
}
