//! Finds out what the keys in a backend belong to, and which may be deleted.
//!
//! A key's label names the cluster that created it, and the log recorded the key before it was
//! created. So callers list the keys first, then pass a read barrier, and only then decide. A key
//! that is not in the log at that point was abandoned, or belongs to another cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_hsm::{KeyId, KeyListing, KeyRef};
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, KeyIntent, PastEpoch};

/// Start of the labels of all authorities' keys.
pub const LABELS: &str = "chancery/";

/// What a key belongs to.
#[derive(Clone, Debug, PartialEq)]
pub enum Owner {
    /// A trusted authority: prepared, active or old.
    Authority(Arc<Authority>),
    /// A key that is being created, or waits for its certificate.
    Intent,
    /// Nothing: this cluster created it, or an earlier epoch whose keys were adopted. Holds the
    /// revoked authority that used it, if that is still recorded.
    Orphan(Option<Arc<Authority>>),
    /// An earlier epoch of this cluster whose keys were not adopted.
    PastEpoch,
    /// Another cluster, or an unknown owner.
    Other,
}

/// The keys that the log knows.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// Id of the cluster.
    pub cluster_id: String,
    past: Vec<PastEpoch>,
    authorities: Vec<Arc<Authority>>,
    intents: Vec<KeyIntent>,
}

impl Known {
    /// Reads them from local state.
    pub fn of(directory: &Directory) -> Self {
        let kinds = AuthorityKind::ALL.into_iter();
        Self {
            cluster_id: directory.cluster().id.clone(),
            past: directory.cluster().past_epochs.clone(),
            authorities: kinds.flat_map(|kind| directory.authorities(kind)).collect(),
            intents: directory.intents().cloned().collect(),
        }
    }

    /// Returns what a key belongs to.
    pub fn owner(&self, key: &KeyRef) -> Owner {
        let mut of_key = self.authorities.iter().filter(|a| is_of(&a.key_id, key));
        // Compares only the id: an operator may have changed the label of a key in use.
        let revoked = match of_key.next() {
            Some(authority) if authority.status() != AuthorityStatus::Revoked => {
                return Owner::Authority(Arc::clone(authority));
            }
            revoked => revoked.cloned(),
        };
        let open = |intent: &KeyIntent| {
            (intent.node_id != 0 || intent.request.is_some()) && is_of(&intent.key_id, key)
        };
        if self.intents.iter().any(open) {
            return Owner::Intent;
        }
        let Some(cluster_id) = cluster_of(&key.label) else {
            return Owner::Other;
        };
        if cluster_id == self.cluster_id {
            return Owner::Orphan(revoked);
        }
        match self.past.iter().find(|e| e.cluster_id == cluster_id) {
            Some(epoch) if epoch.keys_adopted => Owner::Orphan(revoked),
            Some(_) => Owner::PastEpoch,
            None => Owner::Other,
        }
    }

    /// Whether the cluster had this id in an earlier epoch.
    pub fn is_past(&self, cluster_id: &str) -> bool {
        self.past.iter().any(|epoch| epoch.cluster_id == cluster_id)
    }

    /// Ids of earlier epochs whose keys were not adopted, oldest first.
    pub fn not_adopted(&self) -> Vec<String> {
        let past = self.past.iter().filter(|epoch| !epoch.keys_adopted);
        past.map(|epoch| epoch.cluster_id.clone()).collect()
    }

    /// Trusted authorities of a backend whose keys are not `listed`. `nodes` are their owners; 0
    /// stands for shared authorities.
    pub fn missing(
        &self,
        listed: &[KeyListing],
        nodes: &[u64],
        backend: &str,
    ) -> Vec<Arc<Authority>> {
        let there: BTreeSet<_> = listed.iter().map(|l| *l.key.id.as_bytes()).collect();
        self.of_nodes(nodes, backend)
            .filter(|a| !there.iter().any(|id| id[..] == a.key_id))
            .cloned()
            .collect()
    }

    /// Trusted authorities whose keys should be in a backend. A node may have changed its backend.
    pub fn of_nodes(&self, nodes: &[u64], backend: &str) -> impl Iterator<Item = &Arc<Authority>> {
        self.authorities.iter().filter(move |authority| {
            nodes.contains(&authority.node_id)
                && authority.backend == backend
                && authority.status() != AuthorityStatus::Revoked
        })
    }
}

