//! Classifies the errors of calls, so that they can be counted.

use chancery_api::google::rpc;
use chancery_api::spire::api::types;
use chancery_api::spire::api::types::permission_denied_details::Reason;
use prost::Message as _;
use rustls::{AlertDescription, CertificateError};
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

const PERMISSION_DENIED_DETAILS: &str = "/spire.api.types.PermissionDeniedDetails";

/// The kind of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The server does not answer.
    Unreachable,
    /// A certificate has expired.
    Expired,
    /// The server refuses this agent.
    Refused,
    /// A limit of the server was reached, for example its rate limit.
    Limited,
    /// The operation did not start, because too many others were in progress.
    NotBegun,
    /// The server returned a credential that does not verify.
    Invalid,
    /// Any other error.
    Other,
}

/// An error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The gRPC code, with SPIRE's reason if there is one.
    pub code: String,
    /// The error message.
    pub message: String,
    /// Its kind.
    pub kind: Kind,
}

impl Kind {
    /// Whether the server answered with a refusal.
    pub fn is_refusal(self) -> bool {
        matches!(self, Self::Refused | Self::Limited)
    }
}

impl Fault {
    /// Classifies the error of a call.
    pub fn of(status: &Status) -> Self {
        let reason = reason(status);
        let code = match reason {
            Some(reason) => format!("{:?} ({})", status.code(), reason.as_str_name()),
            None => format!("{:?}", status.code()),
        };
        let kind = if reason == Some(Reason::AgentExpired) || has_expired_certificate(status) {
            Kind::Expired
        } else if status.code() == Code::PermissionDenied || status.code() == Code::Unauthenticated
        {
            Kind::Refused
        } else if std::error::Error::source(status).is_some() {
            Kind::Unreachable
        } else if status.code() == Code::DataLoss {
            Kind::Invalid
        } else if status.code() == Code::ResourceExhausted {
            Kind::Limited
        } else {
            Kind::Other
        };
        Self {
            code,
            message: innermost(status),
            kind,
        }
    }

    /// The status of one item of a batch.
    pub fn item(status: Option<&types::Status>) -> Status {
        match status {
            Some(status) => Status::new(Code::from(status.code), status.message.clone()),
            None => Status::internal("the response has neither a result nor a status"),
        }
    }
}

/// SPIRE's reason for refusing an agent.
fn reason(status: &Status) -> Option<Reason> {
    let details = rpc::Status::decode(status.details()).ok()?.details;
    let typed = details
        .iter()
        .find(|detail| detail.type_url.ends_with(PERMISSION_DENIED_DETAILS))?;
    let typed = types::PermissionDeniedDetails::decode(typed.value.as_slice()).ok()?;
    Some(typed.reason()).filter(|reason| *reason != Reason::Unknown)
}

/// The innermost error message. The outer ones of transports have no information.
pub fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    match cause.downcast_ref::<Status>() {
        Some(status) => status.message().to_owned(),
        None => cause.to_string(),
    }
}

fn has_expired_certificate(status: &Status) -> bool {
    let mut next = std::error::Error::source(status);
    while let Some(error) = next {
        // `io::Error` does not return the error that it wraps as its source.
        let wrapped = error.downcast_ref::<std::io::Error>();
        let wrapped = wrapped.and_then(|error| error.get_ref());
        let tls = wrapped.and_then(|error| error.downcast_ref::<rustls::Error>());
        match tls.or(error.downcast_ref()) {
            Some(
                rustls::Error::InvalidCertificate(
                    CertificateError::Expired | CertificateError::ExpiredContext { .. },
                )
                | rustls::Error::AlertReceived(AlertDescription::CertificateExpired),
            ) => return true,
            _ => next = error.source(),
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_of_an_expired_certificate_is_expired() {
        let of = |error: rustls::Error| {
            let error = std::io::Error::other(error);
            Fault::of(&Status::from_error(Box::new(error)))
        };
        let alert = rustls::Error::AlertReceived(AlertDescription::CertificateExpired);
        assert_eq!(of(alert).kind, Kind::Expired);
        let stranger = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        assert_eq!(of(stranger).kind, Kind::Unreachable);
        assert_eq!(Fault::of(&Status::unavailable("busy")).kind, Kind::Other);
    }

    #[test]
    fn fault_of_resource_exhausted_depends_on_who_sent_it() {
        let limited = Fault::of(&Status::resource_exhausted("rate (500) exceeded")).kind;
        assert!(limited == Kind::Limited && limited.is_refusal());
        let mut calm = Status::resource_exhausted("too many resets");
        calm.set_source(std::sync::Arc::new(std::io::Error::other("reset")));
        assert_eq!(Fault::of(&calm).kind, Kind::Unreachable);
    }

    #[test]
    fn fault_of_a_banned_agent_names_the_reason() {
        let typed = types::PermissionDeniedDetails {
            reason: Reason::AgentBanned.into(),
        };
        let detail = rpc::Status {
            details: vec![prost_types::Any {
                type_url: format!("type.googleapis.com{PERMISSION_DENIED_DETAILS}"),
                value: typed.encode_to_vec(),
            }],
            ..rpc::Status::default()
        };
        let code = Code::PermissionDenied;
        let status = Status::with_details(code, "no", detail.encode_to_vec().into());
        let fault = Fault::of(&status);
        assert_eq!(fault.code, "PermissionDenied (AGENT_BANNED)");
        assert_eq!((fault.kind, fault.message.as_str()), (Kind::Refused, "no"));
    }
}
