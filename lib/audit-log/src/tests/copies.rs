use std::io::{self, ErrorKind};

use proptest::prelude::*;

use super::*;
use crate::archive::{self, Copied, Piece};
use crate::copies::{self, Copies, Role};
use crate::read::{Cursor, Merge, Position};

const LOG: LogName = LogName::Admin;

fn writer(node: u64) -> Writer {
    key(node).public().writer.clone()
}

/// The log of a node with this many segments of 600 events, one a day.
fn daily(node: u64, days: i64) -> Home {
    let home = Home::new();
    for day in 0..days {
        home.signed(node, LOG, day * DAY, &svids(1..601));
    }
    home
}

fn copy(copies: &mut Copies, node: u64, from: &Home, room: u64) -> io::Result<u64> {
    let mut copied = Copied::default();
    let fetch = |wanted| archive::piece(from.path(), LOG, wanted);
    copies.update(&writer(node), room, &mut copied, fetch)?;
    Ok(copied.events)
}

/// Number of events that a search finds in the copy of a node, and its warnings.
fn search(holder: &Home, node: u64) -> (usize, Vec<String>) {
    let (mut count, mut warnings, mut start) = (0, Vec::new(), Start::Oldest);
    loop {
        let filter = Filter::default();
        let page = copies::page(holder.path(), &writer(node), LOG, start, &filter).unwrap();
        count += page.records.len();
        warnings.extend(page.warnings);
        match page.next.filter(|_| page.has_more) {
            Some(next) => start = Start::At(next),
            None => return (count, warnings),
        }
    }
}

fn verify_with_copies(holder: &Home, kept: &str, is_partial: bool) -> Report {
    let mut directories = vec![holder.path().to_owned()];
    directories.extend(copies::of_missing_nodes(&directories).unwrap());
    let mut checkpoints = Kept::default();
    checkpoints.read(&mut kept.as_bytes(), "kept").unwrap();
    crate::verify::verify(&directories, checkpoints, is_partial, &mut |_| ()).unwrap()
}

#[test]
fn update_log_with_a_gap_is_searched_and_handed_on_whole() {
    let (lost, holder, next) = (daily(2, 1), Home::new(), Home::new());
    let mut copies = Copies::new(holder.path(), LOG);
    assert_eq!(copy(&mut copies, 2, &lost, u64::MAX).unwrap(), 601);
    for day in [1, 2] {
        lost.signed(2, LOG, day * DAY, &svids(1..601));
    }
    std::fs::remove_dir_all(&lost.segments()[1].0).unwrap();
    assert_eq!(copy(&mut copies, 2, &lost, u64::MAX).unwrap(), 601);
    assert_eq!(copies::directories(holder.path()).unwrap().len(), 2);

    let fetch = |wanted| copies::piece(holder.path(), &writer(2), LOG, wanted);
    Copies::new(next.path(), LOG)
        .update(&writer(2), u64::MAX, &mut Copied::default(), fetch)
        .unwrap();
    for home in [&holder, &next] {
        let (count, warnings) = search(home, 2);
        assert_eq!((count, warnings.len()), (1_202, 1), "{warnings:?}");
        assert!(copies::lost(home.path()).unwrap().is_empty());
        let [listed] = &copies::list(home.path()).unwrap()[..] else {
            panic!("one copy")
        };
        assert_eq!((listed.end.index, listed.last_event_at), (601, at(2 * DAY)));
    }
}

#[test]
fn lost_names_the_events_that_only_the_copy_has() {
    for (deleted, kept) in [(1..1, None), (1..3, Some(601)), (0..3, Some(0))] {
        let (node, holder) = (daily(2, 3), Home::new());
        let mut copies = Copies::new(holder.path(), LOG);
        copy(&mut copies, 2, &node, u64::MAX).unwrap();
        let names = segments(&node.path().join("admin")).unwrap();
        for segment in &node.segments()[deleted] {
            std::fs::remove_dir_all(&segment.0).unwrap();
        }
        node.signed(2, LOG, 3 * DAY, &svids(1..601));
        assert_eq!(copy(&mut copies, 2, &node, u64::MAX).unwrap(), 601);

        let position = |number: usize, index| Position {
            segment: names[number],
            index,
        };
        let expected = kept.map(|index| copies::Lost {
            writer: writer(2),
            log: LOG,
            from: position(0, index),
            end: position(2, 601),
        });
        let found = copies::lost(holder.path()).unwrap();
        assert_eq!(found, Vec::from_iter(expected));
        assert_eq!(search(&holder, 2), (2_404, vec![]));
    }
}

