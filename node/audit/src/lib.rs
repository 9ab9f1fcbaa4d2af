//! The audit log of a server. `chancery-audit-log` has the format of its files.
//!
//! | events | come from | log |
//! | --- | --- | --- |
//! | changes of the replicated state | [`Changes`], on every node, from the store's journal | `admin` |
//! | other administrative calls | [`calls`], by the decision in the table of methods | `admin` |
//! | rare events of any crate, and [`events`] | `tracing`, through [`Audit::tap`] | mostly `admin` |
//! | SVIDs and tokens | the signing sequence of `chancery-issuance`, by [`Audit::write`] | `issuance` |
//! | refused calls and attestations | [`calls`] and [`Audit::refused`], rate-limited | `refusals` |
//! | checkpoints of all nodes | [`Changes`], after [`publish_checkpoints`] proposed them | `checkpoints` |
//!
//! Threads do all work on files, so a disk that hangs blocks neither calls nor consensus: `writer`
//! appends, `upkeep` syncs, signs and deletes, and [`keep_copies`] copies the logs of another member.
//!
//! A restore reads the changes after its backup with [`replay`].
//!
//! Invariants:
//!
//! - No workload receives an SVID whose event is not written, unless `audit.on_failure` is `continue`,
//!   or an upgraded server has not had its reserve yet.
//! - A log that cannot be written stops nothing else.
//! - Lack of disk space deletes no event. Only a log's age and size limits do.
//! - Only administrators and the cluster itself can cause the events that
//!   `node/audit/src/protected.rs` retains.
//! - Recording a checkpoint causes no event that needs another checkpoint in the Raft log.

pub mod calls;
mod changes;
mod checkpoints;
mod copies;
pub mod events;
mod gather;
mod outages;
mod protected;
mod reader;
mod refusals;
pub mod replay;
mod request;
mod self_check;
mod settings;
mod signed_changes;
mod size_limits;
mod space;
mod tap;
mod upkeep;
mod watchdog;
mod writer;

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use chancery_audit_log::redact;
pub use chancery_audit_log::redact::text as redact;
use chancery_audit_log::write::{Log, Retention};
use chancery_audit_log::{Checkpoint, Index, PublicKey, SigningKey, Timestamp, Writer};
pub use chancery_audit_log::{Event, Events, LogName, fingerprint};
use chancery_base::environment::{self, Stopwatch};
use chancery_base::lock;
use tokio::sync::watch;
use tonic::Status;

pub use self::changes::Changes;
pub use self::checkpoints::{checkpoints_to_keep, of_downstream, of_members, publish_checkpoints};
pub use self::copies::{CopiesService, RESTORED_LOGS, copy_restored_logs, keep_copies};
use self::gather::Gathered;
use self::outages::Outages;
pub use self::reader::{PeerService, Reader};
pub use self::refusals::Refusal;
use self::refusals::RefusalLimits;
pub use self::request::read_as_every_request;
pub use self::self_check::SelfCheck;
pub use self::settings::{DIRECTORY, Limits, OnFailure, Settings};
pub use self::signed_changes::sign_changes;
use self::space::Space;
use self::writer::{Job, Queue};

/// How long a call waits for its events. After that, the disk counts as hanging.
const WRITE_LIMIT: Duration = Duration::from_secs(2);

/// The audit log of this process. Cheap to clone.
#[derive(Clone)]
pub struct Audit {
    inner: Arc<Inner>,
}

struct Inner {
    settings: Settings,
    queue: Queue,
    gathered: Mutex<Gathered>,
    /// The latest checkpoints, in the order of [`LogName::ALL`]. Reading them from a log would wait for its disk.
    signed: watch::Sender<[Option<Checkpoint>; 4]>,
    /// Set by [`Audit::start`].
    files: OnceLock<Files>,
    /// The other logs have none: `issuance` has too many events, and the rest too few.
    admin_index: Arc<Index>,
    outages: Mutex<Outages>,
    refusals: Mutex<RefusalLimits>,
    space: Space,
    /// Set by [`sign_changes`].
    sign_requests: OnceLock<signed_changes::Requests>,
    /// The latest date that running time has confirmed, in Unix seconds; 0 while it is unknown.
    settled_time: AtomicI64,
    /// Since the `upkeep` thread last finished its work.
    upkeep_done: Mutex<Stopwatch>,
}

struct Files {
    key: PublicKey,
    /// In the order of [`LogName::ALL`].
    logs: [Log; 4],
    /// The lock of the audit directory. No log is touched without it.
    lock: OnceLock<std::fs::File>,
}

