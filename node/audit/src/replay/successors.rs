//! Finds the clusters that have continued a state before, after an earlier restore or recovery on this machine.
//!
//! The state has no keys of theirs. But the machine has the keys of its own former nodes, and each of these signs
//! at its start which cluster it comes from.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use chancery_audit_log::PublicKey;
use chancery_audit_log::verify::{Signature, read_admin_log};
use chancery_raft_store::model::Cluster;
use serde::Deserialize;

/// By their IDs.
#[derive(Default)]
pub(super) struct Successors {
    pub(super) real: BTreeSet<String>,
    /// Their changes were only an exercise.
    pub(super) drills: BTreeSet<String>,
}

/// The event `cluster_epoch`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Epoch {
    event: String,
    from_cluster: String,
    drill: bool,
}

impl Successors {
    pub(super) fn find(cluster: &Cluster, keys: &[PublicKey], directories: &[PathBuf]) -> Self {
        let mut epochs = BTreeMap::new();
        if keys.iter().any(|key| key.writer.cluster != cluster.id) {
            for directory in directories {
                // The replay reports what cannot be read.
                let _ = read_admin_log(directory, keys, &mut |event| {
                    if event.signature != Signature::Missing
                        && !epochs.contains_key(&event.writer.cluster)
                        && let Ok(epoch) = serde_json::from_slice::<Epoch>(event.json)
                        && epoch.event == "cluster_epoch"
                    {
                        epochs.insert(event.writer.cluster.clone(), epoch);
                    }
                });
            }
        }
        let is_own = |id: &String| cluster.ids().any(|own| own == id);
        epochs.retain(|id, _| !is_own(id));
        let mut found = Self::default();
        loop {
            let is_linked = |_: &String, epoch: &mut Epoch| {
                let from = &epoch.from_cluster;
                is_own(from) || found.real.contains(from) || found.drills.contains(from)
            };
            let next = epochs.extract_if(.., is_linked).next();
            match next {
                Some((id, epoch)) if epoch.drill || found.drills.contains(&epoch.from_cluster) => {
                    found.drills.insert(id)
                }
                Some((id, _)) => found.real.insert(id),
                None => return found,
            };
        }
    }
}
