//! The thread that syncs and signs the logs, and deletes what is too old or too much.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chancery_audit_log::write::Log;
use chancery_audit_log::{Events, LogName, Timestamp};
use chancery_base::environment::Stopwatch;
use chancery_conditions::catalogue::audit::{
    AUDIT_ADMIN_LOG_CUT, AUDIT_CHECKPOINTS_FAILING, AUDIT_DAMAGED, AUDIT_DISK_LOW,
    AUDIT_LOG_TOO_SMALL, AUDIT_RETENTION_CUT,
};

use crate::writer::{DAMAGE_NOTED_FOR, Job};
use crate::{Audit, Inner, OnFailure, lock, now};

/// How often events are synced. A power failure can lose those of this time.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How often a log that has grown gets a checkpoint.
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// How often a node that has just started looks for its first checkpoint. The other nodes learn its
/// key from that checkpoint. Without it, the log of a removed node cannot be verified.
pub(crate) const FIRST_LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long an early deletion stays a condition.
const CUT_NOTED_FOR: Duration = Duration::from_secs(3_600);
/// A disk for the audit log alone is nearly full below a tenth of its size, or below this if that is less.
const OWN_DISK_LOW: u64 = 512 << 20;

pub(crate) fn start(audit: Audit) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("audit-upkeep".into());
    thread.spawn(move || run(&audit)).map(drop)
}

fn run(audit: &Audit) {
    let inner = &*audit.inner;
    let mut since_checkpoints = Stopwatch::start();
    let since_start = Stopwatch::start();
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
        let free_before = inner.shared_free.load(Ordering::Relaxed);
        measure_disk(inner);
        audit.report_suppressed(false);
        for log in LogName::ALL {
            let is_failing = lock(&inner.outages).of(log).is_some();
            if is_failing {
                // The result changes the outage.
                let _ = inner.submit(Job::new(log, Events::default()));
            }
        }
        save_outages(inner);
        let signs = is_first || since_checkpoints.elapsed() >= CHECKPOINT_INTERVAL;
        if signs {
            since_checkpoints = Stopwatch::start();
        }
        if let Some(logs) = inner.logs() {
            make_room(inner, logs, free_before);
            for (name, log) in LogName::ALL.into_iter().zip(logs) {
                report(name, signs, keep(inner, name, log, signs));
            }
        }
        *lock(&inner.upkeep_done) = Stopwatch::start();
    }
}

fn keep(inner: &Inner, name: LogName, log: &Log, signs: bool) -> io::Result<()> {
    let synced = if signs { log.sign() } else { log.sync() };
    if log.take_loss() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let rotated = log.rotate(now());
    // Retention runs after a failure too, because it may make room.
    if signs || !matches!(rotated, Ok(false)) {
        // A wrong date must not delete the log, even if all nodes have it.
        let settled = Timestamp::from_seconds(inner.settled_time.load(Ordering::Relaxed));
        let bytes = log.retain(now(), now().min(settled))?;
        chancery_telemetry::audit_bytes(name.as_str(), bytes);
        if let Some(begins) = log.take_cut() {
            let cause = format!(
                "the {name} log has reached audit.{name}.max_size_mib, and now begins at {begins}"
            );
            AUDIT_LOG_TOO_SMALL.note_for(DAMAGE_NOTED_FOR, name.as_str(), cause);
        }
    }
    synced.and(rotated.map(drop))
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

/// Deletes one old segment if the store's disk is nearly full.
fn make_room(inner: &Inner, logs: &[Log; 4], free_before: u64) {
    let free = inner.shared_free.load(Ordering::Relaxed);
    if free >= inner.settings.low_water() {
        return;
    }
    for name in [LogName::Issuance, LogName::Refusals, LogName::Checkpoints] {
        match logs[name as usize].make_room(now()) {
            Ok(false) => continue,
            Ok(true) => {
                let mib = free >> 20;
                tracing::warn!(log = %name, free_mib = mib, "deleted audit events early, because disk space is low");
                let cause = format!(
                    "the store's disk had {mib} MiB free, so old events of the {name} log were deleted"
                );
                AUDIT_RETENTION_CUT.note_for(CUT_NOTED_FOR, "", cause);
            }
            Err(error) => report(name, false, Err(error)),
        }
        return;
    }
    report(
        LogName::Admin,
        false,
        cut_admin_log(inner, &logs[LogName::Admin as usize], free_before, free),
    );
}

/// Deletes the oldest segment of the admin log, if the store would otherwise stop taking writes. If other
/// files fill the disk, so that it would stop anyway, the events stay.
///
/// Two measurements in a row must agree: a disk that another program fills or empties passes through every size.
pub(crate) fn cut_admin_log(
    inner: &Inner,
    log: &Log,
    free_before: u64,
    free: u64,
) -> io::Result<()> {
    let limit = inner.settings.last_resort();
    let is_short = free.max(free_before) < limit;
    let needed = limit.saturating_sub(free.min(free_before));
    let is_allowed = inner.settings.on_failure == OnFailure::Continue;
    if is_allowed && is_short && log.removable_bytes()? >= needed && log.make_room(now())? {
        let cause = format!(
            "the store's disk had {} MiB free, so the oldest events of the admin log were deleted",
            free >> 20
        );
        tracing::error!("{cause}");
        AUDIT_ADMIN_LOG_CUT.note_for(DAMAGE_NOTED_FOR, "", cause);
    }
    Ok(())
}

/// Measures the free space of the audit directory's disk.
pub(crate) fn measure_disk(inner: &Inner) {
    let settings = &inner.settings;
    let mut folders = settings.directory.ancestors();
    let measured = folders
        .find_map(|folder| Some((folder.metadata().ok()?, rustix::fs::statvfs(folder).ok()?)));
    let Some((folder, disk)) = measured else {
        return;
    };
    let [free, size] = [disk.f_bavail, disk.f_blocks].map(|n| n.saturating_mul(disk.f_frsize));
    let (shared_free, low) = match settings.data_dir.metadata() {
        Ok(store) if store.dev() == folder.dev() => (free, settings.low_water()),
        _ => (u64::MAX, (size / 10).min(OWN_DISK_LOW)),
    };
    inner.shared_free.store(shared_free, Ordering::Relaxed);
    let cause = || {
        format!(
            "the disk of {} has {} MiB free",
            settings.directory.display(),
            free >> 20
        )
    };
    AUDIT_DISK_LOW.set("", (free < low).then(cause));
}

pub(crate) fn save_outages(inner: &Inner) {
    let save = lock(&inner.outages).save(&inner.settings.data_dir);
    if let Some(save) = save {
        save();
    }
}
