//! Logs the changes of the registry with SPIRE's messages, levels and fields.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_identity::bundle::Bundle;
use tracing::Level;

use super::registry::Registry;

/// `before` is `None` at the first sync.
pub(super) fn log_changes(before: Option<&Registry>, after: &Registry) {
    if !tracing::enabled!(Level::DEBUG) {
        return;
    }
    let (old, new) = (before.map(bundles).unwrap_or_default(), bundles(after));
    for (name, _, what) in changes(&old, &new, "added") {
        tracing::debug!(trust_domain_id = %name, "Bundle {what}");
    }
    let none = BTreeMap::new();
    let old = before.map_or(&none, |before| &before.entries);
    for (id, entry, what) in changes(old, &after.entries, "created") {
        tracing::debug!(entry = %id, spiffe_id = %entry.spiffe_id, "Entry {what}");
    }
    if let Some(ids) = newly(Registry::tainted_roots, before, after) {
        tracing::debug!(subject_key_ids = %ids, "New tainted X.509 authorities found");
    }
    if let Some(ids) = newly(tainted_jwt_keys, before, after) {
        tracing::debug!(jwt_authority_key_ids = %ids, "New tainted JWT authorities found");
    }
}

/// The items that differ, each with `added`, "updated" or "removed".
fn changes<'a, T: PartialEq>(
    old: &'a BTreeMap<String, T>,
    new: &'a BTreeMap<String, T>,
    added: &'static str,
) -> impl Iterator<Item = (&'a String, &'a T, &'static str)> {
    let removed = old.iter().filter(move |(key, _)| !new.contains_key(*key));
    let removed = removed.map(|(key, item)| (key, item, "removed"));
    let others = new
        .iter()
        .filter_map(move |(key, item)| match old.get(key) {
            None => Some((key, item, added)),
            Some(known) => (known != item).then_some((key, item, "updated")),
        });
    removed.chain(others)
}

fn bundles(registry: &Registry) -> BTreeMap<String, Arc<Bundle>> {
    let mut all = registry.federated.clone();
    let own = registry.bundle.trust_domain.as_str().to_owned();
    all.insert(own, Arc::clone(&registry.bundle));
    all
}

fn tainted_jwt_keys(registry: &Registry) -> BTreeSet<String> {
    let keys = registry.bundle.jwt_authorities.iter();
    let tainted = keys.filter(|key| key.is_tainted());
    tainted.map(|key| key.kid().to_owned()).collect()
}

/// The ids that only `after` has, separated by commas.
fn newly(
    ids: fn(&Registry) -> BTreeSet<String>,
    before: Option<&Registry>,
    after: &Registry,
) -> Option<String> {
    let new = &ids(after) - &before.map(ids).unwrap_or_default();
    (!new.is_empty()).then(|| Vec::from_iter(new).join(","))
}
