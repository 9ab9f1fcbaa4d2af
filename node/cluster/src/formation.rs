//! Forms a cluster from a static list of peers and a shared secret.
//!
//! Only the first peer of the list founds the cluster, alone and with id 1, after every other peer
//! has answered that it is new. The others join as learners; the log assigns their ids. A new node
//! that finds a member joins it. Until a node's key is recorded, both sides prove that they know
//! the shared secret; see [`chancery_transport::peer_tls`]. The secret is not used later.

mod admission;
mod probe;
mod standby;

use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::bootstrap_client::BootstrapClient;
use chancery_api::chancery::peer::v1::bootstrap_server::BootstrapServer;
use chancery_raft_store::command::{AdmitMember, Command, FEATURE_LEVEL, Found};
use chancery_raft_store::identity_record::Pin;
use chancery_raft_store::model::{AuthorityScope, IssuanceMode};
use chancery_transport::{
    Limits, ListenError, PeerConnection, PeerTls, PinPolicy, Role, Services, TcpPort, proof,
    serve_peers, verify_proof,
};
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};
use zeroize::Zeroizing;

pub use self::admission::Admission;
use self::admission::NonMember;
pub use self::probe::{RunningCluster, running_cluster};
pub use self::standby::{Next, Standby, stand_by};
use super::progress::{Progress, Waiting, list};
use super::token::NodeToken;

/// Largest message of formation.
pub const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Pause between two passes over the list.
const ROUND_PAUSE: Duration = Duration::from_millis(250);

/// Time limit of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A waiting node logs the reason once in this many passes.
const TELL_EVERY: u32 = 20;

/// What an administrator can do if the token is left over and every listed peer is new.
const FOUND_INSTEAD: &str =
    "; the listed peers are all new: to form a cluster with them, remove [cluster] join_token_file";
/// Version of this node, as members report it.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Settings for formation.
#[derive(Clone)]
pub struct Plan {
    /// Configured trust domain.
    pub trust_domain: String,
    /// Configured peers, including this node.
    pub peers: Vec<String>,
    /// This node's address in that list.
    pub own: String,
    /// Address for agents.
    pub api_address: String,
    /// Shared secret; empty if the list has one node.
    pub secret: Arc<Zeroizing<Vec<u8>>>,
    /// This node stays a learner until it is promoted by hand.
    pub stay_learner: bool,
    /// This node cannot use keys that nodes share.
    pub lacks_token: bool,
    /// This node has only a token or a plugin, so it cannot store copies of keys.
    pub cannot_copy_keys: bool,
}

/// Identity that this node got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Formed {
    /// Cluster id.
    pub cluster_id: String,
    /// Node id.
    pub node_id: u64,
    /// Members at this moment; empty for the founder.
    pub pins: Vec<Pin>,
    /// This node founds the cluster.
    pub founder: bool,
    /// Whether the cluster that it has joined has the safe defaults.
    pub has_safe_defaults: bool,
}

/// Formation cannot succeed.
#[derive(Debug, thiserror::Error)]
pub enum FormationError {
    /// A peer belongs to a cluster of another trust domain.
    #[error(
        "peer {peer} belongs to trust domain {theirs}, this node is configured for {ours}; \
             check trust_domain and [cluster] peers"
    )]
    OtherTrustDomain {
        /// Address of the peer.
        peer: String,
        /// Its trust domain.
        theirs: String,
        /// Configured trust domain.
        ours: String,
    },
    /// A member refuses this node permanently.
    #[error("peer {peer} does not admit this node: {why}")]
    Refused {
        /// Address of the peer.
        peer: String,
        /// Its message.
        why: String,
    },
    /// Every member that the token names has another key now.
    #[error(
        "the node token is no longer valid: cluster {cluster_id} was restored or recovered since, or its servers were \
         replaced; run `chancery invite server` on a member, and `chancery join` here"
    )]
    OutdatedToken {
        /// Cluster that the token is for.
        cluster_id: String,
    },
    /// The secrets differ, or the peer is not a node of this cluster.
    #[error(
        "peer {peer} has a different shared secret than this node; give both the same [cluster] secret_file"
    )]
    WrongSecret {
        /// Address of the peer.
        peer: String,
    },
    /// The peer port cannot be used.
    #[error(transparent)]
    Listen(#[from] ListenError),
}

