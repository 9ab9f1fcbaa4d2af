//! `chancery.swarm.v1.Revocations`: pushes revocations and their withdrawals as soon as this node has
//! applied them.

use std::time::Duration;

use chancery_admission::call::permit;
use chancery_admission::gate::CallAuthorization;
use chancery_api::chancery::swarm::v1 as api;
use chancery_api::chancery::swarm::v1::revocations_server::Revocations;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::TrustDomain;
use chancery_raft_store::quota::LEASE;
use chancery_swarm::Swarms;
use chancery_transport::Leaving;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::revocation_message;

/// Most revocations in one message.
const MESSAGE_MAX: usize = 1_000;

/// Interval of empty messages, by which a client notices a node that hangs.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// Time for this node to confirm that its state is current.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct RevocationsService {
    pub(crate) state: StateHandle,
    pub(crate) trust_domain: TrustDomain,
    pub(crate) swarms: Swarms,
}

#[grpc_service]
impl Revocations for RevocationsService {
    type WatchStream = BoxStream<'static, Result<api::WatchRevocationsResponse, Status>>;

    async fn watch(
        &self,
        request: Request<api::WatchRevocationsRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let agent = permit(&request)?.agent();
        let agent = agent.map(|_| CallAuthorization::of(&self.state, &self.trust_domain, &request));
        let leaving = request.extensions().get::<Leaving>().cloned();
        let barrier = self.state.barrier(BARRIER_TIMEOUT).await;
        barrier.map_err(|_| no_quorum())?;
        let stream = Stream {
            service: self.clone(),
            agent: agent.transpose()?,
            leaving: leaving.unwrap_or_default(),
            revoked: self.swarms.revoked.subscribe(),
            sent: 0,
            is_current: false,
        };
        let messages = futures::stream::try_unfold(stream, |mut stream| async {
            let message = stream.next().await?;
            Ok(message.map(|message| (message, stream)))
        });
        Ok(Response::new(Box::pin(messages)))
    }
}

/// The stream of one client.
struct Stream {
    service: RevocationsService,
    /// An agent's stream ends when it is banned.
    agent: Option<CallAuthorization>,
    leaving: Leaving,
    revoked: watch::Receiver<()>,
    /// Insertion sequence of the last revocation that was sent.
    sent: u64,
    is_current: bool,
}

impl Stream {
    /// The next message; `None` if the connection closes.
    async fn next(&mut self) -> Result<Option<api::WatchRevocationsResponse>, Status> {
        if self.is_current {
            tokio::select! {
                () = self.leaving.told() => return Ok(None),
                _ = tokio::time::timeout(HEARTBEAT, self.revoked.changed()) => {}
            }
        }
        let state = &self.service.state;
        if state.age().is_none_or(|age| age >= LEASE) {
            return Err(no_quorum());
        }
        if let Some(agent) = &self.agent {
            agent.read(|_| ()).await.map_err(|_| {
                Status::unavailable("the agent's authorization has changed; open a new stream")
            })?;
        }
        let (now, trust_domain) = (state.settled_clock(), &self.service.trust_domain);
        let directory = state.local();
        let mut later = directory.swarms().revocations_after(self.sent);
        let (mut revocations, mut withdrawals) = (Vec::new(), Vec::new());
        for revocation in later.by_ref().take(MESSAGE_MAX) {
            self.sent = revocation.sequence;
            if revocation.until < now {
                continue;
            }
            let message = revocation_message(trust_domain, revocation);
            match revocation.is_withdrawn() {
                false => revocations.push(message),
                true => withdrawals.push(api::Withdrawal {
                    id: message.id,
                    withdrawn_at: revocation.withdrawn_at,
                    until: revocation.until,
                }),
            }
        }
        self.is_current = later.next().is_none();
        Ok(Some(api::WatchRevocationsResponse {
            revocations,
            withdrawals,
            current: self.is_current,
            stale: false,
            issuer_prefix: self
                .service
                .swarms
                .issuers
                .issuer_prefix()
                .unwrap_or_default(),
        }))
    }
}

fn no_quorum() -> Status {
    Status::unavailable("this node has no quorum and may miss revocations; try another node")
}
