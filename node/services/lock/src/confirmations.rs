//! The hosts and downstream clusters that have to confirm a lock or a rekey.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::lock::v1 as api;
use chancery_department::sight::Sight;
use chancery_department::{health, locks};
use chancery_inspect::HolderNames;
use chancery_inspect::host_names::host_name;
use chancery_raft_store::Directory;
use chancery_raft_store::command::SetLocks;
use chancery_raft_store::directory::EntryOwners;
use chancery_raft_store::model::{Agent, Child};
use tokio::time::Instant;

use crate::target::own_path;
use crate::{IDS_MAX, LocksService};

/// How long a call waits for the reports of downstream clusters. They enforce a lock sooner than they report it.
const CLUSTERS_WAIT: Duration = Duration::from_secs(4);
const CLUSTERS_INTERVAL: Duration = Duration::from_millis(50);

/// The agents that may hold a rekeyed ID, and can still renew it.
pub(crate) fn holders(directory: &Directory, command: &SetLocks, now: i64) -> Vec<Arc<Agent>> {
    let paths = command
        .rekeys
        .iter()
        .filter_map(|rekey| own_path(directory, rekey));
    let entries = paths.flat_map(|path| directory.entries_named(path));
    let locked = command
        .lock
        .as_ref()
        .and_then(|lock| own_path(directory, lock));
    let can_renew = |agent: &&Arc<Agent>| {
        let mut ends = agent.pending.iter().map(|svid| svid.expires_at);
        !agent.is_banned()
            && Some(agent.path.as_str()) != locked
            && (agent.expires_at >= now || ends.any(|end| end >= now))
    };
    let agents = EntryOwners::of(directory, entries.cloned()).agents(directory);
    agents.into_iter().filter(can_renew).cloned().collect()
}

impl LocksService {
    /// Adds the holders that are not among the `renewed`.
    pub(crate) fn name_holders(
        &self,
        directory: &Directory,
        sight: &Sight,
        command: &SetLocks,
        renewed: &BTreeSet<u64>,
        effect: &mut api::Effect,
    ) {
        let mut missing = holders(directory, command, self.state.own_clock());
        missing.retain(|a| !renewed.contains(&a.sequence) && sight.has_agent(directory, a));
        effect.unconfirmed_holder_count = missing.len() as u64;
        let first = missing.iter().take(IDS_MAX);
        effect.unconfirmed_holders = first
            .map(|a| host_name(directory, sight, &a.path))
            .collect();
    }

    /// Waits until the directly attached clusters report this cluster's locks. Returns the names of the others.
    pub(crate) async fn unconfirmed_clusters(
        &self,
        sight: &Sight,
        command: &SetLocks,
    ) -> Vec<String> {
        let mut all = command.lock.iter().chain(&command.rekeys);
        if !all.any(locks::is_passed_on) {
            return Vec::new();
        }
        let limit = Instant::now() + CLUSTERS_WAIT;
        loop {
            let missing =
                clusters_without_locks(&self.state.local(), sight, self.state.own_clock());
            if missing.is_empty() || Instant::now() >= limit {
                return missing;
            }
            tokio::time::sleep(CLUSTERS_INTERVAL).await;
        }
    }
}

fn clusters_without_locks(directory: &Directory, sight: &Sight, now: i64) -> Vec<String> {
    let (digest, departments) = (
        locks::digest_of(&locks::passed_on(directory)),
        directory.departments(),
    );
    let is_missing = |child: &&Arc<Child>| {
        let department = departments.of_server(&child.path);
        let reports = departments.health_of(&child.path, &child.cluster_id);
        let reports = reports.map(|health| health::reports(directory, health, now));
        directory.downstream_entry(&child.path).is_some()
            && sight.has_department(department.map_or("", |d| &d.name))
            && reports.unwrap_or_default().first().map(|r| r.locks_digest) != Some(digest)
            && child.is_current()
    };
    let names = HolderNames::new(directory);
    let missing = directory.children().filter(is_missing);
    let missing = BTreeSet::from_iter(missing.map(|child| names.of(&child.path)));
    missing.into_iter().take(IDS_MAX).collect()
}
