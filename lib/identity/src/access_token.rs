//! OAuth access tokens as JWTs (RFC 9068), for the agents of swarms and the users they act for.

use serde::{Deserialize, Serialize};

use crate::jws::{self, TokenError, Unverified};
use crate::key::PublicKey;
use crate::swarm::{User, ancestors};

/// `typ` of the header (§2.1).
pub const TYPE: &str = "at+jwt";

/// Most agents in nested `act` claims, so that a token fits into an HTTP header. The SPIFFE ID of
/// the last one still shows its ancestors.
pub const ACTORS_MAX: usize = 8;

/// The claims of an access token (§2.2). Times are Unix seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Claims {
    /// The agent that acts for the user, with its ancestors (RFC 8693 §4.1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub act: Option<Box<Actor>>,
    /// The one resource.
    pub aud: String,
    /// SPIFFE ID of the agent.
    pub client_id: String,
    /// Expiry.
    pub exp: i64,
    /// Time of issuance.
    pub iat: i64,
    /// URL of the issuer.
    pub iss: String,
    /// Unique.
    pub jti: String,
    /// Scopes, separated by spaces. Written even if it is empty.
    pub scope: String,
    /// The user, or without one the agent.
    pub sub: String,
    /// The user with the identity provider (RFC 9493 §4.1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sub_id: Option<SubjectId>,
}

/// An agent in the claim `act`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor {
    /// Its SPIFFE ID.
    pub sub: String,
    /// Its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub act: Option<Box<Actor>>,
}

/// A subject identifier (RFC 9493 §3.2.3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectId {
    /// Always `iss_sub`.
    pub format: String,
    /// The identity provider.
    pub iss: String,
    /// The user's name there.
    pub sub: String,
}

impl Claims {
    /// The claims of an agent that acts for itself. The caller sets `exp`, `iat` and `jti`.
    #[must_use]
    pub fn new(issuer: &str, agent: &str, resource: &str, scopes: &[String]) -> Self {
        Self {
            act: None,
            aud: resource.to_owned(),
            client_id: agent.to_owned(),
            exp: 0,
            iat: 0,
            iss: issuer.to_owned(),
            jti: String::new(),
            scope: scopes.join(" "),
            sub: agent.to_owned(),
            sub_id: None,
        }
    }

    /// Makes the user the subject. `generation` is the agent's [`crate::swarm::Lineage::generation`].
    pub fn act_for(&mut self, user: &User, generation: u32) {
        let agents = ancestors(&self.client_id).take(ACTORS_MAX.min(generation as usize));
        let agents: Vec<_> = agents.map(str::to_owned).collect();
        let nest = |act, sub| Some(Box::new(Actor { sub, act }));
        self.act = agents.into_iter().rfold(None, nest);
        self.sub.clone_from(&user.sub);
        self.sub_id = Some(SubjectId {
            format: "iss_sub".to_owned(),
            iss: user.iss.clone(),
            sub: user.sub.clone(),
        });
    }

    /// The bytes to sign, after they were read back and compared. `header` is from [`jws::header`].
    ///
    /// # Errors
    /// [`TokenError`]: a receiver would not accept these claims.
    pub fn signing_input(&self, header: &str) -> Result<String, TokenError> {
        jws::check_claims(&[
            ("act", self.act.is_none() && self.sub != self.client_id),
            ("aud", self.aud.is_empty()),
            ("exp", self.exp <= self.iat),
            ("iss", self.iss.is_empty()),
            ("jti", self.jti.is_empty()),
            ("sub", self.sub.is_empty()),
        ])?;
        jws::checked_input(header, self)
    }
}

/// Validates type, signature and expiry of an access token. `key` is the authority whose id is in the
/// token's header. The caller must check `iss` and `aud`.
///
/// # Errors
/// [`TokenError`].
pub fn validate(token: &Unverified<'_>, key: &PublicKey, now: i64) -> Result<Claims, TokenError> {
    let claims: Claims = token.verify(TYPE, key)?;
    (now < claims.exp)
        .then_some(claims)
        .ok_or(TokenError::Expired)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims(agent: &str) -> Claims {
        let mut claims = Claims::new("https://issuer", agent, "https://tool", &[]);
        (claims.iat, claims.exp, claims.jti) = (1, 2, "id".into());
        claims
    }

    #[test]
    fn act_for_deep_descendant_nests_the_nearest_agents() {
        let user = User {
            iss: "https://provider".into(),
            sub: "alice".into(),
            jti: None,
        };
        for (generation, expected) in [(1, 1), (3, 3), (16, ACTORS_MAX)] {
            let agent = format!(
                "spiffe://example.org/s/task/user{}",
                "/a".repeat(generation)
            );
            let mut claims = claims(&agent);
            claims.act_for(&user, generation as u32);
            let actors = std::iter::successors(claims.act.as_ref(), |actor| actor.act.as_ref());
            let actors: Vec<_> = actors.map(|actor| actor.sub.as_str()).collect();
            assert_eq!(actors, ancestors(&agent).take(expected).collect::<Vec<_>>());
            assert_eq!((&*claims.sub, &claims.client_id), ("alice", &agent));
            assert!(claims.signing_input("header").is_ok());
        }
    }

    #[test]
    fn signing_input_without_resource_or_actor_is_refused() {
        let mut claims = claims("spiffe://example.org/s/task/a");
        claims.aud.clear();
        assert_eq!(
            claims.signing_input("header"),
            Err(TokenError::Claim("aud"))
        );
        claims.sub = "alice".into();
        assert_eq!(
            claims.signing_input("header"),
            Err(TokenError::Claim("act"))
        );
    }
}
