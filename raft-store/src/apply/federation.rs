//! Bundles of other trust domains, and federation relationships.
//!
//! Two checks are made here and nowhere else, because two nodes would race: that no entry federates
//! with a bundle that is deleted, and that the bundles exist that a new entry federates with.

use chancery_identity::id::TrustDomain;

use super::Ruling;
use crate::command::{
    BundleFields, DeleteFederatedBundles, DeleteMode, EntryResult, FederatedBundleResult,
    FederatedBundles, Outcome, Refusal, RelationshipDraft, RelationshipFields, RelationshipResult,
    Relationships, TrustDomains, UpdateFederatedBundles, UpdateRelationships,
};
use crate::model::{EndpointProfile, Estate, FederatedBundle, FederationRelationship};
use crate::store::StoreError;
use crate::view::Txn;

/// The refusal of an entry that federates with a trust domain whose bundle is missing. The
/// cluster's own trust domain is refused too: agents cannot fetch it as a federated bundle.
pub(super) fn unknown_bundle(
    txn: &Txn<'_>,
    federates_with: &[String],
) -> Result<Option<EntryResult>, StoreError> {
    for name in federates_with {
        if txn.federated_bundle(name)?.is_none() && !is_managed(txn, name)? {
            return Ok(Some(EntryResult {
                refusal: Refusal::NoFederatedBundle.into(),
                unknown_bundle: name.clone(),
                ..EntryResult::default()
            }));
        }
    }
    Ok(None)
}

pub(super) fn create_bundles(txn: &mut Txn<'_>, command: &FederatedBundles) -> Ruling {
    each_bundle(&command.bundles, |bundle| {
        if !is_foreign(txn, &bundle.trust_domain)? {
            return Ok(refused_bundle(Refusal::Malformed));
        }
        if is_managed(txn, &bundle.trust_domain)? {
            return Ok(refused_bundle(Refusal::EstateBundle));
        }
        if txn.federated_bundle(&bundle.trust_domain)?.is_some() {
            return Ok(refused_bundle(Refusal::AlreadyExists));
        }
        set_bundle(txn, bundle)?;
        Ok(FederatedBundleResult::default())
    })
}

pub(super) fn set_bundles(txn: &mut Txn<'_>, command: &FederatedBundles) -> Ruling {
    each_bundle(&command.bundles, |bundle| {
        if !is_foreign(txn, &bundle.trust_domain)? {
            return Ok(refused_bundle(Refusal::Malformed));
        }
        if is_managed(txn, &bundle.trust_domain)? {
            return Ok(refused_bundle(Refusal::EstateBundle));
        }
        set_bundle(txn, bundle)?;
        Ok(FederatedBundleResult::default())
    })
}

pub(super) fn update_bundles(txn: &mut Txn<'_>, command: &UpdateFederatedBundles) -> Ruling {
    let fields = command.fields.unwrap_or_default();
    each_bundle(&command.bundles, |given| {
        let Some(stored) = txn.federated_bundle(&given.trust_domain)? else {
            return Ok(refused_bundle(Refusal::NotFound));
        };
        if is_managed(txn, &given.trust_domain)? {
            return Ok(refused_bundle(Refusal::EstateBundle));
        }
        txn.put_federated_bundle(merge(stored, given, fields));
        Ok(FederatedBundleResult::default())
    })
}

pub(super) fn delete_bundles(txn: &mut Txn<'_>, command: &DeleteFederatedBundles) -> Ruling {
    let Ok(mode) = DeleteMode::try_from(command.mode) else {
        return Ok(Err(Refusal::Malformed));
    };
    txn.forget_deleted_entries()?;
    let mut outcome = Outcome::default();
    let mut left = DeleteFederatedBundles::ENTRIES_MAX;
    for name in &command.trust_domains {
        outcome
            .federated_bundles
            .push(delete_bundle(txn, name, mode, &mut left)?);
    }
    Ok(Ok(outcome))
}

/// Deletes a bundle if there is one, and removes its trust domain from all entries.
pub(super) fn end_trust(txn: &mut Txn<'_>, name: &str) -> Result<(), StoreError> {
    while delete_bundle(txn, name, DeleteMode::Dissociate, &mut {
        DeleteFederatedBundles::ENTRIES_MAX
    })?
    .more
    {}
    Ok(())
}

