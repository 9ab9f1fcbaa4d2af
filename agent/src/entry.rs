use chancery_api::spire::api::types;
use chancery_client::seen::EntryVersion;
use chancery_client::wire::id;
use chancery_identity::selector::Selector;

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
}

impl Entry {
    pub(crate) fn version(&self) -> EntryVersion {
        EntryVersion::new(self.created_at, self.revision)
    }

    /// `has_rights`: whether the server has set `admin` and `downstream`.
    ///
    /// # Errors
    /// A selector is invalid.
    pub(crate) fn read(entry: types::Entry, has_rights: bool) -> Result<Self, String> {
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
        })
    }
}
