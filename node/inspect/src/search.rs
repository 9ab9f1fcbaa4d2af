//! Finds entries and agents by a text. There is no index: a search reads them in order until its page is
//! full.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use chancery_api::chancery::inspect::v1::Filter;
use chancery_base::host_name;
use chancery_cluster::state_handle::StateHandle;
use chancery_department::sight::Sight;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Agent, Entry, Selector};
use memchr::memmem::Finder;

use crate::host_names::{alias_of, stem_of_agent};

/// Results on a page.
pub const PAGE_SIZE: usize = 50;
/// Results that are counted. The console repeats its search every few seconds.
pub const COUNT_MAX: usize = 5_000;
/// Entries that are read while the state is locked: about a millisecond.
const CHUNK: usize = 8_192;
/// The same for agents, whose names are found among their entries.
const AGENTS_CHUNK: usize = 512;

/// What to search for. The case of letters does not matter.
pub struct Query {
    /// In lower case.
    text: String,
    finder: Finder<'static>,
    /// If the text is the beginning of a SPIFFE ID: that of its path, or `None` in another trust domain.
    path: Option<Option<String>>,
}

impl Query {
    /// `root` is `spiffe://` and the trust domain.
    pub fn new(text: &str, root: &str) -> Self {
        let text = text.trim().trim_end_matches('*').to_lowercase();
        let path = text
            .strip_prefix(root)
            .or(root.starts_with(&text).then_some(""))
            .map(str::to_owned);
        Self {
            finder: Finder::new(&text).into_owned(),
            path: text.starts_with("spiffe://").then_some(path),
            text,
        }
    }

    fn is_in(&self, value: &str) -> bool {
        self.finder.find(lower(value).as_bytes()).is_some()
    }

    fn finds_path(&self, path: &str) -> bool {
        match &self.path {
            Some(prefix) => prefix
                .as_ref()
                .is_some_and(|prefix| lower(path).starts_with(prefix)),
            None => self.is_in(path),
        }
    }

    fn finds_selector(&self, selector: &Selector) -> bool {
        let after_type = self.text.strip_prefix(&*lower(&selector.kind));
        let value =
            after_type.and_then(|rest| rest.strip_prefix(':').or(rest.is_empty().then_some("")));
        value.is_some_and(|value| lower(&selector.value).starts_with(value))
            || self.is_in(&selector.value)
    }

    fn finds_entry(&self, entry: &Entry) -> bool {
        let texts = [&*entry.parent_path, &*entry.hint].into_iter();
        self.finds_path(&entry.spiffe_path)
            || self.path.is_none()
                && (self.is_in(&entry.id)
                    || texts.chain(&entry.dns_names).any(|text| self.is_in(text))
                    || entry.selectors.iter().any(|s| self.finds_selector(s)))
    }

    pub(crate) fn finds_agent(&self, directory: &Directory, sight: &Sight, agent: &Agent) -> bool {
        if self.finds_path(&agent.path) || agent.selectors.iter().any(|s| self.finds_selector(s)) {
            return true;
        }
        let alias = alias_of(directory, sight, &agent.path);
        alias.is_some_and(|name| self.finds_path(name))
            || stem_of_agent(directory, sight, agent, alias)
                .is_some_and(|stem| self.is_in(&host_name::full(&stem, &agent.path)))
    }

    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.text.parse().ok()
    }
}

/// Copies only a text that has capitals, which few have.
fn lower(text: &str) -> Cow<'_, str> {
    let may_change = |byte: u8| byte.is_ascii_uppercase() || !byte.is_ascii();
    match text.bytes().any(may_change) {
        true => text.to_lowercase().into(),
        false => text.into(),
    }
}

