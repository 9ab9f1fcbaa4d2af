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
pub mod model;
pub mod quota;
pub mod runtime;
pub mod snapshot;
pub mod store;
pub mod types;
pub mod view;

pub use command::{Actor, Command, Outcome, Proposal, Refusal, RequestId};
pub use directory::Directory;
pub use feed::{Change, ChangeKind, FeedIndex};
pub use machine::{Checkpoint, History, Registry, StateMachine};
pub use types::{PeerNode, Types};
