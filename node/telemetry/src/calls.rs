//! Metrics of the calls of a port.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics::{Counter, Histogram, counter, histogram};
use tonic::Code;

use super::activity::Counted;
use super::{code_name, names, spire};

/// Records finished calls. The meters of successful calls are looked up only once for each method,
/// because the lookup took a noticeable part of the time of a call.
#[derive(Clone)]
pub struct Calls {
    succeeded: Arc<BTreeMap<&'static str, OnceLock<Meters>>>,
}

/// Meters of one method and code.
struct Meters {
    count: Counter,
    seconds: Histogram,
    spire: Option<spire::Timed>,
    activity: Option<Counted>,
}

impl Meters {
    fn of(method: &'static str, code: Code) -> Self {
        let activity = Counted::of(method).filter(|_| code == Code::Ok);
        let code = code_name(code);
        Self {
            activity,
            count: counter!(names::RPCS, "method" => method, "code" => code),
            seconds: histogram!(names::RPC_SECONDS, "method" => method, "code" => code),
            spire: spire::requests(method, code),
        }
    }

    fn record(&self, elapsed: Duration) {
        self.count.increment(1);
        self.seconds.record(elapsed);
        if let Some(activity) = self.activity {
            activity.record(elapsed);
        }
        if let Some(same) = &self.spire {
            same.record(elapsed);
        }
    }
}

impl Default for Calls {
    fn default() -> Self {
        let methods = chancery_api::METHODS.iter().copied();
        Self {
            succeeded: Arc::new(methods.map(|method| (method, OnceLock::new())).collect()),
        }
    }
}

impl Calls {
    /// Records a finished call of `method` (a path of the authorization table, or `unknown`).
    pub fn ended(&self, method: &'static str, code: Code, elapsed: Duration) {
        match self.succeeded.get(method) {
            Some(meters) if code == Code::Ok => {
                meters
                    .get_or_init(|| Meters::of(method, code))
                    .record(elapsed);
            }
            _ => Meters::of(method, code).record(elapsed),
        }
    }
}
