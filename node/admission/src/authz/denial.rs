//! A denied call, and the typed reason that agents receive.

use chancery_api::google::rpc;
use chancery_api::spire::api::types::PermissionDeniedDetails;
pub use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_client::locks::of_locked_host;
use prost::Message as _;
use prost_types::Any;
use tonic::{Code, Status};

use super::roles::Need;

/// Type URL by which SPIRE's clients find the detail.
const DETAILS_TYPE_URL: &str = "type.googleapis.com/spire.api.types.PermissionDeniedDetails";

/// The error for a key without a valid sign-in.
pub const SIGN_IN_AGAIN: &str =
    "the caller is not signed in, or its sign-in has ended; run `chancery login`";

/// The end of the error for the agent of a locked host.
const HOST_LOCKED: &str = ": this host is locked";

/// The caller may not call the method.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("authorization denied for method {method}{why}")]
pub struct Denial {
    method: Box<str>,
    reason: Option<Reason>,
    /// Whether newer state cannot change the denial.
    settled: bool,
    /// For callers with roles or locks: the end of the message.
    why: String,
}

impl Denial {
    /// A denial that newer state cannot change.
    pub(super) fn settled(method: &str, reason: Option<Reason>) -> Self {
        Self {
            method: method.into(),
            reason,
            settled: true,
            why: String::new(),
        }
    }

    /// A denial that newer state could change.
    pub(super) fn of_this_state(method: &str, reason: Option<Reason>) -> Self {
        Self {
            method: method.into(),
            reason,
            settled: false,
            why: String::new(),
        }
    }

    /// The caller's roles do not meet the method's need.
    pub(super) fn of_roles(method: &str, need: Need) -> Self {
        Self {
            why: need.explain(),
            ..Self::of_this_state(method, None)
        }
    }

    /// A lock or a rekey refuses the caller.
    pub(crate) fn of_lock(method: &str, why: &dyn std::fmt::Display) -> Self {
        Self {
            why: format!(": {why}"),
            ..Self::of_this_state(method, None)
        }
    }

    /// The caller is the agent of a locked host. Agents that know no locks take it for a ban.
    pub(super) fn of_locked_host(method: &str) -> Self {
        Self {
            why: HOST_LOCKED.to_owned(),
            ..Self::of_this_state(method, Some(Reason::AgentBanned))
        }
    }

    /// The caller's key has no valid sign-in.
    pub(crate) fn signed_out(method: &str) -> Self {
        Self {
            why: SIGN_IN_AGAIN.to_owned(),
            ..Self::of_this_state(method, None)
        }
    }

    /// Path of the denied method.
    pub fn method(&self) -> &str {
        &self.method
    }

    /// Typed reason on which an agent acts, if any.
    pub fn reason(&self) -> Option<Reason> {
        self.reason
    }

    /// Whether the denial depends on replicated state. Then return it only if it still holds after
    /// a read-index barrier. Without a barrier return UNAVAILABLE without detail, because an agent
    /// may drop its identity when it receives a typed reason.
    pub fn needs_barrier(&self) -> bool {
        !self.settled
    }

    /// [`Self::into_status`] for a call that was admitted earlier. An agent that attests again ends its
    /// own streams, which is no error.
    pub fn into_late_status(self) -> Status {
        match self.reason {
            Some(reason @ Reason::AgentNotActive) => typed_denial(reason, &self.to_string()),
            _ => self.into_status(),
        }
    }

    /// `PermissionDenied`, with the typed reason if there is one.
    ///
    /// SPIRE's agents read only `grpc-status-details-bin`. Without it, a banned or evicted agent
    /// retries forever.
    pub fn into_status(self) -> Status {
        if self.why == SIGN_IN_AGAIN {
            return Status::unauthenticated(SIGN_IN_AGAIN);
        }
        let message = self.to_string();
        let Some(reason) = self.reason else {
            return Status::permission_denied(message);
        };
        // It keeps calling until the lock ends, which is no error of this node.
        if self.why == HOST_LOCKED {
            return of_locked_host(typed_denial(reason, &message));
        }
        log(reason);
        typed_denial(reason, &message)
    }
}

/// SPIRE's messages, which scripts wait for. The caller's ID and the method are in the call's span.
fn log(reason: Reason) {
    match reason {
        Reason::AgentExpired => tracing::error!("Agent SVID is expired"),
        Reason::AgentNotAttested => tracing::error!("Agent is not attested"),
        Reason::AgentBanned => tracing::error!("Agent is banned"),
        Reason::AgentNotActive => tracing::error!("Agent SVID is not active"),
        _ => {}
    }
}

/// `PermissionDenied` with a typed reason. Return it only after a barrier, because an agent may
/// drop its identity.
pub fn typed_denial(reason: Reason, message: &str) -> Status {
    let detail = PermissionDeniedDetails {
        reason: reason.into(),
    };
    let details = rpc::Status {
        code: Code::PermissionDenied.into(),
        message: message.to_owned(),
        details: vec![Any {
            type_url: DETAILS_TYPE_URL.to_owned(),
            value: detail.encode_to_vec(),
        }],
    };
    Status::with_details(
        Code::PermissionDenied,
        message,
        details.encode_to_vec().into(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHOD: &str = "/spire.api.server.agent.v1.Agent/RenewAgent";

    #[test]
    fn into_status_with_reason_has_the_detail_that_spire_agents_read() {
        let status = Denial::settled(METHOD, Some(Reason::AgentBanned)).into_status();
        assert_eq!(status.code(), Code::PermissionDenied);
        assert_eq!(
            status.message(),
            format!("authorization denied for method {METHOD}")
        );
        let details = rpc::Status::decode(status.details()).unwrap();
        assert_eq!(
            (details.code, details.message.as_str()),
            (7, status.message())
        );
        let [detail] = details.details.as_slice() else {
            panic!("one detail: {details:?}")
        };
        assert_eq!(
            detail.type_url,
            "type.googleapis.com/spire.api.types.PermissionDeniedDetails"
        );
        // Field 1, varint 4: SPIRE's number of AGENT_BANNED.
        assert_eq!(detail.value, [0x08, 0x04]);
    }

    #[test]
    fn into_status_without_reason_has_no_detail() {
        let status = Denial::settled(METHOD, None).into_status();
        assert_eq!(status.code(), Code::PermissionDenied);
        assert!(status.details().is_empty());
    }
}
