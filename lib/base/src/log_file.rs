//! Where the log of a server or an agent is written: a file, or standard error.
//!
//! To rotate a file, rename it and call [`LogFile::reopen`]. No line is split or lost: during a
//! reopen, each goes to either the old or the new file.
//!
//! A thread that logs a line waits until it is written, but for 100 ms at most. Then that line and later ones
//! wait in memory for the log's own thread. So a reader or a disk that hangs does not stop the process.
//! A write to a regular file has no time limit, so only the log's own thread writes to one.
//!
//! Waking that thread and waiting for it costs more than the write. So frequent lines can be
//! [deferred](LogFile::defer_lines), and then share one write.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::OFlags;
use tracing::Level;

use crate::environment::Stopwatch;
use crate::journal;

/// Mode of a new file, as in SPIRE.
const MODE: u32 = 0o640;
/// How long the log's own thread stays without work.
const IDLE_LIMIT: Duration = Duration::from_secs(60);
/// How long a thread waits for a reader or a disk.
const WRITE_LIMIT: Duration = Duration::from_millis(100);
/// Deferred lines are written after this time, or once they have this many bytes.
const DEFER_LIMIT: Duration = Duration::from_millis(100);
const DEFERRED_BYTES_MAX: usize = 256 << 10;
/// A pipe that is ready takes this many bytes without blocking (`PIPE_BUF`).
const PIECE_BYTES: usize = 4_096;
/// Bytes that may wait in memory. Further lines are lost.
const BACKLOG_BYTES_MAX: usize = 8 << 20;
/// Bytes of the last lines that stay in memory.
const RECENT_BYTES: usize = 256 << 10;
/// The log counts as blocked when lines have waited this long.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

/// The destination of a log. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LogFile(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// `None` is standard error.
    path: Option<PathBuf>,
    state: Mutex<State>,
    backlog_begun: Condvar,
    backlog_written: Condvar,
}

#[derive(Debug)]
struct State {
    output: Arc<Output>,
    /// `None` while no line waits.
    backlog: Option<Backlog>,
    /// Bytes that have left the backlog so far.
    backlog_done: usize,
    /// Lines that follow the backlog. No write has been tried for them yet.
    deferred: Vec<u8>,
    /// Whether the log's own thread runs.
    has_thread: bool,
    /// Why the last write failed.
    error: Option<io::Error>,
    /// Lines lost since [`LogFile::take_lost`] returned a number.
    lost: usize,
    /// The last whole lines, for a debug bundle.
    recent: VecDeque<u8>,
}

#[derive(Debug)]
struct Backlog {
    bytes: VecDeque<u8>,
    age: Stopwatch,
}

