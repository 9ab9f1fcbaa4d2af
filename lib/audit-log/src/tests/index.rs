//! Searches with an index.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::Index;
use crate::index::{Key, Stamp};
use crate::merkle::WIDTH;
use crate::read::{Match, indexed_page};

/// As `audit search` asks.
fn of_id(id: &str) -> Filter {
    Filter {
        since: Some(Timestamp::default()),
        matches: vec![Match::new(&["id"], id)],
        ..Filter::default()
    }
}

/// The events that a search finds, and its warnings.
fn search(home: &Home, filter: &Filter, index: Option<&Index>) -> (Vec<Record>, Vec<String>) {
    let (mut records, mut warnings, mut start) = (Vec::new(), Vec::new(), Start::Oldest);
    loop {
        let page = indexed_page(home.path(), LogName::Admin, start, filter, index).unwrap();
        records.extend(page.records);
        warnings.extend(page.warnings);
        match page.next.filter(|_| page.has_more) {
            Some(next) => start = Start::At(next),
            None => return (records, warnings),
        }
    }
}

fn write(home: &Home, events: &Events) -> Arc<Index> {
    let index = Arc::<Index>::default();
    let log = home.log(1, LogName::Admin).indexed(Arc::clone(&index));
    log.append(at(0), events).unwrap();
    log.finish_segment().unwrap();
    index
}

#[test]
fn search_reads_only_the_bundle_with_the_value_and_the_last_one() {
    let home = Home::new();
    let of_writer = write(&home, &svids(1..3_000));
    let after_restart = Index::settled_after(0);
    let (found, _) = search(&home, &of_id("none"), Some(&after_restart));
    assert!(found.is_empty());
    let segment = segments(&home.path().join("admin")).unwrap()[0];
    for index in [&*of_writer, &after_restart] {
        for number in [7 * WIDTH, 8 * WIDTH - 1, 2_999] {
            let id = format!("spiffe://a.org/w/{number}");
            let is_read = |bundle: &u64| {
                let path = home.segments()[0].bundle_path(*bundle, WIDTH);
                let stamp = Stamp::of(&std::fs::metadata(path).unwrap());
                index.may_have((segment, *bundle), stamp, &[Key::of(&id)]) != Some(false)
            };
            assert!((0..11).filter(is_read).eq((number < 2_999).then_some(7)));
            let (records, warnings) = search(&home, &of_id(&id), Some(index));
            assert!(records.iter().map(|record| record.index).eq([number]));
            assert_eq!(warnings, [""; 0]);
        }
    }
}

#[test]
fn search_after_any_change_of_a_file_finds_the_same_as_without_an_index() {
    let changes: [fn(&Path, &[u8]); 6] = [
        |path, other| std::fs::write(path, other).unwrap(),
        |path, other| {
            let new = path.with_extension("new");
            std::fs::write(&new, other).unwrap();
            std::fs::rename(new, path).unwrap();
        },
        |path, other| std::fs::write(path, &other[..other.len() / 2]).unwrap(),
        |path, other| std::fs::write(path, [other, other].concat()).unwrap(),
        |path, _| std::fs::write(path, "").unwrap(),
        |path, _| std::fs::remove_file(path).unwrap(),
    ];
    let home = Home::new();
    let of_writer = write(&home, &svids(1..601));
    let of_reader = Index::settled_after(0);
    let path = home.segments()[0].bundle_path(1, WIDTH);
    let original = std::fs::read(&path).unwrap();
    let mut other = original.clone();
    let at = memchr::memmem::find(&other, b"w/300").unwrap();
    other[at] = b'x';
    let is_as_without_index = |index: &Index| {
        ["w/300", "x/300"].iter().all(|path| {
            let filter = of_id(&format!("spiffe://a.org/{path}"));
            search(&home, &filter, Some(index)) == search(&home, &filter, None)
        })
    };
    // The test is faster than the file system's clock, so each version gets a time of its own.
    let mut time = std::time::UNIX_EPOCH;
    let mut check = |what: &str| {
        time += Duration::from_secs(1);
        if let Ok(file) = std::fs::File::open(&path) {
            file.set_modified(time).unwrap();
        }
        assert!(is_as_without_index(&of_writer), "{what}");
        assert!(is_as_without_index(&of_reader), "{what}");
    };
    for (number, change) in changes.iter().enumerate() {
        change(&path, &other);
        check(&format!("change {number}"));
        std::fs::write(&path, &original).unwrap();
        check(&format!("the repair of change {number}"));
    }
}

#[test]
fn search_finds_prefixes_and_lost_events_in_indexed_bundles() {
    let (home, mut events) = (Home::new(), svids(1..300));
    events.add("events_lost").field("count", 3);
    events.append(&svids(300..600));
    let index = write(&home, &events);
    let (_, warnings) = search(&home, &of_id("none"), Some(&index));
    assert!(
        warnings[0].ends_with("could not be written"),
        "{warnings:?}"
    );
    let mut below = of_id("spiffe://a.org/w");
    below.matches[0].is_prefix = true;
    assert_eq!(search(&home, &below, Some(&index)).0.len(), 599);
}

#[test]
fn search_does_not_index_a_damaged_bundle() {
    let (home, index) = (Home::with_segments(1), Index::settled_after(0));
    let (path, filter) = (
        home.segments()[0].bundle_path(1, WIDTH),
        of_id("spiffe://a.org/w/500"),
    );
    let whole = std::fs::read(&path).unwrap();
    std::fs::write(&path, &whole[..whole.len() / 2]).unwrap();
    assert_eq!(search(&home, &filter, Some(&index)).1.len(), 1);
    std::fs::write(&path, whole).unwrap();
    assert_eq!(search(&home, &filter, Some(&index)).0.len(), 1);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn search_for_any_text_finds_the_same_as_without_an_index(
        ids in prop::collection::vec("[\":\\\\a/é\n\u{1}]{0,12}", 40),
    ) {
        let (home, mut events) = (Home::new(), Events::default());
        let ids = Vec::from_iter(ids.iter().map(String::as_str).chain(["", ":", "\":\""]));
        for id in &ids {
            events.add("named").field("before", ":").field("id", id);
        }
        events.append(&svids(1..WIDTH));
        let index = write(&home, &events);
        for id in ids {
            let found = search(&home, &of_id(id), Some(&index));
            prop_assert!(!found.0.is_empty(), "{:?}", id);
            prop_assert_eq!(found, search(&home, &of_id(id), None));
        }
    }
}
