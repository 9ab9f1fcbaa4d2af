//! Authenticates an agent of a swarm by its WIT-SVID and a proof token.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use aws_lc_rs::digest::{Context, SHA256};
use chancery_api::chancery::swarm::v1 as api;
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::jws::{TokenError, Unverified};
use chancery_identity::swarm::Membership;
use chancery_identity::wit_svid::{self, Confirmation};
use chancery_identity::wpt;
use chancery_raft_store::model::AuthorityKind;
use chancery_web::swarms::own_key;
use tonic::Status;

/// Most proof tokens that are remembered. Beyond that, those that expire first are forgotten.
const SEEN_MAX: usize = 200_000;

/// An agent that has proved its identity.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) id: SpiffeId,
    pub(crate) confirmation: Confirmation,
    pub(crate) membership: Membership,
}

/// The proof tokens that this node has accepted, until they expire.
#[derive(Default)]
pub(crate) struct Proofs {
    /// Expiry, and a digest of WIT-SVID and `jti`.
    seen: Mutex<BTreeSet<(i64, [u8; 16])>>,
}

impl Proofs {
    /// Checks both tokens. Whether the agent is revoked is not checked.
    ///
    /// # Errors
    /// UNAUTHENTICATED.
    pub(crate) fn check(
        &self,
        state: &StateHandle,
        trust_domain: &TrustDomain,
        proof: &api::Proof,
    ) -> Result<Member, Status> {
        let invalid = |why: &dyn std::fmt::Display| {
            Status::unauthenticated(format!("invalid WIT-SVID: {why}"))
        };
        let now = state.consensus().clock().now_unix_ms().div_euclid(1000);
        let wit = Unverified::parse(&proof.wit).map_err(|e| invalid(&e))?;
        let key = own_key(&state.local(), AuthorityKind::Wit, wit.kid());
        let (key, is_tainted) = key.ok_or_else(|| invalid(&TokenError::UnknownKey))?;
        let claims = wit_svid::validate(&wit, &key, trust_domain, now).map_err(|e| invalid(&e))?;
        // A stolen key must not get its forgeries signed again by the next authority.
        if is_tainted {
            return Err(invalid(&"its authority is tainted; mint a new identity"));
        }
        let membership = claims.swarm;
        let membership = membership.ok_or_else(|| invalid(&"it does not belong to a swarm"))?;

        let server = SpiffeId::server(trust_domain);
        let (confirmation, audience) = (claims.confirmation, server.as_str());
        let proved = wpt::validate(&proof.wpt, &proof.wit, &confirmation, audience, now);
        let proved = proved.map_err(|error| {
            Status::unauthenticated(match error {
                TokenError::Claim("aud") => format!("invalid proof token: aud must be {audience}"),
                error => format!("invalid proof token: {error}"),
            })
        })?;
        if !self.is_new(&proved, now) {
            return Err(Status::unauthenticated(
                "invalid proof token: it was used before; sign a new one for each call",
            ));
        }
        Ok(Member {
            id: claims.subject,
            confirmation,
            membership,
        })
    }

    fn is_new(&self, proof: &wpt::Claims, now: i64) -> bool {
        let mut digest = Context::new(&SHA256);
        digest.update(proof.wth.as_bytes());
        digest.update(proof.jti.as_bytes());
        let mut key = [0; 16];
        key.copy_from_slice(&digest.finish().as_ref()[..16]);

        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if !seen.insert((proof.exp, key)) {
            return false;
        }
        while seen.len() > SEEN_MAX || seen.first().is_some_and(|(exp, _)| *exp < now) {
            seen.pop_first();
        }
        true
    }
}
