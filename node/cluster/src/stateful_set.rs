//! Membership of servers that are the pods of one StatefulSet.
//!
//! Kubernetes runs at most one pod with each name, and gives the name's DNS record to that pod. So a
//! node that knows the shared secret and answers at such a name may join without a token, and a
//! member that had the name before is gone.

use std::collections::BTreeSet;

use chancery_base::environment::random;
use chancery_raft_store::command::{Actor, ChangeMembers, Command, CreateNodeToken};
use chancery_raft_store::model::{Member, MemberRole, NodeToken};
use chancery_transport::{PeerTls, PinPolicy};
use tonic::Status;

use crate::state_handle::StateHandle;
use crate::status::{Members, SEEN_WITHIN};

/// Lifetime of the token for a replacement, in seconds. It is used at once.
const TOKEN_TTL: i64 = 60;

/// The peer addresses of the pods: `NAME-ORDINAL.DOMAIN:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodAddresses {
    prefix: String,
    suffix: String,
}

impl PodAddresses {
    /// `None` if `own` is not the address of a pod of the StatefulSet `name`.
    pub fn new(name: &str, own: &str) -> Option<Self> {
        let addresses = Self {
            prefix: format!("{name}-"),
            suffix: own[own.find('.')?..].to_owned(),
        };
        addresses.ordinal(own).map(|_| addresses)
    }

    /// The number of the pod with this address.
    pub fn ordinal(&self, address: &str) -> Option<u32> {
        let digits = address
            .strip_prefix(&self.prefix)?
            .strip_suffix(&self.suffix)?;
        digits
            .parse()
            .ok()
            .filter(|ordinal: &u32| ordinal.to_string() == digits)
    }
}

/// Adds, replaces and removes the members that are pods.
#[derive(Clone)]
pub struct PodMembership {
    /// Addresses of the pods.
    pub addresses: PodAddresses,
    /// The replicated state.
    pub state: StateHandle,
    /// Which members answer.
    pub members: Members,
    /// For connections to joining nodes.
    pub tls: PeerTls,
}

impl PodMembership {
    /// Checks a joining pod that has proved the shared secret. Returns the `token_sha256` to admit it
    /// with: empty, or that of a new token which replaces the member with its address.
    pub(crate) async fn prepare_join(&self, address: &str, key: &[u8]) -> Result<Vec<u8>, Status> {
        self.state.ensure_latest().await?;
        let (holders, founding) = {
            let directory = self.state.local();
            let holders: Vec<_> = directory
                .members()
                .filter(|m| m.peer_address == address)
                .cloned()
                .collect();
            (holders, directory.cluster().founding_peers.clone())
        };
        let is_founder = founding.iter().any(|peer| peer == address);
        if holders.iter().any(|member| member.spki_sha256 == key)
            || is_founder && holders.is_empty()
        {
            return Ok(Vec::new());
        }
        if !is_founder && self.state.consensus().voters_and_learners().0.len() < founding.len() {
            return Err(Status::unavailable(
                "the listed peers have not formed the cluster yet",
            ));
        }
        let connected = self.tls.connect(address, PinPolicy::AnyForBootstrap).await;
        if !connected.is_ok_and(|(_, connection)| connection.remote_spki_sha256().as_slice() == key)
        {
            return Err(Status::unavailable(format!(
                "the joining node does not answer at {address} yet"
            )));
        }
        match holders.as_slice() {
            [] => Ok(Vec::new()),
            [old] if old.should_vote(&founding) => self.token_to_replace(old).await,
            // A learner, or a replacement that lost its volume too before it became a voter.
            holders => {
                if let Some(old) = holders.iter().find(|m| m.wanted() == MemberRole::Learner) {
                    self.remove(old.node_id).await?;
                }
                Err(Status::unavailable(
                    "the member that had this address is being removed",
                ))
            }
        }
    }

    /// Removes one member whose pod a StatefulSet with so many replicas no longer has.
    ///
    /// # Errors
    /// The change was not written.
    pub async fn scale_down(&self, replicas: u32) -> Result<(), Status> {
        let members: Vec<Member> = self
            .state
            .local()
            .members()
            .map(|m| (**m).clone())
            .collect();
        let voters = self
            .state
            .consensus()
            .voters_and_learners()
            .0
            .into_iter()
            .collect();
        let reachable = self.members.seen_within(SEEN_WITHIN).into_iter().collect();
        match surplus(&self.addresses, replicas, &members, &voters, &reachable) {
            Some(node) => self.remove(node).await,
            None => Ok(()),
        }
    }

