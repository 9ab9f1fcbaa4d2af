//! Retains this node's last server SVID below each root, for agents that were offline while the root was
//! replaced. [`missed_roots`] explains when they accept it.
//!
//! Nothing is signed for this, so no certificate lives longer and no CA key has to stay. The current SVID
//! is stored too, because its root may be revoked while this node is down.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chancery_base::environment;
use chancery_client::missed_roots;
use chancery_conditions::catalogue::authorities::SERVER_SVID_NOT_STORED;
use chancery_raft_store::Directory;
use chancery_transport::{RetainedIdentity, TlsState};

use super::stored::{ReadError, StoredSvid, SvidFolder};
use super::{INTERVAL_SETTLED, find};
use crate::authority::issuer::Issuer;

/// Enough for 30 days with a new root every six hours.
const RETAINED_MAX: usize = 128;
/// Seconds for which an SVID stays after the last window that needs it.
const DELETED_AFTER: i64 = 86_400;

/// Keeps the retained SVIDs in `tls` and on disk. `return_within` is the configured window in seconds.
/// It is a task of its own, so that a hanging disk does not delay the renewal of the server SVID.
pub async fn retain_server_svids(
    issuer: Issuer,
    tls: Arc<TlsState>,
    data_dir: PathBuf,
    return_within: u32,
) {
    let mut retained = RetainedSvids::new(&data_dir);
    loop {
        retained.add_current(&issuer);
        let window = longest_window(&issuer.state().local(), return_within);
        // An agent's window begins when its own SVID expires.
        retained.needed_for = (window > 0).then(|| i64::from(window) + issuer.agent_ttl());
        let settled = issuer.state().settled_clock();
        if retained.needs_sync(settled) {
            let sync = tokio::task::spawn_blocking(move || {
                SERVER_SVID_NOT_STORED.set("", retained.sync(settled).err());
                retained
            });
            retained = sync.await.unwrap_or_else(|_| RetainedSvids::new(&data_dir));
        }
        tls.set_retained(retained.select(issuer.now()));
        tokio::select! {
            () = issuer.server_svid().replaced.notified() => {}
            () = environment::next_tick(INTERVAL_SETTLED) => {}
        }
    }
}

/// Enrolled nodes of departments have windows of their own.
fn longest_window(directory: &Directory, configured: u32) -> u32 {
    directory
        .departments()
        .all()
        .flat_map(|department| &department.enrolled)
        .filter_map(|id| {
            directory
                .agent(&directory.entry(id)?.parent_path)?
                .return_within
        })
        .fold(configured, u32::max)
}

struct RetainedSvids {
    folder: SvidFolder,
    by_root: BTreeMap<String, RetainedSvid>,
    /// Seconds after an SVID's expiry in which agents may need it; `None` if no agent may return.
    needed_for: Option<i64>,
    /// Every file of the folder has been read.
    is_loaded: bool,
    /// The last [`Self::sync`] has succeeded.
    is_synced: bool,
}

struct RetainedSvid {
    svid: StoredSvid,
    is_saved: bool,
}

impl RetainedSvids {
    fn new(data_dir: &Path) -> Self {
        Self {
            folder: SvidFolder::of(data_dir),
            by_root: BTreeMap::new(),
            needed_for: None,
            is_loaded: false,
            is_synced: false,
        }
    }

    fn add_current(&mut self, issuer: &Issuer) {
        let Some(current) = issuer.server_svid().get() else {
            return;
        };
        match find(&issuer.state().local(), &current.source.authority_id) {
            Some(ca) if ca.has_upstream_root() => {
                self.add(&ca.upstream_root, &current.chain, &current.key)
            }
            Some(root) => self.add(&root.id, &current.chain, &current.key),
            None => {}
        }
    }

    /// Replaces the SVID below this root.
    fn add(&mut self, root_id: &str, chain: &[Vec<u8>], key: &[u8]) {
        if self
            .by_root
            .get(root_id)
            .is_none_or(|last| last.svid.chain != chain)
            && let Ok(svid) = StoredSvid::new(chain.to_vec(), key)
        {
            let added = RetainedSvid {
                svid,
                is_saved: false,
            };
            self.by_root.insert(root_id.to_owned(), added);
        }
    }

    /// The SVIDs to serve at the Unix second `now`, newest first.
    fn select(&self, now: i64) -> Vec<RetainedIdentity> {
        let Some(needed_for) = self.needed_for else {
            return Vec::new();
        };
        let mut all = Vec::from_iter(&self.by_root);
        all.sort_by_key(|(_, one)| Reverse(one.svid.not_after));
        all.into_iter()
            .filter(|(_, one)| now <= one.svid.not_after + needed_for)
            .map(|(root_id, one)| RetainedIdentity {
                protocol: missed_roots::protocol(root_id),
                identity: one.svid.identity.clone(),
            })
            .collect()
    }

    fn needs_sync(&self, settled: i64) -> bool {
        !self.is_synced
            || (self.needed_for.is_some() && self.by_root.values().any(|one| !one.is_saved))
            || self.next_to_delete(settled).is_some()
    }

    /// Reads, deletes and writes files. A failure of one step does not prevent the others. `settled` is the
    /// settled time in Unix seconds, so a wrong date deletes nothing.
    fn sync(&mut self, settled: i64) -> Result<(), String> {
        let result = self.load().and(self.prune(settled)).and(self.save());
        self.is_synced = result.is_ok();
        result
    }

