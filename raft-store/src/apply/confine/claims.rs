//! All entries with one SPIFFE ID have the same claims.
//!
//! SPIRE's agent caches a token by its SPIFFE ID and audience, so the workloads of one entry would receive the claims
//! of another. The rule also applies to administrators.

use super::{Confinement, Verdict};
use crate::command::{Actor, Breach, Rule};
use crate::model::Entry;
use crate::view::Txn;

/// How one command compares claims.
#[derive(Default)]
pub(super) struct Comparison {
    /// The command makes all its changes or none, and compares after the last one.
    is_deferred: bool,
    /// The pods of one ID may need several commands. So a registrar compares its own entries, as they are declared.
    is_by_registrar: bool,
}

impl Confinement {
    /// Notes who has proposed the command.
    pub(in crate::apply) fn proposed_by(&mut self, actor: Option<&Actor>) {
        self.claims.is_by_registrar = actor.is_some_and(|actor| actor.id == Actor::REGISTRAR);
    }

    /// Lets the command change the entries of an ID one after the other. Returns whether the caller must then call
    /// [`Self::compare_claims`] for each, because no outer command does.
    pub(in crate::apply) fn defer_claims(&mut self) -> bool {
        !self.claims.is_by_registrar && !std::mem::replace(&mut self.claims.is_deferred, true)
    }

    /// Checks an entry that is about to be stored. `before` is its old version.
    pub(in crate::apply) fn check_claims(
        &self,
        txn: &Txn<'_>,
        before: Option<&Entry>,
        entry: &Entry,
    ) -> Verdict {
        let is_same = |old: &Entry| {
            old.spiffe_path == entry.spiffe_path
                && old.svid_values.claims == entry.svid_values.claims
        };
        match self.claims.is_deferred || before.is_some_and(is_same) {
            true => Ok(()),
            false => self.compare_claims(txn, entry),
        }
    }

    /// Compares an entry with the others of its SPIFFE ID.
    pub(in crate::apply) fn compare_claims(&self, txn: &Txn<'_>, entry: &Entry) -> Verdict {
        let (path, claims) = (&entry.spiffe_path, &entry.svid_values.claims);
        if claims.is_empty() && !txn.has_claims(path)? {
            return Ok(());
        }
        let is_own = |other: &Entry| {
            other.id == entry.id
                || self.claims.is_by_registrar && registrar_of(other) == registrar_of(entry)
        };
        let named = txn.entries_named(path)?;
        let differing = named
            .iter()
            .filter(|other| other.svid_values.claims != *claims && !is_own(other));
        // Every node must name the same entry.
        match differing.map(|other| &other.id).min() {
            Some(id) => Err(Breach::new(Rule::DifferentClaims, "", path, id).into()),
            None => Ok(()),
        }
    }
}

/// The IDs of a registrar's entries differ only after the last dot.
fn registrar_of(entry: &Entry) -> Option<&str> {
    entry.id.rsplit_once('.').map(|(registrar, _)| registrar)
}
