//! Authorization in front of the gRPC services: no request reaches them without a [`Permit`].

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use async_trait::async_trait;
use chancery_audit::Audit;
use chancery_audit::calls::{AuditedCall, actor};
use chancery_identity::id::SpiffeId;
use chancery_telemetry::Calls;
use chancery_transport::Caller;
use http::{Request, Response};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};
use tracing::Instrument as _;
use tracing::field::Empty;

use super::authorized_call::AuthorizedCall;
use super::body::RequestLimits;
use super::deadline::CallDeadline;
use super::locked_body::{self, RESPONSE_STREAMS, UntilLocked};
use super::measured::Call;
use super::permit::{Permit, Role};
use super::table::{self, Row};

/// Metric label of calls to unknown methods: clients must not create time series.
const UNKNOWN_METHOD: &str = "unknown";

/// Decides about calls by the state of this node: `authorize`, with a read-index
/// barrier before a final denial, and the activation of renewed agent SVIDs.
#[async_trait]
pub trait Gate: Send + Sync + 'static {
    /// The permit for a call with this deadline, or the status that refuses it.
    async fn admit(
        &self,
        method: &'static str,
        caller: &Caller,
        deadline: CallDeadline,
    ) -> Result<Permit, Status>;

    /// Whether a role binding applies to the caller.
    fn has_roles(&self, _caller: &Caller) -> bool {
        false
    }

    /// Waits for a lock of an admitted caller; `None` if it cannot be locked.
    fn until_locked(&self, _method: &'static str, _caller: &Caller) -> Option<UntilLocked> {
        None
    }

    /// The subject of the caller's sign-in, if it has one.
    fn name(&self, _caller: &Caller) -> Option<String> {
        None
    }
}

/// Puts a [`GateService`] in front of routes.
#[derive(Clone)]
pub struct GateLayer {
    gate: Arc<dyn Gate>,
    audit: Audit,
    calls: Calls,
}

impl GateLayer {
    /// Authorizes by `gate`.
    pub fn new(gate: Arc<dyn Gate>, audit: Audit) -> Self {
        Self {
            gate,
            audit,
            calls: Calls::default(),
        }
    }
}

impl<S> Layer<S> for GateLayer {
    type Service = GateService<S>;

    fn layer(&self, inner: S) -> GateService<S> {
        GateService {
            gate: self.gate.clone(),
            audit: self.audit.clone(),
            calls: self.calls.clone(),
            inner,
        }
    }
}

/// Authorizes each call and forwards it to `inner`, the gRPC services.
///
/// The transport put the [`Caller`] into the request's extensions. This service adds the
/// permit ([`Permit::of`]) and the deadline ([`CallDeadline::of`]), and limits the size of
/// the request and the time to receive it (`RequestLimits`). Each call is counted, timed and has
/// a span. It fails if there is no response before its deadline. It gets the audit events that its
/// row asks for.
#[derive(Clone)]
pub struct GateService<S> {
    gate: Arc<dyn Gate>,
    audit: Audit,
    calls: Calls,
    inner: S,
}

impl<S> Service<Request<Body>> for GateService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Future: Send, Error: Send>
        + Clone
        + Send
        + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // `poll_ready` made this instance ready, not its clone.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let (gate, audit) = (self.gate.clone(), self.audit.clone());
        let span = span(&request);
        let row = table::find(request.uri().path());
        let method = row.map_or(UNKNOWN_METHOD, |row| row.method);
        let call = Call::begin(method, span.clone(), self.calls.clone());
        let response = async move {
            let deadline = CallDeadline::from_headers(request.headers());
            let mut audited = None;
            let response = async {
                match authorize(&*gate, &audit, row, request, deadline).await {
                    Ok((request, call)) => {
                        audited = call;
                        let locked = request
                            .extensions()
                            .get::<Caller>()
                            .filter(|_| RESPONSE_STREAMS.contains(&method))
                            .and_then(|caller| gate.until_locked(method, caller));
                        let response = inner.call(request).await?;
                        Ok(match locked {
                            Some(locked) => {
                                response.map(|body| locked_body::response(body, locked))
                            }
                            None => response,
                        })
                    }
                    Err(status) => Ok(status.into_http()),
                }
            };
            let response: Result<Result<_, S::Error>, _> =
                tokio::time::timeout_at(deadline.instant(), response).await;
            let response = match response {
                Ok(response) => response?,
                Err(_) => {
                    Status::deadline_exceeded("the call took longer than its deadline").into_http()
                }
            };
            Ok(call.measure(match audited {
                Some(audited) => audited.end(response).await,
                None => response,
            }))
        };
        Box::pin(response.instrument(span))
    }
}

