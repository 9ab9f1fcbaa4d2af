//! Each way to change a log, and what verification says about it.

use std::fs;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::bundle::frames;
use crate::merkle::{WIDTH, leaf_hash};

fn events_of(segment: &SegmentDir, number: u64) -> Vec<String> {
    let mut bundle = Vec::new();
    segment.read_bundle(number, &mut bundle).unwrap();
    let text = |frame: crate::bundle::Frame<'_>| String::from_utf8(frame.event.to_vec()).unwrap();
    frames(&bundle).map(text).collect()
}

/// Changes the events of a full bundle, and writes it with the right lengths.
pub(super) fn edit(segment: &SegmentDir, number: u64, change: impl FnOnce(&mut Vec<String>)) {
    let mut events = events_of(segment, number);
    change(&mut events);
    let framed = |event: &String| [&(event.len() as u16).to_be_bytes(), event.as_bytes()].concat();
    let bytes: Vec<u8> = events.iter().flat_map(framed).collect();
    fs::write(segment.bundle_path(number, WIDTH), bytes).unwrap();
}

/// A log that its node wrote anew with these events, under the same name.
fn rewritten(events: &Events) -> (Home, String) {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    log.append(at(0), events).unwrap();
    log.finish_segment().unwrap();
    (home, log.checkpoint().unwrap().to_string())
}

#[test]
fn verify_edited_bundle_names_the_event() {
    type Change = fn(&mut Vec<String>);
    let cases: [(Change, &[&str]); 7] = [
        (|_| (), &[]),
        (
            |e| e[44] = e[44].replace("/w/300", "/w/other"),
            &["event 300 was changed"],
        ),
        (
            |e| e[44] = e[44].replace("\"index\":300", "\"index\":9"),
            &["event 300 was changed"],
        ),
        (|e| drop(e.remove(44)), &["event 300 was removed"]),
        (
            |e| drop(e.drain(44..50)),
            &["events 300 to 305 were removed"],
        ),
        (
            |e| e.swap(44, 45),
            &["event 300 is out of order: it comes after event 301"],
        ),
        (
            |e| e.insert(50, e[44].clone()),
            &["event 300 is repeated: it comes after event 305"],
        ),
    ];
    for (change, expected) in cases {
        let home = Home::with_segments(2);
        edit(&home.segments()[0], 1, change);
        assert_eq!(home.problems(), expected);
    }
}

#[test]
fn verify_edit_with_a_text_editor_names_the_event() {
    let home = Home::with_segments(1);
    let path = home.segments()[0].bundle_path(0, WIDTH);
    let mut bytes = fs::read(&path).unwrap();
    let at = memchr::memmem::find(&bytes, b"/w/77\"").unwrap();
    bytes.splice(at..at + 5, *b"/somebody/else");
    fs::write(path, bytes).unwrap();
    assert_eq!(home.problems(), ["event 77 was changed"]);
}

#[test]
fn verify_event_changed_with_its_tile_is_found_by_the_checkpoint() {
    let home = Home::with_segments(1);
    let segment = &home.segments()[0];
    edit(segment, 1, |events| {
        events[0] = events[0].replace("/w/256", "/w/x")
    });
    let hashes: Vec<_> = events_of(segment, 1)
        .iter()
        .flat_map(|e| leaf_hash(e.as_bytes()))
        .collect();
    fs::write(segment.hashes_path(0, 1, WIDTH), hashes).unwrap();
    assert!(home.problems()[0].starts_with("an event from 0 to 600 was changed"));
}

#[test]
fn verify_missing_file_or_segment_names_it() {
    let missing = |name| {
        format!("segment 20260101T00000{name}.000Z is missing, and retention did not delete it")
    };
    for (segment, file, expected) in [
        (0, "", missing(0)),
        (1, "", missing(1)),
        (
            1,
            "tile/entries/001",
            "events 256 to 600 were removed".to_owned(),
        ),
        (
            2,
            "tile/entries/002.p",
            "events 512 to 600 were removed".to_owned(),
        ),
        (
            1,
            "tile/0/001",
            "the file tile/0/001 is missing; the signed events are unchanged".to_owned(),
        ),
        (2, "checkpoint", "its checkpoint is missing".to_owned()),
        (1, "key", "its key is missing or damaged".to_owned()),
    ] {
        let home = Home::with_segments(3);
        let path = home.segments()[segment].0.join(file);
        fs::remove_file(&path)
            .or_else(|_| fs::remove_dir_all(&path))
            .unwrap();
        assert_eq!(home.problems(), [expected]);
    }
}

