//! Errors of an overloaded node, with the time after which a client may retry.
//!
//! gRPC clients with retries (gRFC A6) respect the trailer. Chancery's agents do too, and call
//! another node in the meantime.

use std::time::Duration;

use tonic::Status;
use tonic::metadata::MetadataValue;

/// Trailer with the milliseconds after which a call may be tried again.
const TRAILER: &str = "grpc-retry-pushback-ms";

/// `ResourceExhausted`, with the time after which the node expects to serve such a call.
pub fn exhausted(message: impl Into<String>, retry_after: Duration) -> Status {
    with_pause(Status::resource_exhausted(message), retry_after)
}

/// Adds the time after which the call may be tried again to any error.
pub fn with_pause(mut status: Status, retry_after: Duration) -> Status {
    let ms = MetadataValue::from(whole_ms(retry_after));
    status.metadata_mut().insert(TRAILER, ms);
    status
}

/// Milliseconds, rounded up: a client that retries too early is refused again.
pub fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// The time in the trailer of a status.
#[cfg(any(test, feature = "testing"))]
pub fn told(status: &Status) -> Option<Duration> {
    let ms = status.metadata().get(TRAILER)?.to_str().ok()?;
    ms.parse().ok().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_rounds_the_time_up() {
        let retry_after = |time| told(&exhausted("full", time));
        let ms = Duration::from_millis;
        assert_eq!(retry_after(ms(40)), Some(ms(40)));
        assert_eq!(retry_after(Duration::from_micros(40_001)), Some(ms(41)));
        assert_eq!(retry_after(Duration::ZERO), Some(ms(0)));
        assert_eq!(retry_after(Duration::MAX), Some(ms(u64::MAX)));
    }
}
