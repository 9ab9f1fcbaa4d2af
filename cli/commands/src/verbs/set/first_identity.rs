//! Refuses a change by which an existing entry would displace the first identity of a process.
//!
//! A changed entry keeps its position. So if it begins to match a process, it comes before that process's newer entries.
//! Servers do not know which processes run, so any process counts that could have the selectors of both entries.

use std::collections::{BTreeMap, HashSet};

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::Session;
use chancery_api::chancery::set::v1::{Action, Kind, ListObjectsRequest};
use chancery_api::spire::api::types::{Entry, Selector};
use chancery_manifest::{Declared, Problem};

use super::list_objects;
use super::order::{entry_of, is_for_process, path};
use super::plan::{Names, SetPlan};
use super::selector_tree::{Process, SelectorTree, process};

/// Limit of one request.
const PARENTS_MAX: usize = 1_000;
/// No search is fast for all mixtures of selectors. These limits keep the work for one parent linear.
const STEPS_BASE: usize = 100_000;
const STEPS_PER_ENTRY: usize = 200;

/// An entry that exists after the plan is applied.
struct Identity<'m> {
    /// Its key in the order of identities, which ends with its ID.
    rank: (u64, usize, String),
    /// `None` if no process of its parent has it now.
    before: Option<Vec<String>>,
    after: Vec<String>,
    declared: Option<&'m Declared>,
}

/// What is wrong with a changed entry.
#[derive(Debug, PartialEq, Eq)]
enum Finding {
    /// It would come before the entry with this number, which is first now.
    Displaces(usize),
    /// The limit of work is reached.
    Unknown,
}

/// `names` are those of all declared objects.
pub(super) async fn check(
    session: &mut Session<'_, '_>,
    plans: &[SetPlan<'_>],
    names: &Names<'_>,
    problems: &mut Vec<Problem>,
) -> Result<(), CliError> {
    let mut by_parent = declared(plans);
    let changes = plans.iter().flat_map(|plan| &plan.changes);
    let deleted: HashSet<_> = changes
        .filter(|change| (change.action, change.kind) == (Action::Delete, Kind::Entry))
        .map(|change| change.name.as_str())
        .collect();
    let is_untouched = |entry: &Entry| {
        !deleted.contains(entry.id.as_str())
            && !names.contains_key(&(Kind::Entry, entry.id.clone()))
    };
    add_stored(session, &mut by_parent, is_untouched).await?;
    for identities in by_parent.values_mut() {
        identities.sort_unstable_by(|a, b| a.rank.cmp(&b.rank));
        for (number, finding) in find(identities) {
            let changed = &identities[number];
            let message = match finding {
                Finding::Displaces(other) => displaces(&changed.rank.2, &identities[other].rank.2),
                Finding::Unknown => "its parent has too many different entries to check whether a process would \
                    receive another identity first; change fewer entries at once, or pass -changeFirstIdentity"
                    .to_owned(),
            };
            problems.extend(changed.declared.map(|one| one.problem("", message)));
        }
    }
    Ok(())
}

/// The declared entries by their parent, for the parents with an entry that will reach other processes.
fn declared<'m>(plans: &[SetPlan<'m>]) -> BTreeMap<String, Vec<Identity<'m>>> {
    let all = || plans.iter().flat_map(|plan| &plan.placed);
    let mut by_parent: BTreeMap<_, _> = all()
        .filter(|placed| placed.is_redirected())
        .map(|placed| (parent(placed.entry).to_owned(), Vec::new()))
        .collect();
    for placed in all() {
        if let Some(identities) = by_parent.get_mut(parent(placed.entry)) {
            let (position, number, id) = placed.rank();
            identities.push(Identity {
                rank: (position, number, id.to_owned()),
                before: placed.current_selectors().map(texts),
                after: texts(&placed.entry.selectors),
                declared: Some(placed.declared),
            });
        }
    }
    by_parent
}

/// Adds the entries that the cluster has below these parents, and that the plan does not touch.
async fn add_stored(
    session: &mut Session<'_, '_>,
    by_parent: &mut BTreeMap<String, Vec<Identity<'_>>>,
    is_untouched: impl Fn(&Entry) -> bool,
) -> Result<(), CliError> {
    let now = session.host().now_unix_s;
    let parents = Vec::from_iter(by_parent.keys().cloned());
    for some in parents.chunks(PARENTS_MAX) {
        let first = ListObjectsRequest {
            kind: Kind::Entry.into(),
            parent_paths: some.to_vec(),
            ..ListObjectsRequest::default()
        };
        let pages = list_objects(session, first, |_, page| {
            for (object, position) in page.objects.iter().zip(page.positions) {
                if let Some(entry) = entry_of(object)
                    && is_for_process(entry, now)
                    && is_untouched(entry)
                    && let Some(identities) = by_parent.get_mut(parent(entry))
                {
                    identities.push(Identity {
                        rank: (position, 0, entry.id.clone()),
                        before: Some(texts(&entry.selectors)),
                        after: texts(&entry.selectors),
                        declared: None,
                    });
                }
            }
            Ok(())
        });
        pages.await?;
    }
    Ok(())
}

