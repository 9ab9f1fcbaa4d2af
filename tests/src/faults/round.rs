//! One round: clients send requests, a fault begins and ends, the cluster recovers, and the answers
//! that the clients received are checked.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tokio::task::JoinHandle;

use super::clients::issuers::{self, Issuance, Signed, Workload};
use super::clients::journal::{self, Journal};
use super::clients::{World, agents, authorities, entries, tokens};
use super::cluster::Cluster;
use super::conditions;
use super::injection::{Injection, Seen};
use super::random::Random;
use super::record::{self, Finding};
use super::workloads::Workloads;
use super::workloads::polling::Polling;

/// How long clients run before the fault, and after the recovery.
const STEADY: Duration = Duration::from_millis(1_200);
/// Time limit after the fault until every node is ready, accepts writes and signs.
const HEAL_LIMIT: Duration = Duration::from_secs(45);
/// Time limit after that until all nodes have the same state.
const CONVERGE_LIMIT: Duration = Duration::from_secs(20);
/// A node whose clock is far off must stop signing within this time.
const MUTE_AFTER: Duration = Duration::from_secs(2);
/// Nodes without a leader for this long have no quorum.
const LONG_ELECTION: Duration = Duration::from_secs(2);
/// Number of shared entries, and of clients for each.
const ENTRIES: usize = 3;
const CLIENTS_OF_AN_ENTRY: usize = 3;
/// A round with fewer answered calls does not count.
const ANSWERED_MIN: usize = 100;

/// Result of a round.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Events, for the log.
    pub events: Vec<String>,
    /// Violations, one sentence each.
    pub violations: Vec<String>,
    /// Why the round does not count: the fault took no effect, or there were too few calls.
    pub no_coverage: Option<String>,
    /// Time from the fault to the first acknowledged write that began after it.
    pub write_after: Option<Duration>,
    /// Time from the end of the fault until every node is ready and has acknowledged a write.
    pub healed_after: Option<Duration>,
    /// Answered calls in the histories.
    pub answered: usize,
    /// Acknowledged writes that were checked on every node.
    pub written: usize,
    /// Signed SVIDs.
    pub svids: usize,
    /// SVIDs that workloads have received and verified.
    pub verified: usize,
    /// Objects whose history the checker could not check in time, and all objects.
    pub unjudged: (usize, usize),
    /// Time of the checker.
    pub checker: Duration,
}

impl Report {
    /// The part that is recorded.
    pub fn finding(&self, of: &str, turn: usize) -> Finding {
        Finding {
            of: of.to_owned(),
            turn,
            rounds: 1,
            not_met: self.no_coverage.clone(),
            violations: self.violations.clone(),
            write_after_ms: self.write_after.map(record::ms),
            healed_after_ms: self.healed_after.map(record::ms),
            answered: self.answered,
            histories: self.unjudged.1,
            unjudged: self.unjudged.0,
            written: self.written,
            svids: self.svids,
            verified: self.verified,
            notes: Vec::new(),
        }
    }
}

/// Tools of a run that each round uses.
pub struct Bench<'a> {
    /// The linearizability checker.
    pub checker: &'a Path,
    /// The program of the workloads.
    pub observer: &'a Path,
    /// The agent that requests SVIDs.
    pub workload: &'a Workload,
    /// Real agents and their workloads.
    pub workloads: &'a Workloads,
}

