//! Slots for signatures, and the queue for them.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use chancery_conditions::catalogue::server::OVERLOADED;
use chancery_transport::pushback;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::Status;

use super::Class;
use super::contention::Contention;
use super::lanes::{Lane, Lanes};
use super::queue::{Position, Queue};
use super::rate::SigningRate;
use crate::authz::CallDeadline;

/// Longest retry time for refused calls. Further refused calls get the same times again.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A run has the SVIDs that the node signs in this time, up to [`RUN_LENGTH_MAX`].
const RUN_TIME: Duration = Duration::from_micros(500);
const RUN_LENGTH_MAX: usize = 32;
/// How long a refused call is a condition.
const OVERLOADED_FOR: Duration = Duration::from_secs(15);

/// The slots of one signer: the processors or an HSM.
#[derive(Debug)]
pub struct Slots {
    /// Number of slots in use, and the bit [`WAITING`].
    in_use: AtomicU32,
    capacity: u32,
    waiting_max: usize,
    rate: SigningRate,
    contention: Contention,
    /// [`WAITING`] changes only under this lock.
    state: Mutex<State>,
}

/// Set while the queue is not empty, so that no call bypasses it.
const WAITING: u32 = 1 << 31;

#[derive(Debug)]
struct State {
    /// With the ticket of each SVID's call.
    queue: Queue<(u64, oneshot::Sender<u32>)>,
    /// By class.
    lanes: [Lanes; Class::ALL.len()],
    /// Last retry time given to a refused call.
    retry_at: Instant,
}

impl Slots {
    /// Creates `capacity` slots. At most `waiting_max` SVIDs of each class wait.
    pub(super) fn new(capacity: u32, waiting_max: usize) -> Self {
        let state = State {
            queue: Queue::new(),
            lanes: Default::default(),
            retry_at: Instant::now(),
        };
        Self {
            in_use: AtomicU32::new(0),
            capacity: capacity.min(WAITING - 1),
            waiting_max,
            rate: SigningRate::new(),
            contention: Contention::new(),
            state: Mutex::new(state),
        }
    }

    /// Estimated time to sign this number of SVIDs if nothing else is signed.
    pub(super) fn time_of(&self, svids: usize) -> Duration {
        self.rate.time_of(svids)
    }

    /// Admits a call that needs this number of SVIDs by `deadline`. Call it right before the first
    /// [`Admission::slot`], and also earlier if that can save work. It never waits.
    ///
    /// # Errors
    /// `ResourceExhausted` with the time after which to retry, if the SVIDs would be signed after
    /// the deadline or the queue is full.
    pub fn admit(
        &self,
        class: Class,
        svids: usize,
        deadline: CallDeadline,
    ) -> Result<Admission<'_>, Status> {
        self.admit_in(Lane::default(), class, svids, deadline)
    }

    /// The same for SVIDs that may belong to a department.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub fn admit_in(
        &self,
        lane: Lane,
        class: Class,
        svids: usize,
        deadline: CallDeadline,
    ) -> Result<Admission<'_>, Status> {
        let mut queued = 0;
        if svids > 0 && self.in_use.load(Ordering::Relaxed) & WAITING != 0 {
            self.enqueue(&lane, class, svids, deadline)?;
            queued = svids;
        }
        Ok(Admission {
            slots: self,
            class,
            deadline,
            lane,
            svids,
            queued,
            ticket: OnceLock::new(),
        })
    }

    /// Runs `work` for one SVID as soon as it has a slot.
    ///
    /// # Errors
    /// As [`Self::admit`] and [`Admission::slot`].
    pub async fn run<T>(
        &self,
        class: Class,
        deadline: CallDeadline,
        work: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let admission = self.admit(class, 1, deadline)?;
        let _slot = admission.slot().await?;
        Ok(work.await)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enqueue(
        &self,
        lane: &Lane,
        class: Class,
        svids: usize,
        deadline: CallDeadline,
    ) -> Result<(), Status> {
        let mut state = self.state();
        let under_way = self.in_use.load(Ordering::Relaxed) & !WAITING;
        let urgent: usize = state.lanes[..class as usize].iter().map(Lanes::total).sum();
        let own = &mut state.lanes[class as usize];
        let before = urgent + own.before(lane, svids) + under_way as usize;
        let is_full = own.is_full(lane, svids, self.waiting_max);
        let needed = self.rate.time_of(before + svids);
        // A quarter of the time is reserved for more urgent calls that arrive later.
        if !is_full && needed <= deadline.remaining() / 4 * 3 {
            own.add(lane, svids);
            return Ok(());
        }
        let now = Instant::now();
        let drained = now + self.rate.time_of(before);
        if state.retry_at < drained || state.retry_at > now + RETRY_MAX {
            state.retry_at = drained;
        }
        let pause = state.retry_at - now;
        state.retry_at += self.rate.time_of(svids);
        drop(state);
        chancery_telemetry::signing_refused(class.as_str());
        let cause = "more SVIDs are requested than can be signed";
        OVERLOADED.note_for(OVERLOADED_FOR, "", cause);
        let text = format!(
            "this node receives more requests than it can sign; retry in {} ms, or try another node now",
            pushback::whole_ms(pause)
        );
        Err(pushback::exhausted(text, pause))
    }

    /// Takes a slot if the queue is empty. Returns the number of slots in use.
    fn try_acquire(&self) -> Option<u32> {
        let next = |in_use| (in_use < self.capacity).then_some(in_use + 1);
        let in_use = self
            .in_use
            .try_update(Ordering::AcqRel, Ordering::Relaxed, next);
        in_use.ok().map(|before| before + 1)
    }

    fn release(&self) {
        if self.in_use.fetch_sub(1, Ordering::AcqRel) & WAITING != 0 {
            self.grant(&mut self.state());
        }
    }

    /// Gives free slots to waiting SVIDs.
    fn grant(&self, state: &mut State) {
        while self.in_use.load(Ordering::Acquire) & !WAITING < self.capacity {
            let Some((class, (ticket, waiter))) = state.queue.pop() else {
                break;
            };
            state.lanes[class as usize].serve(ticket);
            let in_use = self.in_use.fetch_add(1, Ordering::AcqRel) & !WAITING;
            // The receiver exists: a cancelled waiter leaves the queue first.
            let _ = waiter.send(in_use + 1);
        }
        if state.queue.is_empty() {
            self.in_use.fetch_and(!WAITING, Ordering::AcqRel);
        }
    }
}

