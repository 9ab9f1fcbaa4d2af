//! The errors of the token endpoint (RFC 6749 §5.2, RFC 8707 §2).

use chancery_web::Answer;
use http::StatusCode;
use http::header::RETRY_AFTER;
use tonic::{Code, Status};

/// Why a request gets no token, with the text for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A parameter is missing or repeated.
    Request(String),
    /// Another `grant_type`.
    GrantType(String),
    /// The WAG is not valid, or its agent is revoked.
    Grant(String),
    /// The resource is missing, or not one of the agent's.
    Target(String),
    /// A scope is not one of the agent's.
    Scope(String),
    /// A rate limit or a quota is reached.
    Limit(String),
    /// This node cannot issue now.
    Unavailable(String),
}

impl Refusal {
    /// The `error` for the client.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Request(_) => "invalid_request",
            Self::GrantType(_) => "unsupported_grant_type",
            Self::Grant(_) => "invalid_grant",
            Self::Target(_) => "invalid_target",
            Self::Scope(_) => "invalid_scope",
            Self::Limit(_) => "slow_down",
            Self::Unavailable(_) => "temporarily_unavailable",
        }
    }

    /// The `error_description`.
    pub fn text(&self) -> &str {
        let (Self::Request(text)
        | Self::GrantType(text)
        | Self::Grant(text)
        | Self::Target(text)
        | Self::Scope(text)
        | Self::Limit(text)
        | Self::Unavailable(text)) = self;
        text
    }

    pub(crate) fn answer(&self) -> Answer {
        let status = match self {
            Self::Limit(_) => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Answer {
            header: (status != StatusCode::BAD_REQUEST).then_some((RETRY_AFTER, "1")),
            ..Answer::error(status, self.code(), self.text())
        }
    }
}

impl From<Status> for Refusal {
    fn from(status: Status) -> Self {
        let text = status.message().to_owned();
        match status.code() {
            Code::PermissionDenied | Code::NotFound | Code::FailedPrecondition => Self::Grant(text),
            Code::ResourceExhausted => Self::Limit(text),
            _ => Self::Unavailable(text),
        }
    }
}
