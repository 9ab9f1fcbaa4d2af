//! Answers nodes that want to form or join a cluster.

use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::bootstrap_server::Bootstrap;
use chancery_grpc_service::grpc_service;
use chancery_raft_store::command::{AdmitMember, Command, NoteRemovedServer, Refusal};
use chancery_raft_store::model::{AuthorityScope, Member, RemovedServer};
use chancery_transport::{PeerConnection, PeerTls, PinPolicy, Role, proof, verify_proof};
use tonic::{Request, Response, Status};

use super::{Plan, Standby};
use crate::peer_keys::{ADDRESS_BYTES_MAX, is_address};
use crate::stateful_set::PodMembership;
use crate::token::NodeToken;
use crate::{Barriers, Consensus, Proposer};

/// Time limit of the write that admits a node.
const ADMIT_LIMIT: Duration = Duration::from_secs(5);
/// Time limit for connecting to a joining node. It is below that node's limit for its call, so that it receives the reason.
const CALL_BACK_LIMIT: Duration = Duration::from_millis(2_500);

fn connection_of<T>(request: &Request<T>) -> Result<PeerConnection, Status> {
    request
        .extensions()
        .get::<PeerConnection>()
        .copied()
        .ok_or_else(|| Status::unauthenticated("not a peer connection"))
}

/// Checks the caller's proof and returns this node's proof.
fn prove(plan: &Plan, connection: &PeerConnection, presented: &[u8]) -> Result<Vec<u8>, Status> {
    if plan.secret.is_empty() || !verify_proof(&plan.secret, Role::Client, connection, presented) {
        return Err(Status::unauthenticated(
            "the proof of the shared secret is wrong",
        ));
    }
    Ok(proof(&plan.secret, Role::Server, connection).to_vec())
}

impl Plan {
    /// By this the state remembers a stolen secret. Empty without a secret.
    pub fn secret_sha256(&self) -> Vec<u8> {
        match self.secret.is_empty() {
            true => Vec::new(),
            false => NodeToken::sha256(&[b"chancery cluster secret\0", &self.secret[..]].concat()),
        }
    }
}

/// Answers while this node has no identity, or stands by for a recovery.
pub(super) struct NonMember {
    pub(super) plan: Plan,
    pub(super) standby: Option<Standby>,
}

#[grpc_service]
impl Bootstrap for NonMember {
    async fn hello(
        &self,
        request: Request<wire::HelloRequest>,
    ) -> Result<Response<wire::HelloResponse>, Status> {
        let connection = connection_of(&request)?;
        let proof = prove(&self.plan, &connection, &request.get_ref().proof)?;
        let mut answer = wire::HelloResponse {
            proof,
            state: wire::hello_response::State::Pristine.into(),
            trust_domain: self.plan.trust_domain.clone(),
            ..wire::HelloResponse::default()
        };
        if let Some(standby) = &self.standby {
            answer.set_state(wire::hello_response::State::StandingBy);
            answer.cluster_id.clone_from(&standby.cluster_id);
            answer.recovery_node.clone_from(&standby.node);
        }
        Ok(Response::new(answer))
    }

    async fn join(
        &self,
        _: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinResponse>, Status> {
        Err(Status::unavailable(
            "this node is not a member of a cluster yet",
        ))
    }

    async fn probe(
        &self,
        _: Request<wire::ProbeRequest>,
    ) -> Result<Response<wire::ProbeResponse>, Status> {
        Ok(Response::new(wire::ProbeResponse::default()))
    }

    async fn leave(
        &self,
        _: Request<wire::LeaveRequest>,
    ) -> Result<Response<wire::LeaveResponse>, Status> {
        Err(Status::unavailable(
            "this node is not a member of a cluster yet",
        ))
    }
}

/// A cluster runs if a quorum has confirmed this node's state within this time.
const RUNS_WITHIN: Duration = Duration::from_secs(3);

/// How long the report of a removed member waits for the latest state, and then for its write.
const LEAVE_LIMIT: Duration = Duration::from_secs(1);
/// Node tokens that are checked at the same time.
const TOKENS_AT_ONCE: usize = 8;

/// Answers when this node is a member.
pub struct Admission {
    plan: Plan,
    tls: PeerTls,
    consensus: Consensus,
    proposer: Proposer,
    barriers: Barriers,
    looked_at: tokio::sync::Semaphore,
    pods: Option<PodMembership>,
}

impl Admission {
    /// Admits nodes in the static list, nodes with a token and `pods` into the cluster of `consensus`.
    pub fn new(
        plan: Plan,
        tls: PeerTls,
        consensus: Consensus,
        proposer: Proposer,
        barriers: Barriers,
        pods: Option<PodMembership>,
    ) -> Self {
        Self {
            plan,
            tls,
            consensus,
            proposer,
            barriers,
            looked_at: tokio::sync::Semaphore::new(TOKENS_AT_ONCE),
            pods,
        }
    }

