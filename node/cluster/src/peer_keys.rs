//! Addresses and public keys of the peers, as far as this node knows them.
//!
//! Nodes identify each other by their pinned public keys, so a member's address may change when it
//! starts. Each member states its address with the number of that start in its calls to the others,
//! which pass it on. The address from the latest start applies, so a member that moved is found
//! before its address is in the replicated state.
//!
//! Most addresses and keys come from the replicated members. A joining node receives the members of
//! that moment. A node that was unavailable learns later members from those it knows. Such reports
//! count only for ids above the last one in this node's own state, so that a removed member never
//! counts again, and only while the reporting member is a member itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chancery_api::chancery::peer::v1 as wire;
use chancery_raft_store::identity_record::Pin;
use chancery_raft_store::{ChangeKind, Directory, Registry};
use tokio::sync::broadcast::error::RecvError;

/// Peer address of a member and SHA-256 of its public key.
pub type AddressAndPin = (String, [u8; 32]);

/// Longest address of a member: a host name of 253 bytes, and a port.
pub(super) const ADDRESS_BYTES_MAX: usize = 259;
/// Reported ids may be at most this far above the last one in the own state.
const REPORTED_AHEAD_MAX: u64 = 64;

/// Addresses and keys of the members. Cheap to clone.
#[derive(Clone)]
pub struct PeerKeys {
    registry: Registry,
    known: Arc<Mutex<Known>>,
    own: Arc<Own>,
}

#[derive(Default)]
struct Known {
    /// Cache of members in the replicated state: heartbeats must not wait for its lock.
    found: BTreeMap<u64, AddressAndPin>,
    /// Members that others reported.
    reported: BTreeMap<u64, Reported>,
    /// Number of times that the cache was invalidated. A lookup that began before is not cached.
    forgotten: u64,
    /// Addresses that members stated since this process started.
    stated: BTreeMap<u64, Stated>,
}

/// Address that a member stated itself, at its start number `boot`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stated {
    boot: u64,
    address: String,
}

/// This node, as it introduces itself to others.
#[derive(Clone, Debug, Default)]
struct Own {
    node_id: u64,
    boot: u64,
    address: String,
}

/// A reported member that is not in the own state yet.
struct Reported {
    member: AddressAndPin,
    /// Node that reported it; `None` if it was received when this node joined.
    by: Option<u64>,
}

impl Known {
    /// The latest address of a member, whose record of start number `boot` has `recorded`.
    fn address(&self, node: u64, boot: u64, recorded: String) -> String {
        // Before feature level 8 records of starts have no address. So at an equal number the
        // statement counts.
        let stated = self.stated.get(&node).filter(|stated| stated.boot >= boot);
        stated.map_or(recorded, |stated| stated.address.clone())
    }

    /// Whether a reported member counts: it is not in `state` yet, and the reporting node is a
    /// member or counts as one. A node without any state knows only reported members.
    fn counts(&self, id: u64, state: &Directory) -> bool {
        let mut id = id;
        // Follows the reporting nodes. The bound ends a circle of reports.
        for _ in 0..=REPORTED_AHEAD_MAX {
            if id <= state.cluster().last_node_id {
                return false;
            }
            match self.reported.get(&id).map(|reported| reported.by) {
                None => return false,
                Some(None) => return true,
                Some(Some(by)) if state.member(by).is_some() => return true,
                Some(Some(by)) => id = by,
            }
        }
        false
    }
}

impl PeerKeys {
    /// Starts with the replicated members and the members in the identity record.
    pub fn new(registry: Registry, seed: &[Pin]) -> Self {
        let reported = seed.iter().filter_map(|pin| {
            let spki = pin.spki_sha256.as_slice().try_into().ok()?;
            let member = (pin.peer_address.clone(), spki);
            Some((pin.node_id, Reported { member, by: None }))
        });
        let known = Known {
            reported: reported.collect(),
            ..Known::default()
        };
        Self {
            registry,
            known: Arc::new(Mutex::new(known)),
            own: Arc::default(),
        }
    }

    /// Sets how this node introduces itself: its id, the number of its start, and the address at
    /// which peers reach it.
    #[must_use]
    pub fn introduce(self, node_id: u64, boot: u64, address: String) -> Self {
        let own = Own {
            node_id,
            boot,
            address,
        };
        Self {
            registry: self.registry,
            known: self.known,
            own: Arc::new(own),
        }
    }