/// Runs a round. Errors are failures of the harness; the report has the cluster's violations.
pub async fn run(
    cluster: &mut Cluster,
    bench: &Bench<'_>,
    number: usize,
    injection: &mut dyn Injection,
    hold: Duration,
    mut random: Random,
) -> anyhow::Result<Report> {
    let mut report = Report::default();
    let world = World::new(cluster, number);
    let polling = Polling::start(cluster, &world, bench.observer).await?;
    let (journal, issuance) = (Journal::default(), Issuance::default());
    let (wrong, mut wrongs) = tokio::sync::mpsc::channel(1_000);
    let mut clients = start(
        &world,
        &journal,
        &issuance,
        bench,
        injection.stalled(),
        wrong,
        &mut random,
    )
    .await?;
    tokio::time::sleep(STEADY).await;

    report.events.push(injection.says());
    for node in injection.without_quorum() {
        world.touch.set(node, false);
    }
    bench
        .workloads
        .set_majority(injection.spares_majority(cluster.nodes.len()));
    let begins = Instant::now();
    injection.begin(cluster).await?;
    clients.push(bench.workloads.rotate(&world));
    let fault = Instant::now();
    let (expected, victims) = (injection.conditions(), injection.without_quorum());
    let named = conditions::named(cluster, expected, &victims, fault, injection.named_within());
    let (named, ()) = tokio::join!(named, tokio::time::sleep(hold));
    let ends = Instant::now();
    let met = injection.end(cluster).await?;
    let healed = Instant::now();
    match named {
        Ok(event) => report.events.push(event),
        Err(_) if matches!(met, Seen::NotMet(_)) => {}
        Err(violation) => report.violations.push(violation),
    }
    match met {
        Seen::Met(how) => report.events.push(how),
        Seen::NotMet(why) => report.no_coverage = Some(why),
        Seen::Wrong(what) => report.violations.push(what),
    }

    if injection.breaks_assumptions() {
        world.stop();
        clients.iter().for_each(JoinHandle::abort);
        bench.workloads.report_identities(&mut report);
        return Ok(report);
    }

    let back = ready(cluster, injection, &journal, &issuance, healed, &mut report).await?;
    bench.workloads.set_majority(true);
    let outage = (!injection.leaves_quorum(cluster.nodes.len())).then(|| begins..Instant::now());
    match back {
        Ok(()) => report.healed_after = Some(healed.elapsed()),
        Err(why) => report.violations.push(format!(
            "the cluster did not recover within {HEAL_LIMIT:?}: {why}\n{}",
            cluster.logs()
        )),
    }
    for node in injection.without_quorum() {
        world.touch.set(node, true);
    }
    tokio::time::sleep(STEADY).await;
    world.stop();
    let mut outages = long_elections(&journal, world.began);
    outages.extend(outage);
    polling.finish(&outages, &mut report).await;
    for client in clients {
        client.await.context("a client panicked")?;
    }

    let next = journal.acknowledged(fault);
    report.write_after = next.first().map(|line| line.back - fault);
    let mut spared = next.iter().filter(|line| !victims.contains(&line.node));
    if injection.keeps_writing() && !spared.any(|line| line.back < ends) {
        report
            .violations
            .push("no healthy node acknowledged a write during the fault".into());
    }
    for node in injection.silent() {
        let taken = next.iter().find(|l| l.node == node && l.back < ends);
        report.violations.extend(
            taken.map(|line| format!("node {node}, without a quorum, acknowledged {}", line.path)),
        );
    }
    issued(cluster, injection, &issuance, (fault, ends), &mut report);
    while let Ok(why) = wrongs.try_recv() {
        report.violations.push(why);
    }
    if report.healed_after.is_some() {
        settle(cluster, &world, &journal, &mut report).await;
        let cleared = conditions::cleared(cluster, expected).await;
        report
            .violations
            .extend(cleared.err().map(|e| format!("{e:#}")));
        match bench.workloads.clean().await {
            Ok(last) => report.events.push(format!(
                "status is clean after {:.1?}{last}",
                healed.elapsed()
            )),
            Err(error) => report.violations.push(format!("{error:#}")),
        }
    }
    bench.workloads.report(&mut report);
    judge(cluster, bench, &world, &mut report)?;
    Ok(report)
}

/// The long periods in which no node acknowledged a write, each with a second for all nodes to notice
/// the new leader. An overloaded machine causes them even without a fault.
fn long_elections(journal: &Journal, from: Instant) -> Vec<Range<Instant>> {
    journal
        .acknowledged(from)
        .windows(2)
        .filter(|pair| pair[1].back > pair[0].back + LONG_ELECTION)
        .map(|pair| pair[0].back..pair[1].back + Duration::from_secs(1))
        .collect()
}

