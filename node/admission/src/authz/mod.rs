//! Authorization: may this caller call this method?
//!
//! Permissions are in one reviewed table (`table.rs`); everything else is denied. Services require
//! a [`Permit`], which only `authorize` creates, so no service can skip the check.
//!
//! - `authorize` is a pure function, and can be called again with newer state.
//!   [`Denial::needs_barrier`] says whether newer state could change a denial; the [`Gate`] gets
//!   that state.
//! - Typed reasons are those that SPIRE's agents know. An agent drops its identity for some of
//!   them.
//! - The order of the checks is SPIRE's: anyone, local, administrator by configuration,
//!   administrator by entry, downstream by entry, agent. Role bindings count last.
//!
//! Authentication is in `transport`.

mod authorized_call;
mod body;
mod deadline;
mod decide;
mod denial;
pub mod layer;
mod locked_body;
mod measured;
mod permit;
mod roles;
mod served;
pub(crate) mod table;

pub use deadline::CallDeadline;
pub(crate) use decide::{AgentStanding, CallerFacts, EntryFlags, authorize};
pub use denial::{Denial, Reason, SIGN_IN_AGAIN, typed_denial};
pub use layer::{Gate, GateLayer, GateService};
pub use locked_body::UntilLocked;
pub use permit::{Admitted, Permit, Role};
pub use roles::Member;

#[cfg(test)]
mod tests;
