//! Members of the last release and of this version run in one cluster, so both must compute the same
//! state from the same log. `recorded-logs/` has logs at the feature level of each release, with the
//! digest and the outcome that the release computed after each log entry. Such a file never changes: if
//! this test fails, a rule has changed that needs a new command or a higher feature level.
//!
//! The logs are the proposals of that release's tests of `apply`, some random ones, and its sample of
//! each command. `make samples` records them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{env, fs};

use chancery_raft_store::apply::{apply, fold_digest};
use chancery_raft_store::command::{FEATURE_LEVEL, OLDEST_LEVEL};
use chancery_raft_store::view::Writes;
use chancery_raft_store::{Proposal, codec};
use proptest::strategy::{Strategy as _, ValueTree as _};
use proptest::test_runner::TestRunner;
use prost::Message;

use crate::sampled_commands::{one_of_each, proposal};
use crate::support::{Map, Rows, at, commands, found, write_to};

/// Limits that keep a recording small.
const LOGS_OF_A_TEST_MAX: usize = 4;
const ENTRIES_MAX: usize = 200;
const PROPOSAL_BYTES_MAX: usize = 16 << 10;
const RANDOM_LOGS: usize = 16;

#[derive(Message)]
struct Recording {
    #[prost(message, repeated, tag = "1")]
    logs: Vec<Log>,
}

#[derive(Clone, Message)]
struct Log {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<Recorded>,
}

#[derive(Clone, PartialEq, Message)]
struct Recorded {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(bytes = "vec", tag = "2")]
    proposal: Vec<u8>,
    /// CRC-32 of the state's digest.
    #[prost(fixed32, tag = "3")]
    digest: u32,
    /// CRC-32 of the encoded outcome.
    #[prost(fixed32, tag = "4")]
    outcome: u32,
}

impl Recorded {
    fn without_results(index: u64, proposal: &Proposal) -> Self {
        Self {
            index,
            proposal: codec::encode_proposal(proposal),
            ..Self::default()
        }
    }
}

/// The proposals of one cluster in a test. They are written to the folder `CHANCERY_NOTE_PROPOSALS`, if that is set.
pub(crate) struct Notes {
    folder: Option<PathBuf>,
    entries: Vec<Recorded>,
}

impl Default for Notes {
    fn default() -> Self {
        Self {
            folder: env::var_os("CHANCERY_NOTE_PROPOSALS").map(PathBuf::from),
            entries: Vec::new(),
        }
    }
}

impl Notes {
    pub(crate) fn add(&mut self, index: u64, proposal: &Proposal) {
        if self.folder.is_some() && self.entries.len() < ENTRIES_MAX {
            self.entries
                .push(Recorded::without_results(index, proposal));
        }
    }
}

impl Drop for Notes {
    fn drop(&mut self) {
        if let Some(folder) = &self.folder {
            let thread = std::thread::current();
            let log = Log {
                name: thread.name().unwrap_or_default().into(),
                entries: std::mem::take(&mut self.entries),
            };
            let (_, path) = tempfile::NamedTempFile::new_in(folder)
                .unwrap()
                .keep()
                .unwrap();
            fs::write(path, log.encode_to_vec()).unwrap();
        }
    }
}

fn file(level: u32) -> PathBuf {
    format!("tests/recorded-logs/level-{level}.lz4").into()
}

/// By level. The level of this version has none before its release.
fn recordings() -> Vec<(u32, Recording)> {
    if let Some(notes) = env::var_os("CHANCERY_RECORD_PROPOSALS") {
        record(Path::new(&notes));
    }
    let levels = OLDEST_LEVEL..=FEATURE_LEVEL;
    let levels = levels.filter(|level| *level < FEATURE_LEVEL || file(*level).exists());
    let read = |level| {
        let bytes = fs::read(file(level)).unwrap();
        let bytes = lz4_flex::block::decompress_size_prepended(&bytes).unwrap();
        (level, Recording::decode(bytes.as_slice()).unwrap())
    };
    levels.map(read).collect()
}

