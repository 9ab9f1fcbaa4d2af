//! Locks and rekeys, and what they do to agents, entries and sign-ins.

use super::confine::{Confinement, Verdict, own_path};
use super::{Ruling, creator, host, origin};
use crate::command::{ChangeLocks, LiftLocks, LockChange, Outcome, Refusal, SetLocks};
use crate::directory::SERVER_PATH;
use crate::model::{Agent, ClosedOrigin, Entry, Lock, LockKind, LockOwner, SignIn};
use crate::store::StoreError;
use crate::view::Txn;

pub(super) fn set(txn: &mut Txn<'_>, limits: &Confinement, command: &SetLocks) -> Ruling {
    let is_rekey = |lock: &Lock| lock.kind() == LockKind::Rekey;
    // The lock of an ID has rekeys if the ID is a platform's.
    let with_rekeys = [LockKind::Host, LockKind::Id];
    let mut all = command.lock.iter().chain(&command.rekeys);
    if !all.all(is_lockable)
        || !command.rekeys.iter().all(is_rekey)
        || command.lock.iter().any(|lock| {
            is_rekey(lock) || !with_rekeys.contains(&lock.kind()) && !command.rekeys.is_empty()
        })
    {
        return Ok(Err(Refusal::Malformed));
    }
    let locks = match owned(txn, limits, command) {
        Ok(locks) => locks,
        Err(stop) => return stop.outcome().map(Ok),
    };
    let (mut outcome, mut added, mut stricter) = (Outcome::default(), Vec::new(), Vec::new());
    for mut lock in locks {
        let earlier = txn.same_lock(&lock)?;
        if refuses_more(&lock, earlier.as_ref()) {
            stricter.push(lock.clone());
        }
        match earlier {
            Some(earlier) if is_rekey(&lock) => {
                lock.until = lock.until.max(earlier.until);
                lock.renew_before = lock.renew_before.max(earlier.renew_before);
                lock.refuse_before = lock.refuse_before.max(earlier.refuse_before);
                lock.repeat_at = lock.repeat_at.max(earlier.repeat_at);
                lock.postponed_cutoff = lock.postponed_cutoff.max(earlier.postponed_cutoff);
            }
            Some(earlier) => lock = earlier.extended_by(lock),
            None => added.push(lock.clone()),
        }
        outcome.removed += put(txn, &lock)?;
        host::end_invitations(txn, &lock)?;
    }
    creator::end_for_locks(txn, &stricter)?;
    let all = txn.locks()?;
    // All locks of one owner and department have the same limits.
    added.sort_by(|a, b| (a.owner, &a.department).cmp(&(b.owner, &b.department)));
    added.dedup_by(|a, b| (a.owner, &a.department) == (b.owner, &b.department));
    Ok(match added.iter().all(|lock| lock.room_among(&all) >= 0) {
        true => Ok(outcome),
        false => Err(Refusal::TooManyLocks),
    })
}

pub(super) fn lift(txn: &mut Txn<'_>, limits: &Confinement, command: &LiftLocks) -> Ruling {
    let locks = txn.locks_of(command.kind(), &command.target)?;
    if locks.is_empty() || command.kind() == LockKind::Rekey {
        return Ok(Err(Refusal::NotFound));
    }
    for lock in &locks {
        if let Err(stop) = limits.check_lift(lock) {
            return stop.outcome().map(Ok);
        }
        remove(txn, lock)?;
    }
    Ok(Ok(Outcome::default()))
}

pub(super) fn change(txn: &mut Txn<'_>, command: &ChangeLocks) -> Ruling {
    let mut stricter = Vec::new();
    for LockChange { before, after } in &command.changes {
        let Some(lock) = after.as_ref().or(before.as_ref()) else {
            continue;
        };
        if txn.same_lock(lock)? != *before || !is_lockable(lock) {
            continue;
        }
        if after.is_some() {
            put(txn, lock)?;
            stricter.extend(refuses_more(lock, before.as_ref()).then(|| lock.clone()));
        } else if lock.owner() == LockOwner::Parent || lock.has_ended(txn.time()) {
            remove(txn, lock)?;
        }
    }
    creator::end_for_locks(txn, &stricter)?;
    Ok(Ok(Outcome::default()))
}

