//! `api watch revocations`.

use std::io::Write as _;
use std::path::PathBuf;

use chancery_api::chancery::swarm::v1::{Revocation, Withdrawal};
use chancery_base::printable;
use chancery_client::workload::Updates;
use clap::Args;
use serde_json::json;

use super::text::date;
use super::{Output, json_line};
use crate::cli::{print, socket};

#[derive(Args)]
#[command(after_help = "Example:\n  chancery-agent api watch revocations -output json")]
pub(super) struct Watch {
    /// Socket of the Workload API (default: SPIFFE_ENDPOINT_SOCKET)
    #[arg(long = "socketPath", value_name = "PATH")]
    socket_path: Option<PathBuf>,
    /// Output format
    #[arg(short, long, alias = "format", value_enum, default_value_t = Output::Pretty)]
    output: Output,
}

impl Watch {
    /// Runs until it is interrupted, also while no agent answers.
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let mut updates = Updates::revocations(socket::find(self.socket_path)?);
        let mut is_current = false;
        loop {
            let update = tokio::select! {
                update = updates.next() => update,
                _ = tokio::signal::ctrl_c() => return Ok(()),
            };
            match update {
                Ok(update) => {
                    let lines = update.revocations.iter().map(|r| line(r, self.output));
                    let withdrawals = update.withdrawals.iter();
                    let lines = lines.chain(withdrawals.map(|w| withdrawal_line(w, self.output)));
                    print(&lines.collect::<String>())?;
                    if update.current && !std::mem::replace(&mut is_current, true) {
                        writeln!(std::io::stderr(), "Waiting for new revocations.")?;
                    }
                }
                Err(error) if error.is_final() || error.is_unimplemented() => {
                    return Err(error.into());
                }
                Err(error) => {
                    is_current = false;
                    writeln!(std::io::stderr(), "{}", printable(&error.to_string()))?;
                }
            }
        }
    }
}

fn line(revocation: &Revocation, output: Output) -> String {
    let Revocation {
        id,
        revoked_at,
        until,
    } = revocation;
    match output {
        // Strings, as all 64-bit integers in protobuf's JSON format.
        Output::Json => json_line(
            json!({"id": id, "revoked_at": revoked_at.to_string(), "until": until.to_string()}),
        ),
        Output::Pretty => {
            let (id, from, until) = (printable(id), date(*revoked_at), date(*until));
            format!("{id} revoked at {from} until {until}\n")
        }
    }
}

/// The JSON form has no `id`, so that a reader that knows only revocations cannot take it for one.
fn withdrawal_line(withdrawal: &Withdrawal, output: Output) -> String {
    let (id, at) = (&withdrawal.id, withdrawal.withdrawn_at);
    match output {
        Output::Json => json_line(json!({"withdrawn_id": id, "withdrawn_at": at.to_string()})),
        Output::Pretty => format!("{} unrevoked at {}\n", printable(id), date(at)),
    }
}
