//! An editor's commands with many entries that are each other's parents.

use std::cell::Cell;
use std::sync::Arc;

use chancery_raft_store::Directory;
use chancery_raft_store::command::{
    EntryFields, EntryUpdate, OLDEST_LEVEL, Rule, UpdateDepartment, UpdateEntries,
};
use chancery_raft_store::store::Row;
use chancery_raft_store::view::View;
use proptest::prelude::*;

use super::reach::{OWN, by_editor, create};
use super::standing::directory;
use super::*;
use crate::support::entry;

/// Shared hosts. The first requires the selector `a`, and the second `b`.
const SHARED: [&str; 2] = ["/spire/agent/shared/1", "/spire/agent/shared/2"];

/// The department has a protected ID, so each write also searches the entries below its own.
fn world() -> World {
    let mut world = reach::world();
    let ads = directory(&world).departments().get("ads").cloned().unwrap();
    let mut limits = ads.limits.clone();
    limits.max_entries = 10_000;
    limits.allowed_parents = SHARED.map(String::from).into();
    let policy = limits.policy.get_or_insert_default();
    policy.required_selectors = vec![
        format!("{}=unix:a", SHARED[0]),
        format!("{}=unix:b", SHARED[1]),
    ];
    world.ok(Command::UpdateDepartment(UpdateDepartment {
        name: "ads".into(),
        revision: ads.revision,
        limits,
    }));
    world.create(vec![entry("backup", "/ads/protected", "/ops", &["a"])]);
    world
}

fn update(entries: &[Entry]) -> Command {
    let update = |entry: &Entry| EntryUpdate {
        id: entry.id.to_string(),
        values: Some(entry.clone()),
        fields: Some(EntryFields::ALL),
    };
    Command::UpdateEntries(UpdateEntries {
        updates: entries.iter().map(update).collect(),
    })
}

fn delete(entries: &[Entry]) -> Command {
    let ids = entries.iter().map(|entry| entry.id.to_string()).collect();
    Command::DeleteEntries(DeleteEntries { ids })
}

fn rules(outcome: Outcome) -> Vec<Option<Rule>> {
    let rule = |result: EntryResult| {
        assert!(matches!(result.refusal(), Refusal::None | Refusal::Breach));
        result.breach.map(|breach| breach.rule())
    };
    Vec::from_iter(outcome.accepted().unwrap().entries.into_iter().map(rule))
}

/// Counts lookups, and the rows and entries that they return.
struct Counting<'a> {
    rows: Map<'a>,
    directory: Directory,
    reads: Cell<usize>,
}

impl View for Counting<'_> {
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.reads.update(|reads| reads + 1);
        self.rows.row(key)
    }

    fn rows(&self, prefix: &[u8], limit: usize) -> Result<Vec<Row>, StoreError> {
        let rows = self.rows.rows(prefix, limit)?;
        self.reads.update(|reads| reads + 1 + rows.len());
        Ok(rows)
    }

    fn entries_named(&self, path: &str) -> Option<Vec<Arc<Entry>>> {
        let entries = Vec::from_iter(self.directory.entries_named(path).cloned());
        self.reads.update(|reads| reads + 1 + entries.len());
        Some(entries)
    }
}

#[test]
fn write_a_chain_in_any_order_succeeds_and_reads_a_linear_number_of_rows() {
    const COUNT: usize = 300;
    let link = |at: usize| {
        let parent = match at {
            0 => SHARED[0].to_owned(),
            _ => format!("/ads/{}", at - 1),
        };
        entry(&format!("ads.{at}"), &parent, &format!("/ads/{at}"), &["a"])
    };
    let orders: [fn(usize) -> usize; 4] = [
        |n| n,
        |n| COUNT - 1 - n,
        |n| [n / 2, COUNT - 1 - n / 2][n % 2],
        |n| n * 37 % COUNT,
    ];
    for (number, order) in orders.into_iter().enumerate() {
        let mut world = world();
        let chain = Vec::from_iter((0..COUNT).map(order).map(link));
        for (name, command) in [
            ("create", create(&chain)),
            ("update", update(&chain)),
            ("delete", delete(&chain)),
        ] {
            let view = Counting {
                rows: Map(&world.rows),
                directory: directory(&world),
                reads: Cell::new(0),
            };
            let proposal = by_editor(&world, command);
            let applied = apply(&view, &Writes::new(), world.index + 1, &proposal).unwrap();
            let reads = view.reads.get();
            assert!(reads <= 30 * COUNT, "{name} in order {number}: {reads}");
            let refused = rules(applied.outcome).into_iter().flatten().next();
            assert_eq!(refused, None, "{name} in order {number}");
            write_to(&mut world.rows, applied.writes);
            world.index += 1;
        }
    }
}

#[test]
fn update_entries_id_that_changed_while_away_from_a_shared_host_is_checked_again() {
    let mut world = world();
    let top = |parent| entry("ads.top", parent, "/ads/top", &["a"]);
    let low = |selector| entry("ads.low", "/ads/top", "/ads/low", &[selector]);
    world.create(vec![top(SHARED[0]), low("a")]);
    let command = update(&[top(SHARED[0]), top(OWN), low("x"), top(SHARED[0])]);
    let outcome = world.propose(&by_editor(&world, command));
    assert_eq!(rules(outcome), [None, None, None, Some(Rule::Selector)]);
}

/// The entry with this number, with any of a few parents, paths and selectors.
fn any_entry(number: usize) -> impl Strategy<Value = Entry> {
    let inner = ["/ads/0", "/ads/1", "/ads/2", "/ads/3", "/ads/4"];
    let parents = [&inner[..], &inner, &SHARED, &[OWN, AGENT]].concat();
    let paths = [&inner[..], &inner, &inner, &["/ads/protected"]].concat();
    let selectors: Vec<&[&str]> = vec![&["a", "b"], &["a", "b"], &["a"], &["b"], &["x"]];
    let values = (
        prop::sample::select(parents),
        prop::sample::select(paths),
        prop::sample::select(selectors),
    );
    values.prop_map(move |(parent, path, selectors)| {
        entry(&format!("ads.{number}"), parent, path, selectors)
    })
}

proptest! {
    /// Before the upgrade, and with one item in each command, `apply` keeps no results of its searches.
    #[test]
    fn update_entries_in_one_command_decides_as_one_command_for_each(
        updates in prop::collection::vec((0..6_usize).prop_flat_map(any_entry), 1..40),
        by_administrator in any_entry(9),
    ) {
        let [mut together, mut apart] = [world(), world()];
        for world in [&mut together, &mut apart] {
            let unused = |n| entry(&format!("ads.{n}"), OWN, &format!("/ads/unused/{n}"), &["a"]);
            world.create((0..6).map(unused).chain([by_administrator.clone()]).collect());
        }
        apart.change_cluster(|cluster| cluster.feature_level = OLDEST_LEVEL);
        let mut expected = Vec::new();
        for one in updates.chunks(1) {
            expected.extend(rules(apart.propose(&by_editor(&apart, update(one)))));
        }
        let outcome = together.propose(&by_editor(&together, update(&updates)));
        prop_assert_eq!(rules(outcome), expected);
    }
}
