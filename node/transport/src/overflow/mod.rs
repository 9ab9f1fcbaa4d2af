//! Connections of the agent port that exceed a limit.
//!
//! Only the handshake shows who a client is. So such a connection gets a slot in the *overflow*,
//! and performs its handshake. What happens then depends on the client:
//!
//! | client | result |
//! | --- | --- |
//! | an administrator, a caller with a role, a department's server | moves to the *reserve*, and is served as usual |
//! | one without an identity, which may be about to sign in or to attest | is served for a few seconds |
//! | any other | its calls fail with the cause |
//!
//! Nobody enters the reserve without a proved right, and nobody can hold either kind of slot against
//! a newcomer: see [`fair_slots`].

mod fair_slots;
mod refused_calls;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use chancery_identity::id::SpiffeId;
use tokio_util::sync::CancellationToken;

use self::fair_slots::{FairSlot, FairSlots};
pub(crate) use self::refused_calls::{InformedAgents, RefusedCalls, cause};
use crate::{Caller, Limits, Source};

/// What the replicated state says about a client, as far as the limits of connections depend on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// It may use the reserve, as a member of the group with this name. Groups get equal shares.
    Reserved(String),
    /// An attested agent.
    Host(SpiffeId),
    /// Anybody else.
    Other,
}

/// Looks up the [`Standing`] of callers. By default, all have [`Standing::Other`].
#[derive(Clone)]
pub struct Standings(Arc<dyn Fn(&Caller) -> Standing + Send + Sync>);

impl Standings {
    /// `of` is called only when a limit is near or exceeded.
    pub fn new(of: impl Fn(&Caller) -> Standing + Send + Sync + 'static) -> Self {
        Self(Arc::new(of))
    }

    pub(crate) fn of(&self, caller: &Caller) -> Standing {
        (self.0)(caller)
    }
}

impl Default for Standings {
    fn default() -> Self {
        Self::new(|_| Standing::Other)
    }
}

impl fmt::Debug for Standings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Standings")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    /// Unidentified clients of an IPv4 address or an IPv6 /64.
    Unidentified(Source),
    /// All refused clients are one group, so that they are evicted first.
    Refused,
    Reserved(String),
}

/// The slots of a port beyond its limits. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Overflow {
    overflow: FairSlots<Group>,
    reserve: FairSlots<Group>,
}

/// The slot that one connection has in the overflow or the reserve, if any. Each method gives up the
/// previous slot, and returns `false` if the port has no slots of that kind.
pub(crate) struct ExtraSlot {
    port: Overflow,
    slot: Option<FairSlot<Group>>,
    evicted: CancellationToken,
}

impl Overflow {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            overflow: FairSlots::new(limits.overflow_max as usize),
            reserve: FairSlots::new(limits.reserve_max as usize),
        }
    }

    /// For a new connection, which has no slot yet.
    pub(crate) fn extra_slot(&self) -> ExtraSlot {
        ExtraSlot {
            port: self.clone(),
            slot: None,
            evicted: CancellationToken::new(),
        }
    }
}

impl ExtraSlot {
    /// Cancelled when the connection must close, because another one needs its slot.
    pub(crate) fn evicted(&self) -> CancellationToken {
        self.evicted.clone()
    }

    /// Takes a slot in the overflow for a client of which only the address is known.
    pub(crate) fn take_unidentified(&mut self, address: IpAddr) -> bool {
        let source = Source::of(address).last();
        source.is_some_and(|source| self.take(Group::Unidentified(source)))
    }

    /// Takes a slot in the overflow for a client that receives the cause of its refusal.
    pub(crate) fn take_refused(&mut self) -> bool {
        self.take(Group::Refused)
    }

    /// Takes a slot in the reserve.
    pub(crate) fn take_reserved(&mut self, group: String) -> bool {
        self.take(Group::Reserved(group))
    }

    /// The connection is within the limits after all.
    pub(crate) fn release(&mut self) {
        self.slot = None;
    }

    fn take(&mut self, group: Group) -> bool {
        self.release();
        let slots = match group {
            Group::Reserved(_) => &self.port.reserve,
            Group::Unidentified(_) | Group::Refused => &self.port.overflow,
        };
        self.slot = slots.take(group, &self.evicted);
        self.slot.is_some()
    }
}
