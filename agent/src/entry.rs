use std::sync::LazyLock;

use chancery_api::chancery::watch::v1::EntryDetails;
use chancery_api::spire::api::types;
use chancery_client::seen::EntryVersion;
use chancery_client::wire::id;
use chancery_identity::selector::Selector;

/// As `spire-agent`, the program orders all entries by ID.
static IS_SPIRE_AGENT: LazyLock<bool> = LazyLock::new(crate::cli::is_spire_agent);

/// The parts of a registration entry that the agent needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: String,
    pub(crate) spiffe_id: String,
    pub(crate) selectors: Vec<Selector>,
    pub(crate) federates_with: Vec<String>,
    pub(crate) revision: i64,
    pub(crate) hint: String,
    pub(crate) created_at: i64,
    /// For SVID stores, never for workloads.
    pub(crate) store_svid: bool,
    /// Whether delegates and brokers may receive its SVIDs: it is known to be neither `admin` nor
    /// `downstream`.
    pub(crate) is_delegable: bool,
    /// Whether an SVID is signed before a workload asks for it.
    pub(crate) is_prefetched: bool,
    /// Whether its JWT-SVIDs have a `jti`. Such a token is returned only once.
    pub(crate) has_jti: bool,
    /// Its place among the identities of a process. Entries with the same one, such as 0, are ordered by ID.
    pub(crate) position: u64,
    /// The last Unix second in which it issues SVIDs.
    pub(crate) expires_at: Option<i64>,
    /// The server's digest of everything that shapes its SVIDs; empty if the server has sent none.
    pub(crate) svid_digest: Vec<u8>,
}

impl Entry {
    pub(crate) fn version(&self) -> EntryVersion {
        EntryVersion::new(self.created_at, self.revision)
    }

    /// Sorts the identities of a process.
    pub(crate) fn order(&self) -> (u64, &str) {
        (self.position, &self.id)
    }

    /// Whether an SVID that was signed for `earlier` is as good as a new one for this version.
    pub(crate) fn has_same_svids(&self, earlier: &Self) -> bool {
        self.spiffe_id == earlier.spiffe_id
            && (self.version() == earlier.version()
                || !self.svid_digest.is_empty() && self.svid_digest == earlier.svid_digest)
    }

    /// `has_rights`: whether the server has set `admin` and `downstream`.
    ///
    /// # Errors
    /// A selector is invalid.
    pub(crate) fn read(
        entry: types::Entry,
        details: EntryDetails,
        has_rights: bool,
    ) -> Result<Self, String> {
        let selectors = entry.selectors.iter();
        let selectors = selectors.map(|s| Selector::new(s.r#type.as_str(), s.value.as_str()));
        let selectors = selectors
            .collect::<Result<_, _>>()
            .map_err(|e| format!("entry {}: {e}", entry.id))?;
        Ok(Self {
            spiffe_id: id(entry.spiffe_id.as_ref()),
            selectors,
            federates_with: entry.federates_with,
            revision: entry.revision_number,
            hint: entry.hint,
            created_at: entry.created_at,
            store_svid: entry.store_svid,
            is_delegable: has_rights && !entry.admin && !entry.downstream,
            // A configured store requests the SVIDs of its entries.
            is_prefetched: !entry.store_svid
                && !entry
                    .additional_attributes
                    .is_some_and(|attributes| attributes.disable_x509_svid_prefetch),
            has_jti: entry
                .additional_attributes
                .is_some_and(|attributes| attributes.jwt_svid_include_jti),
            id: entry.id,
            position: if *IS_SPIRE_AGENT { 0 } else { details.position },
            expires_at: details.expires_at,
            svid_digest: details.svid_digest,
        })
    }

    /// The messages from which [`Self::read`] returns this entry, with `has_rights`.
    pub(crate) fn to_messages(&self) -> (types::Entry, EntryDetails) {
        let spiffe_id = self.spiffe_id.strip_prefix("spiffe://").map(|rest| {
            let (trust_domain, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            types::Spiffeid {
                trust_domain: trust_domain.to_owned(),
                path: path.to_owned(),
            }
        });
        let selectors = self.selectors.iter().map(|selector| types::Selector {
            r#type: selector.kind().to_owned(),
            value: selector.value().to_owned(),
        });
        let entry = types::Entry {
            id: self.id.clone(),
            spiffe_id,
            selectors: selectors.collect(),
            federates_with: self.federates_with.clone(),
            revision_number: self.revision,
            hint: self.hint.clone(),
            created_at: self.created_at,
            store_svid: self.store_svid,
            admin: !self.is_delegable,
            additional_attributes: Some(types::entry::AdditionalAttributes {
                disable_x509_svid_prefetch: !self.is_prefetched,
                jwt_svid_include_jti: self.has_jti,
            }),
            ..types::Entry::default()
        };
        let details = EntryDetails {
            position: self.position,
            expires_at: self.expires_at,
            svid_digest: self.svid_digest.clone(),
        };
        (entry, details)
    }
}