impl LogFile {
    /// Opens `path` to append to it, or creates it with mode 0640.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = append_to(path, OFlags::empty())?;
        Ok(Self::new(Some(path.to_owned()), file))
    }

    /// Standard error.
    ///
    /// # Errors
    /// The process may open no more files.
    pub fn standard_error() -> io::Result<Self> {
        let file = io::stderr().as_fd().try_clone_to_owned()?;
        Ok(Self::new(None, file.into()))
    }

    fn new(path: Option<PathBuf>, file: File) -> Self {
        Self(Arc::new(Shared {
            path,
            state: Mutex::new(State {
                output: Output::new(file),
                backlog: None,
                backlog_done: 0,
                deferred: Vec::new(),
                has_thread: false,
                error: None,
                lost: 0,
                recent: VecDeque::new(),
            }),
            backlog_begun: Condvar::new(),
            backlog_written: Condvar::new(),
        }))
    }

    /// Opens the path again. A renamed file is not written to any more. Standard error stays.
    ///
    /// # Errors
    /// The file cannot be opened. Then the log continues in the old file.
    pub fn reopen(&self) -> io::Result<()> {
        if let Some(path) = self.path() {
            // Otherwise a named pipe without a reader would block here.
            let file = append_to(path, OFlags::NONBLOCK)?;
            let output = Output::new(file);
            // Closing a file can hang too, so the lock is released first.
            let old = std::mem::replace(&mut self.state().output, output);
            drop(old);
        }
        Ok(())
    }

    /// Its path; `None` for standard error.
    pub fn path(&self) -> Option<&Path> {
        self.0.path.as_deref()
    }

    /// Lines of this level as they are to be written: with their priority if the log is systemd's journal.
    pub fn marked<'a>(&self, level: Level, lines: &'a [u8]) -> Cow<'a, [u8]> {
        match self.path().is_none() && journal::is_standard_error() {
            true => journal::with_priority(level, lines).into(),
            false => lines.into(),
        }
    }

    /// Writes whole lines, or keeps them in memory. [`LogFile::problem`] reports failures.
    pub fn write_lines(&self, lines: &[u8]) {
        let mut state = self.state();
        state.remember(lines);
        self.write_after_deferred(state, lines);
    }

    /// Writes whole lines within 100 ms, or before the next lines that are not deferred. They are lost if the process
    /// is killed before that.
    pub fn defer_lines(&self, lines: &[u8]) {
        let mut state = self.state();
        state.remember(lines);
        let fits = state.deferred.len() + lines.len() <= DEFERRED_BYTES_MAX;
        if !fits || self.start_thread(&mut state).is_err() {
            return self.write_after_deferred(state, lines);
        }
        if state.deferred.is_empty() {
            self.0.backlog_begun.notify_one();
        }
        state.deferred.extend_from_slice(lines);
    }

    fn write_after_deferred(&self, mut state: MutexGuard<'_, State>, lines: &[u8]) {
        let mut rest = std::mem::take(&mut state.deferred);
        rest.extend_from_slice(lines);
        let is_regular = state.output.is_regular;
        if !is_regular && state.backlog.is_none() {
            let written = state.output.write_within(&rest, WRITE_LIMIT);
            let done = state.note(&rest, written);
            rest.drain(..done);
        }
        if rest.is_empty() {
            return;
        }
        if let Err(error) = self.start_thread(&mut state) {
            state.note(&rest, Err(error));
            return;
        }
        if state.backlog.is_none() {
            self.0.backlog_begun.notify_one();
        }
        let Some(backlog) = state.add_to_backlog(rest) else {
            return;
        };
        let waiting = backlog.bytes.len();
        let limit = WRITE_LIMIT.saturating_sub(backlog.age.elapsed());
        if is_regular {
            let before = state.backlog_done;
            let waits = |state: &mut State| state.backlog_done.wrapping_sub(before) < waiting;
            drop(
                self.0
                    .backlog_written
                    .wait_timeout_while(state, limit, waits),
            );
        }
    }

    /// The last lines, also those that could not be written.
    pub fn recent(&self) -> String {
        String::from_utf8_lossy(self.state().recent.make_contiguous())
            .split_inclusive('\n')
            .map(journal::without_priority)
            .collect()
    }

    /// Why lines do not reach the log now.
    pub fn problem(&self) -> Option<String> {
        let state = self.state();
        let name = self.path().unwrap_or(Path::new("standard error")).display();
        let why = match (&state.error, &state.backlog) {
            (Some(error), _) => error.to_string(),
            (None, Some(backlog)) if backlog.age.elapsed() >= BLOCKED_AFTER => {
                let waiting = backlog.bytes.len().div_ceil(1_024);
                let why = if state.output.is_regular {
                    "the disk is too slow"
                } else {
                    "it is not read fast enough"
                };
                format!("{why}, and {waiting} KiB wait in memory")
            }
            _ => return None,
        };
        let lost = state.lost;
        Some(format!(
            "the log cannot be written to {name}: {why}; {lost} lines are lost"
        ))
    }

    /// The number of lines that were lost, once the log works again. The count then starts again.
    pub fn take_lost(&self) -> Option<usize> {
        let mut state = self.state();
        let works = state.error.is_none() && state.backlog.is_none();
        (works && state.lost > 0).then(|| std::mem::take(&mut state.lost))
    }

    /// Waits briefly until no line waits in memory. Call it before the process ends.
    pub fn finish(&self) {
        let state = self.state();
        match state.deferred.is_empty() {
            true => drop(state),
            false => self.write_after_deferred(state, &[]),
        }
        let waits = |state: &mut State| state.backlog.is_some();
        let written = &self.0.backlog_written;
        drop(written.wait_timeout_while(self.state(), 3 * WRITE_LIMIT, waits));
    }

    fn start_thread(&self, state: &mut State) -> io::Result<()> {
        if !state.has_thread {
            let this = self.clone();
            let thread = std::thread::Builder::new().name("log".into());
            thread.spawn(move || while this.write_backlog() {})?;
            state.has_thread = true;
        }
        Ok(())
    }

    /// Waits for a backlog, and writes a piece of it. Returns whether the thread continues.
    fn write_backlog(&self) -> bool {
        let is_idle = |state: &mut State| state.backlog.is_none() && state.deferred.is_empty();
        let begun = &self.0.backlog_begun;
        let waited = begun.wait_timeout_while(self.state(), IDLE_LIMIT, is_idle);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if is_idle(&mut state) {
            state.has_thread = false;
            return false;
        }
        let waited = begun.wait_timeout_while(state, DEFER_LIMIT, |state| state.backlog.is_none());
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let deferred = std::mem::take(&mut state.deferred);
        if !deferred.is_empty() {
            state.add_to_backlog(deferred);
        }
        // Another thread may have written the deferred lines to a pipe.
        let Some(backlog) = &state.backlog else {
            return true;
        };
        let is_regular = state.output.is_regular;
        let size = if is_regular { usize::MAX } else { PIECE_BYTES };
        let (front, back) = backlog.bytes.as_slices();
        let front = &front[..front.len().min(size)];
        let piece = [front, &back[..back.len().min(size - front.len())]].concat();
        let output = Arc::clone(&state.output);
        let began = Stopwatch::start();
        drop(state);
        let written = output.write_within(&piece, WRITE_LIMIT);
        drop(output);
        let mut state = self.state();
        let done = state.note(&piece, written);
        state.backlog_done = state.backlog_done.wrapping_add(done);
        state.backlog.take_if(|backlog| {
            backlog.bytes.drain(..done);
            // What is left has arrived during this write.
            if is_regular {
                backlog.age = began;
            }
            backlog.bytes.is_empty()
        });
        drop(state);
        self.0.backlog_written.notify_all();
        true
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Each line must arrive as one buffer.
impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_lines(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl State {
    /// Records the result of writing `bytes`. Returns how many of them are written or lost.
    fn note(&mut self, bytes: &[u8], written: io::Result<usize>) -> usize {
        self.error = None;
        written.unwrap_or_else(|error| {
            self.error = Some(error);
            self.lose(bytes);
            bytes.len()
        })
    }

    /// `None` if the lines do not fit, and are lost.
    fn add_to_backlog(&mut self, lines: Vec<u8>) -> Option<&Backlog> {
        let waiting = self
            .backlog
            .as_ref()
            .map_or(0, |backlog| backlog.bytes.len());
        if waiting + lines.len() > BACKLOG_BYTES_MAX {
            self.lose(&lines);
            return None;
        }
        let backlog = self.backlog.get_or_insert_with(|| Backlog {
            bytes: VecDeque::new(),
            age: Stopwatch::start(),
        });
        match backlog.bytes.is_empty() {
            true => backlog.bytes = lines.into(),
            false => backlog.bytes.extend(&lines),
        }
        Some(backlog)
    }

    fn remember(&mut self, lines: &[u8]) {
        if lines.len() > RECENT_BYTES {
            return;
        }
        if let Some(surplus) = (self.recent.len() + lines.len()).checked_sub(RECENT_BYTES) {
            // A part of a line could have a secret without the text that marks it.
            let rest = self.recent.range(surplus..).position(|byte| *byte == b'\n');
            self.recent
                .drain(..rest.map_or(self.recent.len(), |rest| surplus + rest + 1));
        }
        self.recent.extend(lines);
    }

    fn lose(&mut self, lines: &[u8]) {
        let count = lines.iter().filter(|byte| **byte == b'\n').count();
        self.lost = self.lost.saturating_add(count);
    }
}

#[derive(Debug)]
struct Output {
    file: File,
    /// A regular file has no reader to wait for.
    is_regular: bool,
}

impl Output {
    fn new(file: File) -> Arc<Self> {
        let is_regular = file.metadata().is_ok_and(|found| found.is_file());
        Arc::new(Self { file, is_regular })
    }

    /// Returns how many bytes were written within `limit`.
    ///
    /// It polls, because `O_NONBLOCK` on standard error would also apply to other processes.
    fn write_within(&self, bytes: &[u8], limit: Duration) -> io::Result<usize> {
        if self.is_regular {
            return (&self.file).write_all(bytes).map(|()| bytes.len());
        }
        let (began, mut done) = (Stopwatch::start(), 0);
        while done < bytes.len() {
            let left = limit.saturating_sub(began.elapsed());
            match self.write_piece(&bytes[done..], left) {
                Ok(0) => break,
                Ok(written) => done += written,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_piece(&self, bytes: &[u8], limit: Duration) -> io::Result<usize> {
        let limit = Timespec::try_from(limit).map_err(io::Error::other)?;
        if poll(&mut [PollFd::new(&self.file, PollFlags::OUT)], Some(&limit))? == 0 {
            return Ok(0);
        }
        (&self.file).write(&bytes[..bytes.len().min(PIECE_BYTES)])
    }
}

fn append_to(path: &Path, flags: OFlags) -> io::Result<File> {
    File::options()
        .append(true)
        .create(true)
        .mode(MODE)
        .custom_flags(flags.bits().cast_signed())
        .open(path)
}

#[cfg(test)]
mod tests {
    use std::io::BufRead as _;
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn read(path: &Path) -> String {
        std::fs::read_to_string(path).unwrap()
    }

    #[test]
    fn recent_many_lines_keeps_the_last_whole_ones() {
        let log = LogFile::open(Path::new("/dev/null")).unwrap();
        for number in 0..3_000 {
            log.write_lines(format!("line {number:200}\n").as_bytes());
        }
        let recent = log.recent();
        assert!(recent.starts_with("line ") && recent.ends_with(" 2999\n"));
        assert!((RECENT_BYTES - 500..=RECENT_BYTES).contains(&recent.len()));
    }

    #[test]
    fn open_existing_file_appends_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        LogFile::open(&path).unwrap().write_lines(b"one\n");
        let file = LogFile::open(&path).unwrap();
        file.write_lines(b"two\n");
        assert_eq!(read(&path), "one\ntwo\n");
        assert_eq!(file.path(), Some(&*path));
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o137, 0, "{mode:o}");
    }

    #[test]
    fn reopen_after_rename_writes_to_a_new_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, rotated) = (dir.path().join("log"), dir.path().join("log.1"));
        let file = LogFile::open(&path).unwrap();
        file.write_lines(b"one\n");
        std::fs::rename(&path, &rotated).unwrap();
        file.write_lines(b"two\n");
        file.reopen().unwrap();
        file.write_lines(b"three\n");
        assert_eq!(
            (read(&rotated).as_str(), read(&path).as_str()),
            ("one\ntwo\n", "three\n")
        );
    }

    #[test]
    fn reopen_failed_continues_in_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, rotated) = (dir.path().join("log"), dir.path().join("log.1"));
        let file = LogFile::open(&path).unwrap();
        std::fs::rename(&path, &rotated).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert!(file.reopen().is_err());
        file.write_lines(b"still here\n");
        assert_eq!(read(&rotated), "still here\n");
        assert!(LogFile::open(&path).is_err());
    }

    #[test]
    fn write_lines_to_unread_pipe_keeps_order_and_counts_lost_lines() {
        let (reader, writer) = io::pipe().unwrap();
        let log = LogFile::new(None, OwnedFd::from(writer).into());
        let total = 10_000;
        for number in 0..total {
            log.write_lines(format!("{number:0999}\n").as_bytes());
        }
        while log.problem().is_none() {
            log.finish();
        }
        assert_eq!(log.take_lost(), None, "still blocked");
        let lost = log.state().lost;
        assert!(lost > 0 && (total - lost) * 1_000 >= BACKLOG_BYTES_MAX);
        let mut lines = io::BufReader::new(reader).lines();
        for number in 0..total - lost {
            assert_eq!(lines.next().unwrap().unwrap(), format!("{number:0999}"));
        }
        while log.problem().is_some() {
            log.finish();
        }
        assert_eq!((log.take_lost(), log.take_lost()), (Some(lost), None));
    }

    #[test]
    fn write_lines_to_hanging_regular_file_returns_and_loses_nothing() {
        let (reader, writer) = io::pipe().unwrap();
        let log = LogFile::standard_error().unwrap();
        // Like a disk that hangs, a full pipe blocks a write without a time limit.
        log.state().output = Arc::new(Output {
            file: OwnedFd::from(writer).into(),
            is_regular: true,
        });
        for number in 0..2_000 {
            log.write_lines(format!("{number:0999}\n").as_bytes());
        }
        while log.problem().is_none() {
            log.finish();
        }
        assert!(log.problem().unwrap().contains("the disk is too slow"));
        let mut lines = io::BufReader::new(reader).lines();
        for number in 0..2_000 {
            assert_eq!(lines.next().unwrap().unwrap(), format!("{number:0999}"));
        }
    }

    #[test]
    fn write_lines_to_full_disk_is_a_problem() {
        let log = LogFile::open(Path::new("/dev/full")).unwrap();
        log.write_lines(b"one\ntwo\n");
        let problem = log.problem().unwrap();
        assert!(problem.contains("/dev/full: No space left"), "{problem}");
        assert!(problem.ends_with("2 lines are lost"), "{problem}");
    }

    #[test]
    fn defer_lines_reach_the_reader_in_order_without_a_later_line() {
        let (reader, writer) = io::pipe().unwrap();
        let log = LogFile::new(None, OwnedFd::from(writer).into());
        log.defer_lines(b"one\n");
        log.write_lines(b"two\n");
        log.defer_lines(b"three\n");
        let lines = io::BufReader::new(reader).lines().take(3);
        let lines = Vec::from_iter(lines.map(Result::unwrap));
        assert_eq!(lines, ["one", "two", "three"]);
    }

    #[test]
    fn defer_lines_wait_in_bounded_memory_and_are_written_at_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let log = LogFile::open(&path).unwrap();
        let lines = Vec::from_iter((0..1_000).map(|number| format!("{number:0999}\n")));
        for line in &lines {
            log.defer_lines(line.as_bytes());
            assert!(log.state().deferred.len() <= DEFERRED_BYTES_MAX);
        }
        log.finish();
        assert!(log.state().deferred.is_empty());
        while log.state().backlog.is_some() {
            log.finish();
        }
        assert!(read(&path) == lines.concat());
    }
}
