//! Real processes on disks that are damaged, full, slow, or return errors.

mod damaged;
mod errors;
mod full;
pub(crate) mod node;
mod rolled_back;
mod stalled;
