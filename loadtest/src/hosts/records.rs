//! Passes the results of the hosts' operations to the measurement, while there is one.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use chancery_base::environment::Stopwatch;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tonic::Status;

use crate::measure::{Recorder, Sample};
use crate::scenario::{HOST_OPERATIONS, Operation};

/// Where the hosts of one cluster record their operations.
pub struct Measurement {
    /// Takes the results of all clusters.
    pub recorder: Arc<Recorder>,
    /// Time since the start of the run.
    pub clock: Arc<Stopwatch>,
    /// Nodes of the clusters before this one.
    pub first_node: usize,
    /// Agents of the clusters before this one.
    pub first_agent: usize,
}

#[derive(Default)]
pub(super) struct Records {
    measurement: ArcSwapOption<Measurement>,
    /// Operations that are to be recorded.
    under_way: TaskTracker,
}

impl Records {
    pub(super) async fn record(&self, measurement: Measurement, end: Duration) {
        let left = end.saturating_sub(measurement.clock.elapsed());
        self.measurement.store(Some(Arc::new(measurement)));
        tokio::time::sleep(left).await;
        self.measurement.store(None);
        // Otherwise the calls to a server that hangs would be missing from the results.
        self.under_way.close();
        self.under_way.wait().await;
    }

    /// Performs an operation that was `due` by now. `node` returns the index of the host's node.
    pub(super) async fn perform<T>(
        &self,
        agent: usize,
        operation: Operation,
        due: Instant,
        call: impl Future<Output = Result<T, Status>>,
        node: impl FnOnce() -> usize,
    ) -> Result<T, Status> {
        let measurement = self.measurement.load_full();
        let under_way = measurement.map(|of| (of.clock.elapsed(), of, self.under_way.token()));
        let late = due.elapsed();
        let result = call.await;
        let stream = HOST_OPERATIONS.iter().position(|of| *of == operation);
        if let (Some((began, measurement, _token)), Some(stream)) = (under_way, stream) {
            let sample = Sample {
                stream,
                node: measurement.first_node + node(),
                agent: measurement.first_agent + agent,
                due: began.saturating_sub(late),
                began,
                ended: measurement.clock.elapsed(),
            };
            measurement
                .recorder
                .record(sample, result.as_ref().map(drop));
        }
        result
    }
}
