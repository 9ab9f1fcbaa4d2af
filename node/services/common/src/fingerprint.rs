//! The fingerprint that a joining host or a person's command line reports for its machine.

use chancery_cluster::state_handle::StateHandle;
use tonic::Status;

/// The fingerprint to store. It is empty until all members can store one.
///
/// # Errors
/// It is neither empty nor a SHA-256 digest.
pub fn accept(state: &StateHandle, reported: &[u8]) -> Result<Vec<u8>, Status> {
    match reported.len() {
        32 if state.local().cluster().is_upgraded() => Ok(reported.to_vec()),
        0 | 32 => Ok(Vec::new()),
        _ => Err(Status::invalid_argument(
            "machine_fingerprint must be empty or have 32 bytes",
        )),
    }
}
