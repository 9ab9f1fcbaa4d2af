//! The fuzz targets. `make fuzz` runs them with libFuzzer, and `make test` on their corpora.
//!
//! A target panics if a parser panics or breaks a property; rejected input is never a finding.

pub mod agent;
pub mod authorities;
pub mod hsm;
pub mod identity;
pub mod load;
pub mod node;
pub mod raft_store;
#[cfg(test)]
mod smoke;

/// Name and body of a target.
pub type Target = (&'static str, fn(&[u8]));

/// Every target.
pub fn targets() -> impl Iterator<Item = &'static Target> {
    [
        agent::TARGETS,
        authorities::TARGETS,
        hsm::TARGETS,
        identity::TARGETS,
        load::TARGETS,
        raft_store::TARGETS,
        node::TARGETS,
    ]
    .into_iter()
    .flatten()
}
