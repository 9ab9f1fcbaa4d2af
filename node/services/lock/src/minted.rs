//! Revokes the AI agents that a locked ID, or an identity of a locked host, has minted.

use std::collections::BTreeSet;

use chancery_api::chancery::lock::v1 as api;
use chancery_api::chancery::swarm::v1::ListIdentitiesRequest;
use chancery_identity::swarm::{Lineage, ancestors};
use chancery_raft_store::command::SetLocks;
use chancery_raft_store::model::{LockKind, Swarm};
use futures::{StreamExt as _, TryStreamExt as _};

use crate::hits::add_hit;
use crate::{Call, LocksService, swarm_users};

/// With more AI agents in one swarm, their whole tasks are revoked.
const AGENTS_MAX: usize = 1_000;
const WRITES_AT_ONCE: usize = 32;
const REASON: &str = "its minter or that minter's host is locked";

impl LocksService {
    /// A thief can mint from anywhere with a stolen SVID, so this covers all that the minters have minted.
    pub(crate) async fn revoke_minted(
        &self,
        call: &Call<'_>,
        command: &SetLocks,
        effect: &mut api::Effect,
    ) {
        let Some(lock) = command
            .lock
            .as_ref()
            .filter(|lock| lock.kind() != LockKind::Person)
        else {
            return;
        };
        let minters =
            BTreeSet::from_iter(command.rekeys.iter().chain([lock]).map(|lock| &lock.target));
        let swarms: Vec<_> = self.state.local().swarms().all().cloned().collect();
        let mut revoked = Vec::new();
        effect.swarms.clear();
        for swarm in swarms
            .iter()
            .filter(|swarm| swarm.minters.iter().any(|id| minters.contains(id)))
        {
            if !call.sight.has_path(&swarm.prefix) {
                effect.failures.push(
                    "AI agents in a swarm of another department are not revoked. Ask a responder of the whole cluster to lock it too".to_owned(),
                );
                continue;
            }
            let (paths, is_complete) = self.minted_by(swarm, &minters).await;
            let revoke = |path: &String| {
                swarm_users::revoke(&self.state, call.actor, swarm, path.clone(), "", REASON)
            };
            let writes = Vec::from_iter(paths.iter().filter(|_| !call.dry_run).map(revoke));
            let written = futures::stream::iter(writes)
                .buffer_unordered(WRITES_AT_ONCE)
                .try_collect::<()>()
                .await;
            let why = match written {
                Err(status) => Some(status.message().to_owned()),
                Ok(()) if !is_complete => Some(
                    "a server has restarted or does not answer, so some are unknown".to_owned(),
                ),
                Ok(()) => None,
            };
            effect.failures.extend(why.map(|why| {
                format!(
                    "Not all AI agents of swarm {0} are revoked: {why}. Run `chancery swarm revoke {0}` with -task for each task, or with -all",
                    swarm.name
                )
            }));
            revoked.extend(paths);
        }
        add_hit(effect, "ai_agents", revoked.into_iter());
    }

    /// The paths whose revocation ends their live AI agents, and whether every server has listed those.
    async fn minted_by(
        &self,
        swarm: &Swarm,
        minters: &BTreeSet<&String>,
    ) -> (BTreeSet<String>, bool) {
        let mut request = ListIdentitiesRequest {
            swarm: swarm.name.clone(),
            ..Default::default()
        };
        let (mut agents, mut tasks, mut is_complete) = (BTreeSet::new(), BTreeSet::new(), true);
        loop {
            let page = self.swarms.list(swarm, &request).await;
            is_complete &= page.incomplete_nodes.is_empty();
            for one in page
                .identities
                .iter()
                .filter(|one| !one.revoked && minters.contains(&one.minter))
            {
                let path = crate::target::path(self.trust_domain.as_str(), &one.spiffe_id)
                    .unwrap_or_default();
                tasks.extend(
                    Lineage::of(&swarm.prefix, path)
                        .map(|lineage| format!("{}/{}", swarm.prefix, lineage.task)),
                );
                let is_first = |path: &&str| {
                    Lineage::of(&swarm.prefix, path).is_some_and(|lineage| lineage.generation == 1)
                };
                if agents.len() <= AGENTS_MAX {
                    agents.extend(ancestors(path).find(is_first).map(str::to_owned));
                }
            }
            if page.next_page_token.is_empty() {
                return (
                    if agents.len() <= AGENTS_MAX {
                        agents
                    } else {
                        tasks
                    },
                    is_complete,
                );
            }
            request.page_token = page.next_page_token;
        }
    }
}
