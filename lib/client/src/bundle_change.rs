//! Differences between trust bundles, so that a stream carries a new key and not all keys.
//!
//! Each difference has the digest of its result. So the receiver ends up with exactly the sender's
//! bundle, in the same order, or with an error.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

use aws_lc_rs::digest;
use chancery_api::chancery::watch::v1::{BundleChange, HeldBundles, ListChange};
use chancery_api::spire::api::types;

/// Bytes of certificates, keys and ids that changes may add up to, like the largest whole bundle.
const BYTES_MAX: usize = 64 << 20;

/// A trust bundle with its digest.
#[derive(Debug, Clone)]
pub struct BundleVersion {
    message: types::Bundle,
    digest: Vec<u8>,
    bytes: usize,
}

impl BundleVersion {
    /// Calculates the digest of a bundle.
    pub fn new(message: types::Bundle) -> Self {
        let (mut context, mut bytes) = (digest::Context::new(&digest::SHA256), 0);
        // The fields are named one by one, so that a new field does not change the digest for
        // receivers that do not know it. The length keeps different lists from having the same bytes.
        let mut field = |value: &[u8]| {
            context.update(&(value.len() as u64).to_be_bytes());
            context.update(value);
            bytes += size_of::<u64>() + value.len();
        };
        field(message.trust_domain.as_bytes());
        field(&message.refresh_hint.to_be_bytes());
        field(&message.sequence_number.to_be_bytes());
        for root in &message.x509_authorities {
            field(&[b'x', root.tainted.into()]);
            field(&root.asn1);
        }
        let jwt = message.jwt_authorities.iter();
        let jwt = jwt.map(|k| (b'j', k.tainted, &k.key_id, &k.public_key, k.expires_at));
        let wit = message.wit_authorities.iter();
        let wit = wit.map(|k| (b'w', k.tainted, &k.key_id, &k.public_key, k.expires_at));
        for (kind, tainted, id, public_key, expires_at) in jwt.chain(wit) {
            field(&[kind, tainted.into()]);
            field(id.as_bytes());
            field(public_key);
            field(&expires_at.to_be_bytes());
        }
        Self {
            digest: context.finish().as_ref().to_vec(),
            message,
            bytes,
        }
    }

    /// The whole bundle.
    pub fn message(&self) -> &types::Bundle {
        &self.message
    }

    /// Identifies the bundle, with the order of its authorities.
    pub fn digest(&self) -> &[u8] {
        &self.digest
    }

    /// What a receiver that has `before` needs to get this bundle.
    pub fn change_since(&self, before: &Self) -> BundleChange {
        let (old, new) = (&before.message, &self.message);
        let (x509, x509_authorities) = compare(&old.x509_authorities, &new.x509_authorities);
        let (jwt, jwt_authorities) = compare(&old.jwt_authorities, &new.jwt_authorities);
        let (wit, wit_authorities) = compare(&old.wit_authorities, &new.wit_authorities);
        BundleChange {
            added: Some(types::Bundle {
                trust_domain: new.trust_domain.clone(),
                refresh_hint: new.refresh_hint,
                sequence_number: new.sequence_number,
                x509_authorities,
                jwt_authorities,
                wit_authorities,
            }),
            x509_authorities: Some(x509),
            jwt_authorities: Some(jwt),
            wit_authorities: Some(wit),
            digest: self.digest.clone(),
        }
    }

    /// The bundle after a change; `None` if the change was made for another bundle.
    pub fn with_change(self, change: BundleChange) -> Option<Self> {
        let (old, added) = (self.message, change.added?);
        let changed = Self::new(types::Bundle {
            x509_authorities: edit(
                old.x509_authorities,
                change.x509_authorities,
                added.x509_authorities,
            )?,
            jwt_authorities: edit(
                old.jwt_authorities,
                change.jwt_authorities,
                added.jwt_authorities,
            )?,
            wit_authorities: edit(
                old.wit_authorities,
                change.wit_authorities,
                added.wit_authorities,
            )?,
            ..added
        });
        (changed.digest == change.digest && changed.bytes <= BYTES_MAX).then_some(changed)
    }
}

/// The last bundle of each trust domain that a client has received, on any stream.
#[derive(Debug, Default)]
pub struct ReceivedBundles(BTreeMap<String, BundleVersion>);

