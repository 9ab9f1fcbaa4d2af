//! Everything that was ever written can be decoded forever. Every sample in `tests/samples` was
//! encoded by the version that introduced it, and is never changed. A new format or command needs a
//! new sample: run this test once with `CHANCERY_BLESS=1`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use chancery_raft_store::identity_record::{IdentityRecord, Pin};
use chancery_raft_store::snapshot::{self, Encoder, Header, Origin};
use chancery_raft_store::types::{LogEntry, StoredMembership, Vote};
use chancery_raft_store::view::Table;
use chancery_raft_store::{Command, Proposal, codec};
use openraft::{EntryPayload, Membership};
use prost::Message;

use crate::sampled_commands::{attested_and_held, commands, proposal, renewed_and_held};
use crate::sampled_records::{agent_path, records};
use crate::support::{blank, log_id, members, membership, normal};

type Check = Box<dyn Fn(&[u8])>;

/// Current encoding, and whether stored bytes decode to the current value.
pub(crate) struct Sample {
    bytes: Vec<u8>,
    check: Check,
}

pub(crate) fn sample<T: PartialEq + Debug + 'static>(
    value: T,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> T + 'static,
) -> Sample {
    Sample {
        bytes: encode(&value),
        check: Box::new(move |bytes| assert_eq!(decode(bytes), value)),
    }
}

pub(crate) fn message<M: Message + Default + PartialEq + Debug + 'static>(value: M) -> Sample {
    sample(value, M::encode_to_vec, |bytes| M::decode(bytes).unwrap())
}

fn raft() -> Vec<(String, Sample)> {
    let log_entry = |entry: LogEntry| {
        sample(entry, codec::encode_log_entry, |bytes| {
            codec::decode_log_entry(bytes).unwrap()
        })
    };
    let stored = |membership: StoredMembership| {
        sample(membership, codec::encode_membership, |bytes| {
            codec::decode_membership(bytes).unwrap()
        })
    };
    let nodes = members(&[1, 2, 3, 4])
        .nodes()
        .map(|(id, node)| (*id, node.clone()))
        .collect::<BTreeMap<_, _>>();
    let joint = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4])];
    let joint = Membership::new(joint, nodes).unwrap();
    let voted = Vote {
        committed: true,
        ..crate::support::vote(7, 3)
    };
    [
        (
            "log-id",
            sample(log_id(5, 1234), codec::encode_log_id, |b| {
                codec::decode_log_id(b).unwrap()
            }),
        ),
        (
            "log-id-first",
            sample(log_id(0, 0), codec::encode_log_id, |b| {
                codec::decode_log_id(b).unwrap()
            }),
        ),
        (
            "vote",
            sample(voted, codec::encode_vote, |b| {
                codec::decode_vote(b).unwrap()
            }),
        ),
        (
            "membership",
            stored(StoredMembership::new(
                Some(log_id(2, 9)),
                members(&[1, 2, 3]),
            )),
        ),
        (
            "membership-joint",
            stored(StoredMembership::new(Some(log_id(2, 10)), joint.clone())),
        ),
        ("membership-none", stored(StoredMembership::default())),
        ("log-entry-blank", log_entry(blank(3, 17))),
        (
            "log-entry-membership",
            log_entry(membership(3, 18, &[1, 2, 3])),
        ),
        (
            "log-entry-membership-joint",
            log_entry(LogEntry {
                log_id: log_id(3, 19),
                payload: EntryPayload::Membership(joint),
            }),
        ),
        (
            "log-entry-proposal",
            log_entry(normal(3, 20, proposal(Command::BanAgent(agent_path())))),
        ),
        (
            "log-entry-attested-and-held",
            log_entry(normal(3, 21, proposal(attested_and_held()))),
        ),
        (
            "log-entry-renewed-and-held",
            log_entry(normal(3, 22, proposal(renewed_and_held()))),
        ),
    ]
    .map(|(name, sample)| (name.to_owned(), sample))
    .into()
}

