//! The conditions of swarms. They are about replicated state, so only the leader reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::swarms::{
    REGISTERED_WORKLOAD_REVOKED, REVOCATION_LIMIT_NEAR, REVOCATION_LIMIT_REACHED,
    SWARM_PREFIX_OVERLAP,
};
use chancery_raft_store::Directory;
use chancery_raft_store::directory::Revision;
use chancery_raft_store::model::{Entry, Revocation};
use chancery_raft_store::view::Table;
use chancery_telemetry::rfc3339;

const ENTRIES_INTERVAL: Duration = Duration::from_secs(1);

/// A check of the limits reads every revocation, and no write is applied meanwhile.
const LIMITS_INTERVAL: Duration = Duration::from_secs(10);

/// Entries that one check reads. The next one continues after them.
const ENTRIES_PER_CHECK: usize = 25_000;

/// Most entries that are reported.
const COVERED_MAX: usize = 1_024;

/// Part of a limit, in percent, from which it is nearly reached.
const NEAR_PERCENT: u64 = 80;

/// Subjects and causes of each kind.
#[derive(Default)]
struct Found {
    overlaps: Vec<(String, String)>,
    revoked: Vec<(String, String)>,
    near: Vec<(String, String)>,
    reached: Vec<(String, String)>,
}

/// Keeps the conditions up to date. Never returns.
pub(super) async fn run(state: &StateHandle) {
    tokio::join!(report_entries(state), report_limits(state));
}

async fn report_entries(state: &StateHandle) {
    let mut entries = CoveredEntries::default();
    loop {
        next_tick(ENTRIES_INTERVAL).await;
        let mut found = Found::default();
        if state.consensus().is_leader() {
            entries.check(&state.local(), state.earlier_clock(), &mut found);
        }
        SWARM_PREFIX_OVERLAP.replace(found.overlaps);
        REGISTERED_WORKLOAD_REVOKED.replace(found.revoked);
    }
}

async fn report_limits(state: &StateHandle) {
    let mut within_limits = Unchanged::default();
    loop {
        next_tick(LIMITS_INTERVAL).await;
        let mut found = Found::default();
        if state.consensus().is_leader() {
            let (now, directory) = (state.earlier_clock(), state.local());
            let revision = directory.revision(&[Table::Revocations, Table::Departments]);
            if !within_limits.holds(revision, now) {
                check_limits(
                    directory.swarms().revocations_after(0).map(|r| &**r),
                    |path| Some(&directory.departments().of_path(path)?.name),
                    now,
                    &mut found,
                );
                let is_within = found.near.is_empty() && found.reached.is_empty();
                within_limits = Unchanged(is_within.then_some((revision, now)));
            }
        }
        REVOCATION_LIMIT_NEAR.replace(found.near);
        REVOCATION_LIMIT_REACHED.replace(found.reached);
    }
}

/// The state and the Unix second of a check that need not be repeated: time only ends revocations.
#[derive(Default)]
struct Unchanged(Option<(Revision, i64)>);

impl Unchanged {
    fn holds(&self, revision: Revision, now: i64) -> bool {
        self.0
            .is_some_and(|(checked, at)| checked == revision && at <= now)
    }
}

/// Searches for entries below the prefix of a swarm or below a revocation.
#[derive(Default)]
struct CoveredEntries {
    ids: BTreeSet<String>,
    /// Insertion sequence of the last entry that was read; 0 between two passes.
    position: u64,
    /// The beginning of the last pass.
    passed: Unchanged,
}

impl CoveredEntries {
    fn check(&mut self, directory: &Directory, now: i64, found: &mut Found) {
        let swarms = directory.swarms();
        if swarms.all().next().is_none() && swarms.revocations_after(0).next().is_none() {
            return;
        }
        let is_covered = |entry: &Entry| {
            let path = &entry.spiffe_path;
            swarms.of_path(path).is_some() || swarms.revocation_of(path, now).is_some()
        };
        let was_full = self.ids.len() == COVERED_MAX;
        self.ids
            .retain(|id| directory.entry(id).is_some_and(|entry| is_covered(entry)));
        if was_full && self.ids.len() < COVERED_MAX {
            self.passed = Unchanged::default();
        }
        let revision = directory.revision(&[Table::Entries, Table::Swarms, Table::Revocations]);
        if self.position > 0 || !self.passed.holds(revision, now) {
            if self.position == 0 {
                self.passed = Unchanged(Some((revision, now)));
            }
            let mut rest = directory.entries_after(self.position);
            for entry in rest.by_ref().take(ENTRIES_PER_CHECK) {
                self.position = entry.sequence;
                if self.ids.len() < COVERED_MAX && is_covered(entry) {
                    self.ids.insert(entry.id.to_string());
                }
            }
            if rest.next().is_none() {
                self.position = 0;
            }
        }

        let root = format!("spiffe://{}", directory.cluster().trust_domain);
        for entry in self.ids.iter().filter_map(|id| directory.entry(id)) {
            let (subject, path) = (format!("entry {}", entry.id), &entry.spiffe_path);
            if let Some(swarm) = swarms.of_path(path) {
                let (name, prefix) = (&swarm.name, &swarm.prefix);
                let cause = format!(
                    "{root}{path} of {subject} is below the prefix {prefix} of swarm {name}"
                );
                found.overlaps.push((subject.clone(), cause));
            }
            if let Some(revocation) = swarms.revocation_of(path, now) {
                let (revoked, until) = (&revocation.path, rfc3339(revocation.until));
                let cause = format!(
                    "the revocation of {root}{revoked} covers {root}{path} of {subject} until {until}"
                );
                found.revoked.push((subject, cause));
            }
        }
    }
}

