//! The metrics about the process that all Prometheus clients export, under their names.
//!
//! They are read from `/proc` for each scrape. They do not go through the recorder, because its
//! counters are whole numbers, and a process can run for hours on a few seconds of CPU time.

use std::fmt::Write as _;

use super::names;

/// Appends the metrics to a page.
pub(super) fn write(page: &mut String) {
    for (name, value) in chancery_base::process_metrics::read() {
        let metric = names::DECLARED.iter().find(|metric| metric.name == name);
        if let Some(metric) = metric {
            let (kind, help) = (metric.kind.as_str(), metric.help);
            let _ = write!(
                page,
                "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n\n"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(page: &str, name: &str) -> f64 {
        let value = page.lines().find_map(|line| line.strip_prefix(name));
        value.expect(name).trim().parse().expect("a number")
    }

    #[test]
    fn write_open_file_and_memory_are_counted() {
        let page = || {
            let mut page = String::new();
            write(&mut page);
            page
        };
        let before = page();
        let files: Vec<_> = (0..50)
            .map(|_| std::fs::File::open("/proc/self/stat").unwrap())
            .collect();
        let after = page();
        drop(files);
        let grown =
            value(&after, names::PROCESS_OPEN_FDS) - value(&before, names::PROCESS_OPEN_FDS);
        // Other tests in this process open and close files too.
        assert!(grown > 20.0, "{before}{after}");
        assert!(value(&after, names::PROCESS_MAX_FDS) >= 50.0);
        assert!(
            value(&after, names::PROCESS_CPU_SECONDS) >= value(&before, names::PROCESS_CPU_SECONDS)
        );
        let resident = value(&after, names::PROCESS_RESIDENT_BYTES);
        assert!(resident > 100_000.0, "{after}");
        assert!(
            value(&after, names::PROCESS_VIRTUAL_BYTES) >= resident,
            "{after}"
        );
        let now = chancery_base::environment::now_unix_us() / 1_000_000;
        let age = super::super::approximate(now.unsigned_abs())
            - value(&after, names::PROCESS_START_SECONDS);
        assert!((-2.0..86_400.0).contains(&age), "started {age} s ago");
    }
}
