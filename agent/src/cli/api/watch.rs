use std::io::Write as _;

use chancery_base::environment::Stopwatch;
use chancery_client::workload::Updates;
use clap::{Args, Subcommand};

use super::{revocations, text, x509};
use crate::cli::print;
use crate::cli::socket;

#[derive(Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  \
        chancery-agent api watch\n  \
        chancery-agent api watch revocations"
)]
pub(in crate::cli) struct Watch {
    #[command(subcommand)]
    what: Option<What>,
    #[command(flatten)]
    socket: socket::SocketFlags,
}

#[derive(Subcommand)]
enum What {
    /// Prints the revoked identities of swarms, then each new revocation
    Revocations(revocations::Watch),
}

impl Watch {
    /// Runs until it is interrupted, also while no agent answers.
    pub(super) async fn run(self) -> anyhow::Result<()> {
        if let Some(What::Revocations(revocations)) = self.what {
            return revocations.run().await;
        }
        let mut updates = Updates::new(self.socket.find()?);
        let mut since = Stopwatch::start();
        loop {
            let answer = tokio::select! {
                answer = updates.next() => answer,
                _ = tokio::signal::ctrl_c() => return Ok(()),
            };
            match answer.and_then(|answer| x509::read(&answer)) {
                Ok((svids, federated)) => {
                    print(&text::svids(&svids, federated.iter(), since.elapsed())?)?;
                    since = Stopwatch::start();
                }
                Err(error) if error.is_final() => return Err(error.into()),
                Err(error) => {
                    let error = anyhow::Error::from(error);
                    writeln!(std::io::stderr(), "{error:#}")?;
                }
            }
        }
    }
}
