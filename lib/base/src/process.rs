//! Settings of the process for programs with keys in memory and many connections.

use std::path::Path;

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit,
};

/// Keeps keys out of core dumps, and out of swap where the unit's `MemorySwapMax=0` has no effect.
pub fn keep_memory_off_disk() {
    no_core_dumps();
    if is_service_with_cgroup_v1()
        && may_lock_memory()
        && let Err(error) = lock_memory()
    {
        tracing::warn!(%error, "cannot lock the memory of the process, so keys may be written to swap");
    }
}

/// Whether this is a service whose keys can reach the machine's swap, because its unit lacks `LimitMEMLOCK=infinity`.
pub fn may_swap_keys() -> bool {
    // The first line has the titles of the columns.
    let has_swap = |swaps: String| swaps.lines().count() > 1;
    is_service_with_cgroup_v1()
        && !may_lock_memory()
        && std::fs::read_to_string("/proc/swaps").is_ok_and(has_swap)
}

fn is_service_with_cgroup_v1() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
        && !Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// With a limit, allocations would fail once the process has reached it.
fn may_lock_memory() -> bool {
    getrlimit(Resource::Memlock).current.is_none()
}

/// Locks each page when it is first used, so that reserved memory takes no space.
fn lock_memory() -> rustix::io::Result<()> {
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
}

fn no_core_dumps() {
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    if let Err(error) = setrlimit(Resource::Core, none) {
        tracing::warn!(%error, "cannot disable core dumps");
    }
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "cannot protect the memory of the process from dumps");
    }
}

/// Raises the limit of open files to the maximum for this process, and returns it. The default of
/// shells is too low for thousands of connections.
pub fn raise_open_files() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    let limit = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit of open files");
            limit.current
        }
    };
    limit.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    /// Needs root.
    #[test]
    fn lock_memory_covers_later_allocations() -> Result<(), Box<dyn std::error::Error>> {
        super::lock_memory()?;
        let later = std::hint::black_box(vec![1_u8; 32 << 20]);
        let summary = std::fs::read_to_string("/proc/self/smaps_rollup")?;
        let locked = summary
            .lines()
            .find_map(|line| line.strip_prefix("Locked:"));
        let kib: usize = locked.ok_or("no line")?.replace("kB", "").trim().parse()?;
        assert!(kib << 10 >= later.len(), "{summary}");
        Ok(())
    }
}
