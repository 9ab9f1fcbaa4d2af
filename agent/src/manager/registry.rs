//! The entries, bundles and renewal windows that the cluster sends to this agent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_api::chancery::watch::v1::{RenewalWindow, Update};
use chancery_base::environment;
use chancery_client::wire;
use chancery_identity::bundle::{Bundle, X509Authority};
use chancery_identity::id::TrustDomain;
use chancery_identity::selector::Selector;

use super::expiry::ServerTime;
use crate::entry::Entry;

/// An immutable state of the registry.
#[derive(Debug, Clone)]
pub(super) struct Registry {
    /// Position in the change feed; 0 if the registry was polled.
    pub(super) feed_index: u64,
    /// The entries that are served, by id.
    pub(super) entries: BTreeMap<String, Arc<Entry>>,
    /// Entries that have expired, and that the cluster has not deleted yet.
    pub(super) expired: BTreeMap<String, Arc<Entry>>,
    /// `None` if no server has sent its time.
    pub(super) server_time: Option<ServerTime>,
    /// Why each invalid entry was skipped, by id.
    pub(super) skipped: BTreeMap<String, String>,
    /// The bundle of the agent's trust domain.
    pub(super) bundle: Arc<Bundle>,
    /// `bundle` has only the stored roots, because no server has sent it.
    pub(super) lacks_token_keys: bool,
    /// Bundles of other trust domains, by name.
    pub(super) federated: BTreeMap<String, Arc<Bundle>>,
    /// Renewal windows by authority id.
    pub(super) renewals: BTreeMap<String, RenewalWindow>,
}

impl Registry {
    /// Has no entries, and a bundle with only these roots (DER).
    pub(super) fn empty(trust_domain: &TrustDomain, roots: Vec<Vec<u8>>) -> Self {
        let authority = |der| X509Authority::new(der, false).ok();
        let bundle = Bundle {
            x509_authorities: roots.into_iter().filter_map(authority).collect(),
            ..Bundle::new(trust_domain.clone())
        };
        Self {
            feed_index: 0,
            entries: BTreeMap::new(),
            expired: BTreeMap::new(),
            server_time: None,
            skipped: BTreeMap::new(),
            bundle: Arc::new(bundle),
            lacks_token_keys: true,
            federated: BTreeMap::new(),
            renewals: BTreeMap::new(),
        }
    }

    /// The entries with a selector of users without a mapping, as in [`Self::skipped`].
    pub(super) fn never_matching(&self, unmapped: &[Selector]) -> BTreeMap<String, String> {
        let mut found = BTreeMap::new();
        for selector in unmapped {
            let entries = self.entries.iter();
            for (id, _) in entries.filter(|(_, entry)| entry.selectors.contains(selector)) {
                let why = format!(
                    "entry {id} matches no process, because {selector} stands for everybody without a mapping in the \
                     agent's user namespace; run its workload as another user"
                );
                found.insert(id.clone(), why);
            }
        }
        found
    }

    /// The update from which a [`RegistryBuilder`] builds this registry again, without `skipped`.
    pub(super) fn to_update(&self) -> Update {
        let entries = self.entries.values().chain(self.expired.values());
        let (entries, entry_details) = entries.map(|entry| entry.to_messages()).unzip();
        let bundles = std::iter::once(&self.bundle).chain(self.federated.values());
        Update {
            feed_index: self.feed_index,
            anew: true,
            has_rights: true,
            entries,
            entry_details,
            bundles: bundles.map(|bundle| wire::bundle_message(bundle)).collect(),
            renewals: self.renewals.values().cloned().collect(),
            server_time: self.server_time.map(ServerTime::to_message),
            ..Update::default()
        }
    }

    /// Moves the entries that have expired at `now` (Unix seconds) to `expired`.
    pub(super) fn expire(&mut self, now: i64) {
        let has_expired = |entry: &Entry| entry.expires_at.is_some_and(|last| last < now);
        let expired = self.entries.extract_if(.., |_, entry| has_expired(entry));
        self.expired.extend(expired);
    }

