//! How many connections the agent port admits, by the memory and the open files of the process.

/// Memory for one connection: what it takes while it is idle, its socket, and a margin.
const CONNECTION_BYTES: u64 = 64 << 10;
/// Fewest file descriptors for everything else: the store, peers, the PKCS#11 token.
const OTHER_FILES_MIN: u64 = 512;
/// Lowest limit, and fewest slots of the overflow and of the reserve, however small the machine is.
pub(super) const CONNECTIONS_MIN: u32 = 64;
/// Highest derived limit. It is also the highest value of `api.max_connections`.
const CONNECTIONS_MAX: u32 = 1_000_000;
const OVERFLOW_MAX: u32 = 4_096;
/// Enough for a thousand departments with three servers each.
const RESERVE_MAX: u32 = 8_192;
/// The memory that is assumed if the system does not report it.
const ASSUMED_MEMORY_BYTES: u64 = 1 << 30;

/// What the process may use.
#[derive(Debug, Clone, Copy)]
pub struct Resources {
    /// The machine's memory or the limit of the cgroup, whichever is smaller; `None` if unknown.
    pub memory_bytes: Option<u64>,
    /// The limit of open files.
    pub open_files: u64,
}

/// What determines the limit of connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitedBy {
    /// The configuration.
    Setting,
    /// [`Resources::memory_bytes`].
    Memory,
    /// [`Resources::open_files`].
    OpenFiles,
}

impl LimitedBy {
    /// Its name in logs and in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Setting => "api.max_connections",
            Self::Memory => "memory",
            Self::OpenFiles => "open files",
        }
    }
}

/// The numbers of connections that fit into some [`Resources`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Capacity {
    pub(super) connections: u32,
    pub(super) limited_by: LimitedBy,
    pub(super) overflow: u32,
    pub(super) reserve: u32,
}

impl Capacity {
    /// `configured` replaces the limit by memory, and `by_memory_min` is a lower bound of that limit. Open files
    /// bound both: without descriptors the store could not open its files.
    pub(super) fn of(resources: Resources, configured: Option<u32>, by_memory_min: u32) -> Self {
        let files = resources.open_files;
        // The last quarter is for the replicated state and for peaks.
        let memory = resources.memory_bytes.unwrap_or(ASSUMED_MEMORY_BYTES);
        let by_memory = memory / 4 * 3 / CONNECTION_BYTES;
        let overflow = within((by_memory / 32).min(files / 32), OVERFLOW_MAX);
        let reserve = within((by_memory / 8).min(files / 32), RESERVE_MAX);
        let taken = OTHER_FILES_MIN.max(files / 64) + u64::from(overflow + reserve);
        let by_files = within(files.saturating_sub(taken), CONNECTIONS_MAX);
        let (wanted, limited_by) = match configured {
            Some(configured) => (configured, LimitedBy::Setting),
            None => (
                within(by_memory, CONNECTIONS_MAX).max(by_memory_min),
                LimitedBy::Memory,
            ),
        };
        Self {
            connections: wanted.min(by_files),
            limited_by: match by_files < wanted {
                true => LimitedBy::OpenFiles,
                false => limited_by,
            },
            overflow,
            reserve,
        }
    }
}

fn within(count: u64, max: u32) -> u32 {
    u32::try_from(count).map_or(max, |count| count.clamp(CONNECTIONS_MIN, max))
}

#[cfg(test)]
mod tests {
    use super::LimitedBy::{Memory, OpenFiles, Setting};
    use super::*;

    fn resources(gib: u64, open_files: u64) -> Resources {
        Resources {
            memory_bytes: Some(gib << 30),
            open_files,
        }
    }

    #[test]
    fn of_takes_the_smaller_of_memory_and_open_files() {
        for (gib, files, configured, by_memory_min, expected) in [
            (4, 524_288, None, 0, (49_152, Memory)),
            (8, 524_288, None, 0, (98_304, Memory)),
            (8, 20_000, None, 0, (18_238, OpenFiles)),
            (8, 100, None, 0, (64, OpenFiles)),
            (0, 524_288, None, 0, (64, Memory)),
            (1 << 20, 1 << 30, None, 0, (1_000_000, Memory)),
            // An upgrade does not lower the limit of a small machine.
            (0, 524_288, None, 10_000, (10_000, Memory)),
            (4, 524_288, None, 10_000, (49_152, Memory)),
            (1, 524_288, Some(200_000), 0, (200_000, Setting)),
            (8, 524_288, Some(1), 10_000, (1, Setting)),
            (8, 20_000, Some(200_000), 0, (18_238, OpenFiles)),
        ] {
            let capacity = Capacity::of(resources(gib, files), configured, by_memory_min);
            let found = (capacity.connections, capacity.limited_by);
            assert_eq!(found, expected, "{gib} GiB, {files} files");
        }
    }

    #[test]
    fn of_leaves_open_files_for_the_overflow_the_reserve_and_the_store() {
        for files in [1_024, 4_096, 12_000, 65_536, 524_288] {
            let capacity = Capacity::of(resources(1_024, files), None, 0);
            let all = capacity.connections + capacity.overflow + capacity.reserve;
            assert!(u64::from(all) + OTHER_FILES_MIN <= files, "{capacity:?}");
        }
    }

    #[test]
    fn of_the_packaged_unit_two_servers_admit_100_000_hosts_below_80_percent() {
        let unit = include_str!("../../../deploy/debian/chancery.service");
        let files = unit.lines().find_map(|l| l.strip_prefix("LimitNOFILE="));
        let capacity = Capacity::of(resources(6, files.unwrap().parse().unwrap()), None, 0);
        assert!(2 * capacity.connections / 5 * 4 > 100_000, "{capacity:?}");
    }
}
