//! Signs the credentials of one call.

use std::sync::Arc;

use chancery_admission::authz::CallDeadline;
use chancery_admission::pacing::Class;
use chancery_api::chancery::swarm::v1 as api;
use chancery_identity::id::SpiffeId;
use chancery_identity::key::PublicKey;
use chancery_identity::wit_svid::Confirmation;
use chancery_issuance::authority::{IssueFailed, SignedToken, Term, X509Svid};
use chancery_issuance::signing::{Released, Sealed, Signing, SwarmCall};
use chancery_raft_store::model::AuthorityKind;
use futures::{StreamExt as _, TryStreamExt as _};
use tonic::Status;

use super::MinterService;
use super::rights::Plan;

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
    certificate: Option<Sealed<X509Svid>>,
    tokens: Vec<Sealed<SignedToken>>,
}

impl Signed {
    fn expiries(&self) -> impl Iterator<Item = i64> {
        let certificate = self.certificate.iter().map(Sealed::expires_at);
        certificate.chain(self.tokens.iter().map(Sealed::expires_at))
    }

    pub(super) fn into_message(
        self,
        released: &mut Released,
        ends_at: i64,
    ) -> Result<api::Identity, Status> {
        let mut identity = api::Identity {
            spiffe_id: self.id.to_string(),
            expires_at: self.expiries().min().unwrap_or(ends_at),
            ends_at,
            ..api::Identity::default()
        };
        if let Some(sealed) = self.certificate {
            identity.x509_chain = released.certificate(sealed)?.chain;
        }
        for sealed in self.tokens {
            let signed = released.token(sealed)?;
            match signed.kind {
                AuthorityKind::Wit => identity.wit = signed.token,
                AuthorityKind::Wag => identity.wag = signed.token,
                AuthorityKind::Access => identity.access_token = signed.token,
                _ => identity.jwt = signed.token,
            }
        }
        Ok(identity)
    }
}

/// Signs the credentials of all identities, in the order of the signing queue. `how` is `minted`,
/// `renewed`, `extended` or `exchanged`, and `now` is the time of the plan.
pub(super) async fn all(
    service: &MinterService,
    signing: &Signing<'_>,
    plan: &Plan,
    how: &'static str,
    identities: Vec<(SpiffeId, Key)>,
    now: i64,
    deadline: CallDeadline,
) -> Result<Vec<Signed>, Status> {
    // Tokens come last, and may need the HSM when X.509-SVIDs do not.
    let slowest = plan.credentials.kinds.last().copied().unwrap_or_default();
    let queue = service.queues.of(slowest);
    let admission = &queue.admit_in(
        service.queues.lane(&plan.path),
        Class::Workload,
        identities.len(),
        deadline,
    )?;
    let call = &Arc::new(SwarmCall {
        how,
        task: plan.task.clone(),
        membership: plan.membership.clone(),
        user: plan.user.clone(),
        generation: plan.generation,
        grant: plan.credentials.grant.clone(),
        access_issuer: service.swarms.issuers.access_issuer(&plan.membership.name),
        issuer: service.swarms.issuers.issuer(&plan.membership.name),
        term: Term {
            now,
            ttl: plan.credentials.ttl,
        },
    });
    let sign = |(id, key)| async move {
        let _slot = admission.slot().await?;
        let signed = one(signing, call, plan, id, key).await?;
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
    signing: &Signing<'_>,
    call: &Arc<SwarmCall>,
    plan: &Plan,
    id: SpiffeId,
    key: Key,
) -> Result<Signed, IssueFailed> {
    let (kinds, audience) = (&plan.credentials.kinds, &plan.credentials.audience);
    let (mut certificate, mut tokens) = (None, Vec::new());
    if let Some(key) = &key.certified {
        certificate = Some(signing.swarm_x509(call, &id, key).await?);
    }
    if kinds.contains(&AuthorityKind::Jwt) {
        tokens.push(signing.swarm_jwt(call, &id, audience).await?);
    }
    if let Some(key) = key.confirmed {
        tokens.push(signing.swarm_wit(call, &id, key).await?);
    }
    if kinds.contains(&AuthorityKind::Wag) {
        tokens.push(
            signing
                .swarm_wag(call, &id, audience, plan.credentials.is_for_own_issuer)
                .await?,
        );
    }
    if kinds.contains(&AuthorityKind::Access) {
        tokens.push(
            signing
                .swarm_access_token(call, &id, &plan.credentials.resource)
                .await?,
        );
    }
    Ok(Signed {
        id,
        certificate,
        tokens,
    })
}
