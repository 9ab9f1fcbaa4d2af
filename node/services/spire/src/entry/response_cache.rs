//! Caches responses to SyncAuthorizedEntries while they are valid.
//!
//! Stock agents request their entries every few seconds, and the entries rarely change. For an
//! agent with 100 entries, finding and encoding them takes a quarter of the time of a call.

use std::sync::Arc;

use bytes::Bytes;
use chancery_api::spire::api::server::entry::v1::SyncAuthorizedEntriesResponse;
use chancery_api::spire::api::types::EntryMask;
use chancery_raft_store::Directory;
use chancery_raft_store::directory::Basis;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::watch::AdminPaths;

/// Size of the cache: enough for 2,000 agents with 100 entries, or 10,000 with 20.
const CACHE_BYTES_MAX: u64 = 64 << 20;
/// Expected number of agents per node, for the initial allocation. More are possible.
const AGENTS_EXPECTED: usize = 1024;

/// The last response with all entries of an agent, by agent path. Unused responses are evicted.
pub(super) struct ResponseCache(Cache<String, Arc<CachedResponse>, Size>);

struct CachedResponse {
    basis: Basis,
    mask: Option<EntryMask>,
    admins: AdminPaths,
    entries: Bytes,
}

#[derive(Clone)]
struct Size;

impl Weighter<String, Arc<CachedResponse>> for Size {
    fn weight(&self, path: &String, response: &Arc<CachedResponse>) -> u64 {
        (path.len() + response.basis.size() + size_of::<CachedResponse>() + response.entries.len())
            as u64
    }
}

impl Default for ResponseCache {
    fn default() -> Self {
        Self(Cache::with_weighter(AGENTS_EXPECTED, CACHE_BYTES_MAX, Size))
    }
}

impl ResponseCache {
    /// The cached response to the agent with this path, if it has the same mask and is still
    /// correct.
    pub(super) fn get(
        &self,
        directory: &Directory,
        path: &str,
        mask: Option<EntryMask>,
        admins: &AdminPaths,
    ) -> Option<SyncAuthorizedEntriesResponse> {
        let response = self.0.get(path)?;
        let holds = response.mask == mask
            && response.admins == *admins
            && directory.still_holds(&response.basis);
        holds.then(|| SyncAuthorizedEntriesResponse {
            encoded_entries: response.entries.clone(),
            ..Default::default()
        })
    }

    /// Caches a response with all entries of the agent.
    pub(super) fn insert(
        &self,
        path: &str,
        mask: Option<EntryMask>,
        admins: AdminPaths,
        basis: Basis,
        response: &SyncAuthorizedEntriesResponse,
    ) {
        let response = CachedResponse {
            basis,
            mask,
            admins,
            // Copied, because the buffer of the response has unused capacity.
            entries: Bytes::copy_from_slice(&response.encoded_entries),
        };
        self.0.insert(path.to_owned(), Arc::new(response));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_identity::id::SpiffeId;
    use chancery_raft_store::model::Entry;
    use chancery_raft_store::view::Table;
    use prost::Message as _;

    use super::*;

    const AGENT: &str = "/spire/agent/a";

    fn register(directory: &mut Directory, revision_number: i64) {
        let entry = Entry {
            id: "e".into(),
            parent_path: AGENT.into(),
            revision_number,
            ..Entry::default()
        };
        let row = Table::Entries.key(b"e");
        directory
            .absorb_row(&row, Some(&entry.encode_to_vec()))
            .unwrap();
    }

    #[test]
    fn get_same_agent_and_mask_hits_until_entries_change() {
        let mut directory = Directory::default();
        register(&mut directory, 1);
        let (_, basis) = directory.authorized_entries_with_basis(AGENT);
        let response = SyncAuthorizedEntriesResponse {
            encoded_entries: Bytes::from_static(b"entries"),
            ..Default::default()
        };
        let cache = ResponseCache::default();
        let mask = Some(EntryMask {
            revision_number: true,
            ..EntryMask::default()
        });
        let admins = AdminPaths::default();
        cache.insert(AGENT, mask, admins.clone(), basis, &response);
        assert_eq!(cache.get(&directory, AGENT, mask, &admins), Some(response));
        assert_eq!(cache.get(&directory, AGENT, None, &admins), None);
        assert_eq!(cache.get(&directory, "/spire/agent/b", mask, &admins), None);
        let boss = SpiffeId::parse("spiffe://example.org/boss").unwrap();
        let reloaded = AdminPaths::new(&boss.trust_domain(), &[boss]);
        assert_eq!(cache.get(&directory, AGENT, mask, &reloaded), None);
        register(&mut directory, 2);
        assert_eq!(cache.get(&directory, AGENT, mask, &admins), None);
    }
}
