//! Keeps a command within the caller's roles, and within the department that this cluster belongs to.
//!
//! The node that received the call has authorized it by older state. The decision here uses the state
//! at the command's place in the log, so a role that was removed in between no longer counts. An object
//! that the caller cannot see is not found.

mod claims;
mod entries;
mod hosts;
mod invitations;
mod locks;
mod reach;
mod swarms;

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::agent::{token_of_agent, token_of_parent};
use super::department::check_server;
use crate::command::{Breach, Command, CreateJoinToken, Outcome, Principal, Refusal, Rule};
use crate::model::{Department, Invited, Right, Rights};
use crate::standing::ids_with_rights_beyond;
use crate::store::StoreError;
use crate::view::{Table, Txn};

/// Why a command, or an item of it, is not allowed.
pub(super) enum Stop {
    Breach(Breach),
    NotFound,
    Store(StoreError),
}

pub(super) type Verdict<T = ()> = Result<T, Stop>;

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<Breach> for Stop {
    fn from(breach: Breach) -> Self {
        Self::Breach(breach)
    }
}

impl Stop {
    /// The refusal, with the rule if there is one.
    pub(super) fn refusal(self) -> Result<(Refusal, Option<Breach>), StoreError> {
        match self {
            Self::Breach(breach) => Ok((Refusal::Breach, Some(breach))),
            Self::NotFound => Ok((Refusal::NotFound, None)),
            Self::Store(error) => Err(error),
        }
    }

    /// The outcome of a command that is refused as a whole.
    pub(super) fn outcome(self) -> Result<Outcome, StoreError> {
        let (refusal, breach) = self.refusal()?;
        Ok(Outcome {
            breach,
            ..Outcome::refused(refusal)
        })
    }
}

/// The node that admitted the caller by an entry may have been behind.
pub(super) fn check_admin_entry(txn: &Txn<'_>, actor: Option<&crate::Actor>) -> Verdict {
    let path = actor.map_or("", |actor| &actor.admin_entry_path);
    match path.is_empty()
        || !txn.is_upgraded()?
        || txn.entries_named(path)?.iter().any(|entry| entry.admin)
    {
        true => Ok(()),
        false => Err(Breach::new(Rule::Role, "", "", "").into()),
    }
}

/// The limits of one command.
#[derive(Default)]
pub(super) struct Confinement {
    /// The department that the whole cluster belongs to.
    own: Option<Department>,
    /// `None` if the caller may do everything.
    member: Option<Member>,
    /// Entries that may still be added, by department; the empty name stands for `own`.
    room: BTreeMap<String, usize>,
    /// The command creates a join token, and its only entry is that token's alias.
    is_for_token: bool,
    claims: claims::Comparison,
}

/// A caller with roles.
struct Member {
    rights: Rights,
    /// That of the whole cluster is the last.
    departments: Vec<Department>,
    /// Name of that one; empty if there is none.
    own: String,
    /// Paths that have rights beyond the caller's, other than by an entry.
    privileged: Vec<String>,
    search: RefCell<entries::Search>,
}

impl Confinement {
    pub(super) fn of(txn: &Txn<'_>, principal: Option<&Principal>) -> Result<Self, StoreError> {
        match principal {
            Some(principal) => {
                Self::with_rights(txn, principal, super::creator::rights(txn, principal)?)
            }
            None => Ok(Self {
                own: txn.estate()?.department,
                ..Self::default()
            }),
        }
    }

