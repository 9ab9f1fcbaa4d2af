//! `audit`: search, export and verify the audit logs.

mod archive;
mod checkpoints;
mod copies;
mod export;
mod hosts;
mod missing_nodes;
mod newest;
mod pretty;
mod search;
mod source;
mod times;
mod trace;
mod verify;
mod words;

use clap::Subcommand;

pub use self::newest::newest;
pub use self::newest::{AuditEvent, AuditPage};
use self::source::Place;
pub use self::source::Reading;
pub use self::times::Moment;
pub use self::trace::TraceStep;
pub use self::trace::steps;
use crate::error::CliError;
use crate::host::Host;
use crate::session::Session;

/// The verbs of `audit`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Finds events in the logs of all servers
    Search(Box<search::Search>),
    /// Shows who received a certificate or token, and who allowed that
    Trace(trace::Trace),
    /// Prints the last events of all servers as JSON Lines
    Tail(export::Tail),
    /// Prints the events of all servers as JSON Lines, for a SIEM
    Export(export::Export),
    /// Copies the signed logs of all servers into a folder, or adds their new events to it
    Archive(archive::Flags),
    /// Prints the latest signed checkpoints, to keep them elsewhere
    Checkpoints(checkpoints::Checkpoints),
    /// Checks copies of audit directories; needs no server
    Verify(verify::Verify),
}

impl Verb {
    /// Runs the verb.
    pub fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        match &self {
            Verb::Search(verb) if verb.all_contexts.is_set => {
                crate::all_contexts::run(verb.place.common.output, host, async |s| {
                    verb.run(s).await
                })
            }
            Verb::Search(verb) => {
                Session::run(&verb.place.common, host, async |s| verb.run(s).await)
            }
            Verb::Trace(verb) => {
                Session::run(&verb.place.common, host, async |s| verb.run(s).await)
            }
            Verb::Tail(verb) => Session::run(verb.common(), host, async |s| verb.run(s).await),
            Verb::Export(verb) => Session::run(verb.common(), host, async |s| verb.run(s).await),
            Verb::Checkpoints(verb) => {
                Session::run(&verb.common, host, async |s| verb.run(s).await)
            }
            Verb::Archive(verb) => Session::run(&verb.common, host, async |s| verb.run(s).await),
            Verb::Verify(verb) => verb.run(host),
        }
    }
}

/// Part of the command line's fuzz target.
pub fn read_as_every_input(bytes: &[u8]) {
    let _ = trace::fingerprint_of(bytes);
    let text = String::from_utf8_lossy(bytes);
    let _ = (times::Moment::parse(&text), search::serials(&text));
    let _ = (words::matches(&text), newest::Older::parse(&text));
    if let Ok(event) = serde_json::from_slice(bytes) {
        assert!(!pretty::summary(&event).contains(['\n', '\u{1b}']));
    }
}