/// The locks of the host with this agent path, also after its agent was evicted.
pub(super) fn of_host(txn: &Txn<'_>, path: &str) -> Result<Vec<Lock>, StoreError> {
    let trust_domain = txn.cluster()?.map_or("", |cluster| &cluster.trust_domain);
    let id = format!("spiffe://{trust_domain}{path}");
    txn.locks_of(LockKind::Host, &id)
}

/// A server's own ID is never locked, in any trust domain.
fn is_lockable(lock: &Lock) -> bool {
    let path = lock.target.splitn(4, '/').nth(3);
    !lock.target.is_empty() && !lock.target.contains('\0') && path != SERVER_PATH.get(1..)
}

/// The records of the command, as its caller may have them.
fn owned(txn: &Txn<'_>, limits: &Confinement, command: &SetLocks) -> Verdict<Vec<Lock>> {
    let owned = |lock: &Lock| -> Verdict<Lock> {
        let owner = limits.lock_owner(txn, command.lock.as_ref().unwrap_or(lock))?;
        let origin_ms = txn.time().origin_ms();
        let seconds = command
            .seconds
            .filter(|_| origin_ms.is_some() && lock.kind() != LockKind::Rekey);
        Ok(Lock {
            origin_ms,
            postponed_cutoff: lock.postponed_cutoff.max(later_cutoff(txn, lock)?),
            until: seconds.map_or(lock.until, |seconds| {
                txn.now().saturating_add(seconds.into())
            }),
            closed: origin::closed_by(txn, lock, owner)?,
            owner: owner.into(),
            department: department(txn, lock)?,
            created_at: txn.now(),
            ..lock.clone()
        })
    };
    command
        .lock
        .iter()
        .chain(&command.rekeys)
        .map(owned)
        .collect()
}

/// Credentials that were issued while the date was ahead look newer than a rekey, so it needs a second cutoff.
/// None of them was issued after the rekey's end, which follows from their expiry.
fn later_cutoff(txn: &Txn<'_>, rekey: &Lock) -> Result<Option<i64>, StoreError> {
    let latest_ms = txn
        .cluster()?
        .and_then(|cluster| cluster.timeline.as_ref()?.latest_ms);
    Ok(latest_ms.map(|ms| ms.div_euclid(1_000)).filter(|at| {
        rekey.kind() == LockKind::Rekey && (rekey.renew_before..rekey.until).contains(at)
    }))
}

/// The department of a lock's target; empty if it has none.
pub(super) fn department(txn: &Txn<'_>, lock: &Lock) -> Result<String, StoreError> {
    let (departments, path) = (txn.departments()?, own_path(txn, &lock.target)?);
    let found = match (lock.kind(), path) {
        (LockKind::Person, _) => None,
        (LockKind::Host, _) => {
            let agent = agent(txn, lock)?.unwrap_or_default();
            return Ok(agent.owner(departments.iter()).to_owned());
        }
        (_, Some(path)) => departments.iter().find(|d| d.contains(path)),
        (_, None) => {
            let trust_domain = lock.target.split('/').nth(2);
            let mut isolated = departments.iter().filter(|d| d.is_isolated());
            isolated.find(|d| Some(d.trust_domain.as_str()) == trust_domain)
        }
    };
    Ok(found.map(|d| d.name.clone()).unwrap_or_default())
}

fn refuses_more(lock: &Lock, before: Option<&Lock>) -> bool {
    lock.kind() != LockKind::Rekey
        || lock.refuse_before > before.map_or(0, |before| before.refuse_before)
}