    pub(super) fn with_rights(
        txn: &Txn<'_>,
        principal: &Principal,
        rights: Rights,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            member: Member::of(txn, principal, rights)?,
            ..Self::of(txn, None)?
        })
    }

    /// Checks a command before it runs. Entries are checked one by one while it runs.
    pub(super) fn check(&self, txn: &Txn<'_>, command: &Command) -> Verdict {
        if let Some(member) = &self.member {
            member.check(txn, command)?;
        }
        match command {
            Command::RecordDownstreamCa(c) => {
                c.ca.iter()
                    .try_for_each(|ca| check_server(txn, &ca.caller_path, &ca.cluster_id))?;
            }
            Command::AppendBundle(c) => {
                c.authorities
                    .iter()
                    .try_for_each(|key| check_server(txn, &key.publisher, &key.cluster_id))?;
            }
            _ => {}
        }
        let Some(own) = &self.own else {
            return Ok(());
        };
        match command {
            Command::CreateJoinToken(c) => {
                check_token_ttl(own, c.ttl.into()).and_then(|()| check_agents(txn, own, None))
            }
            Command::CreateInvitation(c) if c.invitation.kind() == Invited::Host => {
                check_token_ttl(own, c.ttl)
            }
            // An isolated department gets no CA.
            Command::EnrolDepartment(c)
                if !own.may_add_cas()
                    && txn.department(&c.name)?.is_some_and(|d| !d.is_isolated()) =>
            {
                Err(Breach::new(Rule::Downstream, &own.name, "", "").into())
            }
            Command::AttestAgent(c) | Command::AttestNewAgent(c)
                if c.token_sha256.is_empty() && txn.agent(&c.path)?.is_none() =>
            {
                check_agents(txn, own, None)
            }
            Command::CreateSwarm(c) | Command::UpdateSwarm(c) => swarms::check_own(txn, own, c),
            Command::CreateDepartment(d) if !d.is_isolated() && !own.may_issue(&d.prefix) => {
                Err(outside(own, &d.prefix))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the caller may change the set with this name.
    pub(super) fn check_set(&self, name: &str) -> Verdict {
        let member = self.member.as_ref();
        member.map_or(Ok(()), |member| member.check_set(name))
    }
}

impl Member {
    /// `None` for an administrator of the whole cluster.
    fn of(
        txn: &Txn<'_>,
        principal: &Principal,
        mut rights: Rights,
    ) -> Result<Option<Self>, StoreError> {
        if rights.everywhere(Right::Administer) {
            return Ok(None);
        }
        let (mut departments, mut own) = (txn.departments()?, String::new());
        if let Some(department) = txn.department_with_roles()? {
            rights.widen(&department.name);
            own.clone_from(&department.name);
            // Here the trust domain of an isolated department is not foreign.
            departments.push(Department {
                trust_domain: String::new(),
                ..department
            });
        }
        let mut member = Self {
            rights,
            departments,
            own,
            privileged: principal.admin_paths.clone(),
            search: RefCell::default(),
        };
        let ids = ids_with_rights_beyond(txn, &member.rights, |prefix| {
            member.having(Right::Edit, prefix).is_some()
        })?;
        for id in &ids {
            member
                .privileged
                .extend(own_path(txn, id)?.map(str::to_owned));
        }
        Ok(Some(member))
    }

    /// Everything that is not named here needs an administrator of the whole cluster.
    fn check(&self, txn: &Txn<'_>, command: &Command) -> Verdict {
        match command {
            Command::CreateEntries(_) | Command::UpdateEntries(_) | Command::DeleteEntries(_) => {
                allow(self.rights.somewhere(Right::Edit))
            }
            // Its changes are checked one by one while it runs.
            Command::ApplySet(c) => self.check_set(&c.set),
            Command::CreateJoinToken(c) => self.check_token(txn, c),
            Command::SetHostGroup(c) => self.editing(&c.path).map(drop),
            Command::CreateInvitation(c) => self.check_new_invitation(c),
            Command::RevokeInvitation(c) => self.check_revoked_invitation(txn, &c.sha256),
            Command::BanAgent(c) => self.check_ban(txn, &c.path, false),
            Command::DeleteAgent(c) => self.check_ban(txn, &c.path, true),
            Command::CreateSwarm(_)
            | Command::UpdateSwarm(_)
            | Command::DeleteSwarm(_)
            | Command::RevokeInSwarm(_)
            | Command::WithdrawRevocation(_) => self.check_swarm(txn, command),
            Command::SuspendDepartment(c) => self.check_object(Right::Respond, &c.name),
            // Their targets are checked while they run.
            Command::SetLocks(_) | Command::LiftLocks(_) => {
                allow(self.rights.somewhere(Right::Respond))
            }
            Command::EndSignIns(_) => allow(self.rights.everywhere(Right::Respond)),
            Command::Unbind(c) => allow(self.rights.within(Right::Administer, &c.department)),
            Command::Bind(c) => {
                allow(self.rights.within(Right::Administer, &c.department))?;
                let department = self.departments.iter().find(|d| d.name == c.department);
                match (department, own_path(txn, &c.subject)?) {
                    (Some(own), Some(path)) if !own.contains(path) => Err(outside(own, path)),
                    _ => Ok(()),
                }
            }
            _ => allow(false),
        }
    }

    /// The name of a member's set is reserved for its department. Any other could show that another
    /// department has a set of that name.
    fn check_set(&self, name: &str) -> Verdict {
        let all = self.departments.iter();
        let mut own = all.filter(|d| self.rights.within(Right::Edit, &d.name));
        if own
            .clone()
            .any(|department| department.has_name(name) || department.name == self.own)
        {
            return Ok(());
        }
        match own.next() {
            Some(first) => Err(Breach::new(Rule::Name, &first.name, name, "").into()),
            None => allow(false),
        }
    }

    /// The token's alias is checked like every entry.
    fn check_token(&self, txn: &Txn<'_>, command: &CreateJoinToken) -> Verdict {
        allow(self.rights.somewhere(Right::Edit))?;
        let alias = command.alias.as_ref();
        let alias = alias.ok_or_else(|| Breach::new(Rule::TokenAlias, "", "", ""))?;
        let department = self.editing(&alias.spiffe_path)?;
        // A token that was used before would give its holder the identity of that agent.
        let is_new = txn.agent(&alias.parent_path)?.is_none()
            && txn.entries_of_parent(&alias.parent_path, 1)?.is_empty();
        let token = command.token.as_ref().map(|token| &token.sha256);
        allow(is_new && token == token_in(txn, &alias.parent_path)?.as_ref())?;
        check_token_ttl(department, command.ttl.into())?;
        check_agents(txn, department, Some(department))
    }

    /// Checks a right for an object of this department, or of none if the name is empty.
    fn check_object(&self, right: Right, department: &str) -> Verdict {
        if !self.rights.within(Right::View, department) {
            return Err(Stop::NotFound);
        }
        match right {
            // Outside departments an editor has no rights.
            Right::Revoke if department.is_empty() => allow(self.rights.everywhere(Right::Respond)),
            Right::Edit if department.is_empty() => allow(false),
            _ => allow(self.rights.within(right, department)),
        }
    }

    /// The same for the object with this path.
    fn check_path(&self, right: Right, path: &str) -> Verdict {
        let department = self.departments.iter().find(|d| d.contains(path));
        self.check_object(right, department.map_or("", |d| &d.name))
    }

    /// The department of a path, if the caller has the right there.
    fn having(&self, right: Right, path: &str) -> Option<&Department> {
        let department = self.departments.iter().find(|d| d.contains(path));
        // The empty prefix of an isolated department contains these paths.
        let is_reserved = path.split('/').nth(1) == Some("chancery");
        department.filter(|d| self.rights.within(right, &d.name) && !is_reserved)
    }

    /// The department in which the caller may create this path. The error is the same whether or not
    /// the path belongs to another department.
    fn editing(&self, path: &str) -> Verdict<&Department> {
        self.having(Right::Edit, path).ok_or_else(|| {
            let all = self.departments.iter();
            let own: Vec<_> = all
                .filter(|d| self.rights.within(Right::Edit, &d.name))
                .collect();
            match own[..] {
                [only] => outside(only, path),
                _ => Breach::new(Rule::Prefix, "", path, "").into(),
            }
        })
    }
}

/// SHA-256 of the join token that a parent ID stands for.
fn token_in(txn: &Txn<'_>, parent: &str) -> Result<Option<Vec<u8>>, StoreError> {
    Ok(match txn.is_upgraded()? {
        true => token_of_parent(parent),
        false => token_of_agent(parent),
    })
}

fn allow(is_allowed: bool) -> Verdict {
    let denied = || Breach::new(Rule::Role, "", "", "").into();
    is_allowed.then_some(()).ok_or_else(denied)
}

fn outside(department: &Department, path: &str) -> Stop {
    Breach::new(Rule::Prefix, &department.name, path, &department.prefix).into()
}

fn check_token_ttl(department: &Department, ttl: i64) -> Verdict {
    match department.policy().max_token_ttl {
        limit @ 1.. if ttl > limit.into() => {
            Err(Breach::new(Rule::TokenTtl, &department.name, "", limit).into())
        }
        _ => Ok(()),
    }
}

/// Checks that there is room for one more agent or join token among those of `counted`.
fn check_agents(txn: &Txn<'_>, department: &Department, counted: Option<&Department>) -> Verdict {
    let count = txn.count(Table::Agents, counted)? + txn.count(Table::JoinTokens, counted)?;
    let limit = department.limits.max_agents;
    match count < limit as usize {
        true => Ok(()),
        false => Err(Breach::new(Rule::Agents, &department.name, "", limit).into()),
    }
}

/// The path of a SPIFFE ID of this cluster's trust domain.
pub(super) fn own_path<'a>(txn: &Txn<'_>, id: &'a str) -> Result<Option<&'a str>, StoreError> {
    let trust_domain = txn.cluster()?.map_or("", |c| &c.trust_domain);
    let rest = id.strip_prefix("spiffe://");
    let path = rest.and_then(|rest| rest.strip_prefix(trust_domain));
    Ok(path.filter(|path| path.starts_with('/')))
}