/// The bundle is deleted last, so that no entry ever names a missing bundle.
fn delete_bundle(
    txn: &mut Txn<'_>,
    name: &str,
    mode: DeleteMode,
    left: &mut usize,
) -> Result<FederatedBundleResult, StoreError> {
    if txn.federated_bundle(name)?.is_none() {
        return Ok(refused_bundle(Refusal::NotFound));
    }
    if is_managed(txn, name)? {
        return Ok(refused_bundle(Refusal::EstateBundle));
    }
    let mut result = FederatedBundleResult::default();
    if mode == DeleteMode::Restrict {
        result.entries = txn.count_federating_with(name)? as u64;
        if result.entries > 0 {
            result.refusal = Refusal::FederatedWith.into();
            return Ok(result);
        }
    } else {
        let mut entries = txn.entries_federating_with(name, *left + 1)?;
        result.more = entries.len() > *left;
        entries.truncate(*left);
        *left -= entries.len();
        result.entries = entries.len() as u64;
        for entry in &entries {
            if mode == DeleteMode::Delete {
                txn.remove_entry(entry);
            } else {
                txn.dissociate_entry(entry, name)?;
            }
        }
    }
    if !result.more {
        txn.remove_federated_bundle(name);
    }
    Ok(result)
}

pub(super) fn create_relationships(txn: &mut Txn<'_>, command: &Relationships) -> Ruling {
    each_relationship(&command.drafts, |draft, relationship| {
        let foreign = is_foreign(txn, &relationship.trust_domain)?;
        if !foreign
            || !is_complete(relationship)
            || !has_trust_domain(draft.bundle.as_ref(), relationship)
        {
            return Ok(refused_relationship(Refusal::Malformed));
        }
        if is_managed(txn, &relationship.trust_domain)? {
            return Ok(refused_relationship(Refusal::EstateBundle));
        }
        if txn.relationship(&relationship.trust_domain)?.is_some() {
            return Ok(refused_relationship(Refusal::AlreadyExists));
        }
        if let Some(bundle) = &draft.bundle {
            set_bundle(txn, bundle)?;
        }
        let sequence = txn.next_sequence()?;
        txn.put_relationship(&FederationRelationship {
            sequence,
            ..relationship.clone()
        });
        Ok(RelationshipResult::default())
    })
}

pub(super) fn update_relationships(txn: &mut Txn<'_>, command: &UpdateRelationships) -> Ruling {
    let fields = command.fields.unwrap_or_default();
    each_relationship(&command.drafts, |draft, given| {
        update_relationship(txn, draft, given, fields)
    })
}

fn update_relationship(
    txn: &mut Txn<'_>,
    draft: &RelationshipDraft,
    given: &FederationRelationship,
    fields: RelationshipFields,
) -> Result<RelationshipResult, StoreError> {
    let Some(mut stored) = txn.relationship(&given.trust_domain)? else {
        return Ok(refused_relationship(Refusal::NotFound));
    };
    if is_managed(txn, &given.trust_domain)? {
        return Ok(refused_relationship(Refusal::EstateBundle));
    }
    if fields.endpoint_url {
        stored.endpoint_url.clone_from(&given.endpoint_url);
    }
    if fields.profile {
        stored.profile = given.profile;
        stored
            .endpoint_spiffe_id
            .clone_from(&given.endpoint_spiffe_id);
    }
    let given_bundle = draft.bundle.as_ref().filter(|_| fields.bundle);
    if !is_complete(&stored) || !has_trust_domain(given_bundle, &stored) {
        return Ok(refused_relationship(Refusal::Malformed));
    }
    if let Some(bundle) = given_bundle {
        set_bundle(txn, bundle)?;
    }
    txn.put_relationship(&stored);
    Ok(RelationshipResult::default())
}

