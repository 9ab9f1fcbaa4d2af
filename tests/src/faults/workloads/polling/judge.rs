//! Checks what an agent that polls has received in a round.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::faults::round::Report;
use crate::faults::workloads::judge::Kind;

/// When each version of the entry was acknowledged. Other versions may take effect at any later time.
pub(super) type Changes = BTreeMap<u64, Instant>;

#[derive(Debug)]
pub(super) enum State {
    /// The version of the entry.
    Entry(u64),
    /// The sequence number of the bundle.
    Bundle(u64),
    /// The IDs of the bundle's keys of one kind. The Workload API has no sequence number.
    Keys(Kind, Vec<String>),
}

#[derive(Default)]
pub(super) struct Received {
    pub(super) name: &'static str,
    /// Time limit for a change while a majority runs.
    pub(super) arrives_within: Option<Duration>,
    pub(super) violations: Vec<String>,
    /// Each answer with its time and source.
    pub(super) answers: Vec<(Instant, State, String)>,
    /// When each version had arrived together with a bundle.
    pub(super) completed: BTreeMap<u64, Instant>,
    pub(super) counts: BTreeMap<String, usize>,
}

impl Received {
    pub(super) fn record(&mut self, state: State, source: &str) {
        self.answers.push((Instant::now(), state, source.into()));
    }

    pub(super) fn complete(&mut self, version: u64) {
        self.completed.entry(version).or_insert_with(Instant::now);
    }

    pub(super) fn count(&mut self, what: String) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub(super) fn check_has(&self, version: u64) -> anyhow::Result<()> {
        ensure!(
            self.arrival(version).is_some(),
            "{} lacks version {version} of its entry: {:?}",
            self.name,
            self.counts
        );
        Ok(())
    }

    pub(super) fn judge(&self, changes: &Changes, outages: &[Range<Instant>], report: &mut Report) {
        let delays = changes.iter().filter_map(|(version, acknowledged)| {
            let arrived = self.arrival(*version)?;
            let overlap = |outage: &Range<Instant>| {
                arrived
                    .min(outage.end)
                    .saturating_duration_since(outage.start.max(*acknowledged))
            };
            let excused: Duration = outages.iter().map(overlap).sum();
            Some(arrived.saturating_duration_since(*acknowledged + excused))
        });
        let slowest = delays.max().unwrap_or_default();
        let name = self.name;
        report.events.push(format!(
            "{name}: changes within {slowest:.2?}, {:?}",
            self.counts
        ));
        let late = self.arrives_within.filter(|limit| slowest > *limit);
        let found = [
            self.violations.first().cloned(),
            self.older_state(changes, outages),
            late.map(|limit| {
                format!("received a change after {slowest:.2?}; the limit is {limit:?}")
            }),
        ];
        report
            .violations
            .extend(found.iter().flatten().map(|text| format!("{name} {text}")));
    }

    fn arrival(&self, version: u64) -> Option<Instant> {
        self.completed.range(version..).map(|(_, at)| *at).min()
    }

    /// Describes the first step back. The survivor of an outage may lack the last writes.
    fn older_state(&self, changes: &Changes, outages: &[Range<Instant>]) -> Option<String> {
        let mut entry = 0;
        let mut bundle = 0;
        let mut is_removed = BTreeMap::<Kind, BTreeMap<&String, bool>>::new();
        let mut answers = self
            .answers
            .iter()
            .filter(|(at, ..)| !outages.iter().any(|outage| outage.contains(at)));
        answers.find_map(|(_, state, source)| {
            let (newest, now) = match state {
                State::Entry(version) if !changes.contains_key(version) => return None,
                State::Entry(version) => (&mut entry, *version),
                State::Bundle(sequence) => (&mut bundle, *sequence),
                State::Keys(kind, keys) => {
                    let known = is_removed.entry(*kind).or_default();
                    let returned = keys.iter().find(|key| known.get(key) == Some(&true));
                    known.values_mut().for_each(|removed| *removed = true);
                    known.extend(keys.iter().map(|key| (key, false)));
                    return returned.map(|key| {
                        format!(
                            "received an older bundle: the {kind:?} key {key} left it and returned"
                        )
                    });
                }
            };
            let before = std::mem::replace(newest, now);
            (now < before)
                .then(|| format!("received the older {state:?} from {source} after {before}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::State::{Bundle, Entry, Keys};
    use super::*;

    #[test]
    fn older_state_outside_an_outage_is_found() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let changes = Changes::from([(1, start), (3, start)]);
        let key = |kind, id: &str| Keys(kind, vec![id.into()]);
        let root = |id| key(Kind::X509, id);
        for (states, outage, is_found) in [
            ([Entry(3), Bundle(1), Entry(3)], 0..0, false),
            ([Entry(3), Entry(1), Entry(3)], 0..0, true),
            ([Entry(3), Entry(1), Entry(3)], 1..2, false),
            ([Entry(3), Entry(1), Entry(1)], 1..2, true),
            // The write of version 2 had an unknown outcome.
            ([Entry(1), Entry(3), Entry(2)], 0..0, false),
            ([Bundle(5), Entry(1), Bundle(4)], 0..0, true),
            ([root("a"), root("b"), root("a")], 0..0, true),
            ([root("a"), key(Kind::Jwt, "b"), root("a")], 0..0, false),
        ] {
            let answers = (0..)
                .zip(states)
                .map(|(n, state)| (at(n), state, String::new()));
            let received = Received {
                answers: answers.collect(),
                ..Received::default()
            };
            let found = received.older_state(&changes, &[at(outage.start)..at(outage.end)]);
            assert_eq!(found.is_some(), is_found, "{:?}", received.answers);
        }
    }
}
