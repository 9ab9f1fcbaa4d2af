//! `invite`: creates, lists and revokes invitations.

use std::path::PathBuf;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_admin_client::text;
use chancery_api::chancery::department::v1::ListDepartmentsRequest;
use chancery_api::chancery::department::v1::departments_client::DepartmentsClient;
use chancery_api::chancery::invite::v1 as api;
use chancery_api::chancery::invite::v1::invitations_client::InvitationsClient;
use chancery_base::printable;
use chancery_config::HostPort;
use clap::{Args, Subcommand};

use super::cluster::refuse_if_running;
use super::department::{DepartmentKind, EnrolmentFile};
use crate::flags::seconds;
use crate::view::{Named, View};

const TTL_DEFAULT_S: u32 = 3_600;
const DEPARTMENT_SERVERS_DEFAULT: u32 = 3;

/// The verbs of `invite`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Invites further servers into this cluster
    #[command(
        after_help = "Examples:\n  chancery invite server -count 2\n  chancery invite server -replaces 3"
    )]
    Server {
        /// Number of servers
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
        count: u32,
        /// Node ID of the server that the new one replaces
        #[arg(long, value_name = "ID", conflicts_with = "count")]
        replaces: Option<u64>,
        /// Also replaces a server that is running
        #[arg(long, requires = "replaces")]
        force: bool,
        #[command(flatten)]
        new: New,
    },
    /// Invites a host with workloads
    #[command(
        after_help = "Examples:\n  chancery invite host web-1\n  chancery invite host web-1 -replaces\n  chancery invite host payments/workers -count 20"
    )]
    Host {
        /// Path of the SPIFFE ID that entries name as their parent
        #[arg(value_name = "NAME")]
        name: String,
        /// Number of hosts; NAME is then their group, and each gets a name like NAME@3fa9c1d2
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
        count: u32,
        /// The new machine replaces the host with this name, which is evicted when the new one has joined
        #[arg(long, conflicts_with = "count")]
        replaces: bool,
        #[command(flatten)]
        new: New,
    },
    /// Invites the first server of a department's own cluster; creates the department if it is missing
    #[command(after_help = "Examples:\n  \
        chancery invite department payments -isolated\n  \
        chancery invite department shop -sharedTrustDomain\n  \
        chancery invite department shop -sharedTrustDomain -write shop.enrolment.json\n\n\
        A new department needs one of these two flags. One that is not isolated needs -sharedTrustDomain until it has a cluster. On a \
        terminal, the command asks instead.")]
    Department {
        /// Name of the department
        #[arg(value_name = "NAME")]
        name: String,
        /// Number of its servers that may attach within a day; by default 3
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16))]
        count: Option<u32>,
        #[command(flatten)]
        kind: DepartmentKind,
        /// The new cluster replaces the department's present one, which is retired when the new one attaches
        #[arg(long)]
        replaces: bool,
        /// Writes an enrolment file instead, for the Helm chart or upstream.enrolment_file; - is standard output. An existing file is replaced. -ttl is then 24h by default, and at most 30d
        #[arg(long, value_name = "FILE")]
        write: Option<PathBuf>,
        /// With -write: node ID of a server that waits for admission; may be repeated. The other servers ignore the file
        #[arg(long, value_name = "ID", value_delimiter = ',', requires = "write", conflicts_with_all = ["count", "replaces"])]
        member: Vec<u64>,
        /// With -write: for how long after its SVID has expired a server may attach again by itself; by default 168h, 0s for never
        #[arg(long = "returnWithin", value_name = "DURATION", value_parser = seconds, requires = "write")]
        return_within: Option<u32>,
        #[command(flatten)]
        new: New,
    },
    /// Invites a person to sign in without an identity provider
    #[command(
        after_help = "Examples:\n  chancery invite admin alice\n  chancery invite admin bob -role editor -department payments -for 8h"
    )]
    Admin {
        /// Name of the person, for the audit log
        #[arg(value_name = "NAME")]
        name: String,
        /// viewer, auditor, editor, responder or administrator
        #[arg(long, value_name = "ROLE", default_value = "administrator")]
        role: String,
        /// Gives the role in all departments, also in a department's own cluster
        #[arg(long, conflicts_with = "department")]
        all: bool,
        /// Department in which the role applies; by default that of a department's own cluster, and elsewhere all
        #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        department: Option<String>,
        /// Lifetime of the sign-in, at most 90d
        #[arg(long = "for", value_name = "DURATION", default_value = "7d", value_parser = lifetime)]
        sign_in_ttl: u32,
        #[command(flatten)]
        new: New,
    },
    /// Lists the invitations, join tokens, enrolments and node tokens that can still be used
    #[command(after_help = "Example:\n  chancery invite list")]
    List {
        #[command(flatten)]
        common: Common,
    },
    /// Shows an invitation or a token, without its secret
    #[command(after_help = "Example:\n  chancery invite show 4f1c9a07d2b35e68")]
    Show(Named),
    /// Revokes an invitation, a join token, an enrolment or a node token
    #[command(after_help = "Example:\n  chancery invite revoke 4f1c9a07d2b35e68")]
    Revoke {
        /// Its ID, from `chancery invite list`
        #[arg(value_name = "ID")]
        id: String,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, Args)]
