//! Protected events outlive their segments.

use std::fs;

use super::*;
use crate::extract::Extracts;

const SMALL: Retention = Retention {
    bytes: 1 << 20,
    age: Duration::from_secs(10 * DAY as u64),
};

fn ends_with_77(event: &[u8]) -> bool {
    event.ends_with(b"77\"}\n")
}

/// A log that has received four times its size, and its checkpoints.
fn flooded(is_protected: fn(&[u8]) -> bool) -> (Home, Log, String) {
    let (home, mut kept) = (Home::new(), String::new());
    let log = Log::new(home.path(), LogName::Admin, key(1), SMALL).protecting(is_protected);
    for round in 0..32 {
        let now = at(round as i64);
        log.append(now, &svids(round * 1_000..(round + 1) * 1_000))
            .unwrap();
        log.finish_segment().unwrap();
        kept += &log.checkpoint().unwrap().to_string();
        assert!(log.retain(now, now).unwrap() <= SMALL.bytes);
    }
    (home, log, kept)
}

#[test]
fn retain_flood_keeps_protected_events_until_their_age() {
    let (home, log, kept) = flooded(ends_with_77);
    assert!(log.take_cut().is_some() && home.having("/w/78\"").is_empty());
    assert_eq!(home.having("77\"}").len(), 320);
    assert_eq!(problems(&report(&[&home], &kept)), [""; 0]);

    log.retain(at(12 * DAY), at(12 * DAY)).unwrap();
    assert!(log.take_cut().is_none() && home.having("/w/77\"").is_empty());
    assert_eq!(problems(&report(&[&home], &kept)), [""; 0]);
}

#[test]
fn retain_only_protected_events_keeps_the_newest_without_a_gap() {
    let (home, log, kept) = flooded(|_| true);
    let events = home.having("/w/");
    assert!(events[0].contains(&format!("/w/{}\"", 32_000 - events.len())));
    assert_eq!(problems(&report(&[&home], &kept)), [""; 0]);
    log.set_max_bytes(0);
    log.retain(at(40), at(40)).unwrap();
    assert!(home.having("/w/").len() < events.len());
    assert_eq!(problems(&report(&[&home], &kept)), [""; 0]);
}

#[test]
fn verify_changed_or_removed_extract_is_a_problem() {
    let (home, _, _) = flooded(ends_with_77);
    let folder = Extracts::of(&home.path().join("admin"));
    let path = folder.path(folder.names().unwrap()[0]);
    let file = fs::read_to_string(&path).unwrap();
    fs::write(&path, file.replace("/w/177", "/x/177")).unwrap();
    assert!(home.problems()[0].starts_with("it was changed"));
    fs::remove_file(&path).unwrap();
    assert!(home.problems()[0].starts_with("these are not the extracts"));
    for end in (0..file.len()).step_by(7) {
        crate::read_as_every_input(&file.as_bytes()[..end]);
    }
}
