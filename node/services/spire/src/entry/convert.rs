//! Conversion of registration entries between messages and records.
//!
//! All validation of an entry is here, in SPIRE's order and with its messages. The errors of its
//! conversion come first; they start with `failed to convert entry: `. Those of its datastore
//! follow; they start with `failed to create entry: ` or `failed to update entry: `. The result of
//! an update depends on the existing entry, so it is validated when the command is applied.

use std::collections::BTreeSet;

use chancery_api::spire::api::types;
use chancery_base::environment::uuid_v4;
use chancery_common_services::status;
use chancery_common_services::wire::{self, WireIdError};
use chancery_identity::dns::{self, DnsNameError};
use chancery_identity::entry::{EntryFieldError, EntryId, validate_hint};
use chancery_identity::id::{IdError, TrustDomain};
use chancery_identity::selector::SelectorError;
use chancery_raft_store::Refusal;
use chancery_raft_store::command::{EntryFields, EntryResult, EntryUpdate};
use chancery_raft_store::model::{Entry, SvidValues};
use prost::Message;
use tonic::Status;

/// Prefix of datastore errors when an entry is created.
pub(super) const CREATE: &str = "failed to create entry";
/// Prefix of datastore errors when an entry is updated.
const UPDATE: &str = "failed to update entry";

/// Errors of SPIRE's conversion.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ConvertError {
    #[error("invalid parent ID: {0}")]
    Parent(WireIdError),
    #[error("invalid spiffe ID: {0}")]
    SpiffeId(WireIdError),
    #[error("invalid DNS name: {0}")]
    DnsName(DnsNameError),
    #[error("invalid federated trust domain: {0}")]
    FederatesWith(IdError),
    #[error("selector list is empty")]
    NoSelectors,
    #[error(transparent)]
    Selector(#[from] SelectorError),
    #[error(transparent)]
    Hint(EntryFieldError),
    #[error("{0}")]
    SvidValues(String),
}

/// Errors of SPIRE's datastore.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum StoreError {
    #[error("datastore-validation: specifying cache behaviour is incompatible with storable SVIDs")]
    PrefetchOfStored,
    #[error(
        "datastore-validation: invalid registration entry: selector types must be the same when \
         store SVID is enabled"
    )]
    MixedTypesOfStored,
    #[error("datastore-validation: {0}")]
    Id(EntryFieldError),
    #[error("datastore-validation: invalid registration entry: X509SvidTtl is not set")]
    X509Ttl,
    #[error("datastore-validation: invalid registration entry: JwtSvidTtl is not set")]
    JwtTtl,
    #[error("datastore-validation: invalid registration entry: WitSvidTtl is not set")]
    WitTtl,
    #[error(
        "datastore-validation: invalid registration entry: larger than {max} bytes",
        max = Entry::BYTES_MAX
    )]
    TooLarge,
}

impl From<ConvertError> for Status {
    fn from(error: ConvertError) -> Self {
        Self::invalid_argument(format!("failed to convert entry: {error}"))
    }
}

impl StoreError {
    /// `what` is the prefix of the message.
    fn status(&self, what: &str) -> Status {
        Status::invalid_argument(format!("{what}: {self}"))
    }
}

/// Validates a new entry; generates a random ID if the request has none. Sequence number, revision
/// number and creation time are set when the command is applied.
pub fn draft(trust_domain: &TrustDomain, message: types::Entry) -> Result<Entry, Status> {
    let mut entry = convert(trust_domain, message, EntryFields::ALL)?;
    if entry.id.is_empty() {
        entry.id = uuid_v4().into();
    }
    check(&entry).map_err(|e| e.status(CREATE))?;
    Ok(entry)
}

/// Validates an update of the fields in `mask`; of all of SPIRE's fields without a mask. Other fields are
/// ignored.
pub(super) fn update(
    trust_domain: &TrustDomain,
    message: types::Entry,
    mask: Option<&types::EntryMask>,
) -> Result<EntryUpdate, Status> {
    let mut fields = mask.map_or(EntryFields::OF_SPIRE, fields);
    fields.svid_values &= message.svid_values.is_some();
    let values = convert(trust_domain, message, fields)?;
    check_lifetimes(&values)
        .and_then(|()| check_size(&values))
        .map_err(|e| e.status(UPDATE))?;
    // For an ID that no entry can have, the entry is not found.
    if EntryId::parse(values.id.as_str()).is_err() {
        return Err(Status::not_found(UPDATE));
    }
    Ok(EntryUpdate {
        id: values.id.to_string(),
        values: Some(Entry {
            id: Default::default(),
            ..values
        }),
        fields: Some(fields),
    })
}

