//! `host`: agents with their names, addresses and last contact.

use std::collections::BTreeSet;

use chancery_admin_client::columns::Columns;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_admin_client::{input, output, text};
use chancery_api::chancery::host::v1::hosts_client::HostsClient;
use chancery_api::chancery::host::v1::{ConfirmGroupRequest, RemoveHostRequest};
use chancery_api::chancery::inspect::v1 as api;
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_base::printable;
use clap::{Args, Subcommand};
use serde::Serialize;
use tonic::Code;

use crate::spool::{self, Spool};
use crate::{flags, long_list};

const HEADINGS: [&str; 8] = [
    "NAME",
    "STATUS",
    "DEPARTMENT",
    "ADDRESS",
    "VERSION",
    "LAST CONTACT",
    "EXPIRES",
    "CONDITIONS",
];
/// Characters of a version in the table. An agent chooses this text.
const VERSION_CHARS_MAX: usize = 24;

/// The verbs of `host`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Lists hosts
    List(List),
    /// Shows a host and its identities
    #[command(after_help = "Example:\n  chancery host show web-1")]
    Show {
        /// Its name in `host list`, or the SPIFFE ID of its agent
        name: String,
        #[command(flatten)]
        common: Common,
    },
    /// Lets several hosts have a name that is in use, and so the same identities
    #[command(after_help = "Example:\n  chancery host group workers")]
    Group {
        /// The name
        name: String,
        #[command(flatten)]
        common: Common,
    },
    /// Removes a host or a group, with its invitations and the entries that only it can use
    #[command(
        after_help = "Examples:\n  chancery host remove web-1\n  chancery host remove workers@3fa9c1d2 -yes\n\n\
        It shows them first, and asks. For a stolen host, run `chancery lock -host` before."
    )]
    Remove {
        /// Its name in `host list`, the name of a group, or the SPIFFE ID of its agent
        name: String,
        #[command(flatten)]
        consent: super::removal::Consent,
        #[command(flatten)]
        common: Common,
    },
}

/// `host list`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery host list web\n  \
    chancery host list -offline -department payments\n  \
    chancery host list -lockedOutWithin 24h\n\n\
    A host must meet all flags. Version and conditions are what the host reports.")]
pub(crate) struct List {
    /// Only hosts with this text in their name, ID or selectors, or with this IP address
    text: Option<String>,
    /// Only hosts of this department
    #[arg(long, value_name = "NAME")]
    department: Option<String>,
    /// Only hosts that have not called a server for a minute
    #[arg(long)]
    offline: bool,
    /// Only hosts whose chancery-agent is offline, although they were not powered off
    #[arg(long)]
    silent: bool,
    /// Only hosts whose chancery-agent is older than the server
    #[arg(long)]
    outdated: bool,
    /// Only offline hosts that need a new token unless they return within this time
    #[arg(long = "lockedOutWithin", value_name = "DURATION", value_parser = flags::seconds)]
    locked_out_within: Option<u32>,
    /// Only banned and locked hosts
    #[arg(long)]
    banned: bool,
    #[command(flatten)]
    common: Common,
}

/// A host in JSON. Times are Unix seconds.
#[derive(Serialize)]
struct Json<'a> {
    /// The same for all hosts of a group.
    name: &'a str,
    id: &'a str,
    host_name: &'a str,
    status: &'a str,
    department: &'a str,
    address: &'a str,
    version: &'a str,
    last_contact: Option<i64>,
    expires_at: i64,
    locked_out_at: Option<i64>,
    conditions: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    identities: Option<&'a BTreeSet<String>>,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        match &self {
            Self::List(verb) => {
                Session::run(&verb.common, host, async |session| verb.run(session).await)
            }
            Self::Group { name, common } => Session::run(common, host, async |session| {
                let mut client = HostsClient::new(session.channel().await?);
                let call =
                    client.confirm_group(request(ConfirmGroupRequest { name: name.clone() }));
                let group = session.call(call).await.map_err(plain)?;
                session.print("chancery.host.v1.ConfirmGroupResponse", &group, || {
                    let hosts = text::count(
                        usize::try_from(group.hosts).unwrap_or(usize::MAX),
                        "host",
                        "hosts",
                    );
                    Ok(format!("{} is a group with {hosts}.\n", printable(name)))
                })
            }),
            Self::Remove {
                name,
                consent,
                common,
            } => Session::run(common, host, async |session| {
                let client = HostsClient::new(session.channel().await?)
                    .max_decoding_message_size(ANSWER_BYTES_MAX);
                let remove = |dry_run| {
                    let (mut client, name) = (client.clone(), name.clone());
                    async move {
                        client
                            .remove_host(request(RemoveHostRequest { name, dry_run }))
                            .await
                    }
                };
                consent.run(session, "Removed:", remove).await
            }),
            Self::Show { name, common } => {
                Session::run(common, host, async |session| show(session, name).await)
            }
        }
    }
}

