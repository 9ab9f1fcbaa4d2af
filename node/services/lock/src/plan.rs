//! Decides what a lock or a rekey writes and reports. It only reads the directory, so a dry run is the same plan.

use std::collections::BTreeSet;

use chancery_api::chancery::lock::v1 as api;
use chancery_department::sight::Sight;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_raft_store::Directory;
use chancery_raft_store::command::SetLocks;
use chancery_raft_store::model::{Lock, LockKind};
use tonic::Status;

use crate::identities::Identities;
use crate::lifetimes::Lifetimes;
use crate::target::own_path;
use crate::{message, not_own};

/// All that a plan depends on.
pub struct Planner<'a> {
    /// Replicated state.
    pub directory: &'a Directory,
    /// This cluster's.
    pub trust_domain: &'a TrustDomain,
    /// What the caller may see.
    pub sight: &'a Sight,
    /// Whether the configuration gives an ID rights, as `admin_ids` does.
    pub has_configured_rights: &'a dyn Fn(&SpiffeId) -> bool,
    /// The reason, the creator and the deadlines of each rekey.
    pub rekey: Lock,
    /// Unix seconds.
    pub now: i64,
}

/// What the caller asks for.
pub enum Action {
    /// A lock, and the seconds after which it ends.
    Lock(Box<Lock>, Option<u32>),
    /// Rekeys of these IDs.
    Rekey(BTreeSet<SpiffeId>),
}

impl Planner<'_> {
    /// The command, and what is known of its effect before it is written.
    ///
    /// # Errors
    /// The host does not exist, or the caller may not see the target.
    pub fn plan(&self, action: Action) -> Result<(SetLocks, api::Effect), Status> {
        let (command, identities) = match action {
            Action::Lock(lock, seconds) => self.lock(*lock, seconds)?,
            Action::Rekey(ids) => {
                let identities = self.identities_of_platforms(ids.iter().map(SpiffeId::path));
                let rekeys = BTreeSet::from_iter(ids.iter().chain(&identities.rekeyed))
                    .into_iter()
                    .map(|id| self.rekey_of(id))
                    .collect();
                (
                    SetLocks {
                        rekeys,
                        ..SetLocks::default()
                    },
                    identities,
                )
            }
        };
        let mut effect = api::Effect {
            has_details: true,
            locks: self
                .visible(&command)
                .map(|lock| message(self.directory, self.sight, lock))
                .collect(),
            ..api::Effect::default()
        };
        identities.report(&mut effect);
        self.add_hits(&command, &mut effect);
        self.add_people(&command, &mut effect);
        self.add_origins(&command, &mut effect);
        self.add_disrupted(&command, &mut effect);
        self.add_what_stays_valid(&command, &mut effect);
        Ok((command, effect))
    }

    fn lock(&self, mut lock: Lock, seconds: Option<u32>) -> Result<(SetLocks, Identities), Status> {
        let identities = match (lock.kind(), own_path(self.directory, &lock)) {
            (LockKind::Host, path) => self.identities_of_host(path.unwrap_or_default())?,
            _ if !self.is_visible(&lock) => return Err(not_own()),
            (LockKind::Id, Some(path)) => self.identities_of_platforms([path]),
            _ => Identities::default(),
        };
        let rekeys = identities
            .rekeyed
            .iter()
            .map(|id| self.rekey_of(id))
            .collect();
        // An AI agent renews with its old key, so a rekey would not refuse anything for long.
        if let Some(path) = own_path(self.directory, &lock)
            .filter(|path| self.directory.swarms().of_path(path).is_none())
            && lock.kind() == LockKind::Id
            && self.directory.cluster().is_upgraded()
        {
            // A node that is cut off may still sign until then.
            let stale_for = (self.rekey.repeat_at - self.now).max(0);
            lock.credentials_until =
                Lifetimes::of(self.directory, path, self.now).forgotten_at() + stale_for;
        }
        Ok((
            SetLocks {
                lock: Some(lock),
                rekeys,
                seconds,
            },
            identities,
        ))
    }

    /// A thief could use an ID with rights to lift a lock or to get a new SVID, so that is refused at once.
    fn rekey_of(&self, id: &SpiffeId) -> Lock {
        Lock {
            refuse_before: if self.has_rights(id) {
                self.rekey.renew_before
            } else {
                self.rekey.refuse_before
            },
            kind: LockKind::Rekey.into(),
            target: id.to_string(),
            until: Lifetimes::of(self.directory, id.path(), self.rekey.renew_before).forgotten_at(),
            ..self.rekey.clone()
        }
    }

    /// The records of a command that the caller may see.
    pub(crate) fn visible<'c>(&self, command: &'c SetLocks) -> impl Iterator<Item = &'c Lock> {
        command
            .lock
            .iter()
            .chain(&command.rekeys)
            .filter(|lock| self.is_visible(lock))
    }

    /// The paths of their SPIFFE IDs, without that of a locked agent.
    pub(crate) fn workload_paths<'c>(
        &self,
        command: &'c SetLocks,
    ) -> impl Iterator<Item = &'c str> {
        self.visible(command)
            .filter(|lock| lock.kind() != LockKind::Host)
            .filter_map(|lock| own_path(self.directory, lock))
    }

    fn is_visible(&self, lock: &Lock) -> bool {
        match own_path(self.directory, lock) {
            Some(path) => lock.kind() == LockKind::Host || self.sight.has_path(path),
            None => {
                self.sight.is_whole()
                    || self.directory.departments().all().any(|d| {
                        lock.target.split('/').nth(2) == Some(&d.trust_domain)
                            && self.sight.has_department(&d.name)
                    })
            }
        }
    }
}

#[cfg(test)]
mod tests;
