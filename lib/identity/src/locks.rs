//! The SPIFFE IDs whose credentials verifiers refuse: all of a locked ID, and the earlier ones of a rekeyed ID.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;

use aws_lc_rs::digest::{Context, Digest, SHA256};

/// The cutoff of a locked ID.
pub const LOCKED: i64 = i64::MAX;

/// By SPIFFE ID, a cutoff in Unix seconds. Credentials that were issued before it are refused.
#[derive(Clone, Default)]
pub struct RefusedIds {
    cutoffs: BTreeMap<String, i64>,
    digest: OnceLock<Digest>,
}

/// Why a credential is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// This ID is locked.
    #[error("{0} is locked")]
    Locked(String),
    /// This ID was rekeyed after the credential was issued.
    #[error("{0} was rekeyed after this credential was issued; get a new one")]
    Rekeyed(String),
}

impl RefusedIds {
    /// Checks a credential of exactly this ID that was issued at this Unix second.
    ///
    /// # Errors
    /// It is refused.
    pub fn check(&self, id: &str, issued_at: i64) -> Result<(), Refused> {
        match self.cutoffs.get(id) {
            Some(&LOCKED) => Err(Refused::Locked(id.to_owned())),
            Some(&cutoff) if issued_at < cutoff => Err(Refused::Rekeyed(id.to_owned())),
            _ => Ok(()),
        }
    }

    /// Whether all credentials of this ID are refused.
    #[must_use]
    pub fn is_locked(&self, id: &str) -> bool {
        self.cutoffs.get(id) == Some(&LOCKED)
    }

    /// Every ID with its cutoff.
    #[must_use]
    pub fn cutoffs(&self) -> &BTreeMap<String, i64> {
        &self.cutoffs
    }

    /// Sets the cutoff of an ID; `None` removes it.
    pub fn set(&mut self, id: String, cutoff: Option<i64>) {
        self.digest = OnceLock::new();
        match cutoff {
            Some(cutoff) => self.cutoffs.insert(id, cutoff),
            None => self.cutoffs.remove(&id),
        };
    }

    /// The arguments of [`Self::set`] that turn `before` into this list.
    pub fn changes_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (&'a str, Option<i64>)> {
        let set = self
            .cutoffs
            .iter()
            .filter(|(id, cutoff)| before.cutoffs.get(*id) != Some(cutoff))
            .map(|(id, cutoff)| (id.as_str(), Some(*cutoff)));
        let removed = before
            .cutoffs
            .keys()
            .filter(|id| !self.cutoffs.contains_key(*id))
            .map(|id| (id.as_str(), None));
        set.chain(removed)
    }

    /// SHA-256 of the list. It is calculated once.
    pub fn digest(&self) -> &[u8] {
        let calculate = || {
            let mut context = Context::new(&SHA256);
            for (id, cutoff) in &self.cutoffs {
                context.update(&(id.len() as u64).to_be_bytes());
                context.update(id.as_bytes());
                context.update(&cutoff.to_be_bytes());
            }
            context.finish()
        };
        self.digest.get_or_init(calculate).as_ref()
    }
}

impl From<BTreeMap<String, i64>> for RefusedIds {
    fn from(cutoffs: BTreeMap<String, i64>) -> Self {
        Self {
            cutoffs,
            digest: OnceLock::new(),
        }
    }
}

impl fmt::Debug for RefusedIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cutoffs.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn check_matches_only_the_same_id_before_its_cutoff() {
        let ids = RefusedIds::from(BTreeMap::from([("a".into(), LOCKED), ("b".into(), 10)]));
        assert_eq!(ids.check("a", i64::MAX), Err(Refused::Locked("a".into())));
        assert_eq!(ids.check("b", 9), Err(Refused::Rekeyed("b".into())));
        for (id, issued_at) in [("b", 10), ("a/child", 0), ("ab", 0)] {
            assert_eq!(ids.check(id, issued_at), Ok(()), "{id}");
        }
    }

    proptest! {
        #[test]
        fn changes_since_applied_give_the_same_list(before in btree_map("[a-e]", 0..3_i64, 0..5), after in btree_map("[a-e]", 0..3_i64, 0..5)) {
            let (before, after) = (RefusedIds::from(before), RefusedIds::from(after));
            prop_assert_eq!(before.digest() == after.digest(), before.cutoffs == after.cutoffs);
            let mut changed = before.clone();
            for (id, cutoff) in after.changes_since(&before) {
                changed.set(id.to_owned(), cutoff);
            }
            prop_assert_eq!(changed.digest(), after.digest());
        }
    }
}
