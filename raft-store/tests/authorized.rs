//! Which entries an agent is authorized for: compares the indexed search with a direct
//! implementation of the rule.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_raft_store::Directory;
use chancery_raft_store::directory::EntryOwners;
use chancery_raft_store::model::{Agent, Entry};
use chancery_raft_store::view::Table;
use proptest::prelude::*;
use prost::Message;

use crate::support::{entry, selector};

const SERVER: &str = "/spire/server";
const AGENT: &str = "/spire/agent/a";

fn directory(entries: &[Entry], agent: Option<&[String]>) -> Directory {
    let mut directory = Directory::default();
    for (sequence, entry) in (1..).zip(entries) {
        let row = Table::Entries.key(entry.id.as_bytes());
        let entry = Entry {
            sequence,
            ..entry.clone()
        };
        directory
            .absorb_row(&row, Some(&entry.encode_to_vec()))
            .unwrap();
    }
    if let Some(selectors) = agent {
        take(&mut directory, Step::Agent(Some(selectors.to_vec())));
    }
    directory
}

fn agent_with(selectors: &[String]) -> Agent {
    Agent {
        path: AGENT.into(),
        sequence: 1,
        serial: "1".into(),
        selectors: selectors.iter().map(|s| selector(s)).collect(),
        ..Agent::default()
    }
}

/// The rule without an index. The search starts at the agent's own path and the SPIFFE IDs of all
/// matching aliases; entries below these paths, directly or indirectly, are included.
fn by_the_rule(entries: &[Entry], selectors: &[String]) -> BTreeSet<String> {
    let held: BTreeSet<_> = selectors.iter().map(|s| selector(s)).collect();
    let aliases = entries.iter().filter(|e| e.parent_path == SERVER);
    let applying =
        aliases.filter(|e| !e.selectors.is_empty() && e.selectors.iter().all(|s| held.contains(s)));
    let mut parents: BTreeSet<&str> = applying.map(|e| e.spiffe_path.as_str()).collect();
    parents.insert(AGENT);
    let mut found = BTreeSet::new();
    loop {
        let size = found.len();
        for entry in entries.iter().filter(|e| e.parent_path != SERVER) {
            if parents.contains(entry.parent_path.as_str()) {
                found.insert(entry.id.to_string());
                parents.insert(&entry.spiffe_path);
            }
        }
        if found.len() == size {
            return found;
        }
    }
}

fn path() -> impl Strategy<Value = &'static str> {
    prop::sample::select(
        &[
            AGENT,
            "/spire/agent/b",
            SERVER,
            "/g",
            "/h",
            "/u",
            "/v",
            "/w",
        ][..],
    )
}

fn some_selectors(most: usize) -> impl Strategy<Value = Vec<String>> {
    prop::collection::btree_set("[abcd]", 0..=most).prop_map(|set| set.into_iter().collect())
}