/// Returns the number of sign-ins that it has ended.
pub(super) fn put(txn: &mut Txn<'_>, lock: &Lock) -> Result<u64, StoreError> {
    let before = txn.same_lock(lock)?.unwrap_or_default();
    if !before.closed.is_empty() {
        txn.remove_lock(&before);
    }
    txn.put_lock(lock);
    let has_new_cutoff =
        lock.renew_before > before.renew_before || lock.postponed_cutoff > before.postponed_cutoff;
    match lock.kind() {
        LockKind::Host => mark_agent(txn, lock, true)?,
        LockKind::Person => return end_sign_ins(txn, &lock.target),
        LockKind::Rekey if has_new_cutoff => revise_entries(txn, lock)?,
        LockKind::Id | LockKind::Rekey => {}
    }
    Ok(0)
}

pub(super) fn remove(txn: &mut Txn<'_>, lock: &Lock) -> Result<(), StoreError> {
    txn.remove_lock(lock);
    // A restored lock whose department is missing shares its closed origins with the platform's lock.
    for other in txn.locks_of(lock.kind(), &lock.target)? {
        ClosedOrigin::of_lock(&other).for_each(|closed| txn.close_origin(&closed));
    }
    if lock.kind() == LockKind::Host && txn.locks_of(LockKind::Host, &lock.target)?.is_empty() {
        mark_agent(txn, lock, false)?;
    }
    if lock.credentials_until > txn.now() {
        leave_rekey(txn, lock)?;
    }
    Ok(())
}

/// Nothing was issued for the ID while it was locked, so all its credentials are from before the lock.
fn leave_rekey(txn: &mut Txn<'_>, lock: &Lock) -> Result<(), StoreError> {
    let mut rekey = Lock {
        kind: LockKind::Rekey.into(),
        created_at: txn.now(),
        origin_ms: txn.time().origin_ms(),
        until: 0,
        credentials_until: 0,
        ..lock.clone()
    };
    rekey = txn.same_lock(&rekey)?.unwrap_or(rekey);
    rekey.renew_before = rekey.renew_before.max(txn.now() + 1);
    rekey.refuse_before = rekey.renew_before;
    rekey.until = rekey.until.max(lock.credentials_until);
    put(txn, &rekey).map(drop)
}

pub(super) fn agent(txn: &Txn<'_>, lock: &Lock) -> Result<Option<Agent>, StoreError> {
    own_path(txn, &lock.target)?.map_or(Ok(None), |path| txn.agent(path))
}

fn mark_agent(txn: &mut Txn<'_>, lock: &Lock, locked: bool) -> Result<(), StoreError> {
    if let Some(agent) = agent(txn, lock)? {
        if locked && !agent.is_banned() {
            super::rotation::note_stopped_agent(txn, &agent)?;
        }
        txn.put_agent(&Agent { locked, ..agent });
    }
    Ok(())
}

/// They stay ended after the lock, because their keys may be stolen.
fn end_sign_ins(txn: &mut Txn<'_>, subject: &str) -> Result<u64, StoreError> {
    let mut count = 0;
    for sign_in in txn.sign_ins()? {
        if sign_in.subject == subject && !sign_in.ended {
            count += u64::from(sign_in.is_valid(txn.now()));
            txn.put_sign_in(&SignIn {
                ended: true,
                ..sign_in
            });
        }
    }
    Ok(count)
}

/// Every kind of agent, SPIRE's too, makes a new key for a new revision of an entry.
fn revise_entries(txn: &mut Txn<'_>, rekey: &Lock) -> Result<(), StoreError> {
    let Some(path) = own_path(txn, &rekey.target)? else {
        return Ok(());
    };
    let mut entries = txn.entries_named(path)?;
    entries.sort_by_key(|entry| entry.sequence);
    for before in entries {
        let entry = Entry {
            revision_number: txn.next_revision(&before)?,
            ..Entry::clone(&before)
        };
        txn.replace_entry(&before, &entry);
    }
    Ok(())
}
