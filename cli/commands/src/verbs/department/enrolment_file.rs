//! The file with which a department's own cluster attaches without `chancery join`, as on Kubernetes.

use std::collections::BTreeSet;
use std::path::Path;

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Session, request};
use chancery_admin_client::target::absolute;
use chancery_admin_client::{output, text};
use chancery_api::chancery::department::v1::{EnrolDepartmentRequest, EnrolDepartmentResponse};
use chancery_base::output::{Existing, Output};
use chancery_base::printable;
use chancery_cli::is_stdout;
use chancery_config::HostPort;
use serde_json::{Map, json};

use super::{DepartmentKind, client, get};

/// What `invite department -write` asks for. `None` takes the server's default.
pub(crate) struct EnrolmentFile<'a> {
    pub(crate) department: &'a str,
    pub(crate) kind: &'a DepartmentKind,
    pub(crate) may_create_department: bool,
    pub(crate) nodes: Option<u32>,
    /// If there are any, the other servers ignore the file.
    pub(crate) members: &'a [u64],
    pub(crate) replaces: bool,
    pub(crate) ttl: Option<u32>,
    pub(crate) return_within: Option<u32>,
    pub(crate) parent_addresses: &'a [HostPort],
    pub(crate) path: &'a Path,
}

impl EnrolmentFile<'_> {
    pub(crate) async fn write(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let ttl = i64::from(self.ttl.unwrap_or(0));
        let members = BTreeSet::from_iter(self.members);
        let count = u32::try_from(members.len()).unwrap_or(u32::MAX);
        let message = EnrolDepartmentRequest {
            name: self.department.to_owned(),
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
        let path = self.path;
        let failed = |source| CliError::Write {
            path: path.to_owned(),
            source,
        };
        // The server returns the token only once, so the file is created first.
        let target = (!is_stdout(path)).then(|| Output::open(path, 0o600, Existing::Replace));
        let target = target.transpose().map_err(failed)?;
        if self.may_create_department {
            self.kind
                .ensure_department(session, self.department, self.replaces)
                .await?;
        } else {
            let department = get(session, self.department).await?;
            self.kind.confirm(session, &department)?;
        }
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
            absolute(path).display().to_string()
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
        session.host().report_on(Some(self.path), &text)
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
