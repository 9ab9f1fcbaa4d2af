//! The Chancery server.
//!
//! A request passes through four steps:
//!
//! 1. `chancery_transport` accepts the connection and identifies the caller.
//! 2. [`authz`] decides whether the caller may call the method.
//! 3. A module of [`service`] translates the request.
//! 4. `chancery_cluster` replicates a change of state, or `chancery_issuance` issues an SVID or a CA
//!    certificate.
//!
//! [`app`] starts and stops all parts. The `chancery` command line is the crate
//! `chancery_server_cli`; [`local_verbs`] has those of its verbs that need the server's code.

pub mod app;
pub mod authz;
pub mod backup;
pub mod config;
pub mod health;
pub mod http_status;
pub mod local_verbs;
pub mod migrate;
pub mod pacing;
mod plugins;
pub mod ratelimit;
pub mod service;

/// The command line, for the fuzz targets: they use all of the server's parsers from this crate.
pub use chancery_server_cli as cli;