impl List {
    async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let (hosts, now) = (self.fetch(session).await?, session.now_unix_s());
        if session.is_json() {
            let items = hosts.iter().enumerate().map(|(at, host)| {
                let comma = if at == 0 { "" } else { "," };
                Ok(format!(
                    "{comma}{}",
                    output::struct_json(&json(&host?, now))?.trim_end()
                ))
            });
            long_list::text(session, "{\"hosts\":[", hosts.count(), items)?;
            return session.out("]}\n");
        }
        if hosts.count() == 0 {
            return session.err("No hosts match.\n");
        }
        let mut widths = HEADINGS.map(str::len);
        for host in hosts.iter() {
            for (width, cell) in widths.iter_mut().zip(cells(&host?, now)) {
                *width = cell.chars().count().max(*width);
            }
        }
        let headings = HEADINGS.map(str::to_owned);
        let columns = Columns::new(&headings, &widths, session.paint());
        let line = |cells: &[String]| columns.row(cells) + "\n";
        let lines = hosts.iter().map(|host| Ok(line(&cells(&host?, now))));
        long_list::text(session, &line(columns.headings()), hosts.count(), lines)
    }

    async fn fetch(&self, session: &mut Session<'_, '_>) -> Result<Spool<api::Host>, CliError> {
        let mut client = InspectClient::new(session.channel().await?)
            .max_decoding_message_size(ANSWER_BYTES_MAX);
        let mut hosts = Spool::new(&spool::folder(session.host()));
        let (mut pages, mut missing) = (Pages::default(), BTreeSet::new());
        while let Some(page_token) = pages.token() {
            let call = client.list_hosts(request(api::SearchRequest {
                text: self.text.clone().unwrap_or_default(),
                page_token,
                filter: Some(api::Filter {
                    department: self.department.clone().unwrap_or_default(),
                    // Servers before 0.6.0 ignore `silent`.
                    offline: self.offline || self.silent,
                    silent: self.silent,
                    outdated: self.outdated,
                    locked_out_within: self.locked_out_within,
                    banned: self.banned,
                    ..api::Filter::default()
                }),
            }));
            let page = session.call(call).await.map_err(plain)?;
            page.hosts.iter().try_for_each(|host| hosts.push(host))?;
            missing.extend(page.missing_nodes);
            pages.advance(page.next_page_token)?;
            session
                .host()
                .bar()
                .show("hosts received", hosts.count(), 0);
        }
        session.host().bar().erase();
        hosts.warn(session.host())?;
        let warning =
            |node| format!("node {node} does not answer, so its hosts may appear offline");
        input::warn(
            &Vec::from_iter(missing.into_iter().map(warning)),
            session.host(),
        )?;
        Ok(hosts)
    }
}

async fn show(session: &mut Session<'_, '_>, wanted: &str) -> Result<(), CliError> {
    let mut client =
        InspectClient::new(session.channel().await?).max_decoding_message_size(ANSWER_BYTES_MAX);
    let agent_id = wanted.to_owned();
    let mut found = session
        .call(client.get_agent(request(api::GetAgentRequest { agent_id })))
        .await
        .map_err(plain)?;
    let details = found.agents.pop().unwrap_or_default();
    let (host, agent) = (
        details.host.ok_or_else(CliError::no_result)?,
        details.agent.unwrap_or_default(),
    );
    let identities: BTreeSet<_> = found
        .entries
        .iter()
        .flat_map(|details| &details.entry)
        .map(|entry| text::id(entry.spiffe_id.as_ref()))
        .filter(|id| *id != host.name)
        .collect();
    let (now, paint) = (session.now_unix_s(), session.paint());
    let [
        name,
        status,
        department,
        address,
        _,
        contact,
        expires,
        conditions,
    ] = cells(&host, now);
    let mut fields = vec![
        ("Name", name),
        ("Agent ID", host.id.clone()),
        ("Status", status),
        ("Department", department),
        ("Address", address),
        ("Version", text::or(&host.version, "-")),
        ("Last contact", contact),
        ("SVID expires", expires),
    ];
    fields.extend(
        (host.locked_out_at != 0).then(|| ("Must renew", text::relative(host.locked_out_at, now))),
    );
    fields.extend([
        ("Conditions", conditions),
        ("Attested by", agent.attestation_type),
    ]);
    fields.extend(
        agent
            .selectors
            .iter()
            .map(|selector| ("Selector", text::selector(selector))),
    );
    fields.extend(identities.iter().map(|id| ("Identity", id.clone())));
    session.print_struct(
        &Json {
            identities: Some(&identities),
            ..json(&host, now)
        },
        || text::fields(&fields, paint),
    )?;
    let (shown, all) = (found.entries.len(), found.entry_count);
    let warning = (all > shown as u64)
        .then(|| format!("these are the identities of the first {shown} of its {all} entries"));
    input::warn(warning.as_slice(), session.host())
}

/// The path of its alias, or else of its ID, without the first slash.
fn name(host: &api::Host) -> &str {
    let id = if host.name.is_empty() {
        &host.id
    } else {
        &host.name
    };
    id.splitn(4, '/').nth(3).unwrap_or(id)
}

fn cells(host: &api::Host, now: i64) -> [String; 8] {
    let contact = match host.contact {
        Some(contact) if contact.is_connected => "now".to_owned(),
        Some(contact) => format!("{} ago", text::duration(contact.age_seconds)),
        None => "unknown".to_owned(),
    };
    [
        host.host_name.as_str(),
        &host.status,
        &host.department,
        &host.address,
        &format!("{:.VERSION_CHARS_MAX$}", host.version),
        &contact,
        &text::relative(host.expires_at, now),
        &host.conditions.join(","),
    ]
    .map(|cell| text::or(&printable(cell), "-"))
}

fn json(host: &api::Host, now: i64) -> Json<'_> {
    Json {
        name: name(host),
        host_name: &host.host_name,
        id: &host.id,
        status: &host.status,
        department: &host.department,
        address: &host.address,
        version: &host.version,
        last_contact: host
            .contact
            .map(|contact| now.saturating_sub_unsigned(contact.age_seconds)),
        expires_at: host.expires_at,
        locked_out_at: Some(host.locked_out_at).filter(|at| *at != 0),
        conditions: &host.conditions,
        identities: None,
    }
}

/// Errors that need no status code.
pub(super) fn plain(error: CliError) -> CliError {
    match &error {
        CliError::Refused(status)
            if matches!(status.code(), Code::NotFound | Code::FailedPrecondition) =>
        {
            CliError::Message(status.message().to_owned())
        }
        _ => error,
    }
}
