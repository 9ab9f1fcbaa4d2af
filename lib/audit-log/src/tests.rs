//! Tests on real files.

mod archive;
mod copies;
mod extracts;
mod forgeries;
mod index;
mod read;
mod verify;
mod write;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use crate::layout::{SegmentDir, segments};
use crate::read::{Filter, Record, Start, page};
use crate::verify::{Kept, Report};
use crate::write::{Log, Retention};
use crate::{Events, LogName, SigningKey, Timestamp, Writer};

const DAY: i64 = 24 * 3_600;
const FOR_EVER: Retention = Retention {
    bytes: 1 << 40,
    age: Duration::MAX,
};

/// So many seconds after the start of 2026.
fn at(seconds: i64) -> Timestamp {
    Timestamp::from_seconds(1_767_225_600 + seconds)
}

fn key(node: u64) -> Arc<SigningKey> {
    let cluster = "c1".to_owned();
    Arc::new(SigningKey::derive(Writer { cluster, node }, b"secret"))
}

/// Events about `spiffe://a.org/w/N`.
fn svids(numbers: std::ops::Range<u64>) -> Events {
    let mut events = Events::default();
    for number in numbers {
        events
            .add("svid")
            .field("id", format!("spiffe://a.org/w/{number}"));
    }
    events
}

/// An audit directory.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// With this many finished segments of 600 events after the first one.
    fn with_segments(count: i64) -> Self {
        let home = Self::new();
        let log = home.log(1, LogName::Admin);
        for segment in 0..count {
            log.append(at(segment), &svids(1..601)).unwrap();
            log.finish_segment().unwrap();
        }
        home
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn log(&self, node: u64, name: LogName) -> Log {
        Log::new(self.path(), name, key(node), FOR_EVER)
    }

    /// Adds a finished segment. Returns its checkpoint.
    fn signed(&self, node: u64, name: LogName, second: i64, events: &Events) -> String {
        let log = self.log(node, name);
        log.append(at(second), events).unwrap();
        log.finish_segment().unwrap();
        log.checkpoint().unwrap().to_string()
    }

    fn segments(&self) -> Vec<SegmentDir> {
        let dir = self.path().join("admin");
        let names = segments(&dir).unwrap().into_iter();
        names.map(|name| SegmentDir::new(&dir, name)).collect()
    }

    fn records(&self, log: LogName, filter: &Filter) -> Vec<Record> {
        let (mut records, mut start) = (Vec::new(), Start::Oldest);
        loop {
            let page = page(self.path(), log, start, filter).unwrap();
            records.extend(page.records);
            match page.next.filter(|_| page.has_more) {
                Some(next) => start = Start::At(next),
                None => return records,
            }
        }
    }

    /// The events of the admin log that have `text`.
    fn having(&self, text: &str) -> Vec<String> {
        let records = self.records(LogName::Admin, &Filter::default());
        let events = records.iter().map(|record| record.json().to_owned());
        events.filter(|event| event.contains(text)).collect()
    }

    fn problems(&self) -> Vec<String> {
        problems(&report(&[self], ""))
    }
}

/// Verifies directories with the checkpoints in `kept`.
fn report(homes: &[&Home], kept: &str) -> Report {
    let mut checkpoints = Kept::default();
    if !kept.is_empty() {
        checkpoints.read(&mut kept.as_bytes(), "kept").unwrap();
    }
    let directories: Vec<PathBuf> = homes.iter().map(|home| home.path().to_owned()).collect();
    crate::verify::verify(&directories, checkpoints, false, &mut |_| ()).unwrap()
}

fn problems(report: &Report) -> Vec<String> {
    report
        .problems
        .iter()
        .map(|problem| problem.text.clone())
        .collect()
}
