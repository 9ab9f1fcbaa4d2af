//! What else is on a stolen machine, by its IP address and its fingerprint.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use chancery_api::chancery::inspect::v1::Filter;
use chancery_api::chancery::lock::v1 as api;
use chancery_department::sight::Sight;
use chancery_inspect::host_names::alias_of;
use chancery_inspect::hosts::{HOSTS_MAX, Hosts, expires_at};
use chancery_inspect::search::Query;
use chancery_raft_store::Command;
use chancery_raft_store::command::{EndSignIns, SetLocks};
use chancery_raft_store::model::{Agent, LockKind, SignIn};
use tonic::Status;

use crate::effect::remaining;
use crate::hits::add_hit;
use crate::{Call, LocksService};

impl LocksService {
    fn hosts<'a>(&'a self, sight: &'a Sight) -> Hosts<'a> {
        Hosts {
            state: &self.state,
            reports: &self.reports,
            sight,
            return_within: 0,
        }
    }

    /// The address from which the agent last called; `None` if it has not called since an older release admitted it.
    pub(crate) async fn address_of(&self, agent: &Arc<Agent>) -> Option<IpAddr> {
        let found = self
            .hosts(&Sight::default())
            .describe(std::slice::from_ref(agent))
            .await;
        found.hosts.first()?.1.address.parse().ok()
    }

    /// The hosts that last called from this address, and are not shut out.
    pub(crate) async fn hosts_at(&self, address: IpAddr) -> Vec<Arc<Agent>> {
        let (sight, text, root) = (
            Sight::default(),
            address.to_string(),
            self.state.local().spiffe_id(""),
        );
        let found = self
            .hosts(&sight)
            .find(&Query::new(&text, &root), &Filter::default(), 0, HOSTS_MAX)
            .await;
        let there = found
            .hosts
            .into_iter()
            .filter(|(_, host)| host.address == text);
        there
            .map(|(agent, _)| agent)
            .filter(|agent| !agent.is_server() && !agent.is_banned())
            .collect()
    }

    /// The hosts that have called from this address before another one, and are not shut out. A thief may have started
    /// a copy of such a host elsewhere.
    pub(crate) fn hosts_formerly_at(&self, address: IpAddr) -> Vec<Arc<Agent>> {
        let (directory, text) = (self.state.local(), address.to_canonical().to_string());
        directory
            .agents_after(0)
            .filter(|agent| agent.earlier_addresses.contains(&text) && agent.address != text)
            .filter(|agent| !agent.is_server() && !agent.is_banned())
            .cloned()
            .collect()
    }

    /// The present and earlier addresses of a host, in canonical form.
    async fn addresses_of(&self, agent: &Arc<Agent>) -> BTreeSet<IpAddr> {
        let latest = self.address_of(agent).await;
        let recorded = agent.earlier_addresses.iter().chain([&agent.address]);
        recorded
            .filter_map(|address| address.parse::<IpAddr>().ok())
            .chain(latest)
            .map(|address| address.to_canonical())
            .collect()
    }

    /// Ends the sign-ins whose keys may be on the disk of a host that is about to be locked, except the caller's. Returns
    /// their number.
    pub(crate) async fn end_sign_ins_on_host(
        &self,
        call: &Call<'_>,
        command: &SetLocks,
        effect: &mut api::Effect,
    ) -> Result<u64, Status> {
        let lock = command
            .lock
            .as_ref()
            .filter(|lock| lock.kind() == LockKind::Host);
        let Some(path) = lock.and_then(|lock| self.path(lock)) else {
            return Ok(0);
        };
        let (own, now) = (
            call.actor.principal.as_ref().map(|own| &own.sign_in),
            self.state.earlier_clock(),
        );
        let others: Vec<Arc<SignIn>> = {
            let directory = self.state.local();
            let all = directory.access().sign_ins_after(&[]);
            all.filter(|one| one.is_valid(now) && own != Some(&one.row_key()))
                .cloned()
                .collect()
        };
        if others.is_empty() {
            return Ok(0);
        }
        // A locked host may have been evicted.
        let agent = self.state.local().agent(path).cloned();
        let name = alias_of(&self.state.local(), &Sight::default(), path).map(str::to_owned);
        let addresses = match &agent {
            Some(agent) => self.addresses_of(agent).await,
            None => BTreeSet::new(),
        };
        let fingerprint = agent
            .as_ref()
            .map(|agent| &agent.machine_fingerprint)
            .filter(|fingerprint| !fingerprint.is_empty());
        let (on_host, elsewhere): (Vec<_>, Vec<_>) = others.into_iter().partition(|one| {
            one.ip_address()
                .is_some_and(|from| addresses.contains(&from))
                || fingerprint == Some(&one.machine_fingerprint)
                || one.may_be_on_former_host(path)
                || name.iter().any(|name| one.may_be_on_former_host(name))
        });
        if let Some(agent) = agent.as_ref().filter(|_| !elsewhere.is_empty()) {
            if addresses.is_empty() {
                report_unknown_address(agent, &elsewhere, effect);
            } else if call.responds_everywhere {
                effect.remaining.push(remaining(
                    "Sign-ins from other addresses than the host's. If one is on this host all the same, for example as a copy, it cannot lift the lock, but keeps its other rights. To see the addresses of sign-ins:".to_owned(),
                    &["signin", "list"],
                ));
            }
        }
        if on_host.is_empty() {
            return Ok(0);
        }
        if !call.responds_everywhere {
            effect.failures.push(
                "Sign-ins from the host's address have not ended. Ask a responder of the whole cluster to lock the host too".to_owned(),
            );
            return Ok(0);
        }
        add_hit(
            effect,
            "sign_ins",
            on_host
                .iter()
                .map(|one| format!("{} from {}", one.subject, one.address)),
        );
        if call.dry_run {
            return Ok(0);
        }
        let command = EndSignIns {
            row_keys: on_host.iter().map(|one| one.row_key()).collect(),
            may_be_stolen: self.state.local().cluster().is_upgraded(),
        };
        let outcome = self
            .state
            .write(call.actor, Command::EndSignIns(command))
            .await?;
        Ok(outcome
            .accepted()
            .map_err(|refusal| chancery_common_services::status::refused(refusal, "sign-in"))?
            .removed)
    }
}

/// Without the host's address, any of the `sign_ins` may be on its disk. Those that began after the host had gone offline
/// for good are no reason to fail.
fn report_unknown_address(agent: &Agent, sign_ins: &[Arc<SignIn>], effect: &mut api::Effect) {
    match sign_ins.iter().any(|one| one.created_at <= expires_at(agent)) {
        true => effect.failures.push(
            "The cluster does not know the host's address, so sign-ins from that host have not ended, and could lift the lock. \
             `chancery signin list` shows the addresses of sign-ins; end those from the host with `chancery signin end`"
                .to_owned(),
        ),
        false => effect.remaining.push(remaining(
            "Sign-ins that people have made on this host since its agent's SVID expired, because the cluster does not know its address. To see the addresses of sign-ins:".to_owned(),
            &["signin", "list"],
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_unknown_address_fails_only_for_sign_ins_from_the_hosts_lifetime() {
        let agent = Agent {
            expires_at: 100,
            ..Agent::default()
        };
        for (created_at, expected) in [(100, (1, 0)), (101, (0, 1))] {
            let sign_in = Arc::new(SignIn {
                created_at,
                ..SignIn::default()
            });
            let mut effect = api::Effect::default();
            report_unknown_address(&agent, &[sign_in], &mut effect);
            assert_eq!((effect.failures.len(), effect.remaining.len()), expected);
        }
    }
}