pub(crate) struct New {
    /// Lifetime of the invitation; by default 1h, and at most 7d
    #[arg(long, value_name = "DURATION", value_parser = lifetime)]
    ttl: Option<u32>,
    /// Addresses at which the invited machine or person reaches this cluster, separated by commas; by default api.external_address (except when you invite a server), or the servers' own addresses
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    address: Vec<HostPort>,
    #[command(flatten)]
    common: Common,
}

/// What the command checks or completes before it creates an invitation.
enum Preparation {
    None,
    RefuseRunningServer,
    EnsureDepartment(DepartmentKind),
    DefaultToOwnDepartment,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let of = |kind: &str, name, count| api::CreateInvitationRequest {
            kind: kind.to_owned(),
            name,
            count,
            ..Default::default()
        };
        match self {
            Self::Server {
                count,
                replaces,
                force,
                new,
            } => new.run(
                match replaces {
                    Some(1..) if !force => Preparation::RefuseRunningServer,
                    _ => Preparation::None,
                },
                api::CreateInvitationRequest {
                    replaces: replaces.unwrap_or(0),
                    ..of("server", String::new(), count)
                },
                host,
            ),
            Self::Host {
                name,
                count,
                replaces,
                new,
            } => new.run(
                Preparation::None,
                api::CreateInvitationRequest {
                    replaces_name: replaces,
                    ..of("host", name, count)
                },
                host,
            ),
            Self::Department {
                name,
                count,
                kind,
                replaces,
                write: Some(path),
                member,
                return_within,
                new,
            } => {
                let file = EnrolmentFile {
                    department: &name,
                    kind: &kind,
                    may_create_department: member.is_empty(),
                    nodes: count,
                    members: &member,
                    replaces,
                    ttl: new.ttl,
                    return_within,
                    parent_addresses: &new.address,
                    path: &path,
                };
                Session::run(&new.common, host, async |session| file.write(session).await)
            }
            Self::Department {
                name,
                count,
                kind,
                replaces,
                new,
                ..
            } => new.run(
                Preparation::EnsureDepartment(kind),
                api::CreateInvitationRequest {
                    replaces_name: replaces,
                    ..of(
                        "department",
                        name,
                        count.unwrap_or(DEPARTMENT_SERVERS_DEFAULT),
                    )
                },
                host,
            ),
            Self::Admin {
                name,
                role,
                all,
                department,
                sign_in_ttl,
                new,
            } => new.run(
                match department {
                    None if !all => Preparation::DefaultToOwnDepartment,
                    _ => Preparation::None,
                },
                api::CreateInvitationRequest {
                    role,
                    department: department.unwrap_or_default(),
                    sign_in_ttl,
                    ..of("admin", name, 1)
                },
                host,
            ),
            Self::List { common } => Session::run(&common, host, async |session| {
                INVITATIONS.print(session, View::List).await
            }),
            Self::Show(Named { name, common }) => Session::run(&common, host, async |session| {
                INVITATIONS.print(session, View::Show(&name)).await
            }),
            Self::Revoke { id, common } => Session::run(&common, host, async |session| {
                let mut client = InvitationsClient::new(session.channel().await?);
                let revoked = session
                    .call(client.revoke_invitation(request(api::RevokeInvitationRequest { id })))
                    .await?;
                session.print("chancery.invite.v1.Invitation", &revoked, || {
                    Ok(format!("Revoked {}.\n", printable(&revoked.id)))
                })
            }),
        }
    }
}

impl New {
    /// Standard output has only the invitation, so that it can go into a pipe.
    fn run(
        self,
        preparation: Preparation,
        mut message: api::CreateInvitationRequest,
        host: &mut Host<'_>,
    ) -> Result<(), CliError> {
        (message.ttl, message.addresses) = (
            self.ttl.unwrap_or(TTL_DEFAULT_S),
            self.address.iter().map(ToString::to_string).collect(),
        );
        Session::run(&self.common, host, async |session| {
            match preparation {
                Preparation::None => {}
                Preparation::RefuseRunningServer => {
                    refuse_if_running(session, message.replaces).await?;
                }
                Preparation::EnsureDepartment(kind) => {
                    kind.ensure_department(session, &message.name, message.replaces_name)
                        .await?;
                }
                Preparation::DefaultToOwnDepartment => {
                    message.department = own_department(session).await?.unwrap_or_default();
                }
            }
            let mut client = InvitationsClient::new(session.channel().await?);
            let created = session
                .call(client.create_invitation(request(message)))
                .await?;
            if let Some(invitation) = created.invitation.as_ref().filter(|_| !session.is_json()) {
                session.err(&instructions(invitation))?;
            }
            session.print(
                "chancery.invite.v1.CreateInvitationResponse",
                &created,
                || Ok(format!("{}\n", printable(&created.text))),
            )
        })
    }
}

