//! What the gRPC services share. A service is one thin module, which converts between messages and records.
//!
//! - A service holds only the components that it uses.
//! - A service never reads state, decides, and then writes. Decisions that depend on state are
//!   made when the command is applied (`raft-store`).
//! - It reads state through [`StateHandle`], whose methods name how fresh the state is.
//! - Every method requires the `Permit` of its call, so an unauthorized call cannot be served.
//! - An error that makes an agent drop its identity is returned only after a read barrier. Without
//!   a quorum the call fails with UNAVAILABLE instead. Success may come from local state.
//!
//! Authentication is in `chancery_transport`, authorization in `chancery_admission`, signing in
//! `chancery_issuance`.

pub mod absent_hosts;
pub mod batch;
pub mod cluster_id;
pub mod dependents;
pub mod fingerprint;
pub mod notice;
pub mod page;
pub mod propagation;
pub mod rebalance;
pub mod status;
pub mod timestamp;
pub mod wire;

use chancery_admission::call::permit;
use chancery_cluster::state_handle::StateHandle;
use chancery_department::sight::Sight;
use tonic::{Request, Status};

/// What the caller of an authorized call may see.
pub fn sight<T>(state: &StateHandle, request: &Request<T>) -> Result<Sight, Status> {
    let rights = permit(request)?.rights();
    let of_member = rights.map(|(rights, right)| Sight::of(&state.local(), rights, right));
    Ok(of_member.unwrap_or_default())
}
