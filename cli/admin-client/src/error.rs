//! The errors of the command line, printed after `Error:`.
//!
//! The text is SPIRE's where its command has an error for the same failure.

use std::io;
use std::path::PathBuf;

use chancery_base::printable;
use chancery_identity::id::IdError;
use tonic::Code;

use crate::connect::innermost;
use crate::network::{NoNode, has_unknown_key};
use crate::text::code_name;
use crate::version_check::TooOld;

/// Why a command failed. `CliError::with_causes` returns the whole text.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// A flag is missing, or two cannot be combined.
    #[error("{0}")]
    Flags(&'static str),
    /// A number is too large for its field.
    #[error("invalid value for {what}: overflow converting int({value}) to int32")]
    Range {
        /// The field.
        what: &'static str,
        /// As given.
        value: i64,
    },
    /// The value of the verb's only ID flag is not a SPIFFE ID or trust domain.
    #[error(transparent)]
    SpiffeId(#[from] IdError),
    /// One of several IDs is invalid.
    #[error("error parsing {what} {text:?}")]
    Id {
        /// Which ID.
        what: &'static str,
        /// As given.
        text: String,
        /// What is wrong with it.
        source: IdError,
    },
    /// A selector has no colon.
    #[error("selector \"{0}\" must be formatted as type:value")]
    Selector(String),
    /// `-matchSelectorsOn` and `-matchFederatesWithOn`.
    #[error("match behavior {0:?} unknown")]
    Match(String),
    /// `-expiresBefore`.
    #[error("date is not valid: {0:?} is not of the form \"2006-01-02 15:04:05 -0700 -07\"")]
    Date(String),
    /// `-format` of `bundle`.
    #[error("invalid format: {0:?}")]
    Format(String),
    /// `-instance` without a usable template.
    #[error("{0}")]
    Instance(&'static str),
    /// Any other error, with its text.
    #[error("{0}")]
    Message(String),

    /// A data file cannot be read.
    #[error("cannot read {}", path.display())]
    File {
        /// As given; `-` is standard input.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// A file is too large.
    #[error("{} is larger than {bytes_max} bytes", path.display())]
    FileTooLarge {
        /// As given.
        path: PathBuf,
        /// The limit.
        bytes_max: u64,
    },
    /// A file cannot be written.
    #[error("cannot write {}", path.display())]
    Write {
        /// As given.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// `migrate` between servers of different trust domains.
    #[error(
        "the source's trust domain is {from:?} and the target's {to:?}: nothing can be copied between \
         them"
    )]
    TrustDomains {
        /// The source's.
        from: String,
        /// The target's.
        to: String,
    },
    /// A data file is not the expected JSON.
    #[error("{}", path.display())]
    Json {
        /// As given.
        path: PathBuf,
        /// Where and why.
        source: serde_json::Error,
    },
    /// An item of a data file is invalid.
    #[error("entry {number}")]
    Item {
        /// Its position, from 1.
        number: usize,
        /// Why.
        source: Box<CliError>,
    },
    /// An item of a data file has a field of the wrong type.
    #[error("not a registration entry")]
    Shape(#[source] serde_json::Error),

    /// `hsm keys -sweep -yes` could not destroy every key.
    #[error("{kept} of the listed keys were not destroyed")]
    KeysKept {
        /// How many.
        kept: usize,
    },
    /// A `LocalVerb` failed.
    #[error(transparent)]
    Local(anyhow::Error),

    /// No server accepts connections at the socket.
    #[error(
        "cannot reach the server at unix:{}: {cause}; is it running, and is -socketPath right?",
        socket.display()
    )]
    Unreachable {
        /// Path that was tried.
        socket: PathBuf,
        /// The system's reason.
        cause: String,
    },
    /// No node could be called over the network, so nothing was sent.
    #[error("{0}")]
    NoNode(String),
    /// The connection was lost during a call, so the effect of the call is unknown.
    #[error("lost the connection to the server at {server}: {cause}")]
    Lost {
        /// `unix:PATH` or `HOST:PORT`.
        server: String,
        /// The transport's reason.
        cause: String,
    },
    /// The call timed out, so its effect is unknown.
    #[error("no answer from the server at {server} within {seconds} s")]
    NoAnswer {
        /// `unix:PATH` or `HOST:PORT`.
        server: String,
        /// The limit.
        seconds: u64,
    },
    /// The server returned an error.
    #[error(
        "rpc error: code = {} desc = {}{}",
        code_name(.0.code() as i32),
        .0.message(),
        remedy(.0).map(|remedy| format!("\n{remedy}")).unwrap_or_default()
    )]
    Refused(Box<tonic::Status>),
    /// The server has answered, but this program could misread its answer.
    #[error(transparent)]
    TooOld(TooOld),
    /// The response violates the API.
    #[error("the server's answer cannot be used: {0}")]
    Answer(String),
    /// Another error, with the action that failed.
    #[error("{doing}")]
    While {
        /// The action.
        doing: String,
        /// The error.
        source: Box<CliError>,
    },
    /// Some items of a batch failed, and are printed already.
    #[error("{0}")]
    Batch(&'static str),
    /// `plan` has printed differences. It has its own exit code, and no message.
    #[error("there are differences")]
    Differences,
    /// `healthcheck` failed.
    #[error("server is unhealthy: {0}")]
    Unhealthy(String),

    /// The temporary file of a long list cannot be read.
    #[error("cannot read the temporary file")]
    Spool(#[source] io::Error),
    /// The runtime did not start.
    #[error("cannot start the runtime")]
    Runtime(#[source] io::Error),
    /// Standard output or standard error cannot be written.
    #[error("cannot write the output")]
    Output(#[source] io::Error),
}

/// Rewrites each line with a [`CliError::Refused`] to `message (Code)`. It works on text, because
/// warnings and advice contain such errors too.
pub(crate) fn without_rpc_prefix(text: &str) -> String {
    let plain = |line: &str| {
        let (before, rest) = line.split_once("rpc error: code = ")?;
        let (code, message) = rest.split_once(" desc = ")?;
        Some(format!("{before}{message} ({code})"))
    };
    let lines = text
        .split('\n')
        .map(|line| plain(line).unwrap_or_else(|| line.to_owned()));
    lines.collect::<Vec<_>>().join("\n")
}

/// What to do about `Unimplemented`. SPIRE has that code for disabled features too. Only its messages, which Chancery's
/// servers share, distinguish them from a missing method.
pub(crate) fn remedy(status: &tonic::Status) -> Option<&'static str> {
    (status.code() == Code::Unimplemented).then(|| match status.message() {
        "JWT functionality is disabled" => {
            "To use JWT-SVIDs, remove issuance.disable_jwt_svids on every node"
        }
        "WIT functionality is disabled" | "WIT-SVID functionality is not yet implemented" => {
            "To use WIT-SVIDs, set issuance.enable_wit_svids on every node"
        }
        "WAG functionality is disabled" => "To use WAGs, set issuance.enable_wags on every node",
        "access token functionality is disabled" => {
            "To use access tokens, set issuance.enable_access_tokens on every node"
        }
        _ => {
            "The server does not offer this method: it is a SPIRE server, or more than one release older or newer than \
             this program. Use the command line of the server's release, or upgrade the older of the two.\n\
             Over the network, a server also hides some methods from callers without a role; `chancery whoami` shows yours."
        }
    })
}

impl CliError {
    /// For `map_err`: adds the action that failed.
    pub fn during(doing: &'static str) -> impl FnOnce(CliError) -> CliError {
        move |error| CliError::While {
            doing: doing.to_owned(),
            source: Box::new(error),
        }
    }

    /// The error for a call to `server` that ended with `status`.
    pub fn of_call(server: String, status: tonic::Status) -> CliError {
        // A status that the server sent has no source. One of the transport always has.
        let Some(cause) = std::error::Error::source(&status) else {
            return CliError::Refused(Box::new(status));
        };
        if let Some(error) = cause.downcast_ref::<TooOld>() {
            return CliError::TooOld(error.clone());
        }
        match cause.downcast_ref::<NoNode>() {
            Some(error) => CliError::NoNode(error.to_string()),
            None => CliError::Lost {
                server,
                cause: innermost(cause),
            },
        }
    }

    /// Whether no known server answers, and one with another key does. After a restore, a command that kept trying would
    /// seem to run, but never connect again.
    pub(crate) fn is_cluster_replaced(&self) -> bool {
        matches!(self.root(), CliError::NoNode(causes) if has_unknown_key(causes))
    }

    /// The error below all [`CliError::While`].
    pub fn root(&self) -> &CliError {
        match self {
            CliError::While { source, .. } => source.root(),
            error => error,
        }
    }

    /// A batch response has no result.
    pub fn no_result() -> CliError {
        CliError::Answer("it has no result".to_owned())
    }

    /// The error and its causes, separated by colons.
    pub fn with_causes(&self) -> String {
        let text = chancery_base::errors::chain(self);
        // Some of SPIRE's messages have several lines.
        let lines: Vec<_> = text.split('\n').map(printable).collect();
        lines.join("\n")
    }
}
