//! The rules of docs/guides/departments.md, written without the product's code and without indexes.

use std::collections::{BTreeMap, BTreeSet};

use super::requests::{
    AGENTS_MAX, Action, BOSS, DEPARTMENTS, ENTRIES_MAX, Grant, ROOT, TTL_MAX, Wish,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    Done,
    NotFound,
    Denied,
    /// Refused for a reason that an administrator gets too.
    Other,
}

use Answer::{Denied, Done, NotFound, Other};

const ANY: &str = "viewer auditor editor responder administrator";
const EDITORS: &str = "editor administrator";
const RESPONDERS: &str = "responder administrator";

#[derive(Debug, Default)]
pub(super) struct Model {
    entries: BTreeMap<String, Wish>,
    /// Department, by the path of the future agent.
    tokens: BTreeMap<String, &'static str>,
    /// Who has created a token, by the same path.
    creators: BTreeMap<String, String>,
    /// Department and ban, by path.
    agents: BTreeMap<String, (&'static str, bool)>,
    /// Prefix and minter, by name.
    swarms: BTreeMap<&'static str, (&'static str, &'static str)>,
    grants: BTreeSet<Grant>,
    signed_out: BTreeSet<&'static str>,
}

/// The department of a path, or the empty string.
fn owner(path: &str) -> &'static str {
    let first = path.split('/').nth(1);
    DEPARTMENTS
        .into_iter()
        .find(|name| Some(*name) == first)
        .unwrap_or("")
}