    /// Checks that `address` leads to the caller. A member that its peers cannot call never receives the log.
    async fn call_back(&self, caller: &PeerConnection, address: &str) -> Result<(), Status> {
        let connect = self.tls.connect(address, PinPolicy::AnyForBootstrap);
        let why = match tokio::time::timeout(CALL_BACK_LIMIT, connect).await {
            Ok(Ok((_, found))) if found.remote_spki_sha256() == caller.remote_spki_sha256() => {
                return Ok(());
            }
            Ok(Ok(_)) => "another server answers there".to_owned(),
            Ok(Err(error)) => chancery_base::errors::chain(&error),
            Err(_) => "no answer".to_owned(),
        };
        Err(Status::unavailable(format!(
            "the cluster cannot call the joining node at {address} ({why}); correct its peer.advertise, DNS or the firewall"
        )))
    }

    /// Refuses joins by a secret that a stolen server knew.
    async fn check_secret(&self) -> Result<(), Status> {
        let is_founded = self.consensus.registry().read().cluster().is_founded();
        if is_founded {
            let passed = self.barriers.pass(ADMIT_LIMIT).await;
            passed.map_err(|e| Status::unavailable(e.to_string()))?;
        }
        let state = self.consensus.registry().read();
        match state
            .rotations()
            .stolen_secrets
            .contains(&self.plan.secret_sha256())
        {
            true => Err(Status::permission_denied(
                "a stolen server knew the cluster secret, so no server joins by it; replace the file of cluster.secret_file \
                 on all servers and restart them, or use `chancery invite server`",
            )),
            false => Ok(()),
        }
    }

