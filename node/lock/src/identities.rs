//! The SPIFFE IDs whose SVIDs a host or the jobs of a platform may hold.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::chancery::lock::v1 as api;
use chancery_department::sight::Sight;
use chancery_identity::id::SpiffeId;
use chancery_raft_store::command::STRICTER_RULES_LEVEL;
use chancery_raft_store::model::Entry;
use chancery_service::notice;
use tonic::{Response, Status};

use crate::{IDS_MAX, LocksService, host_not_found};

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
    /// Adds those that were not rekeyed to the response.
    pub(crate) fn report(self, mut response: Response<api::Effect>) -> Response<api::Effect> {
        let effect = response.get_mut();
        effect.other_id_count = self.others.len() as u64;
        effect.other_ids = self.others.into_iter().take(IDS_MAX).collect();
        let warning = (self.left_out > 0).then(|| {
            format!("SPIFFE IDs with rights in Chancery's API that are not rekeyed: {}; run `chancery rekey` for them", self.left_out)
        });
        notice::warn(response, warning)
    }
}

impl LocksService {
    pub(crate) fn identities_of_host(
        &self,
        sight: &Sight,
        path: &str,
    ) -> Result<Identities, Status> {
        let entries = {
            let directory = self.state.local();
            if !directory
                .agent(path)
                .is_some_and(|agent| sight.has_agent(&directory, agent))
            {
                return Err(host_not_found());
            }
            directory.authorized_entries(path)
        };
        Ok(self.identities(sight, &entries, IDS_MAX))
    }

    /// Paths that are not those of platforms have none.
    pub(crate) fn identities_of_platforms<'a>(
        &self,
        sight: &Sight,
        paths: impl IntoIterator<Item = &'a str>,
    ) -> Identities {
        let directory = self.state.local();
        let entries: Vec<_> = paths
            .into_iter()
            .filter(|path| is_platform(path) && sight.is_whole())
            .flat_map(|path| directory.entries_of_parent_after(path, 0).cloned())
            .collect();
        // Older members refuse rekeys beside the lock of an ID.
        let may_rekey = directory.cluster().feature_level >= STRICTER_RULES_LEVEL;
        drop(directory);
        self.identities(sight, &entries, if may_rekey { IDS_MAX } else { 0 })
    }

    fn identities(&self, sight: &Sight, entries: &[Arc<Entry>], rekeys_max: usize) -> Identities {
        let (mut found, mut left_out) = (Identities::default(), BTreeSet::new());
        for entry in entries {
            let Ok(id) = SpiffeId::new(&self.trust_domain, &entry.spiffe_path) else {
                continue;
            };
            if self.has_rights(&id) {
                if found.privileged.len() < rekeys_max || found.privileged.contains(&id) {
                    found.privileged.insert(id);
                    continue;
                }
                left_out.insert(id.clone());
            }
            if sight.has_path(id.path()) && !entry.is_join_token_alias(self.trust_domain.as_str()) {
                found.others.insert(id.to_string());
            }
        }
        Identities {
            left_out: left_out.len(),
            ..found
        }
    }

    fn has_rights(&self, id: &SpiffeId) -> bool {
        self.gate.is_admin_id(id)
            || self
                .exchanged_prefix
                .iter()
                .any(|prefix| id.path().starts_with(prefix))
            || self.state.local().has_api_rights(id.path())
    }
}

/// Whether this is the parent ID of a platform's entries.
pub(crate) fn is_platform(path: &str) -> bool {
    path.starts_with("/spire/platform/")
}
