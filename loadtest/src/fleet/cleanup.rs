//! Tracks what a measurement creates on the servers, and removes it.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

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

/// The registration entries, agents and swarm to remove.
#[derive(Default)]
pub struct Cleanup {
    entries: Mutex<BTreeSet<String>>,
    agents: Mutex<Vec<Spiffeid>>,
    swarm: Mutex<Option<String>>,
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

    /// Sets the name of the created swarm.
    pub fn track_swarm(&self, name: String) {
        *lock(&self.swarm) = Some(name);
    }

    /// Removes all entries and agents, and the swarm.
    ///
    /// # Errors
    /// Some could not be removed.
    pub async fn remove_all(&self, target: &Target) -> Result<(), String> {
        self.under_way.close();
        let settled = tokio::time::timeout(PATIENCE, self.under_way.wait()).await;
        let mut why = None;
        // All servers share the work. Because one may be unavailable, each then gets what is left.
        for only in std::iter::once(None).chain((0..target.admins.len()).map(Some)) {
            why = self.remove_once(target, only).await;
            if why.is_none() {
                return settled.map_err(|_| {
                    "some calls of this measurement are still running; entries and agents may remain"
                        .to_owned()
                });
            }
        }
        let left = lock(&self.entries).len() + lock(&self.agents).len();
        let why = why.map_or_else(String::new, |status| innermost(&status));
        if let Some(name) = lock(&self.swarm).as_ref() {
            return Err(format!(
                "cannot delete the swarm of this measurement: {why}; run `chancery swarm delete {name}`"
            ));
        }
        Err(format!(
            "cannot remove {left} entries and agents of this measurement: {why}"
        ))
    }

    async fn remove_once(&self, target: &Target, only: Option<usize>) -> Option<Status> {
        let entries: Vec<_> = std::mem::take(&mut *lock(&self.entries))
            .into_iter()
            .collect();
        let batches: Vec<_> = entries.chunks(BATCH).map(<[String]>::to_vec).collect();
        let entries = stream::iter(batches.into_iter().enumerate()).map(|(at, ids)| async move {
            let deleted = delete_entries(target, only.unwrap_or(at), ids.clone()).await;
            deleted.err().inspect(|_| self.track_entries(ids))
        });
        let entries: Vec<_> = entries.buffer_unordered(CALLS).collect().await;
        let agents = std::mem::take(&mut *lock(&self.agents));
        let agents = stream::iter(agents.into_iter().enumerate()).map(|(at, id)| async move {
            let mut client = AgentClient::new(target.admin(only.unwrap_or(at)).channel.clone());
            let request = DeleteAgentRequest {
                id: Some(id.clone()),
            };
            let deleted = within(client.delete_agent(request)).await.err();
            deleted
                .filter(|status| status.code() != Code::NotFound)
                .inspect(|_| self.track_agent(id))
        });
        let agents: Vec<_> = agents.buffer_unordered(AGENT_CALLS).collect().await;
        let swarm = self.delete_swarm(target, only.unwrap_or(0)).await;
        swarm.or(entries.into_iter().chain(agents).flatten().last())
    }

    async fn delete_swarm(&self, target: &Target, number: usize) -> Option<Status> {
        let name = lock(&self.swarm).take()?;
        let mut client = SwarmsClient::new(target.admin(number).channel.clone());
        let request = DeleteSwarmRequest { name: name.clone() };
        let failure = within(client.delete_swarm(request)).await.err();
        failure
            .filter(|status| !matches!(status.code(), Code::NotFound | Code::Unimplemented))
            .inspect(|_| self.track_swarm(name))
    }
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
