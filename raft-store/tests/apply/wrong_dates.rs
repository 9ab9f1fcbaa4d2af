//! All clocks are wrong together: nothing is lost, and the right date undoes what happened meanwhile.

use chancery_raft_store::command::{
    PruneAuthorities, PruneEntries, RecordTime, SetClock, SetLocks, VoterClock,
};
use chancery_raft_store::model::AuthorityStatus::{Active, Old, Prepared};
use chancery_raft_store::model::{Authority, Lock, LockKind};
use proptest::prelude::*;

use super::authorities::{authority, begin, draft, name, record};
use super::locks::{change, lock};
use super::*;

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
const YEAR: i64 = 365 * DAY;

fn world() -> World {
    let mut world = super::membership::world(1);
    world.pass(1);
    world
}

impl World {
    fn date(&self) -> i64 {
        self.time_ms / 1_000
    }

    fn pass(&mut self, seconds: i64) {
        self.running_ms += seconds * 1_000;
        self.jump(seconds);
    }

    /// Moves all clocks, and writes what the leader then writes.
    fn jump(&mut self, seconds: i64) {
        self.time_ms += seconds * 1_000;
        let clock_ms = self.time_ms;
        let recorded = self.propose(&Proposal {
            time_ms: clock_ms,
            running_ms: self.running_ms,
            clocks: vec![VoterClock {
                node_id: 1,
                clock_ms,
            }],
            ..Proposal::new(None, Command::RecordTime(RecordTime {}))
        });
        recorded.accepted().unwrap();
        self.run(Command::UndoClockJump(SetClock { clock_ms }));
    }

    fn prepare_root(&mut self, epoch: u64) {
        self.ok(Command::BeginKey(begin(epoch)));
        self.ok(record(Authority {
            issued_at: self.date(),
            expires_at: self.date() + YEAR,
            ..draft(epoch)
        }));
    }

    fn rotate_root(&mut self, epoch: u64) {
        self.prepare_root(epoch);
        self.ok(Command::ActivateAuthority(name(epoch)));
    }

    fn prunes_root(&mut self, epoch: u64) -> bool {
        let authorities = vec![name(epoch)];
        self.ok(Command::PruneAuthorities(PruneAuthorities { authorities }))
            .removed
            == 1
    }

    fn only_lock(&self) -> Option<Lock> {
        self.ask(|txn| Ok(txn.locks()?.pop()))
    }

    fn ends_lock(&mut self) -> bool {
        self.ok(change(self.only_lock(), None));
        self.only_lock().is_none()
    }
}

#[test]
fn prune_authorities_after_long_outage_waits_for_a_day_across_restarts() {
    let mut world = world();
    world.rotate_root(1);
    world.jump(3 * YEAR);
    world.rotate_root(2);
    for _ in 0..24 {
        assert!(!world.prunes_root(1));
        world.jump(DAY);
        world.pass(HOUR);
    }
    assert!(world.prunes_root(1));
}

#[test]
fn activate_after_date_is_corrected_restores_the_root_and_its_successor() {
    let mut world = world();
    let statuses = |world: &World| [1, 2, 3].map(|epoch| authority(world, epoch).status());
    world.rotate_root(1);
    world.prepare_root(2);
    world.jump(20 * YEAR);
    world.rotate_root(3);
    world.refused(Command::ActivateAuthority(name(1)));
    // Either date may be the right one.
    for _ in 0..2 {
        world.jump(-20 * YEAR);
        world.ok(Command::ActivateAuthority(name(1)));
        assert_eq!(statuses(&world), [Active, Prepared, Old]);
        world.jump(20 * YEAR);
        world.ok(Command::ActivateAuthority(name(3)));
    }
    world.jump(-20 * YEAR);
    world.ok(Command::ActivateAuthority(name(1)));
    assert!(!world.prunes_root(3));
    world.pass(DAY);
    assert!(world.prunes_root(3));
}

#[test]
fn activate_root_that_was_replaced_or_tainted_on_purpose_is_refused() {
    let mut world = world();
    world.rotate_root(1);
    world.rotate_root(2);
    world.refused(Command::ActivateAuthority(name(1)));
    world.jump(DAY);
    world.rotate_root(3);
    world.ok(Command::TaintAuthority(name(2)));
    world.jump(-DAY);
    for epoch in [1, 2] {
        assert_eq!(
            world.refused(Command::ActivateAuthority(name(epoch))),
            Refusal::Conflict
        );
    }
}