impl ReceivedBundles {
    /// Keeps the bundles of a message, and adds the results of its `changes` to `bundles`.
    ///
    /// # Errors
    /// A change does not fit. All bundles are then discarded, so that the next stream sends whole ones.
    pub fn receive(
        &mut self,
        bundles: &mut Vec<types::Bundle>,
        changes: Vec<BundleChange>,
    ) -> Result<(), String> {
        let mut versions: Vec<_> = bundles.iter().cloned().map(BundleVersion::new).collect();
        for change in changes {
            let name = change.added.as_ref().map(|b| b.trust_domain.clone());
            let name = name.unwrap_or_default();
            let before = self.0.remove(&name);
            let Some(changed) = before.and_then(|before| before.with_change(change)) else {
                self.0.clear();
                return Err(format!(
                    "a change does not fit the bundle of {name:?}; requesting the whole bundle"
                ));
            };
            bundles.push(changed.message.clone());
            versions.push(changed);
        }
        for version in versions {
            self.0.insert(version.message.trust_domain.clone(), version);
        }
        Ok(())
    }

    /// Discards the bundles of trust domains that are not `wanted`.
    pub fn retain(&mut self, wanted: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| wanted(name));
    }

    /// The bundles, for the first request of a stream.
    pub fn held(&self) -> HeldBundles {
        HeldBundles {
            digests: self.0.values().map(|b| b.digest.clone()).collect(),
        }
    }
}

/// The bundles that the client of a stream has, if every message has all of them.
#[derive(Debug)]
pub struct SentBundles {
    /// Digests in the client's first request, until that is answered.
    held: BTreeSet<Vec<u8>>,
    sent: BTreeMap<String, BundleVersion>,
}

impl SentBundles {
    /// Begins with what the client has.
    pub fn new(held: HeldBundles) -> Self {
        Self {
            held: held.digests.into_iter().collect(),
            sent: BTreeMap::new(),
        }
    }

    /// Removes the bundles from `bundles` of which the client has a version, and returns their changes.
    pub fn send(&mut self, bundles: &mut Vec<types::Bundle>) -> Vec<BundleChange> {
        let (held, sent) = (
            std::mem::take(&mut self.held),
            std::mem::take(&mut self.sent),
        );
        let mut changes = Vec::new();
        for version in std::mem::take(bundles).into_iter().map(BundleVersion::new) {
            let name = version.message.trust_domain.clone();
            let same = held.contains(&version.digest).then_some(&version);
            match sent.get(&name).or(same) {
                Some(before) => changes.push(version.change_since(before)),
                None => bundles.push(version.message.clone()),
            }
            self.sent.insert(name, version);
        }
        changes
    }
}

/// The change from `old` to `new`, and the items that it inserts. An item that has moved is removed
/// and inserted.
fn compare<T: Clone + Eq + Hash>(old: &[T], new: &[T]) -> (ListChange, Vec<T>) {
    let positions: HashMap<&T, u32> = old.iter().zip(0..).collect();
    let (mut change, mut added) = (ListChange::default(), Vec::new());
    // The first position in `old` that is neither kept nor removed yet.
    let mut next = 0;
    for (item, at) in new.iter().zip(0..) {
        match positions.get(item) {
            Some(&kept) if kept >= next => {
                change.removed.extend(next..kept);
                next = kept + 1;
            }
            _ => {
                change.inserted.push(at);
                added.push(item.clone());
            }
        }
    }
    change
        .removed
        .extend((0..).take(old.len()).skip(next as usize));
    (change, added)
}

/// Applies a change to `old`; `None` if it has a position that is out of order or out of range.
fn edit<T>(old: Vec<T>, change: Option<ListChange>, added: Vec<T>) -> Option<Vec<T>> {
    let ListChange { removed, inserted } = change.unwrap_or_default();
    if inserted.len() != added.len() {
        return None;
    }
    let mut removed = removed.into_iter().peekable();
    let old = old.into_iter().zip(0..);
    let mut kept = old.filter_map(|(item, at)| removed.next_if_eq(&at).is_none().then_some(item));
    let mut list = Vec::new();
    for (at, item) in inserted.into_iter().zip(added) {
        for _ in 0..usize::try_from(at).ok()?.checked_sub(list.len())? {
            list.push(kept.next()?);
        }
        list.push(item);
    }
    list.extend(kept);
    removed.next().is_none().then_some(list)
}

#[cfg(test)]
mod tests;
