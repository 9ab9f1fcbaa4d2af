//! The SPIFFE IDs whose SVIDs a host or the jobs of a platform may hold.

use std::collections::BTreeSet;

use chancery_api::chancery::lock::v1 as api;
use chancery_identity::id::SpiffeId;
use chancery_inspect::disruption::{PLATFORMS_PATH, list};
use chancery_raft_store::model::{Department, Lock, LockKind, LockOwner, OriginKind};
use chancery_raft_store::standing::{self, IdRights};
use tonic::Status;

use crate::{IDS_MAX, Planner, similar};

/// Most SPIFFE IDs that one lock rekeys.
const REKEYS_MAX: usize = 1_000;

/// The SPIFFE IDs of a host or a platform.
#[derive(Default)]
pub(crate) struct Identities {
    /// Those to rekey. The ones with rights in the API come first.
    pub(crate) rekeyed: Vec<SpiffeId>,
    /// Those of a platform that are not rekeyed, because that can stop a function for a day.
    others: BTreeSet<String>,
    /// Why some are not rekeyed although they should be.
    failures: Vec<String>,
}

impl Identities {
    /// Adds those that were not rekeyed to the effect.
    pub(crate) fn report(self, effect: &mut api::Effect) {
        effect.other_id_count = self.others.len() as u64;
        effect.other_ids = self.others.into_iter().take(IDS_MAX).collect();
        effect.failures.extend(self.failures);
    }
}

impl Planner<'_> {
    pub(crate) fn identities_of_host(&self, path: &str) -> Result<Identities, Status> {
        let directory = self.directory;
        let is_locked = standing::check_host(directory, &directory.spiffe_id(path)).is_err();
        if is_locked && self.sight.is_whole() && directory.agent(path).is_none() {
            return Ok(self.identities_of_evicted_host(path));
        }
        let agent = directory
            .agent(path)
            .filter(|agent| self.sight.has_agent(directory, agent));
        let agent = agent.ok_or_else(|| {
            let advice = similar::former_host(directory, self.sight, path, self.now)
                .unwrap_or_else(|| similar::hosts(directory, self.sight, path));
            crate::host_not_found(&advice)
        })?;
        // No process has the selector of an alias, so nobody verifies the name of a host.
        let is_name = |path: &str| {
            let mut entries = directory.entries_named(path).peekable();
            entries.peek().is_some() && entries.all(|entry| entry.is_automatic())
        };
        let held = directory.held_paths(agent).into_iter();
        let held = held.filter_map(|path| SpiffeId::new(self.trust_domain, path).ok());
        let (allowed, beyond): (Vec<_>, Vec<_>) = held
            .filter(|id| self.has_rights(id) || !is_name(id.path()))
            .partition(|id| self.has_rights(id) || self.sight.has_path(id.path()));
        let mut identities = self.within_limits(allowed, directory.owner_of(agent));
        identities.failures.extend((!beyond.is_empty()).then(|| {
            format!(
                "SPIFFE IDs of this host that belong to others, and are not rekeyed: {}. Ask a responder of the whole cluster to lock the host too",
                beyond.len()
            )
        }));
        Ok(identities)
    }

    /// Its entries are gone, but its lock still shows whether it was a department's server.
    fn identities_of_evicted_host(&self, path: &str) -> Identities {
        let id = self.directory.spiffe_id(path);
        let servers: BTreeSet<_> = self
            .directory
            .locks()
            .of(LockKind::Host, &id)
            .flat_map(|lock| &lock.closed)
            .filter(|origin| origin.kind() == OriginKind::Enrolment)
            .filter_map(|origin| {
                let (name, _) = origin.id.split_once('/')?;
                SpiffeId::new(self.trust_domain, &format!("{}{name}", Department::SERVERS)).ok()
            })
            .collect();
        self.within_limits(Vec::from_iter(servers), "")
    }

    /// Paths that are not those of platforms have none.
    pub(crate) fn identities_of_platforms<'p>(
        &self,
        paths: impl IntoIterator<Item = &'p str>,
    ) -> Identities {
        let ids: BTreeSet<_> = paths
            .into_iter()
            .filter(|path| is_platform(path) && self.sight.is_whole())
            .flat_map(|path| self.directory.entries_of_parent_after(path, 0))
            .filter_map(|entry| SpiffeId::new(self.trust_domain, &entry.spiffe_path).ok())
            .collect();
        let (privileged, others): (Vec<_>, Vec<_>) =
            ids.into_iter().partition(|id| self.has_rights(id));
        Identities {
            others: others.iter().map(SpiffeId::to_string).collect(),
            ..self.within_limits(privileged, "")
        }
    }

    /// Leaves out the rekeys for which there is no room, so that the lock itself never fails for them. A repeat
    /// continues with those.
    fn within_limits(&self, mut ids: Vec<SpiffeId>, department: &str) -> Identities {
        let locks = self.directory.locks();
        let like = Lock {
            owner: if self.sight.is_whole() {
                LockOwner::Platform
            } else {
                LockOwner::Department
            }
            .into(),
            department: department.to_owned(),
            ..Lock::default()
        };
        // One is for the lock.
        let mut room = like.room_among(locks.after(&[])) - 1;
        ids.sort_by_cached_key(|id| (!self.has_rights(id), self.directory.rekeyed_at(id.path())));
        let (mut found, mut left_out) = (Identities::default(), Vec::new());
        for id in ids {
            let has_record = locks
                .of(LockKind::Rekey, id.as_str())
                .any(|rekey| rekey.owner == like.owner);
            let weight = Lock {
                target: id.to_string(),
                ..Lock::default()
            }
            .weight()
            .cast_signed()
                * isize::from(!has_record);
            if found.rekeyed.len() < REKEYS_MAX && weight <= room.max(0) {
                room -= weight;
                found.rekeyed.push(id);
            } else {
                left_out.push(id.to_string());
            }
        }
        let remedy = match found.rekeyed.len() {
            REKEYS_MAX => "One command rekeys at most 1,000; repeat it",
            _ => {
                "There are as many locks and rekeys as there may be; lift some, or ask a responder of the whole cluster"
            }
        };
        found.failures.extend(
            list(left_out.into_iter())
                .map(|ids| format!("These SPIFFE IDs are not rekeyed: {ids}. {remedy}")),
        );
        found
    }

    pub(crate) fn has_rights(&self, id: &SpiffeId) -> bool {
        (self.has_configured_rights)(id) || IdRights::of(self.directory, id.path()).any()
    }
}

/// Whether this is the parent ID of a platform's entries.
pub(crate) fn is_platform(path: &str) -> bool {
    path.starts_with(PLATFORMS_PATH)
}
