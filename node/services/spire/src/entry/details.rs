//! What Chancery's agent receives about its entries in addition to SPIRE's fields.

use std::collections::BTreeMap;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_api::chancery::watch::v1::{EntryDetails, ServerTime};
use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Entry, LockKind, Text};
use prost::Message as _;

/// Length of [`EntryDetails::svid_digest`].
const DIGEST_BYTES: usize = 16;
/// Largest size of one [`EntryDetails`] in a message.
pub(crate) const DETAILS_BYTES_MAX: usize = 48;

/// The source of the details of some entries.
#[derive(Default)]
pub struct Details {
    /// The cutoffs of rekeys, by SPIFFE path.
    rekeys: BTreeMap<Text, Vec<i64>>,
}

impl Details {
    /// For these entries of `directory`.
    pub(crate) fn new(directory: &Directory, entries: &[Arc<Entry>]) -> Self {
        let locks = directory.locks();
        if locks.is_empty() {
            return Self::default();
        }
        let concerned = entries.iter().filter(|e| locks.may_concern(&e.spiffe_path));
        let rekeys = concerned.filter_map(|entry| {
            let id = directory.spiffe_id(&entry.spiffe_path);
            let cutoffs: Vec<_> = locks
                .of(LockKind::Rekey, &id)
                .flat_map(|rekey| {
                    rekey
                        .postponed_cutoff
                        .into_iter()
                        .chain([rekey.renew_before])
                })
                .collect();
            (!cutoffs.is_empty()).then(|| (entry.spiffe_path.clone(), cutoffs))
        });
        Self {
            rekeys: rekeys.collect(),
        }
    }

    pub(crate) fn of(&self, entry: &Entry) -> EntryDetails {
        EntryDetails {
            position: entry.position().into(),
            expires_at: (entry.expires_at != 0).then_some(entry.expires_at),
            svid_digest: self.svid_digest(entry),
        }
    }

    /// Covers every field that is not known to leave SVIDs unchanged. A rekey changes no field, so it
    /// is added.
    fn svid_digest(&self, entry: &Entry) -> Vec<u8> {
        let relevant = Entry {
            sequence: 0,
            position: None,
            revision_number: 0,
            parent_path: Default::default(),
            selectors: Default::default(),
            federates_with: Default::default(),
            hint: Default::default(),
            admin: false,
            downstream: false,
            expires_at: 0,
            disable_x509_svid_prefetch: false,
            ..entry.clone()
        };
        let cutoffs = self.rekeys.get(&entry.spiffe_path).into_iter().flatten();
        let mut bytes = relevant.encode_to_vec();
        bytes.extend(cutoffs.flat_map(|cutoff| cutoff.to_be_bytes()));
        digest(&SHA256, &bytes).as_ref()[..DIGEST_BYTES].to_vec()
    }
}

/// This node's clock, for an agent.
pub(crate) fn server_time(state: &StateHandle) -> ServerTime {
    ServerTime {
        unix_ms: state.consensus().clock().now_unix_ms(),
        boottime_ms: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn svid_digest_changes_only_with_what_shapes_an_svid() {
        let entry = Entry {
            spiffe_path: "/w".into(),
            ..Entry::default()
        };
        let before = Details::default().svid_digest(&entry);
        let is_same_after = |change: fn(&mut Entry)| {
            let mut changed = entry.clone();
            change(&mut changed);
            Details::default().svid_digest(&changed) == before
        };
        assert!(is_same_after(|e| e.revision_number = 1));
        assert!(is_same_after(|e| e.hint = "other".to_owned().into()));
        assert!(is_same_after(|e| e.expires_at = 9));
        assert!(is_same_after(|e| e.federates_with.push("other.org".into())));
        assert!(is_same_after(|e| e.selectors.push(Default::default())));
        assert!(!is_same_after(|e| e.spiffe_path = "/other".into()));
        assert!(!is_same_after(|e| e.dns_names.push("web".into())));
        assert!(!is_same_after(|e| e.svid_values.claims.push("a=b".into())));
        assert!(!is_same_after(|e| e.x509_svid_ttl = 60));
        assert!(!is_same_after(|e| e.jwt_svid_ttl = 60));
        assert!(!is_same_after(|e| e.wit_svid_ttl = 60));
        assert!(!is_same_after(|e| e.created_at = 1));
        let rekeys = BTreeMap::from([(entry.spiffe_path.clone(), vec![5])]);
        assert_ne!(Details { rekeys }.svid_digest(&entry), before);
    }
}
