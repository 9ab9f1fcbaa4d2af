//! Which authorities this node can use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use chancery_hsm::{KeyId, KeyRef, Signer};
use chancery_raft_store::Directory;
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityScope, AuthorityStatus, Cluster, IssuanceMode, MemberRole,
};
use tokio::sync::Notify;

use chancery_cluster::state_handle::StateHandle;

use super::intermediate::{Intermediate, Intermediates};
use super::plan;

/// Signing keys of this node, and the authorities for which they have signed.
#[derive(Clone)]
pub struct CaKeys {
    pub(super) signer: Arc<dyn Signer>,
    pub(super) token: bool,
    usable: Arc<RwLock<BTreeSet<String>>>,
    /// Ids of authorities with copied keys that no member has any more.
    pub(super) lost_copies: Arc<Mutex<BTreeSet<String>>>,
    last_creation_failure: Arc<Mutex<Option<CreationFailed>>>,
    /// By slot: the epoch of the last key that an administrator ordered on this node.
    ordered: Arc<Mutex<BTreeMap<String, u64>>>,
    became_usable: Arc<Notify>,
    /// A copy of a key has arrived, or is known to be lost.
    pub(super) copies_changed: Arc<Notify>,
    /// Kinds for which a signature has failed since they were last taken.
    failed_kinds: Arc<Mutex<BTreeSet<AuthorityKind>>>,
    pub(super) intermediates: Intermediates,
}

/// The last failure to create a key on this node.
struct CreationFailed {
    slot: String,
    epoch: u64,
    why: String,
}

impl CaKeys {
    /// Keys in a token can be shared by nodes; keys on disk or in memory can be copied. A
    /// KeyManager plugin with shared keys counts as a token.
    pub fn new(signer: Arc<dyn Signer>, intermediates: Intermediates) -> Self {
        let token = signer.kind().can_share();
        Self {
            signer,
            token,
            usable: Arc::default(),
            lost_copies: Arc::default(),
            last_creation_failure: Arc::default(),
            ordered: Arc::default(),
            became_usable: Arc::default(),
            copies_changed: Arc::default(),
            failed_kinds: Arc::default(),
            intermediates,
        }
    }

    /// The signer.
    pub fn signer(&self) -> &Arc<dyn Signer> {
        &self.signer
    }

    /// Whether the keys are in a token, which other nodes may use too.
    pub fn has_token(&self) -> bool {
        self.token
    }

    /// Whether nodes share the keys of authorities.
    pub fn shares(&self, cluster: &Cluster) -> bool {
        plan::shares(cluster.authority_scope(), self.token)
    }

    /// Whether another member must certify this node's intermediate: the authority's key is in a
    /// shared token that this node does not have.
    pub fn asks_others(&self, authority: &Authority) -> bool {
        authority.node_id == 0 && !authority.is_copied() && !self.token
    }

    /// Whether nodes share keys in a token that this node does not have.
    pub fn lacks_token(&self, cluster: &Cluster) -> bool {
        cluster.authority_scope() == AuthorityScope::Shared && !self.token
    }

    /// Whether the members copy the key of this authority to each other, and this node has no copy.
    pub fn lacks_copy(&self, authority: &Authority) -> bool {
        let has = |key: KeyRef| self.signer.copies().is_some_and(|copies| copies.has(&key));
        authority.is_copied() && !key_ref(authority).is_some_and(has)
    }

    /// What this node knows of the members that must be able to use a new key. Those that are leaving get none.
    pub fn provers(&self, state: &StateHandle) -> plan::Provers {
        let (seen, (voters, _)) = (
            state.members().seen_ago(),
            state.consensus().voters_and_learners(),
        );
        let tokenless = state.members().without_token(self.signer.kind().as_str());
        let directory = state.local();
        let stays = |id: &u64| {
            directory
                .member(*id)
                .is_some_and(|m| m.wanted() != MemberRole::Leaving)
        };
        let seconds =
            |(id, ago): (u64, Duration)| (id, i64::try_from(ago.as_secs()).unwrap_or(i64::MAX));
        plan::Provers {
            seen: seen
                .into_iter()
                .filter(|(id, _)| stays(id))
                .map(seconds)
                .collect(),
            tokenless,
            voters: voters.into_iter().filter(stays).collect(),
        }
    }

    /// How this node signs X.509-SVIDs: in the cluster's issuance mode, or always with an
    /// intermediate if it lacks the shared token.
    pub fn mode(&self, cluster: &Cluster) -> IssuanceMode {
        if self.lacks_token(cluster) {
            IssuanceMode::Intermediate
        } else {
            cluster.issuance_mode()
        }
    }

    /// X.509 authorities of which this node may hold an intermediate.
    pub(super) fn intermediates_of(&self, directory: &Directory, me: u64) -> Vec<Arc<Authority>> {
        let asks = self.lacks_token(directory.cluster());
        let mut authorities = directory.authorities(AuthorityKind::X509);
        authorities.retain(|a| {
            a.node_id == me || (a.node_id == 0 && (self.token || asks || a.is_copied()))
        });
        authorities
    }

    /// The intermediates of this node.
    pub fn intermediates(&self) -> &Intermediates {
        &self.intermediates
    }

