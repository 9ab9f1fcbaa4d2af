//! `department enrol`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session, request};
use chancery_admin_client::target::absolute;
use chancery_admin_client::{output, text};
use chancery_api::chancery::department::v1::{EnrolDepartmentRequest, EnrolDepartmentResponse};
use chancery_base::output::{Existing, Output};
use chancery_base::printable;
use chancery_cli::is_stdout;
use chancery_config::HostPort;
use clap::Args;
use serde_json::{Map, json};

use super::{DepartmentKind, client, get};
use crate::flags::seconds;

/// `department enrol`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery department enrol shop -sharedTrustDomain\n  \
    chancery department enrol payments -nodes 5 -ttl 2h -parentAddress root.example.org:8081 -write payments.json\n\n\
    A department that is not isolated needs -sharedTrustDomain until it has a cluster. On a terminal, the command asks instead.")]
pub(crate) struct Enrol {
    /// Name of the department
    #[arg(value_name = "NAME")]
    name: String,
    /// Number of servers that may use the token; by default 3
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16))]
    nodes: Option<u32>,
    /// Node ID of a server that waits for admission; may be repeated. The other servers ignore the file
    #[arg(
        long,
        value_name = "ID",
        value_delimiter = ',',
        conflicts_with = "nodes"
    )]
    member: Vec<u64>,
    /// A new cluster that attaches with this file replaces the department's present one, which is retired then
    #[arg(long, conflicts_with = "member")]
    replaces: bool,
    #[command(flatten)]
    kind: DepartmentKind,
    /// Lifetime of the token; by default 24h
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    ttl: Option<u32>,
    /// For how long after its SVID has expired a server may attach again by itself; by default 168h, 0s for never
    #[arg(long = "returnWithin", value_name = "DURATION", value_parser = seconds)]
    return_within: Option<u32>,
    /// Address at which the department reaches this cluster; may be repeated. By default api.external_address, or those of the servers
    #[arg(
        long = "parentAddress",
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    parent_addresses: Vec<HostPort>,
    /// File to write, readable by its owner alone, or - for standard output; by default NAME.enrolment.json. An existing file is replaced
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Enrol {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let ttl = i64::from(self.ttl.unwrap_or(0));
        let members = BTreeSet::from_iter(&self.member);
        let count = u32::try_from(members.len()).unwrap_or(u32::MAX);
        let message = EnrolDepartmentRequest {
            name: self.name.clone(),
            nodes: self.nodes.unwrap_or(count),
            return_within: self.return_within,
            replaces: self.replaces,
            ttl: ttl.try_into().map_err(|_| CliError::Range {
                what: "TTL",
                value: ttl,
            })?,
            servers: self
                .parent_addresses
                .iter()
                .map(ToString::to_string)
                .collect(),
        };
        let path = self
            .write
            .clone()
            .unwrap_or_else(|| format!("{}.enrolment.json", self.name).into());
        let failed = |source| CliError::Write {
            path: path.clone(),
            source,
        };
        // The server returns the token only once, so the file is created first.
        let target = (!is_stdout(&path)).then(|| Output::open(&path, 0o600, Existing::Replace));
        let target = target.transpose().map_err(failed)?;
        let department = get(session, &self.name).await?;
        self.kind.confirm(session, &department)?;
        let mut client = client(session).await?;
        let mut enrolment = session
            .call(client.enrol_department(request(message)))
            .await?;
        if !members.is_empty() {
            let mut file: Map<_, _> = serde_json::from_str(&enrolment.file)
                .map_err(|_| CliError::Message("the server's enrolment is not JSON".into()))?;
            file.insert("members".to_owned(), json!(members));
            enrolment.file = format!("{:#}\n", json!(file));
        }
        let path = if let Some(target) = target {
            target.finish(enrolment.file.as_bytes()).map_err(failed)?;
            absolute(&path).display().to_string()
        } else {
            session.out(&enrolment.file)?;
            path.display().to_string()
        };
        let text = match session.is_json() {
            true => output::value_json(&json!({
                "path": path,
                "trust_domain": enrolment.trust_domain,
                "nodes": enrolment.nodes,
                "expires_at": enrolment.expires_at,
            }))?,
            false => next_steps(&enrolment, &path),
        };
        session.host().report_on(self.write.as_deref(), &text)
    }
}

fn next_steps(enrolment: &EnrolDepartmentResponse, path: &str) -> String {
    let nodes = text::count(enrolment.nodes as usize, "node", "nodes");
    let until = text::date(enrolment.expires_at);
    if is_stdout(path) {
        return format!("Keep the enrolment secret: its token admits {nodes} until {until}.\n");
    }
    let (shown, trust_domain) = (printable(path), &enrolment.trust_domain);
    format!(
        "Wrote {shown}. Keep it secret: its token admits {nodes} until {until}.\n\
         Copy it to each node of the department's cluster with mode 0600, and set in their configuration:\n\n  \
         trust_domain = {trust_domain:?}\n\n  \
         [upstream]\n  \
         enrolment_file = {path:?}\n"
    )
}
