//! Verifies the credentials of a swarm's identities, as their receivers do.

use std::error::Error;
use std::time::Duration;

use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::chancery::swarm::v1::{GetDiscoveryRequest, Identity, Kind};
use chancery_base::environment;
use chancery_client::tls::Trust;
use chancery_client::wire;
use chancery_identity::bundle::{Bundle, JwtAuthority};
use chancery_identity::id::TrustDomain;
use chancery_identity::jws::{TokenError, Unverified};
use chancery_identity::key::PublicKey;
use chancery_identity::x509_svid::{Purpose, verify_chain};
use chancery_identity::{wag, wit_svid};
use rustls::pki_types::CertificateDer;
use serde_json::Value;
use tonic::Status;

use crate::target::Target;

/// The keys that verify one kind of credential.
pub(super) enum Verifier {
    X509(Trust),
    Wit(TrustDomain, Vec<JwtAuthority>),
    Wag(Vec<JwtAuthority>),
}

impl Verifier {
    /// Uses the trust bundle for X.509-SVIDs, and the keys of the swarm's issuer for tokens.
    pub(super) async fn fetch(
        target: &Target,
        swarm: &str,
        kind: Kind,
        timeout: Duration,
    ) -> Result<Self, Status> {
        if kind == Kind::X509 {
            return Ok(Self::X509(target.trust.clone()));
        }
        let mut client = SwarmsClient::new(target.admin(0).channel.clone());
        let swarm = swarm.to_owned();
        let request = wire::request(GetDiscoveryRequest { swarm }, timeout);
        let issuer = client.get_discovery(request).await?.into_inner();
        let trust_domain = target.trust_domain();
        let read = |keys: &str| {
            key_set(trust_domain, keys)
                .map_err(|e| Status::internal(format!("the issuer's keys are invalid: {e}")))
        };
        Ok(match kind {
            Kind::Wit => Self::Wit(trust_domain.clone(), read(&issuer.wit_keys)?),
            _ => Self::Wag(read(&issuer.keys)?),
        })
    }

    /// Verifies that the credential is valid, and is for this identity and `key` (PKIX DER).
    pub(super) fn verify(&self, identity: &Identity, key: &[u8]) -> Result<(), Status> {
        let invalid = |why: &dyn std::fmt::Display| {
            Status::data_loss(format!("a minted credential is invalid: {why}"))
        };
        let (id, bound) = self.read(identity).map_err(|e| invalid(&e))?;
        if id != identity.spiffe_id {
            return Err(invalid(&"it has another SPIFFE ID than its identity"));
        }
        match bound.is_none_or(|bound| bound.spki_der() == key) {
            true => Ok(()),
            false => Err(invalid(&"it has another key than the request")),
        }
    }

    /// The SPIFFE ID and key of a valid credential. A WAG has no key.
    fn read(&self, identity: &Identity) -> Result<(String, Option<PublicKey>), Box<dyn Error>> {
        let now = environment::now();
        match self {
            Self::X509(trust) => {
                let chain = identity.x509_chain.iter();
                let chain: Vec<_> = chain.map(|der| CertificateDer::from(&der[..])).collect();
                let (trust_domain, roots) = (&trust.trust_domain, &trust.roots);
                let facts = verify_chain(&chain, trust_domain, roots, Purpose::Either, now)?;
                Ok((facts.id.to_string(), Some(facts.public_key)))
            }
            Self::Wit(trust_domain, keys) => {
                let token = Unverified::parse(&identity.wit)?;
                let claims = wit_svid::validate(&token, signer(keys, &token)?, trust_domain, now)?;
                let key = claims.confirmation.key().clone();
                Ok((claims.subject.to_string(), Some(key)))
            }
            Self::Wag(keys) => {
                let token = Unverified::parse(&identity.wag)?;
                Ok((wag::validate(&token, signer(keys, &token)?, now)?.sub, None))
            }
        }
    }
}

fn signer<'a>(
    keys: &'a [JwtAuthority],
    token: &Unverified<'_>,
) -> Result<&'a PublicKey, TokenError> {
    let key = keys.iter().find(|key| key.kid() == token.kid());
    key.map(JwtAuthority::public_key)
        .ok_or(TokenError::UnknownKey)
}

/// Reads a JSON Web Key Set. It differs from a SPIFFE bundle only in `use`.
fn key_set(trust_domain: &TrustDomain, json: &str) -> Result<Vec<JwtAuthority>, Box<dyn Error>> {
    let mut set: Value = serde_json::from_str(json)?;
    let keys = set.get_mut("keys").and_then(Value::as_array_mut);
    for key in keys.into_iter().flatten().filter_map(Value::as_object_mut) {
        key.insert("use".into(), "jwt-svid".into());
    }
    let (bundle, _) = Bundle::parse_spiffe_json(trust_domain.clone(), set.to_string().as_bytes())?;
    Ok(bundle.jwt_authorities)
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, KeyUsagePurpose,
        PublicKeyData as _, SanType,
    };

    use super::*;

    const ID: &str = "spiffe://example.org/swarm/task/agent";

    fn authority() -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
        .unwrap()
    }

    #[test]
    fn verify_with_another_id_key_or_signer_fails() {
        let (trusted, key) = (
            authority(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        let verifier = Verifier::X509(Trust {
            trust_domain: TrustDomain::parse("example.org").unwrap(),
            roots: vec![trusted.der().to_vec()],
        });
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.subject_alt_names = vec![SanType::URI(ID.try_into().unwrap())];
        let verify = |issuer: &CertifiedIssuer<'_, KeyPair>, id: &str, requested: &[u8]| {
            let identity = Identity {
                spiffe_id: id.into(),
                x509_chain: vec![params.signed_by(&key, issuer).unwrap().der().to_vec()],
                ..Identity::default()
            };
            let verified = verifier.verify(&identity, requested);
            verified.map_err(|status| status.message().to_owned())
        };
        let spki = key.subject_public_key_info();
        assert_eq!(verify(&trusted, ID, &spki), Ok(()));
        let other_id = verify(&trusted, "spiffe://example.org/other", &spki);
        assert!(other_id.unwrap_err().contains("another SPIFFE ID"));
        let other_key = verify(&trusted, ID, b"other");
        assert!(other_key.unwrap_err().contains("another key"));
        assert!(verify(&authority(), ID, &spki).is_err());
    }
}
