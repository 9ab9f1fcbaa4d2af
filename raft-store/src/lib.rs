//! The replicated state of Chancery.
//!
//! Everything that the nodes of a cluster must agree on is here: the commands of the log
//! ([`command`]), the one function that changes the state ([`apply`]), the records ([`model`]), the
//! tables on disk ([`store`]), the Raft log and state machine on top of them ([`log`],
//! [`machine`]), the runtime that they use ([`runtime`]), and the stream that transfers a whole
//! state between nodes ([`snapshot`]).
//!
//! Guarantees: the same log gives the same bytes on every node; what was acknowledged to Raft is
//! synced; a store that cannot be read is an error and never an empty answer.
//!
//! This crate has no access to the network, the clock, randomness, keys or the contents of
//! certificates: time, ids and serials are fields of commands.
//!
//! Invariants:
//!
//! - `apply` is pure. Time, IDs, serial numbers and random values are fields of the command.
//!   Refusals are replicated results. An error from `apply` means broken storage, and the process
//!   ends.
//! - The log is synced before Raft learns of it; vote and log share one queue. Tables, applied
//!   position, membership and digest change in one batch. A failed write is never retried: the node
//!   exits.
//! - A restore or a recovery begins an epoch: another cluster ID, one member with a new ID and key,
//!   and all numbers far ahead of those in use before. A data directory changes from one epoch to
//!   the next completely or not at all.
//! - `apply` has one set of rules. A state below the last release's feature level is converted by
//!   [`migrate`] first, and only if no other node has a replica of it.
//! - A change and its journal record are stored in one batch. The record is removed only after its
//!   events are synced. Consensus never waits for the audit log.
//! - Of a command's actor, `apply` reads only the principal. It looks up that caller's sign-in and
//!   bindings itself, and refuses every command that `confine` does not name, unless the caller
//!   administers the whole cluster.
//! - The state machine checks the inviter's role again when an invitation is used.
//! - A refusal is a replicated rule with values, never a text, so that versions with other wording
//!   keep the same digest.
//! - An object is in at most one set. A command names the revision of the set that it is based on,
//!   and makes all its changes or none.
//! - A change in a set passes the same rules as that change alone. `plan` checks a command by
//!   running `apply` without storing the result.
//! - An object that does not differ keeps its revision, also when it joins a set.
//! - A revocation lasts until all shares that it covers have ended, also those that a restore has
//!   lost. A withdrawn revocation stays in the state until then, so that agents learn of the
//!   withdrawal.
//! - An entry's claims, subject fields and IP addresses need an administrator of the whole cluster, or an allowance.
//!   So does every change to that entry, or to the hosts that receive it. Entries with one SPIFFE ID have the same claims.
//! - `apply` refuses a swarm's prefix and an entry's SPIFFE ID that overlap.
//! - `apply` makes every decision that depends on state: it consumes join tokens, finds similar
//!   entries, checks bans and decides trust on first use.
//! - The record of a join token has only its SHA-256. But an agent's ID contains its token, so an
//!   entry that names this ID, such as the alias of `token generate -spiffeID`, has the token in
//!   clear text. The agents of an enrolment have the digest in their IDs instead, unless an
//!   older version enrolled them.

pub mod apply;
pub mod codec;
pub mod command;
pub mod directory;
pub mod epoch;
pub mod faults;
pub mod feed;
pub mod high_water;
pub mod identity_record;
pub mod journal;
pub mod log;
pub mod machine;
pub mod migrate;
pub mod model;
pub mod quota;
pub mod reach;
pub mod runtime;
pub mod snapshot;
pub mod standing;
pub mod store;
pub mod survivor;
pub mod types;
pub mod view;

pub use command::{Actor, Command, Outcome, Proposal, Refusal, RequestId};
pub use directory::Directory;
pub use feed::{Change, ChangeKind, FeedIndex};
pub use machine::{Checkpoint, History, Registry, StateMachine};
pub use types::{PeerNode, Types};