#[test]
fn verify_log_signed_again_is_found_only_by_kept_checkpoints() {
    let (original, kept) = rewritten(&svids(1..500));
    let intact = report(&[&original], &kept);
    assert_eq!(
        (problems(&intact).len(), intact.logs[0].unconfirmed),
        (0, 0)
    );
    for (events, expected) in [
        (svids(1..400), "it was shortened and signed again"),
        (
            svids(2..900),
            "it was changed and signed again: an event from 0 to 499 differs",
        ),
    ] {
        let (home, _) = rewritten(&events);
        assert_eq!(home.problems(), [""; 0]);
        let found = problems(&report(&[&home], &kept));
        assert!(
            found.len() == 1 && found[0].starts_with(expected),
            "{found:?}"
        );
    }
}

#[test]
fn verify_newest_segment_removed_is_found_by_kept_checkpoints() {
    let home = Home::with_segments(2);
    let newest = &home.segments()[1];
    let kept = fs::read_to_string(newest.checkpoint_path()).unwrap();
    fs::remove_dir_all(&newest.0).unwrap();
    assert_eq!(home.problems(), [""; 0]);
    let expected = "segment 20260101T000001.000Z is missing, although a kept checkpoint names it";
    assert_eq!(problems(&report(&[&home], &kept)), [expected]);
}

#[test]
fn verify_unsigned_deletion_excuses_nothing() {
    let home = Home::with_segments(2);
    let mut forged = Events::default();
    forged
        .add("segments_deleted")
        .field("through", "20260101T000000.000Z");
    home.log(1, LogName::Admin).append(at(9), &forged).unwrap();
    fs::remove_dir_all(&home.segments()[0].0).unwrap();
    assert!(home.problems()[0].starts_with("segment 20260101T000000.000Z is missing"));
}

fn deletion(through: &str) -> Events {
    let mut events = Events::default();
    events.add("segments_deleted").field("through", through);
    events
}

#[test]
fn verify_deletion_that_a_restart_signed_excuses_nothing() {
    let home = Home::with_segments(2);
    let forged = deletion("20260101T000000.000Z");
    home.log(1, LogName::Admin).append(at(9), &forged).unwrap();
    fs::remove_dir_all(&home.segments()[0].0).unwrap();
    let restarted = home.log(1, LogName::Admin);
    restarted.append(at(10), &svids(1..2)).unwrap();
    let report = report(&[&home], "");
    assert!(problems(&report)[0].starts_with("segment 20260101T000000.000Z is missing"));
    assert!(
        report.warnings[0]
            .text
            .contains("from 0 on had no signature")
    );
}

#[test]
fn verify_deletion_of_the_newest_segment_or_by_an_unknown_node_excuses_nothing() {
    // The node that records the deletion, and the segments that are removed.
    for (node, removed) in [(1, 1..2), (99, 1..2), (99, 0..2)] {
        let home = Home::with_segments(2);
        home.signed(1, LogName::Issuance, 0, &svids(1..2));
        let segments = home.segments();
        let kept = fs::read_to_string(segments[1].checkpoint_path()).unwrap();
        for segment in &segments[removed] {
            fs::remove_dir_all(&segment.0).unwrap();
        }
        let log = home.log(node, LogName::Admin);
        log.append(at(9), &deletion("20270101T000000.000Z"))
            .unwrap();
        log.sign().unwrap();
        let expected =
            "segment 20260101T000001.000Z is missing, although a kept checkpoint names it";
        assert_eq!(
            problems(&report(&[&home], &kept)).last().unwrap(),
            expected,
            "{node}"
        );
    }
}

#[test]
fn verify_member_event_that_a_restart_signed_still_requires_its_logs() {
    for action in ["created", "deleted"] {
        let home = Home::new();
        let mut events = Events::default();
        events
            .add("state_changed")
            .field("object", "member")
            .field("name", "2")
            .field("action", action);
        home.log(1, LogName::Admin).append(at(0), &events).unwrap();
        let restarted = home.log(1, LogName::Admin);
        restarted.append(at(1), &svids(1..2)).unwrap();
        let problems = home.problems();
        assert!(problems[0].starts_with("its logs are missing"), "{action}");
    }
}

