//! Searching one log, and merging several.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::read::{Cursor, Match, Merge, last_change};

fn matching(wanted: Match) -> Filter {
    Filter {
        matches: vec![wanted],
        ..Filter::default()
    }
}

/// The event of a change, as every node writes it.
fn change(log_index: u64, previous_index: u64, committed_at: Timestamp) -> Events {
    let mut events = Events::default();
    for item in 0..2 {
        let mut event = events.add("state_changed");
        event
            .field("log_index", log_index)
            .field("item", item)
            .field("items", 2);
        event.field("previous_index", previous_index);
        event.field("committed_at", committed_at.to_string());
    }
    events
}

/// Reads at most `limit` events of the admin logs of nodes 1, 2 and so on, and moves the cursor.
fn merged(homes: &[&Home], cursor: &mut Cursor, limit: usize) -> Vec<Record> {
    let mut merge = Merge::new(Cursor::parse(cursor.to_json().as_bytes()).unwrap());
    for node in 1..=homes.len() as u64 {
        merge.open(&Merge::stream_name(node, LogName::Admin), Start::Oldest);
    }
    let mut records = Vec::new();
    while records.len() < limit {
        match (merge.pop(), merge.needed()) {
            (Some(record), _) => records.push(record),
            (None, needed) if needed.is_empty() => break,
            (None, needed) => {
                for (number, start) in needed {
                    let page = page(
                        homes[number].path(),
                        LogName::Admin,
                        start,
                        &Filter::default(),
                    );
                    merge.supply(number, page.unwrap());
                }
            }
        }
    }
    *cursor = merge.cursor().clone();
    records
}

fn changes(records: &[Record]) -> Vec<(u64, u32)> {
    let changes = records.iter().filter_map(Record::change);
    changes
        .map(|change| (change.log_index, change.item))
        .collect()
}

#[test]
fn page_end_does_not_depend_on_text_in_events_that_do_not_match() {
    let home = Home::new();
    let mut events = Events::default();
    // The last of these fills a page. The secret is two bundles later.
    let filling = "x".repeat(32 << 10);
    let own = std::iter::repeat_n(("a", "own", filling.as_str()), 16);
    let other = |count| std::iter::repeat_n(("b", "other", ""), count);
    let all = other(239).chain(own).chain(other(300));
    for (department, name, text) in all.chain([("b", "secret", ""), ("b", "last", "")]) {
        events
            .add("changed")
            .field("department", department)
            .field("name", name)
            .field("text", text);
    }
    home.log(1, LogName::Admin).append(at(0), &events).unwrap();
    let end = |guess: &str| {
        let mut filter = matching(Match::new(&["name"], "own"));
        filter.matches[0].values.push(guess.to_owned());
        filter.matches.push(Match::new(&["department"], "a"));
        let page = page(home.path(), LogName::Admin, Start::Oldest, &filter).unwrap();
        assert_eq!(page.records.len(), 16);
        (page.next, page.has_more)
    };
    assert_eq!(end("secret"), end("wrong"));
}

#[test]
fn page_match_finds_fields_and_never_text_that_quotes_them() {
    let home = Home::new();
    let mut events = svids(1..13);
    events
        .add("hint")
        .field("text", "\"id\":\"spiffe://a.org/w/1\"");
    events.add("other").field("parent_id", "spiffe://a.org/w/1");
    events
        .add("nested")
        .field("after", serde_json::json!({"id": "spiffe://a.org/w/1/x"}));
    home.log(1, LogName::Admin).append(at(0), &events).unwrap();
    let count = |value, is_prefix| {
        let wanted = Match {
            is_prefix,
            ..Match::new(&["id"], value)
        };
        home.records(LogName::Admin, &matching(wanted)).len()
    };
    assert_eq!(count("spiffe://a.org/w/1", false), 1);
    assert_eq!(count("spiffe://a.org/w/1", true), 2);
    assert_eq!(count("spiffe://a.org", true), 13);
    assert_eq!(count("spiffe://a.org/w", false), 0);
}

#[test]
fn page_since_finds_earlier_credentials_only_while_they_were_valid() {
    let home = Home::new();
    let log = home.log(1, LogName::Issuance);
    for hour in 0..6 {
        let mut events = svids(0..200);
        let expires_at = at((hour + 2) * 3_600 - 1).seconds();
        events
            .add("svid")
            .field("id", "wanted")
            .field("expires_at", expires_at);
        log.append(at(hour * 3_600), &events).unwrap();
    }
    let hours = |includes_valid| {
        let filter = Filter {
            since: Some(at(3 * 3_600)),
            until: Some(at(4 * 3_600)),
            includes_valid,
            ..matching(Match::new(&["id"], "wanted"))
        };
        let records = home.records(LogName::Issuance, &filter);
        Vec::from_iter(
            records
                .iter()
                .map(|record| (record.time.seconds() - at(0).seconds()) / 3_600),
        )
    };
    assert_eq!((hours(false), hours(true)), (vec![3, 4], vec![2, 3, 4]));
}