    /// Checks a token before it is written to the log: anybody who reaches the port can send one,
    /// and each write costs every node. Few are checked at a time, so that they do not delay other
    /// callers of barriers.
    async fn check_token(&self, connection: &PeerConnection, token: &[u8]) -> Result<(), Status> {
        // The cluster's time stands still during a tie, so an expired token would be accepted.
        if self.consensus.are_clocks_tied() {
            return Err(Status::unavailable(
                "the expiry of node tokens cannot be checked, because the voters' clocks disagree; correct them",
            ));
        }
        let looked_at = self.looked_at.try_acquire();
        let _looked_at = looked_at.map_err(|_| {
            Status::unavailable("too many nodes are joining with tokens now; try again")
        })?;
        let sha256 = NodeToken::sha256(token);
        let known = || {
            let state = self.consensus.registry().read();
            let mut members = state.members();
            // The second try of a node that did not receive the first answer.
            state.has_node_token(&sha256)
                || members.any(|m| m.spki_sha256 == connection.remote_spki_sha256())
        };
        if known() {
            return Ok(());
        }
        let passed = self.barriers.pass(ADMIT_LIMIT).await;
        passed.map_err(|e| Status::unavailable(e.to_string()))?;
        if known() {
            Ok(())
        } else {
            Err(unknown_token())
        }
    }
}

/// Checks the text that every member will store and show of the joining node.
fn check_words(asked: &wire::JoinRequest) -> Result<(), Status> {
    let words = [
        ("peer address", &asked.peer_address),
        ("API address", &asked.api_address),
        ("version", &asked.version),
    ];
    for (name, word) in words {
        if !is_address(word) {
            return Err(Status::invalid_argument(format!(
                "the {name} of a joining node is at most {ADDRESS_BYTES_MAX} printable characters without a space"
            )));
        }
    }
    Ok(())
}

fn unknown_token() -> Status {
    Status::permission_denied(
        "the node token is unknown or was used already; run `chancery invite server` on a member, and `chancery join` on the new server",
    )
}

impl Admission {
    fn past_cluster_ids(&self) -> Vec<String> {
        let registry = self.consensus.registry().read();
        let past = registry.cluster().past_epochs.iter();
        past.map(|epoch| epoch.cluster_id.clone()).collect()
    }
}

#[grpc_service]
impl Bootstrap for Admission {
    async fn hello(
        &self,
        request: Request<wire::HelloRequest>,
    ) -> Result<Response<wire::HelloResponse>, Status> {
        let connection = connection_of(&request)?;
        let proof = prove(&self.plan, &connection, &request.get_ref().proof)?;
        Ok(Response::new(wire::HelloResponse {
            proof,
            state: wire::hello_response::State::Member.into(),
            cluster_id: self.consensus.cluster_id().to_owned(),
            trust_domain: self.plan.trust_domain.clone(),
            past_cluster_ids: self.past_cluster_ids(),
            recovery_node: String::new(),
        }))
    }

    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinResponse>, Status> {
        let connection = connection_of(&request)?;
        let asked = request.get_ref();
        // A valid token replaces the proof of the shared secret.
        let by_token = !asked.token.is_empty();
        let proof = if by_token {
            Vec::new()
        } else {
            prove(&self.plan, &connection, &asked.proof)?
        };
        let asked = request.into_inner();
        if by_token {
            self.check_token(&connection, &asked.token).await?;
        } else {
            self.check_secret().await?;
        }
        check_words(&asked)?;
        if asked.trust_domain != self.plan.trust_domain {
            return Err(Status::failed_precondition(format!(
                "this cluster serves trust domain {}, the joining node is configured for {}",
                self.plan.trust_domain, asked.trust_domain
            )));
        }
        let level = self.consensus.registry().read().cluster().feature_level;
        if asked.feature_level < level {
            return Err(Status::failed_precondition(format!(
                "this cluster is at feature level {level}, but version {} of the joining node supports only up to {}: \
                 upgrade it first",
                asked.version, asked.feature_level
            )));
        }
        let scope = self.consensus.registry().read().cluster().authority_scope();
        if scope == AuthorityScope::Shared && asked.lacks_token {
            let room = self
                .consensus
                .registry()
                .read()
                .check_room_for_ca("a node without the HSM");
            room.map_err(Status::failed_precondition)?;
        }
        if scope == AuthorityScope::Copied && asked.cannot_copy_keys {
            return Err(Status::failed_precondition(
                "the servers of this cluster copy their CA keys to each other, and the joining node's key backend cannot \
                 store them: add [keys.disk] to its configuration, or first run `chancery localauthority migrate per-node`",
            ));
        }
        let address = &asked.peer_address;
        if by_token && asked.is_listening {
            self.call_back(&connection, address).await?;
        }
        let token_sha256 = match &self.pods {
            _ if by_token => NodeToken::sha256(&asked.token),
            Some(pods) if pods.addresses.ordinal(address).is_some() => {
                pods.prepare_join(address, connection.remote_spki_sha256().as_slice())
                    .await?
            }
            _ if self.plan.peers.contains(address) => Vec::new(),
            _ => {
                return Err(Status::permission_denied(format!(
                    "{address} is not in this cluster's list of peers; correct cluster.peers on every node, or invite it with `chancery invite server`"
                )));
            }
        };
        let admit = Command::AdmitMember(AdmitMember {
            peer_address: asked.peer_address.clone(),
            api_address: asked.api_address,
            spki_sha256: connection.remote_spki_sha256().to_vec(),
            version: asked.version,
            token_sha256,
            stay_learner: level > 0 && asked.stay_learner,
        });
        let outcome = self.proposer.propose(admit, ADMIT_LIMIT).await;
        let outcome = outcome.map_err(|e| Status::unavailable(e.to_string()))?;
        let outcome = outcome.accepted().map_err(|refusal| match refusal {
            Refusal::AlreadyExists => {
                let directory = self.consensus.registry().read();
                address_taken(&asked.peer_address, directory.members().map(|member| &**member))
            }
            Refusal::TokenUnknown => unknown_token(),
            Refusal::TokenExpired => Status::permission_denied(
                "the node token has expired; run `chancery invite server` on a member, and `chancery join` on the new server",
            ),
            // The first command of the log is not applied yet.
            Refusal::Conflict => Status::unavailable("the cluster is not founded yet"),
            other => Status::failed_precondition(format!("the cluster refused: {other:?}")),
        })?;
        let has_safe_defaults = {
            let directory = self.consensus.registry().read();
            // A member that has just joined may not have the first command yet.
            if !directory.cluster().is_founded() {
                return Err(Status::unavailable("this member is still catching up"));
            }
            directory.cluster().has_safe_defaults
        };
        Ok(Response::new(wire::JoinResponse {
            proof,
            has_safe_defaults,
            cluster_id: self.consensus.cluster_id().to_owned(),
            node_id: outcome.node_id,
            members: self.consensus.pins(),
        }))
    }