/// How a node without a cluster gets into one.
pub struct Ways {
    /// Configured token of a cluster.
    pub token: Option<NodeToken>,
    /// The configured peers include this node, or are pods of its StatefulSet.
    pub by_list: bool,
    /// Why this node must not found a cluster now, if there is a reason.
    pub obstacle: Box<dyn Fn() -> BoxFuture<'static, Option<String>> + Send + Sync>,
}

/// Forms or joins a cluster. If this node is on the peer list, it answers the other peers on `port`
/// meanwhile.
///
/// A token goes first. If its cluster does not admit this node, for example because the token was
/// left over from an earlier join, a listed node joins the cluster of its peers. With a token it
/// never founds one.
///
/// # Errors
/// No retry can succeed.
pub async fn form(
    plan: &Plan,
    tls: &PeerTls,
    port: TcpPort,
    ways: Ways,
    new_cluster_id: String,
    progress: &Progress,
) -> Result<Formed, FormationError> {
    if let Some(token) = &ways.token
        && token.trust_domain != plan.trust_domain
    {
        return Err(FormationError::OtherTrustDomain {
            peer: "of the node token".into(),
            theirs: token.trust_domain.clone(),
            ours: plan.trust_domain.clone(),
        });
    }
    // A node with a token listens too, because the member calls it back before admitting it.
    let service = NonMember {
        plan: plan.clone(),
        standby: None,
    };
    let search = search(plan, tls, ways, new_cluster_id, progress);
    answering(service, tls, port, search).await
}

/// Serves `service` on `port` until `work` is done, and closes the port.
async fn answering<T>(
    service: NonMember,
    tls: &PeerTls,
    port: TcpPort,
    work: impl Future<Output = Result<T, FormationError>>,
) -> Result<T, FormationError> {
    let service = BootstrapServer::new(service);
    let service = service.max_decoding_message_size(MESSAGE_BYTES_MAX);
    let stop = CancellationToken::new();
    let serve = tokio::spawn(serve_peers(
        port,
        tls.clone(),
        Limits::of_peers(),
        Services::default().with(service),
        |_| false,
        stop.clone(),
    ));
    let result = work.await;
    stop.cancel();
    match serve.await {
        Ok(served) => served?,
        Err(panicked) => tracing::warn!(%panicked, "the peer port failed during formation"),
    }
    result
}

