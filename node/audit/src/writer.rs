//! The thread that appends events, and the queue in front of it.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_audit_log::read::Position;
use chancery_audit_log::write::Log;
use chancery_audit_log::{Events, LogName};
use chancery_base::environment::Stopwatch;
use chancery_conditions::catalogue::audit::AUDIT_DAMAGED;
use rustix::fs::{FlockOperation, flock};
use tokio::sync::oneshot;

use crate::outages::Outage;
use crate::{Inner, lock, now, upkeep};

/// Most jobs, and most bytes of events, that wait for the disk.
const JOBS_MAX: usize = 32_768;
const BYTES_MAX: usize = 32 << 20;
/// Most bytes of jobs that are merged into one write.
const MERGED_BYTES_MAX: usize = 16 << 10;
/// Disk space of an event beside its fields: time, index, hash, and its part of the last blocks of files.
const EVENT_OVERHEAD: u64 = 128;
/// Disk space for signing what a crashed process has left.
const RECOVERY_BYTES: u64 = 8 << 20;
/// How long damage stays a condition.
pub(crate) const DAMAGE_NOTED_FOR: Duration = Duration::from_secs(24 * 3_600);
/// The cause after [`Queue::stop`].
pub(crate) const STOPPED: &str = "the server is stopping";

/// The result of a job; the error is its cause.
pub(crate) type Written = Result<(), String>;

/// Events for one log. Without events it only ends an outage of that log, if it can.
pub(crate) struct Job {
    log: LogName,
    events: Events,
    done: Vec<oneshot::Sender<Written>>,
    /// A failure does not lose the events: the sender tries again, or withholds their credentials.
    pub(crate) is_kept: bool,
}

impl Job {
    pub(crate) fn new(log: LogName, events: Events) -> Self {
        Self {
            log,
            events,
            done: Vec::new(),
            is_kept: false,
        }
    }

    pub(crate) fn awaited(log: LogName, events: Events) -> (Self, oneshot::Receiver<Written>) {
        let (done, result) = oneshot::channel();
        let mut job = Self::new(log, events);
        job.done.push(done);
        (job, result)
    }

    /// The same events and results in as few jobs as possible.
    pub(crate) fn merged(jobs: Vec<Self>) -> Vec<Self> {
        let mut waiting = jobs.into_iter().map(Message::Write);
        let mut merged = Vec::new();
        let mut next = waiting.next();
        while let Some(Message::Write(mut job)) = next {
            next = job.merge(&mut waiting);
            merged.push(job);
        }
        merged
    }

    /// Takes over the waiting jobs that can share its write. Returns the first other message.
    fn merge(&mut self, waiting: impl Iterator<Item = Message>) -> Option<Message> {
        for message in waiting {
            match message {
                Message::Write(next)
                    if (next.log, next.is_kept) == (self.log, self.is_kept)
                        && self.events.bytes() + next.events.bytes() <= MERGED_BYTES_MAX =>
                {
                    self.events.append(&next.events);
                    self.done.extend(next.done);
                }
                other => return Some(other),
            }
        }
        None
    }

    fn lost_on_failure(&self) -> u64 {
        if self.is_kept {
            0
        } else {
            self.events.len() as u64
        }
    }
}

enum Message {
    Write(Job),
    Stop(SyncSender<()>),
}

pub(crate) struct Queue {
    sender: SyncSender<Message>,
    /// Until the thread takes it.
    receiver: Mutex<Option<Receiver<Message>>>,
    bytes: AtomicUsize,
    pub(crate) is_stopped: AtomicBool,
}

impl Queue {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = sync_channel(JOBS_MAX);
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
            bytes: AtomicUsize::new(0),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Ends the thread after the jobs so far, and waits at most `limit` for that.
    pub(crate) fn stop(&self, limit: Duration) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let (done, stopped) = sync_channel(1);
        if self.sender.try_send(Message::Stop(done)).is_ok() {
            // Otherwise the next start signs what was written.
            let _ = stopped.recv_timeout(limit);
        }
    }
}

pub(crate) fn start(inner: Arc<Inner>) -> io::Result<()> {
    let receiver = lock(&inner.queue.receiver).take();
    let receiver = receiver.ok_or_else(|| io::Error::other("the audit log is started twice"))?;
    let thread = std::thread::Builder::new().name("audit-writer".into());
    thread.spawn(move || inner.run(&receiver)).map(drop)
}

