//! Members of the last release and of this version run in one cluster, so both must compute the same
//! state from the same log. `recorded-logs.lz4` has logs at feature level 24, with the digest and the
//! outcome that version 0.5.0 computed after each log entry. The file never changes: if this test
//! fails, a rule has changed that needs a new command or a higher feature level.
//!
//! The logs are the proposals of that version's tests of `apply`, some of its random ones, and its
//! sample of each command.

use std::collections::BTreeSet;

use chancery_raft_store::apply::{apply, fold_digest};
use chancery_raft_store::codec;
use chancery_raft_store::view::Writes;
use prost::Message;

use crate::support::{Map, Rows, write_to};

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

fn recording() -> Recording {
    let bytes =
        lz4_flex::block::decompress_size_prepended(include_bytes!("recorded-logs.lz4")).unwrap();
    Recording::decode(bytes.as_slice()).unwrap()
}

/// The log entries with the results of this version.
fn computed(log: &Log) -> Vec<Recorded> {
    let mut rows = Rows::new();
    let mut digest = Vec::new();
    let compute = |recorded: &Recorded| {
        let proposal = codec::decode_proposal(&recorded.proposal).unwrap();
        let applied = apply(&Map(&rows), &Writes::new(), recorded.index, &proposal).unwrap();
        digest = fold_digest(&digest, recorded.index, &applied.writes);
        write_to(&mut rows, applied.writes);
        Recorded {
            digest: crc32fast::hash(&digest),
            outcome: crc32fast::hash(&applied.outcome.encode_to_vec()),
            ..recorded.clone()
        }
    };
    log.entries.iter().map(compute).collect()
}

#[test]
fn apply_recorded_logs_gives_the_digests_and_outcomes_of_the_last_release() {
    for log in recording().logs {
        for (recorded, computed) in log.entries.iter().zip(computed(&log)) {
            assert!(
                *recorded == computed,
                "log entry {} of {} has another result: {:?}",
                recorded.index,
                log.name,
                codec::decode_proposal(&recorded.proposal).unwrap().command
            );
        }
    }
}

#[test]
fn recorded_logs_have_every_command_of_level_24() {
    let entries = recording().logs.into_iter().flat_map(|log| log.entries);
    let recorded: BTreeSet<_> = entries
        .filter_map(|entry| codec::decode_proposal(&entry.proposal).unwrap().command)
        .map(|command| command.name())
        .collect();
    assert_eq!(recorded.len(), 93, "{recorded:?}");
}
