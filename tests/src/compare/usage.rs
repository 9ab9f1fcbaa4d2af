//! Processor time of processes.

use std::time::Duration;

use nix::time::ClockId;
use nix::unistd::Pid;

/// Processor time of a process, with its threads that have ended. It is exact to the nanosecond, while
/// `/proc/PID/stat` counts in steps of 10 ms.
pub(super) fn processor_time(pid: u32) -> anyhow::Result<Duration> {
    let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into()?))?;
    Ok(clock.now()?.into())
}

/// Processor time of these processes and their children, also of children that have ended. `stats`
/// has the lines of `/proc/*/stat`.
pub(super) fn time_with_children(stats: &str, parents: &[u32]) -> Duration {
    let ticks = |line: &str| {
        let (pid, rest) = line.split_once(' ')?;
        // The name of the program may contain any character.
        let fields: Vec<&str> = rest.rsplit_once(") ")?.1.split(' ').collect();
        let is_parent = |pid: &str| pid.parse().is_ok_and(|pid| parents.contains(&pid));
        let times = fields.get(11..15)?.iter();
        let times = times.map(|ticks| ticks.parse::<u64>().ok());
        (is_parent(pid) || is_parent(fields.get(1)?)).then(|| times.sum::<Option<u64>>())?
    };
    let ticks: u64 = stats.lines().filter_map(ticks).sum();
    Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second().max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_with_children_counts_only_the_family() {
        let line =
            |pid, parent, times| format!("{pid} (a) b) S {parent} 0 0 0 0 0 0 0 0 0 {times} 20\n");
        let stats = [
            line(10, 1, "1 2 3 4"),
            line(11, 10, "10 20 0 0"),
            line(12, 1, "500 500 0 0"),
            "13 (ended".to_owned(),
        ];
        let tick = Duration::from_secs(1).as_millis()
            / u128::from(rustix::param::clock_ticks_per_second());
        assert_eq!(
            time_with_children(&stats.concat(), &[10]).as_millis(),
            40 * tick
        );
    }
}
