//! Answers the calls on a refused connection with the cause. A closed connection cannot carry one.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use chancery_base::environment::fraction;
use chancery_base::lock;
use chancery_identity::id::SpiffeId;
use http::header::USER_AGENT;
use http::{Request, Response};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tower::Service;

use crate::capacity::LimitedBy;
use crate::usage::Exceeded;
use crate::{Caller, Limits, pushback};

/// Metadata of the error: the configuration key of the limit.
const LIMIT_METADATA: &str = "chancery-connection-limit";
/// Shortest pause before the client tries this node again. The longest is three times as long.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// How long one of SPIRE's agents does not receive the cause again.
const INFORMED_FOR: Duration = Duration::from_secs(300);
/// Most agents that are remembered.
const INFORMED_MAX: usize = 200_000;

/// The service of a refused connection.
#[derive(Clone)]
pub(crate) struct RefusedCalls {
    limit: Exceeded,
    message: Arc<str>,
    informed: InformedAgents,
}

/// SPIRE's agents that have received the cause lately. Cheap to clone.
///
/// That agent calls all nodes to which it has a connection in turn, and does not repeat a failed
/// call at another one. So its further connections are closed before it can use them.
#[derive(Clone, Default)]
pub(crate) struct InformedAgents(Arc<Mutex<BTreeMap<SpiffeId, Instant>>>);

impl InformedAgents {
    pub(crate) fn contains(&self, agent: &SpiffeId) -> bool {
        lock(&self.0)
            .get(agent)
            .is_some_and(|at| at.elapsed() < INFORMED_FOR)
    }

    fn insert(&self, agent: &SpiffeId) {
        let mut agents = lock(&self.0);
        if agents.len() >= INFORMED_MAX {
            agents.clear();
        }
        agents.insert(agent.clone(), Instant::now());
    }
}

impl RefusedCalls {
    pub(crate) fn new(limit: Exceeded, limits: &Limits, informed: &InformedAgents) -> Self {
        let cause = cause(limit, limits);
        Self {
            limit,
            message: format!("this server refuses the connection: {cause}").into(),
            informed: informed.clone(),
        }
    }
}

impl Service<Request<Body>> for RefusedCalls {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let client = request.headers().get(USER_AGENT);
        if client.is_some_and(|name| name.as_bytes().starts_with(b"grpc-go/"))
            && let Some(id) = request.extensions().get::<Caller>().and_then(Caller::id)
            && id.is_agent()
        {
            self.informed.insert(id);
        }
        let pause = PAUSE_MIN.mul_f64(1.0 + 2.0 * fraction());
        let mut status = pushback::exhausted(&*self.message, pause);
        let key = MetadataValue::from_static(self.limit.key());
        status.metadata_mut().insert(LIMIT_METADATA, key);
        ready(Ok(status.into_http()))
    }
}

/// Why the agent port refuses a connection, and what its administrator can do.
pub(crate) fn cause(limit: Exceeded, limits: &Limits) -> String {
    let key = limit.key();
    match limit {
        Exceeded::Connections => {
            let origin = match limits.limited_by {
                LimitedBy::Setting => "set by api.max_connections",
                LimitedBy::Memory => "derived from its memory",
                LimitedBy::OpenFiles => "derived from its limit of open files",
            };
            let max = limits.connections_max;
            format!(
                "it has reached its limit of {max} connections, {origin}; raise that, or add servers"
            )
        }
        Exceeded::Source | Exceeded::Anonymous => format!(
            "the client's address has too many connections; raise {key}, or let the load balancer send PROXY headers"
        ),
        Exceeded::Memory => {
            format!("it has reached its limit of memory ({key}); give it more, or add servers")
        }
    }
}
