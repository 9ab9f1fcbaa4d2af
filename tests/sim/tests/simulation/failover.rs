//! Elections and hand-overs with slow disks and sick leaders.

use std::time::Duration;

use chancery_sim::coverage::Met;
use chancery_sim::failover::{Leader, Scenario, Slow};
use chancery_sim::run::{End, run_failover};

/// Asserts that three of four seeds take the `expected` number of terms. Some need more, because a
/// leader's clock has drifted and it hands over.
#[track_caller]
fn mostly_takes(expected: u64, seeds: u64, slow: Slow, write_ms: (u64, u64), leader: Leader) {
    let scenario = Scenario {
        slow,
        write_ms,
        leader,
        waits_for_clocks: false,
    };
    let terms_of = |seed| {
        let report = run_failover(seed, scenario).expect("a runtime and a directory for the run");
        match report.outcome {
            Ok(End::FailedOver { terms, .. }) => terms,
            other => panic!("seed {seed}: {other:?}\n{}", report.nodes),
        }
    };
    let terms: Vec<u64> = (1..=seeds).map(terms_of).collect();
    assert!(terms.iter().all(|terms| *terms >= expected), "{terms:?}");
    let more = terms.iter().filter(|terms| **terms > expected).count();
    assert!(more * 4 <= terms.len(), "{scenario:?}: {terms:?}");
}

/// Asserts that each of the first ten seeds with quick disks and without drift takes the `expected` number
/// of terms. Returns the pauses of writes, the shortest first.
#[track_caller]
fn always_takes(expected: u64, leader: Leader) -> [Duration; 10] {
    let scenario = Scenario {
        slow: Slow::All,
        write_ms: (0, 2),
        leader,
        waits_for_clocks: leader == Leader::Killed,
    };
    let run = |seed| run_failover(seed, scenario).expect("a runtime and a directory for the run");
    let mut reports = (1_u64..)
        .map(|seed| (seed, run(seed)))
        .filter(|(_, report)| report.coverage.missing().contains(&Met::ClockDrifted));
    let mut pauses: [Duration; 10] = std::array::from_fn(|_| {
        let (seed, report) = reports.next().expect("seeds do not end");
        match report.outcome {
            Ok(End::FailedOver { terms, pause }) if terms == expected => pause,
            other => panic!("seed {seed}: {other:?}\n{}", report.nodes),
        }
    });
    pauses.sort();
    pauses
}

#[test]
fn failover_after_the_process_ends_pauses_writes_for_under_300_ms() {
    let pauses = always_takes(1, Leader::Killed);
    assert!(pauses[9] < Duration::from_millis(300), "{pauses:?}");
}

#[test]
fn failover_after_a_power_cut_waits_for_the_election_timeout() {
    let pauses = always_takes(1, Leader::PoweredOff);
    assert!(pauses[0] >= Duration::from_millis(500), "{pauses:?}");
}

#[test]
fn leader_that_a_firewall_rejects_at_one_follower_stays() {
    always_takes(0, Leader::RejectedByEachFollower);
}

#[test]
fn failover_with_slow_disks_mostly_takes_one_term() {
    for leader in [Leader::Killed, Leader::PoweredOff] {
        mostly_takes(1, 40, Slow::All, (0, 600), leader);
    }
}

/// A vote takes three to five fsync calls.
#[test]
fn failover_with_two_seconds_per_fsync_elects_a_leader() {
    for slow in [Slow::Followers, Slow::All] {
        for leader in [Leader::Killed, Leader::PoweredOff] {
            mostly_takes(1, 8, slow, (6_000, 10_000), leader);
        }
    }
}

#[test]
fn leader_behind_a_firewall_hands_over() {
    mostly_takes(1, 8, Slow::All, (0, 2), Leader::Firewalled);
}

#[test]
fn leader_with_a_slow_disk_hands_over() {
    mostly_takes(1, 8, Slow::Leader, (200, 400), Leader::Busy);
}

#[test]
fn leader_among_equally_slow_disks_stays() {
    mostly_takes(0, 8, Slow::All, (300, 700), Leader::Busy);
}

#[test]
fn write_after_a_freeze_of_all_nodes_waits_for_a_leader() {
    let scenario = Scenario {
        slow: Slow::All,
        write_ms: (0, 2),
        leader: Leader::FrozenWithAll,
        waits_for_clocks: true,
    };
    for seed in 1..=4 {
        let report = run_failover(seed, scenario).expect("a runtime and a directory for the run");
        assert!(report.outcome.is_ok(), "seed {seed}: {:?}", report.outcome);
    }
}

#[test]
fn hand_over_that_no_follower_can_win_ends_with_a_leader() {
    let scenario = Scenario {
        slow: Slow::All,
        write_ms: (0, 2),
        leader: Leader::HandsOverInVain,
        waits_for_clocks: false,
    };
    for seed in 1..=8 {
        let report = run_failover(seed, scenario).expect("a runtime and a directory for the run");
        assert!(
            matches!(report.outcome, Ok(End::FailedOver { terms: 1.., .. })),
            "seed {seed}: {:?}\n{}",
            report.outcome,
            report.nodes
        );
    }
}