/// An admitted call.
#[derive(Debug)]
#[must_use = "a call holds no slot before `slot`"]
pub struct Admission<'a> {
    slots: &'a Slots,
    class: Class,
    deadline: CallDeadline,
    lane: Lane,
    svids: usize,
    /// Its SVIDs in [`State::lanes`].
    queued: usize,
    /// Its position among the waiting calls, once it waits.
    ticket: OnceLock<u64>,
}

impl Admission<'_> {
    /// Waits for a slot for one SVID. Check and sign it while you hold the slot, then drop the slot
    /// before other work.
    ///
    /// # Errors
    /// `DeadlineExceeded` at the call's deadline.
    pub async fn slot(&self) -> Result<Slot<'_>, Status> {
        self.slot_for(1).await
    }

    async fn slot_for(&self, svids: usize) -> Result<Slot<'_>, Status> {
        let slots = self.slots;
        if let Some(under_way) = slots.try_acquire() {
            let slot = Slot::new(slots, under_way);
            if self.svids == 1 {
                slots.contention.yield_if_busy(slot.began).await;
            } else {
                // One call must not occupy its thread for all its SVIDs.
                tokio::task::yield_now().await;
            }
            return Ok(slot);
        }
        let mut waiting = self.wait(svids);
        match tokio::time::timeout_at(self.deadline.instant(), &mut waiting.granted).await {
            Ok(Ok(under_way)) => {
                waiting.is_done = true;
                Ok(Slot::new(slots, under_way))
            }
            Ok(Err(_)) | Err(_) => Err(Status::deadline_exceeded(
                "the node could not sign before the deadline of the call; try another node",
            )),
        }
    }

    /// How many of the call's SVIDs may be signed one after the other in one slot, if the key is in
    /// memory. Then the runtime switches between calls less often.
    pub fn run_length(&self) -> usize {
        let each = self.slots.rate.time_of(1).as_nanos().max(1);
        let fitting = usize::try_from(RUN_TIME.as_nanos() / each).unwrap_or(RUN_LENGTH_MAX);
        fitting.clamp(1, RUN_LENGTH_MAX)
    }

    /// Waits for a slot for the next SVID of a run of `svids`, unless `held` has the slot already.
    ///
    /// # Errors
    /// As [`Self::slot`].
    pub async fn slot_in<'s>(
        &'s self,
        held: &mut Option<Slot<'s>>,
        svids: usize,
    ) -> Result<(), Status> {
        match held {
            Some(slot) => slot.svids += 1,
            None => *held = Some(self.slot_for(svids).await?),
        }
        Ok(())
    }

    fn wait(&self, svids: usize) -> Waiting<'_> {
        let (sender, granted) = oneshot::channel();
        let mut state = self.slots.state();
        let ticket = *self
            .ticket
            .get_or_init(|| state.lanes[self.class as usize].ticket(&self.lane, self.svids));
        let position = state.queue.push(self.class, ticket, (ticket, sender));
        chancery_telemetry::signing_waits(self.class.as_str(), svids, true);
        self.slots.in_use.fetch_or(WAITING, Ordering::AcqRel);
        // A slot may have been released before `WAITING` was set.
        self.slots.grant(&mut state);
        Waiting {
            call: self,
            svids,
            position,
            granted,
            is_done: false,
        }
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        if self.queued > 0 {
            self.slots.state().lanes[self.class as usize].remove(&self.lane, self.queued);
        }
    }
}

/// An SVID or a run in the queue. When dropped, it leaves the queue, or passes on the slot that it was just
/// given.
struct Waiting<'a> {
    call: &'a Admission<'a>,
    svids: usize,
    position: Position,
    granted: oneshot::Receiver<u32>,
    is_done: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let (slots, class) = (self.call.slots, self.call.class);
        chancery_telemetry::signing_waits(class.as_str(), self.svids, false);
        if self.is_done {
            return;
        }
        let mut state = slots.state();
        if state.queue.remove(class, self.position).is_none() {
            slots.in_use.fetch_sub(1, Ordering::AcqRel);
        }
        slots.grant(&mut state);
    }
}

/// Permission to check and sign one SVID, or a run of them, until it is dropped.
#[derive(Debug)]
pub struct Slot<'a> {
    slots: &'a Slots,
    began: Instant,
    /// Slots in use at that time, including this one.
    under_way: u32,
    /// SVIDs that it was used for.
    svids: u32,
}

impl<'a> Slot<'a> {
    fn new(slots: &'a Slots, under_way: u32) -> Self {
        Self {
            slots,
            began: Instant::now(),
            under_way,
            svids: 1,
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let time = self.began.elapsed() / self.svids;
        self.slots.rate.measured(time, self.under_way);
        self.slots.release();
    }
}

#[cfg(test)]
mod tests;
