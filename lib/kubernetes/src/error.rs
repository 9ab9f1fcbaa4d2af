//! Errors of requests to the API server and the kubelet.

use std::time::Duration;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A file with credentials or CA certificates cannot be used.
    #[error("{0}")]
    Credentials(String),
    /// The connection failed.
    #[error("{0}")]
    Connection(String),
    /// The time limit has passed.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The server returned an error.
    #[error("{message} (HTTP {code})")]
    Status {
        /// HTTP status.
        code: u16,
        /// The server's message.
        message: String,
    },
    /// The server asks for fewer requests.
    #[error("{message} (HTTP 429)")]
    Throttled {
        /// The server's message.
        message: String,
        /// Its `Retry-After`.
        retry_after: Option<Duration>,
    },
    /// The response is too large, or not the expected JSON.
    #[error("invalid response: {0}")]
    Response(String),
    /// No object can have this name.
    #[error("{0:?} is not a valid name of a Kubernetes object")]
    Name(String),
}

impl Error {
    /// Whether the object or its resource type does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Status { code: 404, .. })
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self::Status {
                code: status.code,
                message: status.message,
            },
            kube::Error::Service(cause) => match cause.downcast::<Self>() {
                Ok(own) => *own,
                Err(cause) => Self::Connection(chancery_base::errors::chain(&*cause)),
            },
            error => Self::Connection(error.to_string()),
        }
    }
}
