//! The locks that a parent passes on, and how a downstream cluster takes them over.
//!
//! A downstream cluster receives SPIFFE IDs and users, without reasons or creators. Hosts, invited people and CI jobs
//! belong to one cluster.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_api::chancery::lock::v1::{Cutoff, Inherited};
use chancery_identity::id::SpiffeId;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{ChangeLocks, LockChange};
use chancery_raft_store::directory::SERVER_PATH;
use chancery_raft_store::model::{Lock, LockKind, LockOwner};
use prost::Message as _;

/// Most locks from a parent: those of three levels.
const RECEIVED_MAX: usize = 3 * Lock::COUNT_MAX;
const SUBJECT_BYTES_MAX: usize = 1_024;

/// What this cluster sends to those below it.
pub fn passed_on(directory: &Directory) -> Inherited {
    message(directory.locks().after(&[]))
}

/// Whether downstream clusters receive this lock.
pub fn is_passed_on(lock: &Lock) -> bool {
    match lock.kind() {
        LockKind::Id | LockKind::Rekey => true,
        LockKind::Person => lock.target.starts_with("user:"),
        LockKind::Host => false,
    }
}

/// What it has recorded from its parent.
pub fn recorded(directory: &Directory) -> Inherited {
    message(of_parent(directory))
}

/// The value of `ClusterReport.locks_digest`.
pub fn digest_of(locks: &Inherited) -> u64 {
    let bytes = locks.encode_to_vec();
    let digest = digest(&SHA256, &bytes);
    let first = digest.as_ref().first_chunk().filter(|_| !bytes.is_empty());
    first.copied().map_or(0, u64::from_be_bytes)
}

/// The next command that brings the state closer to what the parent `sent`; `None` if they are the same. `now` is in
/// Unix seconds.
pub fn next_command(directory: &Directory, sent: &Inherited, now: i64) -> Option<ChangeLocks> {
    let mut stored: BTreeMap<_, _> = of_parent(directory).map(|l| (l.row_key(), l)).collect();
    let mut changes = Vec::new();
    for mut lock in records(sent).into_values() {
        let before = stored.remove(&lock.row_key());
        lock.created_at = before.map_or(now, |before| before.created_at);
        if before != Some(&lock) {
            changes.push((before, Some(lock)));
        }
    }
    changes.extend(stored.into_values().map(|lock| (Some(lock), None)));
    let changes = changes
        .into_iter()
        .take(ChangeLocks::CHANGES_MAX)
        .map(|(before, after)| LockChange {
            before: before.cloned(),
            after,
        });
    Some(ChangeLocks {
        changes: changes.collect(),
    })
    .filter(|command| !command.changes.is_empty())
}

fn of_parent(directory: &Directory) -> impl Iterator<Item = &Lock> {
    let all = directory.locks().after(&[]);
    all.filter(|lock| lock.owner() == LockOwner::Parent)
}

/// `locks` are in the order of their rows.
fn message<'a>(locks: impl Iterator<Item = &'a Lock>) -> Inherited {
    let mut message = Inherited::default();
    for lock in locks.filter(|lock| is_passed_on(lock)) {
        let target = lock.target.clone();
        match lock.kind() {
            LockKind::Id => message.spiffe_ids.push(target),
            LockKind::Person => message.people.push(target),
            LockKind::Rekey => {
                let cutoff = message.rekeys.entry(target).or_default();
                cutoff.renew_before = cutoff.renew_before.max(lock.renew_before);
                cutoff.refuse_before = cutoff.refuse_before.max(lock.refuse_before);
            }
            LockKind::Host => {}
        }
    }
    message.spiffe_ids.dedup();
    message.people.dedup();
    message
}

/// The valid locks of a message, by row key.
fn records(sent: &Inherited) -> BTreeMap<Vec<u8>, Lock> {
    let is_valid = |(kind, target, _): &(LockKind, &String, Cutoff)| match kind {
        LockKind::Person => {
            target.starts_with("user:")
                && target.len() <= SUBJECT_BYTES_MAX
                && !target.contains(char::is_control)
        }
        _ => SpiffeId::parse(target).is_ok_and(|id| id.path() != SERVER_PATH),
    };
    let record = |(kind, target, cutoff): (LockKind, &String, Cutoff)| Lock {
        kind: kind.into(),
        target: target.clone(),
        owner: LockOwner::Parent.into(),
        created_by: "parent".to_owned(),
        renew_before: cutoff.renew_before,
        refuse_before: cutoff.refuse_before,
        ..Lock::default()
    };
    let none = Cutoff::default();
    let ids = sent.spiffe_ids.iter().map(|id| (LockKind::Id, id, none));
    let people = sent.people.iter().map(|p| (LockKind::Person, p, none));
    let rekeys = sent.rekeys.iter().map(|(id, c)| (LockKind::Rekey, id, *c));
    ids.chain(people)
        .chain(rekeys)
        .filter(is_valid)
        .take(RECEIVED_MAX)
        .map(record)
        .map(|lock| (lock.row_key(), lock))
        .collect()
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::view::Table;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn next_command_any_messages_ends_with_the_valid_locks_of_the_last(
            messages in vec(vec("spiffe://td/(a|b|spire/server|)|user:p:[ab\\x00]|.{0,3}", 0..4), 1..4),
        ) {
            let mut directory = Directory::default();
            for (at, texts) in (1..).zip(messages) {
                let cutoff = Cutoff { renew_before: at, refuse_before: at - 1 };
                let rekeys = texts.iter().map(|text| (text.clone(), cutoff)).collect();
                let sent = Inherited { spiffe_ids: texts.clone(), people: texts, rekeys };
                for change in next_command(&directory, &sent, at).unwrap_or_default().changes {
                    let key = change.after.as_ref().or(change.before.as_ref()).unwrap().row_key();
                    let row = change.after.map(|lock| lock.encode_to_vec());
                    directory.absorb_row(&Table::Locks.key(&key), row.as_deref()).unwrap();
                }
                prop_assert_eq!(next_command(&directory, &sent, at + 1), None);
                let refused = directory.locks().refused_ids();
                for (id, can_be_locked) in [("spiffe://td/a", true), ("spiffe://td/spire/server", false)] {
                    prop_assert_eq!(refused.is_locked(id), can_be_locked && sent.rekeys.contains_key(id));
                }
            }
        }
    }
}
