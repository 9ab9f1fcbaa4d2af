//! Locks, where the service's own checks do not reach: limits, races, and hosts that were evicted.

use chancery_raft_store::command::{ChangeLocks, DepartmentName, LiftLocks, LockChange, SetLocks};
use chancery_raft_store::model::{Lock, LockKind, LockOwner};

use super::departments::department;
use super::*;
use crate::support::entry;

const HOST: &str = "/spire/agent/x509pop/a";

pub(super) fn lock(kind: LockKind, path: &str) -> Lock {
    Lock {
        kind: kind.into(),
        target: format!("spiffe://example.org{path}"),
        ..Lock::default()
    }
}

pub(super) fn set(lock: Lock) -> Command {
    Command::SetLocks(SetLocks {
        seconds: None,
        lock: Some(lock),
        rekeys: Vec::new(),
    })
}

pub(super) fn lift(lock: Lock) -> Command {
    Command::LiftLocks(LiftLocks {
        kind: lock.kind,
        target: lock.target,
    })
}

pub(super) fn change(before: Option<Lock>, after: Option<Lock>) -> Command {
    let changes = vec![LockChange { before, after }];
    Command::ChangeLocks(ChangeLocks { changes })
}

#[test]
fn set_locks_host_stays_refused_after_an_eviction_until_it_is_lifted() {
    let mut world = World::new();
    assert_eq!(
        world.refused(set(lock(LockKind::Host, HOST))),
        Refusal::NotFound
    );
    world.ok(attest(HOST, "1"));
    world.ok(set(lock(LockKind::Host, HOST)));
    assert_eq!(world.refused(attest(HOST, "2")), Refusal::AgentBanned);
    world.ok(Command::DeleteAgent(agent_path(HOST)));
    assert_eq!(world.refused(attest(HOST, "2")), Refusal::AgentBanned);
    world.ok(lift(lock(LockKind::Host, HOST)));
    world.ok(attest(HOST, "2"));
}

#[test]
fn lift_locks_host_keeps_its_serial_but_also_its_ban() {
    let mut world = World::new();
    world.ok(attest(HOST, "1"));
    for is_banned in [false, true] {
        world.ok(set(lock(LockKind::Host, HOST)));
        if is_banned {
            world.ok(Command::BanAgent(agent_path(HOST)));
        }
        world.ok(lift(lock(LockKind::Host, HOST)));
        let agent = world.agent(HOST).expect("an agent");
        assert_eq!(
            (agent.is_banned(), agent.may_use("1")),
            (is_banned, !is_banned)
        );
    }
}

#[test]
fn set_locks_server_id_or_too_many_is_refused() {
    let mut world = World::new();
    let server = lock(LockKind::Id, "/spire/server");
    assert_eq!(world.refused(set(server.clone())), Refusal::Malformed);
    world.ok(change(None, Some(server)));
    assert_eq!(world.of(Table::Locks), 0);
    let long = |number| lock(LockKind::Rekey, &format!("/{number:0>2000}"));
    let rekeys = (0..Lock::COUNT_MAX / long(0).weight()).map(long).collect();
    world.ok(Command::SetLocks(SetLocks {
        seconds: None,
        lock: None,
        rekeys,
    }));
    assert_eq!(
        world.refused(set(lock(LockKind::Id, "/a"))),
        Refusal::TooManyLocks
    );
}

#[test]
fn change_locks_removes_only_an_unchanged_lock_that_has_ended() {
    let mut world = World::new();
    let timed = |seconds| Lock {
        until: START_MS / 1_000 + seconds,
        ..lock(LockKind::Id, "/a")
    };
    let stored = |world: &World| world.ask(|txn| txn.same_lock(&timed(0)));
    world.ok(set(timed(60)));
    let first = stored(&world);
    world.ok(change(first.clone(), None));
    world.ok(set(timed(61)));
    world.time_ms += 100_000;
    world.ok(change(first, None));
    assert_eq!(world.of(Table::Locks), 1);
    world.ok(change(stored(&world), None));
    assert_eq!(world.of(Table::Locks), 0);
}

#[test]
fn lift_locks_with_one_of_the_parent_lifts_none() {
    let mut world = World::new();
    let own = lock(LockKind::Id, "/a");
    let inherited = Lock {
        owner: LockOwner::Parent.into(),
        ..own.clone()
    };
    world.ok(set(own.clone()));
    world.ok(change(None, Some(inherited)));
    assert_eq!(world.refused(lift(own)), Refusal::Breach);
    assert_eq!(world.of(Table::Locks), 2);
}

#[test]
fn set_locks_rekey_after_a_restore_repeats_no_revision() {
    let mut world = World::new();
    world.create(vec![entry("e", "/p", "/web", &["a"])]);
    world.change_cluster(|cluster| cluster.revision_floor = 500);
    let rekeys = vec![Lock {
        renew_before: 1,
        ..lock(LockKind::Rekey, "/web")
    }];
    world.ok(Command::SetLocks(SetLocks {
        seconds: None,
        lock: None,
        rekeys,
    }));
    assert_eq!(world.entry("e").unwrap().revision_number, 500);
}

#[test]
fn delete_department_leaves_its_locks_to_the_platform() {
    let mut world = World::new();
    world.ok(Command::CreateDepartment(department("old", "/old", "")));
    world.ok(set(lock(LockKind::Id, "/old/web")));
    world.ok(Command::DeleteDepartment(DepartmentName {
        name: "old".into(),
    }));
    assert_eq!(world.ask(|txn| txn.locks())[0].department, "");
}
