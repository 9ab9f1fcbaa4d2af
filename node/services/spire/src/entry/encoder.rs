//! Encodes entries for SyncAuthorizedEntries directly from the registry's records.
//!
//! Stock agents request all of their entries every few seconds. Building a message for each entry
//! first would take a quarter of the time of a call. The bytes are the same as those of
//! [`convert::message`](super::convert::message); a test compares them.

use chancery_api::spire::api::server::entry::v1::SyncAuthorizedEntriesResponse;
use chancery_api::spire::api::types::{EntryMask, entry::AdditionalAttributes};
use chancery_identity::id::TrustDomain;
use chancery_raft_store::model::Entry;
use prost::encoding::{self, WireType, bool, int32, int64, message, string};

const ALL_FIELDS: EntryMask = EntryMask {
    spiffe_id: true,
    parent_id: true,
    selectors: true,
    x509_svid_ttl: true,
    federates_with: true,
    admin: true,
    downstream: true,
    expires_at: true,
    dns_names: true,
    revision_number: true,
    store_svid: true,
    jwt_svid_ttl: true,
    wit_svid_ttl: true,
    hint: true,
    created_at: true,
    additional_attributes: true,
    svid_values: true,
};

/// Encodes entries as items of the field `entries` of a response.
pub(super) struct EntryEncoder {
    trust_domain: String,
    mask: EntryMask,
    /// Buffer for one entry, whose length is written before it.
    body: Vec<u8>,
}

impl EntryEncoder {
    /// Encodes the fields in `mask`; all fields without a mask.
    pub(super) fn new(trust_domain: &TrustDomain, mask: Option<EntryMask>) -> Self {
        Self {
            trust_domain: trust_domain.to_string(),
            mask: mask.unwrap_or(ALL_FIELDS),
            body: Vec::new(),
        }
    }

    /// Appends `entry` to `fields`.
    pub(super) fn append(&mut self, entry: &Entry, fields: &mut Vec<u8>) {
        self.body.clear();
        self.write(entry);
        let tag = SyncAuthorizedEntriesResponse::ENTRIES_TAG;
        encoding::encode_key(tag, WireType::LengthDelimited, fields);
        encoding::encode_varint(self.body.len() as u64, fields);
        fields.extend_from_slice(&self.body);
    }

    /// Field numbers are those of `spire.api.types.Entry`. Fields with their default value are
    /// omitted.
    fn write(&mut self, entry: &Entry) {
        let Self {
            trust_domain,
            mask,
            body,
        } = self;
        text(1, entry.id.as_bytes(), body);
        if mask.spiffe_id {
            id(2, trust_domain, entry.spiffe_path.as_bytes(), body);
        }
        if mask.parent_id {
            id(3, trust_domain, entry.parent_path.as_bytes(), body);
        }
        if mask.selectors {
            // The record of a selector has the same fields as its message.
            message::encode_repeated(4, &entry.selectors, body);
        }
        if mask.x509_svid_ttl && entry.x509_svid_ttl != 0 {
            int32::encode(5, &entry.x509_svid_ttl, body);
        }
        if mask.federates_with {
            string::encode_repeated(6, &entry.federates_with, body);
        }
        if mask.admin && entry.admin {
            bool::encode(7, &true, body);
        }
        if mask.downstream && entry.downstream {
            bool::encode(8, &true, body);
        }
        if mask.expires_at && entry.expires_at != 0 {
            int64::encode(9, &entry.expires_at, body);
        }
        if mask.dns_names {
            string::encode_repeated(10, &entry.dns_names, body);
        }
        if mask.revision_number && entry.revision_number != 0 {
            int64::encode(11, &entry.revision_number, body);
        }
        if mask.store_svid && entry.store_svid {
            bool::encode(12, &true, body);
        }
        if mask.jwt_svid_ttl && entry.jwt_svid_ttl != 0 {
            int32::encode(13, &entry.jwt_svid_ttl, body);
        }
        if mask.hint {
            text(14, entry.hint.as_bytes(), body);
        }
        if mask.created_at && entry.created_at != 0 {
            int64::encode(15, &entry.created_at, body);
        }
        let attributes = AdditionalAttributes {
            disable_x509_svid_prefetch: entry.disable_x509_svid_prefetch,
            jwt_svid_include_jti: entry.jwt_svid_include_jti,
        };
        if mask.additional_attributes && attributes != AdditionalAttributes::default() {
            message::encode(16, &attributes, body);
        }
        if mask.wit_svid_ttl && entry.wit_svid_ttl != 0 {
            int32::encode(17, &entry.wit_svid_ttl, body);
        }
        if mask.svid_values
            && let Some(values) = super::convert::svid_values(entry)
        {
            message::encode(100, &values, body);
        }
    }
}

