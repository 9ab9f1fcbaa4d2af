//! Creates the fleets for one or more measurements, and always removes them.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::lock;
use chancery_base::process::raise_open_files;
use chancery_base::stop_signals::StopSignals;
use futures::future::{join_all, try_join_all};
use tokio_util::sync::CancellationToken;

use super::args::ScenarioArgs;
use super::progress::Progress;
use super::servers::{Found, ServerArgs};
use super::{FAILURE, Failure};
use crate::audit::{AuditRisk, check_room};
use crate::connections::{check_ports, kept_open};
use crate::event::Event;
use crate::fault::Fault;
use crate::fleet::{Cleanup, Fleet};
use crate::members;
use crate::merge::{Histograms, Instance};
use crate::report::{Limit, Machine, Report, Servers, Source};
use crate::run::measure;
use crate::scenario::{Operation, Scenario};
use crate::subject::Subject;
use crate::target::Target;
use crate::verdict::Problem;

/// During the set-up, the servers are asked at this interval whether it has met a limit.
const LIMITS_INTERVAL: Duration = Duration::from_secs(5);
/// Counts as the operations of such an interval, so that one or two delayed calls of other clients
/// cause no warning.
const LIMITS_OPERATIONS: u64 = 200;

pub(super) struct Session {
    pub(super) found: Found,
    /// Name of the scenario.
    pub(super) name: String,
    /// The operation whose rate was requested on the command line.
    pub(super) rate_given_for: Option<Operation>,
    /// Which instance this is, if the run has instances.
    pub(super) instance: Option<Instance>,
    /// Cancelled by Ctrl-C and other signals.
    pub(super) stop: CancellationToken,
    may_displace_audit_events: bool,
    may_displace_hosts: bool,
    is_for_development: bool,
    /// The limits that the servers met during the set-up.
    limits_met: Mutex<Vec<String>>,
}

impl Session {
    /// Connects to the servers. Nothing is created on them yet.
    pub(super) async fn new(
        servers: &ServerArgs,
        args: &ScenarioArgs,
        scenario: &Scenario,
    ) -> Result<Self, Failure> {
        Ok(Self {
            found: servers.find(scenario).await?,
            name: args.name.clone(),
            rate_given_for: None,
            instance: None,
            stop: CancellationToken::new(),
            may_displace_audit_events: args.displace_audit_events,
            may_displace_hosts: args.displace_hosts,
            is_for_development: servers.are_for_development(),
            limits_met: Mutex::default(),
        })
    }

    /// Fails if this process cannot open the connections of a run. Also fails if they may fill a
    /// server's port, unless the user has allowed that.
    pub(super) async fn check_connections(&self, scenario: &Scenario) -> Result<(), Failure> {
        let targets = self.found.targets();
        let needed = kept_open(scenario).saturating_mul(targets.len() as u64);
        let files = raise_open_files();
        if needed >= files {
            let text = format!(
                "this run needs {needed} connections, but this process may open only {files} files; \
                 raise its hard limit (`ulimit -Hn`), or divide the agents among several --instances"
            );
            return Err(Failure::new(FAILURE, text));
        }
        // Developers fill the ports of their local clusters on purpose.
        if self.may_displace_hosts || self.is_for_development {
            return Ok(());
        }
        let instances = self.instance.map_or(1, |instance| instance.count);
        for target in targets {
            if let Err(full) = check_ports(target, scenario, instances).await {
                let mut text = format!("{full}. To run it anyway, add --displace-hosts");
                if targets.len() > 1 {
                    text = format!("{}: {text}", target.nodes[0].name);
                }
                return Err(Failure::new(FAILURE, text));
            }
        }
        Ok(())
    }

    /// Fails if a run may make the servers delete audit events, unless the user has allowed that.
    pub(super) async fn check_audit_room(&self, scenario: &Scenario) -> Result<(), Failure> {
        if self.may_displace_audit_events {
            return Ok(());
        }
        let refusal =
            |risk: &AuditRisk| format!("{risk}. To run it anyway, add --displace-audit-events");
        if scenario.audiences == 0 && scenario.operations().contains(&Operation::FetchJwt) {
            return Err(Failure::new(FAILURE, refusal(&AuditRisk::BehindAgent)));
        }
        let instances = self.instance.map_or(1, |instance| instance.count);
        let targets = self.found.targets();
        for target in targets {
            let risk = match check_room(target, scenario, instances).await {
                Ok(()) => continue,
                // Developers compare with older releases, on clusters that exist only for that.
                Err(AuditRisk::NotReported) if self.is_for_development => continue,
                Err(risk) => risk,
            };
            let mut text = refusal(&risk);
            if targets.len() > 1 {
                text = format!("{}: {text}", target.nodes[0].name);
            }
            return Err(match risk {
                AuditRisk::Unreadable(status) => failure(&Fault::of(&status), &text),
                _ => Failure::new(FAILURE, text),
            });
        }
        Ok(())
    }

