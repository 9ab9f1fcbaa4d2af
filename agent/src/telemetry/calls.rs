//! Metrics of the calls that the agent serves.

use chancery_base::environment::Stopwatch;
use http::HeaderMap;
use metrics::{counter, gauge, histogram};
use tonic::Code;

use super::{code_name, names, spire};

/// A service with metrics.
struct Api {
    /// The beginning of its methods' paths.
    path: &'static str,
    /// The label `api`, and the beginning of SPIRE's metrics of connections.
    name: &'static str,
    /// Its part of SPIRE's metrics of calls, if SPIRE has the service.
    spire_name: Option<&'static str>,
}

#[rustfmt::skip]
const APIS: [Api; 10] = [
    Api { path: "/SpiffeWorkloadAPI/", name: "workload_api", spire_name: Some("workload_api") },
    Api { path: "/envoy.service.secret.v3.SecretDiscoveryService/", name: "sds_api", spire_name: Some("sds_v3") },
    Api { path: "/spire.api.agent.delegatedidentity.v1.DelegatedIdentity/", name: "delegated_identity_api", spire_name: Some("delegated_identity") },
    Api { path: "/spire.agent.debug.v1.Debug/", name: "debug_api", spire_name: Some("debug") },
    Api { path: "/spire.api.agent.logger.v1.Logger/", name: "logger_api", spire_name: Some("logger") },
    Api { path: "/spiffe.broker.API/", name: "broker_api", spire_name: Some("spiffe_broker_api") },
    Api { path: "/grpc.health.v1.Health/", name: "health_api", spire_name: Some("health") },
    Api { path: "/chancery.workload.v1.Locks/", name: "locks_api", spire_name: None },
    Api { path: "/chancery.workload.v1.ProofTokens/", name: "proof_tokens_api", spire_name: None },
    Api { path: "/chancery.workload.v1.Revocations/", name: "revocations_api", spire_name: None },
];

/// A call, from its request to the end of its response. It is counted when this value is dropped.
pub(crate) struct Call {
    /// `None` for unknown methods: callers must not be able to create metrics.
    method: Option<(&'static Api, &'static str)>,
    began: Stopwatch,
    code: Code,
}

impl Call {
    pub(crate) fn begin(path: &str) -> Self {
        let known = chancery_api::METHODS.binary_search(&path).ok();
        let api = APIS.iter().find(|api| path.starts_with(api.path));
        let method = api.zip(known.map(|at| chancery_api::METHODS[at]));
        let method = method.filter(|_| super::is_enabled());
        if let Some((api, _)) = method {
            gauge!(names::RPC_OPEN, "api" => api.name).increment(1);
            if api.spire_name.is_some() {
                spire::call_opened(api.name);
            }
        }
        Self {
            method,
            began: Stopwatch::start(),
            code: Code::Cancelled,
        }
    }

    /// Records the headers of the response.
    pub(crate) fn responded(&mut self, headers: &HeaderMap) {
        self.code = Code::Ok;
        self.read_status(headers);
        if let Some((_, method)) = self.method {
            histogram!(names::RPC_SECONDS, "method" => method).record(self.began.elapsed());
        }
    }

    /// Records the status in headers or trailers.
    pub(crate) fn read_status(&mut self, headers: &HeaderMap) {
        if let Some(code) = headers.get("grpc-status") {
            self.code = Code::from_bytes(code.as_bytes());
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let Some((api, method)) = self.method else {
            return;
        };
        gauge!(names::RPC_OPEN, "api" => api.name).decrement(1);
        counter!(names::RPC, "method" => method, "code" => code_name(self.code)).increment(1);
        let Some(spire_name) = api.spire_name else {
            return;
        };
        spire::call_closed(api.name);
        let method = spire::method_key(&method[api.path.len()..]);
        let key = format!("rpc_{spire_name}_{method}");
        spire::timed(&key, None, self.code, self.began.elapsed());
    }
}
