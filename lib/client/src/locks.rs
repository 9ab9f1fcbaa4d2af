//! Locks in the messages between servers, agents and workloads.

use chancery_api::chancery::lock::v1 as api;
use tonic::Status;

/// Metadata of the error `AgentBanned` if the ban is a lock, which can end.
const HOST_LOCKED: &str = "chancery-host-locked";

/// The message for the results of [`chancery_identity::locks::RefusedIds::changes_since`].
pub fn message<'a>(changes: impl Iterator<Item = (&'a str, Option<i64>)>) -> api::RefusedIds {
    let mut message = api::RefusedIds::default();
    for (id, cutoff) in changes {
        match cutoff {
            Some(cutoff) => drop(message.issued_before.insert(id.to_owned(), cutoff)),
            None => message.removed.push(id.to_owned()),
        }
    }
    message
}

/// Marks the refusal of an agent as that of a locked host.
#[must_use]
pub fn of_locked_host(mut status: Status) -> Status {
    status.metadata_mut().insert(HOST_LOCKED, 1.into());
    status
}

/// Whether the agent is refused because its host is locked. It should then keep its state.
#[must_use]
pub fn is_host_locked(status: &Status) -> bool {
    status.metadata().contains_key(HOST_LOCKED)
}
