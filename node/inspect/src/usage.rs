//! This node's resources, and how much of them it has used.

use std::collections::BTreeMap;
use std::path::Path;

use chancery_api::chancery::inspect::v1::Usage;
use chancery_base::process_metrics;

pub(crate) fn own() -> Usage {
    let metrics: BTreeMap<_, _> = process_metrics::read_without_open_files().collect();
    let metric = |name| metrics.get(name).copied().unwrap_or_default();
    let totals = chancery_telemetry::activity::totals();
    Usage {
        started_at: metric("process_start_time_seconds") as i64,
        cpu_seconds: metric("process_cpu_seconds_total"),
        memory_bytes: metric("process_resident_memory_bytes") as u64,
        cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
        memory_limit_bytes: memory_limit_bytes().unwrap_or_default(),
        rate_limited_calls: totals.rate_limited,
        signing_waits: totals.signing_waits,
        audit_room_bytes: chancery_telemetry::activity::audit_room().collect(),
    }
}

/// The machine's memory, or the lowest limit of this process's cgroups; `None` if it cannot be read.
pub fn memory_limit_bytes() -> Option<u64> {
    memory_limit(|path| std::fs::read_to_string(path).unwrap_or_default())
}

fn memory_limit(read: impl Fn(&Path) -> String) -> Option<u64> {
    let info = read("/proc/meminfo".as_ref());
    let kib = info.strip_prefix("MemTotal:")?.split_whitespace().next()?;
    let groups = read("/proc/self/cgroup".as_ref());
    let own = |marker| groups.lines().find_map(|line| line.split_once(marker));
    // Version 1, the default of RHEL 8, has one hierarchy for each controller.
    let (own, root, file) = match own(":memory:/") {
        None => (own("0::/"), "/sys/fs/cgroup", "memory.max"),
        found => (found, "/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
    };
    Path::new(own.map_or("", |(_, path)| path))
        .ancestors()
        .map(|group| Path::new(root).join(group).join(file))
        .filter_map(|file| read(&file).trim().parse().ok())
        .chain(kib.parse().map(|kib: u64| kib << 10))
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limit_with_cgroup_v1_reads_the_memory_controller() {
        let read = |path: &Path| {
            String::from(match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal:    8 kB\n",
                "/proc/self/cgroup" => "5:pids:/\n4:memory:/a.slice/b.service\n0::/\n",
                "/sys/fs/cgroup/memory/a.slice/memory.limit_in_bytes" => "4096\n",
                _ => "9223372036854771712\n",
            })
        };
        assert_eq!(memory_limit(read), Some(4096));
    }

    #[test]
    fn memory_limit_is_the_lowest_of_machine_and_cgroups() {
        for (of_slice, expected) in [("4096\n", 4096), ("max\n", 8192), ("9999\n", 8192)] {
            let read = |path: &Path| {
                String::from(match path.to_str().unwrap() {
                    "/proc/meminfo" => "MemTotal:    8 kB\n",
                    "/proc/self/cgroup" => "0::/a.slice/b.service\n",
                    "/sys/fs/cgroup/a.slice/memory.max" => of_slice,
                    _ => "max\n",
                })
            };
            assert_eq!(memory_limit(read), Some(expected));
        }
        assert_eq!(memory_limit(|_| String::new()), None);
    }
}
