//! The two threads on real files, without a cluster.

use std::path::Path;

use chancery_audit_log::read::{Filter, Start, page};
use chancery_config::ConfigFile;
use tonic::Code;

use super::*;

/// Without a reserve, and without a store that needs space.
pub(crate) fn settings(data_dir: &Path) -> Settings {
    let store = chancery_cluster::disk::Margin {
        min_free: 0,
        reserve: 0,
    };
    Settings::read(
        &mut ConfigFile::new(Default::default()),
        Some(data_dir),
        store,
    )
}

pub(crate) fn started(data_dir: &Path, change: impl FnOnce(&mut Settings)) -> Audit {
    let mut settings = settings(data_dir);
    change(&mut settings);
    let audit = Audit::new(settings);
    audit.start("c1", 1, b"secret").unwrap();
    audit
}

pub(crate) fn one(name: &str) -> Events {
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
    let audit = started(dir.path(), |settings| settings.store.min_free = 1 << 60);
    audit
        .write(LogName::Issuance, one("first"))
        .await
        .unwrap_err();
    assert!(audit.obstacle().unwrap().contains("used up"));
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
    let audit = Audit::new(settings(dir.path()));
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
async fn write_without_room_after_an_upgrade_succeeds_unless_refuse_was_chosen() {
    for (on_failure, is_issued) in [(None, true), (Some(OnFailure::Refuse), false)] {
        let dir = tempfile::tempdir().unwrap();
        let writer = Writer::parse("chancery/c1/node-1").unwrap();
        let key = Arc::new(SigningKey::derive(writer, b"secret"));
        let (bytes, age) = (1 << 30, Duration::MAX);
        let directory = dir.path().join(DIRECTORY);
        Log::new(&directory, LogName::Admin, key, Retention { bytes, age })
            .append(now(), &one("of_an_older_release"))
            .unwrap();
        let audit = started(dir.path(), |settings| {
            settings.on_failure = on_failure;
            settings.store.min_free = 1 << 60;
        });
        let written = audit.write(LogName::Issuance, one("svid")).await;
        assert_eq!(written.is_ok(), is_issued);
        assert_eq!(audit.ensure_writable().is_ok(), is_issued);
        assert!(audit.is_failing());
        audit.finish();
    }
}
