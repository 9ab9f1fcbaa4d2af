//! `api`: calls the Workload API as a workload. Flags, output and files match SPIRE's agent.

mod bundles;
mod jwt;
mod revocations;
mod text;
mod watch;
mod wit;
mod wpt;
mod x509;

pub(super) use chancery_cli::duration;
use std::time::Duration;

use anyhow::bail;
use chancery_client::workload::{Client, ClientError};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::Value;

use crate::cli::{identities, socket};

#[derive(Subcommand)]
pub(super) enum Api {
    /// Fetches the SVIDs or bundles of this process (default: X.509-SVIDs)
    Fetch(Fetch),
    /// Validates the SVID of another workload
    #[command(
        subcommand,
        after_help = "Example:\n  chancery-agent api validate jwt -audience db -svid \"$TOKEN\""
    )]
    Validate(Validate),
    /// Prints X.509-SVIDs now and whenever they change, or revocations
    Watch(watch::Watch),
}

/// Without a subcommand this is `api fetch x509`.
#[derive(Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  \
        chancery-agent api fetch\n  \
        chancery-agent api fetch jwt -audience db"
)]
pub(super) struct Fetch {
    #[command(subcommand)]
    what: Option<What>,
    #[command(flatten)]
    x509: x509::X509,
}

#[derive(Subcommand)]
enum What {
    /// Fetches X.509-SVIDs with their bundles
    X509(x509::X509),
    /// Fetches JWT-SVIDs for an audience, and the keys that verify them
    Jwt(jwt::Fetch),
    /// Fetches WIT-SVIDs, and the keys that verify them
    Wit(wit::Fetch),
    /// Fetches a WIT-SVID and a proof token for one request, as HTTP headers
    Wpt(wpt::Fetch),
    /// Fetches the bundles of this trust domain and of those that it federates with
    Bundles(bundles::Bundles),
}

#[derive(Subcommand)]
pub(super) enum Validate {
    /// Validates a JWT-SVID
    Jwt(jwt::Validate),
}

impl Api {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Fetch(fetch) => match fetch.what {
                None => fetch.x509.run().await,
                Some(What::X509(x509)) => x509.run().await,
                Some(What::Jwt(jwt)) => jwt.run().await,
                Some(What::Wit(wit)) => wit.run().await,
                Some(What::Wpt(wpt)) => wpt.run().await,
                Some(What::Bundles(bundles)) => bundles.run().await,
            },
            Self::Validate(Validate::Jwt(jwt)) => jwt.run().await,
            Self::Watch(watch) => watch.run().await,
        }
    }
}

/// Flags of every command.
#[derive(Args)]
struct Common {
    #[command(flatten)]
    socket: socket::SocketFlags,
    /// Timeout for each response, such as 500ms, 1s or 2m; 0s waits forever
    #[arg(long, default_value = default_timeout(), value_parser = duration)]
    timeout: Duration,
    /// Output format
    #[arg(short, long, alias = "format", value_enum, default_value_t = Output::Pretty)]
    output: Output,
}

fn default_timeout() -> &'static str {
    if super::is_spire_agent() { "5s" } else { "1s" }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    /// For people
    Pretty,
    /// For programs: the messages of the Workload API
    Json,
}

impl Common {
    async fn connect(self: &Common) -> anyhow::Result<Client> {
        let socket = self.socket.find()?;
        self.within(Client::connect(&socket)).await
    }

    async fn within<T>(
        &self,
        answer: impl Future<Output = Result<T, ClientError>>,
    ) -> anyhow::Result<T> {
        if self.timeout.is_zero() {
            return Ok(answer.await?);
        }
        let timeout = self.timeout;
        match tokio::time::timeout(timeout, answer).await {
            Ok(answer) => Ok(answer?),
            Err(_) => {
                bail!(
                    "no response from the agent within {timeout:?}; use -timeout to wait longer, or run `chancery-agent healthcheck`"
                )
            }
        }
    }

    /// If the agent refuses a call for `spiffe_id`, the error names the identities that this process has.
    async fn for_id<T>(
        &self,
        client: &mut Client,
        spiffe_id: Option<&str>,
        call: impl AsyncFnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> anyhow::Result<T> {
        let answer = self.within(call(client)).await;
        match answer {
            Ok(answer) => Ok(answer),
            Err(error) => Err(identities::add_to(error, client, spiffe_id).await),
        }
    }

    fn is_json(&self) -> bool {
        self.output == Output::Json
    }
}

/// One line, with the keys in alphabetical order.
pub(super) fn json_line(mut value: Value) -> String {
    value.sort_all_objects();
    format!("{value}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_without_a_unit_is_an_error() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1_500)));
        for wrong in ["", "1", "s", "-1s", "1 s", "99999999999s"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }
}
