//! Agents as people see them: the replicated record, together with the latest contact that any member has.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::chancery::inspect::v1::{Filter, GetOwnReportRequest, Host};
use chancery_cluster::state_handle::StateHandle;
use chancery_department::sight::Sight;
use chancery_raft_store::Directory;
use chancery_raft_store::model::Agent;

use crate::Reports;
use crate::host_conditions::silent;
use crate::host_names::{alias_of, host_name};
use crate::search::{Query, scan_agents};

/// Hosts on a page, and in one request to a member.
pub const HOSTS_MAX: usize = 5_000;
/// Seconds without a call after which an agent is probably down. Stock agents call every 5 s.
pub(crate) const SILENT_AFTER: u64 = 60;

/// The hosts that one caller may see.
pub struct Hosts<'a> {
    /// Replicated state.
    pub state: &'a StateHandle,
    /// Asks the members.
    pub reports: &'a Reports,
    /// What the caller may see.
    pub sight: &'a Sight,
    /// `agents.return_within` in seconds.
    pub return_within: u32,
}

/// Hosts in the order of their first attestation.
#[derive(Default)]
pub struct Found {
    /// With their records.
    pub hosts: Vec<(Arc<Agent>, Host)>,
    /// Members whose contacts are missing.
    pub missing_nodes: BTreeSet<u64>,
}

impl Hosts<'_> {
    /// The first `limit` hosts after a sequence number that the query finds and that meet the filter.
    pub async fn find(
        &self,
        query: &Query,
        filter: &Filter,
        mut after: u64,
        limit: usize,
    ) -> Found {
        let now = self.state.own_clock();
        let wants_offline = filter.offline || filter.locked_out_within.is_some();
        // The members may know a newer address than the record, so it is compared after they have reported.
        let address = query.address();
        let is_wanted = |directory: &Directory, agent: &Agent| {
            let is_locked_out_within = |seconds: u32| {
                (1..=now + i64::from(seconds)).contains(&self.locked_out_at(directory, agent))
            };
            self.sight.has_agent(directory, agent)
                && (address.is_some() || query.finds_agent(directory, self.sight, agent))
                && (filter.department.is_empty()
                    || self.department(directory, agent) == filter.department)
                && (!filter.banned || agent.is_banned())
                && (!filter.silent || silent::is_reported(directory, agent))
                && (!filter.outdated || is_older(&agent.agent_version, env!("CARGO_PKG_VERSION")))
                && filter.locked_out_within.is_none_or(is_locked_out_within)
        };
        let mut found = Found::default();
        while found.hosts.len() < limit {
            let count = if wants_offline || address.is_some() {
                HOSTS_MAX
            } else {
                HOSTS_MAX.min(limit - found.hosts.len())
            };
            let agents = scan_agents(self.state, after, count, &is_wanted).await;
            let Some(last) = agents.last() else { break };
            after = last.sequence;
            let mut more = self.describe(&agents).await;
            more.hosts
                .retain(|(agent, host)| !wants_offline || !(agent.is_banned() || is_online(host)));
            more.hosts.retain(|(agent, host)| {
                address.is_none_or(|address| host.address.parse() == Ok(address))
                    || query.finds_agent(&self.state.local(), self.sight, agent)
            });
            found.hosts.extend(more.hosts);
            found.missing_nodes.extend(more.missing_nodes);
        }
        found.hosts.truncate(limit);
        found
    }

    /// Describes at most [`HOSTS_MAX`] agents.
    pub async fn describe(&self, agents: &[Arc<Agent>]) -> Found {
        let request = GetOwnReportRequest {
            host_sequences: agents.iter().map(|agent| agent.sequence).collect(),
            ..GetOwnReportRequest::default()
        };
        let mut reports = self.reports.of_members(&request).await;
        let missing_nodes = self
            .state
            .local()
            .members()
            .map(|member| member.node_id)
            .filter(|id| {
                !reports
                    .iter()
                    .any(|report| report.node_id == *id && report.hosts.len() == agents.len())
            })
            .collect();
        let now = self.state.own_clock();
        let describe = |(at, agent): (usize, &Arc<Agent>)| {
            let latest = reports
                .iter_mut()
                .filter_map(|report| report.hosts.get_mut(at).map(std::mem::take))
                .min_by_key(|host| {
                    host.contact
                        .map_or((true, u64::MAX), |c| (!c.is_connected, c.age_seconds))
                });
            (
                Arc::clone(agent),
                self.host(agent, latest.unwrap_or_default(), now),
            )
        };
        Found {
            hosts: agents.iter().enumerate().map(describe).collect(),
            missing_nodes,
        }
    }

    fn host(&self, agent: &Agent, latest: Host, now: i64) -> Host {
        let directory = self.state.local();
        let id = |path: &str| format!("spiffe://{}{path}", directory.cluster().trust_domain);
        let locked_out_at = self.locked_out_at(&directory, agent);
        let status = match is_online(&latest) {
            _ if agent.locked => "locked",
            _ if agent.is_banned() => "banned",
            _ if agent.is_removed_node() => "removed",
            _ if (1..now).contains(&locked_out_at) => "locked out",
            true => "online",
            false => "offline",
        };
        Host {
            id: id(&agent.path),
            host_name: host_name(&directory, self.sight, &agent.path),
            name: alias_of(&directory, self.sight, &agent.path)
                .map(id)
                .unwrap_or_default(),
            department: self.department(&directory, agent).to_owned(),
            status: status.to_owned(),
            version: agent.agent_version.clone(),
            expires_at: expires_at(agent),
            locked_out_at,
            address: match latest.address.is_empty() {
                true => agent.address.clone(),
                false => latest.address,
            },
            ..latest
        }
    }

    /// Empty for a shared host of a department that the caller may not know.
    fn department<'a>(&self, directory: &'a Directory, agent: &'a Agent) -> &'a str {
        Some(directory.owner_of(agent))
            .filter(|owner| self.sight.has_department(owner))
            .unwrap_or_default()
    }

    fn locked_out_at(&self, directory: &Directory, agent: &Agent) -> i64 {
        let is_spire = !agent.agent_version.starts_with("chancery-") && agent.member.is_none();
        match agent.may_return(self.return_within, 0)
            && !is_spire
            && !directory.cluster().are_returns_paused()
        {
            _ if agent.can_reattest || agent.is_banned() => 0,
            true => {
                expires_at(agent).saturating_add(agent.return_window(self.return_within).into())
            }
            false => expires_at(agent),
        }
    }
}

fn is_online(host: &Host) -> bool {
    host.contact
        .is_some_and(|contact| contact.age_seconds <= SILENT_AFTER)
}

/// The Unix second at which the last of an agent's SVIDs expires.
pub fn expires_at(agent: &Agent) -> i64 {
    agent
        .pending
        .iter()
        .map(|svid| svid.expires_at)
        .fold(agent.expires_at, i64::max)
}

/// Whether an agent has reported a version of `chancery-agent` before `own`.
fn is_older(reported: &str, own: &str) -> bool {
    let numbers = |version: &str| {
        Vec::from_iter(
            version
                .split(['.', '-', '+'])
                .take(3)
                .map(|part| part.parse::<u32>().ok()),
        )
    };
    reported
        .strip_prefix("chancery-")
        .is_some_and(|version| numbers(version) < numbers(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_older_compares_numbers_and_leaves_out_other_agents() {
        assert!(is_older("chancery-0.9.12", "0.10.0"));
        for version in ["chancery-0.10.0", "chancery-1.0.0-rc1", "0.1.0", ""] {
            assert!(!is_older(version, "0.10.0"), "{version}");
        }
    }
}