/// Writes the file of this version's level, from the folder of [`Notes`].
fn record(notes: &Path) {
    let mut logs = [noted_logs(notes), generated_logs()].concat();
    for log in &mut logs {
        log.entries = computed(log).collect();
    }
    let bytes = Recording { logs }.encode_to_vec();
    let bytes = lz4_flex::block::compress_prepend_size(&bytes);
    fs::write(file(FEATURE_LEVEL), bytes).unwrap();
}

fn noted_logs(folder: &Path) -> Vec<Log> {
    let mut by_test = BTreeMap::<String, BTreeSet<Vec<u8>>>::new();
    for file in fs::read_dir(folder).unwrap() {
        let bytes = fs::read(file.unwrap().path()).unwrap();
        let name = Log::decode(bytes.as_slice()).unwrap().name;
        by_test.entry(name).or_default().insert(bytes);
    }
    assert!(by_test.len() > 100, "only {} tests", by_test.len());
    let logs = by_test
        .values()
        .flat_map(|logs| logs.iter().take(LOGS_OF_A_TEST_MAX));
    let mut logs = Vec::from_iter(logs.map(|bytes| Log::decode(bytes.as_slice()).unwrap()));
    for log in &mut logs {
        log.entries.retain(|entry| {
            entry.proposal.len() <= PROPOSAL_BYTES_MAX
                && codec::decode_proposal(&entry.proposal).is_ok()
        });
    }
    logs
}

fn generated_logs() -> Vec<Log> {
    let log = |name: String, proposals: Vec<Proposal>| {
        let proposals = [at(1, found("cluster"))].into_iter().chain(proposals);
        let entries = (1..).zip(proposals);
        Log {
            name,
            entries: entries
                .map(|(index, p)| Recorded::without_results(index, &p))
                .collect(),
        }
    };
    // Without a request ID, so that none counts as the repetition of another.
    let sampled = one_of_each().map(|command| {
        let name = format!("the sample of {}", command.name());
        log(
            name,
            vec![Proposal {
                request: None,
                ..proposal(command)
            }],
        )
    });
    let mut runner = TestRunner::deterministic();
    let proposals = proptest::collection::vec(commands::proposal(), ENTRIES_MAX);
    let random = (0..RANDOM_LOGS).map(|number| {
        let proposals = proposals.new_tree(&mut runner).unwrap().current();
        log(format!("random log {number}"), proposals)
    });
    sampled.chain(random).collect()
}

/// The log entries with the results of this version, until it cannot apply one.
fn computed(log: &Log) -> impl Iterator<Item = Recorded> {
    let mut rows = Rows::new();
    let mut digest = Vec::new();
    log.entries.iter().map_while(move |recorded| {
        let proposal = codec::decode_proposal(&recorded.proposal).unwrap();
        let applied = apply(&Map(&rows), &Writes::new(), recorded.index, &proposal).ok()?;
        digest = fold_digest(&digest, recorded.index, &applied.writes);
        write_to(&mut rows, applied.writes);
        Some(Recorded {
            digest: crc32fast::hash(&digest),
            outcome: crc32fast::hash(&applied.outcome.encode_to_vec()),
            ..recorded.clone()
        })
    })
}

#[test]
fn apply_recorded_logs_gives_the_digests_and_outcomes_of_their_release() {
    for (level, recording) in recordings() {
        for log in &recording.logs {
            let mut computed = computed(log);
            for recorded in &log.entries {
                assert!(
                    computed.next().as_ref() == Some(recorded),
                    "level {level}: log entry {} of {} has another result: {:?}",
                    recorded.index,
                    log.name,
                    codec::decode_proposal(&recorded.proposal).unwrap().command
                );
            }
        }
    }
}

#[test]
fn recorded_logs_have_every_command_of_their_level() {
    for (level, recording) in recordings() {
        let entries = recording.logs.into_iter().flat_map(|log| log.entries);
        let recorded: BTreeSet<_> = entries
            .filter_map(|entry| codec::decode_proposal(&entry.proposal).unwrap().command)
            .map(|command| command.name())
            .collect();
        let of_level = one_of_each().filter(|c| c.feature_level().is_none_or(|l| l <= level));
        let names = of_level.map(|command| command.name());
        let missing = Vec::from_iter(names.filter(|name| !recorded.contains(name)));
        assert!(missing.is_empty(), "level {level} lacks {missing:?}");
    }
}
