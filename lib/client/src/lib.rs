//! Clients for the APIs of SPIFFE servers and agents: SPIRE's server API, which Chancery serves
//! too, and the Workload API.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`tls`], [`servers`] | verified connections to nodes, load balancing and retries |
//! | [`proxy`] | connections through HTTP proxies |
//! | [`attest`] | node attestation |
//! | [`credentials`] | keys, CSRs and X.509-SVIDs |
//! | [`wit`] | keys of WIT-SVIDs, and proof tokens |
//! | [`state`] | stores an agent's SVID and trust bundle on disk |
//! | [`wire`] | request deadlines, and conversion of API messages |
//! | [`workload`] | client of the Workload API |
//! | [`process`] | disables core dumps and raises the limit of open files |
//! | [`log_upkeep`] | reopens the log on a signal, and reports a blocked log |
//! | [`service_manager`] | notifies systemd |
//!
//! The crate reads no configuration. The caller decides what to do, and when.

pub mod attest;
pub mod credentials;
pub mod http_client;
pub mod log_upkeep;
pub mod process;
pub mod proxy;
pub mod servers;
pub mod service_manager;
pub mod state;
pub mod tls;
pub mod wire;
pub mod wit;
pub mod workload;
