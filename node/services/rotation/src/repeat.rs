//! A second `rotate -compromised` may be a repeat of the first, or may report a new theft.
//!
//! To continue the open rotation would keep its new keys, which may be stolen. To start again each time would never
//! end. So the caller has to choose by the rotation's ID. A restart gets a new ID, so its own repeat is refused too.

use chancery_raft_store::Directory;
use chancery_raft_store::command::BeginRotation;
use chancery_raft_store::model::AuthorityKind;

/// An open rotation that the caller has to resume or to restart.
pub(crate) struct Undecided {
    pub(crate) id: String,
    /// What to do, for the caller.
    pub(crate) advice: String,
}

/// `restart` is the ID that the caller has passed; empty for none.
pub(crate) fn undecided(
    directory: &Directory,
    begin: &BeginRotation,
    restart: &str,
) -> Option<Undecided> {
    let rotations = directory.rotations();
    let is_needed_for_stolen_server =
        rotations.owed.is_some() && begin.kinds().any(|kind| kind == AuthorityKind::X509);
    let open = rotations.after_theft()?;
    let id = open.id(directory.cluster());
    if begin.resumes != 0 || !open.covers(begin) || is_needed_for_stolen_server || restart == id {
        return None;
    }
    let other_restart = match restart.is_empty() {
        true => "",
        false => " Your -restart names another rotation, so leave it out.",
    };
    let advice = format!(
        "A rotation after a theft is running already, and it keeps the keys that it has created.{other_restart} To watch it, or to \
         give it -force or -confirmServer, add -resume {id} to this command. If its new keys may be stolen too, add -restart {id} instead"
    );
    Some(Undecided { id, advice })
}