fn require(holds: bool, otherwise: Answer) -> Result<(), Answer> {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl Model {
    pub(super) fn decide(&mut self, caller: Option<&str>, action: &Action) -> Answer {
        let allowed = caller
            .filter(|who| !self.is_root(who))
            .map_or(Ok(()), |who| self.allows(who, action));
        let answer = allowed
            .and_then(|()| self.carry_out(action))
            .err()
            .unwrap_or(Done);
        match (action, answer) {
            (Action::Token(alias), Done) => {
                self.creators
                    .insert(alias.parent.clone(), caller.unwrap_or_default().to_owned());
            }
            (Action::Unbind(_), Done) => self.end_tokens(),
            _ => {}
        }
        answer
    }

    /// A token ends with its creator's role, but not with a sign-in.
    fn end_tokens(&mut self) {
        let mut tokens = std::mem::take(&mut self.tokens);
        tokens.retain(|path, department| {
            let who = &self.creators[path];
            who.is_empty()
                || self.has(who, "administrator", "")
                || !department.is_empty() && self.has(who, EDITORS, department)
        });
        self.tokens = tokens;
    }

    pub(super) fn is_root(&self, who: &str) -> bool {
        self.is(who, "administrator", "")
    }

    fn is(&self, who: &str, roles: &str, department: &str) -> bool {
        !self.signed_out.contains(who) && self.has(who, roles, department)
    }

    /// Whether somebody has one of the roles in this department, or in all.
    fn has(&self, who: &str, roles: &str, department: &str) -> bool {
        let is_own =
            |subject| subject == who || subject == "group:p:all" && who.starts_with("user:");
        let mut grants = self.grants.iter();
        grants.any(|(subject, role, place)| {
            is_own(*subject) && roles.contains(role) && ["", department].contains(place)
        })
    }

    fn edits(&self, who: &str, path: &str) -> bool {
        !owner(path).is_empty() && self.is(who, EDITORS, owner(path))
    }

    fn allows(&self, who: &str, action: &Action) -> Result<(), Answer> {
        let is_editor = DEPARTMENTS.iter().any(|name| self.is(who, EDITORS, name));
        let sees = |department| require(self.is(who, ANY, department), NotFound);
        match action {
            Action::Create(new) => self.spares_names(new).and(self.allows_new(who, new, None)),
            Action::Update(Wish { id, .. }) | Action::Delete(id) => {
                require(is_editor, Denied)?;
                let old = self.entries.get(id).ok_or(NotFound)?;
                sees(owner(old.path))?;
                let is_orphan =
                    old.parent.contains("join_token") && self.owner_of_agent(&old.parent).is_none();
                require(
                    self.is_own(who, old)
                        && self.stays_on_own_hosts(old)
                        && (is_orphan || self.is_own_parent(old)),
                    Denied,
                )?;
                match action {
                    Action::Update(new) => {
                        self.spares_names(new)?;
                        self.allows_new(who, new, Some(old))
                    }
                    _ => Ok(()),
                }
            }
            Action::Token(alias) => {
                let department = owner(alias.path);
                let agents = self
                    .agents
                    .values()
                    .map(|(of, _)| of)
                    .chain(self.tokens.values());
                let has_room = agents.filter(|of| **of == department).count() < AGENTS_MAX;
                let is_used = self.agents.contains_key(&alias.parent)
                    || self.entries.values().any(|e| e.parent == alias.parent);
                require(self.edits(who, alias.path) && has_room && !is_used, Denied)?;
                require(!self.tokens.contains_key(&alias.parent), Other)?;
                self.allows_new(
                    who,
                    &Wish {
                        parent: format!("/hosts/{department}"),
                        ..alias.clone()
                    },
                    None,
                )
            }
            Action::Ban(path) | Action::Evict(path) => {
                let (department, _) = self.agents.get(path).ok_or(NotFound)?;
                sees(department)?;
                require(
                    self.is(who, RESPONDERS, department)
                        || self.edits(who, &format!("/{department}")),
                    Denied,
                )
            }
            Action::CreateSwarm(name, prefix, minter) => {
                let is_own =
                    name.split('.').next() == Some(owner(prefix)) && owner(minter) == owner(prefix);
                require(self.edits(who, prefix) && is_own, Denied)
            }
            Action::DeleteSwarm(name) => {
                let (prefix, _) = self.swarms.get(name).ok_or(NotFound)?;
                sees(owner(prefix))?;
                require(self.edits(who, prefix), Denied)
            }
            Action::Suspend(name) => {
                sees(name).and(require(self.is(who, RESPONDERS, name), Denied))
            }
            Action::Bind((subject, _, department)) => {
                let is_own = subject
                    .strip_prefix(ROOT)
                    .is_none_or(|path| owner(path) == *department);
                require(self.is(who, "administrator", department) && is_own, Denied)
            }
            Action::Unbind((_, _, department)) => {
                require(self.is(who, "administrator", department), Denied)
            }
            Action::EndSignIn(_) => require(self.is(who, RESPONDERS, ""), Denied),
            Action::Attest(_) | Action::Resume(_) | Action::SetBundle => Err(Denied),
        }
    }

    /// Only the alias of a new join token may have the name of another host.
    fn spares_names(&self, new: &Wish) -> Result<(), Answer> {
        let is_name = |e: &Wish| {
            e.parent == "/spire/server" || e.selects_parent && e.parent.contains("join_token")
        };
        let is_known = self.entries.get(&new.id).is_some_and(|e| {
            e.path == new.path && e.parent == new.parent && (is_name(e) || !is_name(new))
        });
        let mut others = self.entries.values().filter(|e| e.id != new.id);
        let is_taken = others.any(|e| e.path == new.path && e.parent != new.parent && is_name(e));
        require(is_known || new.parent == new.path || !is_taken, Denied)
    }

    fn allows_new(&self, who: &str, new: &Wish, old: Option<&Wish>) -> Result<(), Answer> {
        let department = owner(new.path);
        require(
            self.is_own(who, new) && self.is_own_parent(new) && self.stays_on_own_hosts(new),
            Denied,
        )?;
        require(
            new.ttl <= TTL_MAX && (!new.federates || department == "a"),
            Denied,
        )?;
        require(old.is_some() || !self.entries.contains_key(&new.id), Other)?;
        let count = self
            .entries
            .values()
            .filter(|e| owner(e.path) == department)
            .count();
        require(
            count < ENTRIES_MAX || old.is_some_and(|old| owner(old.path) == department),
            Denied,
        )
    }

    fn is_own(&self, who: &str, entry: &Wish) -> bool {
        let suffix = format!(".{}.test", owner(entry.path));
        self.edits(who, entry.path)
            && !entry.admin
            && !entry.downstream
            && entry
                .dns
                .is_none_or(|name| format!(".{name}").to_lowercase().ends_with(&suffix))
            && !self.gains_more(who, entry.path)
    }

    fn is_own_parent(&self, entry: &Wish) -> bool {
        let department = owner(entry.path);
        owner(&entry.parent) == department
            || format!("{}/", entry.parent).starts_with(&format!("/hosts/{department}/"))
            || self.owner_of_agent(&entry.parent) == Some(department)
    }

    /// Whether the department's entries above this one have only parents that it may use, or that are gone.
    fn stays_on_own_hosts(&self, entry: &Wish) -> bool {
        let inside = || {
            self.entries
                .values()
                .filter(|e| owner(e.path) == owner(entry.path))
        };
        let mut above = BTreeSet::from([&*entry.parent]);
        for _ in 0..self.entries.len() {
            let parents: Vec<_> = inside()
                .filter(|e| above.contains(e.path))
                .map(|e| &*e.parent)
                .collect();
            above.extend(parents);
        }
        inside().filter(|e| above.contains(e.path)).all(|e| {
            self.is_own_parent(e)
                || e.parent == "/spire/server"
                || e.parent.contains("join_token") && self.owner_of_agent(&e.parent).is_none()
        })
    }

    fn owner_of_agent(&self, path: &str) -> Option<&'static str> {
        self.agents
            .get(path)
            .map(|(of, _)| *of)
            .or(self.tokens.get(path).copied())
    }

    /// Whether an agent that holds `path` holds anything that the caller should not get by it.
    fn gains_more(&self, who: &str, path: &str) -> bool {
        let mut held = BTreeSet::from([path]);
        for _ in 0..self.entries.len() {
            let below = self.entries.values().filter(|e| held.contains(&*e.parent));
            held.extend(below.map(|e| e.path).collect::<Vec<_>>());
        }
        let has_more = |id: &&str| {
            let higher = |role| match role {
                "viewer" => ANY,
                "auditor" => "auditor editor responder administrator",
                "editor" => EDITORS,
                "responder" => RESPONDERS,
                _ => "administrator",
            };
            let mut grants = self
                .grants
                .iter()
                .filter(|(subject, ..)| *subject == format!("{ROOT}{id}"));
            owner(id) != owner(path)
                || *id == BOSS
                || self
                    .entries
                    .values()
                    .any(|e| e.path == *id && (e.admin || e.downstream))
                || grants.any(|(_, role, place)| !self.is(who, higher(*role), place))
                || self
                    .swarms
                    .values()
                    .any(|(prefix, minter)| minter == id && !self.edits(who, prefix))
        };
        held.iter().any(has_more)
    }

    fn carry_out(&mut self, action: &Action) -> Result<(), Answer> {
        match action {
            Action::Create(new) => {
                require(!self.entries.contains_key(&new.id), Other)?;
                self.entries.insert(new.id.clone(), new.clone());
            }
            Action::Update(new) => *self.entries.get_mut(&new.id).ok_or(NotFound)? = new.clone(),
            Action::Delete(id) => drop(self.entries.remove(id).ok_or(NotFound)?),
            Action::Token(alias) => {
                require(!self.tokens.contains_key(&alias.parent), Other)?;
                self.carry_out(&Action::Create(alias.clone()))?;
                self.tokens.insert(alias.parent.clone(), owner(alias.path));
            }
            Action::Attest(path) => {
                require(
                    !self
                        .agents
                        .get(path)
                        .is_some_and(|(_, is_banned)| *is_banned),
                    Other,
                )?;
                let department = self.tokens.remove(path).ok_or(Other)?;
                self.agents.insert(path.clone(), (department, false));
            }
            Action::Ban(path) => self.agents.get_mut(path).ok_or(NotFound)?.1 = true,
            Action::Evict(path) => require(self.agents.remove(path).is_some(), NotFound)?,
            Action::CreateSwarm(name, prefix, minter) => {
                require(
                    !self
                        .swarms
                        .iter()
                        .any(|(other, (at, _))| other == name || at == prefix),
                    Other,
                )?;
                self.swarms.insert(name, (prefix, minter));
            }
            Action::DeleteSwarm(name) => require(self.swarms.remove(name).is_some(), NotFound)?,
            Action::Bind(grant @ (subject, _, department)) => {
                let home = subject.strip_prefix(ROOT).map_or("", owner);
                require(["", department].contains(&home), Denied)?;
                self.grants.insert(*grant);
            }
            Action::Unbind(grant) => require(self.grants.remove(grant), NotFound)?,
            Action::EndSignIn(who) => drop(self.signed_out.insert(who)),
            Action::Suspend(_) | Action::Resume(_) | Action::SetBundle => {}
        }
        Ok(())
    }
}
