//! Which entry a token gets. Errors say nothing about entries that its selectors do not match.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_issuance::signing::Job;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Entry, Selector};
use chancery_raft_store::standing::IdRights;
use chancery_sign_in::outsiders::{self, EVENT_CLAIM, must_be_named};
use tonic::Status;

use crate::Platform;

/// Explains which entries a token matches whose ref may be a fork's.
pub(crate) const REF_RULE: &str = "the ref is not protected and may be a fork's, so an entry that names a ref matches only with token:ref_protected:false";

/// The rules for the entries of one platform.
#[derive(Clone)]
pub struct EntryRules {
    pub(crate) platform: Arc<Platform>,
    /// The SPIFFE IDs in `admin_ids`.
    pub(crate) admin_ids: Arc<BTreeSet<String>>,
}

/// How a request chooses among the entries that match.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) spiffe_id: Option<String>,
    pub(crate) hint: Option<String>,
}

impl EntryRules {
    /// Why no token gets this entry, whatever its claims are.
    pub fn obstacle(&self, directory: &Directory, entry: &Entry) -> Option<String> {
        self.prohibition(directory, entry).or_else(|| {
            entry
                .selectors
                .iter()
                .find_map(|selector| self.mistake(selector))
        })
    }

    /// Why a token with these selectors does not get this entry, apart from selectors that it lacks.
    pub fn obstacle_for(
        &self,
        directory: &Directory,
        entry: &Entry,
        selectors: &BTreeSet<Selector>,
    ) -> Option<String> {
        let forks_ref = || {
            let pairs = selectors.iter().filter_map(name_and_value);
            let claims = pairs.map(|(name, value)| (self.claim(name).to_owned(), value.into()));
            (outsiders::may_have_forks_ref(&claims.collect()) && self.relies_on_ref(entry))
                .then(|| REF_RULE.to_owned())
        };
        self.obstacle(directory, entry)
            .or_else(forks_ref)
            .or_else(|| {
                let event = selectors.iter().find_map(|one| self.event(one))?;
                // There is no token here, so the platform's settings must show whether it is GitHub.
                let mut claims = self
                    .platform
                    .claims
                    .keys()
                    .chain(self.platform.selectors.values());
                let is_github = claims.any(|claim| claim.contains("repository"));
                (must_be_named(event, is_github) && !self.names(entry, event))
                    .then(|| event_rule(event))
            })
    }

