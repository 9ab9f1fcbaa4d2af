//! Appending, recovery and retention.

use std::fs;
use std::io::Write as _;

use super::*;
use crate::merkle::WIDTH;

fn files_below(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for item in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = item.file_name().into_string().unwrap();
        match item.path().is_dir() {
            true => found.extend(
                files_below(&item.path())
                    .iter()
                    .map(|file| format!("{name}/{file}")),
            ),
            false => found.push(name),
        }
    }
    found.sort();
    found
}

#[test]
fn sign_repeatedly_leaves_only_the_tiles_of_the_last_checkpoint() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    for numbers in [1..10, 10..256, 256..300, 300..515] {
        log.append(at(0), &svids(numbers)).unwrap();
        log.sign().unwrap();
        assert_eq!(home.problems(), [""; 0]);
    }
    log.finish_segment().unwrap();
    let files = "checkpoint finished key tile/0/000 tile/0/001 tile/0/002.p/3 tile/1/000.p/2 \
                 tile/entries/000 tile/entries/001 tile/entries/002.p/3";
    assert_eq!(files_below(&home.segments()[0].0).join(" "), files);
    assert_eq!(log.checkpoint().unwrap().size, 515);
}

#[test]
fn upkeep_without_events_writes_nothing() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    log.recover().unwrap();
    log.sign().unwrap();
    assert!(!log.rotate(at(9 * DAY)).unwrap());
    assert_eq!(log.retain(at(9 * DAY), at(9 * DAY)).unwrap(), 0);
    assert_eq!(files_below(home.path()), [""; 0]);
}

#[test]
fn recover_cut_at_any_byte_keeps_whole_events_and_damages_no_later_one() {
    // Bytes that are cut off the last event, and what a power failure may leave in their place.
    for (cut, rest) in [(0, 0), (1, 0), (30, 0), (91, 0), (30, 500), (0, 4_096)] {
        let home = Home::new();
        let log = home.log(1, LogName::Admin);
        log.append(at(0), &svids(1..200)).unwrap();
        log.sign().unwrap();
        log.append(at(1), &svids(200..300)).unwrap();
        drop(log);
        let path = home.segments()[0].bundle_path(1, WIDTH);
        let mut file = fs::File::options().append(true).open(path).unwrap();
        file.set_len(file.metadata().unwrap().len() - cut).unwrap();
        file.write_all(&vec![0; rest]).unwrap();

        let log = home.log(1, LogName::Admin);
        let found = log.recover().unwrap().unwrap();
        assert_eq!(found.unsigned_events, if cut == 0 { 100 } else { 99 });
        assert_eq!(found.torn_bytes > 0, (cut, rest) != (0, 0), "{cut} {rest}");
        log.append(at(2), &svids(300..301)).unwrap();
        log.sign().unwrap();
        assert_eq!(home.problems(), [""; 0]);
        assert_eq!(home.having("/w/").len() as u64, 200 + found.unsigned_events);
        assert_eq!(home.having("\"recovered\":{\"unsigned_events\"").len(), 1);
    }
}

#[test]
fn recover_changed_segment_does_not_sign_it() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    log.append(at(0), &svids(1..300)).unwrap();
    log.sign().unwrap();
    drop(log);
    let segment = &home.segments()[0];
    super::verify::edit(segment, 0, |events| {
        events[7] = events[7].replace("/w/7", "/w/X")
    });
    let before = fs::read(segment.checkpoint_path()).unwrap();

    let log = home.log(1, LogName::Admin);
    assert!(log.recover().unwrap().unwrap().damage.is_some());
    log.append(at(1), &svids(1..2)).unwrap();
    assert_eq!(fs::read(segment.checkpoint_path()).unwrap(), before);
    assert_eq!(home.problems(), ["event 7 was changed"]);
}

#[test]
fn append_as_another_node_continues_the_chain() {
    let home = Home::new();
    home.log(1, LogName::Admin)
        .append(at(0), &svids(1..300))
        .unwrap();
    let log = home.log(4, LogName::Admin);
    log.append(at(1), &svids(1..2)).unwrap();
    log.sign().unwrap();
    let report = report(&[&home], "");
    assert_eq!(problems(&report), [""; 0]);
    assert_eq!(
        (report.logs[0].writers.len(), report.logs[0].unsigned),
        (2, 0)
    );
    super::verify::edit(&home.segments()[0], 0, |events| {
        events[7] = events[7].replace("/w/7", "/w/X")
    });
    assert!(home.problems()[0].contains("root hash differs from that in the next segment"));
}

#[test]
fn append_after_a_failed_write_continues_in_order() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    log.append(at(0), &svids(1..250)).unwrap();
    let blocker = home.segments()[0].bundle_path(1, WIDTH);
    fs::create_dir(&blocker).unwrap();
    log.append(at(0), &svids(250..260)).unwrap_err();
    fs::remove_dir(&blocker).unwrap();
    log.append(at(0), &svids(260..270)).unwrap();
    log.sign().unwrap();
    assert_eq!(home.problems(), [""; 0]);
    assert_eq!(home.having("/w/").len(), 255 + 10);
}

#[test]
fn sign_after_the_files_were_deleted_begins_a_segment_that_shows_the_loss() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    log.append(at(0), &svids(1..5)).unwrap();
    fs::remove_dir_all(home.path().join("admin")).unwrap();
    assert_eq!(log.sign().unwrap_err().kind(), std::io::ErrorKind::NotFound);
    assert_eq!([log.take_loss(), log.take_loss()], [true, false]);
    log.append(at(1), &svids(5..6)).unwrap();
    log.sign().unwrap();
    let missing = "segment 20260101T000000.000Z is missing, and retention did not delete it";
    assert_eq!(home.problems(), [missing]);
}

