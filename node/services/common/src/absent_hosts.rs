//! Refuses to remove the last server that an offline host can verify.
//!
//! A returning host knows only the roots from its last contact. A server that has joined since may have no SVID below
//! these, and with scope `per-node` it never has. Servers do not pass such SVIDs on, because the thief of one server could
//! then pose as the others, and deceive hosts that have never trusted it.

use chancery_cluster::state_handle::StateHandle;
use chancery_department::sight::Sight;
use chancery_inspect::Reports;
use chancery_inspect::disruption::list;
use chancery_inspect::hosts::{HOSTS_MAX, Hosts};
use chancery_issuance::authority::Issuer;
use chancery_issuance::authority::plan::made_at;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{
    Agent, AuthorityKind, AuthorityScope, AuthorityStatus, ClusterTime, Member, MemberRole,
};
use tonic::Status;

/// Seconds in which a connected host receives a new root.
const LEARNS_WITHIN: i64 = 5;

/// Finds the hosts that need a server. Cheap to clone.
#[derive(Clone)]
pub struct AbsentHosts {
    /// Replicated state.
    pub state: StateHandle,
    /// Knows when each host has last called.
    pub reports: Reports,
    /// Knows the lifetime of agents' SVIDs.
    pub issuer: Issuer,
    /// `agents.return_within` in seconds.
    pub return_within: u32,
}

impl AbsentHosts {
    /// Checks that hosts can still return after these members have left.
    ///
    /// # Errors
    /// FAILED_PRECONDITION names the hosts that could not.
    pub async fn check_removal(&self, leaving: &[u64]) -> Result<(), Status> {
        self.check(leaving, "add -force").await
    }

    /// The same for a member that leaves when a new one has joined. 0 stands for none.
    ///
    /// # Errors
    /// As [`Self::check_removal`].
    pub async fn check_replacement(&self, replaced: u64) -> Result<(), Status> {
        let how = format!(
            "add the new server without -replaces, and run `chancery cluster replace -force {replaced} NEW`"
        );
        self.check(&[replaced], &how).await
    }

    async fn check(&self, leaving: &[u64], how_to_force: &str) -> Result<(), Status> {
        let running = self.state.members().answering();
        let time = self.state.cluster_time();
        let Some(since) = needs_contact_since(&self.state.local(), &running, leaving, time) else {
            return Ok(());
        };
        let Some(names) = list(self.absent_since(since, time).await.into_iter()) else {
            return Ok(());
        };
        Err(Status::failed_precondition(format!(
            "nothing has changed. These hosts are offline, and know no root of the running servers that would remain, so they could not \
             return: {names}. Let each connect once, or remove it with `chancery host remove`. Or {how_to_force}; each then needs the \
             output of `chancery bundle show` in its trust_bundle_path. If the server may be stolen, run `chancery lock -server`"
        )))
    }

    /// The names of the hosts that may return, and have had no contact since this Unix second.
    async fn absent_since(&self, since: i64, time: ClusterTime) -> Vec<String> {
        let sight = Sight::default();
        let hosts = Hosts {
            state: &self.state,
            reports: &self.reports,
            sight: &sight,
            return_within: self.return_within,
        };
        // Members forget contacts when they restart, but a renewal is on record.
        let may_be_absent = |agent: &Agent| {
            agent.expires_at - self.issuer.agent_ttl() < since
                && agent.may_return(self.return_within, time.settled().unix_seconds())
                && (agent.is_server() || agent.agent_version.starts_with("chancery-"))
        };
        let (mut names, mut after) = (Vec::new(), 0);
        loop {
            let mut page = Vec::new();
            page.extend(
                self.state
                    .local()
                    .agents_after(after)
                    .take(HOSTS_MAX)
                    .cloned(),
            );
            let Some(last) = page.last() else {
                return names;
            };
            after = last.sequence;
            page.retain(|agent| may_be_absent(agent));
            if page.is_empty() {
                continue;
            }
            let found = hosts.describe(&page).await;
            for (_, host) in found.hosts {
                let has_called = host.contact.is_some_and(|contact| {
                    let at = time
                        .unix_seconds()
                        .saturating_sub_unsigned(contact.age_seconds);
                    contact.is_connected || since + LEARNS_WITHIN <= at
                });
                if !has_called {
                    names.push(host.host_name);
                }
            }
        }
    }
}