fn lifetime(text: &str) -> Result<u32, String> {
    Some(seconds(text)?)
        .filter(|seconds| *seconds > 0)
        .ok_or_else(|| "must be at least 1s".to_owned())
}

fn instructions(invitation: &api::Invitation) -> String {
    let (name, uses) = (&invitation.name, invitation.uses_left as usize);
    let (whom, command) = match invitation.kind.as_str() {
        "server" => (text::count(uses, "server", "servers"), "chancery join"),
        "host" => (
            format!("{} as {name}", text::count(uses, "host", "hosts")),
            "chancery-agent join",
        ),
        "department" => (format!("the cluster of {name}"), "chancery join"),
        _ => (
            format!(
                "{name} as {} of {}",
                invitation.role,
                text::or(&invitation.department, "the cluster")
            ),
            "chancery login -invitation",
        ),
    };
    format!(
        "Invitation {} admits {} until {}.\nKeep it secret. Run `{command}` there, and paste it:\n",
        printable(&invitation.id),
        printable(&whom),
        text::date(invitation.expires_at)
    )
}

/// The name of the department that the whole cluster belongs to.
async fn own_department(session: &mut Session<'_, '_>) -> Result<Option<String>, CliError> {
    let mut client = DepartmentsClient::new(session.channel().await?)
        .max_decoding_message_size(ANSWER_BYTES_MAX);
    let list = session
        .call(client.list_departments(request(ListDepartmentsRequest {})))
        .await?;
    Ok(list.own.map(|own| own.name))
}

async fn all_pages(
    session: &mut Session<'_, '_>,
) -> Result<api::ListInvitationsResponse, CliError> {
    let mut client = InvitationsClient::new(session.channel().await?);
    let (mut all, mut pages) = (api::ListInvitationsResponse::default(), Pages::default());
    while let Some(page_token) = pages.token() {
        let page = session
            .call(client.list_invitations(request(api::ListInvitationsRequest { page_token })))
            .await?;
        all.invitations.extend(page.invitations);
        pages.advance(page.next_page_token)?;
    }
    Ok(all)
}

/// What `list` and `show` of a command print.
pub(super) struct Listing {
    command: &'static str,
    /// `None` for all kinds.
    kind: Option<&'static str>,
    headings: &'static [&'static str],
    if_empty: &'static str,
}

#[rustfmt::skip]
const INVITATIONS: Listing = Listing {
    command: "invite",
    kind: None,
    headings: &["ID", "KIND", "NAME", "ROLE", "DEPARTMENT", "USES LEFT", "INVITER", "EXPIRES"],
    if_empty: "There are no unused invitations or tokens.\n",
};

pub(super) const JOIN_TOKENS: Listing = Listing {
    command: "token",
    kind: Some("join-token"),
    headings: &["ID", "NAME", "DEPARTMENT", "EXPIRES"],
    if_empty: "There are no unused join tokens.\n",
};

impl Listing {
    pub(super) async fn print(
        &self,
        session: &mut Session<'_, '_>,
        view: View<'_>,
    ) -> Result<(), CliError> {
        let mut all = all_pages(session).await?;
        all.invitations
            .retain(|invitation| self.kind.is_none_or(|kind| invitation.kind == kind));
        view.select(self.command, &mut all.invitations, |invitation, name| {
            invitation.id == name || invitation.name == name
        })?;
        let (now, paint) = (session.now_unix_s(), session.paint());
        let rows = all.invitations.iter().map(|i| {
            let cells = [
                &i.id,
                &i.kind,
                &i.name,
                &i.role,
                &i.department,
                &i.uses_left.to_string(),
                &i.inviter,
                &text::relative(i.expires_at, now),
            ]
            .map(|cell| text::or(cell, "-"));
            let columns = INVITATIONS.headings.iter().zip(cells);
            let shown = columns.filter(|(heading, _)| self.headings.contains(heading));
            Vec::from_iter(shown.map(|(_, cell)| cell))
        });
        session.print("chancery.invite.v1.ListInvitationsResponse", &all, || {
            Ok(match all.invitations.is_empty() {
                true => self.if_empty.to_owned(),
                false => view.text(self.headings, rows, paint),
            })
        })
    }
}
