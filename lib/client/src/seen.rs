//! The gRPC metadata by which an agent and a node agree on the version of an entry.
//!
//! An agent names the log index of its entries, and the node signs from no older state. The node's
//! state may be newer, or older if it has no quorum. So it returns the version of each entry from which
//! it has signed an X.509-SVID. SPIRE's servers ignore the first value, and do not send the second.

use tonic::Request;
use tonic::metadata::{MetadataMap, MetadataValue};

const INDEX: &str = "chancery-seen-index";
const VERSIONS: &str = "chancery-entry-versions-bin";
/// Most versions in a response: the largest batch of `chancery-agent`.
const VERSIONS_MAX: usize = 500;

/// Distinguishes the versions of one entry, also after it was deleted and created again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryVersion([u8; 8]);

impl EntryVersion {
    /// Uses the low 32 bits of both. Nodes set higher bits of the revision for changes that do not
    /// affect an SVID.
    #[must_use]
    pub fn new(created_at: i64, revision: i64) -> Self {
        Self((created_at << 32 | revision & 0xffff_ffff).to_be_bytes())
    }
}

/// Adds the log index of the caller's entries to a request for SVIDs; 0 if it is unknown.
pub fn with_index<T>(mut request: Request<T>, index: u64) -> Request<T> {
    request.metadata_mut().insert(INDEX, index.into());
    request
}

/// The log index in a request. `None` if it is missing or invalid.
pub fn index(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(INDEX)?.to_str().ok()?.parse().ok()
}

/// Adds one version for each result to a response. Adds nothing for more than 500 results.
pub fn set_versions(metadata: &mut MetadataMap, versions: &[EntryVersion]) {
    if versions.len() <= VERSIONS_MAX {
        let bytes: Vec<u8> = versions.iter().flat_map(|version| version.0).collect();
        metadata.insert_bin(VERSIONS, MetadataValue::from_bytes(&bytes));
    }
}

/// The versions in a response, in the order of its results. Empty if the server sent none.
pub fn versions(metadata: &MetadataMap) -> Vec<EntryVersion> {
    let value = metadata.get_bin(VERSIONS);
    let bytes = value.and_then(|v| v.to_bytes().ok()).unwrap_or_default();
    let (versions, _) = bytes.as_chunks();
    versions.iter().copied().map(EntryVersion).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn entry_version_differs_after_update_and_recreation_only() {
        let version = EntryVersion::new(1_800_000_000, 3);
        assert_ne!(version, EntryVersion::new(1_800_000_000, 4));
        assert_ne!(version, EntryVersion::new(1_800_000_001, 3));
        assert_eq!(version, EntryVersion::new(1_800_000_000, 3 + (7 << 48)));
    }

    proptest! {
        #[test]
        fn metadata_written_values_read_back(seen: u64, entries: Vec<(i64, i64)>) {
            let all: Vec<_> = entries.iter().map(|e| EntryVersion::new(e.0, e.1)).collect();
            let mut request = with_index(Request::new(()), seen);
            set_versions(request.metadata_mut(), &all);
            prop_assert_eq!(index(request.metadata()), Some(seen));
            prop_assert_eq!(versions(request.metadata()), all);
        }

        #[test]
        fn metadata_invalid_text_counts_as_missing(text in "[ -~]{0,20}![ -~]{0,20}") {
            let mut headers = MetadataMap::new().into_headers();
            headers.insert(INDEX, text.parse()?);
            headers.insert(VERSIONS, text.parse()?);
            let metadata = MetadataMap::from_headers(headers);
            prop_assert_eq!((index(&metadata), versions(&metadata)), (None, Vec::new()));
        }
    }
}
