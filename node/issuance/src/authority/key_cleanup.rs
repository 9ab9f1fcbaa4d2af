//! Deletes the keys of expired authorities, and reports a backend that is running out of room.
//!
//! A key is deleted when the cluster has removed its authority, a day after the expiry. Keys in an
//! HSM are deleted only if the configuration allows it. A KeyManager plugin needs no cleanup,
//! because new keys replace its old ones.

#[cfg(test)]
mod tests;

use std::time::Duration;

use chancery_base::environment::until_next;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::authorities::{
    KEY_DELETION_FAILING, KEY_LIMIT_NEAR, KEY_LIMIT_REACHED, KEYS_OF_ANOTHER_CLUSTER,
};
use chancery_hsm::{KeyListing, KeyRef, SignerError};
use chancery_raft_store::model::AuthorityKind;
use chancery_raft_store::{ChangeKind, Directory};

use super::ca_keys::CaKeys;
use super::feed::change;
use super::keys::{Known, LABELS, Owner, cluster_of};

/// Interval for keys on disk or in memory, which are listed without IO.
const INTERVAL: Duration = Duration::from_secs(2);
/// Interval for an HSM, where a listing reads every key.
const INTERVAL_TOKEN: Duration = Duration::from_secs(3_600);
/// Interval for an HSM while a pass is incomplete or the HSM is nearly full.
const INTERVAL_TOKEN_RETRY: Duration = Duration::from_secs(30);

/// Deletes expired keys on this node.
pub struct KeyCleanup {
    state: StateHandle,
    ca_keys: CaKeys,
    may_delete: bool,
}

/// What decides which keys a node deletes.
struct Policy {
    me: u64,
    is_leader: bool,
    /// Other nodes may see the same keys.
    is_token: bool,
    /// Most keys in the backend.
    limit: usize,
}

impl KeyCleanup {
    /// Without `may_delete` it only reports the number of keys.
    pub fn new(state: StateHandle, ca_keys: CaKeys, may_delete: bool) -> Self {
        Self {
            state,
            ca_keys,
            may_delete,
        }
    }

    /// Runs at intervals, and whenever an authority is removed. Never returns.
    pub async fn run(self) {
        let Some(limit) = self.ca_keys.signer().kind().keys_max() else {
            return std::future::pending().await;
        };
        let mut feed = self.state.registry().subscribe_to_cluster();
        let is_token = self.ca_keys.has_token();
        let mut pause = match is_token {
            true => INTERVAL_TOKEN_RETRY,
            false => Duration::ZERO,
        };
        let (mut logged, mut has_warned) = (None, false);
        loop {
            let removed = |kind: &ChangeKind| matches!(kind, ChangeKind::AuthorityRemoved(_));
            // A timeout is a reason for a pass, too.
            let _ = tokio::time::timeout(pause, change(&mut feed, removed)).await;
            let (count, is_complete) = self.pass(limit, &mut has_warned).await;
            if let Some(count) = count {
                self.report(count, limit, &mut logged);
            }
            pause = match is_token {
                false => until_next(&**self.state.consensus().clock(), INTERVAL),
                true if is_complete && logged.is_none() => INTERVAL_TOKEN,
                true => INTERVAL_TOKEN_RETRY,
            };
        }
    }

    /// Deletes what is due. Returns the number of keys that are left, if they could be listed, and
    /// whether nothing remains to be deleted. `has_warned` is about the keys of another cluster in a token.
    async fn pass(&self, limit: usize, has_warned: &mut bool) -> (Option<usize>, bool) {
        let signer = self.ca_keys.signer();
        // `keys_unusable` reports a backend that does not work.
        if !signer.health().usable {
            return (None, false);
        }
        let listed = match signer.list(LABELS).await {
            Ok(listed) => listed,
            Err(SignerError::TooManyKeys { limit }) => return (Some(limit), false),
            Err(_) => return (None, false),
        };
        let consensus = self.state.consensus();
        let policy = Policy {
            me: consensus.me(),
            is_leader: consensus.is_leader(),
            is_token: self.ca_keys.has_token(),
            limit,
        };
        // Clusters may share a token, but not a directory.
        if !policy.is_token {
            KEYS_OF_ANOTHER_CLUSTER.set("", other_cluster(&listed, &self.state.local()));
        } else if !*has_warned && let Some(warning) = founded_beside(&listed, &self.state.local()) {
            tracing::warn!("{warning}");
            *has_warned = true;
        }
        let due = || policy.due(&listed, &self.state.local());
        if !self.may_delete || due().is_empty() {
            KEY_DELETION_FAILING.clear("");
            return (Some(listed.len()), true);
        }
        // The log records a key before it is generated. So after the barrier, the state has the
        // record of every listed key that is in use.
        if self.state.ensure_latest().await.is_err() {
            return (Some(listed.len()), false);
        }
        let (mut left, mut failure) = (listed.len(), None);
        for key in due() {
            match signer.delete(&key).await {
                Ok(()) => {
                    tracing::warn!(target: "chancery::audit", event = "key_destroyed", caller = "automatic", %key);
                    left -= 1;
                }
                Err(SignerError::NotFound { .. }) => left -= 1,
                Err(error) => {
                    failure = Some(format!("the unused key {key} cannot be deleted: {error}"));
                    // One key must not block the others, but a lost backend fails for all.
                    if !signer.health().usable {
                        break;
                    }
                }
            }
        }
        KEY_DELETION_FAILING.set("", failure.as_ref());
        (Some(left), failure.is_none())
    }

