//! Tracks what a measurement creates on the servers, and removes it.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use chancery_api::chancery::invite::v1::RevokeInvitationRequest;
use chancery_api::chancery::invite::v1::invitations_client::InvitationsClient;
use chancery_api::chancery::swarm::v1::DeleteSwarmRequest;
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::spire::api::server::agent::v1::DeleteAgentRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::entry::v1::BatchDeleteEntryRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types::Spiffeid;
use chancery_base::lock;
use futures::{StreamExt as _, stream};
use tokio_util::task::TaskTracker;
use tonic::{Code, Status};

use crate::fault::{Fault, innermost};
use crate::target::Target;

/// Entries deleted by one call.
const BATCH: usize = 100;
/// Concurrent calls for entries, and for agents, which need one each.
const CALLS: usize = 16;
const AGENT_CALLS: usize = 128;
/// Timeout of a call.
const PATIENCE: Duration = Duration::from_secs(10);

/// The registration entries, agents, join tokens and swarms to remove.
#[derive(Default)]
pub struct Cleanup {
    entries: Mutex<BTreeSet<String>>,
    agents: Mutex<Vec<Spiffeid>>,
    tokens: Mutex<BTreeSet<String>>,
    swarms: Mutex<Vec<String>>,
    /// Calls that create something.
    under_way: TaskTracker,
}

impl Cleanup {
    /// Runs a call that creates something and tracks it here. The call continues if the caller
    /// stops waiting.
    ///
    /// # Errors
    /// The call failed.
    pub async fn run_to_end<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        let created = self.under_way.spawn(call).await;
        created.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
    }

    /// Adds created entries.
    pub fn track_entries(&self, ids: impl IntoIterator<Item = String>) {
        lock(&self.entries).extend(ids);
    }

    /// Forgets a deleted entry.
    pub fn untrack_entry(&self, id: &str) {
        lock(&self.entries).remove(id);
    }

    /// Adds a created agent.
    pub fn track_agent(&self, id: Spiffeid) {
        lock(&self.agents).push(id);
    }

    /// Adds a created swarm.
    pub fn track_swarm(&self, name: String) {
        lock(&self.swarms).push(name);
    }

    pub(super) fn track_token(&self, id: String) {
        lock(&self.tokens).insert(id);
    }

    pub(super) fn untrack_token(&self, id: &str) {
        lock(&self.tokens).remove(id);
    }

    /// How much there is to remove, as text.
    pub fn counts(&self) -> String {
        format!(
            "{} entries, {} agents, {} join tokens and {} swarms",
            lock(&self.entries).len(),
            lock(&self.agents).len(),
            lock(&self.tokens).len(),
            lock(&self.swarms).len()
        )
    }

    /// Removes everything that is tracked.
    ///
    /// # Errors
    /// Some could not be removed.
    pub async fn remove_all(&self, target: &Target) -> Result<(), String> {
        self.under_way.close();
        // A rate limit lets the calls end one by one.
        let settled = loop {
            let before = self.under_way.len();
            let settled = tokio::time::timeout(PATIENCE, self.under_way.wait()).await;
            if settled.is_ok() || self.under_way.len() >= before {
                break settled;
            }
        };
        let mut why = None;
        // All servers share the work. Because one may be unavailable, each then gets what is left.
        for only in std::iter::once(None).chain((0..target.admins.len()).map(Some)) {
            why = self.remove_once(target, only).await;
            if why.is_none() {
                return settled.map_err(|_| {
                    "some calls of this measurement are still running; run `chancery-load clean`"
                        .to_owned()
                });
            }
        }
        let left = self.counts();
        let why = why.map_or_else(String::new, |status| innermost(&status));
        Err(format!(
            "cannot remove {left}: {why}; run `chancery-load clean`"
        ))
    }

    async fn remove_once(&self, target: &Target, only: Option<usize>) -> Option<Status> {
        let admin = |at| target.admin(only.unwrap_or(at)).channel.clone();
        let revoke = async |at, id| {
            let mut client = InvitationsClient::new(admin(at));
            within(client.revoke_invitation(RevokeInvitationRequest { id })).await
        };
        // First, because only the entries show `clean` which tokens belong to a run.
        if let Some(status) = remove_each(&self.tokens, revoke).await {
            return Some(status);
        }
        let entries: Vec<_> = std::mem::take(&mut *lock(&self.entries))
            .into_iter()
            .collect();
        let batches: Vec<_> = entries.chunks(BATCH).map(<[String]>::to_vec).collect();
        let entries = stream::iter(batches.into_iter().enumerate()).map(|(at, ids)| async move {
            let deleted = delete_entries(target, only.unwrap_or(at), ids.clone()).await;
            deleted.err().inspect(|_| self.track_entries(ids))
        });
        let entries: Vec<_> = entries.buffer_unordered(CALLS).collect().await;
        let evict = async |at, id| {
            let request = DeleteAgentRequest { id: Some(id) };
            within(AgentClient::new(admin(at)).delete_agent(request)).await
        };
        let delete = async |at, name| {
            within(SwarmsClient::new(admin(at)).delete_swarm(DeleteSwarmRequest { name })).await
        };
        let agents = remove_each(&self.agents, evict).await;
        let swarms = remove_each(&self.swarms, delete).await;
        swarms.or(agents).or(entries.into_iter().flatten().last())
    }
}

/// Removes items with one call each. Keeps those whose call fails, and returns the last error.
async fn remove_each<T: Clone, R>(
    items: &Mutex<impl Default + Extend<T> + IntoIterator<Item = T>>,
    remove: impl AsyncFn(usize, T) -> Result<R, Status>,
) -> Option<Status> {
    let taken = std::mem::take(&mut *lock(items));
    let calls = stream::iter(taken).enumerate().map(async |(at, item)| {
        let failure = remove(at, item.clone()).await.err();
        failure
            .filter(|status| !matches!(status.code(), Code::NotFound | Code::Unimplemented))
            .inspect(|_| lock(items).extend([item]))
    });
    let failures: Vec<_> = calls.buffer_unordered(AGENT_CALLS).collect().await;
    failures.into_iter().flatten().last()
}

/// Deletes entries. Missing entries are not an error.
///
/// # Errors
/// Some could not be deleted.
pub async fn delete_entries(
    target: &Target,
    number: usize,
    ids: Vec<String>,
) -> Result<(), Status> {
    let mut client = EntryClient::new(target.admin(number).channel.clone());
    let results = within(client.batch_delete_entry(BatchDeleteEntryRequest { ids })).await?;
    let results = results.into_inner().results.into_iter();
    let mut statuses = results.map(|result| Fault::item(result.status.as_ref()));
    let failed = statuses.find(|status| !matches!(status.code(), Code::Ok | Code::NotFound));
    failed.map_or(Ok(()), Err)
}

async fn within<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(PATIENCE, call).await;
    answer.unwrap_or_else(|_| {
        Err(Status::deadline_exceeded(format!(
            "no answer within {PATIENCE:?}"
        )))
    })
}
