//! Finds the entries that a workload with an incomplete attestation may or may not match.

use std::collections::HashMap;

use super::attest::{Attestation, source_of};
use crate::snapshot::{Identity, Snapshot};

/// The identities of a snapshot by the sources of their selectors.
pub(super) struct BySource(HashMap<String, Vec<Identity>>);

impl BySource {
    pub(super) fn new(snapshot: &Snapshot) -> Self {
        let mut all: HashMap<String, Vec<Identity>> = HashMap::new();
        for identity in snapshot.of_workloads() {
            let mut sources: Vec<_> = identity.entry.selectors.iter().map(source_of).collect();
            sources.sort_unstable();
            sources.dedup();
            for source in sources {
                all.entry(source.into()).or_default().push(identity.clone());
            }
        }
        Self(all)
    }

    /// The identities that depend on missing selectors, in any order. One may appear twice.
    pub(super) fn undecided<'a>(
        &'a self,
        attestation: &Attestation,
    ) -> impl Iterator<Item = &'a Identity> {
        let sources = attestation.missing.iter();
        sources.flat_map(|source| self.waiting_for(source, attestation))
    }

    /// The missing sources on which an identity depends.
    pub(super) fn needed(&self, attestation: &Attestation) -> Vec<&'static str> {
        let is_needed = |source: &&str| self.waiting_for(source, attestation).next().is_some();
        let sources = attestation.missing.iter().copied();
        sources.filter(is_needed).collect()
    }

    fn waiting_for<'a, 'b>(
        &'a self,
        source: &str,
        attestation: &'b Attestation,
    ) -> impl Iterator<Item = &'a Identity> + use<'a, 'b> {
        let identities = self.0.get(source).into_iter().flatten();
        identities.filter(|identity| attestation.is_undecided(&identity.entry.selectors))
    }
}
