//! What a lock or a rekey applies to, and the warning if that is nothing.

use std::sync::Arc;

use chancery_api::chancery::lock::v1 as api;
use chancery_identity::id::SpiffeId;
use chancery_inspect::host_names::{alias_of, host_name};
use chancery_raft_store::command::SetLocks;
use chancery_raft_store::directory::proxies;
use chancery_raft_store::directory::{EntryOwners, Pending, SERVER_PATH};
use chancery_raft_store::model::{Authority, AuthorityKind, Entry, Invitation, Lock, LockKind};

use crate::identities::is_platform;
use crate::target::own_path;
use crate::{IDS_MAX, Planner, similar};

/// Most targets of one call for which similar names are searched.
const SEARCHES_MAX: usize = 3;

impl Planner<'_> {
    pub(crate) fn add_hits(&self, command: &SetLocks, effect: &mut api::Effect) {
        let directory = self.directory;
        let host = self.locked_agent(command);
        let mut entries = match host {
            Some(agent) => directory.authorized_entries(&agent.path),
            None => self
                .workload_paths(command)
                .flat_map(|path| self.entries_of(path))
                .cloned()
                .collect(),
        };
        entries.sort_by_key(|entry| entry.sequence);
        entries.dedup_by_key(|entry| entry.sequence);
        entries.retain(|entry| {
            self.sight.has_path(&entry.spiffe_path) && !self.only_names_hosts(entry)
        });
        let mut hosts = host.map_or_else(
            || EntryOwners::of(directory, entries.iter().cloned()).agents(directory),
            |agent| vec![agent],
        );
        hosts.retain(|agent| self.sight.has_agent(directory, agent));
        add_counted_hit(
            effect,
            "hosts",
            hosts.len(),
            hosts
                .iter()
                .map(|agent| host_name(directory, self.sight, &agent.path)),
        );
        add_counted_hit(
            effect,
            "entries",
            entries.len(),
            entries
                .iter()
                .map(|entry| format!("{} ({})", entry.id, entry.spiffe_path)),
        );

        let is_target = |subject: &str| self.visible(command).any(|lock| lock.target == subject);
        let sign_ins = directory
            .access()
            .sign_ins_after(&[])
            .filter(|one| one.is_valid(self.now) && is_target(&one.subject));
        add_hit(
            effect,
            "sign_ins",
            sign_ins.map(|one| format!("{} from {}", one.subject, one.address)),
        );
        let roles = directory
            .access()
            .bindings()
            .filter(|one| self.sight.has_department(&one.department) && is_target(&one.subject));
        add_hit(
            effect,
            "roles",
            roles.map(|one| match one.department.as_str() {
                "" => one.role().as_str().to_owned(),
                name => format!("{} of {name}", one.role().as_str()),
            }),
        );
        add_hit(
            effect,
            "invitations",
            self.ended_ways_in(command).into_iter(),
        );
        for lock in self.visible(command) {
            let warning = match lock.kind() {
                LockKind::Host => None,
                LockKind::Person => self.check_person(&lock.target, !effect.hits.is_empty()),
                LockKind::Id | LockKind::Rekey => {
                    self.check_id(lock, effect.warnings.len() < SEARCHES_MAX)
                }
            };
            let is_unknown = match lock.kind() {
                LockKind::Person => effect.hits.is_empty(),
                _ => warning.is_some() && !self.may_be_held(lock) && !self.is_node_of_mesh(lock),
            };
            effect
                .unknown_targets
                .extend(is_unknown.then(|| lock.target.clone()));
            effect.warnings.extend(warning);
        }
        effect.warnings.truncate(IDS_MAX);
        effect.unknown_targets.truncate(IDS_MAX);
    }

    /// Whether somebody may have an SVID with this ID, although no entry has it.
    fn may_be_held(&self, lock: &Lock) -> bool {
        let directory = self.directory;
        let Some(path) = own_path(directory, lock) else {
            return false;
        };
        let is_issued_by = |server: &str| {
            let department = directory.departments().of_server(server);
            department.is_some_and(|one| one.contains(path) && one.prefix != path)
        };
        let is_minted = |authority: &Arc<Authority>| {
            directory
                .ledger()
                .last_own_expiry(authority.kind(), &authority.id, path)
                > Some(self.now)
        };
        directory.swarms().of_path(path).is_some()
            || directory
                .downstream_cas()
                .any(|ca| is_issued_by(&ca.caller_path))
            || directory
                .former_entries()
                .any(|(_, entry)| entry.spiffe_path == path)
            || AuthorityKind::ALL
                .into_iter()
                .any(|kind| directory.authorities_of(kind).any(is_minted))
    }

    /// The open invitations and tokens that the command ends.
    fn ended_ways_in(&self, command: &SetLocks) -> Vec<String> {
        let (directory, is_upgraded) = (self.directory, self.directory.cluster().is_upgraded());
        let invitations = self.ended_invitations(command);
        let mut creators = self.ended_subjects(command);
        creators.extend(command.rekeys.iter().map(|rekey| rekey.target.as_str()));
        let name = self
            .locked_agent(command)
            .and_then(|agent| alias_of(directory, self.sight, &agent.path))
            .filter(|name| !directory.name_holders(name).is_group());
        let ended = directory.pending(&[], usize::MAX, |one| {
            one.uses_left > 0
                && one.expires_at > self.now
                && self.sight.has_department(one.department)
                && (invitations
                    .iter()
                    .any(|invitation| invitation.sha256 == one.sha256)
                    || is_upgraded && (creators.contains(one.creator) || name == Some(one.name)))
        });
        let describe = |one: &Pending<'_>| {
            format!(
                "{} ({})",
                Invitation::id_of(one.sha256),
                [one.kind, one.name].join(" ").trim_end()
            )
        };
        ended.iter().map(describe).collect()
    }

    pub(crate) fn ended_invitations<'s>(&'s self, command: &'s SetLocks) -> Vec<&'s Invitation> {
        self.visible(command)
            .flat_map(|lock| self.directory.invitations_ended_by(lock))
            .filter(|invitation| self.sight.has_department(&invitation.department))
            .collect()
    }

    fn entries_of<'s>(&'s self, path: &'s str) -> impl Iterator<Item = &'s Arc<Entry>> {
        let of_jobs = self
            .directory
            .entries_of_parent_after(path, 0)
            .take_while(|_| is_platform(path));
        self.directory.entries_named(path).chain(of_jobs)
    }

    fn only_names_hosts(&self, entry: &Entry) -> bool {
        !entry.downstream
            && !entry.admin
            && (entry.parent_path == SERVER_PATH
                || entry.is_join_token_alias(self.trust_domain.as_str()))
    }

    fn check_person(&self, subject: &str, has_hits: bool) -> Option<String> {
        match has_hits {
            true => similar::namesakes(self.directory, subject, self.now)
                .map(|others| format!("these are signed in with the same name, and are not locked: {others}. If they are the same person, lock them too")),
            false => Some(format!(
                "{subject} matches no sign-in, role or invitation in this cluster{}",
                similar::people(self.directory, subject)
            )),
        }
    }

    fn is_node_of_mesh(&self, lock: &Lock) -> bool {
        let node = own_path(self.directory, lock).and_then(proxies::parse_node);
        node.is_some_and(|(cluster, _)| {
            let mut meshes = self.directory.meshes(self.now);
            meshes.any(|(name, _)| name == cluster)
        })
    }

    fn check_id(&self, lock: &Lock, may_search: bool) -> Option<String> {
        let directory = self.directory;
        let id = SpiffeId::parse(&lock.target).ok()?;
        let Some(path) = own_path(directory, lock) else {
            let name = lock.target.split('/').nth(2)?;
            return directory.federation().bundle(name).is_none().then(|| {
                format!("{id} matches nothing: this cluster's trust domain is {}, and it has no bundle of {name}", self.trust_domain)
            });
        };
        if let Some((cluster, node)) = proxies::parse_node(path) {
            return Some(format!(
                "this stops the Istio proxies on the node {node} of the registrar {cluster}. The name of the node is not checked; confirm the lock with \
                 `chancery k8s check` for a pod on that node"
            ));
        }
        if self.has_rights(&id)
            || self
                .entries_of(path)
                .any(|entry| !self.only_names_hosts(entry))
        {
            return None;
        }
        let advice = if directory.entries_named(path).next().is_some() {
            "It names a host or a group of hosts, whose workloads keep their SVIDs. Use `chancery lock -host`".to_owned()
        } else if let Some(department) = directory
            .departments()
            .of_path(path)
            .filter(|d| d.prefix == path)
        {
            format!(
                "To stop the IDs below it, run `chancery department suspend {}`",
                department.name
            )
        } else if let Some(swarm) = directory.swarms().of_path(path) {
            let name = &swarm.name;
            match swarm.prefix == path {
                true => format!(
                    "It is the ID of the swarm {name}, which mints and renews nothing while that ID is locked. AI agents that expire meanwhile have ended for good"
                ),
                false => format!(
                    "It matches the AI agent with exactly this ID, or new AI agents of the task with this ID. An AI agent's children keep working; \
                     to stop them too, or a running task, use `chancery swarm revoke {name}`"
                ),
            }
        } else {
            let similar = may_search.then(|| similar::ids(directory, self.sight, path));
            format!(
                "It still applies to SVIDs that were minted, or that another cluster has issued{}",
                similar.unwrap_or_default()
            )
        };
        Some(format!(
            "{id} matches no workload's entry in this cluster. {advice}"
        ))
    }
}

pub(crate) fn add_hit(effect: &mut api::Effect, kind: &str, names: impl Iterator<Item = String>) {
    let names = Vec::from_iter(names);
    add_counted_hit(effect, kind, names.len(), names.into_iter());
}

/// Takes only the names that it shows.
fn add_counted_hit(
    effect: &mut api::Effect,
    kind: &str,
    count: usize,
    names: impl Iterator<Item = String>,
) {
    if count > 0 {
        effect.hits.push(api::Hit {
            kind: kind.to_owned(),
            names: names.take(IDS_MAX).collect(),
            count: count as u64,
        });
    }
}
