//! The two threads on real files, without a cluster.

use std::path::Path;

use chancery_audit_log::read::{Filter, Start, page};
use chancery_config::ConfigFile;
use tonic::Code;

use super::*;

pub(crate) fn started(data_dir: &Path, change: impl FnOnce(&mut Settings)) -> Audit {
    let mut settings = Settings::read(&mut ConfigFile::new(Default::default()), Some(data_dir), 0);
    settings.on_failure = OnFailure::Refuse;
    change(&mut settings);
    let audit = Audit::new(settings);
    audit.start("c1", 1, b"secret").unwrap();
    audit
}

fn one(name: &str) -> Events {
    let mut events = Events::default();
    events.add(name);
    events
}

/// The names of the events of the issuance log.
fn names(data_dir: &Path) -> Vec<String> {
    let read = page(
        &data_dir.join(DIRECTORY),
        LogName::Issuance,
        Start::Oldest,
        &Filter::default(),
    );
    let name =
        |json: &str| serde_json::from_str::<serde_json::Value>(json).unwrap()["event"].to_string();
    read.unwrap()
        .records
        .iter()
        .map(|record| name(record.json()).replace('"', ""))
        .collect()
}

#[tokio::test]
async fn write_while_the_disk_hangs_returns_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    // Opening a pipe for writing waits for its reader.
    let lock_file = dir.path().join(DIRECTORY).join("lock");
    std::fs::create_dir(dir.path().join(DIRECTORY)).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, &lock_file, 0o600.into()).unwrap();
    let audit = started(dir.path(), |_| ());
    for name in ["first", "second"] {
        let refused = audit.write(LogName::Issuance, one(name)).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unavailable);
    }
    assert!(audit.obstacle().unwrap().contains("longer than 2 s"));

    let _reader = std::fs::File::open(&lock_file).unwrap();
    let (job, done) = Job::awaited(LogName::Issuance, one("third"));
    audit.inner.submit(job).unwrap();
    done.await.unwrap().unwrap();
    assert_eq!(audit.obstacle(), None);
    assert_eq!(
        names(dir.path()),
        ["segment_started", "first", "second", "third"]
    );
    audit.finish();
}

#[tokio::test]
async fn write_directory_of_another_server_fails() {
    let dir = tempfile::tempdir().unwrap();
    let first = started(dir.path(), |_| ());
    first.write(LogName::Issuance, one("first")).await.unwrap();
    let second = started(dir.path(), |_| ());
    second
        .write(LogName::Issuance, one("second"))
        .await
        .unwrap_err();
    assert!(
        second
            .obstacle()
            .unwrap()
            .contains("another server uses this directory")
    );
    assert_eq!(names(dir.path()), ["segment_started", "first"]);
    [first, second].iter().for_each(Audit::finish);
}

#[tokio::test]
async fn write_disk_of_the_store_nearly_full_leaves_the_rest_to_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let audit = started(dir.path(), |settings| settings.store_min_free = 1 << 60);
    audit
        .write(LogName::Issuance, one("first"))
        .await
        .unwrap_err();
    assert!(audit.obstacle().unwrap().contains("the store's disk has"));
    assert_eq!(names(dir.path()), [""; 0]);
    audit.finish();
}

#[test]
fn check_writer_hanging_disk_without_a_waiting_caller_is_an_obstacle() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join(DIRECTORY)).unwrap();
    let lock_file = dir.path().join(DIRECTORY).join("lock");
    rustix::fs::mkfifoat(rustix::fs::CWD, &lock_file, 0o600.into()).unwrap();
    let (audit, began) = (started(dir.path(), |_| ()), Stopwatch::start());
    while audit.obstacle().is_none() {
        assert!(
            began.elapsed() < 15 * WRITE_LIMIT,
            "the hang is not noticed"
        );
        std::thread::sleep(WRITE_LIMIT / 10);
        audit.inner.outages(Outages::check_writer);
    }
}

#[tokio::test]
async fn submit_waiting_jobs_keep_their_order_their_logs_and_their_answers() {
    let dir = tempfile::tempdir().unwrap();
    let mut file = ConfigFile::new(Default::default());
    let audit = Audit::new(Settings::read(&mut file, Some(dir.path()), 0));
    let (issuance, admin) = (LogName::Issuance, LogName::Admin);
    let jobs = [
        (issuance, "a"),
        (issuance, "bb"),
        (admin, "c"),
        (issuance, "d"),
    ];
    let answers = jobs.map(|(log, name)| {
        let (job, done) = Job::awaited(log, one(name));
        audit.inner.submit(job).unwrap();
        done
    });
    audit.start("c1", 1, b"secret").unwrap();
    for done in answers {
        done.await.unwrap().unwrap();
    }
    assert_eq!(names(dir.path()), ["segment_started", "a", "bb", "d"]);
}

#[tokio::test]
async fn start_new_log_is_signed_before_the_first_interval_ends() {
    let dir = tempfile::tempdir().unwrap();
    let began = Stopwatch::start();
    let audit = started(dir.path(), |_| {});
    audit.write(LogName::Admin, one("first")).await.unwrap();
    while audit.checkpoints().is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert!(began.elapsed() < upkeep::CHECKPOINT_INTERVAL);
    }
}

#[tokio::test]
async fn cut_admin_log_while_another_file_grows_or_shrinks_keeps_the_events() {
    let dir = tempfile::tempdir().unwrap();
    let audit = started(dir.path(), |settings| {
        settings.on_failure = OnFailure::Continue;
        settings.store_min_free = 8 << 20;
    });
    let inner = &*audit.inner;
    let log = || &inner.logs().unwrap()[LogName::Admin as usize];
    // No extract keeps this kind of event.
    let old = "registrar_entry";
    for name in [old, "new"] {
        let (job, done) = Job::awaited(LogName::Admin, one(name));
        inner.submit(job).unwrap();
        done.await.unwrap().unwrap();
        log().finish_segment().unwrap();
    }
    let has_old_event = || {
        let logs = dir.path().join(DIRECTORY);
        let read = page(&logs, LogName::Admin, Start::Oldest, &Filter::default()).unwrap();
        read.records
            .iter()
            .any(|record| record.json().contains(old))
    };

    let (plenty, short, none) = (1 << 30, inner.settings.last_resort() - 1, 0);
    for (before, free) in [
        (plenty, short),
        (short, none),
        (none, short),
        (short, plenty),
    ] {
        upkeep::cut_admin_log(inner, log(), before, free).unwrap();
        assert!(has_old_event(), "from {before} to {free} bytes");
    }
    upkeep::cut_admin_log(inner, log(), short, short).unwrap();
    assert!(!has_old_event());
    audit.finish();
}
