use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use chancery_api::chancery::cluster::v1::Condition;
use chancery_api::chancery::workload::v1::ListConditionsRequest;
use chancery_api::chancery::workload::v1::conditions_client::ConditionsClient;
use chancery_api::grpc::health::v1::HealthCheckRequest;
use chancery_api::grpc::health::v1::health_client::HealthClient;
use chancery_base::release::Release;
use chancery_base::{environment, printable};
use chancery_client::version;
use chancery_client::workload::{self as client, Client, ClientError, Socket};
use clap::Args;
use serde_json::{Value, json};
use tonic::Code;

use super::api::{Output, json_line};
use super::print;
use crate::cli::socket;
use crate::workload::ensure_serving;

/// A running agent answers at once.
const LIMIT: Duration = Duration::from_secs(5);

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    chancery-agent healthcheck -verbose\n  \
    chancery-agent healthcheck -check -output json")]
pub(super) struct Healthcheck {
    #[command(flatten)]
    socket: socket::SocketFlags,
    /// Accepted for compatibility with SPIRE; has no effect
    #[arg(long = "shallow")]
    _shallow: bool,
    /// Prints what is checked
    #[arg(long)]
    verbose: bool,
    /// Also fails if the agent serves workloads, but reports a problem (a condition)
    #[arg(long)]
    check: bool,
    /// Format of the output: pretty or json
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "pretty",
        hide_possible_values = true
    )]
    output: Output,
}

impl Healthcheck {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let socket = self.socket.find()?;
        let is_json = self.output == Output::Json;
        if self.verbose && !is_json {
            print(&format!("Checking agent health at {socket}...\n"))?;
        }
        let (checked, conditions) = tokio::join!(
            tokio::time::timeout(LIMIT, check(&socket)),
            tokio::time::timeout(LIMIT, conditions(&socket)),
        );
        let checked = checked.unwrap_or_else(|_| bail!("no answer within {LIMIT:?}"));
        let conditions = conditions.ok().flatten().unwrap_or_default();
        if is_json {
            let conditions: Vec<_> = conditions.iter().map(as_json).collect();
            print(&json_line(
                json!({"healthy": checked.is_ok(), "conditions": conditions}),
            ))?;
        } else {
            conditions.iter().for_each(warn);
        }
        checked.context("agent is unhealthy")?;
        ensure!(
            conditions.is_empty() || !self.check,
            "the agent serves workloads, but reports a problem"
        );
        match is_json {
            true => Ok(()),
            false => print("Agent is healthy.\n"),
        }
    }
}

/// `None` if the agent cannot be asked, or is SPIRE's.
async fn conditions(socket: &Socket) -> Option<Vec<Condition>> {
    let mut client = ConditionsClient::new(client::connect(socket).await.ok()?);
    let answer = client
        .list_conditions(ListConditionsRequest {})
        .await
        .ok()?;
    Some(answer.into_inner().conditions)
}

fn warn(condition: &Condition) {
    let age = environment::now().saturating_sub(condition.since).max(0);
    let [cause, name, severity, remedy, runbook] = [
        &condition.cause,
        &condition.name,
        &condition.severity,
        &condition.remedy,
        &condition.runbook,
    ]
    .map(|text| printable(text));
    let _ = writeln!(
        std::io::stderr(),
        "Warning: {cause}\n  {name} ({severity}) for {age} s\n  {remedy}\n  See {runbook}"
    );
}

fn as_json(condition: &Condition) -> Value {
    json!({
        "name": condition.name,
        "severity": condition.severity,
        "subject": Some(&condition.subject).filter(|subject| !subject.is_empty()),
        "since": condition.since,
        "cause": condition.cause,
        "remedy": condition.remedy,
        "runbook": condition.runbook,
    })
}

/// Asks the agent for its health, and checks that the Workload API serves this process.
async fn check(socket: &Socket) -> anyhow::Result<()> {
    let channel = client::connect(socket).await?;
    let mut health = HealthClient::new(channel.clone());
    match health.check(HealthCheckRequest::default()).await {
        Ok(answer) => {
            if version::is_too_old(answer.metadata()) {
                let _ = writeln!(
                    std::io::stderr(),
                    "Warning: the running agent is more than one release older than this command ({}); upgrade and restart it",
                    Release::CURRENT
                );
            }
            ensure_serving(&answer)?;
        }
        // Not every agent has a health service.
        Err(status) if status.code() == Code::Unimplemented => {}
        Err(status) => return Err(ClientError::from(status).into()),
    }
    // An agent may be healthy and yet unable to attest its callers.
    match Client::from(channel).x509_bundles().await {
        Ok(_) => Ok(()),
        // This process has no identity, or called too often.
        Err(ClientError::Refused(status))
            if matches!(
                status.code(),
                Code::PermissionDenied | Code::ResourceExhausted | Code::Unimplemented
            ) =>
        {
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}
