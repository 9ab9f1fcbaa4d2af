//! Verifies copies of audit directories, without a server.
//!
//! | check | module | finds |
//! | --- | --- | --- |
//! | events against the signed checkpoint | `segment`, `order` | changed, removed and reordered events |
//! | each segment against the next | `chain` | missing segments |
//! | segments against [`Kept`] checkpoints | `segment`, `estate` | logs that were signed again |
//! | the members that the logs name | `estate` | missing and invented nodes |
//! | extracts against their checkpoints and the last deletion | `extracts` | changed, added and removed extracts |
//!
//! The `checkpoints` logs of the copy count as kept checkpoints too. But they may be newer than the
//! copy of another node, so a log that ends before them causes only a warning.

mod chain;
mod estate;
mod extracts;
mod kept;
mod order;
mod segment;
mod signed;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use self::chain::Chain;
pub use self::kept::Kept;
use self::segment::Checked;
pub use self::signed::{CheckedEvent, Damage, Signature, read_admin_log};
use crate::layout::writers;
use crate::read::{Filter, Match, Start, page};
use crate::{LogName, Timestamp, Writer};

/// Most problems, and most warnings, that a report lists.
const FINDINGS_MAX: usize = 1_000;

/// The result of a verification.
#[derive(Debug, Default)]
pub struct Report {
    /// Each log that has segments.
    pub logs: Vec<LogReport>,
    /// The public keys that the copy has.
    pub keys: Vec<String>,
    /// Number of events in all logs.
    pub events: u64,
    /// What is wrong. The copy is intact if this is empty.
    pub problems: Vec<Finding>,
    /// What an auditor should know although it is no sign of a change.
    pub warnings: Vec<Finding>,
}

/// A problem or a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Path of a segment or log, or the name of a node.
    pub place: String,
    /// What was found there.
    pub text: String,
}

/// One log of one directory.
#[derive(Debug)]
pub struct LogReport {
    /// The audit directory.
    pub directory: PathBuf,
    /// The log.
    pub log: LogName,
    /// The nodes that wrote it, in order. There are several if a node has joined again.
    pub writers: Vec<Writer>,
    /// Number of segments.
    pub segments: u64,
    /// Number of events.
    pub events: u64,
    /// Events at its end that no signature covers yet.
    pub unsigned: u64,
    /// Events at its end that no kept checkpoint covers.
    pub unconfirmed: u64,
    /// Time of the first event.
    pub first: Option<Timestamp>,
    /// Time of the last event.
    pub last: Option<Timestamp>,
}

/// Verifies audit directories. With `is_partial`, a missing node is only a warning. `progress`
/// receives the number of events from time to time.
///
/// # Errors
/// A file exists, but cannot be read.
pub fn verify(
    directories: &[PathBuf],
    mut kept: Kept,
    is_partial: bool,
    progress: &mut dyn FnMut(u64),
) -> Result<Report, String> {
    let failed = |dir: &Path, log: LogName| {
        let path = dir.join(log.as_str());
        move |error: io::Error| format!("cannot read {}: {error}", path.display())
    };
    let mut clusters = BTreeSet::new();
    for (dir, log) in logs(directories) {
        clusters.extend(
            writers(dir, log)
                .map_err(failed(dir, log))?
                .into_iter()
                .map(|writer| writer.cluster),
        );
    }
    for dir in directories {
        add_kept(dir, &clusters, &mut kept).map_err(failed(dir, LogName::Checkpoints))?;
    }
    let mut run = Run {
        kept: &kept,
        progress,
        report: Report::default(),
        chains: Vec::new(),
        keys: BTreeMap::new(),
        members: BTreeMap::new(),
        vouched: BTreeMap::new(),
    };
    for (dir, log) in logs(directories) {
        run.check_log(dir, log).map_err(failed(dir, log))?;
    }
    run.check_estate(is_partial);
    Ok(run.report)
}

fn logs(directories: &[PathBuf]) -> impl Iterator<Item = (&Path, LogName)> {
    let directories = directories.iter().map(PathBuf::as_path);
    directories.flat_map(|dir| LogName::ALL.map(|log| (dir, log)))
}

/// Adds what a directory's `checkpoints` log has about these clusters.
fn add_kept(directory: &Path, clusters: &BTreeSet<String>, kept: &mut Kept) -> io::Result<()> {
    let filter = Filter {
        matches: vec![Match::new(&["event"], "checkpoint")],
        ..Filter::default()
    };
    let mut start = Start::Oldest;
    loop {
        let page = page(directory, LogName::Checkpoints, start, &filter)?;
        for record in page.records.iter().filter(|record| !record.is_unsigned) {
            // A damaged event is reported when its own log is checked.
            let is_wanted = |writer: &Writer| clusters.contains(&writer.cluster);
            let _ = kept.add_event(record.json().as_bytes(), false, is_wanted);
        }
        match page.next.filter(|_| page.has_more) {
            Some(next) => start = Start::At(next),
            None => return Ok(()),
        }
    }
}

/// A verification in progress.
struct Run<'a> {
    kept: &'a Kept,
    progress: &'a mut dyn FnMut(u64),
    report: Report,
    /// With the folder of the log.
    chains: Vec<(PathBuf, Chain)>,
    /// The keys in the copy.
    keys: BTreeMap<Writer, BTreeSet<String>>,
    /// Members that the admin logs name, and whether they were removed.
    members: BTreeMap<Writer, bool>,
    /// For each node, the others whose checkpoints or segments it has signed.
    vouched: BTreeMap<Writer, BTreeSet<Writer>>,
}

impl Run<'_> {
    fn problem(&mut self, place: &Path, text: String) {
        add(&mut self.report.problems, place, text);
    }

    fn warn(&mut self, place: &Path, text: String) {
        add(&mut self.report.warnings, place, text);
    }
}

fn add(findings: &mut Vec<Finding>, place: &Path, text: String) {
    let (place, text) = match findings.len() {
        ..FINDINGS_MAX => (place.display().to_string(), text),
        FINDINGS_MAX => ("...".to_owned(), "more are not listed".to_owned()),
        _ => return,
    };
    findings.push(Finding { place, text });
}

impl LogReport {
    fn new(directory: &Path, log: LogName) -> Self {
        Self {
            directory: directory.to_owned(),
            log,
            writers: Vec::new(),
            segments: 0,
            events: 0,
            unsigned: 0,
            unconfirmed: 0,
            first: None,
            last: None,
        }
    }

    /// Adds the next segment. What covers its first event covers all earlier segments, by the link.
    fn add(&mut self, writer: &Writer, checked: &Checked) {
        if self.writers.last() != Some(writer) {
            self.writers.push(writer.clone());
        }
        self.segments += 1;
        self.events += checked.size;
        let uncovered = |before: u64, covered: u64| match covered {
            0 => before + checked.size,
            covered => checked.size - covered,
        };
        self.unsigned = uncovered(self.unsigned, checked.signed);
        self.unconfirmed = uncovered(self.unconfirmed, checked.kept_matching);
    }
}