async fn search(
    plan: &Plan,
    tls: &PeerTls,
    ways: Ways,
    new_cluster_id: String,
    progress: &Progress,
) -> Result<Formed, FormationError> {
    let Ways {
        token,
        by_list,
        obstacle,
    } = ways;
    // Why the token is not valid.
    let mut refused = None;
    for round in 0u32.. {
        let mut waiting_for = Vec::new();
        if let Some(token) = token.as_ref().filter(|_| refused.is_none()) {
            match present_to_any(plan, tls, token).await {
                Ok(formed) => return Ok(formed),
                Err(TokenProblem::Waits(peers)) => waiting_for = peers,
                Err(TokenProblem::Final(error)) => return Err(error),
                Err(TokenProblem::Useless(error)) if by_list => {
                    tracing::warn!(
                        %error,
                        "[cluster] join_token_file is no longer valid: joining by [cluster] peers. Remove the key"
                    );
                    refused = Some(error);
                }
                Err(TokenProblem::Useless(error)) => return Err(error),
            }
        }
        if by_list {
            let token = token.as_ref().filter(|_| refused.is_none());
            match ask_peers(plan, tls, token).await? {
                Peers::Joined(formed) => return Ok(formed),
                Peers::Waits(peers) => waiting_for.extend(peers),
                Peers::AllNew if plan.peers.first() != Some(&plan.own) => {
                    waiting_for.push(Waiting {
                        peer: plan.peers.first().cloned().unwrap_or_default(),
                        why: obstacle().await.unwrap_or_else(|| {
                            "it creates the cluster when every listed peer runs".into()
                        }),
                    })
                }
                Peers::AllNew => match (token, refused.take()) {
                    (None, None) => {
                        let Some(why) = obstacle().await else {
                            return Ok(Formed {
                                cluster_id: new_cluster_id,
                                node_id: 1,
                                pins: Vec::new(),
                                founder: true,
                                has_safe_defaults: false,
                            });
                        };
                        waiting_for.push(Waiting {
                            peer: "a decision".into(),
                            why,
                        });
                    }
                    (None, Some(error)) => return Err(error),
                    // The members that the token names may only be unreachable.
                    (Some(_), _) => {
                        if let Some(last) = waiting_for.last_mut() {
                            last.why.push_str(FOUND_INSTEAD);
                        }
                    }
                },
            }
        }
        progress.note(&waiting_for);
        if round % TELL_EVERY == TELL_EVERY - 1 {
            tracing::info!(
                peers = list(&waiting_for),
                "waiting to form or join a cluster"
            );
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    }
    unreachable!("the rounds have no end")
}

/// Result of one pass over the peer list.
enum Peers {
    /// A member admitted this node.
    Joined(Formed),
    /// Every other one is new too.
    AllNew,
    Waits(Vec<Waiting>),
}

/// Joins the cluster of the listed peers, unless it is that of `token`, which decides the role of
/// this node there.
async fn ask_peers(
    plan: &Plan,
    tls: &PeerTls,
    token: Option<&NodeToken>,
) -> Result<Peers, FormationError> {
    let mut waiting_for = Vec::new();
    for peer in plan.peers.iter().filter(|p| **p != plan.own) {
        let joined = match hello(plan, tls, peer).await {
            Ok(Answer::Pristine) => continue,
            Ok(Answer::Member(cluster)) if token.is_some_and(|t| t.cluster_id == cluster) => {
                let why = "the cluster has not admitted this node with its token yet";
                Err(Problem::Passing(why.into()))
            }
            Ok(Answer::Member(cluster)) => {
                if let Some(token) = token {
                    tracing::warn!(
                        token_cluster = token.cluster_id,
                        cluster,
                        "[cluster] join_token_file is for another cluster: joining by [cluster] peers. Remove the key"
                    );
                }
                join(plan, tls, peer).await
            }
            Err(problem) => Err(problem),
        };
        match joined {
            Ok(formed) => return Ok(Peers::Joined(formed)),
            Err(Problem::Final(error)) => return Err(error),
            Err(Problem::Passing(why)) => waiting_for.push(Waiting {
                peer: peer.clone(),
                why,
            }),
        }
    }
    Ok(match waiting_for.is_empty() {
        true => Peers::AllNew,
        false => Peers::Waits(waiting_for),
    })
}

/// Why no member admitted this node with its token.
enum TokenProblem {
    Waits(Vec<Waiting>),
    /// The token was used, has expired, or is from before a restore or recovery.
    Useless(FormationError),
    Final(FormationError),
}

/// Calls the members that the token names until one admits this node.
async fn present_to_any(
    plan: &Plan,
    tls: &PeerTls,
    token: &NodeToken,
) -> Result<Formed, TokenProblem> {
    let mut waiting_for = Vec::new();
    let mut other_keys = 0;
    for member in &token.members {
        let peer = &member.peer_address;
        let why = match present(plan, tls, token, member).await {
            Ok(formed) => return Ok(formed),
            Err(Presented::Refused(error)) => return Err(TokenProblem::Useless(error)),
            Err(Presented::Problem(Problem::Final(error))) => {
                return Err(TokenProblem::Final(error));
            }
            Err(Presented::Problem(Problem::Passing(why))) => why,
            Err(Presented::OtherKey) => {
                other_keys += 1;
                "its key differs from the one in the join token".to_owned()
            }
        };
        waiting_for.push(Waiting {
            peer: peer.clone(),
            why,
        });
    }
    // Keys change only with the data of a member.
    if other_keys > 0 && other_keys == token.members.len() {
        return Err(TokenProblem::Useless(FormationError::OutdatedToken {
            cluster_id: token.cluster_id.clone(),
        }));
    }
    Err(TokenProblem::Waits(waiting_for))
}

enum Answer {
    Pristine,
    /// Of the cluster with this id.
    Member(String),
}

/// Whether another pass may solve a problem.
pub(super) enum Problem {
    Passing(String),
    Final(FormationError),
}

async fn connect(
    tls: &PeerTls,
    peer: &str,
) -> Result<(BootstrapClient<tonic::transport::Channel>, PeerConnection), Problem> {
    let connected = tls.connect(peer, PinPolicy::AnyForBootstrap).await;
    let (channel, connection) =
        connected.map_err(|e| Problem::Passing(chancery_base::errors::chain(&e)))?;
    Ok((BootstrapClient::new(channel), connection))
}

/// Sorts the error of a refused call.
fn refused(peer: &str, status: &Status) -> Problem {
    match status.code() {
        tonic::Code::Unauthenticated => Problem::Final(FormationError::WrongSecret {
            peer: peer.to_owned(),
        }),
        tonic::Code::FailedPrecondition
        | tonic::Code::AlreadyExists
        | tonic::Code::PermissionDenied => Problem::Final(FormationError::Refused {
            peer: peer.to_owned(),
            why: status.message().to_owned(),
        }),
        _ => Problem::Passing(status.message().to_owned()),
    }
}

async fn timed<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(CALL_TIMEOUT, call).await;
    Ok(answer
        .map_err(|_| Status::deadline_exceeded("no answer"))??
        .into_inner())
}

