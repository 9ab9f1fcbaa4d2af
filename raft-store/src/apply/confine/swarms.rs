//! The rules of departments for swarms.

use chancery_identity::swarm::is_within;

use super::{Member, Stop, Verdict, allow, outside, own_path};
use crate::apply::swarm::user_claim;
use crate::command::{Breach, Command, Rule, SetSwarm};
use crate::model::{Department, Right, Swarm};
use crate::view::Txn;

/// Checks a swarm of a cluster that belongs to a department.
pub(super) fn check_own(txn: &Txn<'_>, own: &Department, command: &SetSwarm) -> Verdict {
    let Some(draft) = &command.swarm else {
        return Ok(());
    };
    // An update keeps the prefix.
    let known = txn.swarm(&draft.name)?;
    let prefix = known.as_ref().map_or(&draft.prefix, |known| &known.prefix);
    if !own.may_issue(prefix) {
        return Err(outside(own, prefix));
    }
    Ok(own.check_ttl(draft.ttl.into())?)
}

impl Member {
    pub(super) fn check_swarm(&self, txn: &Txn<'_>, command: &Command) -> Verdict {
        let existing = |right, name| {
            let swarm = txn.swarm(name)?.ok_or(Stop::NotFound)?;
            self.check_path(right, &swarm.prefix).map(|()| swarm)
        };
        match command {
            Command::CreateSwarm(SetSwarm { swarm: Some(draft) }) => {
                self.check_creation(txn, draft)
            }
            Command::UpdateSwarm(SetSwarm { swarm: Some(draft) }) => {
                let known = existing(Right::Edit, &draft.name)?;
                self.check_template(txn, &known.prefix, draft)
            }
            Command::DeleteSwarm(c) => existing(Right::Edit, &c.name).map(drop),
            Command::RevokeInSwarm(c) => existing(Right::Revoke, &c.name).map(drop),
            Command::WithdrawRevocation(c) => self.check_path(Right::Edit, &c.path),
            _ => allow(false),
        }
    }

    fn check_creation(&self, txn: &Txn<'_>, draft: &Swarm) -> Verdict {
        allow(self.rights.somewhere(Right::Edit))?;
        let department = self.editing(&draft.prefix)?;
        let breach =
            |rule, value, limit| Err(Breach::new(rule, &department.name, value, limit).into());
        // Any other name could show that another department has a swarm of that name.
        if !department.has_name(&draft.name) && department.name != self.own {
            return breach(Rule::Name, &draft.name, 0);
        }
        if txn.is_upgraded()? {
            let mut all = self.departments.iter();
            all.try_for_each(|d| d.check_namespaces_below(&draft.prefix))?;
        }
        let swarms = txn.swarms()?;
        let own = swarms.iter().filter(|s| department.contains(&s.prefix));
        if own.count() >= Department::SWARMS_MAX {
            return breach(Rule::Swarms, "", Department::SWARMS_MAX);
        }
        self.check_template(txn, &draft.prefix, draft)
    }

    fn check_template(&self, txn: &Txn<'_>, prefix: &str, draft: &Swarm) -> Verdict {
        let department = self.editing(prefix)?;
        let breach = |rule, value| Breach::new(rule, &department.name, value, &department.prefix);
        for minter in &draft.minters {
            if !own_path(txn, minter)?.is_some_and(|path| department.contains(path)) {
                return Err(breach(Rule::Minter, minter).into());
            }
        }
        // The nodes send requests to this URL.
        if let Some(issuer) = draft.user_issuer() {
            // With a claim that users can edit, an editor could name any user.
            let has_it = |swarm: &Swarm| {
                department.contains(&swarm.prefix)
                    && swarm.user_issuer() == Some(issuer)
                    && user_claim(swarm) == user_claim(draft)
            };
            if !txn.swarms()?.iter().any(has_it) {
                return Err(breach(Rule::UserIssuer, issuer).into());
            }
        }
        let privileged = self.privileged_in(txn, department)?;
        if privileged.paths.iter().any(|path| is_within(path, prefix)) {
            return Err(breach(Rule::Privileged, prefix).into());
        }
        Ok(department.check_ttl(draft.ttl.into())?)
    }
}
