//! The raw results of one instance, as one line of JSON.

use std::path::{Path, PathBuf};

use chancery_identity::text::to_utf_8;
use hdrhistogram::{Counter, Histogram};
use serde::{Deserialize, Serialize};

use super::{Instance, MergeError};
use crate::event::ExecutedEvent;
use crate::fault::Fault;
use crate::measure::micros;
use crate::report::{Machine, Servers, Source, Used};
use crate::scenario::Scenario;

/// Name of the file in the folder of a report.
const FILE: &str = "histograms.json";
/// How the line begins, so that it can be found in a log.
const START: &[u8] = b"{\"histograms_format\":";
const FORMAT: u32 = 1;
/// Limits of what is read.
const FILE_BYTES_MAX: u64 = 1 << 30;
pub(super) const NODES_MAX: usize = 1000;
const BINS_MAX: usize = 1000;
/// Largest sum of all counts of an instance. Sums of all instances then cannot overflow.
const COUNTS_MAX: u64 = 1 << 40;

/// The buckets of a histogram that are not empty: microseconds and count.
pub(super) type Buckets = Vec<(u64, u64)>;

/// The raw results of one instance. Times are in microseconds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Histograms {
    histograms_format: u32,
    pub(super) instance: Instance,
    pub(super) name: String,
    pub(super) scenario: Scenario,
    pub(super) is_rate_given: bool,
    pub(super) servers: Servers,
    pub(super) machine: Machine,
    pub(super) took_us: u64,
    pub(super) pause_max_us: u64,
    pub(super) due: u64,
    pub(super) late: Buckets,
    /// Name of each node, and its results by stream.
    pub(super) nodes: Vec<(String, Vec<Results>)>,
    /// Stream, error and count.
    pub(super) failures: Vec<(usize, Fault, u64)>,
    /// Results by interval of the curves.
    pub(super) bins: Vec<Results>,
    /// Successful, failed and refused operations of each agent, and their mean latency.
    pub(super) agents: Vec<(u32, u32, u32, u64)>,
    pub(super) servers_used: Vec<Used>,
    pub(super) own_used: Used,
    pub(super) metered_us: u64,
    pub(super) events: Vec<ExecutedEvent>,
    pub(super) verified: u64,
}

/// The results of a group of operations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Results {
    /// Operations that ended successfully in the period.
    pub(super) done: u64,
    pub(super) failed: u64,
    pub(super) latency: Buckets,
}

impl Histograms {
    /// The results of a measurement by `instance`.
    pub fn new(instance: Instance, source: &Source<'_>) -> Self {
        let (outcome, measured) = (source.outcome, &source.outcome.measured);
        let all = &measured.all;
        let nodes = outcome.nodes.iter().enumerate().map(|(node, name)| {
            let streams = (0..outcome.operations.len()).map(|stream| Results {
                done: all.on_time[stream][node],
                failed: all.failed[stream][node],
                latency: buckets(&all.latency[stream][node]),
            });
            (name.clone(), streams.collect())
        });
        let failures = all.failures.iter().map(|((stream, code), failure)| {
            let fault = Fault {
                code: code.clone(),
                message: failure.message.clone(),
                kind: failure.kind,
            };
            (*stream, fault, failure.count)
        });
        let bins = all.bins.iter().take(BINS_MAX).map(|bin| Results {
            done: bin.done,
            failed: bin.failed,
            latency: bin.latency.as_ref().map(buckets).unwrap_or_default(),
        });
        let agents = measured.agents.iter();
        let agents = agents.map(|of| (of.done, of.failed, of.refused, micros(of.latency)));
        Self {
            histograms_format: FORMAT,
            instance,
            name: source.name.to_owned(),
            scenario: source.scenario.clone(),
            is_rate_given: source.is_rate_given,
            servers: source.servers.clone(),
            machine: source.machine.clone(),
            took_us: micros(outcome.took),
            pause_max_us: micros(measured.pause_max),
            due: all.due,
            late: buckets(&all.late),
            nodes: nodes.collect(),
            failures: failures.collect(),
            bins: bins.collect(),
            agents: agents.collect(),
            servers_used: outcome.servers.clone(),
            own_used: outcome.own.clone(),
            metered_us: micros(outcome.metered),
            events: outcome.events.clone(),
            verified: outcome.verified,
        }
    }

