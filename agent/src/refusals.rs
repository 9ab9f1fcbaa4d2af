//! Distinguishes a server's refusal from an outage. Only an outage is served from a cache.

use chancery_api::google::rpc;
use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_api::spire::api::types::{self, PermissionDeniedDetails};
use chancery_client::servers::{is_from_server, is_temporary};
use chancery_client::suspension::is_suspension;
use prost::Message as _;
use tonic::{Code, Status};

/// Type of the error detail with the reason for a refusal.
const PERMISSION_DENIED_DETAILS: &str = "/spire.api.types.PermissionDeniedDetails";

/// A server's decision not to sign the SVID of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DefiniteRefusal {
    /// The code with which the streams of workloads end.
    pub(crate) code: Code,
    pub(crate) message: String,
    /// The entry's department is suspended.
    pub(crate) is_suspension: bool,
}

impl DefiniteRefusal {
    /// `None` if a retry or another server may succeed.
    pub(crate) fn of(status: &Status) -> Option<Self> {
        is_definite(status).then(|| Self {
            code: code_for_streams(status),
            message: status.message().to_owned(),
            is_suspension: is_suspension(status),
        })
    }
}

/// Whether a server has decided not to sign, so that other servers and retries would fail too.
pub(crate) fn is_definite(status: &Status) -> bool {
    // An outage may outlast the agent's own SVID, and a call may overlap with its renewal.
    let is_of_own_svid = matches!(
        denial_reason(status),
        Some(Reason::AgentExpired | Reason::AgentNotActive)
    );
    status.code() != Code::Ok && is_from_server(status) && !is_temporary(status) && !is_of_own_svid
}

/// The error of an item that a server has not signed.
pub(crate) fn of_item(status: Option<types::Status>) -> Status {
    let status = status.unwrap_or_default();
    Status::new(status.code.into(), status.message)
}

/// The code with which a definite refusal ends a stream. After `InvalidArgument` libraries would
/// never connect again (SPIFFE Workload API §4.4), although their request was valid.
pub(crate) fn code_for_streams(status: &Status) -> Code {
    match status.code() {
        Code::InvalidArgument => Code::FailedPrecondition,
        code => code,
    }
}

/// The reason why the cluster refuses this agent, from SPIRE's error detail. `None` for temporary
/// errors.
pub(crate) fn denial_reason(status: &Status) -> Option<Reason> {
    if status.code() != Code::PermissionDenied {
        return None;
    }
    let details = rpc::Status::decode(status.details()).ok()?.details;
    let mut details = details.into_iter();
    let typed = details.find(|detail| detail.type_url.ends_with(PERMISSION_DENIED_DETAILS))?;
    let typed = PermissionDeniedDetails::decode(typed.value.as_slice()).ok()?;
    // Reasons of newer servers are unknown here and must not end the agent.
    Some(typed.reason()).filter(|reason| *reason != Reason::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denial(reason: Reason) -> Status {
        let reason = reason.into();
        let details = rpc::Status {
            details: vec![prost_types::Any {
                type_url: format!("type.googleapis.com{PERMISSION_DENIED_DETAILS}"),
                value: PermissionDeniedDetails { reason }.encode_to_vec(),
            }],
            ..rpc::Status::default()
        };
        Status::with_details(Code::PermissionDenied, "", details.encode_to_vec().into())
    }

    #[test]
    fn is_definite_is_false_for_outages_and_for_the_agents_own_svid() {
        for (status, expected) in [
            (Status::unimplemented(""), true),
            (Status::not_found(""), true),
            (Status::permission_denied(""), true),
            (denial(Reason::AgentBanned), true),
            (denial(Reason::AgentExpired), false),
            (denial(Reason::AgentNotActive), false),
            (Status::unavailable(""), false),
            (Status::resource_exhausted(""), false),
            (Status::internal(""), false),
        ] {
            assert_eq!(is_definite(&status), expected, "{status:?}");
        }
    }
}
