//! Signs JWT-SVIDs, WIT-SVIDs, WAGs and access tokens.

use std::sync::{Arc, Mutex, PoisonError};

use chancery_base::environment::{self, Stopwatch};
use chancery_hsm::KeyRef;
use chancery_identity::id::SpiffeId;
use chancery_identity::jws::TokenError;
use chancery_identity::svid_values::{Claim, parse_claims};
use chancery_identity::swarm::{Membership, User};
use chancery_identity::wit_svid::{self, Confirmation};
use chancery_identity::{access_token, jws, wag};
use chancery_raft_store::model::{Authority, AuthorityKind, Entry};

use super::{IssueFailed, Issuer, Term, key_ref};
use crate::issue::{IssueError, JwtAuthority, JwtRequest, Moment, TokenAuthority, prepare_jwt};

/// A signed JWT-SVID, WIT-SVID, WAG or access token.
#[derive(Clone, Debug)]
pub struct SignedToken {
    /// Which of them it is.
    pub kind: AuthorityKind,
    /// SPIFFE ID.
    pub id: SpiffeId,
    /// The token in compact serialization.
    pub token: String,
    /// `aud` claim.
    pub audience: Vec<String>,
    /// `jti` claim.
    pub token_id: Option<String>,
    /// Authority that signed it.
    pub authority_id: String,
    /// Unix seconds.
    pub issued_at: i64,
    /// Unix seconds.
    pub expires_at: i64,
}

/// What a WAG grants.
#[derive(Clone, Copy, Debug)]
pub struct WagRequest<'a> {
    /// `iss` claim.
    pub issuer: &'a str,
    /// The authorization server.
    pub audience: &'a str,
    /// Rights of the identity.
    pub membership: &'a Membership,
    /// The user for whom it acts.
    pub user: Option<&'a User>,
    /// The authorization server is the swarm's own. Only that one receives the user's name.
    pub is_for_own_issuer: bool,
}

/// The authorities that sign on this node, each parsed once.
#[derive(Default)]
pub(super) struct TokenAuthorities {
    jwt: Cached<JwtAuthority>,
    wit: Cached<TokenAuthority>,
    wag: Cached<TokenAuthority>,
    access: Cached<TokenAuthority>,
}

/// An authority with its id.
type Cached<A> = Mutex<Option<(String, Arc<A>)>>;

impl Issuer {
    /// Whether this server issues credentials of this kind.
    pub fn issues(&self, kind: AuthorityKind) -> bool {
        self.inner.lifetimes.load().kinds.contains(&kind)
    }

    /// Signs the JWT-SVID of a workload. `id` is the SPIFFE ID of its registration entry.
    pub(crate) async fn sign_jwt_svid(
        &self,
        id: &SpiffeId,
        entry: &Entry,
        audience: Vec<String>,
        ends_by: i64,
    ) -> Result<SignedToken, IssueFailed> {
        let mut term = self.term(entry.jwt_svid_ttl, self.inner.lifetimes.load().jwt);
        term.ttl = term.ttl.min(ends_by.saturating_sub(term.now));
        let fixed = parse_claims(&entry.svid_values.claims).map_err(IssueFailed::Invalid)?;
        if !fixed.is_empty() {
            term.ttl = self.confine_entry(entry, term.ttl)?;
        }
        self.sign_jwt(id, audience, term, entry.jwt_svid_include_jti, fixed)
            .await
    }

    /// Signs the JWT-SVID that an administrator requested, without a `jti` claim.
    pub(crate) async fn mint_jwt(
        &self,
        id: &SpiffeId,
        audience: Vec<String>,
        ttl: i32,
    ) -> Result<SignedToken, IssueFailed> {
        let term = self.term(ttl, self.inner.lifetimes.load().jwt);
        self.sign_jwt(id, audience, term, false, Vec::new()).await
    }

