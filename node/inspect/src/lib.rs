//! What a server reports for people: searches, explanations, and what only each node knows.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`search`] | finds entries and agents by a text |
//! | [`hosts`] | agents with their contacts, and the filters for them |
//! | [`host_names`] | the name of a host, and the host with a name |
//! | `host_conditions` | reports hosts that are refused, silent or unhealthy |
//! | `holder_names` | what people call the holders of SVIDs |
//! | [`explain`] | why a process on an agent has an identity, or none |
//! | [`disruption`] | the legitimate users that a lock or a rotation interrupts |
//! | [`downstream_keys`] | what a stolen downstream server can still sign with |
//! | `contacts` | when each agent last called this node |
//! | `activity` | this node's rates of the last five minutes |
//! | `reports` | collects both from all members |
//!
//! Only the presence of hosts is replicated, and no authorization depends on anything here.

mod activity;
mod contacts;
pub mod disruption;
pub mod downstream_keys;
pub mod explain;
mod holder_names;
mod host_conditions;
pub mod host_names;
pub mod hosts;
mod reports;
pub mod search;
mod usage;

pub use self::contacts::{Contacts, OpenContact};
pub use self::holder_names::HolderNames;
pub use self::host_conditions::RefusedHosts;
pub use self::reports::{PeerService, Reports};
pub use self::usage::memory_limit_bytes;
