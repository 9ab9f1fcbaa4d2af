//! Limits for the size of request messages and the time to receive them, by method and caller.
//!
//! A client can start a hundred messages on a connection and finish none, so the server must buffer
//! little for unauthenticated callers.

use std::time::Duration;

use chancery_http2::RECEIPT_LIMIT;
use tonic::Status;
use tonic::body::Body;

use chancery_transport::Caller;

use super::table;

const ATTEST_AGENT: &str = "/spire.api.server.agent.v1.Agent/AttestAgent";
const GET_BUNDLE: &str = "/spire.api.server.bundle.v1.Bundle/GetBundle";
const SYNC_ENTRIES: &str = "/spire.api.server.entry.v1.Entry/SyncAuthorizedEntries";
const SUBSCRIBE: &str = "/chancery.watch.v1.Watch/Subscribe";
const ATTACH: &str = "/chancery.nested.v1.Nested/Attach";
const ATTACH_ESTATE: &str = "/chancery.department.v1.Estate/Attach";
const CREATE_SIGN_IN: &str = "/chancery.access.v1.SignIns/CreateSignIn";
const MINT: &str = "/chancery.swarm.v1.Minter/Mint";
const RENEW: &str = "/chancery.swarm.v1.Minter/Renew";
const EXTEND: &str = "/chancery.swarm.v1.Minter/Extend";

/// Largest message of a caller without a certificate, and for methods whose request is empty or has
/// only a mask.
const SMALL_BYTES_MAX: usize = 4 << 10;
/// Largest message of an attestation: twice the largest payload, to leave room for other fields.
const ATTEST_BYTES_MAX: usize = 2 * chancery_attest::PAYLOAD_BYTES_MAX;
/// Largest message of a downstream cluster: it has the IDs of all its JWT keys.
const ATTACH_BYTES_MAX: usize = 512 << 10;
/// Largest message of an agent of a swarm, which needs no certificate: its WIT-SVID and 500 P-256
/// keys. Also of a sign-in.
const PROVED_BYTES_MAX: usize = 64 << 10;
/// Largest message of all other calls: gRPC's usual limit.
const BYTES_MAX: usize = 4 << 20;

/// Limits for one call's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestLimits {
    message_bytes_max: usize,
    receipt: Option<Duration>,
}

impl RequestLimits {
    /// Limits for a call from the network. Callers of the admin socket have only gRPC's limit.
    pub(super) fn of(method: &str, caller: &Caller) -> Option<Self> {
        let message_bytes_max = match (method, caller) {
            (_, Caller::Local(_)) => return None,
            (ATTEST_AGENT, _) => ATTEST_BYTES_MAX,
            (MINT | RENEW | EXTEND, Caller::Anonymous(_) | Caller::Key(_))
            | (CREATE_SIGN_IN, _) => PROVED_BYTES_MAX,
            (GET_BUNDLE | SUBSCRIBE, _) | (_, Caller::Anonymous(_)) => SMALL_BYTES_MAX,
            // Anybody can make a key.
            (_, Caller::Key(_)) if table::find(method).is_none_or(|row| row.callers.any) => {
                SMALL_BYTES_MAX
            }
            (ATTACH | ATTACH_ESTATE, Caller::Certificate(_)) => ATTACH_BYTES_MAX,
            (_, Caller::Certificate(_) | Caller::Key(_)) => BYTES_MAX,
        };
        // The services limit each message of these streams themselves.
        let streams = matches!(
            method,
            ATTEST_AGENT | SYNC_ENTRIES | SUBSCRIBE | ATTACH | ATTACH_ESTATE
        );
        Some(Self {
            message_bytes_max,
            receipt: (!streams).then_some(RECEIPT_LIMIT),
        })
    }

    /// Limits `body`. It fails with `OutOfRange` and tonic's message for its own limit, or with
    /// `DeadlineExceeded`.
    pub(super) fn limit(self, body: Body) -> Body {
        let limit = self.message_bytes_max;
        chancery_http2::limit(body, self.receipt, move |length| {
            if length > limit {
                return Err(Status::out_of_range(format!(
                    "Error, decoded message length too large: found {length} bytes, the limit is: {limit} bytes"
                )));
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::{BodyExt as _, Full};
    use tonic::Code;

    use super::*;
    use crate::authz::table;
    use chancery_transport::caller_testing as callers;

    fn certificate() -> Caller {
        callers::certificate("spiffe://here.test/spire/agent/a", "1", i64::MAX)
    }

    #[test]
    fn limits_of_anonymous_callers_are_small_except_for_proofs() {
        let mut streams = 0;
        let served = chancery_api::METHODS.iter().copied();
        for method in served.filter(|method| table::find(method).is_some()) {
            let anonymous = RequestLimits::of(method, &callers::anonymous()).unwrap();
            let certificate = RequestLimits::of(method, &certificate()).unwrap();
            assert_eq!(RequestLimits::of(method, &callers::local()), None);
            assert_eq!(anonymous.receipt, certificate.receipt);
            streams += usize::from(anonymous.receipt.is_none());
            let largest = (anonymous.message_bytes_max, certificate.message_bytes_max);
            let expected = match method {
                ATTEST_AGENT => (512 << 10, 512 << 10),
                GET_BUNDLE | SUBSCRIBE => (4 << 10, 4 << 10),
                MINT | RENEW | EXTEND => (64 << 10, 4 << 20),
                CREATE_SIGN_IN => (64 << 10, 64 << 10),
                ATTACH | ATTACH_ESTATE => (4 << 10, 512 << 10),
                _ => (4 << 10, 4 << 20),
            };
            assert_eq!(largest, expected, "{method}");
        }
        assert_eq!(streams, 5, "all five streams are in the table");
    }

    #[tokio::test]
    async fn limit_large_message_fails_with_the_message_of_tonic() {
        let limits = RequestLimits {
            message_bytes_max: 10,
            receipt: None,
        };
        let prefixed = |length| {
            Full::new(Bytes::copy_from_slice(
                &[&[0, 0, 0, 0, length], &[7; 11][..]].concat(),
            ))
        };
        let limited = |length| limits.limit(Body::new(prefixed(length))).collect();
        assert!(limited(10).await.is_ok());
        let status = limited(11).await.unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (
                Code::OutOfRange,
                "Error, decoded message length too large: found 11 bytes, the limit is: 10 bytes"
            )
        );
    }
}
