//! Keeps what each ID reaches, so that the entries of a chain together read it once.
//!
//! The IDs form a graph that may have cycles. A write drops results only if it can change them. So the order in which a
//! command creates or deletes the entries of a chain does not matter.

use std::collections::{BTreeMap, BTreeSet};

use super::{Hosts, Parents, ReachSearch, Reached, WORK_MAX};
use crate::model::Department;

/// After a write, an ID with at most so many entries is read again at once, to keep the results below it. A larger one
/// is read only when a search needs it.
const REREAD_MAX: usize = 32;

/// If an ID has a result, then so have all IDs above it, and [`ReachSearch::known`] has their parents.
#[derive(Default)]
pub(super) struct Results {
    by_path: BTreeMap<String, Reached>,
    /// By the path of an ID with a result, the IDs below it that have one. It may also have former ones.
    children: BTreeMap<String, BTreeSet<String>>,
    /// IDs with a result whose entries were written or deleted since they were read.
    changed: BTreeSet<String>,
}

impl ReachSearch {
    /// Must be called after an entry with this path was written or deleted.
    pub(crate) fn note_change(&mut self, path: &str) {
        if self.results.by_path.contains_key(path) {
            self.results.changed.insert(path.to_owned());
        } else {
            self.known.remove(path);
        }
    }

    /// What the entries below this ID of the department reach. `None` if that takes too much work.
    pub(super) fn result<H: Hosts>(
        &mut self,
        hosts: &H,
        department: &Department,
        path: &str,
    ) -> Result<Option<&Reached>, H::Error> {
        let changed = &mut self.results.changed;
        for path in Vec::from_iter(changed.extract_if(.., |path| department.contains(path))) {
            self.read_again(hosts, department, path)?;
        }
        let (mut new, mut todo) = (BTreeSet::new(), vec![path.to_owned()]);
        while let Some(path) = todo.pop() {
            if self.results.by_path.contains_key(&path) || new.contains(&path) {
                continue;
            }
            if self.work > WORK_MAX {
                return Ok(None);
            }
            let inner = &self.parents(hosts, department, &path)?.inner;
            let count = inner.len();
            todo.extend(inner.iter().cloned());
            self.work += 1 + count;
            new.insert(path);
        }
        self.results.add(department, &self.known, new);
        Ok(self.results.by_path.get(path))
    }

    fn read_again<H: Hosts>(
        &mut self,
        hosts: &H,
        department: &Department,
        path: String,
    ) -> Result<(), H::Error> {
        let old = self.known.remove(&path);
        if let Some(old) = old.filter(|old| old.count <= REREAD_MAX && self.work <= WORK_MAX) {
            self.parents(hosts, department, &path)?;
            let new = &self.known[&path];
            if self.results.still_hold(department, &path, &old, new) {
                self.results.link(&path, new);
                return Ok(());
            }
        }
        self.results.remove(path);
        Ok(())
    }
}

impl Results {
    /// Computes the results of `new` IDs. Each of their parents is new too, or has a result.
    fn add(
        &mut self,
        department: &Department,
        known: &BTreeMap<String, Parents>,
        new: BTreeSet<String>,
    ) {
        for path in &new {
            let parents = &known[path];
            let mut reached = parents.direct.clone();
            for above in parents.inner.iter().filter_map(|p| self.by_path.get(p)) {
                reached.add(department, above);
            }
            self.by_path.insert(path.clone(), reached);
            self.link(path, parents);
        }
        // An ID is visited again only when its result has grown, and a result has few items.
        let mut todo = Vec::from_iter(&new);
        while let Some(path) = todo.pop() {
            let above = self.by_path[path].clone();
            for child in self.children.get(path).into_iter().flatten() {
                let reached = self.by_path.get_mut(child);
                if reached.is_some_and(|reached| reached.add(department, &above)) {
                    todo.push(child);
                }
            }
        }
    }

    fn link(&mut self, path: &str, parents: &Parents) {
        for parent in &parents.inner {
            let children = self.children.entry(parent.clone()).or_default();
            children.insert(path.to_owned());
        }
    }

    /// Whether all results stay the same when the parents of this ID change: it gains only what it has already, and
    /// loses only what it also reaches directly. `false` may be wrong, `true` is not.
    fn still_hold(
        &self,
        department: &Department,
        path: &str,
        old: &Parents,
        new: &Parents,
    ) -> bool {
        let Some(result) = self.by_path.get(path) else {
            return false;
        };
        let is_within = |parent: &String, all: &Reached| {
            let reached = self.by_path.get(parent);
            reached.is_some_and(|reached| all.includes(department, reached))
        };
        let mut gained = new.inner.difference(&old.inner);
        let mut lost = old.inner.difference(&new.inner);
        result.includes(department, &new.direct)
            && new.direct.includes(department, &old.direct)
            && gained.all(|parent| is_within(parent, result))
            && lost.all(|parent| is_within(parent, &new.direct))
    }

    /// Removes the result of an ID, and those below it.
    fn remove(&mut self, path: String) {
        let mut todo = vec![path];
        while let Some(path) = todo.pop() {
            self.by_path.remove(&path);
            todo.extend(self.children.remove(&path).into_iter().flatten());
        }
    }
}
