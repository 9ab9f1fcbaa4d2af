//! The metrics about a process that all Prometheus clients export, read from `/proc`.

/// Clock ticks per second in `/proc`; Linux has no other value on the platforms that it supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// Names and current values. A value that the system does not show is left out.
pub fn read() -> impl Iterator<Item = (&'static str, f64)> {
    let open = std::fs::read_dir("/proc/self/fd").map(Iterator::count).ok();
    let open = open.and_then(|open| u32::try_from(open).ok());
    read_without_open_files().chain(open.map(|open| ("process_open_fds", open.into())))
}

/// The same without `process_open_fds`. Counting takes about a microsecond for each file, and every connection is one.
pub fn read_without_open_files() -> impl Iterator<Item = (&'static str, f64)> {
    let read = |file: &str| std::fs::read_to_string(file).unwrap_or_default();
    let stat = read("/proc/self/stat");
    let status = read("/proc/self/status");
    let started = (|| {
        let since_boot = stat_field(&stat, 22)? / TICKS_PER_SECOND;
        Some(value_after(&read("/proc/stat"), "btime")? + since_boot)
    })();
    let cpu = (|| Some((stat_field(&stat, 14)? + stat_field(&stat, 15)?) / TICKS_PER_SECOND))();
    let kib = |name| value_after(&status, name).map(|kib| kib * 1024.0);
    let files_max = value_after(&read("/proc/self/limits"), "Max open files");
    [
        ("process_cpu_seconds_total", cpu),
        ("process_max_fds", files_max),
        ("process_resident_memory_bytes", kib("VmRSS:")),
        ("process_virtual_memory_bytes", kib("VmSize:")),
        ("process_start_time_seconds", started),
    ]
    .into_iter()
    .filter_map(|(name, value)| Some((name, value?)))
}

/// A field of `/proc/PID/stat`, counted from 1 as in proc(5). The second one is the program's name,
/// which can contain spaces and brackets.
fn stat_field(stat: &str, number: usize) -> Option<f64> {
    let (_, from_third) = stat.rsplit_once(')')?;
    let field = from_third.split_whitespace().nth(number.checked_sub(3)?)?;
    field.parse().ok()
}

/// The first number in the line that begins with `name`.
fn value_after(text: &str, name: &str) -> Option<f64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_field_skips_a_name_with_spaces_and_brackets() {
        let stat = "42 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 314 15";
        assert_eq!(stat_field(stat, 14), Some(314.0));
        assert_eq!(stat_field(stat, 40), None);
        assert_eq!(stat_field("", 14), None);
    }

    #[test]
    fn value_after_text_without_number_is_none() {
        let limits =
            "Max open files            1024       524288     files\nMax cpu time  unlimited\n";
        assert_eq!(value_after(limits, "Max open files"), Some(1024.0));
        assert_eq!(value_after(limits, "Max cpu time"), None);
        assert_eq!(value_after(limits, "Max"), None);
    }
}
