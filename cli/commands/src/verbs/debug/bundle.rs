//! `debug bundle`.

use std::path::PathBuf;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_admin_client::{input, output};
use chancery_api::chancery::cluster::v1::StatusRequest;
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::inspect::v1::GetDiagnosticsRequest;
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::settings::v1::GetSettingsRequest;
use chancery_api::chancery::settings::v1::settings_client::SettingsClient;
use chancery_debug_bundle::{Bundle, json_without_secrets, summary};
use clap::Args;
use prost::Message;
use serde_json::json;

/// `debug bundle`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  chancery debug bundle -file report.tar.gz\n\n\
    It works without a quorum. The archive names what it lacks, and has no keys, PINs or tokens."
)]
pub(crate) struct Flags {
    /// The archive to write, or - for standard output; by default chancery-debug-TIME.tar.gz
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

impl Flags {
    pub(super) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        Session::run(&self.common, host, async |session| {
            let bundle = collect(session).await?;
            let missing = bundle.missing().to_vec();
            input::warn(&missing, session.host())?;
            let host = session.host();
            let stdout = (!host.stdout_is_terminal).then_some(&mut host.stdout);
            let path = bundle
                .write("chancery", self.file.as_deref(), stdout)
                .map_err(|error| CliError::Message(error.to_string()))?;
            let report = json!({"file": path.to_string_lossy(), "missing": missing});
            let text = match session.is_json() {
                true => output::struct_json(&report)?,
                false => summary(&path),
            };
            session.host().report_on(Some(&path), &text)
        })
    }
}

async fn collect(session: &mut Session<'_, '_>) -> Result<Bundle, CliError> {
    let (channel, mut bundle) = (session.channel().await?, Bundle::default());
    let status = session
        .call(ClusterClient::new(channel.clone()).status(request(StatusRequest {})))
        .await?;
    bundle.add(
        "status.json",
        as_json("chancery.cluster.v1.StatusResponse", &status)?,
    );
    match session
        .call(
            SettingsClient::new(channel.clone())
                .get_settings(request(GetSettingsRequest::default())),
        )
        .await
    {
        Ok(settings) => bundle.add(
            "settings.json",
            as_json("chancery.settings.v1.GetSettingsResponse", &settings)?,
        ),
        Err(error) => bundle.lacks("the settings", &error.with_causes()),
    }
    let mut versions = format!("command line: chancery {}\n", env!("CARGO_PKG_VERSION"));
    let mut client = InspectClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    for node_id in status
        .members
        .iter()
        .filter_map(|member| member.id.parse().ok())
    {
        let part = format!("the metrics and the log of node {node_id}");
        match session
            .call(client.get_diagnostics(request(GetDiagnosticsRequest { node_id })))
            .await
        {
            Ok(node) => {
                versions += &format!("node {node_id}: {}\n", node.version);
                bundle.add(&format!("node-{node_id}/metrics.txt"), node.metrics);
                bundle.add(&format!("node-{node_id}/log.txt"), node.log);
            }
            Err(error) => bundle.lacks(&part, &error.with_causes()),
        }
    }
    bundle.add("versions.txt", versions);
    Ok(bundle)
}

fn as_json(full_name: &str, message: &impl Message) -> Result<String, CliError> {
    serde_json::from_str(&output::message_json(full_name, message)?)
        .map(json_without_secrets)
        .map_err(|error| CliError::Answer(error.to_string()))
}
