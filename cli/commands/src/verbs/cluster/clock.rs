//! `cluster clock`: the replicated time, by which records in the cluster's state begin and expire.

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Common, Session, request};
use chancery_admin_client::{output, text};
use chancery_api::chancery::cluster::v1::SetClockRequest;
use clap::{Args, Subcommand};

use super::{client, get_status};

/// The verbs of `cluster clock`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Shows the cluster clock, and how far this server's clock differs from those of the other voters
    Show(Show),
    /// Sets the cluster clock forward or back, and records that in the audit log
    Set(Set),
}

/// `cluster clock show`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery cluster clock show")]
pub(crate) struct Show {
    #[command(flatten)]
    common: Common,
}

/// `cluster clock set`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery cluster clock set -yes\n  \
    chancery cluster clock set -unix 1800000000 -yes\n\n\
    Use it after you have corrected clocks that were ahead for more than a day; a shorter jump is undone automatically. \
    Records then expire by the new time.")]
pub(crate) struct Set {
    /// New time, in seconds since 1970; by default the server's clock
    #[arg(
        long,
        value_name = "UNIX-TIME",
        default_value_t = 0,
        hide_default_value = true
    )]
    unix: i64,
    /// Sets the clock; without -yes the command only prints what it would do
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(super) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        match self {
            Self::Show(verb) => Session::run_on_one_node(&verb.common, host, async |session| {
                verb.show(session).await
            }),
            Self::Set(verb) => Session::run_on_one_node(&verb.common, host, async |session| {
                verb.set(session).await
            }),
        }
    }
}

impl Show {
    async fn show(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let status = get_status(session, &mut client).await?;
        if session.is_json() {
            let value = serde_json::json!({
                "cluster_clock_ms": status.cluster_clock_ms,
                "clock_offset_ms": status.clock_offset_ms,
            });
            return session.out(&output::value_json(&value)?);
        }
        let last = text::date(status.cluster_clock_ms.div_euclid(1_000));
        let offset = match status.clock_offset_ms {
            None => "not known: no majority has told its clocks".to_owned(),
            Some(ms) => format!("the voters' median is {ms:+} ms from it"),
        };
        session.out(&format!(
            "Cluster clock : {last}, at the last write\nAsked node    : {offset}\n"
        ))
    }
}

impl Set {
    async fn set(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let unix_ms = self.unix.checked_mul(1_000).ok_or(CliError::Range {
            what: "unix",
            value: self.unix,
        })?;
        if !self.yes {
            let to = match self.unix {
                0 => "the clock of the asked node".to_owned(),
                seconds => text::date(seconds),
            };
            return session.out(&format!(
                "Would set the cluster's time to {to}: look at `chancery cluster clock show`, then repeat with -yes.\n"
            ));
        }
        let mut client = client(session).await?;
        let call = client.set_clock(request(SetClockRequest { unix_ms }));
        let set = session.call(call).await?;
        if session.is_json() {
            let value = serde_json::json!({
                "before_unix_ms": set.before_unix_ms,
                "unix_ms": set.unix_ms,
            });
            return session.out(&output::value_json(&value)?);
        }
        let at = |ms: i64| text::date(ms.div_euclid(1_000));
        session.out(&format!(
            "The cluster's time was {} and is {}.\n",
            at(set.before_unix_ms),
            at(set.unix_ms)
        ))
    }
}
