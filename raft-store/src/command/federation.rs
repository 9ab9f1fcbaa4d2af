//! Commands that change trust bundles and federation relationships.

use prost::{Enumeration, Message};

use super::Refusal;
use crate::model::{BundleAuthority, FederatedBundle, FederationRelationship};

/// See [`super::Command::CreateFederatedBundles`] and
/// [`super::Command::SetFederatedBundles`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FederatedBundles {
    /// Without insertion sequence.
    #[prost(message, repeated, tag = "1")]
    pub bundles: Vec<FederatedBundle>,
}

/// Parts of a bundle.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct BundleFields {
    /// Roots of X.509-SVIDs.
    #[prost(bool, tag = "1")]
    pub x509_authorities: bool,
    /// Keys of JWT-SVIDs.
    #[prost(bool, tag = "2")]
    pub jwt_authorities: bool,
    /// Refresh hint.
    #[prost(bool, tag = "3")]
    pub refresh_hint: bool,
    /// Sequence number.
    #[prost(bool, tag = "4")]
    pub sequence_number: bool,
    /// Keys of WIT-SVIDs.
    #[prost(bool, tag = "5")]
    pub wit_authorities: bool,
}

/// See [`super::Command::UpdateFederatedBundles`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UpdateFederatedBundles {
    /// Selected by trust domain.
    #[prost(message, repeated, tag = "1")]
    pub bundles: Vec<FederatedBundle>,
    /// Fields to change in each.
    #[prost(message, optional, tag = "2")]
    pub fields: Option<BundleFields>,
}

/// What happens to entries that federate with a deleted bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum DeleteMode {
    /// The deletion is refused if there are any.
    Restrict = 0,
    /// They are deleted too.
    Delete = 1,
    /// They stay, but no longer federate with that trust domain.
    Dissociate = 2,
}

/// See [`super::Command::DeleteFederatedBundles`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DeleteFederatedBundles {
    /// Trust domain names.
    #[prost(string, repeated, tag = "1")]
    pub trust_domains: Vec<String>,
    /// What happens to entries that federate with them.
    #[prost(enumeration = "DeleteMode", tag = "2")]
    pub mode: i32,
}

impl DeleteFederatedBundles {
    /// Entries that one command deletes or dissociates at most, for all its bundles together.
    pub const ENTRIES_MAX: usize = 1000;
}

/// A relationship, and the bundle that was sent with it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RelationshipDraft {
    /// Without insertion sequence.
    #[prost(message, optional, tag = "1")]
    pub relationship: Option<FederationRelationship>,
    /// Replaces the stored bundle.
    #[prost(message, optional, tag = "2")]
    pub bundle: Option<FederatedBundle>,
}

/// See [`super::Command::CreateRelationships`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Relationships {
    /// What to create.
    #[prost(message, repeated, tag = "1")]
    pub drafts: Vec<RelationshipDraft>,
}

/// Parts of a relationship.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RelationshipFields {
    /// URL of the endpoint.
    #[prost(bool, tag = "1")]
    pub endpoint_url: bool,
    /// Profile, with the endpoint's SPIFFE ID.
    #[prost(bool, tag = "2")]
    pub profile: bool,
    /// Bundle of the trust domain.
    #[prost(bool, tag = "3")]
    pub bundle: bool,
}

/// See [`super::Command::UpdateRelationships`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UpdateRelationships {
    /// Selected by trust domain.
    #[prost(message, repeated, tag = "1")]
    pub drafts: Vec<RelationshipDraft>,
    /// Fields to change in each.
    #[prost(message, optional, tag = "2")]
    pub fields: Option<RelationshipFields>,
}

/// Names trust domains.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TrustDomains {
    /// Names.
    #[prost(string, repeated, tag = "1")]
    pub names: Vec<String>,
}

/// See [`super::Command::AppendBundle`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AppendBundle {
    /// Without sequence and untainted.
    #[prost(message, repeated, tag = "1")]
    pub authorities: Vec<BundleAuthority>,
}

/// See [`super::Command::PruneBundle`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PruneBundle {
    /// Unix seconds; authorities that expired later stay. Authorities that expired less than a day
    /// ago by the cluster clock stay in any case.
    #[prost(int64, tag = "1")]
    pub expires_before: i64,
}

/// Result of one federated bundle of a batch.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FederatedBundleResult {
    /// Why it failed; [`Refusal::None`] if it did not.
    #[prost(enumeration = "Refusal", tag = "1")]
    pub refusal: i32,
    /// For a deletion: the number of entries that federate with the bundle, or that this command
    /// deleted or dissociated.
    #[prost(uint64, tag = "2")]
    pub entries: u64,
    /// For a deletion: more entries federate with the bundle than one command may change. The
    /// bundle still exists; repeat the command to continue.
    #[prost(bool, tag = "3")]
    pub more: bool,
}

/// Result of one federation relationship of a batch.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RelationshipResult {
    /// Why it failed; [`Refusal::None`] if it did not.
    #[prost(enumeration = "Refusal", tag = "1")]
    pub refusal: i32,
}