#[test]
fn page_of_many_events_is_bounded_and_the_next_one_continues() {
    let home = Home::with_segments(12);
    let first = page(
        home.path(),
        LogName::Admin,
        Start::Oldest,
        &Filter::default(),
    )
    .unwrap();
    assert!(first.has_more && first.records.len() < 6_500);
    let all = home.records(LogName::Admin, &Filter::default());
    assert!(
        all.iter()
            .map(|record| record.index)
            .eq((0..12).flat_map(|_| 0..601))
    );
    let last = page(
        home.path(),
        LogName::Admin,
        Start::Last(700),
        &Filter::default(),
    )
    .unwrap();
    assert_eq!(last.records, all[all.len() - 700..]);
}

#[test]
fn page_after_retention_passed_the_position_warns() {
    let home = Home::with_segments(2);
    let warnings = |start| {
        page(home.path(), LogName::Admin, start, &Filter::default())
            .unwrap()
            .warnings
    };
    let segment = home.records(LogName::Admin, &Filter::default())[0]
        .origin
        .segment;
    let log = home.log(1, LogName::Admin);
    log.set_max_bytes(0);
    log.retain(at(5), at(5)).unwrap();
    let position = |index| Start::At(crate::read::Position { segment, index });
    assert_eq!(
        warnings(position(600)),
        ["events before 2026-01-01T00:00:01.000000Z are deleted"]
    );
    assert_eq!(warnings(position(601)), [""; 0]);
}

#[test]
fn merge_log_index_used_again_after_a_rollback_returns_both_changes() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    for (index, time) in [(5, 1), (6, 2), (7, 3), (6, 8), (7, 9)] {
        log.append(at(time), &change(index, index - 1, at(time)))
            .unwrap();
    }
    let found = changes(&merged(&[&home], &mut Cursor::default(), usize::MAX));
    assert!(
        found
            .iter()
            .map(|(index, _)| *index)
            .eq([5, 5, 6, 6, 7, 7, 6, 6, 7, 7])
    );
    let (_, last) = last_change(home.path()).unwrap().unwrap();
    assert_eq!((last.log_index, last.item, last.time()), (7, 1, at(9)));
}

#[test]
fn merge_node_with_a_new_id_does_not_repeat_its_old_events() {
    let (home, empty, mut cursor) = (Home::with_segments(1), Home::new(), Cursor::default());
    assert_eq!(merged(&[&home], &mut cursor, usize::MAX).len(), 601);
    home.log(2, LogName::Admin)
        .append(at(5), &svids(1..3))
        .unwrap();
    assert_eq!(merged(&[&empty, &home], &mut cursor, usize::MAX).len(), 3);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Each node has a clock of its own and a gap; the reader stops and resumes all the time.
    #[test]
    fn merge_with_any_skew_gap_and_interruption_returns_each_change_once(
        nodes in prop::collection::vec((0i64..40, 0u64..20, 0u64..8), 2),
        step in 1usize..30,
    ) {
        let homes = [Home::new(), Home::new(), Home::new()];
        for (node, (skew, from, length)) in nodes.into_iter().chain([(20, 0, 0)]).enumerate() {
            let log = homes[node].log(node as u64 + 1, LogName::Admin);
            for number in (1..=20).filter(|number| !(from..from + length).contains(number)) {
                let time = number as i64;
                log.append(at(time + skew), &change(number * 3, number * 3 - 3, at(time))).unwrap();
            }
        }
        let (mut cursor, mut records) = (Cursor::default(), Vec::new());
        while let more = merged(&homes.each_ref(), &mut cursor, step) && !more.is_empty() {
            records.extend(more);
        }
        prop_assert!(records.is_sorted_by_key(|record| record.time));
        let mut found = changes(&records);
        found.sort_unstable();
        prop_assert_eq!(found, Vec::from_iter((1..=20).flat_map(|n| [(n * 3, 0), (n * 3, 1)])));
        prop_assert!(cursor.to_json().len() < 250, "{}", cursor.to_json());
    }
}

#[test]
fn copy_that_was_refreshed_without_deleting_has_the_later_events() {
    let home = Home::new();
    let log = home.log(1, LogName::Admin);
    log.append(at(0), &svids(1..4)).unwrap();
    log.sign().unwrap();
    let open = home.segments()[0].bundle_path(0, crate::merkle::WIDTH);
    let stale = std::fs::read(&open).unwrap();
    log.append(at(1), &svids(4..7)).unwrap();
    log.finish_segment().unwrap();
    std::fs::write(&open, stale).unwrap();

    assert_eq!(home.having("spiffe://a.org/w/").len(), 6);
    assert_eq!(home.problems(), Vec::<String>::new());
}