    /// Unix second at which an SVID of `authority` must be renewed: at `latest`, or earlier in the
    /// authority's renewal window. `spread` (0 to 1) is the position in the window. Without a
    /// window, SVIDs of a tainted authority are due at once.
    pub(super) fn due_at(&self, authority: Option<&str>, latest: i64, spread: f64) -> i64 {
        let Some(authority) = authority else {
            return latest;
        };
        if let Some(window) = self.renewals.get(authority) {
            let span = window.not_after.saturating_sub(window.not_before).max(0);
            #[allow(
                clippy::cast_possible_truncation,
                reason = "a part of a window of seconds"
            )]
            let within = (span as f64 * spread) as i64;
            return latest.min(window.not_before.saturating_add(within));
        }
        if self.is_tainted(authority) {
            0
        } else {
            latest
        }
    }

    /// Whether the root with this id is tainted.
    pub(super) fn is_tainted(&self, authority: &str) -> bool {
        let mut roots = self.bundle.x509_authorities.iter();
        roots.any(|root| root.is_tainted() && root.authority_id() == authority)
    }

    /// Ids of the tainted roots.
    pub(super) fn tainted_roots(&self) -> BTreeSet<String> {
        let roots = self.bundle.x509_authorities.iter();
        let tainted = roots.filter(|root| root.is_tainted());
        tainted.map(|root| root.authority_id()).collect()
    }
}

/// Builds a registry from updates.
#[derive(Debug, Default)]
pub(super) struct RegistryBuilder {
    entries: BTreeMap<String, Arc<Entry>>,
    skipped: BTreeMap<String, String>,
    bundles: BTreeMap<String, Arc<Bundle>>,
    renewals: BTreeMap<String, RenewalWindow>,
    server_time: Option<ServerTime>,
    /// More parts of the current update follow.
    is_partial: bool,
}

impl RegistryBuilder {
    /// Starts with the entries and bundles of `registry`.
    pub(super) fn of(registry: &Registry) -> Self {
        let trust_domain = registry.bundle.trust_domain.as_str().to_owned();
        let mut bundles = registry.federated.clone();
        bundles.insert(trust_domain, Arc::clone(&registry.bundle));
        let mut entries = registry.entries.clone();
        entries.extend(registry.expired.clone());
        Self {
            entries,
            server_time: registry.server_time,
            skipped: registry.skipped.clone(),
            bundles,
            renewals: registry.renewals.clone(),
            is_partial: false,
        }
    }

    /// Applies one part of an update.
    ///
    /// # Errors
    /// A bundle is invalid. An invalid entry is skipped with a warning, as in SPIRE's agent, so
    /// that the others still work.
    pub(super) fn apply(&mut self, part: Update) -> Result<(), String> {
        if part.anew && !self.is_partial {
            *self = Self {
                renewals: std::mem::take(&mut self.renewals),
                ..Self::default()
            };
        }
        self.is_partial = part.more;
        for id in part.removed_entries {
            self.entries.remove(&id);
            self.skipped.remove(&id);
        }
        self.server_time = part.server_time.map(ServerTime::read).or(self.server_time);
        let mut details = part.entry_details.into_iter();
        for entry in part.entries {
            let id = entry.id.clone();
            self.entries.remove(&id);
            self.skipped.remove(&id);
            match Entry::read(entry, details.next().unwrap_or_default(), part.has_rights) {
                Ok(entry) => {
                    self.entries.insert(id, Arc::new(entry));
                }
                Err(error) => {
                    tracing::warn!(%error, "skipping an invalid entry");
                    let cause = format!("entry {id} is skipped: {error}");
                    self.skipped.insert(id, cause);
                }
            }
        }
        for name in part.removed_bundles {
            self.bundles.remove(&name);
        }
        for bundle in part.bundles {
            let bundle = wire::bundle(&bundle)?;
            let name = bundle.trust_domain.as_str().to_owned();
            self.bundles.insert(name, Arc::new(bundle));
        }
        for window in part.renewals {
            // The first window stays: another node may calculate a different one.
            let id = window.authority_id.clone();
            self.renewals.entry(id).or_insert_with(|| begun(window));
        }
        Ok(())
    }

    /// Names of the trust domains that entries federate with.
    pub(super) fn federates_with(&self) -> BTreeSet<String> {
        let entries = self.entries.values();
        entries
            .flat_map(|entry| &entry.federates_with)
            .cloned()
            .collect()
    }