/// The request with its permit, its deadline and a limited body.
async fn authorize(
    gate: &dyn Gate,
    audit: &Audit,
    row: Option<&Row>,
    request: Request<Body>,
    deadline: CallDeadline,
) -> Result<(Request<Body>, Option<AuditedCall>), Status> {
    let path = request.uri().path();
    let Some(row) = row else {
        return Err(unimplemented(path));
    };
    let Some(caller) = request.extensions().get::<Caller>().cloned() else {
        tracing::error!("a request came without a caller");
        return Err(Status::internal("caller is unknown"));
    };
    let mut actor = actor(&caller, row.method);
    // SPIRE does not serve these services over the network. Only callers with roles learn of them.
    let is_hidden = row.callers.are_local_only()
        && table::is_of_local_service(row)
        && matches!(caller, Caller::Anonymous(_) | Caller::Certificate(_))
        && !gate.has_roles(&caller);
    let admitted = match is_hidden {
        true => Err(unknown_service(path)),
        false => gate.admit(row.method, &caller, deadline).await,
    };
    actor.id = gate.name(&caller).unwrap_or(actor.id);
    let limits = RequestLimits::of(path, &caller);
    let mut request = match limits {
        Some(limits) => request.map(|body| limits.limit(body)),
        None => request,
    };
    let permit = match admitted {
        Ok(permit) => permit.with_actor(actor),
        Err(status)
            if is_hidden
                || matches!(
                    status.code(),
                    Code::PermissionDenied | Code::Unauthenticated
                ) =>
        {
            audit.denied(&actor, &status, request.into_body()).await;
            return Err(status);
        }
        Err(status) => return Err(status),
    };
    tracing::Span::current().record("authorized_as", permit.role().as_str());
    // The services authorize the streams of agents again.
    if permit.role() != Role::Agent
        && let Some(locked) = gate.until_locked(row.method, &caller)
    {
        request = request.map(|body| locked_body::request(body, locked));
    }
    let is_administrator = permit.is_administrator();
    let audited = audit.begin(row.audited, permit.actor(), is_administrator, &mut request);
    let authorized = AuthorizedCall::new(permit, deadline);
    request.extensions_mut().insert(authorized);
    Ok((request, audited))
}

/// The error of grpc-go servers, and so of SPIRE, for unknown services and methods.
fn unimplemented(path: &str) -> Status {
    match split(path) {
        Some((service, method)) if table::knows_service(&format!("/{service}/")) => {
            Status::unimplemented(format!("unknown method {method} for service {service}"))
        }
        _ => unknown_service(path),
    }
}

fn unknown_service(path: &str) -> Status {
    Status::unimplemented(match split(path) {
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    })
}

/// Service and method of a path.
fn split(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/')?.rsplit_once('/')
}

fn span<B>(request: &Request<B>) -> tracing::Span {
    let caller = request.extensions().get::<Caller>();
    // Fields are set here if possible: recording one later costs as much as the span.
    // With a lower level, errors would lack their caller if `log_level` is `warn` or `error`.
    tracing::error_span!(
        "rpc",
        method = request.uri().path(),
        caller = caller.map(Caller::kind),
        caller_id = caller.and_then(Caller::id).map(SpiffeId::as_str),
        caller_address = caller.and_then(Caller::address).map(display),
        authorized_as = Empty,
        code = Empty
    )
}

#[cfg(test)]
#[path = "layer_tests.rs"]
mod tests;
