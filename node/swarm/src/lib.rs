//! What a node keeps in memory for swarms. Their gRPC services are in `node/services/swarm`.
//!
//! | module | contents |
//! | --- | --- |
//! | `quotas` | this node's shares of the templates' limits |
//! | `identities` | the live identities that it has minted, for `chancery swarm tree` |
//! | `peers` | the same lists of the other members |
//! | `proofs` | checks the WIT-SVID and proof token of a calling agent |
//! | `single_use` | the leader's check that a proof token is used once in the whole cluster |
//! | `users` | keeps the keys of the users' identity providers current |
//! | `conditions` | reports entries below a prefix, and used-up limits of revocations |
//!
//! Invariants:
//!
//! - The log has templates, quotas, revocations and long-lived proof tokens, and nothing per
//!   identity. An AI agent's rights and TTL are in its WIT-SVID. It can pass on the same rights or
//!   fewer.
//! - A node mints only from a share of the quota that the log has granted to it, and only for 5 s
//!   after it *sent* its claim. It checks the lease and the revocations again after signing.
//! - A proof token is bound to a request for credentials that need a private key, or the leader
//!   accepts it once.

mod conditions;
mod identities;
mod peers;
mod proofs;
mod quotas;
mod single_use;
mod users;

use std::path::PathBuf;
use std::sync::Arc;

use chancery_api::chancery::swarm::v1::ProlongIdentityRequest;
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::id::SpiffeId;
use chancery_raft_store::ChangeKind;
use chancery_raft_store::model::Swarm;
use chancery_sign_in::UserTokens;
use chancery_web::federation::MemberLink;
use chancery_web::swarms::SwarmIssuers;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

pub use self::identities::{Identities, MintCall};
pub use self::peers::{Peers, SwarmPeerService};
pub use self::proofs::{Member, Proofs, ProvedRequest};
pub use self::quotas::Quotas;
use self::single_use::SingleUse;

/// The parts of a node that serve swarms. Cheap to clone.
#[derive(Clone)]
pub struct Swarms {
    state: StateHandle,
    /// The issuers of WIT-SVIDs, WAGs and access tokens.
    pub issuers: SwarmIssuers,
    /// This node's shares of the templates' limits.
    pub quotas: Quotas,
    /// The live identities that this node has minted.
    pub identities: Identities,
    /// Asks the other members for theirs.
    pub peers: Peers,
    /// Checks the credentials of calling agents.
    pub proofs: Arc<Proofs>,
    /// Checks the tokens of users.
    pub user_tokens: Arc<UserTokens>,
    /// Changes when there may be a new revocation or withdrawal.
    pub revoked: watch::Sender<()>,
    /// When this node began to record identities.
    pub started: Instant,
    /// Whether this cluster has a parent cluster.
    pub is_downstream: bool,
}

impl Swarms {
    /// Nothing is returned or forgotten until [`Swarms::run`] runs.
    pub fn new(
        state: StateHandle,
        members: MemberLink,
        issuers: SwarmIssuers,
        is_downstream: bool,
        user_issuer_ca_file: Option<PathBuf>,
    ) -> Self {
        let clock = Arc::clone(state.consensus().clock());
        let quotas = Quotas::new(state.clone());
        let identities = Identities::new(state.clone(), quotas.holder());
        let single_use = SingleUse::new(state.clone(), members.clone());
        Self {
            proofs: Arc::new(Proofs::new(state.clone(), single_use)),
            peers: Peers::new(state.clone(), members, identities.clone()),
            user_tokens: Arc::new(UserTokens::new(user_issuer_ca_file, clock)),
            state,
            issuers,
            quotas,
            identities,
            revoked: watch::Sender::new(()),
            started: Instant::now(),
            is_downstream,
        }
    }

    /// The background work. Never returns.
    pub async fn run(self) {
        tokio::join!(
            self.quotas.run(),
            self.identities.run(),
            self.proofs.single_use.run(),
            conditions::run(&self.state),
            users::run(&self.state, &self.user_tokens),
            self.follow_revocations()
        );
    }

    /// Has the node that counts an identity as live until `ends_at` count it until `new_end`, so that an extension
    /// needs no further room. Returns `false` if no node does, for example after a restart.
    ///
    /// # Errors
    /// UNAVAILABLE without a quorum.
    pub async fn prolong(
        &self,
        swarm: &Swarm,
        id: &SpiffeId,
        ends_at: i64,
        new_end: i64,
    ) -> Result<bool, Status> {
        let request = ProlongIdentityRequest {
            target: None,
            swarm: swarm.name.clone(),
            spiffe_id: id.to_string(),
            ends_at,
            new_end,
        };
        if self.prolong_own(swarm, &request).await? {
            return Ok(true);
        }
        let is_counted = self.peers.prolong(swarm, &request).await;
        if is_counted {
            // A revocation from before the other node's claim does not last until the new end, so the caller must see it.
            self.state.ensure_latest().await?;
        }
        Ok(is_counted)
    }

    async fn prolong_own(
        &self,
        swarm: &Swarm,
        request: &ProlongIdentityRequest,
    ) -> Result<bool, Status> {
        let (id, end) = (request.spiffe_id.as_str(), request.new_end);
        // With an earlier end, another node has counted the identity since.
        if self.identities.end_of(swarm, id) < Some(request.ends_at) {
            return Ok(false);
        }
        let prolonged = self.quotas.with_share_until(swarm, end, |quota| {
            self.identities
                .prolong(id, end, |earlier| quota.prolong(earlier, end))
        });
        prolonged.await
    }

    /// One reader of the change feed wakes all streams, which need none of its other changes.
    async fn follow_revocations(&self) {
        let mut feed = self.state.registry().subscribe_to_cluster();
        loop {
            match feed.recv().await.map(|change| change.kind) {
                Ok(ChangeKind::RevocationAdded | ChangeKind::StateReplaced)
                | Err(RecvError::Lagged(_)) => self.revoked.send_replace(()),
                Ok(_) => {}
                Err(RecvError::Closed) => return,
            }
        }
    }
}