    /// The selector's value, if that is an event.
    fn event<'a>(&self, selector: &'a Selector) -> Option<&'a str> {
        let (name, value) = name_and_value(selector)?;
        [name, self.claim(name)]
            .contains(&EVENT_CLAIM)
            .then_some(value)
    }

    /// The claim behind the selector with this name.
    fn claim<'a>(&'a self, name: &'a str) -> &'a str {
        let claim = self.platform.selectors.get(name);
        claim.map_or(name, |claim| claim.trim_start_matches('/'))
    }

    /// The platform's `claims` can name the ref for all its entries.
    fn relies_on_ref(&self, entry: &Entry) -> bool {
        let of_entry = entry.selectors.iter().filter_map(name_and_value);
        let of_platform = self
            .platform
            .claims
            .keys()
            .map(|claim| claim.trim_start_matches('/'));
        outsiders::relies_on_ref(
            of_entry
                .map(|(name, _)| self.claim(name))
                .chain(of_platform),
        )
    }

    fn names(&self, entry: &Entry, event: &str) -> bool {
        entry.selectors.iter().any(|s| self.event(s) == Some(event))
    }

    fn mistake(&self, selector: &Selector) -> Option<String> {
        let known = &self.platform.selectors;
        match name_and_value(selector) {
            Some((name, value)) if value.contains('*') => Some(format!(
                "the * in token:{name} is not a wildcard; write the exact value, or token:ref_type:tag for every tag"
            )),
            Some((name, _)) if known.contains_key(name) => None,
            Some((EVENT_CLAIM, event)) if must_be_named(event, true) => None,
            _ => Some(format!(
                "the platform has no selector {}:{}; write token:NAME:VALUE with one of the names {}",
                selector.kind,
                selector.value,
                Vec::from_iter(known.keys().map(String::as_str)).join(", ")
            )),
        }
    }

    /// Why the entry is not issued even to a token that has all its selectors.
    fn prohibition(&self, directory: &Directory, entry: &Entry) -> Option<String> {
        let is_listed = self
            .admin_ids
            .contains(&directory.spiffe_id(&entry.spiffe_path));
        if IdRights::of(directory, &entry.spiffe_path)
            .with_admin_ids(is_listed)
            .is_denied_to_jobs()
        {
            return Some("its SPIFFE ID is that of an administrator or a downstream server".into());
        }
        if entry.store_svid {
            return Some("its SVID goes to an SVID store".into());
        }
        let identifying = &self.platform.identifying;
        let mut names = entry.selectors.iter().filter_map(name_and_value);
        (!names.any(|(name, _)| identifying.iter().any(|wanted| wanted == name))).then(|| {
            let names = identifying.join(" or token:");
            format!("it has no identifying selector; add token:{names}")
        })
    }

    /// The oldest entry that matches at the Unix second `now`.
    ///
    /// # Errors
    /// Entries for several SPIFFE IDs match. To choose one would let a department replace the
    /// identity of another department's job.
    pub(crate) fn find(
        &self,
        directory: &Directory,
        job: &Job,
        choice: &Choice,
        now: i64,
    ) -> Result<Option<Arc<Entry>>, Status> {
        let candidates: Box<dyn Iterator<Item = &Arc<Entry>>> = match &choice.spiffe_id {
            Some(id) => {
                let path = id.strip_prefix(&directory.spiffe_id(""));
                Box::new(directory.entries_named(path.unwrap_or_default()))
            }
            None => Box::new(directory.entries_of_parent_after(&job.platform_path, 0)),
        };
        let hint = choice.hint.as_deref();
        let mut chosen = candidates.filter(|entry| hint.is_none_or(|h| h == entry.hint.as_str()));
        let matches = |entry: &Entry| self.matches(directory, job, entry, now);
        let Some(first) = chosen.find(|entry| matches(entry)) else {
            return Ok(None);
        };
        match chosen.any(|other| other.spiffe_path != first.spiffe_path && matches(other)) {
            true => Err(Status::invalid_argument(
                "the token matches several SPIFFE IDs; choose one with `spiffe_id` or `hint` (-spiffeID, -hint)",
            )),
            false => Ok(Some(Arc::clone(first))),
        }
    }

    /// Whether the job may have this entry, as it is in `directory` now.
    pub(crate) fn still_matches(
        &self,
        directory: &Directory,
        job: &Job,
        entry: &Entry,
        now: i64,
    ) -> bool {
        let current = directory.entry(&entry.id);
        current.is_some_and(|current| **current == *entry)
            && self.matches(directory, job, entry, now)
    }

    fn matches(&self, directory: &Directory, job: &Job, entry: &Entry, now: i64) -> bool {
        let has = |selector| {
            name_and_value(selector).is_some_and(|(name, value)| {
                job.selectors
                    .get(name)
                    .is_some_and(|own| own.contains(value))
            })
        };
        let event = job.outsider_event.as_deref();
        entry.selectors.iter().all(has)
            && entry.parent_path.as_str() == job.platform_path
            && !entry.has_expired(now)
            && event.is_none_or(|event| self.names(entry, event))
            && !(job.may_have_forks_ref && self.relies_on_ref(entry))
            && self.prohibition(directory, entry).is_none()
    }
}

/// Explains which entries such an event matches.
pub(crate) fn event_rule(event: &str) -> String {
    format!(
        "people outside the repository can cause the event {event}, so it matches only entries with token:{EVENT_CLAIM}:{event}"
    )
}

/// The parts of `token:NAME:VALUE`.
fn name_and_value(selector: &Selector) -> Option<(&str, &str)> {
    (selector.kind == Job::SELECTOR_TYPE).then(|| selector.value.split_once(':'))?
}
