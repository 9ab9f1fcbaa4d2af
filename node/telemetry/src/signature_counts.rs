//! The series of `chancery_signatures_total`.
//!
//! Each new authority adds series, and the recorder never removes any. So they are kept here, where
//! the oldest ones make room.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use metrics::Counter;

use super::names;

/// Series that are kept besides those in use: about two weeks of rotations with the defaults.
const SERIES_MAX: usize = 256;

static ALL: Mutex<Counts> = Mutex::new(Counts(Vec::new()));

/// The counter with these labels.
pub(super) fn counter(kind: &str, authority: &str, backend: &str, result: &str) -> Counter {
    let labels =
        format!("kind={kind:?},authority={authority:?},backend={backend:?},result={result:?}");
    Counter::from_arc(all().series(labels))
}

/// The sum of the series of successful signatures.
pub(super) fn total() -> u64 {
    let all = all();
    let succeeded = all
        .0
        .iter()
        .filter(|(labels, _)| labels.ends_with("result=\"ok\""));
    succeeded
        .map(|(_, count)| count.load(Ordering::Relaxed))
        .sum()
}

/// Appends the series to a page.
pub(super) fn write(page: &mut String) {
    let (name, all) = (names::SIGNATURES, all());
    let declared = names::DECLARED.iter().find(|metric| metric.name == name);
    let Some(metric) = declared.filter(|_| !all.0.is_empty()) else {
        return;
    };
    let _ = write!(
        page,
        "# HELP {name} {}\n# TYPE {name} counter\n",
        metric.help
    );
    for (labels, count) in &all.0 {
        let _ = writeln!(page, "{name}{{{labels}}} {}", count.load(Ordering::Relaxed));
    }
    page.push('\n');
}

fn all() -> MutexGuard<'static, Counts> {
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Labels and count, the oldest first.
struct Counts(Vec<(String, Arc<AtomicU64>)>);

impl Counts {
    fn series(&mut self, labels: String) -> Arc<AtomicU64> {
        if let Some((_, count)) = self.0.iter().find(|(known, _)| *known == labels) {
            return Arc::clone(count);
        }
        let is_unused = |(_, count): &(_, Arc<_>)| Arc::strong_count(count) == 1;
        if self.0.len() >= SERIES_MAX
            && let Some(oldest) = self.0.iter().position(is_unused)
        {
            self.0.remove(oldest);
        }
        let count = Arc::default();
        self.0.push((labels, Arc::clone(&count)));
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_of_many_authorities_are_bounded_and_keep_those_in_use() {
        let mut counts = Counts(Vec::new());
        let in_use = counts.series("first".into());
        for authority in 0..10_000 {
            counts.series(authority.to_string());
        }
        assert_eq!(counts.0.len(), SERIES_MAX);
        assert!(Arc::ptr_eq(&counts.series("first".into()), &in_use));
    }
}
