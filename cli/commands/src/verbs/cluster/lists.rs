//! `list` and `show` for the objects in a cluster's status: members and authorities.

use chancery_admin_client::session::{Common, Session};
use chancery_admin_client::{CliError, Host, text};
use clap::Subcommand;
use serde_json::json;

use super::report::{AuthorityReport, MemberReport};
use super::{client, get_status, pretty};
use crate::view::{Named, View};

/// The verbs of `member`.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberVerb {
    /// Lists the servers
    #[command(after_help = "Example:\n  chancery member list")]
    List(Common),
    /// Shows a server
    #[command(after_help = "Example:\n  chancery member show 2")]
    Show(Named),
}

impl MemberVerb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let (common, view) = match &self {
            Self::List(common) => (common, View::List),
            Self::Show(Named { name, common }) => (common, View::Show(name)),
        };
        Session::run(common, host, async |session| members(session, view).await)
    }
}

pub(crate) async fn authorities(
    session: &mut Session<'_, '_>,
    view: View<'_>,
) -> Result<(), CliError> {
    let mut client = client(session).await?;
    let mut all = get_status(session, &mut client).await?.authorities;
    view.select("localauthority", &mut all, |authority, id| {
        authority.authority_id == id
    })?;
    let (now, paint) = (session.now_unix_s(), session.paint());
    let rows = all.iter().map(|authority| {
        vec![
            authority.authority_id.clone(),
            authority.kind.clone(),
            authority.status.clone(),
            text::or(&authority.node_id, "all"),
            authority.backend.clone(),
            text::relative(authority.expires_at, now),
        ]
    });
    let reports = Vec::from_iter(all.iter().map(AuthorityReport::from));
    session.print_struct(&json!({ "authorities": reports }), || {
        view.text(
            &["ID", "KIND", "STATUS", "NODE", "KEY", "EXPIRES"],
            rows,
            paint,
        )
    })
}

async fn members(session: &mut Session<'_, '_>, view: View<'_>) -> Result<(), CliError> {
    let mut client = client(session).await?;
    let mut all = get_status(session, &mut client).await?.members;
    view.select("member", &mut all, |member, id| member.id == id)?;
    let paint = session.paint();
    let headings = [
        "ID",
        "ROLE",
        "TO BE",
        "STATE",
        "VERSION",
        "ADDRESS",
        "PEER ADDRESS",
        "REGION",
        "PROBLEM",
    ];
    let rows = all.iter().map(|m| {
        let problem = text::or(&m.not_ready, &m.shortfall);
        [
            &*m.id,
            &m.role,
            &pretty::to_be(m),
            pretty::state(m),
            &m.version,
            &m.api,
            &m.peer,
            &m.region,
            &problem,
        ]
        .map(|cell| text::or(cell, "-"))
        .to_vec()
    });
    let reports = Vec::from_iter(all.iter().map(MemberReport::from));
    session.print_struct(&json!({ "members": reports }), || {
        view.text(&headings, rows, paint)
    })
}