    fn load(&mut self) -> Result<(), String> {
        if self.is_loaded {
            return Ok(());
        }
        let mut result = Ok(());
        for (root_id, read) in self.folder.read()? {
            match read {
                Ok(svid) => {
                    let loaded = RetainedSvid {
                        svid,
                        is_saved: true,
                    };
                    self.by_root.entry(root_id).or_insert(loaded);
                }
                Err(ReadError::Unreadable(why)) => result = Err(why),
                Err(ReadError::Damaged(why)) => match self.folder.set_aside(&root_id) {
                    Ok(()) => {
                        tracing::warn!(root = root_id, why, "set a damaged server SVID aside")
                    }
                    Err(why) => result = Err(why),
                },
            }
        }
        self.is_loaded = result.is_ok();
        result
    }

    fn prune(&mut self, settled: i64) -> Result<(), String> {
        while let Some(root_id) = self.next_to_delete(settled).cloned() {
            self.folder.delete(&root_id)?;
            if self
                .by_root
                .remove(&root_id)
                .is_some_and(|one| one.is_saved)
            {
                tracing::info!(root = root_id, "deleted a retained server SVID");
            }
        }
        Ok(())
    }

    fn save(&mut self) -> Result<(), String> {
        for (root_id, one) in &mut self.by_root {
            if self.needed_for.is_some() && !one.is_saved {
                self.folder.save(root_id, &one.svid)?;
                one.is_saved = true;
            }
        }
        Ok(())
    }

    fn next_to_delete(&self, settled: i64) -> Option<&String> {
        let kept_for = self.needed_for.unwrap_or(0) + DELETED_AFTER;
        self.by_root
            .iter()
            .filter(|(_, one)| {
                self.by_root.len() > RETAINED_MAX || one.svid.not_after + kept_for < settled
            })
            .min_by_key(|(_, one)| one.svid.not_after)
            .map(|(root_id, _)| root_id)
    }
}

#[cfg(test)]
mod tests {
    use super::super::SERVER_SVIDS_FOLDER;
    use super::*;

    const NOW: i64 = 2_000_000_000;
    const WINDOW: i64 = 1_000;

    fn with_returns(data_dir: &Path) -> RetainedSvids {
        RetainedSvids {
            needed_for: Some(WINDOW),
            ..RetainedSvids::new(data_dir)
        }
    }

    fn add(retained: &mut RetainedSvids, root_id: &str, not_after: i64) {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.not_after = time::OffsetDateTime::from_unix_timestamp(not_after).unwrap();
        let leaf = params.self_signed(&key).unwrap();
        retained.add(root_id, &[leaf.der().to_vec()], &key.serialize_der());
    }

    fn served_after_restart(data_dir: &Path) -> Vec<Vec<u8>> {
        let mut retained = with_returns(data_dir);
        retained.sync(NOW).unwrap();
        retained
            .select(NOW)
            .into_iter()
            .map(|one| one.protocol)
            .collect()
    }

    #[test]
    fn sync_deletes_only_a_day_after_the_window_by_the_settled_time() {
        let dir = tempfile::tempdir().unwrap();
        let mut retained = with_returns(dir.path());
        add(&mut retained, "a", NOW);
        assert_eq!(retained.select(NOW + WINDOW).len(), 1);
        assert!(retained.select(NOW + WINDOW + 1).is_empty());
        let last = NOW + WINDOW + DELETED_AFTER;
        for (settled, stored) in [(NOW, 1), (last, 1), (last + 1, 0)] {
            retained.sync(settled).unwrap();
            assert_eq!(served_after_restart(dir.path()).len(), stored);
        }
    }

    #[test]
    fn sync_without_returns_writes_no_key() {
        let dir = tempfile::tempdir().unwrap();
        let mut retained = with_returns(dir.path());
        add(&mut retained, "a", NOW);
        retained.needed_for = None;
        assert!(retained.select(NOW).is_empty());
        retained.sync(NOW).unwrap();
        assert!(!dir.path().join(SERVER_SVIDS_FOLDER).exists());
    }

    #[test]
    fn sync_damaged_file_is_set_aside_and_the_others_are_stored() {
        let dir = tempfile::tempdir().unwrap();
        let damaged = dir.path().join(SERVER_SVIDS_FOLDER).join("c.pem");
        std::fs::create_dir(damaged.parent().unwrap()).unwrap();
        chancery_base::replace_file(&damaged, b"damaged").unwrap();
        let mut retained = with_returns(dir.path());
        add(&mut retained, "a", NOW - 1);
        add(&mut retained, "b", NOW);
        retained.sync(NOW).unwrap();
        assert!(!damaged.exists() && damaged.with_added_extension("damaged").exists());
        assert_eq!(
            served_after_restart(dir.path()),
            ["b", "a"].map(missed_roots::protocol)
        );
    }

    #[test]
    fn prune_above_the_limit_deletes_the_oldest() {
        let dir = tempfile::tempdir().unwrap();
        let mut retained = with_returns(dir.path());
        add(&mut retained, "oldest", NOW - 1);
        for root in 0..RETAINED_MAX {
            add(&mut retained, &root.to_string(), NOW);
        }
        retained.prune(NOW).unwrap();
        assert_eq!(retained.by_root.len(), RETAINED_MAX);
        assert!(!retained.by_root.contains_key("oldest"));
    }
}
