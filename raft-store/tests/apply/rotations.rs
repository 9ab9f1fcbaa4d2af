//! The record of a rotation. The model of trust runs whole rotations.

use chancery_raft_store::command::{AppendBundle, BeginRotation, EndRotation, RemoveStolenMember};
use chancery_raft_store::model::AuthorityStatus::{Active, Revoked};
use chancery_raft_store::model::{
    AuthorityKind, BundleAuthority, ConfirmedServer, Goal, Rotation, RotationReason,
};

use super::authorities::{authority, begin, draft, name, record};
use super::*;

fn prepare(world: &mut World, epoch: u64) {
    world.running_ms += 1_000;
    world.ok(Command::BeginKey(begin(epoch)));
    world.ok(record(draft(epoch)));
}

fn world() -> World {
    let mut world = super::membership::world(1);
    prepare(&mut world, 1);
    world.ok(Command::ActivateAuthority(name(1)));
    world
}

fn start(reason: RotationReason) -> Command {
    Command::BeginRotation(BeginRotation {
        reason: reason.into(),
        kinds: vec![AuthorityKind::X509.into()],
        ..BeginRotation::default()
    })
}

fn last(world: &World) -> Rotation {
    world.ask(|txn| Ok(txn.rotations()?.last)).unwrap()
}

fn end(world: &World, cancels: bool) -> Command {
    Command::EndRotation(EndRotation {
        old_up_to: last(world).old_up_to,
        retires: last(world).retires,
        cancels,
        waived: Vec::new(),
    })
}

#[test]
fn begin_rotation_repeated_joins_the_open_one() {
    let mut world = world();
    world.ok(start(RotationReason::Planned));
    let first = last(&world);
    prepare(&mut world, 2);
    world.ok(Command::ActivateAuthority(name(2)));

    world.ok(start(RotationReason::Planned));

    assert_eq!(last(&world), first);
    assert_eq!(authority(&world, 2).goal(), Goal::Keep);
}

#[test]
fn begin_rotation_after_theft_takes_over_and_counts_the_prepared_key() {
    let mut world = world();
    world.ok(start(RotationReason::Planned));
    prepare(&mut world, 2);

    world.ok(start(RotationReason::Compromised));

    assert!(authority(&world, 1).compromised && authority(&world, 2).compromised);
    assert_eq!(
        world.refused(start(RotationReason::Planned)),
        Refusal::Conflict
    );
    for cancels in [true, false] {
        assert_eq!(world.refused(end(&world, cancels)), Refusal::Conflict);
    }
}

#[test]
fn begin_rotation_after_theft_of_the_root_removes_appended_authorities() {
    let appended = |kind: AuthorityKind| BundleAuthority {
        kind: kind.into(),
        id: "appended".into(),
        der: vec![7],
        ..BundleAuthority::default()
    };
    let count = |world: &World| world.ask(|txn| txn.bundle_authorities()).len();
    let mut world = world();
    world.ok(Command::AppendBundle(AppendBundle {
        authorities: vec![appended(AuthorityKind::X509), appended(AuthorityKind::Jwt)],
    }));
    world.ok(start(RotationReason::Planned));
    world.ok(Command::BeginRotation(BeginRotation {
        kinds: vec![AuthorityKind::Jwt.into()],
        ..after_theft()
    }));
    assert_eq!(count(&world), 2);

    world.ok(start(RotationReason::Compromised));

    assert_eq!(count(&world), 0);
}

#[test]
fn begin_rotation_after_second_theft_marks_the_new_key_unless_it_resumes() {
    let mut world = world();
    world.ok(start(RotationReason::Compromised));
    let first = last(&world);
    prepare(&mut world, 2);
    world.ok(Command::ActivateAuthority(name(2)));

    world.ok(Command::BeginRotation(BeginRotation {
        resumes: first.sequence,
        ..after_theft()
    }));
    assert_eq!(last(&world), first);
    assert!(!authority(&world, 2).compromised);

    world.ok(start(RotationReason::Compromised));
    assert_ne!(last(&world).sequence, first.sequence);
    assert!(authority(&world, 1).compromised && authority(&world, 2).compromised);
}

#[test]
fn begin_rotation_after_theft_twice_from_the_same_state_begins_one() {
    let following = |sequence| {
        Command::BeginRotation(BeginRotation {
            follows: Some(sequence),
            ..after_theft()
        })
    };
    let mut world = world();
    // A planned rotation does not delay the report of a theft.
    world.ok(start(RotationReason::Planned));
    world.ok(following(0));
    let first = last(&world);
    assert_eq!(world.refused(following(0)), Refusal::Conflict);
    assert_eq!(last(&world), first);

    world.ok(following(first.sequence));
    assert_eq!(world.refused(following(first.sequence)), Refusal::Conflict);
}

#[test]
fn cancel_rotation_works_only_until_the_new_key_signs() {
    let mut world = world();
    world.ok(start(RotationReason::Planned));
    prepare(&mut world, 2);
    world.ok(end(&world, true));
    let kept = authority(&world, 1);
    assert_eq!((kept.status(), kept.goal()), (Active, Goal::Keep));
    assert_eq!(authority(&world, 2).status(), Revoked);

    world.ok(start(RotationReason::Planned));
    prepare(&mut world, 3);
    world.ok(Command::ActivateAuthority(name(3)));
    assert_eq!(world.refused(end(&world, true)), Refusal::Conflict);
    world.ok(end(&world, false));
    assert!(!last(&world).is_open());
}

/// `lock -server` for a node that has left already.
fn lock_server(rotation: &BeginRotation) -> Command {
    Command::RemoveStolenMember(RemoveStolenMember {
        node_id: 9,
        rotation: rotation.clone(),
        ..RemoveStolenMember::default()
    })
}

fn after_theft() -> BeginRotation {
    BeginRotation {
        reason: RotationReason::Compromised.into(),
        kinds: vec![AuthorityKind::X509.into()],
        ..BeginRotation::default()
    }
}

#[test]
fn owed_rotation_replaces_the_keys_and_confirmations_of_the_open_one() {
    let mut world = world();
    let member = world.ask(|txn| txn.member(1)).unwrap();
    let holds_back = |world: &World| world.ask(|txn| txn.rotations()).holds_back(&member);
    world.ok(Command::BeginRotation(BeginRotation {
        confirmed: vec![ConfirmedServer::of(&member)],
        ..after_theft()
    }));
    prepare(&mut world, 2);
    assert!(!holds_back(&world));

    world.ok(lock_server(&after_theft()));
    assert!(holds_back(&world));
    world.ok(Command::BeginRotation(after_theft()));

    assert!(holds_back(&world));
    assert!(authority(&world, 2).compromised);
}

#[test]
fn remove_stolen_member_repeated_keeps_force() {
    let mut world = world();
    world.ok(lock_server(&BeginRotation {
        force_after: Some(5),
        ..after_theft()
    }));

    world.ok(lock_server(&after_theft()));
    world.ok(Command::BeginRotation(after_theft()));

    assert!(last(&world).is_forced());
}