/// Starts every client of a round.
async fn start(
    world: &World,
    journal: &Journal,
    issuance: &Issuance,
    bench: &Bench<'_>,
    stalled: Option<usize>,
    wrong: tokio::sync::mpsc::Sender<String>,
    random: &mut Random,
) -> anyhow::Result<Vec<JoinHandle<()>>> {
    let seed = random.below(usize::MAX) as u64;
    let mut purpose = 0;
    let mut next = || {
        purpose += 1;
        Random::new(seed, purpose)
    };
    let knowledge = authorities::Knowledge::default();
    authorities::begin(world, &knowledge).await?;
    let mut clients = bench.workloads.change_entries(world, &mut next());
    for number in 0..ENTRIES {
        for _ in 0..CLIENTS_OF_AN_ENTRY {
            let id = entries::object(world.round, number);
            clients.push(tokio::spawn(entries::client(world.clone(), id, next())));
        }
    }
    clients.push(tokio::spawn(tokens::client(world.clone(), next())));
    for _ in 0..2 {
        clients.push(tokio::spawn(agents::client(
            world.clone(),
            next(),
            wrong.clone(),
        )));
    }
    for rival in [false, true] {
        let operator = authorities::operator(world.clone(), knowledge.clone(), rival, next());
        clients.push(tokio::spawn(operator));
        let reader = authorities::reader(world.clone(), knowledge.clone(), next());
        clients.push(tokio::spawn(reader));
    }
    for place in world.places.iter() {
        let (world, place) = (world.clone(), place.clone());
        clients.push(tokio::spawn(journal::writer(
            world.clone(),
            place.clone(),
            journal.clone(),
        )));
        let workload = bench.workload.for_node(stalled == Some(place.index));
        let issuer = issuers::client(world, place, workload, issuance.clone());
        clients.push(tokio::spawn(issuer));
    }
    Ok(clients)
}

