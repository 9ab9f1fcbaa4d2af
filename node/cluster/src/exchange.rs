//! One long stream that carries the frequent small calls to a member.
//!
//! A gRPC call for each heartbeat, log entry or barrier costs more processor time than its work. The
//! calls on a stream behave like the gRPC calls that they replace: the same code checks and answers
//! each, they are answered in any order, and a caller that stops waiting cancels its call. While no
//! stream is open, callers use gRPC calls.

mod client;
mod server;

use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::exchange_request::Call;
use chancery_api::chancery::peer::v1::exchange_response::Answer;
use http::{HeaderMap, HeaderName, HeaderValue};
use tonic::Status;
use tonic::metadata::MetadataMap;

pub(super) use client::{Exchange, Slot};
pub(super) use server::{Callee, answers};

/// The id of a call that gets no answer.
const UNANSWERED: u64 = 0;
/// Most calls of one stream that wait for their answers. Further ones are gRPC calls.
const WAITING_MAX: usize = 128;
/// Most calls of one stream that are queued or in progress, including those that get no answer.
const IN_PROGRESS_MAX: usize = 2 * WAITING_MAX;

/// A request that a stream can carry.
pub(super) trait Carried {
    type Response;

    fn into_call(self) -> Call;

    /// `None` if the answer is of another kind.
    fn response(answer: Answer) -> Option<Self::Response>;
}

macro_rules! carried {
    ($($kind:ident: $request:ident => $response:ident,)*) => {$(
        impl Carried for wire::$request {
            type Response = wire::$response;

            fn into_call(self) -> Call {
                Call::$kind(self)
            }

            fn response(answer: Answer) -> Option<wire::$response> {
                match answer {
                    Answer::$kind(response) => Some(response),
                    _ => None,
                }
            }
        }
    )*};
}

carried! {
    Append: AppendRequest => AppendResponse,
    Forward: ForwardRequest => ForwardResponse,
    ReadIndex: ReadIndexRequest => ReadIndexResponse,
    NodeStatus: NodeStatusRequest => NodeStatusResponse,
}

/// The message for the error of a call. Its metadata says whether the caller was removed or rolled back.
fn failure(status: &Status) -> Answer {
    let headers = status.metadata().clone().into_headers();
    let metadata = headers
        .iter()
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
    Answer::Failure(wire::CallFailure {
        code: status.code().into(),
        message: status.message().to_owned(),
        metadata: metadata.collect(),
    })
}

/// The error of a call. Metadata that HTTP does not allow is left out.
fn status_of(failure: wire::CallFailure) -> Status {
    let mut headers = HeaderMap::new();
    for (name, value) in failure.metadata {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value))
            && headers.try_insert(name, value).is_err()
        {
            break;
        }
    }
    let metadata = MetadataMap::from_headers(headers);
    Status::with_metadata(failure.code.into(), failure.message, metadata)
}

#[cfg(test)]
mod tests;