/// The first `limit` entries after a sequence number that the query finds and that meet the filter.
pub async fn entries(
    state: &StateHandle,
    sight: &Sight,
    query: &Query,
    filter: &Filter,
    after: u64,
    limit: usize,
) -> Vec<Arc<Entry>> {
    let is_found = |directory: &Directory, entry: &Entry| {
        sight.has_path(&entry.spiffe_path)
            && meets(directory, entry, filter)
            && query.finds_entry(entry)
            // Otherwise searches would reveal an unused join token, one character after the other.
            && query.finds_entry(&sight.entry_in(directory, entry))
    };
    scan_entries(state, after, limit, is_found).await
}

fn meets(directory: &Directory, entry: &Entry, filter: &Filter) -> bool {
    let department = || directory.departments().of_path(&entry.spiffe_path);
    (entry.admin || !filter.admin)
        && (entry.downstream || !filter.downstream)
        && (!filter.workloads || is_for_workloads(entry))
        && (filter.department.is_empty()
            || department().is_some_and(|found| found.name == filter.department))
}

/// False for a node alias, and for what an invitation creates for a host or for a department's server.
fn is_for_workloads(entry: &Entry) -> bool {
    let is_alias = !entry.downstream && entry.names_hosts();
    // With any other selectors, a process could receive the identity.
    let is_server = entry.is_automatic()
        && matches!(entry.selectors.as_slice(), [only] if only.kind == "chancery" && only.value == "node");
    entry.admin || !(is_alias || is_server)
}

/// As [`scan_entries`], for agents.
pub(crate) async fn scan_agents(
    state: &StateHandle,
    mut after: u64,
    limit: usize,
    is_wanted: impl Fn(&Directory, &Agent) -> bool,
) -> Vec<Arc<Agent>> {
    let mut found = Vec::new();
    loop {
        let before = after;
        {
            let directory = state.local();
            for agent in directory.agents_after(before).take(AGENTS_CHUNK) {
                after = agent.sequence;
                if is_wanted(&directory, agent) {
                    found.push(Arc::clone(agent));
                }
                if found.len() == limit {
                    return found;
                }
            }
        }
        if after == before {
            return found;
        }
        tokio::task::yield_now().await;
    }
}

/// The first `limit` entries after a sequence number that are wanted. Writes and other calls continue
/// meanwhile.
pub async fn scan_entries(
    state: &StateHandle,
    mut after: u64,
    limit: usize,
    is_wanted: impl Fn(&Directory, &Entry) -> bool,
) -> Vec<Arc<Entry>> {
    let mut found = Vec::new();
    loop {
        let before = after;
        {
            let directory = state.local();
            for entry in directory.entries_after(before).take(CHUNK) {
                after = entry.sequence;
                if is_wanted(&directory, entry) {
                    found.push(Arc::clone(entry));
                }
                if found.len() == limit {
                    return found;
                }
            }
        }
        if after == before {
            return found;
        }
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_entry_by_each_field_and_by_the_beginning_of_its_id() {
        let entry = Entry {
            id: "e-17".into(),
            spiffe_path: "/shop/web".into(),
            parent_path: "/hosts/a".into(),
            selectors: vec![Selector {
                kind: "unix".into(),
                value: "uid:1000".into(),
            }]
            .into(),
            dns_names: vec!["www.example.org".into()].into(),
            hint: "Outside öl".into(),
            ..Entry::default()
        };
        let finds = |text| Query::new(text, "spiffe://example.org").finds_entry(&entry);
        let whole = [
            "",
            " web ",
            "e-17",
            "hosts/a",
            "unix",
            "unix:uid:10",
            "uid:1000",
            "www",
            "side",
            "SHOP/Web",
            "Unix:UID:10",
            "outside ÖL",
        ];
        let beginnings = [
            "spiffe://exam",
            "SPIFFE://Example.org/Shop",
            "spiffe://example.org/sh",
            "spiffe://example.org/shop/*",
        ];
        for text in whole.into_iter().chain(beginnings) {
            assert!(finds(text), "{text}");
        }
        for text in [
            "db",
            "unix:gid",
            "spiffe://other.org/shop",
            "spiffe://example.org/web",
        ] {
            assert!(!finds(text), "{text}");
        }
    }
}
