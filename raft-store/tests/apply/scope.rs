//! `authority_scope`, and the transition between the scopes.

use chancery_raft_store::command::{
    AuthorityName, BeginKey, ChangeMembers, FEATURE_LEVEL, Found, RecordAuthority, RemoveMember,
    RetireAuthorities, SetAuthorityScope,
};
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityScope, AuthorityStatus};
use chancery_raft_store::{ChangeKind, Command, Refusal};

use super::World;
use crate::support::admission;

const SHARED: &str = "x509";
const OF_2: &str = "x509/node-2";

fn set(scope: AuthorityScope) -> Command {
    Command::SetAuthorityScope(SetAuthorityScope {
        scope: scope.into(),
    })
}

fn scope(world: &World) -> AuthorityScope {
    world.cluster().authority_scope()
}

fn begin(slot: &str, epoch: u64) -> Command {
    Command::BeginKey(BeginKey {
        slot: slot.into(),
        epoch,
        node_id: 2,
        key_id: vec![1; 16],
        key_label: "label".into(),
    })
}

fn record(slot: &str, epoch: u64) -> Command {
    Command::RecordAuthority(RecordAuthority {
        authority: Some(Authority {
            id: format!("{slot}-{epoch}"),
            kind: AuthorityKind::X509.into(),
            slot: slot.into(),
            epoch,
            node_id: if slot == SHARED { 0 } else { 2 },
            key_id: vec![1; 16],
            public_key: vec![1],
            ..Authority::default()
        }),
    })
}

fn activate(slot: &str, epoch: u64) -> Command {
    Command::ActivateAuthority(AuthorityName {
        kind: AuthorityKind::X509.into(),
        id: format!("{slot}-{epoch}"),
    })
}

fn retire(ids: &[&str]) -> Command {
    Command::RetireAuthorities(RetireAuthorities {
        kind: AuthorityKind::X509.into(),
        ids: ids.iter().map(|id| (*id).to_owned()).collect(),
    })
}

fn status(world: &World, id: &str) -> AuthorityStatus {
    let found = world.ask(|t| t.authority(AuthorityKind::X509.into(), id));
    found.unwrap().status()
}

fn sign(world: &mut World, slot: &str, epoch: u64) {
    world.ok(begin(slot, epoch));
    world.ok(record(slot, epoch));
    world.ok(activate(slot, epoch));
}

#[test]
fn authority_scope_initially_is_the_founders() {
    let mut world = World::new();
    assert_eq!(
        scope(&world),
        AuthorityScope::Unspecified,
        "the founder chose none"
    );
    world.ok(set(AuthorityScope::PerNode));
    assert_eq!(scope(&world), AuthorityScope::PerNode);
    assert_eq!(world.changes, [ChangeKind::AuthorityScopeSet]);
    world.ok(set(AuthorityScope::PerNode));
    assert_eq!(world.changes, [], "it is that already");
    assert_eq!(
        world.refused(set(AuthorityScope::Unspecified)),
        Refusal::Malformed
    );
    let unknown = Command::SetAuthorityScope(SetAuthorityScope { scope: 4 });
    assert_eq!(world.refused(unknown), Refusal::Malformed);

    let mut world = World::empty();
    world.ok(Command::Found(Found {
        cluster_id: "cluster".into(),
        founder: Some(admission(1)),
        authority_scope: AuthorityScope::Shared.into(),
        feature_level: FEATURE_LEVEL,
        ..Found::default()
    }));
    assert_eq!(scope(&world), AuthorityScope::Shared);
}

#[test]
fn begin_key_outside_the_scope_must_succeed_an_active_authority() {
    let mut world = World::new();
    world.ok(set(AuthorityScope::PerNode));
    assert_eq!(world.refused(begin(SHARED, 1)), Refusal::Conflict);
    world.ok(begin(OF_2, 1));

    let mut world = World::new();
    sign(&mut world, SHARED, 1);
    world.ok(begin(SHARED, 2));
    world.ok(record(SHARED, 2));
    world.ok(set(AuthorityScope::PerNode));
    world.ok(activate(SHARED, 2));
    sign(&mut world, SHARED, 3);
    assert_eq!(status(&world, "x509-3"), AuthorityStatus::Active);
    sign(&mut world, OF_2, 1);
    world.ok(begin(SHARED, 4));
    world.ok(retire(&["x509-3"]));
    assert_eq!(status(&world, "x509-3"), AuthorityStatus::Old);
    assert_eq!(world.refused(record(SHARED, 4)), Refusal::Conflict);
    assert_eq!(world.refused(begin(SHARED, 5)), Refusal::Conflict);
    world.ok(set(AuthorityScope::Shared));
    world.ok(begin(SHARED, 5));
}

