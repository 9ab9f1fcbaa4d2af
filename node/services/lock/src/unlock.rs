//! Who may lift the lock of a host.
//!
//! Any credential from before the lock may be on the stolen disk, whatever address it was made from. So only these callers
//! may lift it: root on a server, the caller that set it, and a sign-in that began later and owes nothing to an older one.

use chancery_department::sight::Sight;
use chancery_raft_store::model::{Lock, LockKind, SignIn};
use chancery_raft_store::{Actor, Directory};
use tonic::Status;

/// Longest chain of inviters that is followed.
const INVITERS_MAX: usize = 16;

/// The [`Lock::set_by`] of a lock that this caller sets.
pub(crate) fn set_by(directory: &Directory, kind: LockKind, caller: &Actor) -> Vec<u8> {
    match kind == LockKind::Host && directory.cluster().is_upgraded() && !caller.is_local() {
        true => credential(caller).to_vec(),
        false => Vec::new(),
    }
}

/// Refuses a caller whose credential may be on the host `target`. `apply` checks the caller's roles.
pub(crate) fn check(
    directory: &Directory,
    sight: &Sight,
    target: &str,
    caller: &Actor,
) -> Result<(), Status> {
    let find = |row_key: &[u8]| {
        let mut all = directory.access().sign_ins_after(&[]);
        all.find(|one| one.row_key() == row_key).map(|one| &**one)
    };
    let may_lift = |lock: &Lock| caller.is_local() || is_trusted(lock, credential(caller), &find);
    let locks = directory.locks().of(LockKind::Host, target);
    let mut seen = locks.filter(|lock| sight.has_department(&lock.department));
    match seen.all(may_lift) {
        true => Ok(()),
        false => Err(Status::failed_precondition(
            "the host stays locked, because your credential may be from before the lock, and so may be on that host. Sign in again \
             with `chancery login`, or run the command as root on a server. If you were invited, you need a new invitation from root \
             on a server, or from a person who has signed in since the lock",
        )),
    }
}

/// The row key of the caller's sign-in, or else its ID.
fn credential(caller: &Actor) -> &[u8] {
    match &caller.principal {
        Some(principal) if !principal.sign_in.is_empty() => &principal.sign_in,
        _ => caller.id.as_bytes(),
    }
}

/// `find` returns a sign-in by its row key. One whose record is gone counts as old.
fn is_trusted<'a>(
    lock: &Lock,
    mut credential: &'a [u8],
    find: &impl Fn(&[u8]) -> Option<&'a SignIn>,
) -> bool {
    for _ in 0..=INVITERS_MAX {
        if !credential.is_empty() && credential == lock.set_by {
            return true;
        }
        let Some(sign_in) = find(credential).filter(|one| one.created_at > lock.created_at) else {
            return false;
        };
        if sign_in.invited_as.is_none() || Actor::internal(&sign_in.inviter).is_local() {
            return true;
        }
        let Some(inviter) = &sign_in.inviter_principal else {
            return false;
        };
        credential = &inviter.sign_in;
    }
    false
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::command::Principal;
    use chancery_raft_store::model::Binding;

    use super::*;

    #[test]
    fn is_trusted_accepts_only_the_setter_and_sign_ins_that_owe_nothing_to_older_ones() {
        let person = |created_at| SignIn {
            created_at,
            ..SignIn::default()
        };
        let guest = |inviter: &str, its_sign_in: Option<u8>| SignIn {
            invited_as: Some(Binding::default()),
            inviter: inviter.into(),
            inviter_principal: its_sign_in.map(|key| {
                Box::new(Principal {
                    sign_in: vec![key],
                    ..Principal::default()
                })
            }),
            ..person(101)
        };
        // The row key of each is its index.
        let cases = [
            (person(1), true),
            (person(100), false),
            (person(101), true),
            (guest("uid:0", None), true),
            (guest("user:p:setter", Some(0)), true),
            (guest("user:p:old", Some(1)), false),
            (guest("user:p:new", Some(2)), true),
            (guest("invited:guest-of-old", Some(5)), false),
            (guest("user:p:forgotten", Some(99)), false),
            (guest("spiffe://example.org/admin", None), false),
            (guest("invited:itself", Some(10)), false),
        ];
        let find = |key: &[u8]| Some(&cases.get(usize::from(*key.first()?))?.0);
        let lock = Lock {
            created_at: 100,
            set_by: vec![0],
            ..Lock::default()
        };
        let keys = Vec::from_iter((0..=u8::MAX).map(|key| [key]));
        for (key, (_, expected)) in keys.iter().zip(&cases) {
            assert_eq!(is_trusted(&lock, key, &find), *expected, "{key:?}");
        }
    }
}
