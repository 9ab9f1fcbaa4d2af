//! Verifies the WAG of a token request (RFC 7523 §3).

use chancery_cluster::state_handle::StateHandle;
use chancery_identity::id::SpiffeId;
use chancery_identity::jws::{TokenError, Unverified};
use chancery_identity::wag::{self, OwnGrant};
use chancery_raft_store::model::AuthorityKind;
use chancery_swarm::Member;
use chancery_web::swarms::{names_issuer, own_key};

use crate::Refusal;

/// A valid WAG. Whether its agent is revoked is not checked.
#[derive(Debug)]
pub struct Grant {
    /// Its agent.
    pub member: Member,
    /// Its `jti` claim.
    pub id: String,
    /// Unix seconds.
    pub expires_at: i64,
}

impl Grant {
    /// Verifies a WAG for the token endpoint of `swarm`, whose access tokens have this issuer.
    pub(crate) fn verify(
        state: &StateHandle,
        swarm: &str,
        issuer: &str,
        assertion: &str,
    ) -> Result<Self, Refusal> {
        let invalid = |why: &dyn std::fmt::Display| {
            Refusal::Grant(format!("the assertion is not a valid WAG: {why}"))
        };
        let for_other = || {
            Refusal::Grant(format!(
                "the WAG is not for this endpoint; mint it in this swarm, with the token audience {issuer}"
            ))
        };
        let token = Unverified::parse(assertion).map_err(|error| invalid(&error))?;
        if token.typ() != wag::TYPE {
            return Err(invalid(&TokenError::Type(wag::TYPE)));
        }
        let key = own_key(&state.local(), AuthorityKind::Wag, token.kid());
        let (key, is_tainted) = key.ok_or_else(|| invalid(&TokenError::UnknownKey))?;
        let now = state.expiry_clock();
        let grant = OwnGrant::validate(&token, &key, now).map_err(|error| match error {
            TokenError::Claims => for_other(),
            error => invalid(&error),
        })?;
        // A stolen key must not get its forgeries signed again by another authority.
        if is_tainted {
            return Err(invalid(
                &"its authority is tainted; renew the agent's credentials",
            ));
        }
        let OwnGrant {
            claims,
            chancery_swarm: membership,
            chancery_user: user,
        } = grant;
        if !names_issuer(&claims.aud, issuer) || membership.name != swarm {
            return Err(for_other());
        }
        let id = SpiffeId::parse(&claims.sub).ok();
        let id = id.filter(|id| id.trust_domain().as_str() == state.local().cluster().trust_domain);
        Ok(Self {
            member: Member {
                id: id.ok_or_else(|| invalid(&TokenError::Claim("sub")))?,
                membership,
                user,
                ttl: claims.exp - now,
                has_unbound_proof: false,
            },
            id: claims.jti,
            expires_at: claims.exp,
        })
    }
}
