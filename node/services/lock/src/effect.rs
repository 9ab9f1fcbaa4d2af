//! What stays valid after a lock or a rekey: where, and until when.

use chancery_api::chancery::lock::v1 as api;
use chancery_inspect::disruption::list;
use chancery_inspect::downstream_keys;
use chancery_raft_store::command::SetLocks;
use chancery_raft_store::model::{AuthorityKind, Lock, LockKind};

use crate::lifetimes::{Lifetimes, is_added, last_expiry};
use crate::target::own_path;
use crate::{IDS_MAX, Planner};

impl Planner<'_> {
    pub(crate) fn add_what_stays_valid(&self, command: &SetLocks, effect: &mut api::Effect) {
        let directory = self.directory;
        for lock in self.visible(command) {
            match (lock.kind(), own_path(directory, lock)) {
                (LockKind::Host, _) => {
                    let here = Lifetimes::signed_here(directory, "");
                    self.extend_validity(effect, here.x509, here.tokens);
                }
                (LockKind::Person, _) => {}
                (_, Some(path)) => {
                    let all = Lifetimes::of(directory, path, self.now);
                    effect.is_bounded_by_ca |=
                        all.tokens > Lifetimes::signed_here(directory, path).tokens.max(self.now);
                    self.extend_validity(effect, all.x509, all.tokens);
                }
                // Only its own trust domain knows.
                (_, None) => {
                    effect.x509_valid_until = -1;
                    effect.tokens_valid_until = -1;
                }
            }
        }
        let servers = self.add_downstream_servers(command, effect);
        if effect.is_downstream || effect.x509_valid_until > 0 || effect.tokens_valid_until > 0 {
            effect.rotate_command = vec!["rotate".to_owned(), "-compromised".to_owned()];
            effect.rotate_command.extend(
                servers
                    .into_iter()
                    .flat_map(|id| ["-downstream".to_owned(), id]),
            );
        }
        if self.workload_paths(command).next().is_some() {
            self.add_other_cas(effect);
        }
        effect.swarms = self.swarms(command);
    }

    fn extend_validity(&self, effect: &mut api::Effect, x509: i64, tokens: i64) {
        for (known, until) in [
            (&mut effect.x509_valid_until, x509),
            (&mut effect.tokens_valid_until, tokens),
        ] {
            if until > self.now {
                *known = until.max(*known);
            }
        }
    }

    /// Returns the SPIFFE IDs for `rotate -downstream`.
    fn add_downstream_servers(&self, command: &SetLocks, effect: &mut api::Effect) -> Vec<String> {
        let directory = self.directory;
        let holders = downstream_keys::holders(directory, self.now);
        let mut ids = Vec::new();
        for path in self.workload_paths(command) {
            if !holders.contains(path) && directory.downstream_entry(path).is_none() {
                continue;
            }
            let id = directory.spiffe_id(path);
            effect.remaining.push(remaining(
                format!("A stolen server's membership in the cluster {id}, which would give the thief its next keys. To end that and all of the following, run `chancery lock -server` for it."),
                &[],
            ));
            if let Some(department) = directory
                .departments()
                .of_server(path)
                .filter(|d| d.is_isolated())
            {
                effect.remaining.push(remaining(
                    format!("The trust bundle of {}, whose keys that server has. To withdraw it from all workloads:", department.trust_domain),
                    &["department", "suspend", &department.name],
                ));
                continue;
            }
            effect.is_downstream = true;
            ids.push(id);
            effect
                .remaining
                .extend(downstream_keys::describe(directory, path).map(|keys| {
                remaining(
                    format!(
                        "The {keys}, which can sign for any SPIFFE ID. To revoke them, run the `rotate` command below."
                    ),
                    &[],
                )
            }));
        }
        ids
    }

    fn add_other_cas(&self, effect: &mut api::Effect) {
        let last = |is_x509| {
            last_expiry(self.directory, self.now, |a| {
                is_added(a) && (a.kind() == AuthorityKind::X509) == is_x509
            })
        };
        let valid = self
            .directory
            .federation()
            .authorities()
            .filter(|a| is_added(a) && (a.expires_at == 0 || a.expires_at > self.now));
        if let Some(ids) = list(valid.map(|authority| authority.id.clone())) {
            self.extend_validity(effect, last(true), last(false));
            effect.is_bounded_by_ca = true;
            effect.remaining.push(remaining(
                format!(
                    "The authorities that `migrate trust` or an administrator has added to the bundle: {ids}. Their server can still issue this ID, \
                     and `rotate` does not replace them. Stop the thief there too. After a rekey, that server's workloads need new SVIDs."
                ),
                &[],
            ));
        }
    }

    /// Neither a lock nor a rekey of a minter stops the agents that it has minted.
    fn swarms(&self, command: &SetLocks) -> Vec<String> {
        let is_user = |lock: &Lock| lock.target.starts_with("user:");
        self.directory
            .swarms()
            .all()
            .filter(|swarm| {
                command.lock.iter().chain(&command.rekeys).any(|lock| {
                    swarm.minters.contains(&lock.target) || is_user(lock) && swarm.users.is_some()
                })
            })
            .filter(|swarm| self.sight.has_path(&swarm.prefix))
            .map(|swarm| swarm.name.clone())
            .take(IDS_MAX)
            .collect()
    }
}

pub(crate) fn remaining(what: String, command: &[&str]) -> api::Remaining {
    api::Remaining {
        what,
        command: command.iter().map(|word| (*word).to_owned()).collect(),
    }
}
