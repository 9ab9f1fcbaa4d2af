#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use prost::Message as _;

use super::*;
use crate::view::Table;

/// The entries of a department that shares `/shared` and `/other`, and one search that follows their changes.
struct Registry {
    department: Department,
    directory: Directory,
    search: ReachSearch,
}

impl Registry {
    fn new() -> Self {
        let mut department = Department {
            name: "pay".into(),
            prefix: "/pay".into(),
            ..Department::default()
        };
        department.limits.allowed_parents = vec!["/shared".into(), "/other".into()];
        let policy = department.limits.policy.get_or_insert_default();
        policy.required_selectors = vec!["/shared=unix:a".into(), "/other=unix:b".into()];
        Self {
            department,
            directory: Directory::default(),
            search: ReachSearch::default(),
        }
    }

    /// `None` deletes the entry.
    fn write(&mut self, number: usize, new: Option<&Entry>) {
        let old = self.directory.entry(&number.to_string()).cloned();
        let key = Table::Entries.key(number.to_string().as_bytes());
        let row = new.map(Entry::encode_to_vec);
        self.directory.absorb_row(&key, row.as_deref()).unwrap();
        for entry in old.as_deref().into_iter().chain(new) {
            self.search.note_change(&entry.spiffe_path);
        }
    }

    fn shared_above(&mut self, entry: &Entry) -> Option<BTreeSet<String>> {
        let Ok(shared) = self
            .search
            .shared_above(&self.directory, &self.department, entry);
        shared.ok().map(BTreeSet::from_iter)
    }
}

fn entry(number: usize, parent: &str, path: &str) -> Entry {
    Entry {
        id: number.to_string().into(),
        sequence: number as u64 + 1,
        parent_path: parent.into(),
        spiffe_path: path.into(),
        ..Entry::default()
    }
}

/// Orders of the numbers below `count`, which is even and not a multiple of 37.
fn orders(count: usize) -> [(&'static str, Vec<usize>); 6] {
    let half = count / 2;
    let order = |at: &dyn Fn(usize) -> usize| Vec::from_iter((0..count).map(at));
    let ends = |n: usize| [n / 2, count - 1 - n / 2][n % 2];
    [
        ("from the top", order(&|n| n)),
        ("from the bottom", order(&|n| count - 1 - n)),
        ("from both ends", order(&ends)),
        ("from the middle", order(&|n| ends(count - 1 - n))),
        ("every other first", order(&|n| n % half * 2 + n / half)),
        ("scattered", order(&|n| n * 37 % count)),
    ]
}

#[test]
fn shared_above_each_write_of_a_chain_in_any_order_takes_constant_work() {
    const COUNT: usize = 400;
    let link = |number: usize| {
        let parent = match number % COUNT {
            0 => "/shared".to_owned(),
            at => format!("/pay/{}", at - 1),
        };
        entry(number, &parent, &format!("/pay/{}", number % COUNT))
    };
    for (name, order) in orders(COUNT) {
        // Each phase has the first number of its entries, and whether it deletes them. The chain is created and
        // updated, replaced by entries with other IDs, and deleted.
        let phases = [
            (0, false),
            (0, false),
            (COUNT, false),
            (0, true),
            (COUNT, true),
        ];
        let mut registry = Registry::new();
        for (phase, (first, deletes)) in phases.into_iter().enumerate() {
            registry.search = ReachSearch::default();
            for number in order.iter().map(|at| first + at) {
                let entry = link(number);
                registry.shared_above(&entry).unwrap();
                registry.write(number, (!deletes).then_some(&entry));
            }
            let work = registry.search.work;
            let allowed = COUNT * (2 * WORK_OF_LOOKUP + 20);
            assert!(work <= allowed, "{name}, phase {phase}: {work}");
        }
    }
}

#[test]
fn shared_above_after_writes_of_a_large_id_reads_it_once() {
    let mut registry = Registry::new();
    let below = entry(0, "/pay/group", "/pay/web");
    for number in 1..=1_000 {
        let host = entry(number, "/shared", "/pay/group");
        registry.write(number, Some(&host));
        let other = entry(0, "/pay/other", "/pay/web");
        registry.shared_above(if number == 100 { &below } else { &other });
    }
    assert!(registry.search.work < 200, "{}", registry.search.work);
}

proptest! {
    #[test]
    fn shared_above_after_any_writes_equals_a_new_walk(
        steps in prop::collection::vec((0..8_usize, prop::option::weighted(0.8, (0..9_usize, 0..6_usize)), 0..7_usize), 0..60),
    ) {
        let path = |at: usize| match at {
            6 => "/shared".to_owned(),
            7 => "/other".to_owned(),
            8 => "/foreign".to_owned(),
            _ => format!("/pay/{at}"),
        };
        let mut registry = Registry::new();
        for (number, values, asked) in steps {
            let new = values.map(|(parent, own)| entry(number, &path(parent), &path(own)));
            registry.write(number, new.as_ref());
            let asked = entry(99, &path(asked), "/pay/new");
            let Registry { directory, department, .. } = &registry;
            let Ok(walked) = ReachSearch::default().shared_above_as_before(directory, department, &asked);
            prop_assert_eq!(registry.shared_above(&asked), walked.ok().map(BTreeSet::from_iter));
        }
    }
}
