//! Creates a fleet for one or more measurements, and always removes it.

use std::sync::Arc;

use chancery_base::environment;
use tokio::signal::unix::{SignalKind, signal};

use super::args::ServerArgs;
use super::progress::Progress;
use super::{FAILURE, Failure};
use crate::event::Event;
use crate::fault::Fault;
use crate::fleet::{Cleanup, Fleet};
use crate::report::{Report, Source};
use crate::run::measure;
use crate::scenario::{Operation, Scenario};
use crate::target::Target;
use crate::verdict::Problem;

pub(super) struct Session {
    target: Arc<Target>,
    /// Name of the scenario.
    name: String,
    /// The operation whose rate was requested on the command line.
    rate_given_for: Option<Operation>,
}

impl Session {
    pub(super) async fn open(
        servers: &ServerArgs,
        name: &str,
        rate_given_for: Option<Operation>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            target: Target::find(&servers.named()?).await?,
            name: name.to_owned(),
            rate_given_for,
        })
    }

    /// Runs `work` with a new fleet, and then removes the fleet from the servers. Also returns what
    /// could not be removed.
    pub(super) async fn with_fleet<T>(
        &self,
        scenario: &Scenario,
        progress: &Progress,
        work: impl AsyncFnOnce(&Arc<Fleet>) -> Result<T, Failure>,
    ) -> Result<(T, Option<String>), Failure> {
        let cleanup = Arc::new(Cleanup::default());
        let done = async {
            let tell = |what, done, of| progress.step(what, done, of);
            let fleet = Fleet::set_up(&self.target, scenario, &cleanup, &tell).await;
            let fleet = fleet.map_err(|error| failure(&error.fault, &error))?;
            work(&Arc::new(fleet)).await
        };
        let done = tokio::select! {
            done = done => done,
            () = stopped() => Err(Failure::new(FAILURE, "stopped")),
        };
        progress.step("measurements removed from the servers", 0, 1);
        let left = cleanup.remove_all(&self.target).await.err();
        match done {
            Ok(done) => Ok((done, left)),
            Err(mut failure) => {
                failure.text.extend(left.map(|left| format!("; {left}")));
                Err(failure)
            }
        }
    }

    /// Runs a measurement and creates its report.
    pub(super) async fn measure(
        &self,
        fleet: &Arc<Fleet>,
        scenario: &Scenario,
        events: &[Event],
        progress: &Progress,
    ) -> Result<Report, Failure> {
        let began_at = environment::now();
        let length = match scenario.is_wave() {
            true => scenario.timeout,
            false => scenario.warmup + scenario.duration,
        };
        let outcome = measure(fleet, scenario, events, &mut progress.follow(length)).await;
        let outcome = outcome.map_err(|status| {
            let fault = Fault::of(&status);
            failure(
                &fault,
                &format!(
                    "preparing the measurement: {} ({})",
                    fault.message, fault.code
                ),
            )
        })?;
        Ok(Report::new(&Source {
            name: &self.name,
            scenario,
            is_rate_given: self.rate_given_for == Some(scenario.operation),
            target: &self.target,
            outcome: &outcome,
            began_at,
        }))
    }
}

/// Waits for Ctrl-C or SIGTERM, so that the fleet is still removed.
async fn stopped() {
    let Ok(mut terminate) = signal(SignalKind::terminate()) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}

fn failure(fault: &Fault, text: &dyn std::fmt::Display) -> Failure {
    let problem = Problem::of(fault.kind);
    Failure::new(problem.map_or(FAILURE, Problem::exit_code), text)
}
