use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::*;
use crate::archive::{Archive, Copied, Piece, piece};
use crate::find_directories;

const SMALL: Retention = Retention {
    bytes: 1 << 20,
    age: Duration::MAX,
};

/// One run of the command. `change` sees each piece on its way.
fn try_copy(from: &Home, to: &Home, change: impl Fn(&mut Piece)) -> std::io::Result<Copied> {
    let mut archive = Archive::open(to.path(), &key(1).public().writer, LogName::Admin)?;
    let mut copied = Copied::default();
    let fetch = async |wanted| {
        let mut piece = piece(from.path(), LogName::Admin, wanted)?;
        piece.iter_mut().for_each(&change);
        Ok(piece)
    };
    let polled =
        pin!(archive.update(&mut copied, fetch)).poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(result) = polled else {
        panic!("nothing waits")
    };
    result.map(|()| copied)
}

fn copy(from: &Home, to: &Home) -> Copied {
    try_copy(from, to, |_| ()).unwrap()
}

/// Number of events in an intact archive.
fn verified(archive: &Home) -> u64 {
    let directories = find_directories(archive.path()).unwrap();
    let report = crate::verify::verify(&directories, Kept::default(), false, &mut |_| ()).unwrap();
    assert_eq!(problems(&report), [""; 0]);
    report.events
}

#[test]
fn update_growing_segment_copies_each_signed_event_once() {
    let (home, archive, mut total) = (Home::new(), Home::new(), 0);
    let log = home.log(1, LogName::Admin);
    for count in [1, 254, 1, 300, 12_000] {
        log.append(at(0), &svids(0..count)).unwrap();
        assert_eq!(copy(&home, &archive).events, 0);
        log.sign().unwrap();
        total += copy(&home, &archive).events;
        assert_eq!([total, verified(&archive)], [verified(&home); 2]);
    }
}

#[test]
fn update_with_retention_keeps_deleted_events_and_reports_gaps() {
    let [home, always, late, twice] = [(); 4].map(|()| Home::new());
    let log = Log::new(home.path(), LogName::Admin, key(1), SMALL)
        .protecting(|event| event.ends_with(b"77\"}\n"));
    for round in 0..16 {
        log.append(at(round), &svids(0..1_000)).unwrap();
        log.finish_segment().unwrap();
        log.retain(at(round), at(round)).unwrap();
        assert_eq!(copy(&home, &always).gaps, [""; 0]);
        if round >= 8 {
            assert_eq!(copy(&home, &late).gaps, [""; 0]);
        }
        if round % 15 == 0 {
            assert_eq!(copy(&home, &twice).gaps.len(), usize::from(round > 0));
        }
    }
    let counts = [&home, &twice, &late, &always].map(verified);
    assert!(
        counts.is_sorted_by(|a, b| a < b) && counts[3] > 16_000,
        "{counts:?}"
    );
    assert_eq!(copy(&home, &twice).events, 0);
}

#[test]
fn update_log_that_was_signed_again_keeps_the_copy() {
    let [home, forged, archive] = [(); 3].map(|()| Home::new());
    home.signed(1, LogName::Admin, 0, &svids(0..10));
    forged.signed(1, LogName::Admin, 0, &svids(1..30));
    copy(&home, &archive);
    assert!(copy(&forged, &archive).gaps[0].contains("differs"));
    assert_eq!(verified(&archive), 11);
}

#[test]
fn update_any_changed_byte_copies_nothing() {
    let (home, archive) = (Home::new(), Home::new());
    home.signed(1, LogName::Admin, 0, &svids(0..3));
    for at in 0..400 {
        let copied = try_copy(&home, &archive, |piece| {
            let at = at % piece.data.len();
            piece.data[at] ^= 0x2a;
        });
        assert_eq!(copied.unwrap().gaps.len(), 1);
    }
    assert_eq!(verified(&archive), 0);
}

#[test]
fn update_unsigned_end_before_a_new_node_id_is_copied() {
    let (home, archive) = (Home::new(), Home::new());
    let log = home.log(1, LogName::Admin);
    log.append(at(0), &svids(0..10)).unwrap();
    log.sign().unwrap();
    copy(&home, &archive);
    log.append(at(0), &svids(10..300)).unwrap();
    drop(log);
    home.signed(2, LogName::Admin, 1, &svids(0..1));
    assert_eq!(copy(&home, &archive).gaps, [""; 0]);
    assert_eq!(verified(&archive), verified(&home));
}
