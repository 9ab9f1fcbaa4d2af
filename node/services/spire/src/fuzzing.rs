//! Parsers of request messages, by their bytes, for the fuzz targets.

use chancery_api::spire::api::types;
use chancery_raft_store::command::RelationshipDraft;
use prost::Message;

use super::trust_domain::convert;

/// Reads an encoded `spire.api.types.FederationRelationship` with its bundle; `None` if the service
/// would reject it.
pub fn read_relationship(bytes: &[u8]) -> Option<RelationshipDraft> {
    let message = types::FederationRelationship::decode(bytes).ok()?;
    convert::draft(&message).ok()
}

/// Encodes the relationship as the service returns it.
pub fn write_relationship(draft: &RelationshipDraft) -> Vec<u8> {
    convert::draft_message(draft, None)
        .unwrap_or_default()
        .encode_to_vec()
}
