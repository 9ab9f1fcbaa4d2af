//! Finds entries by their selectors, without comparing all pairs.
//!
//! Each entry is a path in a tree, with the most common kind of selector first. A search leaves out the branches that
//! have another value of a kind of which a process has only one, such as `unix:uid`.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use chancery_explain::exclusive_key;

const ROOT: usize = 0;

/// Selectors that one process can have together, each as `type:value` and by its [`exclusive_key`].
pub(super) type Process<'a> = BTreeMap<&'a str, &'a str>;

/// `None` if no process can have all of them.
pub(super) fn process<'a>(selectors: impl IntoIterator<Item = &'a String>) -> Option<Process<'a>> {
    let mut process = Process::new();
    for selector in selectors {
        let other = process.insert(exclusive_key(selector), selector);
        if other.is_some_and(|other| other != selector) {
            return None;
        }
    }
    Some(process)
}

/// Entries, each known by its number in the order of identities. Of those with equal selectors it has only the first.
pub(super) struct SelectorTree<'a> {
    nodes: Vec<Node>,
    /// By a node and a selector.
    children: HashMap<(usize, &'a str), usize>,
    /// By a node and the key of a selector.
    branches: BTreeMap<(usize, &'a str), Branch>,
    steps: Cell<usize>,
}

#[derive(Default)]
struct Node {
    /// The entry whose selectors end here.
    entry: Option<usize>,
    /// No entry here or below has a higher number.
    last: usize,
}

/// The children of a node whose selectors exclude each other.
#[derive(Default)]
struct Branch {
    nodes: Vec<usize>,
    /// The highest [`Node::last`] among them.
    last: usize,
}

impl<'a> SelectorTree<'a> {
    /// `entries` has `None` for those that no process matches.
    pub(super) fn new(entries: &[Option<Process<'a>>]) -> Self {
        let mut counts = HashMap::<&str, usize>::new();
        for key in entries.iter().flatten().flat_map(Process::keys) {
            *counts.entry(key).or_default() += 1;
        }
        let mut tree = Self {
            nodes: vec![Node::default()],
            children: HashMap::new(),
            branches: BTreeMap::new(),
            steps: Cell::new(0),
        };
        for (number, selectors) in entries.iter().enumerate() {
            if let Some(selectors) = selectors {
                let mut path = Vec::from_iter(selectors.iter().map(|(key, one)| (*key, *one)));
                path.sort_by_key(|(key, _)| Reverse(counts[key]));
                tree.insert(number, &path);
            }
        }
        tree
    }

    /// The first entry that matches a process with exactly these selectors.
    pub(super) fn first_match(&self, process: &Process<'a>) -> Option<usize> {
        let (mut first, mut todo) = (None, vec![ROOT]);
        while let Some(node) = todo.pop() {
            self.step();
            first = first.into_iter().chain(self.nodes[node].entry).min();
            let child = |selector: &&'a str| self.children.get(&(node, *selector)).copied();
            todo.extend(process.values().filter_map(child));
        }
        first
    }

    /// The first result of `check` for the entries after `after` that can match a process with these selectors and more.
    pub(super) fn find_overlapping<T>(
        &self,
        selectors: &Process<'a>,
        after: usize,
        check: &impl Fn(usize) -> Option<T>,
    ) -> Option<T> {
        self.find_below(ROOT, selectors, after, check)
    }

    /// The work of all searches so far.
    pub(super) fn steps(&self) -> usize {
        self.steps.get()
    }

    fn insert(&mut self, number: usize, path: &[(&'a str, &'a str)]) {
        let mut node = ROOT;
        for &(key, selector) in path {
            self.nodes[node].last = number;
            let branch = self.branches.entry((node, key)).or_default();
            branch.last = number;
            let new = self.nodes.len();
            node = *self.children.entry((node, selector)).or_insert(new);
            if node == new {
                self.nodes.push(Node::default());
                branch.nodes.push(new);
            }
        }
        self.nodes[node].last = number;
        self.nodes[node].entry.get_or_insert(number);
    }

    fn find_below<T>(
        &self,
        node: usize,
        selectors: &Process<'a>,
        after: usize,
        check: &impl Fn(usize) -> Option<T>,
    ) -> Option<T> {
        self.step();
        let Node { entry, last } = self.nodes[node];
        if last <= after {
            return None;
        }
        let here = entry.filter(|entry| *entry > after).and_then(check);
        let below = |child: &usize| self.find_below(*child, selectors, after, check);
        here.or_else(|| {
            let mut branches = self.branches.range((node, "")..(node + 1, ""));
            branches.find_map(|((_, key), branch)| {
                self.step();
                match selectors.get(key) {
                    _ if branch.last <= after => None,
                    Some(own) => self.children.get(&(node, *own)).and_then(below),
                    None => branch.nodes.iter().find_map(below),
                }
            })
        })
    }

    fn step(&self) {
        self.steps.set(self.steps.get() + 1);
    }
}
