//! Who decides about servers after a theft, and which addresses count as stolen.

use chancery_raft_store::Actor;
use chancery_raft_store::command::{
    AdmitMember, AnnounceMember, AppendBundle, AuthorityName, BeginKey, BeginRotation,
    ChangeMembers, Principal, RecordAuthority, RemoveMember, RemoveStolenMember, RequestId, Rule,
    SetAuthorityScope, SetHostGroup, SetIssuanceMode, SetSigningRequest,
};
use chancery_raft_store::model::{
    AuthorityKind, BundleAuthority, ConfirmedServer, Member, RotationReason, Rotations, TheftReport,
};

use super::*;
use crate::support::admission;

fn caller(id: &str) -> Actor {
    Actor {
        id: id.into(),
        method: "/a.Service/Method".into(),
        ..Actor::default()
    }
}

fn signed_in(row_key: u8) -> Actor {
    let principal = Principal {
        sign_in: vec![row_key],
        ..Principal::default()
    };
    Actor {
        principal: Some(Box::new(principal)),
        ..caller("invited:somebody")
    }
}

fn rotation(world: &World, confirmed: &[u64]) -> BeginRotation {
    let of = |id: &u64| ConfirmedServer::of(&world.ask(|txn| txn.member(*id)).unwrap());
    BeginRotation {
        reason: RotationReason::Compromised.into(),
        kinds: vec![AuthorityKind::X509.into()],
        confirmed: confirmed.iter().map(of).collect(),
        ..BeginRotation::default()
    }
}

fn lock(node_id: u64, rotation: BeginRotation) -> Command {
    Command::RemoveStolenMember(RemoveStolenMember {
        node_id,
        rotation,
        ..RemoveStolenMember::default()
    })
}

/// Four members, of which the sign-in 1 has locked node 3.
fn after_lock(confirmed: &[u64]) -> World {
    let mut world = super::membership::world(4);
    let rotation = BeginRotation {
        actor: Some(signed_in(1)),
        ..rotation(&world, confirmed)
    };
    world.ok(lock(3, rotation));
    world.ok(Command::RemoveMember(RemoveMember { node_id: 3 }));
    world
}

/// The rule that refuses a command of this caller of this node.
fn breach(world: &mut World, node: u64, actor: Actor, command: Command) -> Option<Rule> {
    let request = RequestId {
        node,
        boot: 1,
        sequence: world.index,
    };
    let proposal = Proposal {
        time_ms: world.time_ms,
        actor: Some(actor),
        ..Proposal::new(Some(request), command)
    };
    world.propose(&proposal).breach.map(|breach| breach.rule())
}

fn state(world: &World) -> (Rotations, Vec<Member>) {
    world.ask(|txn| Ok((txn.rotations()?, txn.members()?)))
}

fn other_change() -> Command {
    Command::SetHostGroup(SetHostGroup {
        path: "/g".into(),
        is_group: true,
    })
}

#[test]
fn held_back_server_is_confirmed_only_by_root_on_a_confirmed_one() {
    for has_begun in [false, true] {
        let mut world = after_lock(&[1, 2]);
        if has_begun {
            let owed = state(&world).0.owed.unwrap();
            world.ok(Command::BeginRotation(owed.begin));
        }
        let all = rotation(&world, &[1, 2, 4]);
        let removal = ChangeMembers {
            remove: vec![1],
            ..ChangeMembers::default()
        };
        let planned = BeginRotation {
            reason: RotationReason::Planned.into(),
            force_after: Some(0),
            ..rotation(&world, &[])
        };
        let resumed = BeginRotation {
            resumes: state(&world).0.last.map_or(0, |last| last.sequence),
            ..planned.clone()
        };
        let decisions = [
            Command::BeginRotation(planned),
            Command::BeginRotation(resumed),
            lock(3, all.clone()),
            lock(1, all.clone()),
            Command::BeginRotation(all.clone()),
            Command::ChangeMembers(removal),
        ];
        for command in decisions {
            for (node, actor, rule) in [
                (4, caller("uid:0"), Rule::HeldBack),
                (1, signed_in(2), Rule::UnconfirmedServers),
                (1, caller("spiffe://a/admin"), Rule::UnconfirmedServers),
            ] {
                assert_eq!(breach(&mut world, node, actor, command.clone()), Some(rule));
            }
        }
        let mut change = |node, id| breach(&mut world, node, caller(id), other_change());
        assert_eq!(change(4, "uid:0"), Some(Rule::HeldBack));
        assert_eq!(change(1, "uid:0"), None);
        assert_eq!(change(4, "spiffe://a/admin"), None);

        let confirm = Command::BeginRotation(all);
        assert_eq!(breach(&mut world, 2, caller("uid:0"), confirm), None);
        assert_eq!(breach(&mut world, 4, caller("uid:0"), other_change()), None);
    }
}

