//! Replaces and taints the X.509 authority. Every agent then replaces its SVIDs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_api::spire::api::server::localauthority::v1 as api;
use chancery_api::spire::api::server::localauthority::v1::local_authority_client::LocalAuthorityClient;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

use super::{Context, sign};
use crate::fleet::AgentKeys;
use crate::fleet::follow::Follower;
use crate::target::AdminChannel;

/// Time for the servers to create a key and test it on all nodes.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before the activation is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Authorities that have a successor and will be tainted.
pub struct Rotation {
    /// By id, with the channel to a server that uses it.
    old: BTreeMap<String, AdminChannel>,
    /// Authorities that were already tainted.
    known: BTreeSet<Vec<u8>>,
    tainted: OnceCell<()>,
    /// For the agents' own SVIDs.
    keys: AgentKeys,
}

impl Rotation {
    /// Prepares and activates a successor for each active authority. Servers with the same
    /// authority are counted once.
    ///
    /// # Errors
    /// A call failed, for example because the authority has an upstream CA.
    pub(super) async fn prepare(context: &Context, followers: &[Follower]) -> Result<Self, Status> {
        let mut old = BTreeMap::new();
        for admin in &context.fleet.target.admins {
            let mut authorities = LocalAuthorityClient::new(admin.channel.clone());
            let state = authorities
                .get_x509_authority_state(api::GetX509AuthorityStateRequest {})
                .await?;
            let active = state.into_inner().active.unwrap_or_default();
            old.entry(active.authority_id)
                .or_insert_with(|| admin.channel.clone());
        }
        let mut successors = Vec::new();
        for channel in old.values() {
            let mut authorities = LocalAuthorityClient::new(channel.clone());
            let prepared = authorities.prepare_x509_authority(api::PrepareX509AuthorityRequest {});
            let prepared = prepared
                .await?
                .into_inner()
                .prepared_authority
                .unwrap_or_default();
            successors.push((authorities, prepared.authority_id));
        }
        // Agents must trust the new root before servers present certificates of it.
        sleep(context.scenario.poll * 2).await;
        for (authorities, id) in successors {
            activate(authorities, id).await?;
        }
        let count = match context.scenario.client_cryptography {
            true => 0,
            false => context.fleet.agents.len(),
        };
        let known = followers
            .iter()
            .flat_map(|follower| follower.tainted().borrow().clone());
        Ok(Self {
            old,
            known: known.collect(),
            tainted: OnceCell::new(),
            keys: AgentKeys::new(count)?,
        })
    }

    /// Taints the old authorities once, waits until the agent knows, and replaces its SVID and
    /// those of its workloads.
    pub(super) async fn replace_svids(
        &self,
        context: &Context,
        followers: &[Follower],
        number: usize,
    ) -> (usize, Result<(), Status>) {
        let agent = context.agent(number);
        let renewed = async {
            self.tainted.get_or_try_init(|| self.taint()).await?;
            let mut tainted = followers[number % followers.len()].tainted();
            let notified = tainted
                .wait_for(|tainted| !tainted.is_subset(&self.known))
                .await;
            notified
                .map_err(|_| Status::internal("this agent no longer receives the trust bundle"))?;
            let requested = self.keys.take()?;
            let (patience, waits) = (context.patience(), context.scenario.timeout);
            agent.connection.renew(requested, patience, waits).await
        };
        match renewed.await {
            Ok(()) => sign::all(context, &agent.connection, &agent.entries).await,
            Err(status) => (agent.connection.node(), Err(status)),
        }
    }

    async fn taint(&self) -> Result<(), Status> {
        for (id, channel) in &self.old {
            let request = api::TaintX509AuthorityRequest {
                authority_id: id.clone(),
            };
            LocalAuthorityClient::new(channel.clone())
                .taint_x509_authority(request)
                .await?;
        }
        Ok(())
    }
}

/// Activates an authority. Chancery's nodes refuse until each of them has tested the new key.
async fn activate(
    mut authorities: LocalAuthorityClient<AdminChannel>,
    authority_id: String,
) -> Result<(), Status> {
    let deadline = Instant::now() + ACTIVATION_TIMEOUT;
    loop {
        let request = api::ActivateX509AuthorityRequest {
            authority_id: authority_id.clone(),
        };
        let activated = timeout_at(deadline, authorities.activate_x509_authority(request)).await;
        let silent = |_| {
            Err(Status::deadline_exceeded(
                "the new authority was not activated in time",
            ))
        };
        match activated.unwrap_or_else(silent) {
            Ok(_) => return Ok(()),
            Err(status)
                if status.code() == Code::FailedPrecondition && Instant::now() < deadline =>
            {
                sleep(RETRY_PAUSE).await
            }
            Err(status) => return Err(status),
        }
    }
}