/// The cluster id in a label.
pub fn cluster_of(label: &str) -> Option<&str> {
    let (cluster_id, rest) = label.strip_prefix(LABELS)?.split_once('/')?;
    (!cluster_id.is_empty() && !rest.is_empty()).then_some(cluster_id)
}

fn is_of(key_id: &[u8], key: &KeyRef) -> bool {
    key_id == KeyId::as_bytes(&key.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: u8, label: &str) -> KeyRef {
        KeyRef {
            id: KeyId::new([id; 16]),
            label: label.into(),
        }
    }

    fn authority(id: u8, status: AuthorityStatus) -> Arc<Authority> {
        let mut authority = Authority {
            id: format!("authority-{id}"),
            key_id: vec![id; 16],
            ..Authority::default()
        };
        authority.set_status(status);
        Arc::new(authority)
    }

    fn known() -> Known {
        let epoch = |id: &str, keys_adopted| PastEpoch {
            cluster_id: id.into(),
            keys_adopted,
            ..PastEpoch::default()
        };
        let intent = |id: u8, node_id| KeyIntent {
            slot: format!("slot-{id}"),
            node_id,
            key_id: vec![id; 16],
            ..KeyIntent::default()
        };
        Known {
            cluster_id: "now".into(),
            past: vec![epoch("taken", true), epoch("left", false)],
            authorities: vec![
                authority(1, AuthorityStatus::Active),
                authority(2, AuthorityStatus::Old),
                authority(3, AuthorityStatus::Revoked),
                authority(4, AuthorityStatus::Prepared),
            ],
            intents: vec![intent(5, 2), intent(6, 0)],
        }
    }

    #[test]
    fn owner_key_in_use_ignores_label() {
        let known = known();
        for id in [1, 2, 4] {
            for label in ["chancery/now/x509/1", "chancery/left/x509/1", "renamed"] {
                let Owner::Authority(of) = known.owner(&key(id, label)) else {
                    panic!("{id} {label}");
                };
                assert_eq!(of.id, format!("authority-{id}"));
            }
        }
        assert_eq!(known.owner(&key(5, "chancery/now/jwt/2")), Owner::Intent);
    }

    #[test]
    fn owner_unrecorded_key_of_this_cluster_is_orphan() {
        let known = known();
        for id in [6, 7] {
            let label = |cluster: &str| key(id, &format!("chancery/{cluster}/x509/9"));
            assert_eq!(known.owner(&label("now")), Owner::Orphan(None));
            assert_eq!(known.owner(&label("taken")), Owner::Orphan(None));
            assert_eq!(known.owner(&label("left")), Owner::PastEpoch);
            assert_eq!(known.owner(&label("elsewhere")), Owner::Other);
        }
        let revoked = Some(authority(3, AuthorityStatus::Revoked));
        let label = "chancery/now/x509/3";
        assert_eq!(known.owner(&key(3, label)), Owner::Orphan(revoked));
        assert_eq!(
            known.owner(&key(3, "chancery/left/x509/3")),
            Owner::PastEpoch
        );
        assert_eq!(known.not_adopted(), ["left"]);
    }

    #[test]
    fn owner_label_without_cluster_is_other() {
        for label in [
            "",
            "chancery/",
            "chancery/now",
            "chancery//x509/1",
            "chancery/now/",
            "now/x509/1",
        ] {
            assert_eq!(known().owner(&key(7, label)), Owner::Other, "{label:?}");
        }
    }

    #[test]
    fn missing_returns_trusted_authorities_without_key() {
        let listed = [1, 3, 9].map(|id| KeyListing {
            key: key(id, "chancery/now/x509/1"),
            private_objects: 1,
            public_objects: 1,
        });
        let missing = |nodes: &[u64], backend| -> Vec<String> {
            let missing = known().missing(&listed, nodes, backend);
            missing.iter().map(|a| a.id.clone()).collect()
        };
        assert_eq!(missing(&[0, 7], ""), ["authority-2", "authority-4"]);
        assert_eq!(missing(&[7], ""), [""; 0]);
        assert_eq!(missing(&[0, 7], "disk"), [""; 0], "made elsewhere");
    }
}