fn append(publisher: &str) -> Command {
    let key = BundleAuthority {
        publisher: publisher.into(),
        ..BundleAuthority::default()
    };
    Command::AppendBundle(AppendBundle {
        authorities: vec![key],
    })
}

#[test]
fn authorities_during_a_hold_are_changed_only_by_those_who_may_confirm() {
    let changes = [
        Command::BeginKey(BeginKey::default()),
        Command::SetSigningRequest(SetSigningRequest::default()),
        Command::CertifyAuthority(RecordAuthority::default()),
        Command::ActivateAuthority(AuthorityName::default()),
        Command::ReplaceAuthority(AuthorityName::default()),
        Command::TaintAuthority(AuthorityName::default()),
        Command::RevokeAuthority(AuthorityName::default()),
        Command::SetAuthorityScope(SetAuthorityScope::default()),
        Command::SetIssuanceMode(SetIssuanceMode::default()),
        append(""),
    ];
    let admin = || caller("spiffe://a/admin");
    for has_begun in [false, true] {
        let mut world = after_lock(&[1, 2]);
        if has_begun {
            let owed = state(&world).0.owed.unwrap();
            world.ok(Command::BeginRotation(owed.begin));
        }
        for command in &changes {
            for (node, actor, rule) in [
                (1, admin(), Some(Rule::UnconfirmedServers)),
                (1, signed_in(2), Some(Rule::UnconfirmedServers)),
                (4, caller("uid:0"), Some(Rule::HeldBack)),
                (1, caller("uid:0"), None),
            ] {
                let found = breach(&mut world, node, actor, command.clone());
                assert_eq!(found, rule, "{}", command.name());
            }
        }
        assert_eq!(breach(&mut world, 1, admin(), append("/child")), None);
    }
    let mut world = after_lock(&[1, 2, 4]);
    for command in changes {
        assert_eq!(breach(&mut world, 1, admin(), command), None);
    }
}

#[test]
fn leader_takes_the_steps_of_a_remote_caller_during_a_hold() {
    let mut world = super::membership::world(3);
    let starter = caller("spiffe://a/admin");
    let begin = BeginRotation {
        actor: Some(starter.clone()),
        ..rotation(&world, &[1])
    };
    world.ok(Command::BeginRotation(begin));
    let by_hand = Actor {
        method: "/a.LocalAuthority/Taint".into(),
        ..starter.clone()
    };
    let taint = Command::TaintAuthority(AuthorityName::default());
    assert_eq!(breach(&mut world, 1, starter, taint.clone()), None);
    let refused = breach(&mut world, 1, by_hand, taint);
    assert_eq!(refused, Some(Rule::UnconfirmedServers));
}

#[test]
fn lock_by_another_caller_is_no_repeat_unless_the_parent_has_locked() {
    let mut world = after_lock(&[1, 2, 4]);
    let mut owes_rotation = |node: u64, actor: Actor| {
        if let Some(owed) = state(&world).0.owed {
            world.ok(Command::BeginRotation(owed.begin));
        }
        let begin = BeginRotation {
            actor: Some(actor.clone()),
            ..rotation(&world, &[1, 2, 4])
        };
        // These sign-ins have no role, so the proposal leaves them out.
        let actor = Actor {
            principal: None,
            ..actor
        };
        assert_eq!(breach(&mut world, node, actor, lock(3, begin)), None);
        state(&world).0.owed.is_some()
    };
    assert!(!owes_rotation(2, signed_in(1)));
    assert!(owes_rotation(4, caller("uid:0")));
    assert!(owes_rotation(1, caller("uid:0")));
    assert!(!owes_rotation(1, caller("uid:1000")));
    assert!(owes_rotation(1, Actor::internal(TheftReport::PARENT)));
    assert!(!owes_rotation(2, caller("uid:0")));
    assert_eq!(state(&world).0.stolen_nodes, [3]);
}

