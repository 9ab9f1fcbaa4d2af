//! `department enrol`, the older spelling of `invite department -write`.

use std::path::PathBuf;

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session};
use chancery_config::HostPort;
use clap::Args;

use super::{DepartmentKind, EnrolmentFile};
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
        let default_path = PathBuf::from(format!("{}.enrolment.json", self.name));
        let file = EnrolmentFile {
            department: &self.name,
            kind: &self.kind,
            may_create_department: false,
            nodes: self.nodes,
            members: &self.member,
            replaces: self.replaces,
            ttl: self.ttl,
            return_within: self.return_within,
            parent_addresses: &self.parent_addresses,
            path: self.write.as_deref().unwrap_or(&default_path),
        };
        file.write(session).await
    }
}
