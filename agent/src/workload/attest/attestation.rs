//! What is known about a workload, and what is not known yet.

use std::sync::Arc;

use chancery_identity::selector::{Selector, SelectorSet};

use super::Caller;
use super::names::SOURCES;

/// The selectors of a workload. It may have further ones from the sources that are `missing`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attestation {
    pub(crate) selectors: SelectorSet,
    /// Attestors that have failed for now, and the kinds of names that were not looked up.
    pub(crate) missing: Vec<&'static str>,
    /// The process, while one of its attestors is missing.
    pub(super) process: Option<Arc<Caller>>,
}

impl From<SelectorSet> for Attestation {
    fn from(selectors: SelectorSet) -> Self {
        Self {
            selectors,
            ..Self::default()
        }
    }
}

impl Attestation {
    /// Whether the missing sources decide if the workload has all of these selectors.
    pub(crate) fn is_undecided(&self, wanted: &[Selector]) -> bool {
        let mut lacking = wanted.iter().filter(|s| !self.selectors.contains(s));
        lacking.clone().next().is_some() && lacking.all(|s| self.missing.contains(&source_of(s)))
    }

    /// Whether both workloads have the same selectors, now and when the missing ones are known.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.process.is_none()
            && other.process.is_none()
            && self.missing == other.missing
            && self.selectors == other.selectors
    }

    /// Adds the selectors of a source that was missing.
    pub(super) fn add(&mut self, source: &str, found: Vec<Selector>) {
        let mut all = std::mem::take(&mut self.selectors).into_vec();
        all.extend(found);
        self.selectors = all.into();
        self.missing.retain(|missing| *missing != source);
    }
}

/// The attestor of a selector, or its kind of name, such as `unix:user`.
pub(crate) fn source_of(selector: &Selector) -> &str {
    let field = selector.value().split_once(':').map(|(field, _)| field);
    let is_its_source =
        |source: &&str| source.split_once(':') == field.map(|field| (selector.kind(), field));
    let name = SOURCES.into_iter().find(is_its_source);
    name.unwrap_or(selector.kind())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::testing::selectors;

    #[test]
    fn is_undecided_only_if_all_lacking_selectors_are_of_missing_sources() {
        let attestation = Attestation {
            missing: vec!["docker", "unix:user"],
            ..selectors(&["unix:uid:1"]).into()
        };
        for (wanted, expected) in [
            (&["unix:uid:1"][..], false),
            (&["docker:label:a", "unix:uid:1"], true),
            (&["docker:label:a", "unix:uid:2"], false),
            (&["unix:user:pay"], true),
            (&["unix:group:pay"], false),
            (&["k8s:user:pay"], false),
        ] {
            let is_undecided = attestation.is_undecided(selectors(wanted).as_slice());
            assert_eq!(is_undecided, expected, "{wanted:?}");
        }
    }
}
