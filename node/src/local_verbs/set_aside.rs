//! `set-aside` on a server. It refuses to take a voter away from a cluster that needs it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_admin_client::session::{Session, request};
use chancery_admin_client::target::Target;
use chancery_admin_client::{Format, Host};
use chancery_api::chancery::cluster::v1::StatusRequest;
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_base::environment::SystemClock;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::model::Member;
use chancery_server_config::Config;
use chancery_setup::{Program, SetAside};
use chancery_transport::{PeerKey, PeerTls, PinPolicy};
use futures::future::join_all;

use crate::app::lock_data_dir;
use crate::backup::Recovery;

/// Longest wait for another member.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);

pub(super) fn run(verb: &SetAside, host: &mut Host<'_>) -> anyhow::Result<()> {
    if verb.is_confirmed()
        && let Ok(config) = Config::load(&verb.config_file(Program::Server)?)
        && let Some(voters) = Voters::of(&config, host)?
    {
        voters.check()?;
    }
    verb.run(Program::Server, host.stdout)
}

/// The voters of this server's cluster.
struct Voters {
    is_running: bool,
    /// The IDs of the others, and whether each answers.
    others: Vec<(String, bool)>,
}

impl Voters {
    /// `None` if this server cannot vote.
    fn of(config: &Config, host: &mut Host<'_>) -> anyhow::Result<Option<Self>> {
        let record = IdentityRecord::load(&config.data_dir).ok().flatten();
        if record.is_none_or(|record| record.node_id == 0 || record.diverged) {
            return Ok(None);
        }
        match lock_data_dir(&config.data_dir) {
            // A server that was removed, or whose store is damaged, has no state to vote with.
            Ok(lock) => match Recovery::look_locked(config, Arc::new(lock)) {
                Ok(stopped) => Self::of_stopped(&stopped),
                Err(_) => Ok(None),
            },
            Err(_) => Self::of_running(config, host),
        }
    }

    fn of_running(config: &Config, host: &mut Host<'_>) -> anyhow::Result<Option<Self>> {
        let target = Target::Socket(config.api.admin_socket.clone());
        let status = Session::run_at(target, Format::Pretty, host, async |session| {
            let mut client = ClusterClient::new(session.channel().await?);
            let call = client.status(request(StatusRequest::default()));
            session.call(call).await
        })
        .context("chancery still runs, but does not say whether its cluster needs it; stop it, and repeat this command")?;
        let (own, others): (Vec<_>, Vec<_>) = status
            .members
            .into_iter()
            .filter(|member| member.role != "learner")
            .partition(|member| member.id == status.node_id);
        Ok((!own.is_empty()).then(|| Self {
            is_running: true,
            others: others.into_iter().map(|m| (m.id, m.reachable)).collect(),
        }))
    }

    fn of_stopped(stopped: &Recovery) -> anyhow::Result<Option<Self>> {
        let state = stopped.survivor();
        let (own, others): (Vec<_>, Vec<_>) = state
            .members
            .iter()
            .filter(|member| member.should_vote(&state.cluster.founding_peers))
            .partition(|member| member.node_id == stopped.node_id());
        if own.is_empty() {
            return Ok(None);
        }
        let runtime = super::hsm::runtime()?;
        let _context = runtime.enter();
        let tls = PeerTls::new(&PeerKey::generate()?, Arc::new(SystemClock))?;
        let answers = others.iter().map(|member| answers(&tls, member));
        let answers = runtime.block_on(join_all(answers));
        let ids = others.iter().map(|member| member.node_id.to_string());
        Ok(Some(Self {
            is_running: false,
            others: ids.zip(answers).collect(),
        }))
    }

    /// A cluster whose servers are all stopped has no quorum to lose. That is how an operator ends one.
    fn check(&self) -> anyhow::Result<()> {
        let down = self.others.iter().filter(|(_, answers)| !answers);
        let down = Vec::from_iter(down.map(|(id, _)| format!("node {id}")));
        let answering = self.others.len() - down.len();
        let all = self.others.len() + 1;
        let repair = match &down[..] {
            [] => "add other servers first, with `chancery invite server`".to_owned(),
            down => format!("start or replace {} first", down.join(" and ")),
        };
        let state = if self.is_running {
            "still runs, and "
        } else {
            ""
        };
        ensure!(
            2 * answering > all || answering == 0 && !self.is_running,
            "nothing was changed: this server {state}is needed for the quorum of its cluster. Without it, {answering} of \
             {all} voters would answer.\nTo keep the cluster, {repair}. To end it, stop all its servers, and repeat this command"
        );
        Ok(())
    }
}

/// A server that was restored at the same address has another key, so it does not count.
async fn answers(tls: &PeerTls, member: &Member) -> bool {
    let Ok(key) = member.spki_sha256.as_slice().try_into() else {
        return false;
    };
    let connected = tls.connect(&member.peer_address, PinPolicy::Exactly(key));
    matches!(
        tokio::time::timeout(CONNECT_LIMIT, connected).await,
        Ok(Ok(_))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_needs_a_majority_of_the_others_or_a_cluster_that_has_stopped() {
        for (is_running, others, is_allowed) in [
            (true, &[true, true][..], true),
            (true, &[true, false], false),
            (false, &[true, false], false),
            (true, &[false, false], false),
            (false, &[false, false], true),
            (true, &[true], false),
            (true, &[], false),
            (false, &[], true),
            (false, &[true, true, true, false], true),
        ] {
            let voters = Voters {
                is_running,
                others: others
                    .iter()
                    .map(|answers| ("2".into(), *answers))
                    .collect(),
            };
            assert_eq!(
                voters.check().is_ok(),
                is_allowed,
                "{is_running} {others:?}"
            );
        }
    }
}
