use tonic::Status;

use super::*;
use crate::measure::{Recorder, Sample};
use crate::members::{Connections, Member};
use crate::process::Meter;
use crate::report::Limit;
use crate::report::Machine;
use crate::scenario::Scenario;

/// An operation: its node, its stream, its latency in microseconds, and whether it failed.
type Call = (usize, usize, u64, bool);

/// Calls that the seed decides.
fn calls(seed: u64, count: usize) -> Vec<Call> {
    let mut state = seed;
    let mut below = move |bound: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) % bound
    };
    let call = |_| {
        let latency_us = 1 + below(1000) * below(1000);
        (
            below(2) as usize,
            below(2) as usize,
            latency_us,
            below(50) == 0,
        )
    };
    (0..count).map(call).collect()
}

/// The report and the histograms of an instance with these calls.
fn measure(index: usize, count: usize, calls: &[Call]) -> (Report, Histograms) {
    let scenario = Scenario::load("workload", &["warmup=0s".into(), "duration=3s".into()]);
    let scenario = scenario.expect("is built in");
    let recorder = Recorder::new(shape(&scenario, 2, 1), 1);
    for &(node, stream, latency_us, has_failed) in calls {
        let due = Duration::from_millis(latency_us % 2000);
        let sample = Sample {
            stream,
            node,
            agent: 0,
            due,
            began: due,
            ended: due + Duration::from_micros(latency_us),
        };
        let failure = has_failed.then(|| Status::internal("no"));
        recorder.record(sample, failure.as_ref().map_or(Ok(()), Err));
    }
    let outcome = Outcome {
        measured: recorder.measured(),
        operations: scenario.operations(),
        nodes: vec!["a".into(), "b".into()],
        began_at: 7,
        took: scenario.duration,
        servers: Vec::new(),
        own: Meter::own().used(),
        metered: scenario.duration,
        cpu: Vec::new(),
        samples: Vec::new(),
        events: Vec::new(),
        verified: 0,
    };
    let source = Source {
        name: "workload",
        scenario: &scenario,
        is_rate_given: false,
        servers: Servers::together(std::iter::empty()),
        machine: Machine::own(),
        outcome: &outcome,
    };
    let instance = Instance {
        index,
        count,
        start_at: 7,
    };
    (Report::new(&source), Histograms::new(instance, &source))
}

fn part(index: usize, count: usize) -> Histograms {
    measure(index, count, &calls(1, 5)).1
}

#[test]
fn merge_of_any_split_equals_one_measurement_of_all_operations() {
    for seed in 0..4 {
        let calls = calls(seed, 600);
        let chunks: Vec<_> = calls.chunks(150 + 100 * seed as usize).collect();
        let lines = chunks.iter().enumerate().rev().map(|(index, calls)| {
            let (_, mut part) = measure(index, chunks.len(), calls);
            if index == 1 {
                part.nodes.reverse();
            }
            format!("other output\n{}", part.line().expect("is JSON"))
        });
        let log: String = lines.collect();
        let merged = merge(Histograms::parse(log.as_bytes()).expect("is valid"));
        let (merged, (whole, _)) = (merged.expect("is complete"), measure(0, 1, &calls));
        let figures = |of: Report| {
            let rows = (of.all, of.operations, of.nodes);
            (
                rows,
                of.served,
                of.percentiles,
                of.curve,
                of.errors,
                of.offered,
            )
        };
        assert_eq!(merged.agents.count, chunks.len());
        assert_eq!(figures(merged), figures(whole), "seed {seed}");
    }
}

