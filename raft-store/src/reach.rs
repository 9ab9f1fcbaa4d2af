//! Which hosts an entry of a department reaches.
//!
//! An agent receives all entries below its IDs. So an entry whose parent is one of the department's IDs reaches every
//! host that has this ID, also a host on which only an administrator could register it. The search follows the
//! department's IDs upwards. Where it leaves the department, it must find a parent that editors may use directly.
//!
//! A name of hosts below the department's prefix, by a node alias or a join token, gives these hosts to the department.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use crate::Directory;
use crate::apply::token_of_agent;
use crate::command::{Breach, Rule};
use crate::directory::SERVER_PATH;
use crate::model::{Agent, Department, Entry, Selector};

/// Work that one search may do, for all entries together. Reading one entry counts as 1.
const WORK_MAX: usize = 500_000;
/// Looking up the entries of an ID, which in `apply` also reads the writes of the batch.
const WORK_OF_LOOKUP: usize = 25;
/// Finding the agents of a node alias, which can be many.
const WORK_OF_ALIAS: usize = 1_000;

/// What the search reads: the directory, or the state within a command.
pub(crate) trait Hosts {
    type Error;

    fn trust_domain(&self) -> Result<&str, Self::Error>;
    /// The entries with this SPIFFE path.
    fn named(&self, path: &str) -> Result<Vec<Arc<Entry>>, Self::Error>;
    /// The paths of the agents that have all these selectors.
    fn matching(&self, selectors: &[Selector]) -> Result<BTreeSet<String>, Self::Error>;
    /// The department of the agent with this path, also before it has attested; empty if it has none. `None` for an
    /// unknown join token.
    fn owner(&self, path: &str) -> Result<Option<String>, Self::Error>;
}

/// A search that remembers what it has read about each ID.
#[derive(Default)]
pub struct ReachSearch {
    /// By the path of an ID of a department.
    known: BTreeMap<String, Parents>,
    /// The results of successful searches, by the parent at which they began. They depend only on `known`.
    results: BTreeMap<String, Vec<String>>,
    work: usize,
}

/// The parents of all entries of one ID.
#[derive(Default)]
struct Parents {
    /// Those in the department.
    inner: BTreeSet<String>,
    /// One for each list of required selectors.
    shared: Vec<String>,
    /// The department may not use one of them.
    has_foreign: bool,
}

impl ReachSearch {
    /// Checks that an entry reaches only hosts that its department may use, with the selectors that they require.
    /// Whether the department may use the entry's own parent is not checked.
    pub fn check(&mut self, directory: &Directory, entry: &Entry) -> Result<(), Breach> {
        let Some(department) = directory.departments().of_path(&entry.spiffe_path) else {
            return Ok(());
        };
        let Ok(shared) = self.shared_above(directory, department, entry);
        shared?
            .iter()
            .try_for_each(|parent| department.check_selectors(parent, entry))
    }

    /// Checks that an entry reaches no shared host on which its department [is unconfined](Department::is_unconfined_on).
    pub fn check_confined(&mut self, directory: &Directory, entry: &Entry) -> Result<(), Breach> {
        let department = directory.departments().of_path(&entry.spiffe_path);
        let Some(department) = department.filter(|d| d.unconfined_parents().next().is_some())
        else {
            return Ok(());
        };
        let Ok(shared) = self.shared_above(directory, department, entry);
        // `check` reports why the search has ended early.
        check_confined(department, entry, &shared.unwrap_or_default())
    }

    /// Whether a caller that holds the state's lock should release it, and continue with a new search.
    pub fn is_long(&self) -> bool {
        self.work > WORK_MAX / 10
    }

    /// Must be called before an entry with this path is written or deleted.
    pub(crate) fn forget(&mut self, path: &str) {
        if self.known.remove(path).is_some() {
            self.forget_results();
        }
    }

    /// Makes the next search walk all the way up, and count that as work.
    pub(crate) fn forget_results(&mut self) {
        self.results.clear();
    }

