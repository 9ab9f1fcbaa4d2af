//! The bodies of the fuzz targets.
//!
//! They are here and not in `fuzz_targets`, so that `tests/tests/integration/fuzz_smoke.rs` can run
//! the same code over the same corpora with a stable compiler. A body panics if a parser panics or
//! breaks a property; rejected input is never a finding.

/// Name and body of a target.
pub type Target = (&'static str, fn(&[u8]));

#[cfg(feature = "agent")]
pub mod agent;
#[cfg(feature = "node")]
pub mod authorities;
pub mod hsm;
pub mod identity;
#[cfg(feature = "load")]
pub mod load;
#[cfg(feature = "node")]
pub mod node;
#[cfg(feature = "store")]
pub mod raft_store;
