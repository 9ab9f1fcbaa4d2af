//! Authenticates an agent of a swarm by its WIT-SVID and a proof token.
//!
//! An eavesdropper must gain nothing by replaying a request. That holds if the proof is bound to
//! the request, and the request asks only for credentials that need a private key. The node then
//! decides alone. For all other proofs it asks the leader whether they are new ([`SingleUse`]).

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use aws_lc_rs::digest::{Context, SHA256};
use chancery_api::chancery::swarm::v1 as api;
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::jws::{TokenError, Unverified};
use chancery_identity::swarm::{Membership, User};
use chancery_identity::wit_svid::{self, Confirmation};
use chancery_identity::wpt;
use chancery_raft_store::command::UseProof;
use chancery_raft_store::model::AuthorityKind;
use chancery_web::swarms::own_key;
use tonic::Status;

use super::single_use::{SingleUse, used_before};

/// Most proof tokens that are remembered. Beyond that, those that expire first are forgotten.
const SEEN_MAX: usize = 200_000;

/// An agent that has proved its identity.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its SPIFFE ID.
    pub id: SpiffeId,
    /// Its swarm, lineage and rights.
    pub membership: Membership,
    /// The user for whom it acts.
    pub user: Option<User>,
    /// Longest lifetime in seconds of the credentials that it gets.
    pub ttl: i64,
    /// It sent a proof token that is not bound to the request.
    pub has_unbound_proof: bool,
}

/// The request that a proof came with.
pub struct ProvedRequest<'a> {
    /// [`wpt::request_hash`].
    pub hash: String,
    /// The requested kinds of credentials.
    pub kinds: &'a [i32],
}

impl ProvedRequest<'_> {
    fn has_bearer_token(&self) -> bool {
        let with_key = [api::Kind::X509, api::Kind::Wit].map(i32::from);
        self.kinds.iter().any(|kind| !with_key.contains(kind))
    }
}

/// The proof tokens that this node has accepted, until they expire.
pub struct Proofs {
    state: StateHandle,
    pub(super) single_use: SingleUse,
    /// Expiry, and a digest of WIT-SVID and `jti`.
    seen: Mutex<BTreeSet<(i64, [u8; 16])>>,
}

impl Proofs {
    pub(super) fn new(state: StateHandle, single_use: SingleUse) -> Self {
        Self {
            state,
            single_use,
            seen: Mutex::default(),
        }
    }

    /// Checks both tokens, and also returns the agent's key. Whether the agent is revoked is not checked.
    ///
    /// # Errors
    /// UNAUTHENTICATED; UNAVAILABLE if the leader must confirm the proof and cannot.
    pub async fn check(
        &self,
        trust_domain: &TrustDomain,
        proof: &api::Proof,
        request: &ProvedRequest<'_>,
    ) -> Result<(Member, Confirmation), Status> {
        let state = &self.state;
        let invalid = |why: &dyn std::fmt::Display| {
            Status::unauthenticated(format!("invalid WIT-SVID: {why}"))
        };
        let now = state.expiry_clock();
        let wit = Unverified::parse(&proof.wit).map_err(|e| invalid(&e))?;
        let key = own_key(&state.local(), AuthorityKind::Wit, wit.kid());
        let (key, is_tainted) = key.ok_or_else(|| invalid(&TokenError::UnknownKey))?;
        let (claims, user) =
            wit_svid::validate_with_user(&wit, &key, trust_domain, now).map_err(|e| invalid(&e))?;
        // A stolen key must not get its forgeries signed again by the next authority.
        if is_tainted {
            return Err(invalid(&"its authority is tainted; mint a new identity"));
        }
        let membership = claims.swarm;
        let membership = membership.ok_or_else(|| invalid(&"it does not belong to a swarm"))?;

        let server = SpiffeId::server(trust_domain);
        let (confirmation, audience) = (claims.confirmation, server.as_str());
        let proved = wpt::validate_for_request(
            &proof.wpt,
            &proof.wit,
            &confirmation,
            audience,
            &request.hash,
            now,
        );
        let proved = proved.map_err(|error| {
            Status::unauthenticated(match error {
                TokenError::Claim("aud") => format!("invalid proof token: aud must be {audience}"),
                TokenError::Claim("chancery_request") => {
                    "invalid proof token: it is bound to another request; sign a new one for each call".into()
                }
                error => format!("invalid proof token: {error}"),
            })
        })?;
        let (digest, expires_at) = (digest(&proved.claims), proved.claims.exp);
        if !self.is_new(digest, expires_at, now) {
            return Err(used_before());
        }
        let is_bound = proved.chancery_request.is_some();
        if !is_bound || request.has_bearer_token() {
            let digest = digest.to_vec();
            self.single_use
                .check(UseProof { digest, expires_at })
                .await?;
        }
        let member = Member {
            id: claims.subject,
            user,
            membership,
            ttl: claims.expires_at.saturating_sub(claims.issued_at),
            has_unbound_proof: !is_bound,
        };
        Ok((member, confirmation))
    }

    fn is_new(&self, digest: [u8; 16], expires_at: i64, now: i64) -> bool {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if !seen.insert((expires_at, digest)) {
            return false;
        }
        while seen.len() > SEEN_MAX || seen.first().is_some_and(|(exp, _)| *exp < now) {
            seen.pop_first();
        }
        true
    }
}

fn digest(proof: &wpt::Claims) -> [u8; 16] {
    let mut digest = Context::new(&SHA256);
    digest.update(proof.wth.as_bytes());
    digest.update(proof.jti.as_bytes());
    let mut short = [0; 16];
    short.copy_from_slice(&digest.finish().as_ref()[..16]);
    short
}