#[test]
fn merge_of_incomplete_or_mixed_runs_names_the_instance() {
    let error = |parts| merge(parts).expect_err("is not one run").to_string();
    assert!(error(vec![part(1, 3)]).contains("have no results: 0, 2"));
    assert!(error(vec![part(0, 2), part(0, 2)]).contains("instance 0 is given twice"));
    assert!(error(vec![part(0, 2), part(1, 3)]).contains("different numbers of instances"));
    let mut later = part(1, 2);
    later.instance.start_at += 1;
    assert!(error(vec![part(0, 2), later]).contains("0 and 1 have different start times"));
    let mut faster = part(1, 2);
    faster.scenario.rate *= 2.0;
    assert!(error(vec![part(0, 2), faster]).contains("different scenarios"));
}

#[test]
fn parse_of_files_from_windows_gives_the_same_result() {
    let line = part(0, 1).line().expect("is JSON");
    let expected = Histograms::parse(line.as_bytes()).expect("is valid");
    let marked = format!("\u{feff}{}", line.replace('\n', "\r\n"));
    let utf_16: Vec<_> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [marked.as_bytes(), &utf_16] {
        assert_eq!(Histograms::parse(file).as_ref(), Ok(&expected));
    }
}

#[test]
fn parse_of_damaged_histograms_names_the_problem() {
    let error = |damage: fn(&mut Histograms)| {
        let mut part = part(0, 1);
        damage(&mut part);
        let line = part.line().expect("is JSON");
        Histograms::parse(line.as_bytes()).expect_err("is damaged")
    };
    assert!(error(|part| part.nodes.clear()).contains("do not fit"));
    assert!(error(|part| part.nodes[0].1.clear()).contains("do not fit"));
    assert!(error(|part| part.due = u64::MAX).contains("too large"));
    assert!(error(|part| part.instance.index = 1).contains("no instance 1"));
    assert!(error(|part| part.scenario.batch = 0).contains("`batch`"));
    let none = Histograms::parse(b"sign: 100 operations a second\n");
    assert!(none.expect_err("has none").contains("--print-histograms"));
}

/// A run of `sign` that a node with two processors and 4 GiB served without problems.
fn served_report() -> Report {
    let (mut report, _) = measure(0, 1, &[(0, 0, 10, false); 300]);
    report.scenario = Scenario::default();
    report.servers.members = vec![Member {
        cores: 2,
        memory_limit_bytes: 4 << 30,
        ..Default::default()
    }];
    report
}

#[test]
fn limit_names_the_cause_and_whether_it_is_the_capacity() {
    let check = |report: &Report, words, is_capacity| {
        let limit = report.limit(1);
        assert!(
            limit.text().contains(words) && limit.is_capacity() == is_capacity,
            "{limit:?}"
        );
    };
    let mut report = served_report();
    check(&report, "offered load", false);
    report.all.failed = 1;
    check(&report, "failed operations", false);
    report.all.failed = 0;
    report.all.rate /= 2.0;
    check(&report, "waiting, as for the network", false);
    report.servers.members[0].cluster_size = 2;
    check(&report, "a server that failed", false);
    let due = std::mem::take(&mut report.served.due);
    check(&report, "no operation was due", false);
    report.served.due = due;
    report.served.not_begun = 9;
    check(&report, "in_flight", false);
    report.servers.members[0].signing_waits = 200;
    check(&report, "HSM", true);
    report.processes[0].cpu_s = 3.0 * report.machine.cores as f64;
    check(&report, "runs chancery-load", false);
    assert!(report.limit(2).is_capacity(), "two machines are half idle");
    report.servers.members[0].busy_cores = 1.7;
    check(&report, "processors of a node", true);
    report.errors = measure(0, 1, &[(0, 0, 10, true); 30]).0.errors;
    check(&report, "processors of a node", true);
    report.errors[0].code = "Unimplemented".into();
    check(&report, "failed operations", false);
    report.servers.members[0].rate_limited_calls = 30;
    check(&report, "rate limit", false);
    let refused = &mut report.servers.members[0]
        .connections
        .insert(connections(50))
        .refused;
    refused.insert("api.max_connections".into(), 1);
    check(
        &report,
        "limit of connections (50, derived from their memory)",
        false,
    );
}