    /// Signs a JWT-SVID. A CredentialComposer plugin may change its claims.
    pub(crate) async fn sign_jwt(
        &self,
        id: &SpiffeId,
        audience: Vec<String>,
        term: Term,
        with_jwt_id: bool,
        fixed: Vec<Claim>,
    ) -> Result<SignedToken, IssueFailed> {
        let watch = Stopwatch::start();
        let kind = AuthorityKind::Jwt;
        let authority = self.cached(kind, &self.inner.tokens.jwt, |record, key| {
            let id = record.id.clone();
            JwtAuthority::new(id, key, &record.public_key, record.expires_at)
        })?;
        let request = JwtRequest {
            id,
            audience,
            ttl_seconds: self.confine(id.path(), &[], term.ttl)?,
            issuer: self.inner.lifetimes.load().jwt_issuer.clone(),
            jwt_id: with_jwt_id.then(environment::random),
            fixed,
        };
        let prepared = prepare_jwt(&authority, request, &self.moment(term))?;
        let prepared = self.inner.composers.jwt(prepared).await?;
        let issued = prepared.sign(&**self.inner.ca_keys.signer()).await;
        self.measure(kind, authority.kid(), issued.is_ok(), watch);
        let issued = issued?;
        Ok(SignedToken {
            kind,
            id: id.clone(),
            issued_at: issued.claims.issued_at(),
            expires_at: issued.claims.expires_at(),
            token: issued.token,
            token_id: issued.claims.jwt_id().map(str::to_owned),
            audience: issued.claims.into_audience(),
            authority_id: issued.kid,
        })
    }

    /// Signs a WIT-SVID with SPIRE's claims. `ttl` is in seconds; the default if 0 or less.
    pub(crate) async fn sign_wit_svid(
        &self,
        id: &SpiffeId,
        confirmation: Confirmation,
        ttl: i32,
    ) -> Result<SignedToken, IssueFailed> {
        let term = self.term(ttl, self.inner.lifetimes.load().wit);
        let claims = wit_svid::Claims {
            subject: id.clone(),
            confirmation,
            issued_at: term.now,
            expires_at: 0,
            issuer: self.inner.lifetimes.load().wit_issuer.clone(),
            token_id: None,
            swarm: None,
        };
        self.sign_wit(claims, None, term).await
    }

    /// Signs the WIT-SVID of an identity of a swarm.
    pub(crate) async fn sign_swarm_wit(
        &self,
        id: &SpiffeId,
        confirmation: Confirmation,
        issuer: Option<&str>,
        membership: &Membership,
        user: Option<&User>,
        term: Term,
    ) -> Result<SignedToken, IssueFailed> {
        let claims = wit_svid::Claims {
            subject: id.clone(),
            confirmation,
            issued_at: term.now,
            expires_at: 0,
            issuer: issuer.map(str::to_owned),
            token_id: Some(jws::token_id(environment::random())),
            swarm: Some(membership.clone()),
        };
        self.sign_wit(claims, user, term).await
    }

    /// Sets the expiry in `claims`, and signs them.
    async fn sign_wit(
        &self,
        mut claims: wit_svid::Claims,
        user: Option<&User>,
        term: Term,
    ) -> Result<SignedToken, IssueFailed> {
        let id = claims.subject.clone();
        let signed = self.sign_token(AuthorityKind::Wit, &id, term, |header, expires_at| {
            claims.expires_at = expires_at;
            claims.signing_input_with_user(header, user)
        });
        let signed = signed.await?;
        Ok(SignedToken {
            token_id: claims.token_id,
            ..signed
        })
    }

    /// Signs a Workload Authorization Grant.
    pub(crate) async fn sign_wag(
        &self,
        id: &SpiffeId,
        request: WagRequest<'_>,
        term: Term,
    ) -> Result<SignedToken, IssueFailed> {
        let mut claims = wag::Claims {
            aud: request.audience.to_owned(),
            exp: 0,
            iat: term.now,
            iss: request.issuer.to_owned(),
            jti: jws::token_id(environment::random()),
            resource: request.membership.resources.clone(),
            scope: request.membership.scopes.join(" "),
            sub: id.to_string(),
        };
        let signed = self.sign_token(AuthorityKind::Wag, id, term, |header, expires_at| {
            claims.exp = expires_at;
            if !request.is_for_own_issuer {
                return claims.signing_input(header);
            }
            let grant = wag::OwnGrant {
                claims: claims.clone(),
                chancery_swarm: request.membership.clone(),
                chancery_user: request.user.cloned(),
            };
            grant.signing_input(header)
        });
        let signed = signed.await?;
        Ok(SignedToken {
            audience: vec![claims.aud],
            token_id: Some(claims.jti),
            ..signed
        })
    }

