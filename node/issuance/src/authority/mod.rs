//! CA authorities: how they are created and rotated, which of them this node can use, and the
//! server's own SVID.
//!
//! The authorities are replicated state. [`CaKeys`] knows which of them this node can use: a key
//! counts only after it has signed here since the process started.

mod conditions;
mod driver;
pub mod events;
mod foreign_roots;
mod former_members;
mod intermediate;
mod issuer;
mod key_check;
mod key_cleanup;
pub mod keys;
pub mod kubelets;
mod logins;
mod manual_rotation;
mod needs;
mod own_bundle;
mod own_roots;
pub mod plan;
mod server_svid;
mod signing_ca;
mod upstream_bundle;
mod upstream_sync;
mod upstream_tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use chancery_hsm::{BackendKind, KeyId, KeyRef, Signer};
use chancery_raft_store::model::{
    Authority, AuthorityKind, AuthorityStatus, Cluster, IssuanceMode,
};
use chancery_raft_store::{Change, ChangeKind, Directory};
use tokio::sync::{Notify, broadcast};

use chancery_cluster::state_handle::StateHandle;

pub use conditions::{report_conditions, rotation_id, trusting_revoked_root};
pub use driver::{AuthoritySettings, Driver};
pub use foreign_roots::{copy_foreign_roots, keep_foreign_roots};
pub use former_members::revoke_of_former_members;
pub use intermediate::{Certifier, Intermediate, Intermediates, keep_intermediates};
pub use issuer::{IssueFailed, Issuer, Lifetimes, Mint, SignedToken, Term, WagRequest, X509Svid};
pub use key_cleanup::KeyCleanup;
pub use logins::Logins;
pub use manual_rotation::{ManualRotation, OtherKey, Slot, StepFailed};
pub use own_roots::keep_own_roots;
pub use server_svid::{
    SERVER_SVIDS_FOLDER, ServerSvid, copy_server_svids, keep_server_svid, retain_server_svids,
};
pub use upstream_bundle::keep_upstream_bundle;
pub use upstream_tasks::UpstreamTasks;

/// Signing keys of this node, and the authorities for which they have signed.
#[derive(Clone)]
pub struct CaKeys {
    signer: Arc<dyn Signer>,
    token: bool,
    usable: Arc<RwLock<BTreeSet<String>>>,
    last_creation_failure: Arc<Mutex<Option<CreationFailed>>>,
    /// By slot: the epoch of the last key that an administrator ordered on this node.
    ordered: Arc<Mutex<BTreeMap<String, u64>>>,
    became_usable: Arc<Notify>,
    /// Kinds for which a signature has failed since they were last taken.
    failed_kinds: Arc<Mutex<BTreeSet<AuthorityKind>>>,
    intermediates: Intermediates,
}

/// The last failure to create a key on this node.
struct CreationFailed {
    slot: String,
    epoch: u64,
    why: String,
}

