//! Compares the upstream's trust bundle with the recorded one, so that the log needs only the keys
//! that change.

use std::collections::{BTreeMap, BTreeSet};

use super::Directory;
use crate::command::{KeyChanges, SyncUpstream};
use crate::model::{AuthorityKind, AuthorityStatus, BundleAuthority};

impl Directory {
    /// A command that has the same effect on this state as `whole`, which lists every authority of
    /// the upstream. It lists the roots, this cluster's own keys, and the keys that change.
    pub fn upstream_changes(&self, whole: &SyncUpstream) -> SyncUpstream {
        let mut stored: BTreeMap<_, Vec<&BundleAuthority>> = BTreeMap::new();
        for key in self.federation().authorities() {
            if key.kind().signs_tokens() {
                stored.entry(key.identity()).or_default().push(key);
            }
        }
        let own_keys = || {
            let kinds = AuthorityKind::BUNDLE_KEYS.into_iter();
            kinds.flat_map(|kind| self.authorities_of(kind))
        };
        let own_ids: BTreeSet<_> = own_keys().map(|own| &own.id).collect();
        let is_unchanged = |reported: &BundleAuthority| {
            let records = stored.get(&reported.identity());
            !own_ids.contains(&reported.id) && records.is_some_and(|r| is_recorded(r, reported))
        };

        // The keys that `apply` removes or revokes if the upstream no longer has them.
        let records = stored.values().flatten();
        let foreign = records
            .filter(|key| key.upstream || key.is_published_key() && key.tainted)
            .map(|key| key.identity());
        let own = own_keys()
            .filter(|own| own.upstream_tainted && own.status() != AuthorityStatus::Revoked)
            .map(|own| (own.kind(), &*own.id, &*own.public_key));
        let mut missing: BTreeSet<_> = foreign.chain(own).collect();
        for reported in &whole.authorities {
            missing.remove(&reported.identity());
        }
        let missing = missing.into_iter().map(|(kind, id, der)| BundleAuthority {
            kind: kind.into(),
            id: id.to_owned(),
            der: der.to_vec(),
            ..BundleAuthority::default()
        });

        let changed = whole.authorities.iter().filter(|a| !is_unchanged(a));
        SyncUpstream {
            authorities: changed.cloned().collect(),
            sequence: whole.sequence,
            keep_missing: whole.keep_missing,
            drops_roots_in_use: whole.drops_roots_in_use,
            signing_root: whole.signing_root.clone(),
            key_changes: Some(KeyChanges {
                bundle_sequence: self.cluster().bundle_sequence,
                missing: missing.collect(),
            }),
        }
    }
}

/// Whether the records of a key already have everything that the upstream reports about it.
fn is_recorded(records: &[&BundleAuthority], reported: &BundleAuthority) -> bool {
    let has_expiry = |known: &&BundleAuthority| known.expires_at == reported.expires_at;
    let has_flags = |known: &&BundleAuthority| {
        (known.tainted || !reported.tainted) && (known.upstream || !known.publisher.is_empty())
    };
    records.iter().any(has_expiry) && records.iter().all(has_flags)
}
