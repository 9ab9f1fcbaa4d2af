//! Sends a call, and decides whether another node may receive it too.
//!
//! A read is repeated if its node fails or has no quorum. A write is repeated only if it was not
//! sent, or if the node says that it wrote nothing.

use chancery_api::chancery::cluster::v1::WriteFailure;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::BoxError;

use super::Network;
use super::connection::{Connection, SendError};
use crate::notices::STALE;
use crate::session::ANSWER_BYTES_MAX;
use crate::target::Scope;

/// Most nodes that receive one call.
const ATTEMPTS_MAX: usize = 4;

/// The only method whose response is a stream.
const BACKUP: &str = "/chancery.backup.v1.Backup/Save";

/// Methods whose names begin with one of these change nothing.
const READS: [&str; 7] = ["Get", "Preview", "List", "Count", "Read", "Check", "Status"];

/// Writes that the API defines as safe to repeat.
const IDEMPOTENT: [&str; 3] = [
    "/chancery.invite.v1.Invitations/Redeem",
    "/chancery.access.v1.SignIns/CreateSignIn",
    "/chancery.access.v1.SignIns/SignOut",
];

/// What happened to a call on one node.
enum Outcome {
    /// The response of a node that works.
    Answered,
    /// The node refused the credentials. Newer ones need a new connection.
    Denied,
    /// The node failed before the call could change anything.
    NotApplied,
    /// The node failed, or answered without a quorum.
    Failed,
}

impl Network {
    /// Sends a call with one request message.
    pub async fn call(&self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (head, body) = request.into_parts();
        let message = body.collect().await?.to_bytes();
        let is_repeatable = is_repeatable(head.uri.path());
        self.state().was_writing = !is_repeatable;

        let mut connection = self.connection(&[]).await?;
        let mut failed = Vec::new();
        loop {
            let body = Body::new(Full::new(message.clone()));
            let (result, outcome) =
                send(&connection, Request::from_parts(head.clone(), body)).await;
            let may_repeat = match outcome {
                Outcome::Answered => return result,
                // No node had a quorum when this one was chosen.
                Outcome::Failed | Outcome::NotApplied
                    if result.is_ok() && !connection.has_quorum =>
                {
                    return result;
                }
                Outcome::Denied => false,
                Outcome::NotApplied => true,
                Outcome::Failed => is_repeatable,
            };
            self.state().is_usable = false;
            failed.push(connection.address);
            if !may_repeat || self.scope == Scope::OneNode || failed.len() == ATTEMPTS_MAX {
                return result;
            }
            match self.connection(&failed).await {
                Ok(next) => connection = next,
                Err(_) => return result,
            }
        }
    }
}

/// Receives the whole response, so that a failure in its middle is detected too.
async fn send(
    connection: &Connection,
    request: Request<Body>,
) -> (Result<Response<Body>, BoxError>, Outcome) {
    let is_stream = request.uri().path() == BACKUP;
    let (head, body) = match connection.send(request).await {
        Ok(response) if is_stream => return (Ok(response), Outcome::Answered),
        Ok(response) => response.into_parts(),
        Err(SendError::NotSent(error)) => return (Err(error.into()), Outcome::NotApplied),
        Err(SendError::Lost(error)) => return (Err(error.into()), Outcome::Failed),
    };
    // The decoder has the exact limit; a frame has five more bytes.
    let body = match Limited::new(body, ANSWER_BYTES_MAX + 5).collect().await {
        Ok(body) => body,
        Err(error) => return (Err(lost(&*error)), Outcome::Failed),
    };
    let mut metadata = head.headers.clone();
    metadata.extend(body.trailers().cloned().unwrap_or_default());
    (
        Ok(Response::from_parts(head, Body::new(body))),
        outcome(&metadata),
    )
}

/// Removes the `Status` around an error of the transport, which would look like the server's.
fn lost(error: &(dyn std::error::Error + 'static)) -> BoxError {
    crate::connect::innermost(error).into()
}

fn outcome(metadata: &HeaderMap) -> Outcome {
    let status = Status::from_header_map(metadata).unwrap_or_else(|| Status::ok(""));
    match status.code() {
        Code::Unavailable if is_not_written(&status) => Outcome::NotApplied,
        Code::Unavailable => Outcome::Failed,
        Code::Unauthenticated | Code::PermissionDenied => Outcome::Denied,
        _ if metadata.contains_key(STALE) => Outcome::Failed,
        _ => Outcome::Answered,
    }
}

fn is_not_written(status: &Status) -> bool {
    WriteFailure::of(status).is_some_and(|failure| failure.is_not_written)
}

/// Whether the method at `path` is a read, or a write that is safe to repeat.
pub(crate) fn is_repeatable(path: &str) -> bool {
    let method = path.rsplit('/').next().unwrap_or_default();
    READS.iter().any(|read| method.starts_with(read)) || IDEMPOTENT.contains(&path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_with_detail_ignores_the_text() {
        for (is_not_written, text) in [(true, "no leader"), (false, "nothing was written")] {
            let mut metadata = HeaderMap::new();
            let status = WriteFailure { is_not_written }.into_status(text);
            status.add_header(&mut metadata).unwrap();
            let is_repeated = matches!(outcome(&metadata), Outcome::NotApplied);
            assert_eq!(is_repeated, is_not_written, "{text}");
        }
    }
}
