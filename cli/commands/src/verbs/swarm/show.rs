//! `swarm list` and `swarm show`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::swarm::v1::ListSwarmsRequest;
use clap::Args;

use super::{Name, SWARM_MESSAGE, client, get_swarm, pretty};

/// `swarm list`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery swarm list\n  \
    chancery swarm list -output json")]
pub(crate) struct List {
    #[command(flatten)]
    pub(super) common: Common,
}

/// `swarm show`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery swarm show research\n\n\
    A server's quota is its part of the limit of live identities: those that it has minted, and a reserve.")]
pub(crate) struct Show {
    #[command(flatten)]
    name: Name,
    #[command(flatten)]
    pub(super) common: Common,
}

pub(super) async fn list(session: &mut Session<'_, '_>) -> Result<(), CliError> {
    let mut client = client(session).await?;
    let call = client.list_swarms(request(ListSwarmsRequest {}));
    let listed = session.call(call).await?;
    let paint = session.paint();
    session.print("chancery.swarm.v1.ListSwarmsResponse", &listed, || {
        pretty::list(&listed.swarms, paint)
    })
}

impl Show {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let swarm = get_swarm(session, &mut client, &self.name).await?;
        let (now, paint) = (session.now_unix_s(), session.paint());
        session.print(SWARM_MESSAGE, &swarm, || {
            Ok(pretty::swarm(&swarm, paint)? + &pretty::state(&swarm, now))
        })
    }
}
