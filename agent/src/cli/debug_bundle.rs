//! `debug bundle`.

use std::io::{IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use chancery_api::chancery::workload::v1::GetDiagnosticsRequest;
use chancery_api::chancery::workload::v1::conditions_client::ConditionsClient;
use chancery_client::workload::{ClientError, connect};
use chancery_debug_bundle::{Bundle, summary};
use clap::Args;

use super::{print, socket};

const LIMIT: Duration = Duration::from_secs(10);

#[derive(Args)]
#[command(
    after_help = "Example:\n  sudo chancery-agent debug bundle -file report.tar.gz\n\n\
    It needs root or the agent's own user. The archive has no keys or tokens."
)]
pub(super) struct Flags {
    #[command(flatten)]
    socket: socket::SocketFlags,
    /// The archive to write, or - for standard output; by default chancery-agent-debug-TIME.tar.gz
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl Flags {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let channel = connect(&self.socket.find()?)
            .await
            .context("the agent does not serve workloads yet, so only its own log can say why")?;
        let agent = tokio::time::timeout(
            LIMIT,
            ConditionsClient::new(channel).get_diagnostics(GetDiagnosticsRequest {}),
        )
        .await
        .with_context(|| format!("no response from the agent within {LIMIT:?}"))?
        .map_err(ClientError::from)?
        .into_inner();
        let mut bundle = Bundle::default();
        if agent.metrics.is_empty() {
            bundle.lacks(
                "the metrics",
                "the agent records them only with metrics.address",
            );
        }
        if agent.settings.is_empty() {
            bundle.lacks(
                "the settings",
                "they are in SPIRE's agent.conf, which may have secrets",
            );
        }
        bundle.add("versions.txt", agent.version + "\n");
        bundle.add("status.json", agent.status);
        bundle.add("settings.json", agent.settings);
        bundle.add("metrics.txt", agent.metrics);
        bundle.add("log.txt", agent.log);
        for line in bundle.missing() {
            writeln!(std::io::stderr(), "warning: {line}")?;
        }
        let stdout = Some(std::io::stdout()).filter(|stdout| !stdout.is_terminal());
        let path = bundle.write("chancery-agent", self.file.as_deref(), stdout)?;
        match chancery_cli::is_stdout(&path) {
            true => Ok(write!(std::io::stderr(), "{}", summary(&path))?),
            false => print(&summary(&path)),
        }
    }
}