#[test]
fn verify_bundle_after_the_end_is_a_problem() {
    let home = Home::with_segments(1);
    let segment = &home.segments()[0];
    fs::copy(segment.bundle_path(0, WIDTH), segment.bundle_path(4, WIDTH)).unwrap();
    assert!(home.problems()[0].starts_with("the file tile/entries/004 is not part of the log"));
}

#[test]
fn verify_uses_the_checkpoints_that_other_nodes_kept() {
    let (first, note) = rewritten(&svids(1..500));
    let second = Home::new();
    let mut events = Events::default();
    events
        .add("checkpoint")
        .field("note", note)
        .field("key", key(1).public().to_string());
    second.signed(2, LogName::Checkpoints, 0, &events);
    let found = |first: &Home| problems(&report(&[first, &second], ""));
    assert_eq!(found(&first), [""; 0]);
    assert!(found(&rewritten(&svids(2..900)).0)[0].starts_with("it was changed and signed again"));
    // The copy of the first node may be older than that of the second.
    let shorter = report(&[&rewritten(&svids(1..400)).0, &second], "");
    assert!(shorter.problems.is_empty() && shorter.warnings[0].text.contains("100 more events"));

    let alone = report(&[&second], "");
    assert_eq!(alone.problems[0].place, "node 1 of cluster c1");
    let other_key = Home::new();
    let writer = key(1).public().writer.clone();
    let forger = Arc::new(SigningKey::derive(writer, b"other"));
    let log = Log::new(other_key.path(), LogName::Admin, forger, FOR_EVER);
    log.append(at(0), &svids(1..500)).unwrap();
    assert!(found(&other_key)[0].starts_with("its key was replaced"));
}

#[test]
fn read_checkpoints_as_people_save_them_gives_the_same_or_names_the_cause() {
    let (_, note) = rewritten(&svids(1..5));
    let json = serde_json::json!({"note": note, "key": key(1).public().to_string()});
    let read = |bytes: &[u8]| Kept::default().read(&mut &*bytes, "kept.txt");
    let indented: String = note.lines().map(|line| format!("  {line} \n")).collect();
    for saved in [
        format!("\u{feff}{}", note.replace('\n', "\r\n")),
        format!("From the mail of Monday:\n\n{indented}\nRegards"),
        note.trim_end().to_owned(),
        format!("{json}\n{{\"after\":{{\"hint\":\"note\"}}}}\n{{\"request\":{{\"note\":1}}}}"),
        format!("{}\n{json}\r\n", "x".repeat(100_000)),
    ] {
        assert_eq!(read(saved.as_bytes()), Ok(1), "{saved:.300}");
    }
    for (bytes, cause) in [
        (&b"\x1f\x8b"[..], "kept.txt is compressed"),
        (b"", "kept.txt has no checkpoints"),
        (
            note.replace('\u{2014}', "?").as_bytes(),
            "kept.txt, line 1: the checkpoint is damaged",
        ),
    ] {
        assert!(read(bytes).unwrap_err().starts_with(cause), "{cause}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn verify_any_changed_byte_is_a_problem(file in 0usize..8, place: prop::sample::Index, bit in 0u8..8) {
        let files = [
            "tile/entries/000", "tile/entries/002.p/89", "tile/0/001", "tile/0/002.p/89", "tile/1/000.p/2",
            "tile/entries/001", "checkpoint", "key",
        ];
        let home = Home::with_segments(1);
        let path = home.segments()[0].0.join(files[file]);
        let mut bytes = fs::read(&path).unwrap();
        let at = place.index(bytes.len());
        prop_assume!(file < 6 || !bytes[at].is_ascii_whitespace());
        bytes[at] ^= 1 << bit;
        fs::write(&path, &bytes).unwrap();
        prop_assert!(!home.problems().is_empty());
        prop_assert!(home.records(LogName::Admin, &Filter::default()).len() <= 601);
        crate::read_as_every_input(&bytes);
    }
}