/// Requests a peer's state. Both sides prove the shared secret.
pub(super) async fn say_hello(
    plan: &Plan,
    tls: &PeerTls,
    peer: &str,
) -> Result<wire::HelloResponse, Problem> {
    let (mut client, connection) = connect(tls, peer).await?;
    let request = wire::HelloRequest {
        proof: proof(&plan.secret, Role::Client, &connection).to_vec(),
        peer_address: plan.own.clone(),
    };
    let answer = timed(client.hello(request))
        .await
        .map_err(|s| refused(peer, &s))?;
    if !verify_proof(&plan.secret, Role::Server, &connection, &answer.proof) {
        return Err(Problem::Final(FormationError::WrongSecret {
            peer: peer.to_owned(),
        }));
    }
    if answer.trust_domain != plan.trust_domain {
        return Err(Problem::Final(FormationError::OtherTrustDomain {
            peer: peer.to_owned(),
            theirs: answer.trust_domain,
            ours: plan.trust_domain.clone(),
        }));
    }
    Ok(answer)
}

async fn hello(plan: &Plan, tls: &PeerTls, peer: &str) -> Result<Answer, Problem> {
    let answer = say_hello(plan, tls, peer).await?;
    match answer.state() {
        wire::hello_response::State::Pristine => Ok(Answer::Pristine),
        wire::hello_response::State::Member => Ok(Answer::Member(answer.cluster_id)),
        wire::hello_response::State::StandingBy => Err(Problem::Passing(format!(
            "it stands by for the recovery of cluster {}",
            answer.cluster_id
        ))),
        wire::hello_response::State::Unspecified => {
            Err(Problem::Passing("it did not report its state".into()))
        }
    }
}