    /// `logged` is the count of the last warning, while there is one.
    fn report(&self, count: usize, limit: usize, logged: &mut Option<usize>) {
        let backend = self.ca_keys.signer().kind().as_str();
        let cause = format!("the key backend ({backend}) holds {count} of at most {limit} keys");
        // In an HSM the limit is that of a listing; it can still create keys.
        let is_full = count >= limit && !self.ca_keys.has_token();
        let is_near = is_nearly_full(count, limit);
        KEY_LIMIT_REACHED.set("", is_full.then_some(&cause));
        KEY_LIMIT_NEAR.set("", (is_near && !is_full).then_some(&cause));
        if is_near && *logged != Some(count) {
            tracing::warn!("{cause}; list unused ones with `chancery hsm keys -sweep`");
        }
        *logged = is_near.then_some(count);
    }
}

impl Policy {
    /// The listed keys that this node deletes now.
    fn due(&self, listed: &[KeyListing], directory: &Directory) -> Vec<KeyRef> {
        let known = Known::of(directory);
        let needs_room = is_nearly_full(listed.len(), self.limit);
        let is_due = |key: &&KeyRef| match known.owner(key) {
            Owner::Orphan(None) => needs_room || was_announced(key, directory),
            Owner::Orphan(Some(_revoked)) => needs_room,
            Owner::Authority(_) | Owner::Intent | Owner::PastEpoch | Owner::Other => false,
        };
        let keys = listed.iter().map(|found| &found.key);
        keys.filter(is_due)
            .filter(|key| self.is_responsible(key, directory))
            .cloned()
            .collect()
    }

    /// In a token, one node deletes each key: the member that owns it, otherwise the leader.
    fn is_responsible(&self, key: &KeyRef, directory: &Directory) -> bool {
        let owner = slot_and_epoch(key).and_then(|(slot, _)| slot.split_once("/node-"));
        let owner = owner.and_then(|(_, node)| node.parse().ok());
        match owner.filter(|node| directory.member(*node).is_some()) {
            _ if !self.is_token => true,
            Some(node) => node == self.me,
            None => self.is_leader,
        }
    }
}

/// The cause of `keys_of_another_cluster`.
fn other_cluster(listed: &[KeyListing], directory: &Directory) -> Option<String> {
    Some(format!(
        "the key directory has CA keys of cluster {}, but the data directory is that of cluster {}",
        other_cluster_id(listed, directory)?,
        directory.cluster().id
    ))
}

/// The warning for a token, until the server restarts. A key does not show whether its cluster still
/// runs, so this is no condition.
fn founded_beside(listed: &[KeyListing], directory: &Directory) -> Option<String> {
    let other = other_cluster_id(listed, directory)?;
    directory.members().all(|member| member.boot <= 1).then(|| {
        format!(
            "this server has founded the new cluster {}, and its HSM has the CA keys {LABELS}{other}/* of another \
             cluster; if it belongs to that cluster, stop it and mount its data directory",
            directory.cluster().id
        )
    })
}

/// The cluster beside whose keys a single server has founded its own. A restored cluster is left out: it
/// does not know the epochs after its backup.
fn other_cluster_id<'a>(listed: &'a [KeyListing], directory: &Directory) -> Option<&'a str> {
    let own = directory.cluster();
    if directory.members().count() != 1 || !own.past_epochs.is_empty() {
        return None;
    }
    listed
        .iter()
        .filter_map(|found| cluster_of(&found.key.label))
        .find(|id| *id != own.id)
}

fn is_nearly_full(count: usize, limit: usize) -> bool {
    count >= limit / 4 * 3
}

/// Whether the state once knew this key. It did not if the cluster runs on an older copy of its
/// data. Such a key is kept, because the right data may still be put back.
fn was_announced(key: &KeyRef, directory: &Directory) -> bool {
    let is_past = slot_and_epoch(key).is_some_and(|(slot, epoch)| {
        let last = directory.intent(slot);
        last.is_some_and(|last| epoch <= last.epoch)
    });
    // The older state uses the same epochs again, for other keys.
    let is_label_reused = AuthorityKind::ALL
        .into_iter()
        .flat_map(|kind| directory.authorities_of(kind))
        .map(|authority| (&authority.key_label, &authority.key_id))
        .chain(directory.intents().map(|i| (&i.key_label, &i.key_id)))
        .any(|(label, id)| *label == key.label && id[..] != key.id.as_bytes()[..]);
    is_past && !is_label_reused
}

/// The last parts of a label `chancery/<cluster id>/<slot>/<epoch>`.
fn slot_and_epoch(key: &KeyRef) -> Option<(&str, u64)> {
    let start = LABELS.len() + cluster_of(&key.label)?.len() + 1;
    let (slot, epoch) = key.label.get(start..)?.rsplit_once('/')?;
    Some((slot, epoch.parse().ok()?))
}
