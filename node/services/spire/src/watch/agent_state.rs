//! What an agent should have at one log index, and the updates that bring it there.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::lock::v1::RefusedIds as RefusedIdsMessage;
use chancery_api::chancery::watch::v1 as api;
use chancery_attest::signed_here::own_authorities;
use chancery_client::bundle_change::BundleVersion;
use chancery_client::locks;
use chancery_common_services::page::{self, PAGE_BYTES_MAX};
use chancery_identity::bundle::X509Authority;
use chancery_identity::id::TrustDomain;
use chancery_identity::locks::RefusedIds;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, Entry, FederatedBundle};
use prost::Message;

use super::AdminPaths;
use crate::bundle::convert as bundles;
use crate::bundle::own::OwnBundle;
use crate::entry::convert as entries;
use crate::entry::details::{DETAILS_BYTES_MAX, Details};

/// Entries in one message.
const PAGE_SIZE: usize = 500;

/// How an agent receives bundles.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BundleForm {
    /// The whole bundle after each change.
    Whole,
    /// The whole bundle once, and then its changes.
    Changes,
    /// Not at all.
    None,
}

impl BundleForm {
    /// The form that the first request of a stream asks for.
    pub(super) fn of(first: &api::SubscribeRequest) -> Self {
        match (first.without_bundles, first.accepts_bundle_changes) {
            (true, _) => Self::None,
            (false, true) => Self::Changes,
            (false, false) => Self::Whole,
        }
    }
}

/// What an agent should have. Shares the registry's records.
pub(super) struct AgentState {
    /// Index of the last applied log entry.
    pub(super) feed_index: u64,
    /// Sorted by ID.
    entries: Vec<Arc<Entry>>,
    details: Details,
    /// Bundles of other trust domains, sorted by name.
    federated: Vec<Arc<FederatedBundle>>,
    /// API addresses of the members.
    nodes: Vec<String>,
    /// API addresses of stolen servers. Each stream begins with them, so the digest leaves them out.
    stolen: Vec<String>,
    /// Seconds over which all agents replace the SVIDs of a tainted authority.
    renewal_seconds: i64,
    /// Bundle of the cluster's own trust domain; `None` before it has a root.
    own: Option<Arc<OwnBundle>>,
    /// `None` for an agent that knows no locks.
    refused: Option<Arc<RefusedIds>>,
    duties: api::Duties,
    /// Those of [`api::ClusterCas`].
    authorities: Vec<Arc<Authority>>,
}

impl AgentState {
    /// What the agent with this path should have according to the state at `feed_index`.
    /// [`Self::with_bundle`] adds the cluster's own bundle, [`Self::with_renewal_window`] the time
    /// for renewals.
    pub(super) fn of(
        directory: &Directory,
        feed_index: u64,
        agent_path: &str,
        admins: &AdminPaths,
    ) -> Self {
        let mut entries = directory.served_entries(agent_path);
        admins.mark(&mut entries);
        let mut names: Vec<_> = entries.iter().flat_map(|e| &e.federates_with).collect();
        names.sort_unstable();
        names.dedup();
        let federation = directory.federation();
        let federated = names.into_iter().filter_map(|name| federation.bundle(name));
        let federated = federated.cloned().collect();
        let addresses = directory.members().map(|member| &member.api_address);
        // A member that listens on all addresses may have none to advertise.
        let is_wildcard = |address: &str| {
            let address = address.parse::<std::net::SocketAddr>();
            address.is_ok_and(|address| address.ip().is_unspecified())
        };
        let known = addresses.filter(|address| !address.is_empty() && !is_wildcard(address));
        Self {
            duties: api::Duties {
                follows_revocations: !directory.swarms().is_empty(),
                must_renew: directory.agent(agent_path).is_some_and(|agent| {
                    !agent.lasting_key.is_empty()
                        && agent.pending.iter().any(|svid| svid.unrecorded().is_some())
                }),
            },
            authorities: match is_below_upstream(directory) {
                true => own_authorities(directory),
                false => Vec::new(),
            },
            renewal_seconds: 0,
            feed_index,
            federated,
            nodes: known.cloned().collect(),
            stolen: directory.stolen_addresses(),
            details: Details::new(directory, &entries),
            entries,
            own: None,
            refused: Some(Arc::clone(directory.locks().refused_ids())),
        }
    }

