//! Finds the names that several hosts have although nobody has asked for a group.

use std::collections::BTreeSet;

use chancery_cluster::state_handle::StateHandle;
use chancery_department::sight::Sight;
use chancery_raft_store::Directory;
use chancery_raft_store::directory::Revision;
use chancery_raft_store::view::Table;

use crate::disruption::list;
use crate::host_names::alias_of;

/// Rounds between two searches. After an upgrade, only older tokens and entries that people write can add such names.
const SEARCH_EVERY: u32 = 120;
/// Agents that are read under one lock.
const AGENTS_AT_ONCE: usize = 2_000;

/// The names that the last search has found.
#[derive(Default)]
pub(super) struct SharedNames {
    names: BTreeSet<String>,
    rounds_to_search: u32,
    /// The state at the beginning of that search.
    searched: Option<Revision>,
}

impl SharedNames {
    /// The cause of `hosts_share_name`. Only the leader reports it.
    pub(super) async fn update(&mut self, state: &StateHandle) -> Option<String> {
        if !state.consensus().is_leader() || !state.local().cluster().is_upgraded() {
            *self = Self::default();
            return None;
        }
        if self.rounds_to_search == 0 {
            self.rounds_to_search = SEARCH_EVERY;
            let tables = [
                Table::Agents,
                Table::Entries,
                Table::HostGroups,
                Table::Departments,
            ];
            let revision = state.local().revision(&tables);
            let mut after = (self.searched.replace(revision) != Some(revision)).then_some(0);
            while let Some(sequence) = after {
                after = self.search(&state.local(), sequence);
                tokio::task::yield_now().await;
            }
        }
        self.rounds_to_search -= 1;
        let directory = state.local();
        self.names.retain(|name| is_unconfirmed(&directory, name));
        let names = list(
            self.names
                .iter()
                .map(|name| name.trim_start_matches('/').to_owned()),
        )?;
        Some(format!("several hosts have each of these names: {names}"))
    }

    /// Returns the sequence of the last agent that it has read.
    fn search(&mut self, directory: &Directory, after: u64) -> Option<u64> {
        let mut last = None;
        for agent in directory.agents_after(after).take(AGENTS_AT_ONCE) {
            let name = alias_of(directory, &Sight::default(), &agent.path);
            self.names.extend(
                name.filter(|name| is_unconfirmed(directory, name))
                    .map(str::to_owned),
            );
            last = Some(agent.sequence);
        }
        last
    }
}

fn is_unconfirmed(directory: &Directory, name: &str) -> bool {
    !directory.is_confirmed_group(name) && directory.hosts_named(name).nth(1).is_some()
}
