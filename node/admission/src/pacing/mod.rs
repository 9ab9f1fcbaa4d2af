//! The queue for signatures: which SVIDs are signed first when a node receives more requests than
//! it can sign.
//!
//! When thousands of agents connect at once, agents that have an identity must keep it, and no call
//! should wait for a response that comes after its deadline. So:
//!
//! - An SVID holds a [`Slot`] while it is checked and signed. While slots are free, this costs two
//!   atomic operations.
//! - Otherwise renewals of agents come first, then SVIDs of workloads, then attestations. No class
//!   starves (`queue`).
//! - Within a class, departments that wait get equal shares (`lanes`).
//! - A call that would be signed after its deadline is refused at once, with the time after which
//!   to retry. These times are spread, so that refused clients do not all return together.
//! - The number of waiting SVIDs is limited by class, and they leave the queue at their deadline.
//! - Keys in an HSM and keys in memory have separate slots, so a slow HSM does not delay the
//!   others.
//!
//! SVIDs minted by administrators, CA certificates of downstream clusters and the cluster's own
//! certificates do not use the queue, because they are few. `docs/reference/limits.md#overload` describes the effect.

mod contention;
mod lanes;
mod queue;
mod rate;
mod renewal_window;
mod slots;

use std::sync::Arc;
use std::time::Duration;

pub use self::lanes::Lane;
pub use self::renewal_window::RenewalWindow;
pub use self::slots::{Admission, Slot, Slots};

/// SVIDs that are signed in parallel for each processor: as many as one call signs at a time. The
/// next ones wait a few milliseconds.
const PROCESSOR_SLOTS: usize = 32;
/// SVIDs that are signed in parallel for each session of an HSM: enough to keep it busy, with a
/// short queue of its own.
const SESSION_SLOTS: usize = 8;

/// Reason for a signature, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// An agent renews its SVID.
    Renewal,
    /// An SVID for a workload.
    Workload,
    /// An agent attests.
    Attestation,
}

impl Class {
    /// All classes, in the order of urgency.
    pub const ALL: [Self; 3] = [Self::Renewal, Self::Workload, Self::Attestation];

    /// Label value in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Renewal => "renewal",
            Self::Workload => "workload",
            Self::Attestation => "attestation",
        }
    }
}

/// The signing queues of this node. Clones share them.
#[derive(Clone, Debug)]
pub struct Pacing {
    processors: Arc<Slots>,
    token: Arc<Slots>,
    renewal_window: RenewalWindow,
}

impl Pacing {
    /// Creates queues for this number of processors and of HSM sessions. In each queue, at most
    /// `waiting_max` SVIDs of each class wait.
    pub fn new(
        processors: usize,
        sessions: usize,
        waiting_max: usize,
        renewal_window: RenewalWindow,
    ) -> Self {
        let slots = |count: usize, each: usize| {
            let all = count.max(1).saturating_mul(each);
            Arc::new(Slots::new(
                u32::try_from(all).unwrap_or(u32::MAX),
                waiting_max,
            ))
        };
        Self {
            processors: slots(processors, PROCESSOR_SLOTS),
            token: slots(sessions, SESSION_SLOTS),
            renewal_window,
        }
    }

    /// The slots for keys in the HSM, or for keys in memory.
    pub fn slots(&self, in_token: bool) -> &Slots {
        if in_token {
            &self.token
        } else {
            &self.processors
        }
    }

    /// Time over which agents should spread the renewal of this number of SVIDs.
    pub fn window(&self, svids: usize, in_token: bool) -> Duration {
        let signing = self.slots(in_token).time_of(svids);
        self.renewal_window.window(svids, signing)
    }
}