/// The fields that an input mask selects. Revision number and creation time cannot be set.
fn fields(mask: &types::EntryMask) -> EntryFields {
    EntryFields {
        spiffe_path: mask.spiffe_id,
        parent_path: mask.parent_id,
        selectors: mask.selectors,
        x509_svid_ttl: mask.x509_svid_ttl,
        jwt_svid_ttl: mask.jwt_svid_ttl,
        wit_svid_ttl: mask.wit_svid_ttl,
        federates_with: mask.federates_with,
        admin: mask.admin,
        downstream: mask.downstream,
        expires_at: mask.expires_at,
        dns_names: mask.dns_names,
        store_svid: mask.store_svid,
        hint: mask.hint,
        additional_attributes: mask.additional_attributes,
        svid_values: mask.svid_values,
    }
}

/// Converts the selected fields; the others keep their default values.
fn convert(
    trust_domain: &TrustDomain,
    message: types::Entry,
    fields: EntryFields,
) -> Result<Entry, ConvertError> {
    let mut entry = Entry {
        id: message.id.into(),
        ..Entry::default()
    };
    if fields.parent_path {
        let parent = wire::member_id(trust_domain, message.parent_id.as_ref());
        entry.parent_path = parent.map_err(ConvertError::Parent)?.path().into();
    }
    if fields.spiffe_path {
        let spiffe_id = wire::workload_id(trust_domain, message.spiffe_id.as_ref());
        entry.spiffe_path = spiffe_id.map_err(ConvertError::SpiffeId)?.path().into();
    }
    if fields.dns_names {
        for name in &message.dns_names {
            dns::validate(name).map_err(ConvertError::DnsName)?;
        }
        entry.dns_names = message.dns_names.into();
    }
    if fields.federates_with {
        let names = message.federates_with.iter();
        let others = names
            .map(|name| TrustDomain::parse_name_or_id(name).map(|td| td.to_string()))
            .collect::<Result<Vec<_>, _>>()
            .map_err(ConvertError::FederatesWith)?;
        // Whether their bundles exist is checked when the command is applied.
        entry.federates_with = deduplicated(others).into();
    }
    if fields.selectors {
        if message.selectors.is_empty() {
            return Err(ConvertError::NoSelectors);
        }
        entry.selectors = deduplicated(wire::selectors(&message.selectors)?).into();
    }
    if fields.hint {
        validate_hint(&message.hint).map_err(ConvertError::Hint)?;
        entry.hint = message.hint.into();
    }
    if fields.x509_svid_ttl {
        entry.x509_svid_ttl = message.x509_svid_ttl;
    }
    if fields.jwt_svid_ttl {
        entry.jwt_svid_ttl = message.jwt_svid_ttl;
    }
    if fields.wit_svid_ttl {
        entry.wit_svid_ttl = message.wit_svid_ttl;
    }
    if fields.expires_at {
        entry.expires_at = message.expires_at;
    }
    entry.admin = fields.admin && message.admin;
    entry.downstream = fields.downstream && message.downstream;
    entry.store_svid = fields.store_svid && message.store_svid;
    if fields.additional_attributes {
        let attributes = message.additional_attributes.unwrap_or_default();
        entry.disable_x509_svid_prefetch = attributes.disable_x509_svid_prefetch;
        entry.jwt_svid_include_jti = attributes.jwt_svid_include_jti;
    }
    if let Some(values) = message.svid_values.filter(|_| fields.svid_values) {
        let values = SvidValues::parse(&values.claims, &values.subject, &values.ip_addresses);
        entry.svid_values = values.map_err(ConvertError::SvidValues)?.into();
    }
    Ok(entry)
}

/// The checks of SPIRE's datastore for a new entry.
fn check(entry: &Entry) -> Result<(), StoreError> {
    if entry.store_svid {
        if entry.disable_x509_svid_prefetch {
            return Err(StoreError::PrefetchOfStored);
        }
        let types: BTreeSet<&str> = entry.selectors.iter().map(|s| s.kind.as_str()).collect();
        if types.len() > 1 {
            return Err(StoreError::MixedTypesOfStored);
        }
    }
    EntryId::parse(entry.id.as_str()).map_err(StoreError::Id)?;
    check_lifetimes(entry)?;
    check_size(entry)
}

fn check_lifetimes(entry: &Entry) -> Result<(), StoreError> {
    if entry.x509_svid_ttl < 0 {
        return Err(StoreError::X509Ttl);
    }
    if entry.jwt_svid_ttl < 0 {
        return Err(StoreError::JwtTtl);
    }
    if entry.wit_svid_ttl < 0 {
        return Err(StoreError::WitTtl);
    }
    Ok(())
}