    async fn token_to_replace(&self, old: &Member) -> Result<Vec<u8>, Status> {
        // Random instead of the digest of a secret, so that no other node can present it.
        let sha256 = random::<32>().to_vec();
        let token = NodeToken {
            sha256: sha256.clone(),
            expires_at: 0,
            auto_promote: true,
            replaces: old.node_id,
            running_end_ms: 0,
            invited_on: 0,
            creator: None,
        };
        self.write(Command::CreateNodeToken(CreateNodeToken {
            token: Some(token),
            ttl: TOKEN_TTL,
        }))
        .await?;
        tracing::warn!(target: "chancery::audit", event = "member_replaced", node = old.node_id, peer_address = old.peer_address);
        Ok(sha256)
    }

    async fn remove(&self, node: u64) -> Result<(), Status> {
        let change = ChangeMembers {
            remove: vec![node],
            allow_even: true,
            ..ChangeMembers::default()
        };
        self.write(Command::ChangeMembers(change.clone())).await?;
        tracing::info!(
            target: "chancery::audit",
            event = "members_changed",
            caller = "stateful_set",
            promote = ?change.promote,
            demote = ?change.demote,
            remove = ?change.remove,
        );
        Ok(())
    }

    async fn write(&self, command: Command) -> Result<(), Status> {
        let actor = Actor::internal("stateful_set");
        let outcome = self.state.write(&actor, command).await?.accepted();
        outcome
            .map(drop)
            .map_err(|refusal| Status::unavailable(format!("the cluster refused: {refusal:?}")))
    }
}

/// The next member to remove: that of the highest pod beyond `replicas`, once it has stopped. None
/// while another one leaves, or if the remaining pods are no majority: scaling to 0 is a shutdown.
fn surplus(
    addresses: &PodAddresses,
    replicas: u32,
    members: &[Member],
    voters: &BTreeSet<u64>,
    reachable: &BTreeSet<u64>,
) -> Option<u64> {
    let ordinal = |member: &&Member| addresses.ordinal(&member.peer_address);
    let (beyond, remaining): (Vec<_>, Vec<_>) = members
        .iter()
        .partition(|m| ordinal(m).is_some_and(|n| n >= replicas));
    let is_live_voter = |m: &&Member| voters.contains(&m.node_id) && reachable.contains(&m.node_id);
    let has_majority = remaining.into_iter().filter(is_live_voter).count() * 2 > voters.len();
    let is_settled = members
        .iter()
        .all(|member| member.wanted() != MemberRole::Leaving);
    let node = beyond.into_iter().max_by_key(ordinal)?.node_id;
    (has_majority && is_settled && !reachable.contains(&node)).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinal_of_other_addresses_is_none() {
        let pods = PodAddresses::new("ca", "ca-0.ca.ns:8082").unwrap();
        assert_eq!(pods.ordinal("ca-12.ca.ns:8082"), Some(12));
        for other in [
            "ca-01.ca.ns:8082",
            "ca-+1.ca.ns:8082",
            "ca-1.ca.ns:1",
            "ca-1.x.ca.ns:8082",
            "x-1.ca.ns:8082",
        ] {
            assert_eq!(pods.ordinal(other), None, "{other}");
        }
        assert_eq!(PodAddresses::new("ca", "10.0.0.1:8082"), None);
    }

    #[test]
    fn surplus_is_one_stopped_member_beyond_the_replicas() {
        let pods = PodAddresses::new("ca", "ca-0.ns:1").unwrap();
        let member = |node_id| Member {
            node_id,
            peer_address: format!("ca-{}.ns:1", node_id - 1),
            ..Member::default()
        };
        let mut members: Vec<_> = (1..=5).map(member).collect();
        let next = |members: &[Member], replicas, running| {
            surplus(
                &pods,
                replicas,
                members,
                &(1..=5).collect(),
                &(1..=running).collect(),
            )
        };
        assert_eq!(next(&members, 3, 3), Some(5));
        assert_eq!(
            next(&members, 5, 3),
            None,
            "pods that are down stay members"
        );
        assert_eq!(next(&members, 3, 5), None, "still running");
        assert_eq!(next(&members, 0, 4), None, "a shutdown");
        assert_eq!(next(&members, 2, 4), None, "no majority would remain");
        members[4].set_wanted(MemberRole::Leaving);
        assert_eq!(next(&members, 3, 3), None, "one at a time");
    }
}