fn check_limits<'a>(
    revocations: impl Iterator<Item = &'a Revocation>,
    department_of: impl Fn(&str) -> Option<&'a String>,
    now: i64,
    found: &mut Found,
) {
    let (mut all, mut by_minter) = (0, BTreeMap::<&str, u64>::new());
    let mut by_department = BTreeMap::<&str, u64>::new();
    for revocation in revocations.filter(|r| r.until >= now) {
        if let Some(name) = department_of(&revocation.path) {
            *by_department.entry(name).or_default() += 1;
        }
        if revocation.is_withdrawn() {
            continue;
        }
        all += 1;
        if !revocation.minter.is_empty() {
            *by_minter.entry(&revocation.minter).or_default() += 1;
        }
    }
    let mut check = |owner: String, count: u64, limit: u64| {
        let list = match count {
            _ if count >= limit => &mut found.reached,
            _ if count * 100 >= limit * NEAR_PERCENT => &mut found.near,
            _ => return,
        };
        let cause = format!("{owner} has {count} revocations; its limit is {limit}");
        list.push((owner, cause));
    };
    check("the cluster".to_owned(), all, Revocation::COUNT_MAX);
    for (name, count) in by_department {
        let limit = Revocation::COUNT_OF_DEPARTMENT_MAX;
        check(format!("department {name}"), count, limit);
    }
    for (minter, count) in by_minter {
        check(
            format!("minter {minter}"),
            count,
            Revocation::COUNT_OF_MINTER_MAX,
        );
    }
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::Swarm;
    use prost::Message as _;

    use super::*;

    #[test]
    fn check_entry_below_a_prefix_is_reported_until_it_moves() -> anyhow::Result<()> {
        let entry = |sequence: u64, path: &str| {
            let entry = Entry {
                id: sequence.to_string().into(),
                sequence,
                spiffe_path: path.into(),
                ..Entry::default()
            };
            (
                Table::Entries.key(entry.id.as_bytes()),
                Some(entry.encode_to_vec()),
            )
        };
        let swarm = Swarm {
            name: "prod".into(),
            prefix: "/prod".into(),
            ..Swarm::default()
        };
        let last = ENTRIES_PER_CHECK as u64 + 1;
        let mut directory = Directory::default();
        directory.absorb(&(1..last).map(|n| entry(n, "/production")).collect())?;
        let swarm = (Table::Swarms.key(b"prod"), Some(swarm.encode_to_vec()));
        directory.absorb(&[entry(last, "/prod/web"), swarm].into())?;

        let mut entries = CoveredEntries::default();
        // The overlaps, and whether the check has stopped in the middle of the entries.
        let mut check = |directory: &Directory| {
            let mut found = Found::default();
            entries.check(directory, 0, &mut found);
            (found.overlaps.len(), entries.position > 0)
        };
        let checks = [(); 4].map(|()| check(&directory));
        assert_eq!(checks, [(0, true), (1, false), (1, false), (1, false)]);
        directory.absorb(&[entry(last, "/web")].into())?;
        assert_eq!(check(&directory), (0, true));
        Ok(())
    }

    /// The subjects that are near and at their limit, for groups of minter, end, withdrawal and count.
    fn limits(groups: &[(&str, i64, i64, usize)]) -> [Vec<String>; 2] {
        let revocation = |&(minter, until, withdrawn_at, count): &(&str, _, _, _)| {
            let revocation = Revocation {
                minter: minter.into(),
                until,
                withdrawn_at,
                ..Revocation::default()
            };
            (revocation, count)
        };
        let groups: Vec<_> = groups.iter().map(revocation).collect();
        let all = groups
            .iter()
            .flat_map(|(r, count)| std::iter::repeat_n(r, *count));
        let mut found = Found::default();
        check_limits(all, |_| None, 100, &mut found);
        [found.near, found.reached].map(|list| list.into_iter().map(|(who, _)| who).collect())
    }

    #[test]
    fn check_limits_counts_only_revocations_in_force() {
        let [near, reached] = limits(&[("a", 100, 0, 7_999), ("a", 99, 0, 9), ("a", 100, 1, 9)]);
        assert!(near.is_empty() && reached.is_empty());
        let [near, reached] = limits(&[
            ("a", 100, 0, 8_000),
            ("b", 100, 0, 10_000),
            ("", 100, 0, 62_000),
        ]);
        assert_eq!(near, ["the cluster", "minter a"]);
        assert_eq!(reached, ["minter b"]);
        assert_eq!(limits(&[("", 100, 0, 100_000)])[1], ["the cluster"]);
    }
}
