//! Clients for the APIs of SPIFFE servers and agents: SPIRE's server API, which Chancery serves
//! too, and the Workload API.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`tls`], [`servers`] | verified connections to nodes, load balancing and retries |
//! | [`watch`] | an agent's stream of changes: heartbeats, and when to open the next one |
//! | [`renewal`] | when an agent renews X.509-SVIDs, and which of them together |
//! | [`proxy`] | connections through HTTP proxies |
//! | [`attest`] | node attestation |
//! | [`credentials`] | keys, CSRs and X.509-SVIDs |
//! | [`bundle_change`] | differences between trust bundles on streams |
//! | [`locks`] | locked hosts and SPIFFE IDs in messages |
//! | [`seen`] | which state an agent has seen, and from which one a node has signed |
//! | [`wit`] | keys of WIT-SVIDs, and proof tokens |
//! | [`state`] | stores an agent's SVID and trust bundle on disk |
//! | [`wire`] | request deadlines, and conversion of API messages |
//! | [`workload`] | client of the Workload API |
//!
//! The crate reads no configuration. The caller decides what to do, and when.
//!
//! Invariants:
//!
//! - A client uses a change of a bundle only if the result has the sender's digest.

pub mod attest;
pub mod bundle_change;
pub mod credentials;
mod former_keys;
pub mod lasting_key;
pub mod locks;
#[doc(hidden)]
pub mod missed_roots;
#[doc(hidden)]
pub mod node_keys;
pub mod proxy;
pub mod renewal;
pub mod seen;
pub mod servers;
pub mod state;
#[doc(hidden)]
pub mod suspension;
pub mod tls;
#[doc(hidden)]
pub mod used;
#[doc(hidden)]
pub mod version;
pub mod watch;
pub mod wire;
pub mod wit;
pub mod workload;