#[test]
fn append_clock_steps_back_keeps_true_times_searchable() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    log.append(at(365 * DAY), &svids(1..600)).unwrap();
    log.append(at(5), &svids(600..601)).unwrap();
    let filter = Filter {
        since: Some(at(0)),
        until: Some(at(9)),
        ..Filter::default()
    };
    let found = home.records(LogName::Admin, &filter);
    assert!(
        found.len() == 2 && found[1].json().contains("/w/600"),
        "{found:?}"
    );
    assert_eq!(home.problems(), [""; 0]);
}

#[test]
fn add_event_larger_than_a_bundle_entry_is_shortened() {
    let home = Home::new();
    let mut events = Events::default();
    let names: Vec<_> = (0..20_000).map(|n| format!("name-{n}\n")).collect();
    let after =
        serde_json::json!({"dns_names": names, "hint": "é".repeat(70_000), "spiffe_id": "last"});
    events
        .add("state_changed")
        .field("after", after)
        .field("actor", "uid:0");
    home.log(1, LogName::Admin).append(at(0), &events).unwrap();
    let event: serde_json::Value = serde_json::from_str(&home.having("uid:0")[0]).unwrap();
    assert!(event["shortened"] == true && event["after"]["spiffe_id"] == "last");
    let cut = event["after"]["dns_names"][512].as_str().unwrap();
    assert!(cut.starts_with("[19488 more; fingerprint "), "{cut}");
}

#[test]
fn retain_for_a_year_stays_within_size_and_age_and_verifies() {
    let thirty_days = Duration::from_secs(30 * DAY as u64);
    for (bytes, age, reason, count) in [
        (1 << 20, Duration::MAX, "size", 8..=14),
        (1 << 30, thirty_days, "age", 3..=5),
    ] {
        let home = Home::new();
        let log = Log::new(
            home.path(),
            LogName::Admin,
            key(1),
            Retention { bytes, age },
        );
        for now in (0..365).step_by(15).map(|day| at(day * DAY)) {
            log.rotate(now).unwrap();
            log.append(now, &svids(1..20)).unwrap();
            assert!(log.retain(now, now).unwrap() <= bytes);
        }
        let segments = home.segments().len();
        assert!(count.contains(&segments), "{reason}: {segments}");
        assert!(!home.having(&format!("\"reason\":\"{reason}\"")).is_empty());
        assert_eq!(home.problems(), [""; 0]);
    }
}

#[test]
fn retain_clock_far_ahead_deletes_nothing() {
    let home = Home::with_segments(3);
    let age = Duration::from_secs(DAY as u64);
    let log = Log::new(
        home.path(),
        LogName::Admin,
        key(1),
        Retention { age, ..FOR_EVER },
    );
    log.retain(at(900 * DAY), at(10)).unwrap();
    assert_eq!(home.segments().len(), 3);
    assert_eq!(home.problems(), [""; 0]);
}

#[test]
fn retain_after_a_short_wrong_date_keeps_every_event_for_its_age() {
    let age = Duration::from_secs(30 * DAY as u64);
    for wrong_by in [-400 * DAY, -DAY / 4, 400 * DAY] {
        let home = Home::new();
        let log = Log::new(
            home.path(),
            LogName::Admin,
            key(1),
            Retention { age, ..FOR_EVER },
        );
        let noon = DAY / 2;
        log.append(at(0), &svids(1..2)).unwrap();
        log.append(at(noon), &svids(2..3)).unwrap();
        // The server restarts while the date is wrong.
        for now in [at(noon + wrong_by), at(noon + wrong_by + 30)] {
            log.append(now, &svids(3..4)).unwrap();
            log.finish_segment().unwrap();
            log.retain(now, now.min(at(noon))).unwrap();
        }
        log.append(at(noon + 31), &svids(4..5)).unwrap();
        log.finish_segment().unwrap();
        let now = at(30 * DAY + noon - 1);
        log.retain(now, now).unwrap();
        assert_eq!(home.having("/w/").len(), 5, "{wrong_by}");
        assert_eq!(home.problems(), [""; 0]);

        log.append(at(401 * DAY), &svids(5..6)).unwrap();
        log.retain(at(440 * DAY), at(440 * DAY)).unwrap();
        assert_eq!(home.having("/w/").len(), 1, "{wrong_by}");
        assert_eq!(home.problems(), [""; 0]);
    }
}

#[test]
fn page_after_a_date_far_ahead_does_not_call_kept_events_deleted() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    log.append(at(400 * DAY), &svids(1..2)).unwrap();
    log.append(at(5), &svids(2..3)).unwrap();
    log.set_max_bytes(0);
    log.retain(at(6), at(6)).unwrap();
    for (since, warnings) in [(4, 1), (5, 0)] {
        let filter = Filter {
            since: Some(at(since)),
            ..Filter::default()
        };
        let found = page(home.path(), LogName::Admin, Start::Oldest, &filter).unwrap();
        assert_eq!(found.warnings.len(), warnings, "{found:?}");
    }
}

#[test]
fn begin_segment_if_before_needs_a_copy_that_is_ahead() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    log.append(at(1), &svids(0..2)).unwrap();
    log.finish_segment().unwrap();
    let last = log.checkpoint().unwrap();
    let copied = |more| crate::read::Position {
        segment: last.origin.segment,
        index: last.size + more,
    };

    let log = home.log(1, LogName::Admin);
    log.recover().unwrap();
    log.begin_segment_if_before(at(2), copied(0)).unwrap();
    assert_eq!(home.segments().len(), 1);
    for second in [3, 4] {
        log.begin_segment_if_before(at(second), copied(1)).unwrap();
        assert_eq!(home.segments().len(), 2);
    }
    log.finish_segment().unwrap();
    assert_eq!(home.problems(), [""; 0]);
}
