//! Which hosts an entry of a department reaches.
//!
//! An agent receives all entries below its IDs. So an entry whose parent is one of the department's IDs reaches every
//! host that has this ID, also a host on which only an administrator could register it. The search follows the
//! department's IDs upwards. Where it leaves the department, it must find a parent that editors may use directly.
//!
//! A name of hosts below the department's prefix, by a node alias or a join token, gives these hosts to the department.

mod previous_release;
mod results;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use self::results::Results;
use crate::Directory;
use crate::apply::token_of_agent;
use crate::command::{Breach, Rule};
use crate::directory::SERVER_PATH;
use crate::model::{Agent, Department, Entry, Selector};
use crate::view::Lookup;

/// Work that one search may do, for all entries together. Reading one entry counts as 1.
const WORK_MAX: usize = 500_000;
/// Looking up the entries of an ID.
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
    results: Results,
    work: usize,
}

/// The parents of all entries of one ID.
#[derive(Default)]
struct Parents {
    /// Those in the department.
    inner: BTreeSet<String>,
    /// What they reach without the IDs above them.
    direct: Reached,
    /// Number of the entries.
    count: usize,
}

/// The hosts that receive the entries below an ID, as far as the rules tell them apart.
#[derive(Clone, Default)]
struct Reached {
    /// Shared parents, one for each list of required selectors.
    shared: Vec<String>,
    /// The path of an ID that has a parent which the department may not use.
    foreign: Option<String>,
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

    /// Checks that an entry from before feature level 25 does not give a host's name to other hosts. Editors could
    /// write such entries then, also in their department's own cluster. A later one is an administrator's.
    pub fn check_host_name(&mut self, directory: &Directory, entry: &Entry) -> Result<(), Breach> {
        let path = entry.spiffe_path.as_str();
        if entry.position.is_some()
            || entry.names_hosts()
            || entry.parent_path.as_str() == path
            || directory.is_absent(Lookup::HostNames(path))
        {
            return Ok(());
        }
        let is_of_other_host = directory.entries_named(path).any(|name| {
            self.work += 1;
            name.names_hosts() && name.parent_path != entry.parent_path
        });
        let departments = directory.departments();
        match departments.of_path(path).or(departments.own()) {
            Some(department) if is_of_other_host => {
                Err(Breach::new(Rule::HostName, &department.name, path, ""))
            }
            _ => Ok(()),
        }
    }

    /// Whether a caller that holds the state's lock should release it, and then [resume](Self::resume).
    pub fn is_long(&self) -> bool {
        self.work > WORK_MAX / 10
    }

    /// Allows as much work as a new search. It keeps what it has read, and so misses later changes of those IDs.
    pub fn resume(&mut self) {
        self.work = 0;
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
        if !department.contains(parent) {
            return Ok(Ok(shared));
        }
        let Some(reached) = self.result(hosts, department, parent)? else {
            return Ok(Err(too_much_work(department, entry)));
        };
        if let Some(path) = &reached.foreign {
            return Ok(Err(foreign_host(department, entry, path)));
        }
        for parent in &reached.shared {
            add_shared(&mut shared, department, parent);
        }
        Ok(Ok(shared))
    }

    /// Reads them unless they are known.
    fn parents<H: Hosts>(
        &mut self,
        hosts: &H,
        department: &Department,
        path: &str,
    ) -> Result<&Parents, H::Error> {
        if !self.known.contains_key(path) {
            let parents = self.read(hosts, department, path)?;
            self.known.insert(path.to_owned(), parents);
        }
        Ok(&self.known[path])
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
        let mut parents = Parents {
            count: entries.len(),
            ..Parents::default()
        };
        for entry in entries {
            let parent = entry.parent_path.as_str();
            add_shared(&mut parents.direct.shared, department, parent);
            if department.contains(parent) {
                parents.inner.insert(parent.to_owned());
            } else if parent != SERVER_PATH {
                if is_foreign(hosts, department, &entry)? {
                    parents.direct.foreign = Some(path.to_owned());
                }
            } else if !department.policy().required_selectors.is_empty() {
                self.work += WORK_OF_ALIAS;
                for agent in hosts.matching(&entry.selectors)? {
                    add_shared(&mut parents.direct.shared, department, &agent);
                }
            }
        }
        Ok(parents)
    }
}

impl Reached {
    /// Returns whether it has grown.
    fn add(&mut self, department: &Department, other: &Self) -> bool {
        if self.includes(department, other) {
            return false;
        }
        for parent in &other.shared {
            add_shared(&mut self.shared, department, parent);
        }
        if self.foreign.is_none() {
            self.foreign.clone_from(&other.foreign);
        }
        true
    }

    fn includes(&self, department: &Department, other: &Self) -> bool {
        let lacks = |parent: &String| is_missing(&self.shared, department, parent);
        (self.foreign.is_some() || other.foreign.is_none()) && !other.shared.iter().any(lacks)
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

/// `path` has a parent that the department may not use. That is not named: the caller may not see it, and its ID may
/// contain a join token.
fn foreign_host(department: &Department, entry: &Entry, path: &str) -> Breach {
    Breach::new(Rule::Parent, &department.name, &entry.parent_path, path)
}

fn too_much_work(department: &Department, entry: &Entry) -> Breach {
    Breach::new(Rule::Privileged, &department.name, &entry.spiffe_path, "")
}

fn add_shared(shared: &mut Vec<String>, department: &Department, parent: &str) {
    if is_missing(shared, department, parent) {
        shared.push(parent.to_owned());
    }
}

/// Whether `parent` requires selectors or should, and no parent in the list requires the same.
fn is_missing(shared: &[String], department: &Department, parent: &str) -> bool {
    let required = department.required_below(parent);
    (!required.is_empty() || department.is_unconfined_on(parent))
        && !shared
            .iter()
            .any(|known| department.required_below(known) == required)
}