/// `identities` are those of one parent, in their order. Each finding has the number of its entry.
fn find(identities: &[Identity<'_>]) -> Vec<(usize, Finding)> {
    let received = Vec::from_iter(identities.iter().map(|one| process(&one.after)));
    // The selectors of the processes that have the identity now, and will keep it.
    let kept: Vec<Option<Process<'_>>> = identities
        .iter()
        .map(|one| process(one.before.as_ref()?.iter().chain(&one.after)))
        .collect();
    let received_tree = SelectorTree::new(&received);
    let kept_tree = SelectorTree::new(&kept);
    let steps_max = STEPS_BASE + STEPS_PER_ENTRY * identities.len();
    let mut findings = Vec::new();
    for (number, changed) in identities.iter().enumerate() {
        let Some(own) = received[number].as_ref() else {
            continue;
        };
        // If that fails for some selectors, it also fails for a process with more.
        let is_newly_first = |process: &Process<'_>| {
            received_tree.first_match(process) == Some(number)
                && kept_tree.first_match(process) != Some(number)
        };
        if changed.before.as_ref() == Some(&changed.after) || !is_newly_first(own) {
            continue;
        }
        if received_tree.steps() + kept_tree.steps() > steps_max {
            findings.push((number, Finding::Unknown));
            break;
        }
        let displaced = kept_tree.find_overlapping(own, number, &|other: usize| {
            let mut both = own.clone();
            both.extend(kept[other].as_ref()?);
            kept_tree
                .first_match(&both)
                .filter(|_| is_newly_first(&both))
        });
        findings.extend(displaced.map(|other| (number, Finding::Displaces(other))));
    }
    findings
}

fn displaces(id: &str, displaced_id: &str) -> String {
    format!(
        "after this change, a process that receives entry {displaced_id} first would receive this identity first, if it \
         matches both. If that is right, or if no process does, pass -changeFirstIdentity. To keep {displaced_id} first, \
         move {id} to the end of its file, run `chancery entry delete -entryID {id}`, and apply again at once"
    )
}

fn parent(entry: &Entry) -> &str {
    path(entry.parent_id.as_ref())
}

fn texts(selectors: &[Selector]) -> Vec<String> {
    let text = |one: &Selector| format!("{}:{}", one.r#type, one.value);
    selectors.iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SELECTORS: [&str; 6] = [
        "unix:uid:1",
        "unix:uid:2",
        "unix:gid:1",
        "unix:gid:2",
        "unix:supplementary_gid:1",
        "unix:supplementary_gid:2",
    ];

    fn identity(before: Option<Vec<String>>, after: Vec<String>) -> Identity<'static> {
        Identity {
            rank: (0, 0, String::new()),
            before,
            after,
            declared: None,
        }
    }

    fn some_selectors() -> impl Strategy<Value = Vec<String>> {
        prop::sample::subsequence(SELECTORS.map(String::from).to_vec(), 1..=2)
    }

    /// Tries every process.
    fn displacing(identities: &[Identity<'_>]) -> Vec<usize> {
        let mut found = std::collections::BTreeSet::new();
        for bits in (0..64_u32).filter(|bits| bits & 3 != 3 && bits & 12 != 12) {
            let has = |selector: &String| {
                let at = SELECTORS.iter().position(|known| known == selector);
                bits & (1 << at.unwrap()) != 0
            };
            let gets = |one: &Identity<'_>| one.after.iter().all(has);
            let keeps = |one: &Identity<'_>| {
                gets(one) && one.before.as_ref().is_some_and(|all| all.iter().all(has))
            };
            let first = identities.iter().position(gets);
            if identities.iter().any(keeps) {
                found.extend(first.filter(|first| !keeps(&identities[*first])));
            }
        }
        found.into_iter().collect()
    }

    proptest! {
        #[test]
        fn find_any_change_agrees_with_trying_every_process(
            entries in prop::collection::vec((any::<bool>(), prop::option::of(some_selectors()), some_selectors()), 1..7),
        ) {
            let identities = Vec::from_iter(entries.into_iter().map(|(is_changed, before, after)| {
                identity(if is_changed { before } else { Some(after.clone()) }, after)
            }));
            let found = Vec::from_iter(find(&identities).into_iter().map(|(number, _)| number));
            prop_assert_eq!(found, displacing(&identities));
        }
    }

    /// Every second entry moves here from another parent.
    fn large_set(selectors: impl Fn(usize) -> Vec<String>) -> Vec<Identity<'static>> {
        let entry = |n: usize| identity((n % 2 == 1).then(|| selectors(n)), selectors(n));
        (0..4_000).map(entry).collect()
    }

    #[test]
    fn find_entries_for_different_processes_stay_within_the_limit() {
        let users = large_set(|n| vec![format!("unix:uid:{n}"), "unix:gid:1".to_owned()]);
        assert_eq!(find(&users), []);
        let pods = large_set(|n| {
            let own = match n / 100 % 2 {
                0 => format!("k8s:sa:{}", n % 100),
                _ => format!("k8s:pod-label:team-{}:{}", n / 100, n % 100),
            };
            vec![own, format!("k8s:ns:{}", n / 100)]
        });
        assert_eq!(find(&pods), []);
    }

    #[test]
    fn find_too_much_work_is_a_finding() {
        let of = |key: &str, n: usize| vec![format!("unix:{key}:{n}")];
        let groups = (0..2_000).map(|n| of("supplementary_gid", n));
        let mut identities = Vec::from_iter(groups.map(|all| identity(Some(all.clone()), all)));
        identities.extend(large_set(|n| of("uid", n)));
        assert!(matches!(find(&identities)[..], [(_, Finding::Unknown)]));
    }
}
