//! Limits the size and duration of requests before they are buffered.
//!
//! A request is read before its caller is attested. Every user of the host can start many
//! requests on each connection and finish none, so unfinished requests must stay small.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chancery_http2::RECEIPT_LIMIT;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use tonic::body::Body;

use super::service::{FETCH_JWT_SVID, VALIDATE_JWT_SVID};
use super::{broker, delegated, sds};

/// Largest request in bytes: a token and its audience.
pub(super) const REQUEST_BYTES_MAX: usize = 128 << 10;
/// Largest request that needs no permit, and the limit of methods without large parameters. Most
/// tokens are smaller.
const SMALL_BYTES_MAX: usize = 4 << 10;
/// Requests above [`SMALL_BYTES_MAX`] that are in memory at a time.
const LARGE_REQUESTS_MAX: usize = 256;

/// Server reflection: its requests are long-lived streams.
const REFLECTION: &str = "/grpc.reflection.";

/// Limits request bodies and the number of large requests. Cheap to clone.
#[derive(Clone)]
pub(super) struct RequestLimiter {
    permits: Arc<Semaphore>,
    timeout: Duration,
}

/// The permit of a large request, held until the response; empty for small requests.
pub(super) type LargeRequestPermit = Arc<OnceLock<OwnedSemaphorePermit>>;

impl RequestLimiter {
    pub(super) fn new() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(LARGE_REQUESTS_MAX)),
            timeout: RECEIPT_LIMIT,
        }
    }

    /// Wraps the body of a call. Reading beyond the limits returns an error. Keep the permit as
    /// long as the request is in memory.
    pub(super) fn limit(&self, method: &str, body: Body) -> (Body, LargeRequestPermit) {
        let permit = LargeRequestPermit::default();
        if matches!(method, sds::STREAM_SECRETS | sds::FETCH_SECRETS) {
            // Envoy's requests are large. SDS reads them field by field, within its own limits.
            return (body, permit);
        }
        let is_stream = method.starts_with(REFLECTION);
        let bytes_max = match method {
            FETCH_JWT_SVID
            | VALIDATE_JWT_SVID
            | delegated::FETCH_JWT_SVIDS
            | delegated::SUBSCRIBE_TO_X509_SVIDS
            | broker::FETCH_JWT_SVID => REQUEST_BYTES_MAX,
            _ => SMALL_BYTES_MAX,
        };
        let (permits, taken) = (Arc::clone(&self.permits), Arc::clone(&permit));
        let admit = move |length| admit(length, bytes_max, &permits, &taken);
        let limited = chancery_http2::limit(body, (!is_stream).then_some(self.timeout), admit);
        (limited, permit)
    }
}

/// Checks the length of a message, and takes a permit if it is large.
fn admit(
    length: usize,
    bytes_max: usize,
    permits: &Arc<Semaphore>,
    taken: &LargeRequestPermit,
) -> Result<(), Status> {
    if length > bytes_max {
        return Err(Status::out_of_range(format!(
            "the request has {length} bytes, the limit is {bytes_max}"
        )));
    }
    if length > SMALL_BYTES_MAX && taken.get().is_none() {
        let permit = Arc::clone(permits).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "too many requests of more than {SMALL_BYTES_MAX} bytes at a time; try again"
            ))
        })?;
        // It was empty, and nothing else sets it.
        let _ = taken.set(permit);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::StreamExt as _;
    use http_body_util::{BodyExt as _, StreamBody};
    use hyper::body::Frame;
    use tonic::Code;

    use super::*;
    use crate::workload::service::FETCH_X509_SVID;

    /// A body that sends all but the last byte of a message, in pieces, and then hangs.
    fn hanging(length: usize) -> Body {
        let announced = u32::try_from(length).expect("a length").to_be_bytes();
        let mut message = [&[0], &announced[..]].concat();
        message.resize(5 + length - 1, 7);
        let pieces: Vec<_> = message.chunks(3).map(Bytes::copy_from_slice).collect();
        let frames = pieces
            .into_iter()
            .map(|piece| Ok::<_, Status>(Frame::data(piece)));
        let frames = futures::stream::iter(frames).chain(futures::stream::pending());
        Body::new(StreamBody::new(frames))
    }

    async fn error_code(limiter: &RequestLimiter, method: &str, length: usize) -> Code {
        let (body, _permit) = limiter.limit(method, hanging(length));
        let read = tokio::time::timeout(Duration::from_secs(20), body.collect()).await;
        read.expect("it ends").expect_err("is refused").code()
    }

    #[tokio::test]
    async fn body_that_is_too_large_or_too_slow_fails() {
        let limiter = RequestLimiter {
            timeout: Duration::from_millis(50),
            ..RequestLimiter::new()
        };
        let small = FETCH_X509_SVID;
        for (method, length, code) in [
            (small, SMALL_BYTES_MAX, Code::DeadlineExceeded),
            (small, SMALL_BYTES_MAX + 1, Code::OutOfRange),
            (REFLECTION, SMALL_BYTES_MAX + 1, Code::OutOfRange),
            (VALIDATE_JWT_SVID, REQUEST_BYTES_MAX, Code::DeadlineExceeded),
            (FETCH_JWT_SVID, REQUEST_BYTES_MAX + 1, Code::OutOfRange),
        ] {
            assert_eq!(error_code(&limiter, method, length).await, code, "{method}");
        }
    }

    #[tokio::test]
    async fn large_requests_beyond_the_limit_fail_and_small_ones_pass() {
        let limiter = RequestLimiter {
            timeout: Duration::from_millis(50),
            ..RequestLimiter::new()
        };
        let large = SMALL_BYTES_MAX + 1;
        let mut permits = Vec::new();
        for _ in 0..LARGE_REQUESTS_MAX {
            let (mut body, permit) = limiter.limit(VALIDATE_JWT_SVID, hanging(large));
            while permit.get().is_none() {
                body.frame().await.expect("goes on").expect("is let in");
            }
            permits.push(permit);
        }
        let refused = error_code(&limiter, VALIDATE_JWT_SVID, large).await;
        assert_eq!(refused, Code::ResourceExhausted);
        let small = error_code(&limiter, VALIDATE_JWT_SVID, SMALL_BYTES_MAX).await;
        assert_eq!(small, Code::DeadlineExceeded);
        permits.pop();
        let late = error_code(&limiter, VALIDATE_JWT_SVID, large).await;
        assert_eq!(late, Code::DeadlineExceeded);
    }
}
