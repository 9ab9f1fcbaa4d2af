//! Decides whether there is disk space for events. Lack of space never deletes one.
//!
//! The log uses free space down to a floor, which leaves the store what it needs. Below the floor each write first
//! frees as much of the reserve, so that the log takes nothing from the store. As the reserve shrinks, the logs stop
//! in the order of their importance:
//!
//! | reserve left | what stops |
//! | --- | --- |
//! | three quarters | `refusals` and `checkpoints`: anybody can cause a refusal |
//! | an eighth | SVIDs of workloads |
//! | a sixteenth | the events of agents' and downstream servers' own SVIDs |
//! | nothing | `admin`, whose changes wait in the store's journal |

mod reserve;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_audit_log::write::Log;
use chancery_audit_log::{LogName, writers};
use chancery_base::environment::Stopwatch;
use chancery_cluster::disk::{self, Margin};
use chancery_conditions::catalogue::audit::{AUDIT_DISK_LOW, AUDIT_RESERVE_MISSING};

use self::reserve::Reserve;
use crate::{Settings, lock};

/// Name of the reserve file in the audit directory.
const RESERVE: &str = "reserve";
/// An empty file beside it: this server is new, or has had its whole reserve since its upgrade.
const RESERVED: &str = "reserved";
/// Most space above `storage.min_free_mib` that is left to the store.
const MARGIN_MAX: u64 = 128 << 20;
/// The floor on a disk without the store.
const OWN_DISK_FLOOR: u64 = 16 << 20;
/// Such a disk is nearly full below a tenth of its size, or below this if that is less.
const OWN_DISK_LOW: u64 = 512 << 20;
/// Most bytes that the reserve grows at a time. Appends wait meanwhile.
const GROWTH_MAX: u64 = 32 << 20;
/// What a write may need beside its data: small files, folders, and the rest of their last blocks.
const SMALL_FILES: u64 = 64 << 10;
/// Nobody writes this much within that time.
const PLENTY: u64 = 1 << 30;
const MEASURED_WITHIN: Duration = Duration::from_millis(10);

/// The disk of the audit directory.
pub(crate) struct Space {
    directory: PathBuf,
    data_dir: PathBuf,
    store: Margin,
    /// Size of a whole reserve.
    whole: u64,
    /// It is locked during work on the disk, so callers read the flags below.
    state: Mutex<State>,
    is_used_up: AtomicBool,
    awaits_reserve: AtomicBool,
}

struct State {
    reserve: Reserve,
    levels: Levels,
    /// The file [`RESERVED`] exists.
    is_marked: bool,
    /// The free bytes before a recent append.
    measured: Option<(Stopwatch, u64)>,
}

/// Amounts of free space, in bytes.
#[derive(Clone, Copy, Default)]
struct Levels {
    /// Below this, the admin log needs the reserve.
    admin_floor: u64,
    /// Below this, the other logs need it.
    floor: u64,
    /// Below this, the disk is nearly full.
    low: u64,
}

/// A measurement, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Disk {
    pub(crate) free: u64,
    pub(crate) size: u64,
}

/// Keeps space free for a write on a disk that has none. Dropping it takes back what the write has left, before
/// the program that filled the disk uses it.
#[must_use]
pub(crate) struct Loan<'a> {
    space: &'a Space,
    bytes: u64,
}