#[test]
fn change_locks_whatever_the_date_ends_a_lock_after_its_duration() {
    for (before, after) in [(0, YEAR), (YEAR, -YEAR), (-YEAR, YEAR)] {
        let mut world = world();
        world.jump(before);
        world.ok(Command::SetLocks(SetLocks {
            // As computed by a node whose clock is behind.
            lock: Some(Lock {
                until: 1,
                ..lock(LockKind::Id, "/web")
            }),
            rekeys: Vec::new(),
            seconds: Some(48 * 3_600),
        }));
        world.jump(after);
        world.pass(48 * HOUR - 1);
        assert!(!world.ends_lock());
        world.pass(1);
        assert!(world.ends_lock());
    }
}

#[test]
fn set_locks_second_rekey_keeps_the_postponed_cutoff() {
    let mut world = world();
    let cutoff = world.date() + YEAR;
    for postponed_cutoff in [Some(cutoff), None] {
        let rekeys = vec![Lock {
            postponed_cutoff,
            until: world.date() + HOUR,
            ..lock(LockKind::Rekey, "/web")
        }];
        world.ok(Command::SetLocks(SetLocks {
            rekeys,
            ..SetLocks::default()
        }));
    }
    world.pass(DAY);
    assert!(!world.ends_lock());
    assert_eq!(world.only_lock().unwrap().postponed_cutoff, Some(cutoff));
}

#[test]
fn prune_entries_after_jump_removes_only_those_created_since() {
    let mut world = world();
    for (id, jump) in [("before", YEAR), ("since", 0)] {
        let expires_at = world.date() + jump / 2 + 60;
        world.create(vec![Entry {
            expires_at,
            ..crate::support::entry(id, "/host", &format!("/{id}"), &["unix:uid:1"])
        }]);
        world.jump(jump);
    }
    world.pass(61);
    let ids = vec!["before".into(), "since".into()];
    world.ok(Command::PruneEntries(PruneEntries { ids }));
    assert!(world.entry("before").is_some() && world.entry("since").is_none());
}

#[test]
fn attest_while_clocks_are_behind_keeps_the_return_window_open() {
    let mut world = world();
    world.jump(-100 * DAY);
    world.ok(Command::AttestAgent(AttestAgent {
        path: AGENT.into(),
        serial: "1".into(),
        expires_at: world.date() + HOUR,
        return_key: vec![1; 32],
        ..AttestAgent::default()
    }));
    world.jump(100 * DAY);
    assert!(world.agent(AGENT).unwrap().may_return(3_600, world.date()));
}

#[test]
fn renew_at_old_date_soon_after_long_outage_keeps_the_return_window_open() {
    let mut world = world();
    world.jump(60 * DAY);
    let expires_at = world.date() + HOUR;
    world.ok(Command::AttestAgent(AttestAgent {
        expires_at,
        ..attestation(AGENT, "1")
    }));
    world.jump(-50 * DAY);
    world.ok(Command::RenewAgent(RenewAgent {
        path: AGENT.into(),
        serial: "2".into(),
        expires_at: world.date() + HOUR,
        return_key: vec![1; 32],
        ..RenewAgent::default()
    }));
    world.jump(50 * DAY);
    assert!(world.agent(AGENT).unwrap().may_return(3_600, world.date()));
}

#[test]
fn set_locks_rekey_after_undone_jump_also_covers_the_wrong_date() {
    let mut world = world();
    world.jump(HOUR);
    let issued_at = world.date();
    world.jump(-HOUR);
    let rekeys = vec![Lock {
        renew_before: world.date(),
        until: issued_at + HOUR,
        ..lock(LockKind::Rekey, "/web")
    }];
    world.ok(Command::SetLocks(SetLocks {
        rekeys,
        ..SetLocks::default()
    }));
    assert_eq!(
        world.only_lock().unwrap().postponed_cutoff,
        Some(issued_at + 5)
    );
}

proptest! {
    #[test]
    fn settled_with_any_wrong_dates_within_a_day_is_never_ahead(
        periods in prop::collection::vec((-9_000i64..9_000, 1i64..30), 1..40),
    ) {
        let mut world = world();
        let mut right = world.date();
        for (wrong_hours, minutes) in periods {
            world.jump(right + wrong_hours * HOUR - world.date());
            world.pass(minutes * 60);
            right += minutes * 60;
            prop_assert!(!world.cluster().time().settled().has_passed(right));
        }
        world.jump(right - world.date());
        prop_assert_eq!(world.cluster().time().unix_seconds(), right);
        world.pass(DAY);
        prop_assert_eq!(world.cluster().time().settled().unix_seconds(), right + DAY);
    }
}
