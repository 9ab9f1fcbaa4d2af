//! The downstream clusters that are attached to this node, and what wakes their streams.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chancery_raft_store::model::Child;
use chancery_raft_store::{Change, ChangeKind};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tonic::Status;

use chancery_cluster::state_handle::StateHandle;

/// Streams per node.
const STREAMS_MAX: usize = 4096;
/// Streams per SPIFFE ID, which several clusters may share.
const STREAMS_PER_ID_MAX: usize = 32;

/// The attached clusters. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ChildClusters {
    changes: watch::Sender<()>,
    estate_changes: watch::Sender<()>,
    /// As `streams`, for the streams of the estate.
    estate_streams: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
    /// The cluster ID of each stream, by the path of the caller.
    streams: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

impl ChildClusters {
    /// Follows the change feed on the current runtime: one task for all streams.
    pub(crate) fn start(state: StateHandle) -> Self {
        let clusters = Self {
            changes: watch::Sender::new(()),
            streams: Arc::default(),
            estate_changes: watch::Sender::new(()),
            estate_streams: Arc::default(),
        };
        tokio::spawn(super::conditions::report(state.clone(), clusters.clone()));
        tokio::spawn(follow(state, clusters.clone()));
        clusters
    }

    /// Notifies when the bundle or a downstream entry may have changed.
    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Notifies also when a department or another bundle may have changed.
    pub(super) fn estate_changes(&self) -> watch::Receiver<()> {
        self.estate_changes.subscribe()
    }

    /// Counts a stream until the result is dropped.
    ///
    /// # Errors
    /// `ResourceExhausted` if the node or the SPIFFE ID has too many streams.
    pub(super) fn open(&self, path: &str, cluster_id: &str) -> Result<ChildStream, Status> {
        self.count_stream(path, cluster_id, false)
    }

    /// The same for a stream of the estate.
    pub(super) fn open_estate(&self, path: &str) -> Result<ChildStream, Status> {
        self.count_stream(path, "", true)
    }

    fn count_stream(
        &self,
        path: &str,
        cluster_id: &str,
        is_estate: bool,
    ) -> Result<ChildStream, Status> {
        let mut streams = self.streams(is_estate);
        if count(&streams) >= STREAMS_MAX {
            return Err(Status::resource_exhausted(format!(
                "{STREAMS_MAX} clusters are attached to this node, which is the limit; attach to another node"
            )));
        }
        let own = streams.entry(path.to_owned()).or_default();
        if own.len() >= STREAMS_PER_ID_MAX {
            return Err(Status::resource_exhausted(format!(
                "{STREAMS_PER_ID_MAX} streams of this SPIFFE ID are open on this node, which is the limit"
            )));
        }
        own.push(cluster_id.to_owned());
        if !is_estate {
            chancery_telemetry::children_attached(count(&streams));
        }
        Ok(ChildStream {
            is_estate,
            clusters: self.clone(),
            path: path.to_owned(),
            cluster_id: cluster_id.to_owned(),
        })
    }

    /// Whether a cluster has a stream to this node.
    pub(super) fn is_attached(&self, child: &Child) -> bool {
        let streams = self.streams(false);
        let own = streams.get(&child.path);
        own.is_some_and(|ids| ids.contains(&child.cluster_id))
    }

    fn streams(&self, is_estate: bool) -> MutexGuard<'_, BTreeMap<String, Vec<String>>> {
        let streams = if is_estate {
            &self.estate_streams
        } else {
            &self.streams
        };
        streams.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An open stream; counted until it is dropped.
pub(super) struct ChildStream {
    clusters: ChildClusters,
    path: String,
    cluster_id: String,
    is_estate: bool,
}

impl ChildStream {
    /// Path of the caller's SPIFFE ID.
    pub(super) fn path(&self) -> &str {
        &self.path
    }
}

impl Drop for ChildStream {
    fn drop(&mut self) {
        let mut streams = self.clusters.streams(self.is_estate);
        if let Some(own) = streams.get_mut(&self.path) {
            if let Some(at) = own.iter().position(|id| *id == self.cluster_id) {
                own.swap_remove(at);
            }
            if own.is_empty() {
                streams.remove(&self.path);
            }
        }
        if !self.is_estate {
            chancery_telemetry::children_attached(count(&streams));
        }
    }
}

fn count(streams: &BTreeMap<String, Vec<String>>) -> usize {
    streams.values().map(Vec::len).sum()
}

/// Forwards relevant changes of the feed to the streams.
async fn follow(state: StateHandle, clusters: ChildClusters) {
    let mut feed = state.registry().subscribe();
    loop {
        match feed.recv().await {
            Ok(change) if is_of_estate(&change) => {
                clusters.estate_changes.send_replace(());
            }
            Ok(change) if !is_relevant(&change) => {}
            Ok(_) | Err(RecvError::Lagged(_)) => {
                clusters.changes.send_replace(());
                clusters.estate_changes.send_replace(());
            }
            Err(RecvError::Closed) => return,
        }
    }
}

fn is_of_estate(change: &Change) -> bool {
    matches!(
        change.kind,
        ChangeKind::DepartmentsChanged
            | ChangeKind::EstateChanged
            | ChangeKind::FederatedBundleSet(_)
            | ChangeKind::FederatedBundleRemoved(_)
    )
}

fn is_relevant(change: &Change) -> bool {
    match &change.kind {
        // A lock may also apply to the caller of a stream.
        ChangeKind::BundleChanged | ChangeKind::LocksChanged | ChangeKind::StateReplaced => true,
        ChangeKind::EntryRemoved(entry) => entry.downstream,
        ChangeKind::EntrySet { before, .. } => before.as_ref().is_some_and(|b| b.downstream),
        _ => false,
    }
}
