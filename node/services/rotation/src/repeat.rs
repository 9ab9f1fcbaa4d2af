//! A second `rotate -compromised` may be a repeat of the first, or may report a new theft.
//!
//! To continue the open rotation would keep its new keys, which may be stolen. To start again each time would never
//! end. So the caller has to choose by the rotation's ID. A restart gets a new ID, so its own repeat is refused too.

use chancery_raft_store::Directory;
use chancery_raft_store::command::BeginRotation;
use chancery_raft_store::model::AuthorityKind;
use tonic::Status;

/// A rotation that an earlier attempt of the same command may have begun.
pub(crate) struct Undecided {
    pub(crate) id: String,
    /// What to do, for the caller.
    pub(crate) advice: String,
}

impl Undecided {
    pub(crate) fn refusal(&self) -> Status {
        Status::failed_precondition(format!("nothing has changed. {}", self.advice))
    }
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
    let last = rotations.last.as_ref()?;
    let id = last.id(directory.cluster());
    let may_be_repeat = last.is_after_theft() && last.covers(begin) && begin.resumes == 0;
    if !may_be_repeat || is_needed_for_stolen_server || restart == id {
        return None;
    }
    if !last.is_open() {
        let advice = format!(
            "Your -restart does not name the last rotation, which is done. To see its result, replace that flag by -resume {id} in this \
             command. To replace the keys once more, leave the flag out"
        );
        return (!restart.is_empty()).then_some(Undecided { id, advice });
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
