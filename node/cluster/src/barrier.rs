//! Read barriers and the age of the local state.
//!
//! A barrier is a ReadIndex: the leader answers after a quorum has acknowledged a heartbeat that
//! was sent after the request arrived (never by a lease), and this node has applied the log up to
//! that index. Requests that arrive during one barrier share the next. A barrier costs more than a
//! signature, so a busy node pauses between barriers, and more requests share each. Polls can wait longer:
//! they join the next barrier, and cause at most ten a second.
//!
//! The age counts from the `CLOCK_BOOTTIME` instant at which the last successful barrier was
//! *sent*: the state cannot be older. Heartbeats do not refresh it, because a deposed leader
//! continues to send them.
//!
//! Each answer carries the leader's clock, with which this node checks its own.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_base::environment::{Stopwatch, until_next};
use chancery_raft_store::runtime;
use openraft::raft::linearizable_read::LinearizerOption;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::Consensus;

/// Longest interval between two barriers that no caller requested.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The same interval while no quorum answers.
const INTERVAL_WITHOUT_QUORUM: Duration = Duration::from_millis(250);
/// One in this many of these barriers requests a heartbeat of its own, to measure the round trip to
/// a quorum.
const PROMPT_EVERY: u32 = 20;
/// Time limit for a quorum to confirm the leader. That takes up to two round trips, because the
/// heartbeat waits for the one before it.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Time limit of a read-index request to the leader: one more round trip.
const LEADER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Time limit for applying the log up to the read index.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// A node is busy if this many callers shared its last barrier.
const BUSY_CALLERS: usize = 4;
/// Shortest time from the start of one barrier to the next on a busy node.
const BUSY_INTERVAL: Duration = Duration::from_millis(4);
/// Patient callers cause a barrier only if none was sent for callers within this time.
const PATIENT_INTERVAL: Duration = Duration::from_millis(100);
/// No leader has sent its clock yet.
const NEVER_TOLD: i64 = i64::MIN;
/// Callers that may wait for a barrier at the same time.
const WAITING_MAX: usize = 16_384;

/// No barrier passed in time: this node cannot know what other nodes have acknowledged.
#[derive(Clone, Debug, thiserror::Error)]
#[error("no quorum confirmed this node's state in time: {0}")]
pub struct BarrierError(pub String);

/// When the leader contacts its quorum for a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadIndexMode {
    /// At once.
    Prompt,
    /// With its next regular heartbeat.
    WithHeartbeat,
}

/// Result of one read-index request.
struct ReadIndexResult {
    /// Boot time of this node when it sent the request.
    sent_at: Duration,
    /// Read index and clock of the leader; the clock is 0 if the leader did not send it.
    index: Result<(u64, i64), BarrierError>,
}

type Caller = oneshot::Sender<Result<(), BarrierError>>;

/// Read barriers of this node. Cheap to clone.
#[derive(Clone)]
pub struct Barriers {
    consensus: Consensus,
    waiting: mpsc::Sender<Caller>,
    patient: mpsc::Sender<Caller>,
    /// Interval between two barriers that no caller requested.
    interval: Duration,
    /// Boot time in milliseconds; 0 means never.
    fresh_as_of: Arc<AtomicU64>,
    /// Leader's clock minus this node's boot time, in milliseconds.
    leader_offset: Arc<AtomicI64>,
    last_error: Arc<Mutex<String>>,
    /// The highest read index that this node has not applied in time.
    overdue: Arc<AtomicU64>,
}

impl Barriers {
    /// Starts the barriers on the current runtime. They pass at least twice within `stale_limit`,
    /// the age at which the state is too old to issue.
    pub fn start(consensus: Consensus, stale_limit: Duration) -> Self {
        let (waiting, queue) = mpsc::channel(WAITING_MAX);
        let (patient, patient_queue) = mpsc::channel(WAITING_MAX);
        let barriers = Self {
            consensus,
            waiting,
            patient,
            interval: (stale_limit / 2).clamp(INTERVAL_WITHOUT_QUORUM, INTERVAL_MAX),
            fresh_as_of: Arc::new(AtomicU64::new(0)),
            leader_offset: Arc::new(AtomicI64::new(NEVER_TOLD)),
            last_error: Arc::new(Mutex::new("this node has not asked the leader yet".into())),
            overdue: Arc::default(),
        };
        runtime::spawn(barriers.clone().run(queue, patient_queue));
        barriers
    }

    /// Returns when this node has applied everything that any node acknowledged before the call.
    pub async fn pass(&self, limit: Duration) -> Result<(), BarrierError> {
        self.wait_in(&self.waiting, limit).await
    }

    /// [`Barriers::pass`] for a caller that can wait 100 ms for others to share its barrier.
    pub async fn pass_patiently(&self, limit: Duration) -> Result<(), BarrierError> {
        self.wait_in(&self.patient, limit).await
    }

