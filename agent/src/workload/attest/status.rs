//! Reads the state, user and groups of a process from `/proc/PID/status`.

/// The effective ids of a process, as SPIRE's attestor uses them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ids {
    /// User.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

impl Ids {
    /// Parses the file; `None` if an id is missing or invalid.
    #[must_use]
    pub fn parse(status: &str) -> Option<Self> {
        // The columns are real, effective, saved and file system id.
        let effective = |name| field(status, name)?.split_whitespace().nth(1)?.parse().ok();
        let groups = field(status, "Groups")?.split_whitespace();
        Some(Self {
            uid: effective("Uid")?,
            gid: effective("Gid")?,
            groups: groups.map(str::parse).collect::<Result<_, _>>().ok()?,
        })
    }
}

/// Whether the file describes a running process, by the same rules as a pidfd.
#[must_use]
pub fn is_running(status: &str) -> bool {
    let word = |name| field(status, name)?.split_whitespace().next();
    // Threads take their IDs from the same numbers, and have folders in `/proc` too.
    let is_process = word("Pid").is_some() && word("Pid") == word("Tgid");
    // The state is that of the main thread, which may exit before the others.
    let has_ended = matches!(word("State"), None | Some("Z" | "X"))
        && matches!(word("Threads"), None | Some("0" | "1"));
    is_process && !has_ended
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = status.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn is_running_with_any_name_is_false_for_zombies_and_threads(
            name in "(State:\tR|Threads:\t2|Tgid:\t8|\r|[^\n]){0,8}",
        ) {
            let runs = |state: &str, pid: u32, threads: u32| {
                is_running(&format!(
                    "Name:\t{name}\nState:\t{state}\nTgid:\t7\nPid:\t{pid}\nThreads:\t{threads}\n"
                ))
            };
            assert!(runs("S (sleeping)", 7, 1) && runs("Z (zombie)", 7, 2));
            assert!(!runs("Z (zombie)", 7, 1) && !runs("X (dead)", 7, 0));
            assert!(!runs("S (sleeping)", 8, 2) && !is_running(&name));
        }
    }

    #[test]
    fn parse_returns_the_effective_ids() {
        // The kernel escapes newlines in the name.
        let status = "Name:\tUid:\nUid:\t1\t2\t3\t4\nGid:\t5\t6\t7\t8\nGroups:\t9 10 \n";
        let ids = Ids {
            uid: 2,
            gid: 6,
            groups: vec![9, 10],
        };
        assert_eq!(Ids::parse(status), Some(ids));
        assert_eq!(Ids::parse("Uid:\t1\nGid:\t1\t1\nGroups:\t\n"), None);
        assert_eq!(Ids::parse("Uid:\t1\t1\nGid:\t1\t1\nGroups:\tx\n"), None);
        assert_eq!(Ids::parse(""), None);
    }
}