    pub(super) fn with_bundle(mut self, bundle: Option<Arc<OwnBundle>>) -> Self {
        self.own = bundle;
        self
    }

    pub(super) fn without_bundles(mut self) -> Self {
        (self.own, self.federated) = (None, Vec::new());
        self.authorities.clear();
        self
    }

    pub(super) fn with_locks(mut self, are_accepted: bool) -> Self {
        self.refused.take_if(|_| !are_accepted);
        self
    }

    pub(super) fn with_renewal_window(mut self, window: Duration) -> Self {
        self.renewal_seconds = i64::try_from(window.as_secs()).unwrap_or(i64::MAX);
        self
    }

    /// Sequence number of the cluster's own bundle, if the agent receives that.
    pub(super) fn bundle_sequence(&self) -> Option<u64> {
        Some(self.own.as_ref()?.version.message().sequence_number)
    }

    fn cas(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.authorities.iter().map(|own| &own.certificate)
    }

    /// `None` if there is no difference. An agent that receives everything starts without CAs.
    fn cas_since(&self, before: Option<&Self>) -> Option<api::ClusterCas> {
        let is_same = self.cas().eq(before.into_iter().flat_map(Self::cas));
        (!is_same).then(|| api::ClusterCas {
            certificates: self.cas().cloned().collect(),
        })
    }

    /// `None` if there is no difference.
    pub(super) fn stolen_since(&self, before: Option<&Self>) -> Option<api::StolenAddresses> {
        let is_new = before.is_none_or(|before| before.stolen != self.stolen);
        is_new.then(|| api::StolenAddresses {
            addresses: self.stolen.clone(),
        })
    }

    /// Digest of everything but the index and the stolen servers.
    pub(super) fn digest(&self) -> Vec<u8> {
        let mut context = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
        let mut field = |bytes: &[u8]| {
            // The length keeps different lists from having the same bytes.
            context.update(&(bytes.len() as u64).to_be_bytes());
            context.update(bytes);
        };
        // An agent that comes from a node without `entry_details` must receive its entries again.
        field(b"entries with details");
        for entry in &self.entries {
            field(entry.id.as_bytes());
            field(&entry.revision_number.to_be_bytes());
            field(&entry.created_at.to_be_bytes());
            // A cluster whose disks were set back gives the same revision to another update.
            // `admin` also changes without a revision, with the rights of the entry's SPIFFE ID.
            if entry.revision_number > 0 || entry.admin {
                field(&entry.encode_to_vec());
            }
        }
        field(b"bundles");
        for bundle in &self.federated {
            field(&bundle.encode_to_vec());
        }
        if let Some(own) = &self.own {
            field(own.version.digest());
        }
        field(&self.duties.encode_to_vec());
        for ca in self.cas() {
            field(ca);
        }
        field(b"nodes");
        for node in &self.nodes {
            field(node.as_bytes());
        }
        if let Some(refused) = self.refused.as_ref().filter(|r| !r.cutoffs().is_empty()) {
            field(refused.digest());
        }
        context.finish().as_ref().to_vec()
    }

    /// The part of an update that brings the agent's bundles from `before` to this state.
    fn bundles_since(&self, before: Option<&Self>, form: BundleForm, now: i64) -> api::Update {
        let old = before.map_or(&[][..], |before| &before.federated);
        let (changed, removed_bundles) = diff(old, &self.federated, |b| &b.trust_domain);
        let mut update = api::Update {
            removed_bundles,
            ..api::Update::default()
        };
        let version = |bundle| BundleVersion::new(bundles::federated_message(bundle, None));
        for new in changed {
            match old.iter().find(|old| old.trust_domain == new.trust_domain) {
                Some(old) if form == BundleForm::Changes => {
                    let change = version(new).change_since(&version(old));
                    update.bundle_changes.push(change);
                }
                _ => update.bundles.push(bundles::federated_message(new, None)),
            }
        }
        let Some(own) = &self.own else { return update };
        match before.and_then(|before| before.own.as_ref()) {
            Some(old) if old.is_same(own) => return update,
            Some(old) if form == BundleForm::Changes => {
                update.bundle_changes.push(own.change_since(old));
            }
            _ => update.bundles.push(own.version.message().clone()),
        }
        update.renewals = self.renewals(now);
        update
    }