fn text(tag: u32, value: &[u8], body: &mut Vec<u8>) {
    if !value.is_empty() {
        encoding::encode_key(tag, WireType::LengthDelimited, body);
        encoding::encode_varint(value.len() as u64, body);
        body.extend_from_slice(value);
    }
}

/// A `spire.api.types.SPIFFEID`.
fn id(tag: u32, trust_domain: &str, path: &[u8], body: &mut Vec<u8>) {
    let trust_domain = trust_domain.as_bytes();
    let length = |tag, value: &[u8]| {
        if value.is_empty() {
            0
        } else {
            encoding::key_len(tag) + encoding::encoded_len_varint(value.len() as u64) + value.len()
        }
    };
    encoding::encode_key(tag, WireType::LengthDelimited, body);
    encoding::encode_varint((length(1, trust_domain) + length(2, path)) as u64, body);
    text(1, trust_domain, body);
    text(2, path, body);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_api::spire::api::types;
    use chancery_raft_store::model::{Selector, SvidValues};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;
    use crate::entry::convert;

    /// Builds a mask from its fields: flags with the numbers of the fields of an entry, from 2 on.
    fn mask(shown: [bool; 15]) -> EntryMask {
        let mut fields = Vec::new();
        for (tag, shown) in (2..).zip(shown) {
            bool::encode(tag, &shown, &mut fields);
        }
        EntryMask::decode(fields.as_slice()).unwrap()
    }

    prop_compose! {
        fn entries()(
            (id, spiffe_path, parent_path, hint) in (".{0,200}", ".{0,9}", ".{0,9}", ".{0,3}"),
            selectors in vec((".{0,4}", ".{0,4}"), 0..4),
            claims in vec(".{0,4}", 0..2),
            (federates_with, dns_names) in (vec(".{0,4}", 0..3), vec(".{0,4}", 0..3)),
            (x509_svid_ttl, jwt_svid_ttl, wit_svid_ttl) in (0..3_i32, any::<i32>(), 0..3_i32),
            (expires_at, revision_number, created_at) in (0..3_i64, any::<i64>(), 0..3_i64),
            [admin, downstream, store_svid, disable_x509_svid_prefetch, jwt_svid_include_jti] in any::<[bool; 5]>(),
        ) -> Entry {
            let selectors = selectors.into_iter().map(|(kind, value)| Selector { kind, value }).collect();
            Entry {
                id: id.into(), sequence: 7, spiffe_path: spiffe_path.into(), parent_path: parent_path.into(),
                selectors, x509_svid_ttl, jwt_svid_ttl, wit_svid_ttl, federates_with: federates_with.into(),
                admin, downstream, expires_at, dns_names: dns_names.into(), revision_number, store_svid, hint: hint.into(), created_at,
                disable_x509_svid_prefetch, jwt_svid_include_jti, position: None,
                svid_values: SvidValues { claims, ..SvidValues::default() }.into(),
            }
        }
    }

    proptest! {
        #[test]
        fn append_writes_same_bytes_as_messages(
            entries in vec(entries(), 0..3),
            shown in proptest::option::of(any::<[bool; 15]>()),
        ) {
            let trust_domain = TrustDomain::parse("example.org").unwrap();
            let mask = shown.map(mask);
            let mut encoder = EntryEncoder::new(&trust_domain, mask);
            let mut fields = Vec::new();
            entries.iter().for_each(|entry| encoder.append(entry, &mut fields));
            let messages = entries.iter().map(|entry| convert::message(&trust_domain, entry, mask.as_ref()));
            let messages: Vec<types::Entry> = messages.collect();
            let written = SyncAuthorizedEntriesResponse {
                encoded_entries: fields.into(),
                more: true,
                ..Default::default()
            };
            let expected = SyncAuthorizedEntriesResponse { entries: messages, more: true, ..Default::default() };
            prop_assert_eq!(written.encode_to_vec(), expected.encode_to_vec());
            prop_assert_eq!(written.encoded_len(), expected.encoded_len());
            let read = SyncAuthorizedEntriesResponse::decode(written.encode_to_vec().as_slice());
            prop_assert_eq!(read.unwrap(), expected);
        }
    }
}
