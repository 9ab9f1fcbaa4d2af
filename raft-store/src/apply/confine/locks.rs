//! A department's responder locks only what the department owns, and lifts only the department's locks.

use super::{Confinement, Member, Stop, Verdict};
use crate::apply::lock;
use crate::command::{Breach, Rule};
use crate::model::{Lock, LockKind, LockOwner, Right};
use crate::view::Txn;

impl Confinement {
    /// Who owns this lock if the caller sets it.
    pub(in crate::apply) fn lock_owner(&self, txn: &Txn<'_>, lock: &Lock) -> Verdict<LockOwner> {
        // The lock of an evicted host still closes its origin, so it must be possible to extend it.
        if self.of_departments().is_none()
            && txn
                .locks_of(lock.kind(), &lock.target)?
                .iter()
                .any(|old| old.owner() == LockOwner::Platform)
        {
            return Ok(LockOwner::Platform);
        }
        let agent = match lock.kind() {
            LockKind::Host => Some(lock::agent(txn, lock)?.ok_or(Stop::NotFound)?),
            _ => None,
        };
        let Some(member) = self.of_departments() else {
            return Ok(LockOwner::Platform);
        };
        if let Some(agent) = agent {
            member.check_ban(txn, &agent.path, false)?;
        }
        member.check_object(Right::Respond, &lock::department(txn, lock)?)?;
        Ok(LockOwner::Department)
    }

    pub(in crate::apply) fn check_lift(&self, lock: &Lock) -> Verdict {
        let member = self.of_departments();
        if let Some(member) = member {
            member.check_object(Right::Respond, &lock.department)?;
        }
        match lock.owner() {
            LockOwner::Department => Ok(()),
            LockOwner::Platform if member.is_none() => Ok(()),
            owner => Err(Breach::new(Rule::LockOwner, "", &lock.target, owner.as_str()).into()),
        }
    }

    pub(in crate::apply) fn responds_everywhere(&self) -> bool {
        self.of_departments().is_none()
    }

    /// The caller, unless it responds for the whole cluster.
    fn of_departments(&self) -> Option<&Member> {
        let member = self.member.as_ref();
        member.filter(|member| !member.rights.everywhere(Right::Respond))
    }
}