impl Audit {
    /// An audit log that keeps events in memory until [`Audit::start`].
    pub fn new(settings: Settings) -> Self {
        let inner = Inner {
            space: Space::new(&settings),
            settings,
            queue: Queue::new(),
            gathered: Mutex::default(),
            signed: watch::Sender::default(),
            files: OnceLock::new(),
            admin_index: Arc::default(),
            outages: Mutex::default(),
            refusals: Mutex::default(),
            sign_requests: OnceLock::new(),
            settled_time: AtomicI64::new(0),
            upkeep_done: Mutex::new(Stopwatch::start()),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Starts writing, once the node knows its IDs. The key of its checkpoints is derived from
    /// `secret`. Problems with the files do not fail the start; they raise a condition.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(&self, cluster_id: &str, node_id: u64, secret: &[u8]) -> std::io::Result<()> {
        let Inner {
            settings, files, ..
        } = &*self.inner;
        let writer = Writer {
            cluster: cluster_id.to_owned(),
            node: node_id,
        };
        let key = Arc::new(SigningKey::derive(writer, secret));
        let log = |name: LogName| {
            let Limits { bytes, age } = settings.limits[name as usize];
            let bytes = bytes.unwrap_or(size_limits::fixed(name));
            let retention = Retention { bytes, age };
            let log = Log::new(&settings.directory, name, Arc::clone(&key), retention);
            match name {
                LogName::Admin => log
                    .protecting(protected::is_cluster_wide)
                    .indexed(Arc::clone(&self.inner.admin_index)),
                _ => log,
            }
        };
        files.get_or_init(|| Files {
            key: key.public().clone(),
            logs: LogName::ALL.map(log),
            lock: OnceLock::new(),
        });
        lock(&self.inner.outages).load(&settings.data_dir);
        writer::start(Arc::clone(&self.inner))?;
        upkeep::start(self.clone())
    }

    /// Writes the waiting events and signs all logs. Call it when the process ends.
    pub fn finish(&self) {
        if self.inner.files.get().is_some() {
            self.report_suppressed(true);
            self.inner.queue.stop(WRITE_LIMIT);
        }
    }

    /// Writes the events of credentials, and returns when they are in the file.
    ///
    /// # Errors
    /// UNAVAILABLE if they are not, unless this node issues without events. Then nobody must receive the credentials.
    pub async fn write(&self, log: LogName, events: Events) -> Result<(), Status> {
        let is_required = self.inner.requires_events();
        match self.inner.write(log, events, is_required).await {
            // The first job tells whether this node was upgraded.
            Err(why) if self.inner.requires_events() => {
                tracing::debug!(
                    why,
                    "a call was refused, because its audit events are not written"
                );
                Err(unavailable())
            }
            _ => Ok(()),
        }
    }

    /// Writes events, and returns when they are in the file or counted as lost.
    pub async fn write_if_possible(&self, log: LogName, events: Events) {
        let _ = self.inner.write(log, events, false).await;
    }

    /// Writes events in the background.
    pub fn send(&self, log: LogName, events: Events) {
        // A failure is counted.
        let _ = self.inner.submit(Job::new(log, events));
    }

    /// Returns when the events that were sent so far are written or lost.
    pub async fn flush(&self) {
        self.write_if_possible(LogName::Admin, Events::default())
            .await;
    }

    /// Writes another small file without which no SVID can be issued. If the disk is full, it tries again with
    /// space from the log's reserve. It blocks.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn with_reserve(&self, write: impl Fn() -> std::io::Result<()>) -> std::io::Result<()> {
        self.inner.space.retry_with_loan(|| 0, write)
    }

    /// Whether events of SVIDs or changes cannot be written now.
    pub fn is_failing(&self) -> bool {
        let has_admin_outage = lock(&self.inner.outages).of(LogName::Admin).is_some();
        has_admin_outage || self.inner.issuance_failure().is_some()
    }

    /// Why this node issues no SVIDs to workloads, if it does not.
    pub fn obstacle(&self) -> Option<String> {
        let inner = &self.inner;
        inner.issuance_failure().filter(|_| inner.requires_events())
    }

    /// Call it before signing anything that needs an event.
    ///
    /// # Errors
    /// UNAVAILABLE while there is an [obstacle](Audit::obstacle).
    pub fn ensure_writable(&self) -> Result<(), Status> {
        self.obstacle().map_or(Ok(()), |_| Err(unavailable()))
    }
}

impl Inner {
    /// Whether workloads receive no SVID without its event.
    fn requires_events(&self) -> bool {
        match self.settings.on_failure {
            Some(choice) => choice == OnFailure::Refuse,
            None => !self.space.awaits_reserve(),
        }
    }

    fn issuance_failure(&self) -> Option<String> {
        let is_used_up = self.space.is_used_up();
        let outages = lock(&self.outages);
        outages.of_issuance(is_used_up).map(str::to_owned)
    }

    /// If the events are required, a failure does not count them as lost: what they describe does not happen.
    async fn write(&self, log: LogName, events: Events, is_required: bool) -> writer::Written {
        let (mut job, done) = Job::awaited(log, events);
        job.is_kept = is_required;
        let was_hanging = lock(&self.outages).is_hanging;
        if was_hanging {
            self.submit(job)?;
            return Err(outages::HANGS.to_owned());
        }
        self.submit_with_others(job).await;
        let Ok(written) = tokio::time::timeout(WRITE_LIMIT, done).await else {
            self.outages(|outages| outages.is_hanging = true);
            return Err(outages::HANGS.to_owned());
        };
        written.unwrap_or_else(|_| Err(writer::STOPPED.to_owned()))
    }

    /// The time by which retention measures ages. A wrong date must not delete the log, even if all nodes have it.
    fn trusted_now(&self) -> Timestamp {
        now().min(Timestamp::from_seconds(
            self.settled_time.load(Ordering::Relaxed),
        ))
    }

    /// The logs, once this process may use them.
    fn logs(&self) -> Option<&[Log; 4]> {
        let files = self.files.get()?;
        files.lock.get().map(|_| &files.logs)
    }

    /// Changes the outages, and updates the condition.
    fn outages<T>(&self, change: impl FnOnce(&mut Outages) -> T) -> T {
        let mut outages = lock(&self.outages);
        let result = change(&mut outages);
        outages.report(
            &self.settings.directory,
            self.space.is_used_up(),
            self.requires_events(),
        );
        result
    }
}

/// The cause names paths of the server, so callers do not receive it.
fn unavailable() -> Status {
    Status::unavailable("this node cannot write its audit log; try another node")
}

fn now() -> Timestamp {
    Timestamp::from_micros(environment::now_unix_us())
}
