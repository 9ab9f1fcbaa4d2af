//! Reports the entries and swarms by which one team reaches another.
//!
//! Editors cannot create them. But they may be older than a rule or a limit, or an administrator may have forced them.

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::departments::{
    DEPARTMENT_UNCONFINED, ENTRY_REACHES_OTHER_HOSTS, ID_NAMES_OTHER_NAMESPACE,
};
use chancery_raft_store::Directory;
use chancery_raft_store::command::{Breach, Rule};
use chancery_raft_store::directory::Revision;
use chancery_raft_store::reach::ReachSearch;
use chancery_raft_store::view::Table;
use tokio::time::Instant;

/// Entries that are read while the state is locked.
const CHUNK: usize = 4_096;
/// The pause after a scan is so many times as long as the scan, which so takes at most 0.5 % of a core.
const PAUSE_FACTOR: u32 = 200;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Objects that one condition names.
const NAMED_MAX: usize = 10;
/// What a scan reads.
const READ: [Table; 6] = [
    Table::Entries,
    Table::Agents,
    Table::JoinTokens,
    Table::Departments,
    Table::Estate,
    Table::Swarms,
];

/// Keeps the conditions current. Never returns.
pub(crate) async fn run(state: &StateHandle) {
    let mut scanned = None;
    loop {
        let Some(mut scan) = Scan::after_change(&state.local(), &mut scanned) else {
            next_tick(PAUSE_MIN).await;
            continue;
        };
        while scan.advance(&state.local()) {
            tokio::task::yield_now().await;
        }
        ENTRY_REACHES_OTHER_HOSTS.replace(scan.other_hosts.causes());
        DEPARTMENT_UNCONFINED.replace(scan.unconfined.causes());
        ID_NAMES_OTHER_NAMESPACE.replace(scan.other_namespaces.causes());
        tokio::time::sleep((scan.took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

#[derive(Default)]
struct Scan {
    /// Sequence of the last entry that was read.
    after: u64,
    /// It lasts as long as the scan, so that a long chain of entries is read once. Each change that it misses starts
    /// another scan.
    search: ReachSearch,
    other_hosts: Findings,
    unconfined: Findings,
    other_namespaces: Findings,
    took: Duration,
}

/// By department.
#[derive(Default)]
struct Findings(BTreeMap<String, Finding>);

#[derive(Default)]
struct Finding {
    /// What is wrong with the department, or with its first object.
    problem: String,
    /// The first objects.
    names: Vec<String>,
    count: usize,
}

impl Scan {
    /// `None` if nothing that a scan reads has changed since the last one began.
    fn after_change(directory: &Directory, scanned: &mut Option<Revision>) -> Option<Self> {
        let revision = directory.revision(&READ);
        (scanned.replace(revision) != Some(revision)).then(|| {
            let mut scan = Self::default();
            scan.read_departments(directory);
            scan
        })
    }

    fn read_departments(&mut self, directory: &Directory) {
        let departments = directory.departments();
        for department in departments.all() {
            if department.unconfined_parents().next().is_some() {
                // The parent is not named, because it may contain an unused join token.
                let name = &department.name;
                self.unconfined.0.entry(name.clone()).or_default().problem =
                    format!("department {name} has an allowed parent without a required selector");
            }
        }
        for swarm in directory.swarms().all() {
            let of_prefix = departments.of_path(&swarm.prefix);
            let mut all = of_prefix.into_iter().chain(departments.own());
            let checked = all.try_for_each(|d| d.check_namespaces_below(&swarm.prefix));
            self.other_namespaces.note("swarm", &swarm.name, checked);
        }
    }

    /// Reads the next entries. Returns whether there may be more.
    fn advance(&mut self, directory: &Directory) -> bool {
        let departments = directory.departments();
        if departments.all().next().is_none() && departments.own().is_none() {
            return false;
        }
        let began = Instant::now();
        let before = self.after;
        let search = &mut self.search;
        search.resume();
        // The rules of the cluster's own department apply to all entries.
        let prefixes = match departments.own() {
            Some(_) => vec![""],
            None => Vec::from_iter(
                departments
                    .all()
                    .filter(|d| !d.is_isolated())
                    .map(|d| d.prefix.as_str()),
            ),
        };
        for entry in directory.candidates_within(&prefixes, before).take(CHUNK) {
            self.after = entry.sequence;
            let of_path = departments.of_path(&entry.spiffe_path);
            let mut all = of_path.into_iter().chain(departments.own());
            let namespaces = all.try_for_each(|d| d.check_namespaces(&entry.spiffe_path));
            self.other_namespaces.note("entry", &entry.id, namespaces);
            let mut reach = Ok(());
            // The entry of a join token names a host, and matches no process.
            if of_path.is_some() && !entry.is_join_token_alias(&directory.cluster().trust_domain) {
                reach = search.check(directory, entry);
                let confined = search.check_confined(directory, entry);
                self.unconfined.note("entry", &entry.id, confined);
            }
            let reach = reach.and_then(|()| search.check_host_name(directory, entry));
            self.other_hosts.note("entry", &entry.id, reach);
            if search.is_long() {
                break;
            }
        }
        self.took += began.elapsed();
        self.after != before
    }
}

impl Findings {
    fn note(&mut self, kind: &str, name: &str, checked: Result<(), Breach>) {
        let Err(breach) = checked else {
            return;
        };
        let finding = self.0.entry(breach.department.clone()).or_default();
        if finding.problem.is_empty() {
            finding.problem = match breach.rule() {
                Rule::Namespace => format!(
                    "{} of department {} passes Istio's authorization policies for the namespace {}",
                    breach.value, breach.department, breach.limit
                ),
                _ => breach.to_string(),
            };
        }
        finding.count += 1;
        if finding.names.len() < NAMED_MAX {
            finding.names.push(format!("{kind} {name}"));
        }
    }

    /// The cause for each department.
    fn causes(self) -> impl Iterator<Item = (String, String)> {
        self.0.into_iter().map(|(department, finding)| {
            let cause = match finding.count {
                0 => finding.problem,
                count => format!(
                    "{} ({count} in all: {})",
                    finding.problem,
                    finding.names.join(", ")
                ),
            };
            (department, cause)
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::directory::SERVER_PATH;
    use chancery_raft_store::model::{Department, Entry, Estate};
    use prost::Message as _;

    use super::*;

    #[test]
    fn scan_department_of_an_older_release_names_its_entries() {
        let mut department = Department {
            name: "pay".into(),
            prefix: "/pay".into(),
            ..Department::default()
        };
        department.limits.allowed_parents = vec!["/hosts".into()];
        let mut directory = Directory::default();
        let (key, row) = (Table::Departments.key(b"pay"), department.encode_to_vec());
        directory.absorb_row(&key, Some(&row)).unwrap();
        for (sequence, id, parent, path) in [
            (1, "direct", "/hosts/1", "/pay/web"),
            (2, "indirect", "/pay/web", "/pay/db"),
            (3, "mesh", "/pay/host", "/pay/ns/prod/sa/web"),
        ] {
            let entry = Entry {
                id: id.into(),
                sequence,
                parent_path: parent.into(),
                spiffe_path: path.into(),
                ..Entry::default()
            };
            let key = Table::Entries.key(id.as_bytes());
            directory
                .absorb_row(&key, Some(&entry.encode_to_vec()))
                .unwrap();
        }
        let mut scan = Scan::default();
        scan.read_departments(&directory);
        while scan.advance(&directory) {}
        let text = |found: Findings| String::from_iter(found.causes().map(|(_, cause)| cause));
        assert!(text(scan.unconfined).ends_with("(2 in all: entry direct, entry indirect)"));
        assert!(text(scan.other_namespaces).ends_with("prod (1 in all: entry mesh)"));
        assert_eq!(text(scan.other_hosts), "");
    }

    #[test]
    fn scan_older_entry_with_the_name_of_another_host_names_it() {
        let department = Department {
            name: "pay".into(),
            prefix: "/pay".into(),
            ..Department::default()
        };
        let key = Table::Departments.key(b"pay");
        assert_reports_older_host_name(&key, &department.encode_to_vec());
    }

    #[test]
    fn scan_older_entry_with_the_name_of_another_host_in_own_cluster_names_it() {
        let estate = Estate {
            department: Some(Department {
                name: "pay".into(),
                prefix: "/pay".into(),
                ..Department::default()
            }),
            ..Estate::default()
        };
        assert_reports_older_host_name(&Table::Estate.key(b"estate"), &estate.encode_to_vec());
    }

    /// The row defines a department with the prefix `/pay`.
    fn assert_reports_older_host_name(key: &[u8], row: &[u8]) {
        let mut directory = Directory::default();
        directory.absorb_row(key, Some(row)).unwrap();
        for (sequence, id, parent, path) in [
            (1, "name", SERVER_PATH, "/pay/vault"),
            (2, "other-name", SERVER_PATH, "/pay/till"),
            (3, "own-host", "/pay/vault", "/pay/vault"),
            (4, "workload", "/pay/till", "/pay/web"),
            (5, "older", "/pay/till", "/pay/vault"),
            (6, "newer", "/pay/till", "/pay/vault"),
        ] {
            let entry = Entry {
                id: id.into(),
                sequence,
                parent_path: parent.into(),
                spiffe_path: path.into(),
                position: (id == "newer").then(|| sequence.into()),
                ..Entry::default()
            };
            let key = Table::Entries.key(id.as_bytes());
            directory
                .absorb_row(&key, Some(&entry.encode_to_vec()))
                .unwrap();
        }
        let mut scan = Scan::default();
        while scan.advance(&directory) {}
        let text = String::from_iter(scan.other_hosts.causes().map(|(_, cause)| cause));
        assert!(
            text.starts_with("/pay/vault is the name of a host"),
            "{text}"
        );
        assert!(text.ends_with("(1 in all: entry older)"), "{text}");
    }

    #[test]
    fn scan_long_chain_takes_few_chunks_and_finds_nothing() {
        const COUNT: u64 = 6_000;
        let department = Department {
            name: "pay".into(),
            prefix: "/pay".into(),
            ..Department::default()
        };
        for is_from_top in [true, false] {
            let mut directory = Directory::default();
            let (key, row) = (Table::Departments.key(b"pay"), department.encode_to_vec());
            directory.absorb_row(&key, Some(&row)).unwrap();
            for sequence in 1..=COUNT {
                let depth = if is_from_top {
                    sequence
                } else {
                    COUNT - sequence
                };
                let entry = Entry {
                    id: sequence.to_string().into(),
                    sequence,
                    parent_path: format!("/pay/{depth}").into(),
                    spiffe_path: format!("/pay/{}", depth + 1).into(),
                    ..Entry::default()
                };
                let key = Table::Entries.key(entry.id.as_bytes());
                let row = entry.encode_to_vec();
                directory.absorb_row(&key, Some(&row)).unwrap();
            }
            let mut scan = Scan::default();
            // A chunk ends after a certain amount of work.
            let chunks = (0..10).take_while(|_| scan.advance(&directory)).count();
            assert!(chunks <= 4, "{chunks}");
            assert_eq!(scan.other_hosts.causes().count(), 0);
        }
    }

    #[test]
    fn after_change_starts_one_scan_for_each_change_of_what_it_reads() {
        let (mut directory, mut scanned) = (Directory::default(), None);
        let mut scans = |directory: &Directory| {
            let rounds = (0..10).filter_map(|_| Scan::after_change(directory, &mut scanned));
            rounds.count()
        };
        assert_eq!(scans(&directory), 1);
        for (table, expected) in [(Table::Intents, 0), (Table::Entries, 1), (Table::Agents, 1)] {
            directory.absorb_row(&table.key(b"a"), Some(&[])).unwrap();
            assert_eq!(scans(&directory), expected, "{table:?}");
        }
    }
}