    /// Runs `work` with a new fleet in each cluster, and then removes the fleets from the servers.
    /// Also returns what could not be removed.
    pub(super) async fn with_subject<T>(
        &self,
        scenario: &Scenario,
        progress: &Progress,
        work: impl AsyncFnOnce(&Subject) -> Result<T, Failure>,
    ) -> Result<(T, Vec<String>), Failure> {
        let mut signals = StopSignals::register()?;
        let stop = self.stop.clone();
        tokio::spawn(async move {
            signals.received().await;
            stop.cancel();
        });
        let targets = self.found.targets();
        let cleanups: Vec<Arc<Cleanup>> = targets.iter().map(|_| Arc::default()).collect();
        let clusters = || targets.iter().zip(&cleanups);
        let done = async {
            if let Found::Agent { socket, version } = &self.found {
                let (socket, version) = (socket.clone(), version.clone());
                return work(&Subject::Agent { socket, version }).await;
            }
            let tell = |what, done, of| progress.step(what, done, of);
            let fleets = clusters().map(async |(target, cleanup)| {
                let set_up = Fleet::set_up(target, scenario, cleanup, &tell);
                let (fleet, members) = tokio::select! {
                    measured = members::measure(0, target, set_up) => measured,
                    never = warn_of_limit(target, progress) => match never {},
                };
                let limits = Limit::settings(&members, scenario.agents as u64).into_iter();
                let limits = limits.map(|limit| format!("in the set-up: {}", limit.text()));
                lock(&self.limits_met).extend(limits);
                fleet.map(Arc::new).map_err(|error| match targets.len() {
                    1 => failure(&error.fault, &error),
                    _ => failure(&error.fault, &format!("{}: {error}", target.nodes[0].name)),
                })
            });
            match self.stop.run_until_cancelled(try_join_all(fleets)).await {
                Some(fleets) => work(&Subject::Fleets(fleets?)).await,
                None => Err(Failure::new(FAILURE, "stopped")),
            }
        }
        .await;
        progress.step("measurements removed from the servers", 0, 1);
        let removed = clusters().map(|(target, cleanup)| cleanup.remove_all(target));
        let left = join_all(removed).await.into_iter().filter_map(Result::err);
        match done {
            Ok(done) => Ok((done, left.collect())),
            Err(mut failure) => {
                let limits = lock(&self.limits_met);
                failure
                    .text
                    .extend(limits.iter().map(|limit| format!("; limited {limit}")));
                failure.text.extend(left.map(|left| format!("; {left}")));
                Err(failure)
            }
        }
    }

    /// Runs a measurement from `start_at` (Unix seconds) or at once, and creates its report. An
    /// instance also returns its histograms.
    pub(super) async fn measure(
        &self,
        subject: &Subject,
        scenario: &Scenario,
        events: &[Event],
        start_at: Option<i64>,
        progress: &Progress,
    ) -> Result<(Report, Option<Histograms>), Failure> {
        let length = match scenario.is_wave() {
            true => scenario.timeout,
            false => scenario.warmup + scenario.duration,
        };
        let on_progress = &mut progress.follow(length);
        if start_at.is_some() {
            progress.say("waiting for the start time");
        }
        let outcome = measure(subject, scenario, events, start_at, &self.stop, on_progress).await;
        let (outcome, members) = outcome.map_err(|status| {
            let fault = Fault::of(&status);
            failure(
                &fault,
                &format!(
                    "preparing the measurement: {} ({})",
                    fault.message, fault.code
                ),
            )
        })?;
        let is_stopped = self.stop.is_cancelled();
        let mut scenario = scenario.clone();
        if is_stopped && !scenario.ends_when_done() {
            let measured = outcome.took.saturating_sub(scenario.warmup);
            if measured.is_zero() {
                return Err(Failure::new(FAILURE, "stopped during the warm-up"));
            }
            scenario.duration = scenario.duration.min(measured);
        }
        let source = Source {
            name: &self.name,
            scenario: &scenario,
            is_rate_given: self.rate_given_for == Some(scenario.operation),
            servers: Servers {
                members,
                limits_met: lock(&self.limits_met).clone(),
                ..subject.servers()
            },
            machine: Machine::own(),
            outcome: &outcome,
        };
        let mut report = Report::new(&source);
        if is_stopped {
            let text = format!("stopped after {:.1} s", report.measured_s);
            report.verdict.problems.insert(0, (Problem::Stopped, text));
            return Ok((report, None));
        }
        let histograms = self
            .instance
            .map(|instance| Histograms::new(instance, &source));
        Ok((report, histograms))
    }
}

/// Names the first limit that the set-up meets. The report comes too late for that: at the default
/// rate limit, 10,000 agents need about an hour to attest.
async fn warn_of_limit(target: &Target, progress: &Progress) -> Infallible {
    loop {
        let ((), members) = members::measure(0, target, tokio::time::sleep(LIMITS_INTERVAL)).await;
        if let Some(limit) = Limit::settings(&members, LIMITS_OPERATIONS).first() {
            progress.warn(&format!("the set-up is slowed by {}", limit.text()));
            break;
        }
    }
    std::future::pending().await
}

pub(super) fn failure(fault: &Fault, text: &dyn std::fmt::Display) -> Failure {
    let problem = Problem::of(fault.kind);
    Failure::new(problem.map_or(FAILURE, Problem::exit_code), text)
}