    /// Sets the times and the `jti` in `claims`, and signs them as an access token of the agent `id`.
    pub(crate) async fn sign_access_token(
        &self,
        id: &SpiffeId,
        mut claims: access_token::Claims,
        term: Term,
    ) -> Result<SignedToken, IssueFailed> {
        claims.iat = term.now;
        claims.jti = jws::token_id(environment::random());
        let signed = self.sign_token(AuthorityKind::Access, id, term, |header, expires_at| {
            claims.exp = expires_at;
            claims.signing_input(header)
        });
        let signed = signed.await?;
        Ok(SignedToken {
            audience: vec![claims.aud],
            token_id: Some(claims.jti),
            ..signed
        })
    }

    /// Signs with the authority of a kind of token other than JWT-SVIDs. The result has neither audience nor token id.
    async fn sign_token(
        &self,
        kind: AuthorityKind,
        id: &SpiffeId,
        term: Term,
        signing_input: impl FnOnce(&str, i64) -> Result<String, TokenError>,
    ) -> Result<SignedToken, IssueFailed> {
        let watch = Stopwatch::start();
        let (typ, cache) = match kind {
            AuthorityKind::Wag => (wag::TYPE, &self.inner.tokens.wag),
            AuthorityKind::Access => (access_token::TYPE, &self.inner.tokens.access),
            _ => (wit_svid::TYPE, &self.inner.tokens.wit),
        };
        let authority = self.cached(kind, cache, |record, key| {
            let id = record.id.clone();
            TokenAuthority::new(typ, id, key, &record.public_key, record.expires_at)
        })?;
        let ttl = self.confine(id.path(), &[], term.ttl)?;
        let prepared = authority.prepare(ttl, &self.moment(term), signing_input)?;
        let issued = prepared.sign(&**self.inner.ca_keys.signer()).await;
        self.measure(kind, authority.kid(), issued.is_ok(), watch);
        let issued = issued?;
        Ok(SignedToken {
            kind,
            id: id.clone(),
            token: issued.token,
            audience: Vec::new(),
            token_id: None,
            authority_id: authority.kid().to_owned(),
            issued_at: term.now,
            expires_at: issued.expires_at,
        })
    }

    /// The authority of a kind that signs on this node, parsed once.
    fn cached<A>(
        &self,
        kind: AuthorityKind,
        cache: &Cached<A>,
        parse: impl FnOnce(&Authority, KeyRef) -> Result<A, IssueError>,
    ) -> Result<Arc<A>, IssueFailed> {
        let record = self.signing_authority(kind);
        let record = record.ok_or(IssueFailed::NoAuthority(kind.title()))?;
        let mut cached = cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, authority)) = cached.as_ref().filter(|(id, _)| *id == record.id) {
            return Ok(Arc::clone(authority));
        }
        let key = key_ref(&record)
            .ok_or_else(|| IssueFailed::Invalid("authority without a key id".into()))?;
        let authority = Arc::new(parse(&record, key)?);
        *cached = Some((record.id.clone(), Arc::clone(&authority)));
        Ok(authority)
    }

    fn moment(&self, term: Term) -> Moment {
        Moment {
            now: term.now,
            ..Moment::new(&**self.inner.state.consensus().clock())
        }
    }

    fn measure(&self, kind: AuthorityKind, authority_id: &str, ok: bool, watch: Stopwatch) {
        if !ok {
            self.ca_keys().signing_failed(kind);
        }
        let backend = self.key_backend().as_str();
        let signatures = &self.inner.signatures;
        signatures.made(kind.as_str(), authority_id, backend, ok, watch.elapsed());
    }
}