impl Space {
    /// It touches no file yet.
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            directory: settings.directory.clone(),
            data_dir: settings.data_dir.clone(),
            store: settings.store,
            whole: settings.reserve,
            state: Mutex::new(State {
                reserve: Reserve::new(settings.directory.join(RESERVE)),
                levels: Levels::default(),
                is_marked: false,
                measured: None,
            }),
            is_used_up: AtomicBool::new(false),
            awaits_reserve: AtomicBool::new(false),
        }
    }

    /// Reads what the previous process has left. Call it before the first event is written: a log without the file
    /// [`RESERVED`] is from an older release.
    pub(crate) fn load(&self) {
        let is_marked = self.directory.join(RESERVED).exists();
        let has_log = || writers(&self.directory, LogName::Admin).is_ok_and(|all| !all.is_empty());
        self.awaits_reserve
            .store(!is_marked && has_log(), Ordering::Relaxed);
        let mut state = lock(&self.state);
        state.is_marked = is_marked;
        state.reserve.load();
    }

    /// Whether the rest of the reserve is too small for SVIDs of workloads, and there is no other space.
    pub(crate) fn is_used_up(&self) -> bool {
        self.is_used_up.load(Ordering::Relaxed)
    }

    /// Whether this server was upgraded, and has not had its reserve since.
    pub(crate) fn awaits_reserve(&self) -> bool {
        self.awaits_reserve.load(Ordering::Relaxed)
    }

    /// `None` if the directory is missing, or its file system reports no size.
    pub(crate) fn measure(&self) -> Option<Disk> {
        let disk = rustix::fs::statvfs(&self.directory).ok()?;
        let [free, size] = [disk.f_bavail, disk.f_blocks].map(|n| n.saturating_mul(disk.f_frsize));
        (size > 0).then_some(Disk { free, size })
    }

    /// Free bytes. If they cannot be measured, only a write can tell whether there is room.
    pub(crate) fn free(&self) -> u64 {
        self.measure().map_or(u64::MAX, |disk| disk.free)
    }

    /// The same for an append. On a disk with plenty of space, the appends of a few milliseconds share a measurement.
    pub(crate) fn free_for_events(&self) -> u64 {
        let recent = {
            let state = lock(&self.state);
            state.measured.filter(|(since, free)| {
                since.elapsed() < MEASURED_WITHIN && *free > state.levels.low.saturating_add(PLENTY)
            })
        };
        if let Some((_, free)) = recent {
            return free;
        }
        let measured = (Stopwatch::start(), self.free());
        lock(&self.state).measured = Some(measured);
        measured.1
    }

    /// Refills the reserve and updates the conditions. Only the process that has locked the directory may call it.
    pub(crate) fn refresh(&self, disk: Option<Disk>) {
        let levels = disk.map(|disk| self.levels(disk)).unwrap_or_default();
        let mut free = disk.map_or(u64::MAX, |disk| disk.free);
        let mut state = lock(&self.state);
        state.levels = levels;
        state.reserve.check();
        let left = state.reserve.left();
        let spare = free.saturating_sub(levels.floor);
        let growth = self.whole.saturating_sub(left).min(spare).min(GROWTH_MAX);
        let resized = match left > self.whole {
            true => state.reserve.shrink(left - self.whole).map(drop),
            false => state.reserve.grow(growth).inspect(|()| free -= growth),
        };
        let left = state.reserve.left();
        let missing = self.whole.saturating_sub(left);
        let fits = resized.is_ok() && free >= levels.floor.saturating_add(missing);
        if fits && missing == 0 {
            self.awaits_reserve.store(false, Ordering::Relaxed);
        }
        if !state.is_marked && !self.awaits_reserve() {
            state.is_marked = fs::write(self.directory.join(RESERVED), "").is_ok();
        }
        self.note_use(&state, free);
        drop(state);

        let failure = resized
            .err()
            .map(|error| format!(", and cannot grow: {error}"));
        let is_low = failure.is_some() || free < levels.low.saturating_add(missing);
        let cause = format!(
            "the disk of {} has {} MiB free; the reserve of the audit log has {} of {} MiB{}",
            self.directory.display(),
            free >> 20,
            left >> 20,
            self.whole >> 20,
            failure.unwrap_or_default()
        );
        AUDIT_DISK_LOW.set("", is_low.then_some(&cause));
        AUDIT_RESERVE_MISSING.set("", (self.awaits_reserve() && !fits).then_some(&cause));
    }

    /// Makes room for events that take `bytes`. Keep the loan until they are written.
    ///
    /// # Errors
    /// There is no room for this log.
    pub(crate) fn admit(&self, log: LogName, bytes: u64, free: u64) -> io::Result<Loan<'_>> {
        let mut state = lock(&self.state);
        let (floor, kept) = match log {
            LogName::Admin => (state.levels.admin_floor, 0),
            LogName::Issuance => (state.levels.floor, self.whole / 16),
            LogName::Refusals | LogName::Checkpoints => (state.levels.floor, self.whole / 4 * 3),
        };
        if free < floor.saturating_add(bytes) {
            let has_room = state.reserve.left() >= kept + bytes;
            if has_room {
                state.reserve.shrink(bytes)?;
            }
            self.note_use(&state, free);
            if !has_room {
                return Err(io::Error::other(format!(
                    "the disk has {} MiB free, and the {log} log has used up its part of the reserve",
                    free >> 20
                )));
            }
        }
        Ok(self.lend(&mut state, SMALL_FILES, free))
    }

    /// Runs a write that needs `bytes` beside small files. If the disk is full, it runs it again with that much of
    /// the reserve, and no more: a program that keeps filling the disk can take whatever is free.
    pub(crate) fn retry_with_loan<T>(
        &self,
        bytes: impl FnOnce() -> u64,
        write: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        match write() {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                let bytes = bytes() + SMALL_FILES;
                let _loan = self.lend(&mut lock(&self.state), bytes, self.free());
                write()
            }
            written => written,
        }
    }

    /// The same for syncing, signing or finishing the events of `log` that were admitted.
    pub(crate) fn flush<T>(
        &self,
        log: &Log,
        flush: impl Fn(&Log) -> io::Result<T>,
    ) -> io::Result<T> {
        self.retry_with_loan(|| log.signing_bytes(), || flush(log))
    }

    /// Bytes that copies of other servers' logs may take now: only space whose use brings no warning.
    pub(crate) fn room_for_copies(&self) -> u64 {
        let free = self.free();
        let state = lock(&self.state);
        let missing = self.whole.saturating_sub(state.reserve.left());
        free.saturating_sub(state.levels.low.saturating_add(missing))
    }

    fn lend(&self, state: &mut State, bytes: u64, free: u64) -> Loan<'_> {
        Loan {
            space: self,
            bytes: match free < bytes {
                true => state.reserve.lend(bytes),
                false => 0,
            },
        }
    }

    fn note_use(&self, state: &State, free: u64) {
        let is_used_up = free <= state.levels.floor && state.reserve.left() <= self.whole / 8;
        self.is_used_up.store(is_used_up, Ordering::Relaxed);
    }

    fn levels(&self, disk: Disk) -> Levels {
        let device = |path: &PathBuf| path.metadata().ok().map(|found| found.dev());
        if device(&self.directory) != device(&self.data_dir) {
            return Levels {
                admin_floor: OWN_DISK_FLOOR,
                floor: OWN_DISK_FLOOR,
                low: (disk.size / 10).clamp(2 * OWN_DISK_FLOOR, OWN_DISK_LOW),
            };
        }
        // The store takes no writes until it has room for its own reserve file too.
        let Margin { min_free, reserve } = self.store;
        let needed = match disk::Reserve::new(&self.data_dir, reserve).is_held() {
            true => min_free,
            false => min_free + reserve,
        };
        let margin = (min_free / 2).min(MARGIN_MAX);
        Levels {
            admin_floor: needed,
            floor: needed + margin,
            low: needed + 2 * margin,
        }
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            let mut state = lock(&self.space.state);
            let free = self.space.measure().map_or(0, |disk| disk.free);
            state.reserve.take_back(self.bytes, free);
        }
    }
}