#[test]
fn begin_key_without_shared_authority_may_be_per_node() {
    let of_3 = "x509/node-3";
    let mut world = World::new();
    world.ok(set(AuthorityScope::Shared));
    assert_eq!(world.refused(begin(of_3, 1)), Refusal::Conflict);
    world.ok(set(AuthorityScope::PerNode));
    sign(&mut world, OF_2, 1);
    world.ok(set(AuthorityScope::Shared));
    assert_eq!(world.refused(begin("jwt/node-3", 1)), Refusal::Conflict);
    world.ok(begin(of_3, 1));
    sign(&mut world, SHARED, 1);
    assert_eq!(world.refused(record(of_3, 1)), Refusal::Conflict);
}

#[test]
fn retire_authorities_without_successor_is_refused() {
    let mut world = World::new();
    sign(&mut world, SHARED, 1);
    assert_eq!(world.refused(retire(&["x509-1"])), Refusal::Conflict);
    world.ok(set(AuthorityScope::PerNode));
    assert_eq!(world.refused(retire(&["x509-1"])), Refusal::Conflict);
    world.ok(begin(OF_2, 1));
    world.ok(record(OF_2, 1));
    assert_eq!(world.refused(retire(&["x509-1"])), Refusal::Conflict);
    world.ok(activate(OF_2, 1));
    assert_eq!(world.refused(retire(&["x509/node-2-1"])), Refusal::Conflict);
    world.ok(set(AuthorityScope::Shared));
    assert_eq!(world.refused(retire(&["x509-1"])), Refusal::Conflict);
    world.ok(retire(&["x509/node-2-1"]));
    assert_eq!(status(&world, "x509-1"), AuthorityStatus::Active);
    assert_eq!(status(&world, "x509/node-2-1"), AuthorityStatus::Old);
}

#[test]
fn retire_authorities_revokes_prepared_and_closes_the_slot() {
    let mut world = World::new();
    sign(&mut world, SHARED, 1);
    sign(&mut world, OF_2, 1);
    world.ok(begin(OF_2, 2));
    world.ok(record(OF_2, 2));
    world.ok(begin(OF_2, 3));
    world.ok(set(AuthorityScope::Shared));
    world.ok(retire(&["x509/node-2-1", "x509/node-2-2", "unknown"]));
    assert!(world.changes.contains(&ChangeKind::BundleChanged));
    assert_eq!(status(&world, "x509/node-2-2"), AuthorityStatus::Revoked);
    let intent = world.ask(|t| t.intent(OF_2)).unwrap();
    assert_eq!((intent.node_id, intent.epoch), (0, 3));
    world.ok(retire(&["x509/node-2-1"]));
    assert_eq!(world.changes, [], "said again");
}

/// Node 2 has an active and a prepared authority and an open intent, and is then removed.
fn without_node_2() -> World {
    let mut world = super::membership::world(2);
    sign(&mut world, OF_2, 1);
    world.ok(begin(OF_2, 2));
    world.ok(record(OF_2, 2));
    world.ok(begin(OF_2, 3));
    world.ok(Command::ChangeMembers(ChangeMembers {
        remove: vec![2],
        ..ChangeMembers::default()
    }));
    world.ok(Command::RemoveMember(RemoveMember { node_id: 2 }));
    world
}

fn statuses_of_2(world: &World) -> [AuthorityStatus; 2] {
    [1, 2].map(|epoch| status(world, &format!("{OF_2}-{epoch}")))
}

#[test]
fn remove_member_retires_its_authorities() {
    let mut world = without_node_2();
    let retired = [AuthorityStatus::Old, AuthorityStatus::Revoked];
    assert_eq!(statuses_of_2(&world), retired);
    assert_eq!(world.refused(record(OF_2, 3)), Refusal::Conflict);
}