/// Number of lost events that an export with this cursor prints.
fn export_lost(holder: &Home, lost: &copies::Lost, cursor: &mut Cursor) -> usize {
    let mut merge = Merge::new(Cursor::parse(cursor.to_json().as_bytes()).unwrap());
    merge.open_lost(lost.writer.node, LOG, lost.from, lost.end);
    let mut count = 0;
    while let Some((number, start)) = merge.needed().pop() {
        let page = copies::page(holder.path(), &lost.writer, LOG, start, &Filter::default());
        merge.supply(number, page.unwrap());
        count += std::iter::from_fn(|| merge.pop()).count();
    }
    *cursor = merge.cursor().clone();
    count
}

#[test]
fn export_prints_lost_events_once_while_retention_deletes_them() {
    let holder = Home::new();
    let mut copies = Copies::new(holder.path(), LOG);
    copy(&mut copies, 2, &daily(2, 3), u64::MAX).unwrap();
    let wiped = Home::new();
    wiped.signed(2, LOG, 3 * DAY, &svids(1..601));
    copy(&mut copies, 2, &wiped, u64::MAX).unwrap();
    let lost = || copies::lost(holder.path()).unwrap().pop();
    let delete_oldest = |events: &copies::Lost| {
        let parts = archive::parts::of_log(&holder.path().join(copies::FOLDER), &writer(2), LOG);
        let log_dir = parts.unwrap()[0].directory.join(LOG.as_str());
        std::fs::remove_dir_all(SegmentDir::new(&log_dir, events.from.segment).0).unwrap();
    };

    let (all, mut cursor) = (lost().unwrap(), Cursor::default());
    assert_eq!(export_lost(&holder, &all, &mut cursor), 1_803);
    for left in [1_202, 601] {
        delete_oldest(&lost().unwrap());
        let rest = lost().unwrap();
        assert_eq!(export_lost(&holder, &rest, &mut cursor), 0);
        assert_eq!(export_lost(&holder, &rest, &mut Cursor::default()), left);
    }
    // A reader keeps its list of lost events for some seconds.
    delete_oldest(&lost().unwrap());
    assert_eq!(lost(), None);
    assert_eq!(export_lost(&holder, &all, &mut cursor), 0);
}

#[test]
fn export_prints_earlier_lost_events_that_a_longer_copy_has() {
    let holder = Home::new();
    copy(
        &mut Copies::new(holder.path(), LOG),
        2,
        &daily(2, 2),
        u64::MAX,
    )
    .unwrap();
    let whole = copies::list(holder.path()).unwrap().remove(0);
    let from = |segment| copies::Lost {
        writer: writer(2),
        log: LOG,
        from: Position { segment, index: 0 },
        end: whole.end,
    };
    let mut cursor = Cursor::default();
    let last = from(whole.end.segment);
    assert_eq!(export_lost(&holder, &last, &mut cursor), 601);
    assert_eq!(export_lost(&holder, &from(whole.first), &mut cursor), 1_202);
}

#[test]
fn update_without_room_writes_no_more_and_continues_later() {
    let (source, holder) = (daily(2, 3), Home::new());
    let mut copies = Copies::new(holder.path(), LOG);
    let error = copy(&mut copies, 2, &source, 200 << 10).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    assert_eq!(search(&holder, 2).0, 601);
    assert_eq!(copy(&mut copies, 2, &source, u64::MAX).unwrap(), 1_202);
}

#[test]
fn retain_at_the_size_limit_deletes_spare_copies_and_then_the_largest() {
    let holder = Home::new();
    let mut copies = Copies::new(holder.path(), LOG);
    for (node, days) in [(2, 2), (3, 8), (4, 2)] {
        copy(&mut copies, node, &daily(node, days), u64::MAX).unwrap();
    }
    let role = |writer: &Writer| match writer.node {
        2 => Role::Former,
        3 => Role::Followed,
        _ => Role::Spare,
    };
    copies.retain(FOR_EVER, at(9 * DAY), role).unwrap();
    let bytes = copies.bytes() / 2;
    let cut = copies.retain(Retention { bytes, ..FOR_EVER }, at(9 * DAY), role);
    assert!(cut.unwrap().is_empty() && copies.bytes() <= bytes);
    assert_eq!([2, 3].map(|node| search(&holder, node).0), [1_202, 2_404]);
    assert_eq!(copies::directories(holder.path()).unwrap().len(), 2);

    let bytes = 0;
    let cut = copies.retain(Retention { bytes, ..FOR_EVER }, at(9 * DAY), role);
    assert_eq!(Vec::from_iter(cut.unwrap()), [writer(2)]);
}