    async fn probe(
        &self,
        request: Request<wire::ProbeRequest>,
    ) -> Result<Response<wire::ProbeResponse>, Status> {
        let (asked, own) = (&request.get_ref().cluster_id, self.consensus.cluster_id());
        let is_meant = asked == own || self.past_cluster_ids().contains(asked);
        // The other members may have stopped a moment ago, so a recent quorum is not enough.
        let runs = is_meant
            && self.barriers.age().is_some_and(|age| age <= RUNS_WITHIN)
            && self.barriers.pass(RUNS_WITHIN).await.is_ok();
        Ok(Response::new(wire::ProbeResponse {
            running_cluster_id: if runs { own.to_owned() } else { String::new() },
        }))
    }

    async fn leave(
        &self,
        request: Request<wire::LeaveRequest>,
    ) -> Result<Response<wire::LeaveResponse>, Status> {
        let connection = connection_of(&request)?;
        let key = connection.remote_spki_sha256();
        // The member that told the caller may be ahead of this one.
        let _ = self.barriers.pass(LEAVE_LIMIT).await;
        let removed = self.consensus.registry().read().removed_member(key);
        let node = removed.ok_or_else(|| {
            Status::permission_denied("the calling key is not that of a removed member")
        })?;
        self.consensus.note_stopped(node);
        let note = NoteRemovedServer {
            node_id: node,
            has_stopped: true,
            is_disk_safe: request.get_ref().has_deleted_keys,
        };
        // Only the first report counts: whoever gets the disk later has this key too.
        let is_first = |server: &RemovedServer| server.node_id == node && !server.has_stopped;
        if self
            .consensus
            .registry()
            .read()
            .rotations()
            .removed
            .iter()
            .any(is_first)
        {
            let noted = self
                .proposer
                .propose(Command::NoteRemovedServer(note), LEAVE_LIMIT)
                .await;
            noted.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        Ok(Response::new(wire::LeaveResponse {}))
    }
}

/// The error for a node that wants to join at the address of a member.
fn address_taken<'a>(address: &str, mut members: impl Iterator<Item = &'a Member>) -> Status {
    // A replacement may have the address of the member that it replaces, and no invitation replaces both.
    let replacement = members.find(|member| member.peer_address == address && member.replaces != 0);
    Status::already_exists(match replacement {
        Some(member) => format!(
            "node {id}, which has not yet replaced node {old}, has the address {address} and another key; if it is lost, \
             run `chancery cluster remove {id}`, and invite this server with `chancery invite server -replaces {old}`",
            id = member.node_id,
            old = member.replaces
        ),
        None => format!(
            "a member with another key has the address {address}; remove that member first (chancery cluster remove), \
             or invite this server with `chancery invite server -replaces ID`"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formation::VERSION;

    #[test]
    fn address_taken_by_an_unfinished_replacement_says_to_remove_it() {
        let member = |node_id, replaces| Member {
            node_id,
            replaces,
            peer_address: "node-3:8082".into(),
            ..Member::default()
        };
        let members = [member(3, 0), member(4, 3)];
        let both = address_taken("node-3:8082", members.iter());
        for advice in ["`chancery cluster remove 4`", "-replaces 3`"] {
            assert!(both.message().contains(advice), "{both}");
        }
        let one = address_taken("node-3:8082", members.iter().take(1));
        assert!(one.message().ends_with("-replaces ID`"), "{one}");
    }

    #[test]
    fn check_words_unprintable_address_is_refused() {
        let good = wire::JoinRequest {
            peer_address: "node-4.example.org:8082".into(),
            api_address: "[2001:db8::4]:8081".into(),
            version: VERSION.into(),
            ..wire::JoinRequest::default()
        };
        check_words(&good).unwrap();
        for bad in ["a b:1", "\u{1b}[2J:1", "\u{e4}:1", &"a".repeat(260)] {
            let asked = wire::JoinRequest {
                api_address: bad.into(),
                ..good.clone()
            };
            let refused = check_words(&asked).unwrap_err();
            assert!(refused.message().starts_with("the API address"), "{bad:?}");
        }
    }
}