    /// Address at which peers reach this node; empty if it does not introduce itself.
    pub(super) fn own_address(&self) -> String {
        self.own.address.clone()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Address and key of a member.
    pub fn find(&self, node: u64) -> Option<AddressAndPin> {
        let forgotten = {
            let known = self.known();
            if let Some(found) = known.found.get(&node) {
                return Some(found.clone());
            }
            known.forgotten
        };
        let state = self.registry.read();
        let Some(member) = state.member(node).cloned() else {
            let known = self.known();
            let reported = known.reported.get(&node);
            let reported = reported.filter(|_| known.counts(node, &state));
            let (address, spki) = reported.map(|reported| reported.member.clone())?;
            return Some((known.address(node, 0, address), spki));
        };
        drop(state);
        let mut known = self.known();
        let spki = member.spki_sha256.as_slice().try_into().ok()?;
        let address = known.address(node, member.boot, member.peer_address.clone());
        let found = (address, spki);
        if known.forgotten == forgotten {
            known.found.insert(node, found.clone());
        }
        Some(found)
    }

    /// Reported members that are not in the own state yet.
    pub(super) fn reported(&self) -> Vec<u64> {
        let state = self.registry.read();
        let known = self.known();
        let ids = known.reported.keys().copied();
        ids.filter(|id| known.counts(*id, &state)).collect()
    }

    /// Id of the member with this key.
    pub(super) fn member_with(&self, spki: &[u8; 32]) -> Option<u64> {
        let state = self.registry.read();
        if let Some(member) = state.members().find(|m| m.spki_sha256 == spki) {
            return Some(member.node_id);
        }
        let known = self.known();
        let mut reported = known.reported.iter();
        let found = reported
            .find(|(id, reported)| reported.member.1 == *spki && known.counts(**id, &state));
        found.map(|(id, _)| *id)
    }

    /// Records the address that a member stated over a connection with its key. Returns whether it
    /// is new.
    pub(super) fn note_address(&self, node: u64, boot: u64, address: &str) -> bool {
        self.note_stated(node, boot, address, |_| true)
    }

    /// Records addresses that a member passed on. Only later starts than the known ones count.
    pub(super) fn learn_addresses(&self, passed_on: &[wire::MemberAddress]) {
        for stated in passed_on {
            self.note_stated(stated.node_id, stated.boot, &stated.peer_address, |known| {
                known.is_none_or(|known| known.boot < stated.boot)
            });
        }
    }

    fn note_stated(
        &self,
        node: u64,
        boot: u64,
        address: &str,
        counts: impl FnOnce(Option<&Stated>) -> bool,
    ) -> bool {
        if node == self.own.node_id || !is_address(address) || self.find(node).is_none() {
            return false;
        }
        let stated = Stated {
            boot,
            address: address.to_owned(),
        };
        let mut known = self.known();
        let before = known.stated.get(&node);
        if before == Some(&stated) || !counts(before) {
            return false;
        }
        known.stated.insert(node, stated);
        known.forgotten += 1;
        let found = known.found.remove(&node);
        drop(known);
        let moved = found.is_some_and(|(before, _)| before != address)
            && self.find(node).is_some_and(|(now, _)| now == address);
        if moved {
            tracing::info!(node, address, "member has a new peer address");
        }
        moved
    }

    /// Addresses that members stated since this process started, and this node's own.
    pub(super) fn addresses(&self) -> Vec<wire::MemberAddress> {
        let own = Stated {
            boot: self.own.boot,
            address: self.own.address.clone(),
        };
        let known = self.known();
        let stated = known.stated.iter().map(|(id, stated)| (*id, stated));
        stated
            .chain([(self.own.node_id, &own)])
            .filter(|(_, stated)| !stated.address.is_empty())
            .map(|(node_id, stated)| wire::MemberAddress {
                node_id,
                boot: stated.boot,
                peer_address: stated.address.clone(),
            })
            .collect()
    }

    /// Whether a key belongs to a member.
    pub fn knows(&self, spki: &[u8; 32]) -> bool {
        let is_found = |known: &Known| known.found.values().any(|(_, pin)| pin == spki);
        if is_found(&self.known()) {
            return true;
        }
        let state = self.registry.read();
        if state.members().any(|m| m.spki_sha256 == spki) {
            return true;
        }
        let known = self.known();
        let mut reported = known.reported.iter();
        reported.any(|(id, reported)| reported.member.1 == *spki && known.counts(*id, &state))
    }

    /// Id of the removed member that had this key.
    pub fn removed(&self, spki: &[u8; 32]) -> Option<u64> {
        self.registry.read().removed_member(spki)
    }

    /// Records the members in the status of member `reporter`. Those that the own state has, or had and
    /// removed, are ignored.
    pub(super) fn learn(&self, reporter: u64, reported: &[wire::Pin]) {
        let state = self.registry.read();
        let last = state.cluster().last_node_id;
        let ahead = last.saturating_add(1)..=last.saturating_add(REPORTED_AHEAD_MAX);
        let mut known = self.known();
        let ids: Vec<u64> = known.reported.keys().copied().collect();
        for id in ids {
            if !known.counts(id, &state) {
                known.reported.remove(&id);
            }
        }
        for pin in reported.iter().filter(|pin| ahead.contains(&pin.node_id)) {
            let Ok(spki) = pin.spki_sha256.as_slice().try_into() else {
                continue;
            };
            known
                .reported
                .entry(pin.node_id)
                .or_insert_with(|| Reported {
                    member: (pin.peer_address.clone(), spki),
                    by: Some(reporter),
                });
        }
    }

    /// Keeps the cache in step with the replicated members. Never returns.
    pub async fn follow(self) {
        let mut changes = self.registry.subscribe_to_cluster();
        loop {
            let changed = match changes.recv().await {
                Ok(change) => match change.kind {
                    ChangeKind::MemberSet(id) | ChangeKind::MemberRemoved(id) => Some(id),
                    ChangeKind::StateReplaced => None,
                    _ => continue,
                },
                Err(RecvError::Lagged(_)) => None,
                Err(RecvError::Closed) => return,
            };
            let mut known = self.known();
            known.forgotten += 1;
            match changed {
                Some(id) => drop(known.found.remove(&id)),
                // The members are looked up again.
                None => known.found.clear(),
            }
        }
    }
}

/// Whether the text can be the address of a member: every node stores and logs it.
pub(super) fn is_address(text: &str) -> bool {
    (1..=ADDRESS_BYTES_MAX).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic())
}

#[cfg(test)]
mod tests;