#[test]
fn without_a_confirmed_server_only_the_reporting_sign_in_decides() {
    let (all, members) = state(&after_lock(&[]));
    let members = Vec::from_iter(&members);
    let decides = |members: &[&Member], actor| all.check_decider(members, 1, &actor).is_ok();
    assert!(decides(&members, signed_in(1)));
    assert!(!decides(&members, signed_in(2)));
    assert!(!decides(&members, caller("uid:0")));
    assert!(
        decides(&members[..1], caller("uid:0")),
        "as after a recovery"
    );
}

#[test]
fn hold_ends_if_all_confirmed_servers_are_gone() {
    let (all, members) = state(&after_lock(&[1]));
    let members = Vec::from_iter(&members);
    assert!(all.check_admin_socket(&members, 2).is_err());
    assert!(all.check_admin_socket(&members[1..], 2).is_ok());
}

#[test]
fn held_back_leader_takes_the_steps_of_the_rotation() {
    let mut world = super::membership::world(3);
    let root = caller("uid:0");
    let begin = BeginRotation {
        actor: Some(root.clone()),
        ..rotation(&world, &[1])
    };
    world.ok(Command::BeginRotation(begin));
    assert_eq!(breach(&mut world, 2, root.clone(), other_change()), None);
    let confirm = Command::BeginRotation(rotation(&world, &[1, 2]));
    assert_eq!(breach(&mut world, 2, root, confirm), Some(Rule::HeldBack));
}

#[test]
fn planned_rotation_does_not_end_the_hold_of_a_server() {
    // Without authorities, the rotation has nothing left to revoke.
    let mut world = after_lock(&[1, 2]);
    let owed = state(&world).0.owed.unwrap();
    world.ok(Command::BeginRotation(owed.begin));
    let planned = Command::BeginRotation(BeginRotation {
        reason: RotationReason::Planned.into(),
        actor: Some(caller("uid:0")),
        ..rotation(&world, &[])
    });
    assert_eq!(world.refused(planned.clone()), Refusal::Conflict);

    let confirm = BeginRotation {
        resumes: state(&world).0.last.unwrap().sequence,
        ..rotation(&world, &[1, 2, 4])
    };
    world.ok(Command::BeginRotation(confirm));
    world.ok(planned);
}

#[test]
fn owed_rotation_begins_once_and_with_the_latest_confirmations() {
    let owed = |world: &World| Command::BeginRotation(state(world).0.owed.unwrap().begin);
    let mut world = after_lock(&[1, 2, 4]);
    let late = owed(&world);
    let stricter = rotation(&world, &[1, 2]);
    world.ok(lock(3, stricter));
    assert_eq!(world.refused(late), Refusal::Conflict);

    let step = owed(&world);
    world.ok(step.clone());
    let begun = state(&world).0;
    assert_eq!(world.refused(step), Refusal::Conflict);
    assert_eq!(state(&world).0, begun);
}

#[test]
fn stolen_addresses_include_earlier_ones_until_another_server_has_them() {
    let stolen = |world: &World| {
        let (all, members) = state(world);
        let members = Vec::from_iter(&members);
        Vec::from_iter(all.stolen_addresses(&members)).join(" ")
    };
    let mut world = super::membership::world(4);
    world.ok(Command::AnnounceMember(AnnounceMember {
        node_id: 3,
        api_address: "moved:8081".into(),
        boot: 1,
        ..AnnounceMember::default()
    }));
    assert_eq!(stolen(&world), "");

    let begin = rotation(&world, &[1, 2, 4]);
    world.ok(lock(3, begin));
    assert_eq!(stolen(&world), "moved:8081 node-3:8081");
    world.ok(Command::RemoveMember(RemoveMember { node_id: 3 }));
    assert_eq!(stolen(&world), "moved:8081 node-3:8081");

    world.ok(Command::AdmitMember(AdmitMember {
        api_address: "node-3:8081".into(),
        ..admission(5)
    }));
    assert_eq!(stolen(&world), "moved:8081");
}
