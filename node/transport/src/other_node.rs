//! Sends the calls of SPIRE's agents on to another node.
//!
//! That agent calls all nodes in turn. After any error it closes every connection and backs off, so one
//! sick node of three would fail most polls. But Go's gRPC repeats a call at the next node, unnoticed by
//! the agent, if its stream is reset with `REFUSED_STREAM` (gRFC A6, transparent retries). The
//! connection stays open for the calls that this node can still answer.

use http::header::USER_AGENT;
use http::{Request, Response};
use tonic::Status;

/// Marks an error whose cause is the state of this node.
const MARK: &str = "chancery-try-another-node";
/// Methods that are safe to repeat, below `/spire.api.server.`.
const METHODS: [&str; 7] = [
    "entry.v1.Entry/SyncAuthorizedEntries",
    "entry.v1.Entry/GetAuthorizedEntries",
    "bundle.v1.Bundle/GetBundle",
    "bundle.v1.Bundle/GetFederatedBundle",
    "svid.v1.SVID/BatchNewX509SVID",
    "svid.v1.SVID/BatchNewWITSVID",
    "svid.v1.SVID/NewJWTSVID",
];

/// UNAVAILABLE, for a call that another node can probably answer.
pub fn unavailable(message: String) -> Status {
    let mut status = Status::unavailable(message);
    status.metadata_mut().insert(MARK, 1.into());
    status
}

/// Whether the client repeats this call elsewhere after a reset. Other clients receive the error's text.
pub(super) fn can_move<B>(request: &Request<B>) -> bool {
    let client = request.headers().get(USER_AGENT);
    let method = request.uri().path().strip_prefix("/spire.api.server.");
    client.is_some_and(|name| name.as_bytes().starts_with(b"grpc-go/"))
        && method.is_some_and(|method| METHODS.contains(&method))
        && !matches!(request.extensions().get(), Some(crate::Caller::Local(_)))
}

/// The response, or the error with which hyper resets its stream.
pub(super) fn respond<B>(response: Response<B>, can_move: bool) -> Result<Response<B>, h2::Error> {
    match can_move && response.headers().contains_key(MARK) {
        true => Err(h2::Reason::REFUSED_STREAM.into()),
        false => Ok(response),
    }
}