    /// The shared parents above an entry, one for each list of required selectors.
    pub(crate) fn shared_above<H: Hosts>(
        &mut self,
        hosts: &H,
        department: &Department,
        entry: &Entry,
    ) -> Result<Result<Vec<String>, Breach>, H::Error> {
        let parent = entry.parent_path.as_str();
        let mut shared = Vec::new();
        add_shared(&mut shared, department, parent);
        let mut seen = BTreeSet::new();
        let mut todo = vec![parent.to_owned()];
        while let Some(path) = todo.pop() {
            if !department.contains(&path) || !seen.insert(path.clone()) {
                continue;
            }
            if self.work > WORK_MAX {
                return Ok(Err(Breach::new(
                    Rule::Privileged,
                    &department.name,
                    &entry.spiffe_path,
                    "",
                )));
            }
            if let Some(result) = self.results.get(&path) {
                self.work += 1;
                for parent in result {
                    add_shared(&mut shared, department, parent);
                }
                continue;
            }
            if !self.known.contains_key(&path) {
                let parents = self.read(hosts, department, &path)?;
                self.known.insert(path.clone(), parents);
            }
            let parents = &self.known[&path];
            if parents.has_foreign {
                // The host is not named: the caller may not see it, and its ID may contain a join token.
                return Ok(Err(Breach::new(
                    Rule::Parent,
                    &department.name,
                    parent,
                    path,
                )));
            }
            for parent in &parents.shared {
                add_shared(&mut shared, department, parent);
            }
            self.work += 1 + parents.inner.len();
            todo.extend(parents.inner.iter().cloned());
        }
        if department.contains(parent) {
            self.results.insert(parent.to_owned(), shared.clone());
        }
        Ok(Ok(shared))
    }

    fn read<H: Hosts>(
        &mut self,
        hosts: &H,
        department: &Department,
        path: &str,
    ) -> Result<Parents, H::Error> {
        let mut entries = hosts.named(path)?;
        // Every node must find the same breach, whichever commands it applies in one batch.
        entries.sort_unstable_by_key(|entry| entry.sequence);
        self.work += WORK_OF_LOOKUP + entries.len();
        let mut parents = Parents::default();
        for entry in entries {
            let parent = entry.parent_path.as_str();
            add_shared(&mut parents.shared, department, parent);
            if department.contains(parent) {
                parents.inner.insert(parent.to_owned());
            } else if parent != SERVER_PATH {
                parents.has_foreign |= is_foreign(hosts, department, &entry)?;
            } else if !department.policy().required_selectors.is_empty() {
                self.work += WORK_OF_ALIAS;
                for agent in hosts.matching(&entry.selectors)? {
                    add_shared(&mut parents.shared, department, &agent);
                }
            }
        }
        Ok(parents)
    }
}

impl Directory {
    /// [`ReachSearch::check`] for one entry.
    pub fn check_reach(&self, entry: &Entry) -> Result<(), Breach> {
        ReachSearch::default().check(self, entry)
    }

    /// Whether this entry brings the entries below its ID to a host that the department may not use.
    pub fn is_on_foreign_host(&self, department: &Department, entry: &Entry) -> bool {
        if department.contains(&entry.parent_path) {
            return self
                .check_reach(entry)
                .is_err_and(|breach| breach.rule() != Rule::Selector);
        }
        entry.parent_path != SERVER_PATH && is_foreign(self, department, entry) == Ok(true)
    }

    /// The paths of the agents that a node alias with these selectors matches.
    pub(crate) fn agents_with(&self, selectors: &[Selector]) -> BTreeSet<String> {
        self.agents_having(selectors)
            .into_iter()
            .map(|agent| agent.path.clone())
            .collect()
    }
}

impl Hosts for Directory {
    type Error = Infallible;

    fn trust_domain(&self) -> Result<&str, Infallible> {
        Ok(&self.cluster().trust_domain)
    }

    fn named(&self, path: &str) -> Result<Vec<Arc<Entry>>, Infallible> {
        Ok(self.entries_named(path).cloned().collect())
    }