fn identity() -> Sample {
    let record = || IdentityRecord {
        cluster_id: "c".into(),
        trust_domain: "example.org".into(),
        node_id: 3,
        peer_key: vec![0x30, 9],
        boot: 12,
        store_made: true,
        // The sample is older than the field, which has its zero value.
        founded: false,
        pins: vec![Pin {
            node_id: 1,
            peer_address: "a:8443".into(),
            spki_sha256: vec![1; 32],
        }],
        behind: false,
        diverged: false,
        has_safe_defaults: false,
        locations: None,
    };
    let dir = tempfile::tempdir().unwrap();
    record().save(dir.path()).unwrap();
    let bytes = fs::read(IdentityRecord::path(dir.path())).unwrap();
    let check = move |bytes: &[u8]| {
        let dir = tempfile::tempdir().unwrap();
        fs::write(IdentityRecord::path(dir.path()), bytes).unwrap();
        // It contains a key, so it has no `Debug` for `assert_eq`.
        assert!(IdentityRecord::load(dir.path()).unwrap() == Some(record()));
    };
    Sample {
        bytes,
        check: Box::new(check),
    }
}

fn snapshot() -> Sample {
    let header = || Header {
        applied: codec::encode_log_id(&log_id(5, 1234)),
        membership: codec::encode_membership(&StoredMembership::new(
            Some(log_id(2, 9)),
            members(&[1, 2]),
        )),
        cluster_id: "c".into(),
        origin: None,
    };
    let rows = || {
        vec![
            (vec![1, b'a'], vec![1; 300]),
            (vec![2, b'b'], Vec::new()),
            (vec![9, 0], vec![3]),
        ]
    };
    let mut encoder = Encoder::new(Vec::new(), header()).unwrap();
    for (key, value) in rows() {
        encoder.row(key, value).unwrap();
    }
    let check = move |bytes: &[u8]| {
        let mut found = Vec::new();
        let read = snapshot::decode(bytes, |_, part| {
            found.extend(part.into_iter().map(|(key, value)| (key, value.unwrap())));
            Ok(())
        });
        assert_eq!((read.unwrap(), found), (header(), rows()));
    };
    Sample {
        bytes: encoder.finish().unwrap(),
        check: Box::new(check),
    }
}

/// A whole backup, with rows in most tables.
fn backup() -> Sample {
    let origin = Origin {
        format: 1,
        created_at_ms: 1_800_000_000_000,
        trust_domain: "example.org".into(),
        node_id: 2,
        program_version: "0.1.0".into(),
        state_digest: Vec::new(),
        stale_ms: None,
    };
    let check = move |bytes: &[u8]| {
        let survey = snapshot::verify(bytes).unwrap();
        let mut found = survey.header.origin.clone().unwrap();
        assert_eq!(std::mem::take(&mut found.state_digest).len(), 32);
        assert_eq!(found, origin);
        // The stored backup is older than the records of logins.
        let made = [log_id(1, 17), log_id(1, 21)];
        assert!(made.contains(&survey.applied), "{}", survey.applied);
        assert_eq!(survey.cluster.id, "c");
        assert_eq!(survey.count(Table::Entries), 2);
        assert_eq!(survey.count(Table::Authorities), 3);
        crate::backup::restores(bytes);
    };
    let bytes = crate::backup::sample();
    Sample {
        bytes,
        check: Box::new(check),
    }
}

