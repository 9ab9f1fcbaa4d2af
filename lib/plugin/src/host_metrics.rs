//! The host service `Metrics`: a plugin's metrics appear beside those of the server or agent, with
//! the names that they have in SPIRE.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use chancery_base::environment;
use metrics::{Label, counter, gauge, histogram};
use tonic::{Request, Response, Status};

use crate::Program;
use crate::sdk::metrics as api;

/// Series of one plugin; they stay until the program ends.
const SERIES_MAX: usize = 1_000;
/// Size of the name and all labels of a series.
const SERIES_BYTES_MAX: usize = 1 << 10;

pub(crate) struct HostMetrics {
    program: Program,
    plugin: String,
    series: Mutex<HashSet<(String, Vec<Label>)>>,
}

type Done = Result<Response<()>, Status>;

impl HostMetrics {
    pub(crate) fn new(program: Program, plugin: &str) -> Self {
        Self {
            program,
            plugin: plugin.to_owned(),
            series: Mutex::default(),
        }
    }

    /// Calls `record` with the name and labels of a series, unless there are too many.
    fn record(
        &self,
        key: &[String],
        labels: &[api::Label],
        record: impl FnOnce(String, Vec<Label>),
    ) -> Done {
        let plain = |text: &str| text.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let name = format!("spire_{}_{}", self.program.name(), plain(&key.join("_")));
        let sizes = labels
            .iter()
            .map(|label| label.name.len() + label.value.len() + 1);
        if name.len() + sizes.sum::<usize>() > SERIES_BYTES_MAX {
            return Err(Status::invalid_argument(
                "the metric's key and labels are too long",
            ));
        }
        let own = [("plugin_name", self.plugin.as_str())];
        let labels = labels.iter().map(|l| (l.name.as_str(), l.value.as_str()));
        let labels = labels.filter(|(name, _)| !name.is_empty()).chain(own);
        let labels: Vec<_> = labels
            .map(|(name, value)| Label::new(plain(name), plain(value)))
            .collect();
        let mut series = self.series.lock().unwrap_or_else(PoisonError::into_inner);
        let new = (name.clone(), labels.clone());
        if series.len() >= SERIES_MAX && !series.contains(&new) {
            return Err(Status::resource_exhausted(format!(
                "a plugin has at most {SERIES_MAX} series"
            )));
        }
        series.insert(new);
        record(name, labels);
        Ok(Response::new(()))
    }
}

#[tonic::async_trait]
impl api::metrics_server::Metrics for HostMetrics {
    async fn set_gauge(&self, request: Request<api::SetGaugeRequest>) -> Done {
        let api::SetGaugeRequest { key, val, labels } = request.into_inner();
        self.record(&key, &labels, |name, labels| gauge!(name, labels).set(val))
    }

    /// Prometheus has no such metrics; SPIRE drops them there too.
    async fn emit_key(&self, _: Request<api::EmitKeyRequest>) -> Done {
        Ok(Response::new(()))
    }

    async fn incr_counter(&self, request: Request<api::IncrCounterRequest>) -> Done {
        let api::IncrCounterRequest { key, val, labels } = request.into_inner();
        self.record(&key, &labels, |name, labels| {
            counter!(name, labels).increment(val.round() as u64)
        })
    }

    async fn add_sample(&self, request: Request<api::AddSampleRequest>) -> Done {
        let api::AddSampleRequest { key, val, labels } = request.into_inner();
        self.record(&key, &labels, |name, labels| {
            histogram!(name, labels).record(val)
        })
    }

    async fn measure_since(&self, request: Request<api::MeasureSinceRequest>) -> Done {
        let api::MeasureSinceRequest { key, time, labels } = request.into_inner();
        let milliseconds = environment::now_unix_us().saturating_sub(time / 1_000) as f64 / 1e3;
        self.record(&key, &labels, |name, labels| {
            histogram!(name, labels).record(milliseconds)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_beyond_the_limit_accepts_only_known_series() {
        let metrics = HostMetrics::new(Program::Agent, "p");
        let record = |n: usize| {
            let expected = format!("spire_agent_a_b_{n}");
            let key = ["a b".into(), n.to_string()];
            metrics
                .record(&key, &[], |name, _| assert_eq!(name, expected))
                .is_ok()
        };
        assert!((0..SERIES_MAX).all(record));
        assert!(!record(SERIES_MAX) && record(0));
    }
}
