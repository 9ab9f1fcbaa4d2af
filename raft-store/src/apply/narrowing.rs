//! Reduces an object of a restored state to what it allowed both in the backup and later.
//!
//! The result never allows more than the backup did, so an event that a thief has forged gains nothing.

use std::collections::BTreeSet;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_identity::swarm::is_within;

use super::Object;
use crate::model::{
    Department, Entry, FederationRelationship, Limits, Policy, Selector, Swarm, SwarmUsers,
};
use crate::store::StoreError;
use crate::view::Txn;

/// The later values of an object, as far as its audit event has them.
#[derive(Clone, Debug)]
pub enum Bound {
    /// An entry, and the function by which its event hides secrets in texts.
    Entry(Box<Entry>, fn(&str) -> String),
    /// The same for a federation relationship.
    Relationship(FederationRelationship, fn(&str) -> String),
    /// The limits of a department.
    Department(Box<Department>),
    /// The template of a swarm.
    Swarm(Box<Swarm>),
    /// A federated bundle.
    Keys {
        /// Its trust domain.
        trust_domain: String,
        /// For each of its keys, the beginning of the SHA-256 in hexadecimal.
        fingerprints: Vec<String>,
    },
}

/// The lifetimes, in seconds, of the SVIDs of an entry that has none of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DefaultTtls {
    /// X.509-SVIDs.
    pub x509: i64,
    /// JWT-SVIDs.
    pub jwt: i64,
    /// WIT-SVIDs.
    pub wit: i64,
}

impl Bound {
    /// The object that it applies to.
    pub fn object(&self) -> Object {
        match self {
            Self::Entry(entry, _) => Object::Entry(entry.id.to_string()),
            Self::Relationship(later, _) => Object::Relationship(later.trust_domain.clone()),
            Self::Department(later) => Object::Department(later.name.clone()),
            Self::Swarm(later) => Object::Swarm(later.name.clone()),
            Self::Keys { trust_domain, .. } => Object::FederatedBundle(trust_domain.clone()),
        }
    }

    /// Returns false if the stored object and the later one allow nothing in common.
    pub(super) fn narrow(
        &self,
        txn: &mut Txn<'_>,
        defaults: DefaultTtls,
    ) -> Result<bool, StoreError> {
        match self {
            Self::Entry(later, redact) => {
                let Some(stored) = txn.entry(&later.id)? else {
                    return Ok(true);
                };
                let Some(mut entry) = entry(&stored, later, *redact, defaults) else {
                    return Ok(false);
                };
                if entry != stored {
                    let floor = txn.cluster()?.map_or(0, |cluster| cluster.revision_floor);
                    entry.revision_number = stored.revision_number.saturating_add(1).max(floor);
                    txn.replace_entry(&stored, &entry);
                }
            }
            Self::Relationship(later, redact) => {
                return Ok(txn.relationship(&later.trust_domain)?.is_none_or(|stored| {
                    redact(&stored.endpoint_url) == later.endpoint_url
                        && (stored.profile, &stored.endpoint_spiffe_id)
                            == (later.profile, &later.endpoint_spiffe_id)
                }));
            }
            Self::Department(later) => {
                if let Some(stored) = txn.department(&later.name)? {
                    let limits = limits(&stored, later);
                    if limits != stored.limits {
                        txn.put_department(&Department {
                            limits,
                            revision: stored.revision + 1,
                            ..stored
                        });
                    }
                }
            }
            Self::Swarm(later) => {
                let Some(stored) = txn.swarm(&later.name)? else {
                    return Ok(true);
                };
                if stored.prefix != later.prefix {
                    return Ok(false);
                }
                let swarm = swarm(&stored, later);
                if swarm != stored {
                    txn.put_swarm(&Swarm {
                        revision: stored.revision + 1,
                        ..swarm
                    });
                }
            }
            Self::Keys {
                trust_domain,
                fingerprints,
            } => {
                let Some(stored) = txn.federated_bundle(trust_domain)? else {
                    return Ok(true);
                };
                let is_kept = |der: &[u8]| {
                    let sha256 = hex::encode(digest(&SHA256, der));
                    fingerprints.iter().any(|start| sha256.starts_with(start))
                };
                let mut bundle = stored.clone();
                bundle
                    .x509_authorities
                    .retain(|root| is_kept(&root.certificate));
                bundle
                    .jwt_authorities
                    .retain(|key| is_kept(&key.public_key));
                bundle
                    .wit_authorities
                    .retain(|key| is_kept(&key.public_key));
                // An empty bundle stays, so that its entries federate again when it gets the new keys.
                if bundle != stored {
                    txn.put_federated_bundle(bundle);
                }
            }
        }
        Ok(true)
    }
}