async fn join(plan: &Plan, tls: &PeerTls, peer: &str) -> Result<Formed, Problem> {
    let (mut client, connection) = connect(tls, peer).await?;
    let request = wire::JoinRequest {
        proof: proof(&plan.secret, Role::Client, &connection).to_vec(),
        ..join_request(plan)
    };
    let answer = timed(client.join(request))
        .await
        .map_err(|s| refused(peer, &s))?;
    if !verify_proof(&plan.secret, Role::Server, &connection, &answer.proof) {
        return Err(Problem::Final(FormationError::WrongSecret {
            peer: peer.to_owned(),
        }));
    }
    Ok(formed(answer))
}

fn join_request(plan: &Plan) -> wire::JoinRequest {
    wire::JoinRequest {
        trust_domain: plan.trust_domain.clone(),
        peer_address: plan.own.clone(),
        api_address: plan.api_address.clone(),
        version: VERSION.into(),
        stay_learner: plan.stay_learner,
        lacks_token: plan.lacks_token,
        cannot_copy_keys: plan.cannot_copy_keys,
        is_listening: true,
        feature_level: FEATURE_LEVEL,
        ..wire::JoinRequest::default()
    }
}

fn formed(answer: wire::JoinResponse) -> Formed {
    let pins = answer.members.into_iter().map(|m| Pin {
        node_id: m.node_id,
        peer_address: m.peer_address,
        spki_sha256: m.spki_sha256,
    });
    Formed {
        cluster_id: answer.cluster_id,
        node_id: answer.node_id,
        pins: pins.collect(),
        founder: false,
        has_safe_defaults: answer.has_safe_defaults,
    }
}

/// Why a member did not admit this node with its token.
enum Presented {
    /// The server there has another key: the token is not for it.
    OtherKey,
    /// The token was used, or has expired.
    Refused(FormationError),
    Problem(Problem),
}

/// Presents the token to one member, over a connection with the key that the token has for it.
async fn present(
    plan: &Plan,
    tls: &PeerTls,
    token: &NodeToken,
    member: &Pin,
) -> Result<Formed, Presented> {
    let peer = &member.peer_address;
    // Any key is accepted at first, to tell another key from a broken connection.
    let (mut client, connection) = connect(tls, peer).await.map_err(Presented::Problem)?;
    if connection.remote_spki_sha256().as_slice() != member.spki_sha256 {
        return Err(Presented::OtherKey);
    }
    let request = wire::JoinRequest {
        token: token.secret.to_vec(),
        ..join_request(plan)
    };
    let answer = timed(client.join(request)).await.map_err(|status| {
        let is_about_token = status.code() == tonic::Code::PermissionDenied;
        match refused(peer, &status) {
            Problem::Final(error) if is_about_token => Presented::Refused(error),
            problem => Presented::Problem(problem),
        }
    })?;
    if answer.cluster_id != token.cluster_id {
        return Err(Presented::Problem(Problem::Passing(format!(
            "it belongs to cluster {}, the token is for {}",
            answer.cluster_id, token.cluster_id
        ))));
    }
    Ok(formed(answer))
}

/// The first command of the log. Repeating it after a crash has no effect.
pub fn found(
    plan: &Plan,
    cluster_id: &str,
    tls: &PeerTls,
    mode: IssuanceMode,
    scope: AuthorityScope,
    has_safe_defaults: bool,
) -> Command {
    Command::Found(Found {
        cluster_id: cluster_id.to_owned(),
        trust_domain: plan.trust_domain.clone(),
        founder: Some(AdmitMember {
            peer_address: plan.own.clone(),
            api_address: plan.api_address.clone(),
            spki_sha256: tls.spki_sha256().to_vec(),
            version: VERSION.into(),
            ..AdmitMember::default()
        }),
        founding_peers: plan.peers.clone(),
        feature_level: FEATURE_LEVEL,
        issuance_mode: mode.into(),
        authority_scope: scope.into(),
        has_safe_defaults,
    })
}
