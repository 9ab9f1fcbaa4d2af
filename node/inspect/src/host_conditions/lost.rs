//! Refused hosts that joined after the backup that was restored. Only the audit log had them, so only the server that
//! did the restore knows their names.

use std::collections::BTreeMap;

use chancery_raft_store::Directory;
use chancery_raft_store::model::LockKind;

use crate::disruption::list;

#[derive(Default)]
pub(super) struct LostHosts {
    /// The SPIFFE ID of each one's name, by that of its agent.
    names: BTreeMap<String, String>,
    /// By the agent's path.
    refusals: BTreeMap<String, LastRefusal>,
}

struct LastRefusal {
    /// The path of the host's name.
    name: String,
    /// Seconds since boot.
    at: u64,
    /// The newest agent of that name then. It changes when the host joins again.
    namesake: Option<u64>,
}

impl LostHosts {
    pub(super) fn new(names: BTreeMap<String, String>) -> Self {
        Self {
            names,
            refusals: BTreeMap::new(),
        }
    }

    /// Notes a refusal of an agent that the state does not have.
    pub(super) fn note(&mut self, directory: &Directory, path: &str, now: u64) {
        let name = self.names.get(&directory.spiffe_id(path));
        if let Some(name) = name.and_then(|name| name.strip_prefix(&directory.spiffe_id(""))) {
            let refusal = LastRefusal {
                name: name.to_owned(),
                at: now,
                namesake: newest_named(directory, name),
            };
            self.refusals.insert(path.to_owned(), refusal);
        }
    }

    /// Forgets the hosts that have joined again or are locked. Returns a subject and a cause for the others.
    pub(super) fn update(&mut self, directory: &Directory, now: u64) -> Option<(String, String)> {
        self.refusals.retain(|path, refusal| {
            let id = directory.spiffe_id(path);
            let is_locked = directory.locks().of(LockKind::Host, &id).next().is_some();
            now.saturating_sub(refusal.at) < super::refused::KEPT
                && !is_locked
                && directory.agent(path).is_none()
                && newest_named(directory, &refusal.name) <= refusal.namesake
        });
        let names = list(
            self.refusals
                .values()
                .map(|refusal| refusal.name.trim_start_matches('/').to_owned()),
        )?;
        let cause = format!(
            "hosts are refused because they joined after the backup that was restored; invite each one again with \
             `chancery invite host NAME`: {names}"
        );
        Some(("newer than the backup".to_owned(), cause))
    }
}

fn newest_named(directory: &Directory, name: &str) -> Option<u64> {
    directory
        .hosts_named(name)
        .map(|agent| agent.sequence)
        .max()
}
