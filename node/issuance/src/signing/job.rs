//! A caller with the token of a platform.

use std::collections::{BTreeMap, BTreeSet};

/// A CI job or a function, as its token describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Job {
    /// Path of its platform's SPIFFE ID.
    pub platform_path: String,
    /// The `sub` claim.
    pub subject: String,
    /// The `jti` claim.
    pub token_id: Option<String>,
    /// The values of each selector, by its name. A claim that is a list has several.
    pub selectors: BTreeMap<String, BTreeSet<String>>,
    /// Its event, if people outside the repository can cause it. Only entries that name it match.
    pub outsider_event: Option<String>,
    /// Its branch or tag may be a fork's, so that name proves nothing.
    pub may_have_forks_ref: bool,
    /// Further claims for the audit log, such as the ID of its run.
    pub claims: BTreeMap<String, String>,
    /// The `iat` claim.
    pub token_issued_at: i64,
    /// Unix second by which its SVIDs expire.
    pub ends_at: i64,
}

impl Job {
    /// What the path of every platform begins with.
    pub const PLATFORMS: &str = "/spire/platform/";
    /// The type of its selectors.
    pub const SELECTOR_TYPE: &str = "token";

    /// Its selectors, as `token:NAME:VALUE`.
    pub fn selector_texts(&self) -> Vec<String> {
        self.selectors
            .iter()
            .flat_map(|(name, values)| values.iter().map(move |value| (name, value)))
            .map(|(name, value)| format!("{}:{name}:{value}", Self::SELECTOR_TYPE))
            .collect()
    }
}