impl Inner {
    /// Queues a job without waiting.
    pub(crate) fn submit(&self, job: Job) -> Written {
        let queue = &self.queue;
        let (log, lost, bytes) = (job.log, job.lost_on_failure(), job.events.bytes());
        let sent = match queue.bytes.fetch_add(bytes, Ordering::Relaxed) {
            BYTES_MAX.. => Err(TrySendError::Full(Message::Write(job))),
            _ => queue.sender.try_send(Message::Write(job)),
        };
        sent.map_err(|error| {
            queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
            if matches!(error, TrySendError::Disconnected(_)) {
                return STOPPED.to_owned();
            }
            let cause = "too many events wait for the disk";
            self.outages(|outages| outages.add(log, lost, cause));
            cause.to_owned()
        })
    }

    /// See [`Log::begin_segment_if_before`]. It blocks.
    pub(crate) fn reveal_loss(&self, log: LogName, copied: Position) {
        let is_stopped = self.queue.is_stopped.load(Ordering::Relaxed);
        if let Some(logs) = self.logs().filter(|_| !is_stopped) {
            // After a failure, the holder of the copy asks again when this node has signed anything.
            let _ = logs[log as usize].begin_segment_if_before(now(), copied);
        }
    }

    fn run(&self, receiver: &Receiver<Message>) {
        self.space.load();
        // What the previous process wrote is signed now, even if no event follows.
        for log in LogName::ALL {
            self.finish_job(Job::new(log, Events::default()));
        }
        let mut next = None;
        while let Some(message) = next.take().or_else(|| receiver.recv().ok()) {
            match message {
                Message::Write(mut job) => {
                    next = job.merge(receiver.try_iter());
                    let bytes = job.events.bytes();
                    self.finish_job(job);
                    self.queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
                }
                Message::Stop(done) => {
                    for log in self.logs().into_iter().flatten() {
                        // After a failure the next start signs the segment.
                        let _ = self.space.flush(log, Log::finish_segment);
                    }
                    upkeep::save_outages(self);
                    let _ = done.send(());
                    return;
                }
            }
        }
    }

    fn finish_job(&self, job: Job) {
        lock(&self.outages).writing = Some(Stopwatch::start());
        let written = self.append(job.log, &job.events).map_err(|e| e.to_string());
        match &written {
            Ok(()) => {
                let count = job.events.len() as u64;
                chancery_telemetry::audit_events(job.log.as_str(), "written", count);
            }
            Err(cause) => self.outages(|o| o.add(job.log, job.lost_on_failure(), cause)),
        }
        let was_hanging = {
            let mut outages = lock(&self.outages);
            outages.writing = None;
            outages.is_hanging
        };
        if was_hanging {
            self.outages(|outages| outages.is_hanging = false);
        }
        for done in job.done {
            // The caller may have stopped waiting.
            let _ = done.send(written.clone());
        }
    }

    /// Appends the event about an outage first, if there was one.
    fn append(&self, name: LogName, events: &Events) -> io::Result<()> {
        let log = self.open(name)?;
        let outage = lock(&self.outages).of(name).cloned();
        if events.is_empty() && outage.is_none() {
            return Ok(());
        }
        let recorded = outage.as_ref().map(Outage::event).unwrap_or_default();
        let bytes = [&recorded, events].map(|e| e.bytes() as u64 + e.len() as u64 * EVENT_OVERHEAD);
        let free = self.space.free_for_events();
        let _loan = self.space.admit(name, bytes.iter().sum(), free)?;
        if let Some(outage) = outage {
            log.append(now(), &recorded)?;
            self.outages(|outages| outages.recorded(name, &outage));
        }
        log.append(now(), events)
    }

    /// Locks the directory and recovers the log, unless that is done.
    fn open(&self, name: LogName) -> io::Result<&Log> {
        let files = self.files.get().ok_or_else(|| io::Error::other(STOPPED))?;
        if files.lock.get().is_none() {
            let locked = self.lock_directory()?;
            self.space.refresh(self.space.measure());
            files.lock.get_or_init(|| locked);
        }
        let log = &files.logs[name as usize];
        let recovered = self
            .space
            .retry_with_loan(|| RECOVERY_BYTES, || log.recover());
        if let Some(damage) = recovered?.and_then(|found| found.damage) {
            let cause = format!("the last segment of the {name} log is damaged: {damage}");
            AUDIT_DAMAGED.note_for(DAMAGE_NOTED_FOR, name.as_str(), cause);
        }
        Ok(log)
    }

    fn lock_directory(&self) -> io::Result<File> {
        let directory = &self.settings.directory;
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(directory)?;
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(directory.join("lock"))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(io::Error::other(
                "another server uses this directory; give each node an audit.directory of its own",
            )),
            Err(error) => Err(error.into()),
        }
    }
}
