//! Signs the credentials of one call.

use chancery_api::chancery::swarm::v1 as api;
use chancery_identity::id::SpiffeId;
use chancery_identity::key::PublicKey;
use chancery_identity::wit_svid::Confirmation;
use chancery_issuance::authority::{IssueFailed, SignedToken, Term, WagRequest, X509Svid};
use chancery_raft_store::model::AuthorityKind;
use futures::{StreamExt as _, TryStreamExt as _};
use tonic::Status;

use super::rights::Plan;
use crate::authz::CallDeadline;
use crate::pacing::Class;
use crate::service::Context;

/// Identities of one call that are signed concurrently.
const SIGNING_MAX: usize = 32;

/// The key of an identity, in the forms that its credentials need.
#[derive(Clone, Debug, Default)]
pub(super) struct Key {
    /// For an X.509-SVID.
    certified: Option<PublicKey>,
    /// For a WIT-SVID.
    confirmed: Option<Confirmation>,
}

impl Key {
    /// Parses a SubjectPublicKeyInfo, if one of `kinds` needs a key.
    pub(super) fn parse(der: &[u8], kinds: &[AuthorityKind]) -> Result<Self, String> {
        let [x509, wit] = [AuthorityKind::X509, AuthorityKind::Wit].map(|k| kinds.contains(&k));
        if !x509 && !wit {
            return Ok(Self::default());
        }
        if der.is_empty() {
            return Err("X.509-SVIDs and WIT-SVIDs need a key".to_owned());
        }
        let key = PublicKey::from_spki_der(der).map_err(|e| format!("{e}; send PKIX DER"))?;
        let confirmed = wit.then(|| Confirmation::of(key.clone())).transpose();
        Ok(Self {
            confirmed: confirmed.map_err(|_| "WIT-SVIDs need an ECDSA or RSA key")?,
            certified: x509.then_some(key),
        })
    }

    /// The key of an agent's WIT-SVID.
    pub(super) fn of(confirmation: &Confirmation, kinds: &[AuthorityKind]) -> Self {
        let [x509, wit] = [AuthorityKind::X509, AuthorityKind::Wit].map(|k| kinds.contains(&k));
        Self {
            certified: x509.then(|| confirmation.key().clone()),
            confirmed: wit.then(|| confirmation.clone()),
        }
    }
}

/// The credentials of one identity.
pub(super) struct Signed {
    pub(super) id: SpiffeId,
    pub(super) certificate: Option<X509Svid>,
    pub(super) tokens: Vec<SignedToken>,
}

impl Signed {
    fn expiries(&self) -> impl Iterator<Item = i64> {
        let certificate = self.certificate.iter().map(|svid| svid.expires_at);
        certificate.chain(self.tokens.iter().map(|token| token.expires_at))
    }

    pub(super) fn into_message(self, ends_at: i64) -> api::Identity {
        let mut identity = api::Identity {
            spiffe_id: self.id.to_string(),
            expires_at: self.expiries().min().unwrap_or(ends_at),
            ends_at,
            x509_chain: self.certificate.map(|svid| svid.chain).unwrap_or_default(),
            ..api::Identity::default()
        };
        for signed in self.tokens {
            match signed.kind {
                AuthorityKind::Wit => identity.wit = signed.token,
                AuthorityKind::Wag => identity.wag = signed.token,
                _ => identity.jwt = signed.token,
            }
        }
        identity
    }
}

/// Signs the credentials of all identities, in the order of the signing queue. `now` is the time of
/// the plan.
pub(super) async fn all(
    context: &Context,
    plan: &Plan,
    identities: Vec<(SpiffeId, Key)>,
    now: i64,
    deadline: CallDeadline,
) -> Result<Vec<Signed>, Status> {
    // Tokens come last, and may need the HSM when X.509-SVIDs do not.
    let slowest = plan.credentials.kinds.last().copied().unwrap_or_default();
    let queue = context.signing_queue(slowest);
    let admission = &queue.admit(Class::Workload, identities.len(), deadline)?;
    let issuer = context.swarms.issuers.issuer(&plan.membership.name);
    let issuer = issuer.as_deref();
    let term = Term {
        now,
        ttl: plan.credentials.ttl,
    };
    let sign = |(id, key)| async move {
        let _slot = admission.slot().await?;
        let signed = one(context, plan, issuer, id, key, term).await?;
        // Quotas and revocations rely on this.
        let ends_in_time = signed.expiries().all(|at| at <= plan.membership.end);
        match ends_in_time {
            true => Ok(signed),
            false => Err(Status::internal(
                "a CredentialComposer plugin set an expiry after the end of the identity",
            )),
        }
    };
    let signed = futures::stream::iter(identities).map(sign);
    signed.buffered(SIGNING_MAX).try_collect().await
}

async fn one(
    context: &Context,
    plan: &Plan,
    swarm_issuer: Option<&str>,
    id: SpiffeId,
    key: Key,
    term: Term,
) -> Result<Signed, IssueFailed> {
    let (issuer, membership) = (&context.issuer, &plan.membership);
    let (kinds, audience) = (&plan.credentials.kinds, &plan.credentials.audience);
    let (mut certificate, mut tokens) = (None, Vec::new());
    if let Some(key) = &key.certified {
        certificate = Some(issuer.sign_swarm_svid(&id, key, term).await?);
    }
    if kinds.contains(&AuthorityKind::Jwt) {
        let audience = vec![audience.clone()];
        tokens.push(issuer.sign_jwt(&id, audience, term, true).await?);
    }
    if let Some(key) = key.confirmed {
        let wit = issuer.sign_swarm_wit(&id, key, swarm_issuer, membership, term);
        tokens.push(wit.await?);
    }
    if kinds.contains(&AuthorityKind::Wag) {
        let request = WagRequest {
            // The configuration has one if WAGs are enabled. An empty one is not signed.
            issuer: swarm_issuer.unwrap_or_default(),
            audience,
            membership,
        };
        tokens.push(issuer.sign_wag(&id, request, term).await?);
    }
    Ok(Signed {
        id,
        certificate,
        tokens,
    })
}
