//! Departments with what they use, the estate, and the health of downstream clusters, in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_identity::swarm::ancestors;

use crate::model::{ChildHealth, Department, Entry, Estate};
use crate::view::{Guarded, parent_key};

/// Everything about departments.
#[derive(Debug, Default)]
pub struct Departments {
    by_name: BTreeMap<String, Arc<Department>>,
    /// Without isolated departments.
    by_prefix: BTreeMap<String, Arc<Department>>,
    /// By prefix.
    entries: BTreeMap<String, Entries>,
    /// IDs of all entries with `admin` or `downstream`.
    pub(super) privileged: BTreeSet<String>,
    /// Number of those entries by their SPIFFE path.
    flagged: Counts,
    /// Number of agents by department.
    pub(super) agents: Counts,
    /// Number of unused join tokens by department.
    pub(super) join_tokens: Counts,
    pub(super) estate: Estate,
    /// Of the estate's record.
    pub(super) own: Option<Arc<Department>>,
    /// By row key.
    pub(super) health: BTreeMap<Vec<u8>, Arc<ChildHealth>>,
}

#[derive(Debug, Default)]
struct Entries {
    count: usize,
    /// Number of the [automatic](Entry::is_automatic) ones among them.
    automatic: usize,
    guarded: Guarded,
}

/// Numbers by a name, such as that of a department.
#[derive(Debug, Default)]
pub(super) struct Counts(BTreeMap<String, usize>);

impl Counts {
    pub(super) fn add(&mut self, department: &str) {
        if !department.is_empty() {
            *self.0.entry(department.to_owned()).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, department: &str) {
        if let Some(count) = self.0.get_mut(department) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(department);
            }
        }
    }

    pub(super) fn get(&self, department: &str) -> usize {
        self.0.get(department).copied().unwrap_or(0)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&str, usize)> {
        self.0.iter().map(|(name, count)| (name.as_str(), *count))
    }
}

impl Departments {
    /// Department by name.
    pub fn get(&self, name: &str) -> Option<&Arc<Department>> {
        self.by_name.get(name)
    }