    fn matching(&self, selectors: &[Selector]) -> Result<BTreeSet<String>, Infallible> {
        Ok(self.agents_with(selectors))
    }

    fn owner(&self, path: &str) -> Result<Option<String>, Infallible> {
        if let Some(agent) = self.agent(path) {
            return Ok(Some(self.owner_of(agent).to_owned()));
        }
        if let Some(sha256) = token_of_agent(path) {
            return Ok(self
                .join_token(&sha256)
                .map(|token| token.department.clone()));
        }
        let future = Agent {
            path: path.to_owned(),
            ..Agent::default()
        };
        Ok(Some(self.owner_of(&future).to_owned()))
    }
}

/// Whether the entry's parent, which is outside the department, stands for hosts that the department may not use.
fn is_foreign<H: Hosts>(
    hosts: &H,
    department: &Department,
    entry: &Entry,
) -> Result<bool, H::Error> {
    let parent = entry.parent_path.as_str();
    // A job receives only the entries that have its platform as their parent.
    if department.shares(parent) || parent.starts_with("/spire/platform/") {
        return Ok(false);
    }
    Ok(match hosts.owner(parent)?.as_deref() {
        // The agent was evicted, or its token has expired.
        None => false,
        // A host that got its name before the department was created.
        Some("") if parent.starts_with(Agent::JOIN_TOKEN_PATH) => {
            !entry.is_join_token_alias(hosts.trust_domain()?)
        }
        Some(owner) => owner != department.name,
    })
}

/// Checks an entry against the shared parents above it.
pub(crate) fn check_confined(
    department: &Department,
    entry: &Entry,
    shared: &[String],
) -> Result<(), Breach> {
    let breach = || Breach::new(Rule::Unconfined, &department.name, &entry.spiffe_path, "");
    match shared.iter().any(|path| department.is_unconfined_on(path)) {
        true => Err(breach()),
        false => Ok(()),
    }
}

/// Adds `parent` if it requires selectors or should, and no parent in the list requires the same.
fn add_shared(shared: &mut Vec<String>, department: &Department, parent: &str) {
    let required = department.required_below(parent);
    if (!required.is_empty() || department.is_unconfined_on(parent))
        && !shared
            .iter()
            .any(|known| department.required_below(known) == required)
    {
        shared.push(parent.to_owned());
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::view::Table;

    fn put(directory: &mut Directory, sequence: u64, parent: &str, path: &str) -> Entry {
        let entry = Entry {
            id: sequence.to_string().into(),
            sequence,
            parent_path: parent.into(),
            spiffe_path: path.into(),
            ..Entry::default()
        };
        let key = Table::Entries.key(entry.id.as_bytes());
        directory
            .absorb_row(&key, Some(&entry.encode_to_vec()))
            .unwrap();
        entry
    }

    #[test]
    fn shared_above_all_of_a_chain_reads_it_once_and_sees_a_change_at_its_top() {
        let mut department = Department {
            name: "pay".into(),
            prefix: "/pay".into(),
            ..Department::default()
        };
        department.limits.allowed_parents.push("/shared".into());
        let (mut directory, mut search) = (Directory::default(), ReachSearch::default());
        let mut last = put(&mut directory, 1, "/shared", "/pay/1");
        for number in 2..=1_000 {
            last = put(
                &mut directory,
                number,
                &last.spiffe_path,
                &format!("/pay/{number}"),
            );
            let Ok(shared) = search.shared_above(&directory, &department, &last);
            assert_eq!(shared.unwrap(), ["/shared"]);
            search.forget(&last.spiffe_path);
        }
        assert!(
            search.work <= 1_000 * (WORK_OF_LOOKUP + 4),
            "{}",
            search.work
        );

        search.forget("/pay/1");
        put(&mut directory, 1_001, "/foreign", "/pay/1");
        let Ok(shared) = search.shared_above(&directory, &department, &last);
        assert_eq!(shared.unwrap_err().rule(), Rule::Parent);
    }
}