#[test]
fn retain_by_age_removes_a_former_member_only_after_its_last_event() {
    let holder = Home::new();
    let mut copies = Copies::new(holder.path(), LOG);
    copy(&mut copies, 2, &daily(2, 3), u64::MAX).unwrap();
    let age = Duration::from_secs(10 * DAY as u64);
    for (day, left) in [(10, 1_803), (12, 601)] {
        let cut = copies.retain(Retention { age, ..FOR_EVER }, at(day * DAY), |_| {
            Role::Former
        });
        assert!(cut.unwrap().is_empty());
        assert_eq!(search(&holder, 2).0, left);
    }
    let cut = copies.retain(Retention { age, ..FOR_EVER }, at(13 * DAY), |_| {
        Role::Former
    });
    assert!(cut.unwrap().is_empty());
    assert!(copies::directories(holder.path()).unwrap().is_empty());
}

#[test]
fn verify_copy_is_checked_but_does_not_replace_the_log_of_a_member() {
    let (lost, holder) = (Home::new(), Home::new());
    let mut kept = holder.signed(1, LOG, 0, &svids(0..1));
    for day in 0..3 {
        kept += &lost.signed(2, LOG, day * DAY, &svids(1..601));
    }
    let mut copies = Copies::new(holder.path(), LOG);
    copy(&mut copies, 2, &lost, u64::MAX).unwrap();
    let age = Duration::from_secs(DAY as u64);
    let cut = copies.retain(Retention { age, ..FOR_EVER }, at(2 * DAY), |_| Role::Former);
    assert!(cut.unwrap().is_empty());

    let report = verify_with_copies(&holder, &kept, true);
    assert_eq!((problems(&report), report.events), (vec![], 2 + 1_202));
    let [problem] = &problems(&verify_with_copies(&holder, &kept, false))[..] else {
        panic!("one problem")
    };
    assert!(problem.contains("another server's copy"), "{problem}");
    let both = [holder.path().to_owned(), lost.path().to_owned()];
    assert!(copies::of_missing_nodes(&both).unwrap().is_empty());

    let log_dir = copies::directories(holder.path()).unwrap()[0].join("admin");
    let bundle = SegmentDir::new(&log_dir, segments(&log_dir).unwrap()[0]).bundle_path(0, 256);
    let mut bytes = std::fs::read(&bundle).unwrap();
    let at = memchr::memmem::find(&bytes, b"/w/7").unwrap();
    bytes[at + 1] = b'x';
    std::fs::write(bundle, bytes).unwrap();
    assert!(!problems(&verify_with_copies(&holder, &kept, true)).is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Segments without a checkpoint are the only ones that a node can send without a signature.
    #[test]
    fn update_endless_made_up_segments_stay_within_the_room(
        line in "[ -~]{0,40}",
        count in 1..2_000u64,
        room in 0..400u64 << 10,
    ) {
        let holder = Home::new();
        let mut copies = Copies::new(holder.path(), LOG);
        let fetch = |wanted: archive::Wanted| {
            let segment = crate::SegmentName::next(wanted.from.map(|from| from.segment), at(0));
            Ok((!wanted.is_extract).then(|| Piece {
                at: Position { segment, index: 0 },
                data: format!("{line}\n").repeat(count as usize).into_bytes(),
                key: key(2).public().to_string(),
                checkpoint: String::new(),
                size: count,
                is_newest: false,
            }))
        };
        let error = copies.update(&writer(2), room, &mut Copied::default(), fetch).unwrap_err();
        prop_assert_eq!(error.kind(), ErrorKind::StorageFull);
        copies.retain(FOR_EVER, at(0), |_| Role::Followed).unwrap();
        prop_assert!(copies.bytes() <= room, "{} of {room}", copies.bytes());
    }
}