/// `None` if the entry gives another ID now, or gives it to other hosts or processes.
fn entry(
    stored: &Entry,
    later: &Entry,
    redact: fn(&str) -> String,
    defaults: DefaultTtls,
) -> Option<Entry> {
    let redacted = |selector: &Selector| Selector {
        kind: selector.kind.clone(),
        value: redact(&selector.value),
    };
    let known = Vec::from_iter(stored.selectors.iter().map(redacted));
    let added = Vec::from_iter(
        later
            .selectors
            .iter()
            .filter(|one| !known.contains(one))
            .cloned(),
    );
    let has_lost_one = known.iter().any(|one| !later.selectors.contains(one));
    let is_moved = redact(&stored.spiffe_path) != *later.spiffe_path
        || redact(&stored.parent_path) != *later.parent_path;
    if is_moved || has_lost_one && !added.is_empty() {
        return None;
    }
    let mut entry = Entry {
        admin: stored.admin && later.admin,
        downstream: stored.downstream && later.downstream,
        dns_names: both(&stored.dns_names, &later.dns_names).into(),
        svid_values: stored.svid_values.common(&later.svid_values, redact).into(),
        federates_with: both(&stored.federates_with, &later.federates_with).into(),
        expires_at: earlier(stored.expires_at, later.expires_at),
        x509_svid_ttl: shorter(stored.x509_svid_ttl, later.x509_svid_ttl, defaults.x509),
        jwt_svid_ttl: shorter(stored.jwt_svid_ttl, later.jwt_svid_ttl, defaults.jwt),
        wit_svid_ttl: shorter(stored.wit_svid_ttl, later.wit_svid_ttl, defaults.wit),
        ..stored.clone()
    };
    if !added.is_empty() {
        entry.selectors = later
            .selectors
            .iter()
            .map(|one| {
                let position = known.iter().position(|other| other == one);
                position
                    .map_or(one, |position| &stored.selectors[position])
                    .clone()
            })
            .collect::<Vec<_>>()
            .into();
    }
    Some(entry)
}

/// The shorter of an entry's two TTLs, where 0 stands for `default`.
fn shorter(stored: i32, later: i32, default: i64) -> i32 {
    let seconds = |ttl: i32| if ttl > 0 { i64::from(ttl) } else { default };
    if seconds(later) < seconds(stored) {
        later
    } else {
        stored
    }
}

/// Quotas stay as they are, because they give no access.
fn limits(stored: &Department, later: &Department) -> Limits {
    let (own, other) = (stored.policy(), later.policy());
    let policy = Policy {
        required_selectors: required_selectors(&own.required_selectors, &other.required_selectors),
        agents: common(&own.agents, &other.agents, |one, of| {
            one == of || of.starts_with('/') && is_within(one, of)
        }),
        max_token_ttl: earlier(own.max_token_ttl, other.max_token_ttl),
        max_changes_per_hour: own.max_changes_per_hour,
        allows_downstream: own.allows_downstream && other.allows_downstream,
        any_process: own.any_process && other.any_process,
        allowed_namespaces: common(
            &own.allowed_namespaces,
            &other.allowed_namespaces,
            |one, of| one == of || of == Policy::ANY_NAMESPACE,
        ),
        allowance: own.allowance().within(other.allowance()),
    };
    let is_below = |name: &str, suffix: &str| {
        name.strip_suffix(suffix)
            .is_some_and(|head| head.is_empty() || head.ends_with('.'))
    };
    let (stored, later) = (&stored.limits, &later.limits);
    Limits {
        dns_suffixes: common(&stored.dns_suffixes, &later.dns_suffixes, is_below),
        allowed_parents: common(&stored.allowed_parents, &later.allowed_parents, is_within),
        federates_with: both(&stored.federates_with, &later.federates_with),
        max_ttl: stored.max_ttl.min(later.max_ttl),
        policy: if policy == *own {
            stored.policy.clone()
        } else {
            Some(Box::new(policy))
        },
        ..stored.clone()
    }
}

