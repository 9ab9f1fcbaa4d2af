//! Hosts that behave like `chancery-agent`, with its client and its schedule.
//!
//! Promises: a host works from its start until it is dropped, whether or not a measurement runs. Its
//! first renewals, and its first measurement of the servers' distances, are at random points of their
//! periods, as in a fleet that has run for days.

mod host;
mod records;

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::fleet::{Fleet, ReportProgress};
use crate::scenario::Scenario;
use host::{Host, Shared};
pub use records::Measurement;

/// Most hosts that start at the same time. More would wait so long that they call a second server.
const STARTS_MAX: usize = 16;

/// The running hosts of one cluster.
pub struct Hosts {
    shared: Arc<Shared>,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

impl Hosts {
    /// Starts a host for each agent of `fleet`. Returns when all watch their entries and have their
    /// SVIDs.
    ///
    /// # Errors
    /// The servers refused a host, or did not serve it within a minute.
    pub async fn start(
        fleet: &Fleet,
        scenario: &Scenario,
        report_progress: ReportProgress<'_>,
    ) -> Result<Self, Status> {
        let shared = Arc::new(Shared::new(Arc::clone(&fleet.target), scenario)?);
        let count = fleet.agents.len();
        let starts = stream::iter(0..count).map(|number| {
            let source = fleet.names.source(number);
            Host::start(Arc::clone(&shared), number, &fleet.agents[number], source)
        });
        let started = starts.buffer_unordered(STARTS_MAX.min(scenario.in_flight));
        let started = started.enumerate().map(|(at, task)| {
            report_progress("hosts have their SVIDs", at + 1, count);
            task
        });
        let tasks = started.try_collect().await?;
        Ok(Self {
            shared,
            _tasks: tasks,
        })
    }

    /// Records the operations that are due from now until `end` by the measurement's clock, and
    /// waits for them.
    pub async fn record(&self, measurement: Measurement, end: Duration) {
        self.shared.records.record(measurement, end).await;
    }
}