pub(super) fn delete_relationships(txn: &mut Txn<'_>, command: &TrustDomains) -> Ruling {
    let mut outcome = Outcome::default();
    for name in &command.names {
        let result = if txn.relationship(name)?.is_some() {
            txn.remove_relationship(name);
            RelationshipResult::default()
        } else {
            refused_relationship(Refusal::NotFound)
        };
        outcome.relationships.push(result);
    }
    Ok(Ok(outcome))
}

/// Creates or replaces a bundle. A replaced bundle keeps its position in lists.
pub(super) fn set_bundle(txn: &mut Txn<'_>, bundle: &FederatedBundle) -> Result<(), StoreError> {
    let sequence = match txn.federated_bundle(&bundle.trust_domain)? {
        Some(stored) => stored.sequence,
        None => txn.next_sequence()?,
    };
    txn.put_federated_bundle(FederatedBundle {
        sequence,
        ..bundle.clone()
    });
    Ok(())
}

fn merge(
    mut stored: FederatedBundle,
    given: &FederatedBundle,
    fields: BundleFields,
) -> FederatedBundle {
    if fields.x509_authorities {
        stored.x509_authorities.clone_from(&given.x509_authorities);
    }
    if fields.wit_authorities {
        stored.wit_authorities.clone_from(&given.wit_authorities);
    }
    if fields.jwt_authorities {
        stored.jwt_authorities.clone_from(&given.jwt_authorities);
    }
    if fields.refresh_hint {
        stored.refresh_hint = given.refresh_hint;
    }
    if fields.sequence_number {
        stored.sequence_number = given.sequence_number;
    }
    stored
}

/// Whether the name is valid and not the cluster's own: bundles of two trust domains are never
/// mixed.
pub(super) fn is_foreign(txn: &Txn<'_>, name: &str) -> Result<bool, StoreError> {
    let is_own = txn.cluster()?.is_some_and(|c| c.trust_domain == name);
    Ok(!is_own && TrustDomain::parse(name).is_ok())
}

/// Whether the name is that of the estate or of one of its trust domains. Administrators do not change
/// those bundles, and entries may federate with them while they are missing.
pub(super) fn is_managed(txn: &Txn<'_>, name: &str) -> Result<bool, StoreError> {
    Ok(name == Estate::NAME || txn.estate()?.has(name))
}

fn is_complete(relationship: &FederationRelationship) -> bool {
    let profile = match EndpointProfile::try_from(relationship.profile) {
        Ok(EndpointProfile::HttpsWeb) => relationship.endpoint_spiffe_id.is_empty(),
        Ok(EndpointProfile::HttpsSpiffe) => !relationship.endpoint_spiffe_id.is_empty(),
        Ok(EndpointProfile::Unspecified) | Err(_) => false,
    };
    profile && !relationship.endpoint_url.is_empty()
}

fn has_trust_domain(
    bundle: Option<&FederatedBundle>,
    relationship: &FederationRelationship,
) -> bool {
    bundle.is_none_or(|bundle| bundle.trust_domain == relationship.trust_domain)
}

fn each_bundle(
    bundles: &[FederatedBundle],
    mut one: impl FnMut(&FederatedBundle) -> Result<FederatedBundleResult, StoreError>,
) -> Ruling {
    let mut outcome = Outcome::default();
    for bundle in bundles {
        outcome.federated_bundles.push(one(bundle)?);
    }
    Ok(Ok(outcome))
}

fn each_relationship(
    drafts: &[RelationshipDraft],
    mut one: impl FnMut(
        &RelationshipDraft,
        &FederationRelationship,
    ) -> Result<RelationshipResult, StoreError>,
) -> Ruling {
    let mut outcome = Outcome::default();
    for draft in drafts {
        outcome.relationships.push(match &draft.relationship {
            Some(relationship) => one(draft, relationship)?,
            None => refused_relationship(Refusal::Malformed),
        });
    }
    Ok(Ok(outcome))
}

fn refused_bundle(refusal: Refusal) -> FederatedBundleResult {
    FederatedBundleResult {
        refusal: refusal.into(),
        ..FederatedBundleResult::default()
    }
}

fn refused_relationship(refusal: Refusal) -> RelationshipResult {
    RelationshipResult {
        refusal: refusal.into(),
    }
}