fn graph() -> impl Strategy<Value = Vec<Entry>> {
    let parent = prop_oneof![2 => path(), 1 => Just(SERVER)];
    let one = (parent, path(), some_selectors(3));
    prop::collection::vec(one, 0..14).prop_map(|list| {
        let numbered = (1..).zip(list);
        numbered
            .map(|(sequence, (parent, name, selectors))| {
                let selectors: Vec<&str> = selectors.iter().map(String::as_str).collect();
                Entry {
                    sequence,
                    ..entry(&format!("e{sequence}"), parent, name, &selectors)
                }
            })
            .collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn authorized_entries_follow_the_rule(
        entries in graph(),
        agent in prop::option::of(some_selectors(4)),
        removed in prop::collection::btree_set(0usize..14, 0..4),
    ) {
        let mut directory = directory(&entries, agent.as_deref());
        let before: BTreeSet<String> = ids(&directory).into_iter().collect();
        // Removal must undo all changes of the indexes.
        let (mut left, mut gone) = (Vec::new(), Vec::new());
        for (place, entry) in entries.into_iter().enumerate() {
            if removed.contains(&place) {
                directory.absorb_row(&Table::Entries.key(entry.id.as_bytes()), None).unwrap();
                gone.push(Arc::new(entry));
            } else {
                left.push(entry);
            }
        }
        let expected = by_the_rule(&left, agent.as_deref().unwrap_or_default());
        let found: BTreeSet<String> = ids(&directory).into_iter().collect();
        prop_assert_eq!(&found, &expected);
        prop_assert!(ids(&directory).is_sorted());
        let mut shared = directory.authorization(AGENT);
        for entry in &left {
            let single = directory.authorization(AGENT).entry(&entry.id);
            prop_assert_eq!(&single, &shared.entry(&entry.id));
            prop_assert_eq!(single.is_some(), expected.contains(entry.id.as_str()), "{}", &entry.id);
        }
        prop_assert!(directory.authorization(AGENT).entry("none").is_none());
        // An agent that lost an entry must be found among the ancestors of a removed entry, even
        // after all of them were removed.
        let held: BTreeSet<_> = agent.iter().flatten().map(|s| selector(s)).collect();
        let is_above = gone.iter().any(|entry| {
            let above = directory.above(entry);
            let applies = |alias: &Arc<Entry>| alias.selectors.iter().all(|s| held.contains(s));
            above.paths.contains(AGENT) || above.aliases.iter().any(applies)
        });
        let owners = EntryOwners::of(&directory, gone.iter().cloned());
        let is_owner = owners.agents(&directory).len() == 1;
        prop_assert!(found == before || agent.is_none() || is_owner);
        prop_assert!(is_above || !is_owner);
        prop_assert!(found == before || is_above, "{:?} of {:?}", &found, &before);
    }
}

/// A change of the state.
#[derive(Clone, Debug)]
enum Step {
    /// Replaces one of the entries.
    Entry(usize, Box<Entry>),
    Removal(usize),
    Agent(Option<Vec<String>>),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let entry = graph().prop_filter_map("an entry", |entries| entries.into_iter().next());
    let step = prop_oneof![
        3 => (0usize..14, entry).prop_map(|(place, entry)| Step::Entry(place, Box::new(entry))),
        2 => (0usize..14).prop_map(Step::Removal),
        1 => prop::option::of(some_selectors(4)).prop_map(Step::Agent),
    ];
    prop::collection::vec(step, 1..6)
}

fn take(directory: &mut Directory, step: Step) {
    let row = |place: usize| Table::Entries.key(format!("e{}", place + 1).as_bytes());
    let (row, value) = match step {
        Step::Entry(place, entry) => {
            let (id, sequence) = (format!("e{}", place + 1), place as u64 + 1);
            let entry = Entry {
                id: id.into(),
                sequence,
                ..*entry
            };
            (row(place), Some(entry.encode_to_vec()))
        }
        Step::Removal(place) => (row(place), None),
        Step::Agent(selectors) => {
            let agent = selectors.map(|selectors| agent_with(&selectors).encode_to_vec());
            (Table::Agents.key(AGENT.as_bytes()), agent)
        }
    };
    directory.absorb_row(&row, value.as_deref()).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn still_holds_implies_the_same_answer(
        entries in graph(),
        agent in prop::option::of(some_selectors(4)),
        steps in steps(),
    ) {
        let mut directory = directory(&entries, agent.as_deref());
        let (answer, basis) = directory.authorized_entries_with_basis(AGENT);
        prop_assert!(directory.still_holds(&basis));
        for step in steps {
            take(&mut directory, step.clone());
            if directory.still_holds(&basis) {
                prop_assert_eq!(&directory.authorized_entries(AGENT), &answer, "after {:?}", step);
            }
        }
    }
}

#[test]
fn still_holds_unrelated_change_is_true() {
    let own = entry("own", AGENT, "/w", &["a"]);
    let mut state = directory(std::slice::from_ref(&own), Some(&["a".into()]));
    let (_, basis) = state.authorized_entries_with_basis(AGENT);
    // Different names may share a slot by chance, but not all of them do.
    let held = (2..30).filter(|sequence| {
        let other = format!("/spire/agent/{sequence}");
        let other = Entry {
            sequence: *sequence,
            ..entry(&other, &other, "/v", &["a"])
        };
        let row = Table::Entries.key(other.id.as_bytes());
        state
            .absorb_row(&row, Some(&other.encode_to_vec()))
            .unwrap();
        state.still_holds(&basis)
    });
    assert!(held.count() > 0);
    let same = directory(&[own], Some(&["a".into()]));
    assert!(!same.still_holds(&basis));
}

fn ids(directory: &Directory) -> Vec<String> {
    let found = directory.authorized_entries(AGENT);
    found.iter().map(|entry| entry.id.to_string()).collect()
}

fn authorized(entries: &[Entry], selectors: &[&str]) -> Vec<String> {
    let selectors: Vec<String> = selectors.iter().map(|s| (*s).into()).collect();
    let directory = directory(entries, Some(&selectors));
    let found = ids(&directory);
    for entry in entries {
        assert_eq!(
            directory.authorization(AGENT).entry(&entry.id).is_some(),
            found.contains(&entry.id.to_string())
        );
    }
    found
}

#[test]
fn authorized_entries_of_alias_exclude_the_alias() {
    let entries = [
        entry("alias", SERVER, "/group", &["a", "b"]),
        entry("child", "/group", "/w", &["x"]),
        entry("grandchild", "/w", "/v", &["x"]),
        entry("stranger", "/other", "/v", &["x"]),
    ];
    assert_eq!(
        authorized(&entries, &["a", "b", "c"]),
        ["child", "grandchild"]
    );
    assert_eq!(
        authorized(&entries, &["a"]),
        [""; 0],
        "every selector of the alias is needed"
    );
}

#[test]
fn authorized_entries_shared_path_is_found_by_alias_and_entry() {
    let entries = [
        entry("alias", SERVER, "/group", &["a"]),
        entry("member", AGENT, "/group", &["x"]),
        entry("child", "/group", "/w", &["x"]),
    ];
    assert_eq!(authorized(&entries, &["a"]), ["child", "member"]);
    assert_eq!(
        authorized(&entries, &["z"]),
        ["child", "member"],
        "the entry continues upward"
    );
    assert_eq!(authorized(&entries[..1], &["a"]), [""; 0]);
}

#[test]
fn authorized_entries_with_parent_cycle_terminates() {
    let entries = [
        entry("1", "/u", "/v", &["x"]),
        entry("2", "/v", "/u", &["x"]),
        entry("3", "/w", "/w", &["x"]),
    ];
    assert_eq!(authorized(&entries, &["a"]), [""; 0]);
    let entries = [entries.as_slice(), &[entry("4", AGENT, "/v", &["x"])]].concat();
    assert_eq!(authorized(&entries, &["a"]), ["1", "2", "4"]);
}

#[test]
fn authorized_entries_of_unknown_agent_are_its_children() {
    let entries = [
        entry("1", AGENT, "/w", &["x"]),
        entry("2", SERVER, "/g", &["a"]),
        entry("3", "/g", "/v", &["x"]),
    ];
    let directory = directory(&entries, None);
    assert_eq!(ids(&directory), ["1"]);
    assert!(directory.authorization(AGENT).entry("3").is_none());
}
