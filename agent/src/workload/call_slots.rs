//! Limits the number of open calls, streams included.
//!
//! At the limit of HTTP/2, a gRPC client waits in silence until another call ends. So the agent announces a
//! higher limit than its own, and refuses the calls in between with an error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_conditions::catalogue::process::CONNECTIONS_REFUSED;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

/// Calls that each connection may have, whatever other connections do.
const GUARANTEED: usize = 100;
/// Calls beyond those, of all connections of a listener together. This bounds the agent's memory.
const SHARED: usize = 100_000;
/// HTTP/2 streams for calls that are being refused.
const BEING_REFUSED_MAX: u32 = 100;

/// The limits of one listener. Cheap to clone.
#[derive(Clone)]
pub(super) struct CallLimits {
    per_connection: u32,
    shared: Arc<Semaphore>,
}

/// The slots of one connection.
pub(super) struct CallSlots {
    limits: CallLimits,
    free: Arc<Semaphore>,
    has_refused: AtomicBool,
}

/// The slot of an open call.
pub(super) struct CallSlot {
    _own: OwnedSemaphorePermit,
    _shared: Option<OwnedSemaphorePermit>,
}

impl CallLimits {
    pub(super) fn new(per_connection: u32) -> Self {
        Self {
            per_connection,
            shared: Arc::new(Semaphore::new(SHARED)),
        }
    }

    /// The value for `SETTINGS_MAX_CONCURRENT_STREAMS`.
    pub(super) fn http2_streams(&self) -> u32 {
        self.per_connection + BEING_REFUSED_MAX
    }

    /// Slots for a new connection.
    pub(super) fn slots(&self) -> CallSlots {
        CallSlots {
            limits: self.clone(),
            free: Arc::new(Semaphore::new(self.per_connection as usize)),
            has_refused: AtomicBool::new(false),
        }
    }
}

impl CallSlots {
    /// A slot for a call of the user `uid`.
    ///
    /// # Errors
    /// `ResourceExhausted`. The first refusal of a connection is logged.
    pub(super) fn acquire(&self, uid: u32) -> Result<CallSlot, Status> {
        self.try_acquire().map_err(|why| {
            if !self.has_refused.swap(true, Ordering::Relaxed) {
                tracing::warn!(uid, "refused a call: {why}");
            }
            CONNECTIONS_REFUSED.note("calls", format!("refused a call of user {uid}: {why}"));
            Status::resource_exhausted(why)
        })
    }

    fn try_acquire(&self) -> Result<CallSlot, String> {
        let limit = self.limits.per_connection as usize;
        let own = Arc::clone(&self.free).try_acquire_owned().map_err(|_| {
            format!(
                "the connection has {limit} open calls; close the streams that are no longer needed, \
                 or raise limits.streams_per_connection"
            )
        })?;
        let shared = (limit - self.free.available_permits() > GUARANTEED)
            .then(|| Arc::clone(&self.limits.shared).try_acquire_owned())
            .transpose()
            .map_err(|_| {
                format!(
                    "the connections to the agent have more than {SHARED} open calls; close the streams that are no longer needed"
                )
            })?;
        Ok(CallSlot {
            _own: own,
            _shared: shared,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(slots: &CallSlots) -> Vec<CallSlot> {
        std::iter::from_fn(|| slots.try_acquire().ok()).collect()
    }

    #[test]
    fn acquire_after_others_took_the_shared_slots_gets_the_guaranteed_ones() {
        let limits = CallLimits::new(80_000);
        let first = fill(&limits.slots());
        let second = fill(&limits.slots());
        assert_eq!(first.len(), 80_000);
        assert_eq!(first.len() + second.len(), SHARED + 2 * GUARANTEED);
        assert_eq!(fill(&limits.slots()).len(), GUARANTEED);
        drop((first, second));
        assert_eq!(fill(&limits.slots()).len(), 80_000);
    }
}
