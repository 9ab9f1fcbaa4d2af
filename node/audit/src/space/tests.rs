use std::path::Path;

use super::*;
use crate::tests::{one, settings, started};

const MIB: u64 = 1 << 20;
/// With 256 MiB for the store.
const FLOOR: u64 = 384 * MIB;

/// With a reserve of 16 MiB.
fn loaded(data_dir: &Path) -> Space {
    let mut settings = settings(data_dir);
    settings.reserve = 16 * MIB;
    settings.store.min_free = 256 * MIB;
    fs::create_dir_all(&settings.directory).unwrap();
    let space = Space::new(&settings);
    space.load();
    space
}

fn refresh(space: &Space, free: u64) {
    let size = 4 << 30;
    space.refresh(Some(Disk { free, size }));
}

fn held_mib(space: &Space) -> u64 {
    fs::metadata(space.directory.join(RESERVE)).map_or(0, |file| file.blocks() * 512 / MIB)
}

/// Admits 1 MiB at a time until that fails. Returns how often it did.
fn fill(space: &Space, log: LogName) -> usize {
    let admitted = |_: &usize| space.admit(log, MIB, 100 * MIB).is_ok();
    (0..100).take_while(admitted).count()
}

#[test]
fn admit_below_the_floor_stops_the_logs_in_the_order_of_their_importance() {
    let dir = tempfile::tempdir().unwrap();
    let space = loaded(dir.path());
    refresh(&space, 2 * FLOOR);
    drop(space.admit(LogName::Refusals, MIB, 2 * FLOOR).unwrap());
    assert_eq!(held_mib(&space), 16);

    assert_eq!(fill(&space, LogName::Refusals), 4);
    for _ in 0..10 {
        assert!(!space.is_used_up());
        drop(space.admit(LogName::Issuance, MIB, 100 * MIB).unwrap());
    }
    assert!(space.is_used_up());
    assert_eq!(fill(&space, LogName::Issuance), 1);
    assert_eq!(fill(&space, LogName::Admin), 1);
    assert_eq!(held_mib(&space), 0);
}

#[test]
fn refresh_with_room_again_refills_only_above_the_floor() {
    let dir = tempfile::tempdir().unwrap();
    let space = loaded(dir.path());
    refresh(&space, FLOOR - MIB);
    assert!(space.is_used_up() && held_mib(&space) == 0);
    refresh(&space, FLOOR + 5 * MIB);
    assert!(!space.is_used_up() && held_mib(&space) == 5);

    // The next process continues with what is left.
    let space = loaded(dir.path());
    refresh(&space, 0);
    assert_eq!(fill(&space, LogName::Admin), 5);
}

#[test]
fn admit_on_a_disk_without_a_free_block_lends_space_and_takes_it_back() {
    let dir = tempfile::tempdir().unwrap();
    let space = loaded(dir.path());
    refresh(&space, 2 * FLOOR);
    let length = || fs::metadata(space.directory.join(RESERVE)).unwrap().len();
    let loan = space.admit(LogName::Issuance, MIB, 0).unwrap();
    assert_eq!(length(), 15 * MIB - SMALL_FILES);
    drop(loan);
    assert_eq!(length(), 15 * MIB);
}

#[test]
fn refresh_reserve_file_that_is_deleted_or_sparse_holds_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let space = loaded(dir.path());
    refresh(&space, 2 * FLOOR);
    let path = space.directory.join(RESERVE);
    fs::remove_file(&path).unwrap();
    refresh(&space, 100 * MIB);
    assert!(space.is_used_up());

    fs::File::create(&path).unwrap().set_len(16 * MIB).unwrap();
    let space = loaded(dir.path());
    refresh(&space, 100 * MIB);
    assert!(space.is_used_up());
}

#[tokio::test]
async fn load_log_of_an_older_release_awaits_the_whole_reserve_once() {
    let dir = tempfile::tempdir().unwrap();
    let audit = started(dir.path(), |_| ());
    audit.write(LogName::Admin, one("old")).await.unwrap();
    audit.finish();
    assert!(!loaded(dir.path()).awaits_reserve());

    fs::remove_file(dir.path().join(crate::DIRECTORY).join(RESERVED)).unwrap();
    for (free, awaits) in [(FLOOR + 15 * MIB, true), (FLOOR + MIB, false), (0, false)] {
        let space = loaded(dir.path());
        refresh(&space, free);
        assert_eq!(space.awaits_reserve(), awaits, "{free} bytes free");
    }
}