    /// The registry, after the last part of an update.
    ///
    /// # Errors
    /// The bundle of the agent's trust domain has no root.
    pub(super) fn finish(
        &mut self,
        feed_index: u64,
        trust_domain: &TrustDomain,
    ) -> Result<Registry, String> {
        let mut federated = self.bundles.clone();
        let bundle = federated.remove(trust_domain.as_str());
        let bundle = bundle.filter(|bundle| !bundle.x509_authorities.is_empty());
        let bundle = bundle.ok_or_else(|| format!("the bundle of {trust_domain} has no root"))?;
        // A restore can lift a taint. With its old window, every new SVID would be due at once.
        self.renewals.retain(|id, _| {
            let mut roots = bundle.x509_authorities.iter();
            roots.any(|root| root.is_tainted() && root.authority_id() == *id)
        });
        let mut registry = Registry {
            feed_index,
            entries: self.entries.clone(),
            expired: BTreeMap::new(),
            server_time: self.server_time,
            skipped: self.skipped.clone(),
            renewals: self.renewals.clone(),
            bundle,
            lacks_token_keys: false,
            federated,
        };
        if let Some(time) = self.server_time {
            registry.expire(time.certain_ms().div_euclid(1_000));
        }
        Ok(registry)
    }
}

/// Moves a window that lies in the future to the present. A window begins when the server sends it, so
/// one of the two clocks is wrong, and waiting would keep the SVIDs of a tainted authority in use.
fn begun(mut window: RenewalWindow) -> RenewalWindow {
    let ahead = window.not_before.saturating_sub(environment::now()).max(0);
    window.not_before -= ahead;
    window.not_after = window.not_after.saturating_sub(ahead);
    window
}

#[cfg(test)]
mod tests {
    use chancery_api::chancery::watch::v1::{self as api, EntryDetails};
    use chancery_api::spire::api::types;
    use prost::Message as _;

    use super::*;
    use crate::workload::testing::Host;

    /// The registry after an update with these entries, from a server whose clock shows `server_now`.
    fn received(entries: &[(&str, Option<i64>)], server_now: i64) -> Registry {
        let entry = |id: &str| types::Entry {
            id: id.into(),
            spiffe_id: Some(types::Spiffeid {
                trust_domain: "example.org".into(),
                path: format!("/ns/{id}"),
            }),
            selectors: vec![types::Selector {
                r#type: "unix".into(),
                value: "uid:1".into(),
            }],
            federates_with: vec!["other.org".into()],
            revision_number: 3,
            hint: "web".into(),
            created_at: 5,
            downstream: id == "a",
            store_svid: id == "b",
            additional_attributes: Some(types::entry::AdditionalAttributes {
                disable_x509_svid_prefetch: id == "c",
                jwt_svid_include_jti: id == "a",
            }),
            ..types::Entry::default()
        };
        let details = |expires_at| EntryDetails {
            position: 7,
            expires_at,
            svid_digest: vec![1, 2],
        };
        let mut own = wire::bundle_message(&Host::default().snapshot().bundle);
        own.x509_authorities[0].tainted = true;
        own.wit_authorities = vec![types::WitKey {
            public_key: own.jwt_authorities[0].public_key.clone(),
            key_id: "wit".into(),
            expires_at: 9,
            tainted: true,
        }];
        let other = types::Bundle {
            trust_domain: "other.org".into(),
            ..own.clone()
        };
        let root = Host::default().snapshot().bundle.x509_authorities[0].authority_id();
        build(Update {
            feed_index: 11,
            has_rights: true,
            entries: entries.iter().map(|(id, _)| entry(id)).collect(),
            entry_details: entries.iter().map(|(_, at)| details(*at)).collect(),
            bundles: vec![own, other],
            renewals: vec![RenewalWindow {
                authority_id: root,
                not_before: 1,
                not_after: 2,
            }],
            server_time: Some(api::ServerTime {
                unix_ms: server_now * 1_000,
                boottime_ms: None,
            }),
            ..Update::default()
        })
    }