    /// `None` if there is no difference.
    fn refused_since(&self, before: Option<&Self>) -> Option<RefusedIdsMessage> {
        let (now, none) = (self.refused.as_ref()?, Arc::default());
        let before = before.and_then(|before| before.refused.as_ref());
        let before = before.unwrap_or(&none);
        (before.digest() != now.digest()).then(|| locks::message(now.changes_since(before)))
    }

    /// When agents should replace the SVIDs of tainted authorities, starting at `now` (Unix
    /// seconds).
    fn renewals(&self, now: i64) -> Vec<api::RenewalWindow> {
        let roots = self.own.iter().flat_map(|own| &own.bundle.x509_authorities);
        let tainted = roots.filter(|root| root.is_tainted());
        let window = |root: &X509Authority| api::RenewalWindow {
            authority_id: root.authority_id(),
            not_before: now,
            not_after: now.saturating_add(self.renewal_seconds),
        };
        tainted.map(window).collect()
    }

    /// The messages that bring an agent from `before` to this state; none if there is no
    /// difference. Without `before` the agent receives everything, and drops what it had. `now` is
    /// in Unix seconds.
    pub(super) fn updates_since(
        &self,
        trust_domain: &TrustDomain,
        before: Option<&Self>,
        form: BundleForm,
        now: i64,
    ) -> Vec<api::Update> {
        let nothing: &[Arc<Entry>] = &[];
        let old = before.map_or(nothing, |before| &before.entries);
        let (changed, removed) = diff(old, &self.entries, |entry| &entry.id);
        let mut tail = api::Update {
            removed_entries: removed,
            duties: before
                .is_none_or(|before| before.duties != self.duties)
                .then_some(self.duties),
            refused_ids: self.refused_since(before),
            cluster_cas: self.cas_since(before),
            stolen_addresses: self.stolen_since(before),
            ..self.bundles_since(before, form, now)
        };
        if before.is_none_or(|before| before.nodes != self.nodes) {
            tail.nodes.clone_from(&self.nodes);
        }
        if before.is_some() && changed.is_empty() && tail == api::Update::default() {
            return Vec::new();
        }
        let mut parts = entry_messages(trust_domain, changed, &self.details);
        // Bundles can be as large as a page, and then need a message of their own.
        let entry_bytes = parts.last().map_or(0, api::Update::encoded_len);
        if entry_bytes > 0 && entry_bytes + tail.encoded_len() > PAGE_BYTES_MAX {
            parts.push(api::Update::default());
        }
        let last = parts.len() - 1;
        tail.entries = std::mem::take(&mut parts[last].entries);
        tail.entry_details = std::mem::take(&mut parts[last].entry_details);
        tail.holds = self.digest();
        parts[last] = tail;
        for (at, part) in parts.iter_mut().enumerate() {
            part.feed_index = self.feed_index;
            part.anew = before.is_none();
            part.more = at < last;
            part.has_rights = true;
        }
        parts
    }
}

/// Whether an upstream CA has signed one of the cluster's X.509 authorities.
pub(super) fn is_below_upstream(directory: &Directory) -> bool {
    directory
        .authorities_of(AuthorityKind::X509)
        .any(|authority| authority.has_upstream_root())
}