/// An entry needs one of the selectors for its parent, and none if there are none. So for each parent, an empty
/// list allows most. If the lists have nothing in common, the later one applies.
fn required_selectors(stored: &[String], later: &[String]) -> Vec<String> {
    fn parent(item: &str) -> &str {
        item.split_once('=')
            .filter(|_| item.starts_with('/'))
            .map_or("", |(path, _)| path)
    }
    let later_parents = BTreeSet::from_iter(later.iter().map(|item| parent(item)));
    let mut all = stored.to_vec();
    all.retain(|item| later.contains(item) || !later_parents.contains(parent(item)));
    let kept = BTreeSet::from_iter(all.iter().map(|item| parent(item).to_owned()));
    all.extend(
        later
            .iter()
            .filter(|item| !kept.contains(parent(item)))
            .cloned(),
    );
    all
}

fn swarm(stored: &Swarm, later: &Swarm) -> Swarm {
    let mut scopes = both(&stored.scopes, &later.scopes);
    let provider = |users: &SwarmUsers| SwarmUsers {
        scopes: Vec::new(),
        ..users.clone()
    };
    let needs_user = [&stored.users, &later.users]
        .into_iter()
        .flatten()
        .flat_map(|users| &users.scopes);
    let needs_user = BTreeSet::from_iter(needs_user);
    let mut users = stored.users.clone();
    users.take_if(|users| later.users.as_ref().map(provider) != Some(provider(users)));
    match (&mut users, &later.users) {
        (Some(users), Some(later_users)) => {
            let allowed = [&later.scopes[..], &later_users.scopes].concat();
            let moved = stored
                .scopes
                .iter()
                .filter(|scope| needs_user.contains(scope) && !users.scopes.contains(scope));
            users.scopes.extend(Vec::from_iter(moved.cloned()));
            users.scopes.retain(|scope| allowed.contains(scope));
        }
        _ => scopes.retain(|scope| !needs_user.contains(scope)),
    }
    Swarm {
        revoked: stored.revoked || later.revoked,
        minters: both(&stored.minters, &later.minters),
        kinds: both(&stored.kinds, &later.kinds),
        ttl: stored.ttl.min(later.ttl),
        lifetime: stored.lifetime.min(later.lifetime),
        depth: stored.depth.min(later.depth),
        audiences: both(&stored.audiences, &later.audiences),
        resources: both(&stored.resources, &later.resources),
        require_bound_proofs: stored.require_bound_proofs || later.require_bound_proofs,
        scopes,
        users,
        ..stored.clone()
    }
}

fn both<T: Clone + Ord>(stored: &[T], later: &[T]) -> Vec<T> {
    let later = BTreeSet::from_iter(later);
    stored
        .iter()
        .filter(|item| later.contains(item))
        .cloned()
        .collect()
}

/// The intersection of two lists whose items each stand for all that is within them.
fn common(
    stored: &[String],
    later: &[String],
    is_within: impl Fn(&str, &str) -> bool,
) -> Vec<String> {
    let is_covered = |item: &str, by: &[String]| by.iter().any(|other| is_within(item, other));
    let mut all = stored.to_vec();
    all.retain(|item| is_covered(item, later));
    let narrower = later
        .iter()
        .filter(|item| is_covered(item, stored) && !is_covered(item, &all));
    all.extend(Vec::from_iter(narrower.cloned()));
    all
}

/// The lower of two limits, where 0 is none.
fn earlier<T: Copy + Default + Ord>(one: T, other: T) -> T {
    [one, other]
        .into_iter()
        .filter(|limit| *limit != T::default())
        .min()
        .unwrap_or_default()
}