    async fn wait_in(
        &self,
        queue: &mpsc::Sender<Caller>,
        limit: Duration,
    ) -> Result<(), BarrierError> {
        let (done, wait) = oneshot::channel();
        queue
            .try_send(done)
            .map_err(|_| BarrierError("too many calls are waiting for a quorum".into()))?;
        match tokio::time::timeout(limit, wait).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(BarrierError("this node is stopping".into())),
            Err(_) => Err(BarrierError(
                self.last_error
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .clone(),
            )),
        }
    }

    /// Returns when this node knows that it has no quorum; at once if it already does.
    pub(super) async fn quorum_lost(&self) {
        self.consensus.inner.quorum_loss.known().await;
    }

    /// Whether this node still lacks a committed log entry for which a barrier has timed out.
    pub(super) fn is_overdue(&self) -> bool {
        let overdue = self.overdue.load(Ordering::Acquire);
        overdue > 0 && overdue > self.consensus.registry().applied_index()
    }

    /// Upper bound of the age of the local state; `None` before the first barrier.
    pub fn age(&self) -> Option<Duration> {
        match self.fresh_as_of.load(Ordering::Acquire) {
            0 => None,
            at => Some(
                self.consensus
                    .clock()
                    .boottime()
                    .saturating_sub(Duration::from_millis(at)),
            ),
        }
    }

    /// The clock of the last leader that answered, as of now, in Unix milliseconds. It may be late
    /// by one round trip. `None` before the first answer.
    pub fn leader_clock_ms(&self) -> Option<i64> {
        match self.leader_offset.load(Ordering::Acquire) {
            NEVER_TOLD => None,
            offset => Some(offset.saturating_add(self.boot_ms())),
        }
    }

    fn boot_ms(&self) -> i64 {
        let boot = self.consensus.clock().boottime();
        i64::try_from(boot.as_millis()).unwrap_or(i64::MAX)
    }

    async fn run(self, mut queue: mpsc::Receiver<Caller>, mut patient: mpsc::Receiver<Caller>) {
        // Callers whose barrier failed during an election; they get the next one.
        let mut callers = Vec::new();
        // Successful barriers since the last failure.
        let mut steady = 0u32;
        let mut patient_from = Instant::now();
        loop {
            let mut result = None;
            let mut polls = Vec::new();
            if callers.is_empty() {
                tokio::select! {
                    biased;
                    // A new caller cancels a refresh under way: its barrier must begin after the
                    // call.
                    caller = queue.recv() => match caller {
                        Some(caller) => callers.push(caller),
                        None => return,
                    },
                    caller = async {
                        tokio::time::sleep_until(patient_from).await;
                        patient.recv().await
                    } => polls.extend(caller),
                    refresh = self.refresh(steady) => result = Some(refresh),
                }
            }
            let ReadIndexResult { sent_at, index } = match result {
                Some(result) => result,
                None => {
                    // Callers that wait now share this barrier; later ones get the next.
                    while let Ok(caller) = queue.try_recv() {
                        callers.push(caller);
                    }
                    callers.retain(|caller| !caller.is_closed());
                    polls.extend(std::iter::from_fn(|| patient.try_recv().ok()));
                    patient_from = Instant::now() + PATIENT_INTERVAL;
                    self.request_index(ReadIndexMode::Prompt).await
                }
            };
            // Polls are answered last, and cause no pause for the others.
            let urgent = callers.len();
            callers.append(&mut polls);
            match index {
                Ok((index, told_ms)) => {
                    if told_ms > 0 {
                        let offset = told_ms.saturating_sub(self.boot_ms());
                        self.leader_offset.store(offset, Ordering::Release);
                    }
                    // The quorum is proven now, however long applying takes.
                    self.consensus.note_quorum();
                    steady = steady.wrapping_add(1).max(1);
                    let waiting = std::mem::take(&mut callers);
                    let took = self.consensus.clock().boottime().saturating_sub(sent_at);
                    let pause = pause_after(urgent, took);
                    runtime::spawn(self.clone().applied(index, sent_at, waiting));
                    if let Some(pause) = pause {
                        tokio::time::sleep(pause).await;
                    }
                }
                Err(error) => {
                    steady = 0;
                    error.0.clone_into(
                        &mut self
                            .last_error
                            .lock()
                            .unwrap_or_else(PoisonError::into_inner),
                    );
                    if !self.consensus.expects_leader() {
                        for caller in callers.drain(..) {
                            // The caller may have stopped waiting.
                            let _ = caller.send(Err(error.clone()));
                        }
                    }
                    // There is an election or no quorum: wait before the next try.
                    let seen = self.consensus.leadership();
                    self.consensus
                        .leadership_changed(seen, Duration::from_millis(50))
                        .await;
                }
            }
        }
    }

    async fn refresh(&self, steady: u32) -> ReadIndexResult {
        let (pause, mode) = if steady == 0 {
            (INTERVAL_WITHOUT_QUORUM, ReadIndexMode::Prompt)
        } else if steady.is_multiple_of(PROMPT_EVERY) || self.consensus.heartbeat() > self.interval
        {
            (self.interval, ReadIndexMode::Prompt)
        } else {
            (self.interval, ReadIndexMode::WithHeartbeat)
        };
        tokio::time::sleep(until_next(&**self.consensus.clock(), pause)).await;
        self.request_index(mode).await
    }

    async fn request_index(&self, mode: ReadIndexMode) -> ReadIndexResult {
        let sent_at = self.consensus.clock().boottime();
        let watch = Stopwatch::start();
        let seen = self.consensus.leadership();
        let index = tokio::select! {
            biased;
            index = self.read_index(mode) => index,
            () = self.consensus.leadership_changed(seen, LEADER_TIMEOUT) => {
                Err(BarrierError("the leader or a quorum did not answer".into()))
            }
        };
        match index {
            Ok(_) => self.consensus.inner.quorum_loss.record_success(),
            Err(_) => {
                let took = self.consensus.clock().boottime().saturating_sub(sent_at);
                self.consensus.inner.quorum_loss.record_failure(took);
            }
        }
        if index.is_ok() && mode == ReadIndexMode::Prompt {
            chancery_telemetry::quorum_round_trip(watch.elapsed());
        }
        ReadIndexResult { sent_at, index }
    }

    /// Completes a barrier when this node has applied the log up to `index`.
    async fn applied(self, index: u64, sent_at: Duration, callers: Vec<Caller>) {
        let wait = self.consensus.registry().wait_applied(index);
        let result = match tokio::time::timeout(APPLY_TIMEOUT, wait).await {
            Ok(()) => {
                let ms = u64::try_from(sent_at.as_millis())
                    .unwrap_or(u64::MAX)
                    .max(1);
                self.fresh_as_of.fetch_max(ms, Ordering::AcqRel);
                Ok(())
            }
            Err(_) => {
                self.overdue.fetch_max(index, Ordering::AcqRel);
                Err(BarrierError(format!(
                    "this node has not applied log entry {index} in time"
                )))
            }
        };
        for caller in callers {
            // The caller may have stopped waiting.
            let _ = caller.send(result.clone());
        }
    }

    /// The leader's read index and clock; the clock is 0 if it did not send it.
    async fn read_index(&self, mode: ReadIndexMode) -> Result<(u64, i64), BarrierError> {
        let consensus = &self.consensus;
        let leader = consensus
            .leadership()
            .leader
            .ok_or_else(|| BarrierError("no leader is known".into()))?;
        if leader == consensus.me() {
            let index = consensus.read_index_here(mode).await?;
            return Ok((index, consensus.clock().now_unix_ms()));
        }
        let network = &consensus.inner.network;
        let request = wire::ReadIndexRequest {
            target: Some(network.target(leader)),
            with_heartbeat: mode == ReadIndexMode::WithHeartbeat,
        };
        let answer = network
            .peers
            .read_index(leader, request, LEADER_TIMEOUT)
            .await;
        let answer = answer.map_err(|e| BarrierError(network.rollback.inspect(e).to_string()))?;
        let read_log_id = answer.read_log_id;
        let read_log_id =
            read_log_id.ok_or_else(|| BarrierError("the leader sent no index".into()))?;
        Ok((read_log_id.index, answer.time_ms))
    }
}