/// Splits entries into messages of limited size; returns at least one.
fn entry_messages(
    trust_domain: &TrustDomain,
    entries: Vec<&Entry>,
    details: &Details,
) -> Vec<api::Update> {
    let mut messages = Vec::new();
    let (mut current, mut bytes) = (api::Update::default(), 0);
    for entry in entries {
        let message = entries::message(trust_domain, entry, Some(&chancery_api::AGENT_ENTRY_MASK));
        let size = page::field_bytes(&message) + DETAILS_BYTES_MAX;
        let is_full = current.entries.len() == PAGE_SIZE || bytes + size > PAGE_BYTES_MAX;
        if is_full && !current.entries.is_empty() {
            messages.push(std::mem::take(&mut current));
            bytes = 0;
        }
        current.entries.push(message);
        current.entry_details.push(details.of(entry));
        bytes += size;
    }
    messages.push(current);
    messages
}

/// The items that were added or changed in `new`, and the keys of those removed from `old`. Both
/// lists are sorted by key.
fn diff<'a, T: PartialEq, K: Ord + ToString>(
    old: &[Arc<T>],
    new: &'a [Arc<T>],
    key: impl Fn(&T) -> &K,
) -> (Vec<&'a T>, Vec<String>) {
    let (mut changed, mut removed) = (Vec::new(), Vec::new());
    let mut old = old.iter().peekable();
    for item in new {
        while let Some(gone) = old.next_if(|old| key(old) < key(item)) {
            removed.push(key(gone).to_string());
        }
        let known = old.next_if(|old| key(old) == key(item));
        if !known.is_some_and(|known| Arc::ptr_eq(known, item) || known == item) {
            changed.push(&**item);
        }
    }
    removed.extend(old.map(|gone| key(gone).to_string()));
    (changed, removed)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_identity::bundle::Bundle;
    use chancery_raft_store::model::BundleJwtKey;

    use super::*;

    fn entry(id: &str, revision_number: i64) -> Arc<Entry> {
        Arc::new(Entry {
            id: id.into(),
            spiffe_path: "/w".into(),
            revision_number,
            ..Entry::default()
        })
    }

    fn state(entries: Vec<Arc<Entry>>) -> AgentState {
        AgentState {
            refused: None,
            feed_index: 7,
            details: Details::default(),
            entries,
            federated: Vec::new(),
            nodes: vec!["a:1".into()],
            stolen: Vec::new(),
            renewal_seconds: 0,
            own: None,
            duties: Default::default(),
            authorities: Vec::new(),
        }
        .with_renewal_window(Duration::from_millis(7_900))
    }

    fn updates(new: &AgentState, old: Option<&AgentState>) -> Vec<api::Update> {
        new.updates_since(
            &TrustDomain::parse("example.org").unwrap(),
            old,
            BundleForm::Changes,
            1_000,
        )
    }

    #[test]
    fn bundles_since_changed_federated_bundle_is_whole_only_for_older_agents() {
        let with_keys = |ids: &[&str]| {
            let key = |id: &&str| BundleJwtKey {
                key_id: (*id).into(),
                ..BundleJwtKey::default()
            };
            let bundle = FederatedBundle {
                trust_domain: "other.org".into(),
                jwt_authorities: ids.iter().map(key).collect(),
                ..FederatedBundle::default()
            };
            AgentState {
                federated: vec![Arc::new(bundle)],
                ..state(Vec::new())
            }
        };
        let (old, new) = (with_keys(&["a", "b"]), with_keys(&["a", "b", "c"]));
        let update = new.bundles_since(Some(&old), BundleForm::Changes, 0);
        let added = update.bundle_changes[0].added.as_ref().unwrap();
        assert_eq!((added.jwt_authorities.len(), update.bundles.len()), (1, 0));
        let update = new.bundles_since(Some(&old), BundleForm::Whole, 0);
        assert_eq!(update.bundles[0].jwt_authorities.len(), 3);
        assert!(update.bundle_changes.is_empty());
    }

    #[test]
    fn updates_since_has_the_cas_only_if_they_have_changed() {
        let with = |der: u8, expires_at| AgentState {
            authorities: vec![Arc::new(Authority {
                certificate: vec![der],
                expires_at,
                ..Authority::default()
            })],
            ..state(Vec::new())
        };
        let sent = |new: &AgentState, old| updates(new, old).remove(0).cluster_cas.unwrap();
        let (first, next) = (with(1, 0), with(2, 0));
        assert_eq!(sent(&first, None).certificates, [[1]]);
        assert!(updates(&with(1, 9), Some(&first)).is_empty());
        assert_eq!(sent(&next, Some(&first)).certificates, [[2]]);
        assert_ne!(first.digest(), next.digest());
    }

    #[test]
    fn updates_since_has_the_stolen_servers_at_first_and_after_a_change() {
        let none = state(Vec::new());
        let one = AgentState {
            stolen: vec!["b:1".into()],
            ..state(Vec::new())
        };
        let sent = |new: &AgentState, old| updates(new, old).remove(0).stolen_addresses.unwrap();
        assert!(sent(&none, None).addresses.is_empty());
        assert_eq!(sent(&one, Some(&none)).addresses, ["b:1"]);
        assert!(updates(&one, Some(&one)).is_empty());
        assert!(sent(&none, Some(&one)).addresses.is_empty());
    }

    #[test]
    fn updates_since_previous_state_has_only_changes() {
        let old = state(vec![entry("a", 1), entry("b", 1), entry("c", 1)]);
        let new = state(vec![entry("b", 2), entry("c", 1), entry("d", 1)]);
        let [update] = &updates(&new, Some(&old))[..] else {
            panic!("one message")
        };
        let ids: Vec<_> = update.entries.iter().map(|e| &e.id).collect();
        assert_eq!(ids, ["b", "d"]);
        assert_eq!(update.removed_entries, ["a"]);
        assert!(update.nodes.is_empty() && !update.anew && !update.more);
        assert_eq!((update.feed_index, &update.holds), (7, &new.digest()));
        assert!(updates(&new, Some(&new)).is_empty());
        assert_ne!(old.digest(), new.digest());
    }

    #[test]
    fn digest_same_revision_with_other_content_differs() {
        let other = Entry {
            spiffe_path: "/other".into(),
            ..Entry::clone(&entry("a", 1))
        };
        let (one, other) = (state(vec![entry("a", 1)]), state(vec![Arc::new(other)]));
        assert_ne!(one.digest(), other.digest());
    }

    #[test]
    fn updates_since_nothing_sends_message_even_without_entries() {
        let [update] = &updates(&state(Vec::new()), None)[..] else {
            panic!("one message")
        };
        assert!(update.anew && update.entries.is_empty());
        assert_eq!(update.nodes, ["a:1"]);
    }

    #[test]
    fn updates_since_many_entries_are_split_and_last_has_digest() {
        let entries = (0..1201).map(|n| entry(&format!("{n:05}"), 0)).collect();
        let new = state(entries);
        let parts = updates(&new, None);
        let sizes: Vec<_> = parts
            .iter()
            .map(|part| (part.entries.len(), part.more))
            .collect();
        assert_eq!(sizes, [(500, true), (500, true), (201, false)]);
        assert!(
            parts
                .iter()
                .all(|part| part.entry_details.len() == part.entries.len())
        );
        assert!(parts[0].holds.is_empty());
        assert_eq!(parts[2].holds, new.digest());
    }

    #[test]
    fn updates_since_tainted_authority_has_renewal_window() {
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let der = params.self_signed(&key).unwrap().der().to_vec();
        let with = |tainted| {
            let mut bundle = Bundle::new(TrustDomain::parse("example.org").unwrap());
            let root = X509Authority::new(der.clone(), tainted).unwrap();
            bundle.x509_authorities.push(root);
            state(Vec::new()).with_bundle(OwnBundle::new(Arc::new(bundle)).map(Arc::new))
        };
        let (good, tainted) = (with(false), with(true));
        assert!(updates(&good, None)[0].renewals.is_empty());
        let [update] = &updates(&tainted, Some(&good))[..] else {
            panic!("one message")
        };
        let added = update.bundle_changes[0].added.as_ref().unwrap();
        assert!(added.x509_authorities[0].tainted);
        let window = &update.renewals[0];
        assert_eq!((window.not_before, window.not_after), (1_000, 1_007));
        assert!(updates(&tainted, Some(&tainted)).is_empty());
    }
}