impl CaKeys {
    /// Keys in a token can be shared by nodes; keys on disk or in memory belong to one node. A
    /// KeyManager plugin with shared keys counts as a token.
    pub fn new(signer: Arc<dyn Signer>, intermediates: Intermediates) -> Self {
        let token = signer.kind().can_share();
        Self {
            signer,
            token,
            usable: Arc::default(),
            last_creation_failure: Arc::default(),
            ordered: Arc::default(),
            became_usable: Arc::default(),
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
        authority.node_id == 0 && !self.token
    }

    /// Whether nodes share keys in a token that this node does not have.
    pub fn lacks_token(&self, cluster: &Cluster) -> bool {
        self.shares(cluster) && !self.token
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
    fn intermediates_of(&self, directory: &Directory, me: u64) -> Vec<Arc<Authority>> {
        let asks = self.lacks_token(directory.cluster());
        let mut authorities = directory.authorities(AuthorityKind::X509);
        authorities.retain(|a| a.node_id == me || (a.node_id == 0 && (self.token || asks)));
        authorities
    }

    /// The intermediates of this node.
    pub fn intermediates(&self) -> &Intermediates {
        &self.intermediates
    }

    /// Ids of authorities whose keys this node has signed with.
    fn usable_ids(&self) -> BTreeSet<String> {
        self.usable
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Waits until another authority can be used. Supports a single waiting task.
    async fn another_usable(&self) {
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

    fn is_usable(&self, id: &str) -> bool {
        self.usable
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .contains(id)
    }

    fn set_usable(&self, id: &str) {
        let mut ids = self.usable.write().unwrap_or_else(PoisonError::into_inner);
        if ids.insert(id.to_owned()) {
            self.became_usable.notify_one();
        }
    }

    /// Forgets authorities that the cluster has removed.
    fn forget_removed(&self, directory: &Directory) {
        let kinds = AuthorityKind::ALL.into_iter();
        let all = kinds.flat_map(|kind| directory.authorities_of(kind));
        let known: BTreeSet<_> = all.map(|a| &a.id).collect();
        let mut ids = self.usable.write().unwrap_or_else(PoisonError::into_inner);
        ids.retain(|id| known.contains(id));
    }

    /// Records a failed signature, so that the key is tested.
    fn signing_failed(&self, kind: AuthorityKind) {
        let kinds = self.failed_kinds.lock();
        kinds.unwrap_or_else(PoisonError::into_inner).insert(kind);
    }

    fn take_failed_kinds(&self) -> BTreeSet<AuthorityKind> {
        let kinds = self.failed_kinds.lock();
        std::mem::take(&mut *kinds.unwrap_or_else(PoisonError::into_inner))
    }

    fn set_ordered(&self, slot: &str, epoch: u64) {
        self.ordered
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(slot.to_owned(), epoch);
    }

    fn is_ordered(&self, slot: &str, epoch: u64) -> bool {
        self.ordered
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(slot)
            == Some(&epoch)
    }

    /// Records why the key for an intent could not be created.
    fn set_creation_failed(&self, slot: &str, epoch: u64, why: String) {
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
    fn creation_failed(&self, slot: &str, epoch: u64) -> Option<String> {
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
            .filter(|a| a.node_id == me || (self.token && a.node_id == 0))
            .filter(|a| a.status() == AuthorityStatus::Active && !a.tainted)
            .filter(|a| a.expires_at > now)
            .filter(|a| self.is_usable(&a.id))
            .max_by_key(|a| ((a.node_id == 0) == shared, a.sequence))
            .cloned()
    }
}

/// Whether the key of an authority was created in a file.
pub fn has_file_key(authority: &Authority) -> bool {
    authority.backend == BackendKind::Disk.as_str()
}

/// Waits for a relevant change, or for a replaced state. Missed changes count as relevant. If the
/// feed has ended, it never returns.
async fn change(feed: &mut broadcast::Receiver<Change>, matters: impl Fn(&ChangeKind) -> bool) {
    loop {
        match feed.recv().await {
            Ok(change) if change.kind == ChangeKind::StateReplaced => return,
            Ok(change) if matters(&change.kind) => return,
            Ok(_) => {}
            Err(broadcast::error::RecvError::Lagged(_)) => return,
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}

/// A sentence about one node or several.
fn nodes(ids: &BTreeSet<u64>, one: &str, many: &str) -> String {
    let names: Vec<_> = ids.iter().map(u64::to_string).collect();
    match names.as_slice() {
        [name] => format!("node {name} {one}"),
        names => format!("nodes {} {many}", names.join(", ")),
    }
}

/// Certificates that clients need, besides the trust bundle, to verify what an authority signed. A
/// root needs none.
fn chain_of(authority: &Authority) -> Vec<Vec<u8>> {
    if !authority.has_upstream_root() {
        return Vec::new();
    }
    let own = std::iter::once(&authority.certificate);
    own.chain(&authority.upstream_chain).cloned().collect()
}

/// The key of an authority in its backend; `None` if the recorded key id is invalid.
fn key_ref(authority: &Authority) -> Option<KeyRef> {
    let id: [u8; KeyId::BYTES] = authority.key_id.as_slice().try_into().ok()?;
    Some(KeyRef {
        id: KeyId::new(id),
        label: authority.key_label.clone(),
    })
}