    /// Every department, by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Department>> + Clone {
        self.by_name.values()
    }

    /// The department that a path belongs to.
    pub fn of_path(&self, path: &str) -> Option<&Arc<Department>> {
        if self.by_prefix.is_empty() {
            return None;
        }
        ancestors(path).find_map(|prefix| self.by_prefix.get(prefix))
    }

    /// The department whose cluster is the downstream server with this path.
    pub fn of_server(&self, path: &str) -> Option<&Arc<Department>> {
        match path.strip_prefix(Department::SERVERS) {
            Some(name) => self.get(name),
            None => self.of_path(path),
        }
    }

    /// The department that this whole cluster belongs to.
    pub fn own(&self) -> Option<&Arc<Department>> {
        self.own.as_ref()
    }

    /// The estate.
    pub fn estate(&self) -> &Estate {
        &self.estate
    }

    /// Number of entries below the prefix of a department; `None` if no department has that prefix.
    pub fn entry_count(&self, prefix: &str) -> Option<usize> {
        self.entries.get(prefix).map(|entries| entries.count)
    }

    /// The same without the [automatic](Entry::is_automatic) entries.
    pub fn written_entry_count(&self, prefix: &str) -> Option<usize> {
        let entries = self.entries.get(prefix)?;
        Some(entries.count - entries.automatic)
    }

    /// Number of agents of a department, banned ones included.
    pub fn agent_count(&self, name: &str) -> usize {
        self.agents.get(name)
    }

    /// Number of its unused join tokens.
    pub fn join_token_count(&self, name: &str) -> usize {
        self.join_tokens.get(name)
    }

    /// The last reports of all downstream clusters.
    pub fn health(&self) -> impl Iterator<Item = &Arc<ChildHealth>> {
        self.health.values()
    }

    /// The last report of one downstream cluster.
    pub fn health_of(&self, path: &str, cluster_id: &str) -> Option<&Arc<ChildHealth>> {
        self.health.get(&parent_key(path, Some(cluster_id)))
    }

    /// Whether an entry with this SPIFFE path has `admin` or `downstream`.
    pub(crate) fn has_flagged_entry(&self, path: &str) -> bool {
        self.flagged.get(path) > 0
    }

    pub(super) fn guarded(&self, prefix: &str) -> Option<&Guarded> {
        self.entries.get(prefix).map(|entries| &entries.guarded)
    }

    /// Sets or removes a department. A new prefix is compared with `entries`, which must have all whose
    /// SPIFFE ID or parent is within it.
    pub(super) fn set<'a>(
        &mut self,
        name: String,
        department: Option<Department>,
        entries: impl Iterator<Item = &'a Arc<Entry>>,
    ) {
        // Rows of one batch arrive by name: another department may have taken the prefix already.
        let mut known = None;
        if let Some(old) = self.by_name.remove(&name)
            && self.by_prefix.get(&old.prefix) == Some(&old)
        {
            self.by_prefix.remove(&old.prefix);
            known = self.entries.remove_entry(&old.prefix);
        }
        let Some(department) = department.map(Arc::new) else {
            return;
        };
        if !department.is_isolated() {
            let prefix = &department.prefix;
            let counted = match known {
                Some((old_prefix, counted)) if old_prefix == *prefix => counted,
                _ => entries.fold(Entries::default(), |mut counted, entry| {
                    counted.add(&department, entry);
                    counted
                }),
            };
            self.entries.insert(prefix.clone(), counted);
            self.by_prefix.insert(prefix.clone(), department.clone());
        }
        self.by_name.insert(name, department);
    }

    pub(super) fn add_entry(&mut self, entry: &Entry) {
        if entry.admin || entry.downstream {
            self.privileged.insert(entry.id.to_string());
            self.flagged.add(&entry.spiffe_path);
        }
        self.change(entry, |counted, department| counted.add(department, entry));
    }

    pub(super) fn remove_entry(&mut self, entry: &Entry) {
        if self.privileged.remove(entry.id.as_str()) {
            self.flagged.remove(&entry.spiffe_path);
        }
        self.change(entry, |counted, department| {
            if department.contains(&entry.spiffe_path) {
                counted.count -= 1;
                counted.automatic -= usize::from(entry.is_automatic());
            }
            counted.guarded.remove(entry.id.as_str());
        });
    }

    /// Calls `change` for the departments of the entry's SPIFFE ID and of its parent.
    fn change(&mut self, entry: &Entry, change: impl Fn(&mut Entries, &Department)) {
        if self.by_prefix.is_empty() {
            return;
        }
        let own = self.of_path(&entry.spiffe_path).cloned();
        let above = self.of_path(&entry.parent_path).cloned();
        let above = above.filter(|above| !above.contains(&entry.spiffe_path));
        for department in own.iter().chain(&above) {
            if let Some(counted) = self.entries.get_mut(&department.prefix) {
                change(counted, department);
            }
        }
    }
}

impl Entries {
    fn add(&mut self, department: &Department, entry: &Entry) {
        if department.contains(&entry.spiffe_path) {
            self.count += 1;
            self.automatic += usize::from(entry.is_automatic());
        }
        if let Some(guard) = department.guard(entry) {
            self.guarded.insert(entry.id.to_string(), guard);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Selector;

    #[test]
    fn written_entry_count_leaves_out_the_names_of_hosts() {
        let host = "/spire/agent/join_token/a";
        let written = Entry {
            parent_path: host.into(),
            spiffe_path: "/shop/web".into(),
            ..Entry::default()
        };
        let name = Entry {
            selectors: vec![Selector {
                kind: "spiffe_id".into(),
                value: format!("spiffe://example.org{host}"),
            }]
            .into(),
            ..written.clone()
        };
        let shop = Department {
            prefix: "/shop".into(),
            ..Department::default()
        };
        let mut departments = Departments::default();
        departments.set(
            "shop".into(),
            Some(shop),
            [&Arc::new(name.clone())].into_iter(),
        );
        let counts = |of: &Departments| (of.entry_count("/shop"), of.written_entry_count("/shop"));
        departments.add_entry(&written);
        assert_eq!(counts(&departments), (Some(2), Some(1)));
        departments.remove_entry(&name);
        assert_eq!(counts(&departments), (Some(1), Some(1)));
    }
}