fn check_size(entry: &Entry) -> Result<(), StoreError> {
    if entry.encoded_len() > Entry::BYTES_MAX {
        return Err(StoreError::TooLarge);
    }
    Ok(())
}

/// SPIRE's error for an entry that federates with a trust domain without a bundle; `what` is the
/// prefix of the message.
pub(super) fn unknown_bundle(what: &str, result: &EntryResult) -> Status {
    Status::internal(format!(
        "{what}: unable to find federated bundle \"spiffe://{}\"",
        result.unknown_bundle
    ))
}

/// The error of an update that was refused when its command was applied.
pub(super) fn refused_update(result: &EntryResult) -> Status {
    match result.refusal() {
        Refusal::NoFederatedBundle => unknown_bundle(UPDATE, result),
        // SPIRE gives no cause if the entry does not exist.
        Refusal::NotFound => Status::not_found(UPDATE),
        Refusal::EntryMixedSelectors => StoreError::MixedTypesOfStored.status(UPDATE),
        Refusal::EntryTooLarge => StoreError::TooLarge.status(UPDATE),
        _ => {
            let status = status::of_entry(result);
            Status::new(status.code(), format!("{UPDATE}: {}", status.message()))
        }
    }
}

/// Removes duplicates and keeps the order.
fn deduplicated<T: Ord + Clone>(items: Vec<T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items
        .into_iter()
        .filter(|item| seen.insert(item.clone()))
        .collect()
}

/// The message of an entry with the fields in `mask`; all fields without a mask. The ID is always
/// set.
pub fn message(
    trust_domain: &TrustDomain,
    entry: &Entry,
    mask: Option<&types::EntryMask>,
) -> types::Entry {
    let shown = |field: fn(&types::EntryMask) -> bool| mask.is_none_or(field);
    let mut message = types::Entry {
        id: entry.id.as_str().into(),
        ..types::Entry::default()
    };
    if shown(|m| m.spiffe_id) {
        message.spiffe_id = Some(wire::id_message(trust_domain, &entry.spiffe_path));
    }
    if shown(|m| m.parent_id) {
        message.parent_id = Some(wire::id_message(trust_domain, &entry.parent_path));
    }
    if shown(|m| m.selectors) {
        message.selectors = wire::selector_messages(&entry.selectors);
    }
    if shown(|m| m.x509_svid_ttl) {
        message.x509_svid_ttl = entry.x509_svid_ttl;
    }
    if shown(|m| m.federates_with) {
        message.federates_with.clone_from(&entry.federates_with);
    }
    if shown(|m| m.admin) {
        message.admin = entry.admin;
    }
    if shown(|m| m.downstream) {
        message.downstream = entry.downstream;
    }
    if shown(|m| m.expires_at) {
        message.expires_at = entry.expires_at;
    }
    if shown(|m| m.dns_names) {
        message.dns_names.clone_from(&entry.dns_names);
    }
    if shown(|m| m.revision_number) {
        message.revision_number = entry.revision_number;
    }
    if shown(|m| m.store_svid) {
        message.store_svid = entry.store_svid;
    }
    if shown(|m| m.jwt_svid_ttl) {
        message.jwt_svid_ttl = entry.jwt_svid_ttl;
    }
    if shown(|m| m.wit_svid_ttl) {
        message.wit_svid_ttl = entry.wit_svid_ttl;
    }
    if shown(|m| m.hint) {
        message.hint.clone_from(&entry.hint);
    }
    if shown(|m| m.created_at) {
        message.created_at = entry.created_at;
    }
    let attributes = types::entry::AdditionalAttributes {
        disable_x509_svid_prefetch: entry.disable_x509_svid_prefetch,
        jwt_svid_include_jti: entry.jwt_svid_include_jti,
    };
    // Omitted if all attributes have their default value.
    if shown(|m| m.additional_attributes) && attributes != Default::default() {
        message.additional_attributes = Some(attributes);
    }
    if shown(|m| m.svid_values) {
        message.svid_values = svid_values(entry);
    }
    message
}

/// `None` if the entry has none.
pub(super) fn svid_values(entry: &Entry) -> Option<types::entry::SvidValues> {
    let values = &entry.svid_values;
    (!values.is_empty()).then(|| types::entry::SvidValues {
        claims: values.claims.clone(),
        subject: values.subject.clone(),
        ip_addresses: values.ip_addresses.clone(),
    })
}

#[cfg(test)]
#[path = "convert_tests.rs"]
mod tests;
