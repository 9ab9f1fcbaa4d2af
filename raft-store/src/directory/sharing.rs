//! Questions about what departments share: roles, hosts, downstream servers and the audit log.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Directory;
use crate::command::{Command, Principal, SetAction, SetObject};
use crate::model::{Agent, Department, Entry, Right, Rights};
use crate::model::{Invited, SignIn};

/// A change counts once for each so many bytes of its object, before and after.
const CHANGE_BYTES: usize = 1 << 10;

impl Directory {
    /// The rights of a caller with these subjects.
    pub fn rights<'a>(&self, subjects: impl IntoIterator<Item = &'a str>) -> Rights {
        self.widened(self.access.rights(subjects))
    }

    /// The rights of a sign-in.
    pub fn rights_of(&self, sign_in: &SignIn) -> Rights {
        let mut rights = self.access.rights(sign_in.subjects());
        rights.0.extend(sign_in.invited_as.clone());
        self.widened(rights)
    }

    fn widened(&self, mut rights: Rights) -> Rights {
        if let Some(own) = self.departments.own()
            && self.departments.get(&own.name).is_none()
        {
            rights.widen(&own.name);
        }
        rights
    }

    /// The entries with `admin` or `downstream`.
    pub fn privileged_entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.departments
            .privileged
            .iter()
            .filter_map(|id| self.entry(id))
    }

    /// The department that owns an agent; empty if none does.
    pub fn owner_of<'a>(&'a self, agent: &'a Agent) -> &'a str {
        agent.owner(self.departments.all().map(|department| &**department))
    }

    /// The node aliases of an agent.
    pub fn node_aliases<'a>(&'a self, agent: &'a Agent) -> impl Iterator<Item = &'a Arc<Entry>> {
        agent
            .selectors
            .iter()
            .flat_map(|selector| self.entries.aliases(selector))
            .filter(|alias| alias.selectors.iter().all(|s| agent.selectors.contains(s)))
    }

    /// The node aliases of an agent, and the entries that have it as their parent.
    pub fn direct_entries<'a>(&'a self, agent: &'a Agent) -> impl Iterator<Item = &'a Arc<Entry>> {
        self.node_aliases(agent)
            .chain(self.entries_of_parent_after(&agent.path, 0))
    }

    /// Whether the entry is that of an enrolled or attached downstream server. Such a server gets its SVID
    /// also during a suspension: it must stay attached to learn of it.
    pub fn is_attached_server(&self, entry: &Entry) -> bool {
        let path = &entry.spiffe_path;
        entry.downstream
            && (path.starts_with(Department::SERVERS)
                || self.children().any(|child| child.path == *path)
                || self.downstream_cas().any(|ca| ca.caller_path == *path))
    }

    /// What a member's command takes from the quotas of changes, with each quota, by department. Deletions,
    /// bans and revocations are free, so that a quota never stands in the way of a response.
    pub fn changes_of(
        &self,
        principal: &Principal,
        command: &Command,
    ) -> BTreeMap<String, (u32, u32)> {
        let rights = match self.access.sign_in(&principal.sign_in) {
            Some(sign_in) => self.rights_of(sign_in),
            None => self.rights([principal.spiffe_id.as_str()]),
        };
        let mut changes = BTreeMap::new();
        for object in self.written_by(command) {
            let stored = self.object(&object.row_key());
            let department = match stored.as_ref().unwrap_or(&object) {
                SetObject::Entry(entry) => self.departments.of_path(&entry.spiffe_path),
                SetObject::Swarm(swarm) => self.departments.of_path(&swarm.prefix),
                SetObject::Binding(binding) => self.departments.get(&binding.department),
                SetObject::Department(_) | SetObject::Relationship(_) => None,
            };
            // A command that will be refused must not use another department's quota.
            if let Some(department) = department.or(self.departments.own())
                && rights.within(Right::Edit, &department.name)
            {
                let bytes = object.encoded_len() + stored.map_or(0, |stored| stored.encoded_len());
                let (count, _) = changes
                    .entry(department.name.clone())
                    .or_insert((0, department.changes_per_hour()));
                *count += bytes.div_ceil(CHANGE_BYTES) as u32;
            }
        }
        changes
    }

    fn written_by(&self, command: &Command) -> Vec<SetObject> {
        match command {
            Command::CreateEntries(c) => c.entries.iter().cloned().map(SetObject::Entry).collect(),
            Command::UpdateEntries(c) => c
                .updates
                .iter()
                .filter_map(|update| Some(SetObject::Entry(update.onto(self.entry(&update.id)?))))
                .collect(),
            Command::CreateInvitation(c) => {
                let object = match c.invitation.kind() {
                    Invited::Host => SetObject::Entry(Entry {
                        spiffe_path: c.invitation.name.as_str().into(),
                        ..Entry::default()
                    }),
                    _ => SetObject::Binding(c.invitation.binding()),
                };
                vec![object; c.invitation.count as usize]
            }
            Command::CreateJoinToken(c) => Vec::from_iter(c.alias.clone().map(SetObject::Entry)),
            Command::CreateSwarm(c) | Command::UpdateSwarm(c) => {
                Vec::from_iter(c.swarm.clone().map(SetObject::Swarm))
            }
            Command::WithdrawRevocation(c) => Vec::from_iter(
                self.swarms()
                    .of_path(&c.path)
                    .map(|swarm| SetObject::Swarm((**swarm).clone())),
            ),
            Command::Bind(binding) => vec![SetObject::Binding(binding.clone())],
            Command::ApplySet(c) => c
                .changes
                .iter()
                .filter(|change| change.action() != SetAction::Delete)
                .filter_map(|change| change.object.clone())
                .collect(),
            _ => Vec::new(),
        }
    }
}
