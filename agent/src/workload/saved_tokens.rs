//! Keeps JWT-SVIDs and WIT-SVIDs for the agent's next process. No call waits for that.
//!
//! The file may be a second behind. That brings back no withdrawn identity: the next process serves a
//! token only for its own entries and bundle, which the manager saves before it publishes them.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::Workloads;
use super::jwt_svids::SavedJwt;
use super::wit::SavedWit;
use crate::manager::{PROMPT_ANSWER, RestartCache};
use crate::snapshot::Snapshot;

/// The least time between two writes.
const WRITE_PAUSE: Duration = Duration::from_secs(1);

/// The content of the file. The next release reads it during its upgrade, so tags keep their meaning.
#[derive(Message)]
struct Content {
    #[prost(message, repeated, tag = "1")]
    jwt_svids: Vec<SavedJwt>,
    #[prost(message, repeated, tag = "2")]
    wit_svids: Vec<SavedWit>,
}

pub(crate) struct SavedTokens {
    workloads: Arc<Workloads>,
    cache: RestartCache,
    /// Until then, workloads wait for new WIT-SVIDs.
    prefers_new_until: Instant,
}

impl SavedTokens {
    pub(crate) fn new(workloads: Arc<Workloads>, cache: RestartCache) -> Self {
        Self {
            workloads,
            cache,
            prefers_new_until: Instant::now() + PROMPT_ANSWER,
        }
    }

    /// Fills the caches. It needs a snapshot.
    pub(crate) fn restore(&self) {
        let (Some(snapshot), Some(bytes)) = (self.snapshot(), self.cache.load_tokens()) else {
            return;
        };
        // The servers sign new ones.
        let Ok(content) = Content::decode(bytes.as_slice()) else {
            return;
        };
        let workloads = &self.workloads;
        workloads.jwt_svids.restore(content.jwt_svids);
        if workloads.wit_renewer.is_some() {
            workloads.wit_svids.restore(&content.wit_svids, &snapshot);
        }
    }

    /// Saves the tokens of the current entries.
    pub(crate) fn save(&self) {
        let Some(snapshot) = self.snapshot() else {
            return;
        };
        let content = Content {
            jwt_svids: self.workloads.jwt_svids.to_saved(&snapshot),
            wit_svids: self.workloads.wit_svids.to_saved(&snapshot),
        };
        let expiries = content.jwt_svids.iter().map(SavedJwt::expires_at);
        let expiries = expiries.chain(content.wit_svids.iter().map(SavedWit::expires_at));
        let bytes = Zeroizing::new(content.encode_to_vec());
        self.cache.save_tokens(&bytes, expiries.max());
    }

    /// Saves after each change, until the manager stops publishing.
    pub(crate) async fn keep_current(&self) {
        let (jwt_svids, wit_svids) = (&self.workloads.jwt_svids, &self.workloads.wit_svids);
        let mut snapshots = self.workloads.latest.snapshots();
        let (mut jwt_changes, mut wit_changes) = (jwt_svids.changes(), wit_svids.changes());
        tokio::time::sleep_until(self.prefers_new_until).await;
        wit_svids.serve_restored();
        loop {
            self.save();
            tokio::time::sleep(WRITE_PAUSE).await;
            tokio::select! {
                changed = snapshots.changed() => if changed.is_err() { return },
                () = self.cache.until_saved() => {}
                Ok(()) = jwt_changes.changed() => {}
                Ok(()) = wit_changes.changed() => {}
            }
        }
    }

    fn snapshot(&self) -> Option<Arc<Snapshot>> {
        let index = self.workloads.latest.get()?;
        Some(Arc::clone(&index.snapshot))
    }
}