    /// The line, with its end.
    ///
    /// # Errors
    /// A value has no form in JSON.
    pub fn line(&self) -> std::io::Result<String> {
        Ok(serde_json::to_string(self)? + "\n")
    }

    /// Writes the line into the folder of a report.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, folder: &Path) -> Result<(), MergeError> {
        let path = folder.join(FILE);
        let written = self.line().and_then(|line| std::fs::write(&path, line));
        written.map_err(|error| file_error(path, &error))
    }

    /// Reads the folder of a report, or a file with such lines among others.
    ///
    /// # Errors
    /// The file cannot be read, is invalid, or has no such line.
    pub fn read(path: &Path) -> Result<Vec<Self>, MergeError> {
        use std::io::Read as _;

        let path = match path.is_dir() {
            true => path.join(FILE),
            false => path.to_owned(),
        };
        let mut text = Vec::new();
        let read = std::fs::File::open(&path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text));
        match read {
            Err(error) => Err(file_error(path, &error)),
            Ok(bytes) if bytes as u64 > FILE_BYTES_MAX => {
                Err(file_error(path, &"it is larger than 1 GiB"))
            }
            Ok(_) => Self::parse(&text).map_err(|why| file_error(path, &why)),
        }
    }

    /// Parses the lines of `text` that have histograms.
    ///
    /// # Errors
    /// There is no such line, or one is invalid.
    pub fn parse(text: &[u8]) -> Result<Vec<Self>, String> {
        let text = to_utf_8(text);
        let lines = text.split(|byte| *byte == b'\n').enumerate();
        let lines = lines.filter(|(_, line)| line.starts_with(START));
        let found = lines.map(|(at, line)| {
            let parsed = serde_json::from_slice::<Self>(line).map_err(|e| e.to_string());
            let checked = parsed.and_then(|parsed| parsed.check().map(|()| parsed));
            checked.map_err(|why| format!("the histograms in line {} are invalid: {why}", at + 1))
        });
        let found: Vec<_> = found.collect::<Result<_, _>>()?;
        match found.is_empty() {
            true => Err("it has no histograms; run with --instances, and with --report or --print-histograms".into()),
            false => Ok(found),
        }
    }

    fn check(&self) -> Result<(), String> {
        if self.histograms_format != FORMAT {
            let format = self.histograms_format;
            return Err(format!(
                "their format is {format}, but this version reads {FORMAT}"
            ));
        }
        self.instance.check()?;
        if let Some(problem) = self.scenario.problems().pop() {
            return Err(problem);
        }
        let streams = self.scenario.streams().len();
        let has_shape = (1..=NODES_MAX).contains(&self.nodes.len())
            && self
                .nodes
                .iter()
                .all(|(_, results)| results.len() == streams)
            && self.failures.iter().all(|(stream, ..)| *stream < streams)
            && self.bins.len() <= BINS_MAX;
        if !has_shape {
            return Err("their nodes, operations or intervals do not fit the scenario".into());
        }
        let results = self
            .nodes
            .iter()
            .flat_map(|(_, results)| results)
            .chain(&self.bins);
        let buckets = results.clone().flat_map(|of| &of.latency).chain(&self.late);
        let counts = results
            .flat_map(|of| [of.done, of.failed])
            .chain(buckets.map(|(_, count)| *count))
            .chain(self.failures.iter().map(|(.., count)| *count))
            .chain([self.due, self.verified]);
        match counts.fold(0, u64::saturating_add) <= COUNTS_MAX {
            true => Ok(()),
            false => Err("their counts are too large".into()),
        }
    }
}

fn buckets<T: Counter + Into<u64>>(of: &Histogram<T>) -> Buckets {
    let buckets = of.iter_recorded();
    buckets
        .map(|bucket| (bucket.value_iterated_to(), bucket.count_at_value().into()))
        .collect()
}

fn file_error(path: PathBuf, why: &dyn ToString) -> MergeError {
    let why = why.to_string();
    MergeError::File { path, why }
}
