//! The thread that syncs and signs the logs, and deletes what is too old or too much.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chancery_audit_log::write::Log;
use chancery_audit_log::{Events, LogName};
use chancery_base::environment::Stopwatch;
use chancery_conditions::catalogue::audit::{
    AUDIT_CHECKPOINTS_FAILING, AUDIT_DAMAGED, AUDIT_LOG_TOO_SMALL,
};

use crate::writer::{DAMAGE_NOTED_FOR, Job};
use crate::{Audit, Inner, lock, now, size_limits};

/// How often events are synced. A power failure can lose those of this time.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How often a log that has grown is signed. Another server can copy only signed events.
const SIGN_INTERVAL: Duration = Duration::from_secs(2);
/// How often checkpoints go into the Raft log, the log of checkpoints is signed, and retention runs.
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// How often a node that has just started looks for its first checkpoint. The other nodes learn its
/// key from that checkpoint. Without it, the log of a removed node cannot be verified.
pub(crate) const FIRST_LOOK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn start(audit: Audit) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("audit-upkeep".into());
    thread.spawn(move || run(&audit)).map(drop)
}

fn run(audit: &Audit) {
    let inner = &*audit.inner;
    let mut since_checkpoints = Stopwatch::start();
    let mut since_signing = Stopwatch::start();
    let since_start = Stopwatch::start();
    let mut bytes_at_start = [None; 4];
    loop {
        let is_first =
            since_start.elapsed() < CHECKPOINT_INTERVAL && audit.checkpoints().is_empty();
        std::thread::sleep(match is_first {
            true => FIRST_LOOK_INTERVAL,
            false => SYNC_INTERVAL,
        });
        if inner.queue.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        if let Some(logs) = inner.logs() {
            let disk = inner.space.measure();
            inner.space.refresh(disk);
            if let Some(disk) = disk {
                set_size_limits(inner, logs, disk.size, &mut bytes_at_start);
            }
        }
        audit.report_suppressed(false);
        for log in LogName::ALL {
            let is_failing = lock(&inner.outages).of(log).is_some();
            if is_failing {
                // The result changes the outage.
                let _ = inner.submit(Job::new(log, Events::default()));
            }
        }
        save_outages(inner);
        let is_complete = is_first || is_due(&mut since_checkpoints, CHECKPOINT_INTERVAL);
        let signs = is_due(&mut since_signing, SIGN_INTERVAL);
        let mut unsynced = None;
        for (name, log) in LogName::ALL
            .into_iter()
            .zip(inner.logs().into_iter().flatten())
        {
            let synced = match is_complete || signs && name != LogName::Checkpoints {
                true => inner.space.flush(log, Log::sign),
                false => inner.space.flush(log, Log::sync),
            };
            inner.note_checkpoint(name, log);
            if let (LogName::Issuance, Err(error)) = (name, &synced) {
                unsynced = Some(format!("cannot sync or sign events: {error}"));
            }
            let kept = match log.take_loss() {
                true => Err(io::ErrorKind::NotFound.into()),
                // Retention runs after a failure too, because it may make room.
                false => synced.and(retain(inner, name, log, is_complete)),
            };
            report(name, is_complete, kept);
        }
        *lock(&inner.upkeep_done) = Stopwatch::start();
        inner.outages(|outages| outages.unsynced = unsynced);
    }
}

/// Restarts the stopwatch if it is.
fn is_due(since: &mut Stopwatch, interval: Duration) -> bool {
    let is_due = since.elapsed() >= interval;
    if is_due {
        *since = Stopwatch::start();
    }
    is_due
}

/// A disk can be enlarged while the server runs.
fn set_size_limits(
    inner: &Inner,
    logs: &[Log; 4],
    disk_bytes: u64,
    bytes_at_start: &mut [Option<u64>; 4],
) {
    for ((name, log), at_start) in LogName::ALL.into_iter().zip(logs).zip(bytes_at_start) {
        if inner.settings.limits[name as usize].bytes.is_some() {
            continue;
        }
        // Retention reports a log that cannot be measured.
        *at_start = at_start.or_else(|| log.bytes().ok());
        if let Some(bytes) = *at_start {
            log.set_max_bytes(size_limits::of_disk(name, disk_bytes, bytes));
        }
    }
}

/// Ends the open segment if it is due, and deletes old ones.
fn retain(inner: &Inner, name: LogName, log: &Log, is_due: bool) -> io::Result<()> {
    let rotated = inner.space.flush(log, |log| log.rotate(now()));
    if is_due || !matches!(rotated, Ok(false)) {
        let bytes = log.retain(now(), inner.trusted_now())?;
        chancery_telemetry::audit_bytes(name.as_str(), bytes);
        chancery_telemetry::activity::set_audit_room(name.as_str(), log.retention().room(bytes));
        if let Some(begins) = log.take_cut() {
            let cause = format!(
                "the {name} log has reached audit.{name}.max_size_mib ({} MiB), and now begins at {begins}",
                log.retention().bytes >> 20
            );
            AUDIT_LOG_TOO_SMALL.note_for(DAMAGE_NOTED_FOR, name.as_str(), cause);
        }
    }
    rotated.map(drop)
}

fn report(name: LogName, is_complete: bool, kept: io::Result<()>) {
    match kept {
        Ok(()) if is_complete => AUDIT_CHECKPOINTS_FAILING.clear(name.as_str()),
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            tracing::error!(log = %name, "files of the audit log were deleted");
            let cause = format!("files of the {name} log were deleted while the server ran");
            AUDIT_DAMAGED.note_for(DAMAGE_NOTED_FOR, name.as_str(), cause);
        }
        Err(error) => {
            let cause = format!("cannot sync, sign or delete events of the {name} log: {error}");
            AUDIT_CHECKPOINTS_FAILING.raise(name.as_str(), cause);
        }
    }
}

pub(crate) fn save_outages(inner: &Inner) {
    let save = lock(&inner.outages).save(&inner.settings.data_dir);
    if let Some(save) = save {
        save();
    }
}
