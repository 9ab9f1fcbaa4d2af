//! `logger` and `debug`: commands for the admin socket. Flags and output match SPIRE's agent.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use chancery_api::spire::agent::debug::v1::debug_client::DebugClient;
use chancery_api::spire::agent::debug::v1::{GetInfoRequest, GetInfoResponse};
use chancery_api::spire::api::agent::logger::v1 as api;
use chancery_api::spire::api::agent::logger::v1::logger_client::LoggerClient;
use chancery_api::spire::api::types::LogLevel;
use chancery_base::printable;
use chancery_client::wire;
use chancery_client::workload::{ClientError, connect};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::api::{Output, json_line};
use super::print;

/// A running agent answers at once.
const LIMIT: Duration = Duration::from_secs(5);

/// Flags of every command.
#[derive(Args)]
pub(super) struct Common {
    /// The agent's admin_socket_path
    #[arg(
        long = "socketPath",
        value_name = "PATH",
        default_value = default_socket()
    )]
    socket_path: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Pretty)]
    output: Output,
}

fn default_socket() -> &'static str {
    match super::is_spire_agent() {
        true => "/tmp/spire-agent/private/admin.sock",
        false => "/run/chancery-agent/admin/api.sock",
    }
}

#[derive(Subcommand)]
pub(super) enum Logger {
    /// Shows the current log level and the one at start
    #[command(after_help = "Example:\n  chancery-agent logger get")]
    Get(Common),
    /// Sets the log level until the agent restarts
    #[command(after_help = "Example:\n  chancery-agent logger set -level debug")]
    Set {
        /// The new level: panic, fatal, error, warn, info, debug or trace
        #[arg(long, value_parser = level)]
        level: LogLevel,
        #[command(flatten)]
        common: Common,
    },
    /// Resets the log level to the one at start
    #[command(after_help = "Example:\n  chancery-agent logger reset")]
    Reset(Common),
}

#[derive(Subcommand)]
pub(super) enum Debug {
    /// Shows the agent's SVID, its last sync and the number of cached SVIDs
    #[command(after_help = "Example:\n  chancery-agent debug getinfo")]
    Getinfo(Common),
    /// Writes one archive for a bug report: status, settings, version, metrics and recent log lines
    Bundle(super::debug_bundle::Flags),
}

impl Common {
    async fn call<T>(
        &self,
        call: impl AsyncFnOnce(Channel) -> Result<Response<T>, Status>,
    ) -> anyhow::Result<T> {
        let response = tokio::time::timeout(LIMIT, async {
            let channel = connect(&self.socket_path.clone().into()).await;
            let channel = channel.context("this command needs the agent's admin_socket_path")?;
            anyhow::Ok(call(channel).await.map_err(ClientError::from)?.into_inner())
        });
        let late = || format!("no response from the agent within {LIMIT:?}");
        response.await.ok().with_context(late)?
    }

    fn print(&self, pretty: &str, json: Value) -> anyhow::Result<()> {
        match self.output {
            Output::Pretty => print(pretty),
            Output::Json => print(&json_line(json)),
        }
    }
}

impl Logger {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let (Self::Get(common) | Self::Set { common, .. } | Self::Reset(common)) = &self;
        let levels = common.call(async |channel| {
            let mut client = LoggerClient::new(channel);
            match self {
                Self::Get(_) => client.get_logger(api::GetLoggerRequest {}).await,
                Self::Reset(_) => client.reset_log_level(api::ResetLogLevelRequest {}).await,
                Self::Set { level, .. } => {
                    let new_level = level.into();
                    client
                        .set_log_level(api::SetLogLevelRequest { new_level })
                        .await
                }
            }
        });
        let levels = levels.await?;
        let levels = [levels.current_level(), levels.launch_level()].map(|l| l.as_str_name());
        let [current, launch] = levels.map(|name| name.replace("WARN", "warning").to_lowercase());
        common.print(
            &format!("Logger Level : {current}\nLaunch Level : {launch}\n\n"),
            json!({ "current_level": levels[0], "launch_level": levels[1] }),
        )
    }
}

fn level(name: &str) -> Result<LogLevel, &'static str> {
    let level = LogLevel::from_str_name(&name.to_uppercase().replace("WARNING", "WARN"));
    let level = level.filter(|level| *level != LogLevel::Unspecified);
    level.ok_or("must be panic, fatal, error, warn, info, debug or trace")
}

impl Debug {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let common = match self {
            Self::Getinfo(common) => common,
            Self::Bundle(flags) => return flags.run().await,
        };
        let info = common.call(async |c| DebugClient::new(c).get_info(GetInfoRequest {}).await);
        let info = info.await?;
        common.print(&info_text(&info)?, info_json(&info))
    }
}

fn info_text(info: &GetInfoResponse) -> anyhow::Result<String> {
    let time = |unix| anyhow::Ok(OffsetDateTime::from_unix_timestamp(unix)?.format(&Rfc3339)?);
    let uptime = match (info.uptime / 3_600, info.uptime / 60 % 60, info.uptime % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    };
    let last_sync = match info.last_sync_success {
        0 => "(never)".into(),
        unix => time(unix)?,
    };
    let mut text = "Agent Debug Info:\n".to_owned();
    for (name, value) in [
        ("Uptime:", uptime),
        ("Last Sync Success:", last_sync),
        (
            "Cached X.509 SVIDs:",
            info.cached_x509_svids_count.to_string(),
        ),
        ("Cached JWT SVIDs:", info.cached_jwt_svids_count.to_string()),
        (
            "Cached SVID Store X.509 SVIDs:",
            info.cached_svidstore_x509_svids_count.to_string(),
        ),
    ] {
        writeln!(text, "  {name:<33}{value}")?;
    }
    text.push_str("  SVID Chain:\n");
    for (at, certificate) in info.svid_chain.iter().enumerate() {
        let id = certificate
            .id
            .as_ref()
            .map_or("(none)".into(), |id| wire::id(Some(id)));
        writeln!(text, "    [{at}] SPIFFE ID:  {}", printable(&id))?;
        writeln!(
            text,
            "        Subject:    {}",
            printable(&certificate.subject)
        )?;
        writeln!(
            text,
            "        Expires At: {}",
            time(certificate.expires_at)?
        )?;
    }
    Ok(text)
}

/// In protobuf's JSON mapping, where 64-bit integers are strings.
fn info_json(info: &GetInfoResponse) -> Value {
    let chain = info.svid_chain.iter().map(|certificate| {
        let id = certificate.id.as_ref();
        json!({
            "id": id.map(|id| json!({ "trust_domain": id.trust_domain, "path": id.path })),
            "expires_at": certificate.expires_at.to_string(),
            "subject": certificate.subject,
        })
    });
    json!({
        "svid_chain": Vec::from_iter(chain),
        "uptime": info.uptime,
        "svids_count": info.cached_x509_svids_count,
        "last_sync_success": info.last_sync_success.to_string(),
        "cached_x509_svids_count": info.cached_x509_svids_count,
        "cached_jwt_svids_count": info.cached_jwt_svids_count,
        "cached_svidstore_x509_svids_count": info.cached_svidstore_x509_svids_count,
    })
}