    fn build(update: Update) -> Registry {
        let feed_index = update.feed_index;
        let mut builder = RegistryBuilder::default();
        builder.apply(update).expect("a valid update");
        let trust_domain = TrustDomain::parse("example.org").expect("a name");
        builder.finish(feed_index, &trust_domain).expect("a root")
    }

    #[test]
    fn never_matching_names_entries_with_such_a_selector() {
        let registry = received(&[("a", None)], environment::now());
        let found = |text: &str| registry.never_matching(&[Selector::parse(text).expect("valid")]);
        assert!(found("unix:uid:1")["a"].contains("because unix:uid:1 stands"));
        assert!(found("unix:uid:65534").is_empty());
    }

    #[test]
    fn to_update_stored_and_read_gives_the_same_registry() {
        let now = environment::now();
        let before = received(&[("a", None), ("b", Some(now + 600)), ("c", Some(1))], now);
        let bytes = before.to_update().encode_to_vec();
        let after = build(Update::decode(bytes.as_slice()).expect("an update"));
        assert_eq!(format!("{after:?}"), format!("{before:?}"));
        assert_eq!(after.bundle, before.bundle);
        assert_eq!(after.entries["a"].position, 7);
        assert_eq!((after.expired.len(), after.renewals.len()), (1, 1));
    }

    #[test]
    fn finish_withdraws_an_entry_only_if_it_has_expired_by_both_clocks() {
        let now = environment::now();
        for (case, expires_at, server_now, is_served) in [
            ("both clocks agree", now - 600, now, false),
            ("the host is ahead", now - 600, now - 1_200, true),
            ("the server is ahead", now + 600, now + 1_200, true),
        ] {
            let registry = received(&[("a", Some(expires_at))], server_now);
            assert_eq!(registry.entries.contains_key("a"), is_served, "{case}");
            assert!(RegistryBuilder::of(&registry).entries.contains_key("a"));
        }
    }

    /// The window that the agent keeps when a server sends one from `not_before` for two minutes.
    fn kept(not_before: i64) -> (i64, i64) {
        let mut builder = RegistryBuilder::default();
        let renewals = vec![RenewalWindow {
            authority_id: "a1".into(),
            not_before,
            not_after: not_before + 120,
        }];
        let update = Update {
            renewals,
            ..Update::default()
        };
        builder.apply(update).expect("a valid update");
        let window = &builder.renewals["a1"];
        (window.not_before, window.not_after)
    }

    #[test]
    fn apply_window_from_a_clock_that_is_ahead_begins_now() {
        let before = environment::now();
        let (start, end) = kept(before + 3_600);
        assert!((before..=environment::now()).contains(&start), "{start}");
        assert_eq!(end - start, 120);
    }

    #[test]
    fn apply_root_that_has_lost_its_taint_is_not_due() {
        let before = received(&[], environment::now());
        let root = before.bundle.x509_authorities[0].authority_id();
        assert!(before.due_at(Some(&root), i64::MAX, 0.5) < i64::MAX);
        let mut restored = wire::bundle_message(&before.bundle);
        restored.x509_authorities[0].tainted = false;
        let mut builder = RegistryBuilder::of(&before);
        let update = Update {
            anew: true,
            bundles: vec![restored],
            ..Update::default()
        };
        builder.apply(update).expect("a valid update");
        let after = builder.finish(1, &before.bundle.trust_domain);
        let after = after.expect("has a root");
        assert_eq!(after.due_at(Some(&root), i64::MAX, 0.5), i64::MAX);
    }

    #[test]
    fn apply_federated_bundle_with_a_tainted_root_of_ours_keeps_its_window() {
        let before = received(&[], environment::now());
        let mut other = wire::bundle_message(&before.federated["other.org"]);
        other.x509_authorities[0].tainted = false;
        let mut builder = RegistryBuilder::of(&before);
        let update = Update {
            bundles: vec![other],
            ..Update::default()
        };
        builder.apply(update).expect("a valid update");
        let after = builder.finish(1, &before.bundle.trust_domain);
        assert_eq!(before.renewals.len(), 1);
        assert_eq!(after.expect("has a root").renewals, before.renewals);
    }

    #[test]
    fn apply_window_that_has_begun_stays() {
        let start = environment::now() - 30;
        assert_eq!(kept(start), (start, start + 120));
    }
}