/// The Unix second since which a host must have had contact to verify one of the `running` members that remain. `None` if the
/// removal makes no difference to hosts, or must not wait for them.
fn needs_contact_since(
    directory: &Directory,
    running: &[u64],
    leaving: &[u64],
    time: ClusterTime,
) -> Option<i64> {
    // A server that is lost helps no host, so its removal is never refused.
    let members: Vec<_> = directory
        .members()
        .filter(|m| running.contains(&m.node_id) && m.wanted() != MemberRole::Leaving)
        .collect();
    let oldest = members.iter().map(|member| member.node_id).min()?;
    let active = || {
        let all = directory.authorities_of(AuthorityKind::X509);
        all.filter(|a| a.status() == AuthorityStatus::Active)
    };
    // The root of an upstream CA does not depend on the servers.
    if !leaving.contains(&oldest)
        || directory.rotations().is_theft_unresolved()
        || active().any(|a| a.has_upstream_root())
    {
        return None;
    }
    let remaining = members.iter().filter(|m| !leaving.contains(&m.node_id));
    let shared = active().filter(|a| a.node_id == 0).map(|a| made_at(a));
    let moments = remaining.filter_map(|member| known_since(directory, member, time));
    Some(moments.chain(shared).fold(time.unix_seconds(), i64::min))
}

/// The Unix second since which hosts know a root below which this member has an SVID; `None` if it has none yet.
fn known_since(directory: &Directory, member: &Member, time: ClusterTime) -> Option<i64> {
    let roots = directory
        .authorities_of(AuthorityKind::X509)
        .filter(|a| a.node_id == member.node_id || a.id == member.server_svid_issuer)
        .map(|a| made_at(a));
    // With shared authorities, it has retained an SVID below each root since it joined.
    let joined = match member.arrived_ms {
        _ if directory.cluster().authority_scope() == AuthorityScope::PerNode => None,
        Some(ms) => Some(time.unix_seconds() - (time.running().0 - ms) / 1_000),
        None => Some(i64::MIN),
    };
    roots.chain(joined).min()
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::{Authority, Cluster};
    use chancery_raft_store::view::{Table, meta};
    use prost::Message as _;

    use super::*;

    const NOW: i64 = 1_000;

    fn root(node_id: u64, made: i64) -> Authority {
        let mut root = Authority {
            id: made.to_string(),
            kind: AuthorityKind::X509.into(),
            status: AuthorityStatus::Active.into(),
            sequence: made.unsigned_abs(),
            node_id,
            ..Authority::default()
        };
        root.issued_at = made - made_at(&root);
        root
    }

    /// Node 1 is the founder. Nodes 2 and 3 have joined at 200 and 300.
    fn directory(scope: AuthorityScope, roots: &[Authority]) -> Directory {
        let mut directory = Directory::default();
        let mut put = |key: Vec<u8>, row: Vec<u8>| directory.absorb_row(&key, Some(&row)).unwrap();
        let cluster = Cluster {
            authority_scope: scope.into(),
            ..Cluster::default()
        };
        put(Table::Meta.key(meta::CLUSTER), cluster.encode_to_vec());
        for (node_id, joined) in [(1_u64, None), (2, Some(200)), (3, Some(300))] {
            let member = Member {
                node_id,
                arrived_ms: joined.map(|at: i64| (at - NOW) * 1_000),
                ..Member::default()
            };
            let key = Table::Members.key(&node_id.to_be_bytes());
            put(key, member.encode_to_vec());
        }
        for root in roots {
            let key = [&[1], root.id.as_bytes()].concat();
            put(Table::Authorities.key(&key), root.encode_to_vec());
        }
        directory
    }

    fn since(directory: &Directory, running: &[u64], leaving: &[u64]) -> Option<i64> {
        needs_contact_since(
            directory,
            running,
            leaving,
            ClusterTime::steady(NOW * 1_000),
        )
    }

    #[test]
    fn needs_contact_since_per_node_is_the_first_root_of_a_running_server_that_remains() {
        let roots = [root(1, 100), root(2, 210), root(3, 310)];
        let directory = directory(AuthorityScope::PerNode, &roots);
        let all = [1, 2, 3];
        assert_eq!(since(&directory, &all, &[1]), Some(210));
        assert_eq!(since(&directory, &all, &[1, 2]), Some(310));
        assert_eq!(since(&directory, &[1, 3], &[1]), Some(310));
        assert_eq!(since(&directory, &[1], &[1]), Some(NOW));
        assert_eq!(since(&directory, &all, &[2, 3]), None, "the oldest stays");
        assert_eq!(since(&directory, &[2, 3], &[1]), None, "it is lost");
    }

    #[test]
    fn needs_contact_since_shared_is_the_earlier_of_the_root_and_the_joining() {
        for (made, expected) in [(100, 100), (900, 200)] {
            let directory = directory(AuthorityScope::Copied, &[root(0, made)]);
            assert_eq!(since(&directory, &[1, 2, 3], &[1]), Some(expected));
        }
    }

    #[test]
    fn needs_contact_since_below_an_upstream_ca_is_none() {
        let below = Authority {
            upstream_root: "r".into(),
            ..root(1, 100)
        };
        let directory = directory(AuthorityScope::PerNode, &[below]);
        assert_eq!(since(&directory, &[1, 2, 3], &[1]), None);
    }
}
