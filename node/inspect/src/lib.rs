//! What a server reports for people: searches, explanations, and what only each node knows.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`search`] | finds entries and agents by a text |
//! | [`explain`] | why a process on an agent has an identity, or none |
//! | `contacts` | when each agent last called this node |
//! | `activity` | this node's rates of the last five minutes |
//! | `reports` | collects both from all members |
//!
//! Nothing here is replicated, and no decision depends on it.

mod activity;
mod contacts;
pub mod explain;
mod reports;
pub mod search;

pub use self::contacts::{Contacts, OpenContact};
pub use self::reports::{PeerService, Reports};