fn connections(limit: u64) -> Connections {
    Connections {
        limit,
        limited_by: "memory".into(),
        ..Connections::default()
    }
}

/// The estimate for a run whose nodes have these limits of connections.
fn estimate(mut report: Report, limits: &[u64], limit: Limit) -> String {
    let node = |limit: &u64| Member {
        connections: Some(connections(*limit)),
        ..report.servers.members[0].clone()
    };
    report.servers.members = limits.iter().map(node).collect();
    report.servers.svid_lifetime_s = Some(3600);
    report.add_sizing(limit);
    report.estimate.unwrap()
}

#[test]
fn add_sizing_of_signing_is_bounded_by_rate_connections_and_memory() {
    use crate::scenario::Api::{Chancery, Spire};
    let (served, busy) = (Limit::Other(""), Limit::Capacity(""));
    for (api, batch, limits, limit, start) in [
        (
            Chancery,
            1,
            &[49_152][..],
            &served,
            "the signing of at least 8100 hosts with 5 ",
        ),
        (Chancery, 1, &[49_152], &busy, "at most 8100 "),
        (Chancery, 1, &[50], &served, "at most 40 "),
        (
            Chancery,
            100,
            &[10_000, 30_000, 20_000],
            &served,
            "at most 24000 ",
        ),
        (
            Spire,
            100,
            &[10_000, 30_000, 20_000],
            &served,
            "at most 8000 ",
        ),
        (Chancery, 100, &[900_000; 3], &served, "at most 78000 "),
    ] {
        let mut report = served_report();
        report.scenario.api = api;
        report.scenario.batch = batch;
        let estimate = estimate(report, limits, limit.clone());
        assert!(estimate.starts_with(start), "{estimate}");
    }
}

#[test]
fn add_sizing_of_hosts_is_bounded_by_processors_connections_and_entries() {
    for (busy_cores, workloads, start, basis) in [
        (
            0.5,
            "workloads=15",
            "at least 10000 hosts with 15 ",
            "processors",
        ),
        (0.01, "workloads=1", "about 78000 ", "connections"),
        (0.01, "workloads=100", "about 10000 ", "memory for entries"),
    ] {
        let mut report = served_report();
        report.scenario = Scenario::load("hosts", &[workloads.into()]).unwrap();
        report.agents.count = 10_000;
        report.servers.members[0].busy_cores = busy_cores;
        let estimate = estimate(report, &[49_152; 3], Limit::Other(""));
        let lowest = estimate.lines().nth(1).unwrap();
        assert!(
            estimate.starts_with(start) && lowest.contains(&format!(" by {basis}")),
            "{estimate}"
        );
    }
}

#[test]
fn add_sizing_with_a_server_down_subtracts_no_second_one() {
    for limits in [&[1000; 3][..], &[1000; 2]] {
        let mut report = served_report();
        report.scenario.api = crate::scenario::Api::Chancery;
        report.servers.members[0].cluster_size = 3;
        let estimate = estimate(report, limits, Limit::Other(""));
        assert!(estimate.starts_with("at most 1600 "), "{estimate}");
    }
}

#[test]
fn add_sizing_of_tokens_renews_them_after_half_of_their_lifetime() {
    let mut report = served_report();
    report.scenario.operation = crate::scenario::Operation::Jwt;
    let estimate = estimate(report, &[49_152], Limit::Capacity(""));
    assert!(estimate.starts_with("at most 9000 "), "{estimate}");
}

#[test]
fn report_of_a_growing_queue_misses_the_rate() {
    // Nine operations are due in 3 s, and one ends each second.
    let calls = Vec::from_iter((0..9).map(|n| (0, 0, 500_000 + n * 1_000_000, false)));
    let warnings = measure(0, 1, &calls).0.verdict.warnings;
    assert!(
        warnings.iter().any(|w| w.contains("was missed")),
        "{warnings:?}"
    );
}
