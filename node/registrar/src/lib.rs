//! The registrar: the leader watches a Kubernetes cluster and keeps registration entries in step with
//! its pods and with the custom resources of SPIRE's controller manager.
//!
//! ```text
//! watches → objects → model (declared entries) → writer → Raft
//!                       └→ status of the custom resources
//! ```
//!
//! | module | contents |
//! | --- | --- |
//! | `objects` | the kinds that are watched, and what is kept of an object |
//! | `rule`, `static_entry`, `trust_domain` | the three custom resources |
//! | `custom` | the current and the last valid spec of a custom resource |
//! | `entry` | checks an entry and derives its ID |
//! | `model` | declared entries; recomputes only what a change affects; no IO |
//! | `writer` | compares them with the registry and writes the difference |
//! | `replaced_nodes` | finds the agents of Nodes that have registered again |
//! | `status`, `status_writer` | compute and write the status and the Events of the custom resources |
//! | `run` | the loop that connects these |
//! | `check` | explains which identities a pod has |
//!
//! The registrar adds nothing to the replicated state but entries: the ID of an entry shows that it owns the entry.
//!
//! Invariants:
//!
//! - The registrar changes only entries with its IDs, and only while it has a complete list of
//!   every kind of object.

mod check;
mod custom;
mod departments;
mod entry;
mod model;
mod objects;
mod replaced_nodes;
mod rule;
mod run;
mod settings;
mod static_entry;
mod status;
mod status_writer;
mod svid_values;
#[cfg(test)]
mod tests;
mod trust_domain;
mod writer;

pub use check::{Report, check_pod};
pub use entry::cluster_of;
pub use model::fuzz;
pub use run::run;
pub use settings::{RawSettings, Settings, default_parent_path};
