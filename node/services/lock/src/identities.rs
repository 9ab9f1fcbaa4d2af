//! The SPIFFE IDs whose SVIDs a host or the jobs of a platform may hold.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::chancery::lock::v1 as api;
use chancery_identity::id::SpiffeId;
use chancery_inspect::disruption::PLATFORMS_PATH;
use chancery_raft_store::model::{Department, Entry, LockKind, OriginKind};
use chancery_raft_store::standing::IdRights;
use tonic::Status;

use crate::{IDS_MAX, Planner, similar};

/// The SPIFFE IDs of a host or a platform.
#[derive(Default)]
pub(crate) struct Identities {
    /// Those that are rekeyed at once, because they have rights in the API.
    pub(crate) privileged: BTreeSet<SpiffeId>,
    /// The others that the caller may see.
    others: BTreeSet<String>,
    /// Number of IDs with rights that are not rekeyed.
    left_out: usize,
}

impl Identities {
    /// Adds those that were not rekeyed to the effect.
    pub(crate) fn report(self, effect: &mut api::Effect) {
        effect.other_id_count = self.others.len() as u64;
        effect.other_ids = self.others.into_iter().take(IDS_MAX).collect();
        effect.warnings.extend((self.left_out > 0).then(|| {
            format!("SPIFFE IDs with rights in Chancery's API that are not rekeyed: {}; run `chancery rekey` for them", self.left_out)
        }));
    }
}

impl Planner<'_> {
    pub(crate) fn identities_of_host(&self, path: &str) -> Result<Identities, Status> {
        let directory = self.directory;
        let is_locked =
            chancery_raft_store::standing::check_host(directory, &directory.spiffe_id(path))
                .is_err();
        if is_locked && self.sight.is_whole() && directory.agent(path).is_none() {
            return Ok(self.identities_of_evicted_host(path));
        }
        if !directory
            .agent(path)
            .is_some_and(|agent| self.sight.has_agent(directory, agent))
        {
            return Err(crate::host_not_found(&similar::hosts(
                directory, self.sight, path,
            )));
        }
        Ok(self.identities(&directory.authorized_entries(path)))
    }

    /// Its entries are gone, but its lock still shows whether it was a department's server.
    fn identities_of_evicted_host(&self, path: &str) -> Identities {
        let id = self.directory.spiffe_id(path);
        let privileged = self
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
        Identities {
            privileged,
            ..Identities::default()
        }
    }

    /// Paths that are not those of platforms have none.
    pub(crate) fn identities_of_platforms<'p>(
        &self,
        paths: impl IntoIterator<Item = &'p str>,
    ) -> Identities {
        let entries: Vec<_> = paths
            .into_iter()
            .filter(|path| is_platform(path) && self.sight.is_whole())
            .flat_map(|path| self.directory.entries_of_parent_after(path, 0).cloned())
            .collect();
        self.identities(&entries)
    }

    /// Sorts the IDs of `entries` into those to rekey at once and the others.
    fn identities(&self, entries: &[Arc<Entry>]) -> Identities {
        let (mut found, mut left_out) = (Identities::default(), BTreeSet::new());
        for entry in entries {
            let Ok(id) = SpiffeId::new(self.trust_domain, &entry.spiffe_path) else {
                continue;
            };
            if self.has_rights(&id) {
                if found.privileged.len() < IDS_MAX || found.privileged.contains(&id) {
                    found.privileged.insert(id);
                    continue;
                }
                left_out.insert(id.clone());
            }
            if self.sight.has_path(id.path())
                && !entry.is_join_token_alias(self.trust_domain.as_str())
            {
                found.others.insert(id.to_string());
            }
        }
        Identities {
            left_out: left_out.len(),
            ..found
        }
    }

    pub(crate) fn has_rights(&self, id: &SpiffeId) -> bool {
        (self.has_configured_rights)(id) || IdRights::of(self.directory, id.path()).any()
    }
}

/// Whether this is the parent ID of a platform's entries.
pub(crate) fn is_platform(path: &str) -> bool {
    path.starts_with(PLATFORMS_PATH)
}
