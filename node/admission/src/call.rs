//! What a service knows about an admitted call. Each function fails with `Internal` for a request that did
//! not pass the gate.

use chancery_identity::id::SpiffeId;
use chancery_raft_store::Actor;
use chancery_transport::Caller;
use tonic::{Request, Status};

use crate::authz::{CallDeadline, Permit};
use crate::ratelimit::{Allowance, RateLimits};

/// The proof that the call was authorized. Every method checks it first.
pub fn permit<T>(request: &Request<T>) -> Result<&Permit, Status> {
    Permit::of(request.extensions())
}

/// The caller of an authorized call, for its commands and audit events.
pub fn actor<T>(request: &Request<T>) -> Result<Actor, Status> {
    Ok(permit(request)?.actor().clone())
}

/// The caller's share of the method's rate limit. Each method takes from it at the same point as
/// SPIRE.
pub fn allowance<T>(limits: &RateLimits, request: &Request<T>) -> Result<Allowance, Status> {
    let method = permit(request)?.method();
    let extensions = request.extensions();
    let caller = extensions.get::<Caller>();
    let caller = caller.ok_or_else(|| Status::internal("caller is unknown"))?;
    limits.allowance(method, caller, deadline(request)?)
}

/// When the caller stops waiting.
pub fn deadline<T>(request: &Request<T>) -> Result<CallDeadline, Status> {
    CallDeadline::of(request.extensions())
}

/// The agent that calls.
pub fn calling_agent<T>(request: &Request<T>) -> Result<&SpiffeId, Status> {
    let agent = permit(request)?.agent();
    agent.ok_or_else(|| Status::internal("caller ID missing from request context"))
}
