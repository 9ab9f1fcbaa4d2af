//! Selects one of a workload's identities, and keeps it.
//!
//! A running program must not become another workload because an entry was added or has expired.

use std::sync::{Arc, OnceLock};

use anyhow::{anyhow, ensure};
use chancery_identity::id::SpiffeId;

use crate::cli::identities::not_among;

/// The identity of all files. Clones share what was found first.
#[derive(Clone)]
pub(super) struct Choice {
    spiffe_id: Option<String>,
    pub(super) hint: Option<String>,
    /// The SPIFFE ID and the hint that were found first.
    first: Arc<OnceLock<[String; 2]>>,
}

impl Choice {
    /// The arguments are the flags.
    pub(super) fn new(spiffe_id: Option<String>, hint: Option<String>) -> Self {
        Self {
            spiffe_id,
            hint,
            first: Arc::default(),
        }
    }

    /// The SPIFFE ID to request, if it is known yet.
    pub(super) fn spiffe_id(&self) -> Option<&str> {
        let first = self.first.get().map(|[id, _]| id.as_str());
        first.or(self.spiffe_id.as_deref())
    }

    /// The first SVID that matches the flags, and from then on only one with the same SPIFFE ID.
    /// `names` returns the SPIFFE ID and the hint of an SVID.
    pub(super) fn find<'a, T>(
        &self,
        svids: &'a [T],
        names: fn(&T) -> [&str; 2],
    ) -> anyhow::Result<&'a T> {
        let is = |wanted: Option<&str>, found: &str| wanted.is_none_or(|wanted| wanted == found);
        let matching = svids.iter().filter(|svid| {
            let [id, hint] = names(svid);
            is(self.spiffe_id(), id) && is(self.hint.as_deref(), hint)
        });
        // Several entries may have the SPIFFE ID, with other DNS names. Their hints tell them apart.
        let first_hint = self.first.get().map(|[_, hint]| hint.as_str());
        match (
            matching.min_by_key(|svid| !is(first_hint, names(svid)[1])),
            self.first.get(),
        ) {
            (Some(found), _) => self.keep(names(found)).map(|()| found),
            (None, Some([id, _])) => Err(withdrawn(id)),
            (None, None) => Err(anyhow::Error::msg(not_among(
                self.spiffe_id(),
                self.hint.as_deref(),
                svids.iter().map(names),
            ))),
        }
    }

    /// Remembers the first SPIFFE ID and its hint.
    ///
    /// # Errors
    /// Another SPIFFE ID came first.
    pub(super) fn keep(&self, names: [&str; 2]) -> anyhow::Result<()> {
        let [id, _] = self.first.get_or_init(|| names.map(str::to_owned));
        ensure!(id == names[0], withdrawn(id));
        Ok(())
    }
}

/// Checks the value of `-spiffeID`, because `exec` would wait for an invalid one for ever.
pub(super) fn parse_spiffe_id(text: &str) -> Result<String, String> {
    match SpiffeId::parse(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(format!(
            "{error}; write a whole SPIFFE ID, such as spiffe://example.org/web"
        )),
    }
}

fn withdrawn(id: &str) -> anyhow::Error {
    anyhow!(
        "this process no longer gets {id}; check its entry, or restart exec to use another identity"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find<'a>(choice: &Choice, svids: &[[&'a str; 2]]) -> Option<[&'a str; 2]> {
        choice.find(svids, |svid| *svid).ok().copied()
    }

    #[test]
    fn find_returns_only_the_requested_identity() {
        let found = |id: Option<&str>, hint: Option<&str>| {
            let choice = Choice::new(id.map(str::to_owned), hint.map(str::to_owned));
            find(&choice, &[["a", ""], ["b", "db"]]).map(|svid| svid[0])
        };
        assert_eq!(found(None, None), Some("a"));
        assert_eq!(found(Some("b"), None), Some("b"));
        assert_eq!(found(None, Some("db")), Some("b"));
        assert_eq!(found(Some("a"), Some("db")), None);
        assert_eq!(found(Some("c"), None), None);
    }

    #[test]
    fn find_after_a_change_of_entries_keeps_the_first_identity() {
        let choice = Choice::new(None, None);
        let clone = choice.clone();
        let (own, twin, other) = (["a", "db"], ["a", "web"], ["b", "db"]);
        assert_eq!(find(&choice, &[own, other]), Some(own));
        assert_eq!(find(&clone, &[other, twin, own]), Some(own));
        assert_eq!(find(&clone, &[other]), None);
        assert_eq!(find(&clone, &[other, twin]), Some(twin));
        assert_eq!(clone.spiffe_id(), Some("a"));
    }
}