/// Waits until every node is ready, and has acknowledged a write and signed an SVID that were
/// requested after `healed`. The inner error says what is missing. A process that exited is
/// restarted, as systemd would do.
async fn ready(
    cluster: &mut Cluster,
    injection: &dyn Injection,
    journal: &Journal,
    issuance: &Issuance,
    healed: Instant,
    report: &mut Report,
) -> anyhow::Result<Result<(), String>> {
    loop {
        for index in 0..cluster.nodes.len() {
            let node = &mut cluster.nodes[index];
            if node.has_ended()? {
                let (signal, code) = node.ended().await?;
                let ended = format!("node {index} ended by itself with {signal:?} {code:?}");
                if injection.may_end(index) {
                    report.events.push(ended);
                } else {
                    report.violations.push(ended);
                }
                cluster.start_node(index).await?;
            }
        }
        let written = journal.acknowledged(healed);
        let signed = issuance.tally().svids;
        let mut missing = None;
        for node in &cluster.nodes {
            let index = node.index;
            missing = match node.status().await {
                Err(error) => Some(format!("{error:#}")),
                Ok(status) if !status.ready => Some(format!("node {index} is not ready")),
                Ok(_) if !written.iter().any(|line| line.node == index) => {
                    Some(format!("node {index} acknowledges no write"))
                }
                Ok(_) if !signed.iter().any(|d| d.node == index && d.asked >= healed) => {
                    Some(format!("node {index} is ready but does not sign"))
                }
                Ok(_) => continue,
            };
            break;
        }
        match missing {
            None => return Ok(Ok(())),
            Some(why) if healed.elapsed() >= HEAL_LIMIT => return Ok(Err(why)),
            Some(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

/// Checks issuance: no failures with a quorum, and signing until the limit without one.
fn issued(
    cluster: &Cluster,
    injection: &dyn Injection,
    issuance: &Issuance,
    (fault, ends): (Instant, Instant),
    report: &mut Report,
) {
    let tally = issuance.tally();
    for place in 0..cluster.nodes.len() {
        let mine: Vec<&String> = tally
            .failures
            .iter()
            .filter(|(node, _)| *node == place)
            .map(|(_, why)| why)
            .collect();
        if let Some(first) = mine.first() {
            report.violations.push(format!(
                "node {place}, in touch with a quorum, did not sign {} SVIDs, first error: {first}",
                mine.len()
            ));
        }
    }
    report.svids = tally.svids.len();
    report.events.push(format!(
        "SVIDs {}, failed requests {}",
        tally.svids.len(),
        tally.refusals.len()
    ));
    for node in injection.mute() {
        let last = signed_until(&tally.svids, node, fault, ends);
        if last > MUTE_AFTER {
            report.violations.push(format!(
                "node {node}, whose clock is far off, signed {last:.2?} after the fault; the limit is {MUTE_AFTER:?}"
            ));
        }
        let late = |at: &Instant| *at > fault + MUTE_AFTER && *at < ends;
        if !tally.refusals.iter().any(|(n, at)| *n == node && late(at)) {
            report.no_coverage = Some(format!("node {node} was not asked while its clock was off"));
        }
    }
    let Some(limit) = cluster.shape.stale_limit_s.map(Duration::from_secs) else {
        return;
    };
    if ends - fault <= limit {
        return;
    }
    for node in injection.without_quorum() {
        let last = signed_until(&tally.svids, node, fault, ends);
        let refused = tally
            .refusals
            .iter()
            .any(|(n, at)| *n == node && *at > fault + limit && *at < ends);
        report
            .events
            .push(format!("node {node} signed for {last:.2?} of {limit:?}"));
        if last > limit {
            report.violations.push(format!(
                "node {node} signed {last:.2?} after it was cut off; the limit is {limit:?}"
            ));
        }
        if last.is_zero() {
            report.violations.push(format!(
                "node {node} stopped signing before its limit of {limit:?}"
            ));
        }
        if !refused {
            report.no_coverage = Some(format!("node {node} was not asked after its limit"));
        }
    }
}

/// How long after the fault a node certainly signed: until the last request whose answer arrived
/// before the fault ended. A request that waited until the quorum returned was signed correctly,
/// however early it was sent.
fn signed_until(svids: &[Signed], node: usize, fault: Instant, ends: Instant) -> Duration {
    svids
        .iter()
        .filter(|d| d.node == node && d.answered < ends)
        .map(|d| d.asked.saturating_duration_since(fault))
        .max()
        .unwrap_or_default()
}

/// Checks that must hold after the recovery.
async fn settle(cluster: &Cluster, world: &World, journal: &Journal, report: &mut Report) {
    if let Err(error) = cluster.converged(CONVERGE_LIMIT).await {
        report.violations.push(format!("{error:#}"));
    }
    let wrong = journal::contradictions(world, journal).await;
    report.violations.extend(wrong);
    let audited = super::audit::check(cluster, world, journal).await;
    report
        .violations
        .extend(audited.err().map(|e| format!("{e:#}")));
    report.written = journal.acknowledged(world.began).len();
    for number in 0..ENTRIES {
        let id = entries::object(world.round, number);
        if let Err(why) = entries::read_everywhere(world, &id).await {
            report.violations.push(format!("{id}: {why}"));
        }
    }
    for node in &cluster.nodes {
        let panic = node
            .panics()
            .map(|line| format!("node {}: {line}", node.index));
        report.violations.extend(panic);
    }
}

/// Checks the histories.
fn judge(
    cluster: &Cluster,
    bench: &Bench<'_>,
    world: &World,
    report: &mut Report,
) -> anyhow::Result<()> {
    report.answered = world.history.answered();
    if report.answered < ANSWERED_MIN && report.no_coverage.is_none() {
        report.no_coverage = Some(format!("only {} answered calls", report.answered));
    }
    let file = cluster.dir().join(format!("history-{}.jsonl", world.round));
    let began = Instant::now();
    let verdicts = world.history.judge(bench.checker, &file)?;
    report.checker = began.elapsed();
    report.unjudged.1 = verdicts.len();
    for verdict in verdicts {
        match verdict.verdict.as_str() {
            "legal" => {}
            "illegal" => report.violations.push(format!(
                "the history of {} is not linearizable ({} operations, see {}):\n  {}",
                verdict.object,
                verdict.operations,
                file.display(),
                excerpt(&verdict.history)
            )),
            _ => report.unjudged.0 += 1,
        }
    }
    Ok(())
}

/// The first and last lines of a long history.
fn excerpt(history: &[String]) -> String {
    const LINES: usize = 30;
    if history.len() <= 2 * LINES {
        return history.join("\n  ");
    }
    let (first, last) = (&history[..LINES], &history[history.len() - LINES..]);
    format!("{}\n  ...\n  {}", first.join("\n  "), last.join("\n  "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signed_until_request_and_answer_during_fault_count() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let signed = |node, asked, answered| Signed {
            node,
            asked: at(asked),
            answered: at(answered),
        };
        let (fault, ends) = (at(1_000), at(9_000));
        let until = |svids: &[Signed]| signed_until(svids, 0, fault, ends);
        let before = signed(0, 900, 950);
        assert_eq!(until(&[before]), Duration::ZERO);
        let early = signed(0, 4_000, 4_010);
        let other = signed(1, 6_000, 6_010);
        assert_eq!(until(&[before, early, other]), Duration::from_millis(3_000));
        // It waited until the quorum returned.
        let waited = signed(0, 8_600, 9_400);
        assert_eq!(until(&[early, waited]), Duration::from_millis(3_000));
        let late = signed(0, 8_600, 8_610);
        assert_eq!(until(&[early, waited, late]), Duration::from_millis(7_600));
    }
}
