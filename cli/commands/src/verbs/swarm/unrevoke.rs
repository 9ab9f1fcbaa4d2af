//! `swarm unrevoke`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::swarm::v1::UnrevokeRequest;
use chancery_base::printable;
use clap::{ArgGroup, Args};

use super::revoke::{agent_id, dry_run};
use super::{Name, client, pretty};

/// `swarm unrevoke`.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("target").required(true),
    mut_arg("argument", |name| name.required_unless_present("id")),
    after_help = "Examples:\n  \
    chancery swarm unrevoke research -task survey -reason \"false alarm\"\n  \
    chancery swarm unrevoke research -all -yes\n  \
    chancery swarm unrevoke -id spiffe://example.org/swarm/deleted\n\n\
    Credentials that have not expired are valid again, and their agents can renew them. Other revocations above or \
    below this one stay in force. The command fails if one above it still covers the target."
)]
pub(crate) struct Unrevoke {
    #[command(flatten)]
    name: Name,
    /// Withdraws the revocation of this task
    #[arg(long, value_name = "TASK", group = "target")]
    task: Option<String>,
    /// Withdraws the revocation of an AI agent: its SPIFFE ID, or the last segment as `swarm tree` shows it
    #[arg(long, value_name = "ID", group = "target")]
    agent: Option<String>,
    /// Withdraws the revocation of the user with this sub claim
    #[arg(long, value_name = "SUB", group = "target")]
    user: Option<String>,
    /// Withdraws the revocation of the whole swarm, which then mints again; needs -yes
    #[arg(long, group = "target")]
    all: bool,
    /// Withdraws the revocation of this SPIFFE ID, also if its swarm was deleted; takes no NAME
    #[arg(long, value_name = "ID", group = "target", conflicts_with_all = ["argument", "name"])]
    id: Option<String>,
    /// With -all: withdraws the revocation; without -yes the command only prints what it would do
    #[arg(long)]
    yes: bool,
    /// Reason for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Unrevoke {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.all && !self.yes {
            return dry_run(session, &self.name, "restore", "let the swarm mint again").await;
        }
        let agent = agent_id(session, &self.name, self.agent.as_deref()).await?;
        let mut client = client(session).await?;
        let call = client.unrevoke(request(UnrevokeRequest {
            swarm: self.name.get(),
            task: self.task.clone().unwrap_or_default(),
            agent,
            user: self.user.clone().unwrap_or_default(),
            all: self.all,
            reason: self.reason.clone().unwrap_or_default(),
            id: self.id.clone().unwrap_or_default(),
        }));
        let withdrawn = session.call(call).await?;
        session.print("chancery.swarm.v1.UnrevokeResponse", &withdrawn, || {
            let id = printable(&withdrawn.id);
            Ok(format!("Withdrew the revocation of {id}.\n"))
        })?;
        let Some(other) = &withdrawn.still_covered_by else {
            return Ok(());
        };
        let id = printable(&other.id);
        Err(CliError::Message(format!(
            "it is still revoked until {}, because the revocation of {id} covers it. To withdraw that one too, run \
             `chancery swarm unrevoke -id {id}`",
            pretty::moment(other.until, session.now_unix_s())
        )))
    }
}