    /// Ids of authorities whose keys this node has signed with.
    pub(super) fn usable_ids(&self) -> BTreeSet<String> {
        self.usable
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Waits until another authority can be used. Supports a single waiting task.
    pub(super) async fn another_usable(&self) {
        self.became_usable.notified().await;
    }

    /// Whether this node can sign under an authority in this mode: it has signed with the key and,
    /// if intermediates sign, holds one. Without the token the intermediate is enough.
    pub fn can_sign(&self, authority: &Authority, mode: IssuanceMode, now: i64) -> bool {
        if self.asks_others(authority) {
            return self.intermediates.of(&authority.id, now).is_some();
        }
        let takes_intermediate =
            mode == IssuanceMode::Intermediate && authority.kind() == AuthorityKind::X509;
        self.is_usable(&authority.id)
            && (!takes_intermediate || self.intermediates.of(&authority.id, now).is_some())
    }

    /// The intermediate that signs X.509-SVIDs on this node now, if intermediates sign.
    pub fn signing_intermediate(&self, state: &StateHandle) -> Option<Arc<Intermediate>> {
        let directory = state.local();
        if self.mode(directory.cluster()) != IssuanceMode::Intermediate {
            return None;
        }
        let own = self.intermediates_of(&directory, state.consensus().me());
        let shared = self.shares(directory.cluster());
        drop(directory);
        let now = state.own_clock();
        self.intermediates.signing(&own, shared, now)
    }

    pub(super) fn is_usable(&self, id: &str) -> bool {
        self.usable
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .contains(id)
    }

    pub(super) fn set_usable(&self, id: &str) {
        let mut ids = self.usable.write().unwrap_or_else(PoisonError::into_inner);
        if ids.insert(id.to_owned()) {
            self.became_usable.notify_one();
        }
    }

    /// Forgets authorities that the cluster has removed.
    pub(super) fn forget_removed(&self, directory: &Directory) {
        let kinds = AuthorityKind::ALL.into_iter();
        let all = kinds.flat_map(|kind| directory.authorities_of(kind));
        let known: BTreeSet<_> = all.map(|a| &a.id).collect();
        let mut ids = self.usable.write().unwrap_or_else(PoisonError::into_inner);
        ids.retain(|id| known.contains(id));
    }

    /// Records a failed signature, so that the key is tested.
    pub(super) fn signing_failed(&self, kind: AuthorityKind) {
        let kinds = self.failed_kinds.lock();
        kinds.unwrap_or_else(PoisonError::into_inner).insert(kind);
    }

    pub(super) fn take_failed_kinds(&self) -> BTreeSet<AuthorityKind> {
        let kinds = self.failed_kinds.lock();
        std::mem::take(&mut *kinds.unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn set_ordered(&self, slot: &str, epoch: u64) {
        self.ordered
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(slot.to_owned(), epoch);
    }

    pub(super) fn is_ordered(&self, slot: &str, epoch: u64) -> bool {
        self.ordered
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(slot)
            == Some(&epoch)
    }

    /// Records why the key for an intent could not be created.
    pub(super) fn set_creation_failed(&self, slot: &str, epoch: u64, why: String) {
        let failed = CreationFailed {
            slot: slot.to_owned(),
            epoch,
            why,
        };
        *self
            .last_creation_failure
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(failed);
    }

    /// Why the key for an intent could not be created, if that failed.
    pub(super) fn creation_failed(&self, slot: &str, epoch: u64) -> Option<String> {
        let last = self
            .last_creation_failure
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let failed = last.as_ref()?;
        (failed.slot == slot && failed.epoch == epoch).then(|| failed.why.clone())
    }

    /// The authority of a kind that signs on this node: active, with a key that works here, neither
    /// tainted nor expired. Authorities in the cluster's scope come first, then the newest.
    pub fn signing_authority(
        &self,
        directory: &Directory,
        kind: AuthorityKind,
        me: u64,
        now: i64,
    ) -> Option<Arc<Authority>> {
        let shared = self.shares(directory.cluster());
        directory
            .authorities_of(kind)
            .filter(|a| a.node_id == me || a.node_id == 0)
            .filter(|a| a.status() == AuthorityStatus::Active && !a.tainted)
            .filter(|a| a.expires_at > now)
            .filter(|a| self.is_usable(&a.id))
            .max_by_key(|a| ((a.node_id == 0) == shared, a.sequence))
            .cloned()
    }
}

/// Certificates that clients need, besides the trust bundle, to verify what an authority signed. A
/// root needs none.
pub(super) fn chain_of(authority: &Authority) -> Vec<Vec<u8>> {
    if !authority.has_upstream_root() {
        return Vec::new();
    }
    let own = std::iter::once(&authority.certificate);
    own.chain(&authority.upstream_chain).cloned().collect()
}

/// The key of an authority in its backend; `None` if the recorded key id is invalid.
pub(super) fn key_ref(authority: &Authority) -> Option<KeyRef> {
    let id: [u8; KeyId::BYTES] = authority.key_id.as_slice().try_into().ok()?;
    Some(KeyRef {
        id: KeyId::new(id),
        label: authority.key_label.clone(),
    })
}