fn samples() -> Vec<(String, Sample)> {
    let single = [
        ("backup".to_owned(), backup()),
        ("identity-record".to_owned(), identity()),
        ("snapshot".to_owned(), snapshot()),
    ];
    commands()
        .into_iter()
        .chain(raft())
        .chain(records())
        .chain(crate::sampled_swarms::records())
        .chain(crate::sampled_departments::records())
        .chain(crate::sampled_sets::records())
        .chain(crate::sampled_returns::records())
        .chain(crate::sampled_signing_requests::records())
        .chain(crate::sampled_invitations::records())
        .chain(crate::sampled_locks::records())
        .chain(crate::sampled_agents::records())
        .chain(crate::sampled_faults::records())
        .chain(crate::sampled_origins::records())
        .chain(crate::sampled_revocations::records())
        .chain(crate::sampled_rotations::records())
        .chain(crate::sampled_hosts::records())
        .chain(single)
        .collect()
}

fn file(name: &str) -> PathBuf {
    Path::new("tests/samples").join(format!("{name}.hex"))
}

/// Hex in several lines, so that a diff shows where something changed.
fn to_text(bytes: &[u8]) -> String {
    bytes
        .chunks(32)
        .map(|line| hex::encode(line) + "\n")
        .collect()
}

fn from_text(text: &str) -> Vec<u8> {
    hex::decode(text.split_whitespace().collect::<String>()).unwrap()
}

#[test]
fn decode_stored_sample_returns_its_value() {
    write_missing_samples();
    for (name, sample) in samples() {
        (sample.check)(&sample.bytes);
        let Ok(text) = fs::read_to_string(file(&name)) else {
            panic!("no sample {name}: write it once and keep it")
        };
        (sample.check)(&from_text(&text));
    }
}

#[test]
fn every_stored_sample_is_checked() {
    let known: BTreeSet<PathBuf> = samples().into_iter().map(|(name, _)| file(&name)).collect();
    for found in fs::read_dir(file("x").parent().unwrap()).unwrap() {
        let path = found.unwrap().path();
        assert!(
            known.contains(&path),
            "{} is not checked by any test",
            path.display()
        );
    }
}

#[test]
fn every_command_has_a_sample() {
    let sampled: BTreeSet<String> = commands().into_iter().map(|(name, _)| name).collect();
    // An empty message for each possible field number of a command.
    let known = (10u32..200).filter_map(|tag| {
        let mut bytes = Vec::new();
        prost::encoding::encode_key(tag, prost::encoding::WireType::LengthDelimited, &mut bytes);
        bytes.push(0);
        codec::decode_proposal(&bytes).ok()?.command
    });
    let known: BTreeSet<String> = known
        .map(|command| format!("command-{}", command.name()))
        .collect();
    assert!(known.len() >= 31);
    assert_eq!(sampled, known);
}

#[test]
fn decode_unknown_command_is_refused() {
    // Field 199 stands for a command of a newer version.
    let mut newer = Proposal {
        time_ms: 5,
        ..Proposal::default()
    }
    .encode_to_vec();
    prost::encoding::encode_key(199, prost::encoding::WireType::LengthDelimited, &mut newer);
    newer.push(0);
    let advice = codec::decode_proposal(&newer).unwrap_err().advised();
    assert!(
        advice.ends_with("run that version on this node"),
        "{advice}"
    );
    codec::decode_log_id(&[]).unwrap_err();
    let mut entry = codec::encode_log_entry(&blank(1, 1));
    codec::decode_log_entry(&entry).unwrap();
    entry.truncate(entry.len() - 2);
    codec::decode_log_entry(&entry).unwrap_err();
    let unknown = normal(
        1,
        1,
        Proposal {
            time_ms: 5,
            ..Proposal::default()
        },
    );
    codec::decode_log_entry(&codec::encode_log_entry(&unknown)).unwrap_err();
}

/// Writes missing samples if `CHANCERY_BLESS` is set.
fn write_missing_samples() {
    if std::env::var_os("CHANCERY_BLESS").is_none() {
        return;
    }
    fs::create_dir_all(file("x").parent().unwrap()).unwrap();
    for (name, sample) in samples() {
        if !file(&name).exists() {
            fs::write(file(&name), to_text(&sample.bytes)).unwrap();
        }
    }
}