/// The pause after a barrier that `callers` shared, and whose round trip `took` this long.
fn pause_after(callers: usize, took: Duration) -> Option<Duration> {
    BUSY_INTERVAL
        .checked_sub(took)
        .filter(|_| callers >= BUSY_CALLERS)
}

impl Consensus {
    /// The read index, if this node leads and a quorum confirms it now.
    pub(super) async fn read_index_here(&self, mode: ReadIndexMode) -> Result<u64, BarrierError> {
        // Age zero: only acknowledgements of heartbeats sent after this request count.
        let read_index = LinearizerOption::new(Some(Duration::ZERO), mode == ReadIndexMode::Prompt);
        let read_index = read_index.with_wait_timeout(QUORUM_TIMEOUT);
        let confirmed = self.inner.raft.get_read_linearizer(read_index).await;
        let confirmed = confirmed.map_err(|error| match error.forward_to_leader() {
            Some(_) => BarrierError("the leader is changing".into()),
            None => BarrierError(error.to_string()),
        });
        Ok(confirmed?.read_log_id().index())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_after_few_callers_is_none() {
        for callers in 0..BUSY_CALLERS {
            assert_eq!(pause_after(callers, Duration::ZERO), None);
        }
    }

    #[test]
    fn pause_after_many_callers_fills_the_interval() {
        let took = Duration::from_millis(1);
        for callers in [BUSY_CALLERS, WAITING_MAX] {
            assert_eq!(pause_after(callers, took), Some(BUSY_INTERVAL - took));
        }
    }

    #[test]
    fn pause_after_long_round_trip_is_none() {
        assert_eq!(pause_after(WAITING_MAX, Duration::from_millis(30)), None);
    }
}
