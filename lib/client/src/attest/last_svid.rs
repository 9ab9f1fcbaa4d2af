//! The return of an agent whose SVID has expired: it proves that it has the key of that SVID.
//!
//! The payload is the SVID's chain in PEM, and the challenge is random. The signature also covers the
//! new CSR, so a server that relays it cannot get an SVID for a key of its own. A [`LastingKey`] follows the
//! chain as a public key, and answers a second challenge.

use std::sync::Arc;

use async_trait::async_trait;
use chancery_identity::bundle::{pem, pem_certificate};
use chancery_identity::id::TrustDomain;
use chancery_identity::key::PublicKey;
use rustls::SignatureScheme;
use rustls::sign::CertifiedKey;
use tonic::Code;

use super::{AttestError, Attested, AttestorError, NodeAttestor, Proof, Session};
use crate::credentials::KeyAndCsr;
use crate::lasting_key::LastingKey;
use crate::servers::Servers;

/// The attestation type.
pub const NAME: &str = "chancery_last_svid";

/// The challenge of a server.
pub type Nonce = [u8; 32];

/// What the agent signs with ECDSA P-256 and SHA-256. No message of TLS begins like this.
pub fn message(nonce: &Nonce, csr: &[u8]) -> Vec<u8> {
    [b"chancery agent return v1\0", &nonce[..], csr].concat()
}

/// The label of the lasting key in the payload.
const PUBLIC_KEY: &str = "PUBLIC KEY";

/// The lasting key in a payload, if it has a valid one.
pub fn lasting_key_in(payload: &[u8]) -> Option<PublicKey> {
    let blocks = chancery_identity::pem::blocks(payload).ok()?;
    let block = blocks.iter().find(|block| block.label() == PUBLIC_KEY)?;
    PublicKey::from_spki_der(&block.decode().ok()?).ok()
}

/// As [`super::attest`], with the `last` SVID as the proof.
///
/// # Errors
/// The return failed.
pub async fn attest(
    servers: &Servers,
    last: Arc<CertifiedKey>,
    lasting: Option<LastingKey>,
    requested: KeyAndCsr,
    trust_domain: &TrustDomain,
) -> Result<Attested, AttestError> {
    let csr = requested.csr.clone();
    super::attest(
        servers,
        &Proof::Attestor(Box::new(LastSvid { last, lasting, csr })),
        requested,
        trust_domain,
    )
    .await
}

/// Whether a server refused the return, or does not know returns.
pub fn is_refusal(error: &AttestError) -> bool {
    matches!(error, AttestError::Call(status) if matches!(status.code(), Code::PermissionDenied | Code::FailedPrecondition))
}

struct LastSvid {
    last: Arc<CertifiedKey>,
    lasting: Option<LastingKey>,
    csr: Vec<u8>,
}

struct Challenges<'a> {
    proof: &'a LastSvid,
    is_first_answered: bool,
}

#[async_trait]
impl NodeAttestor for LastSvid {
    fn name(&self) -> &str {
        NAME
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        let chain: String = self
            .last
            .cert
            .iter()
            .map(|der| pem_certificate(der))
            .chain(self.lasting.iter().map(|key| pem(PUBLIC_KEY, &key.public)))
            .collect();
        Ok((
            chain.into_bytes(),
            Box::new(Challenges {
                proof: self,
                is_first_answered: false,
            }),
        ))
    }
}

#[async_trait]
impl Session for Challenges<'_> {
    async fn answer(&mut self, challenge: &[u8]) -> Result<Vec<u8>, AttestorError> {
        let nonce = challenge
            .try_into()
            .map_err(|e| AttestorError::of("the server's challenge is invalid", e))?;
        let LastSvid { last, lasting, csr } = self.proof;
        if std::mem::replace(&mut self.is_first_answered, true)
            && let Some(key) = lasting
        {
            return key
                .sign(&message(nonce, csr))
                .map_err(|e| AttestorError::of("the lasting key did not sign", e));
        }
        last.key
            .choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256])
            .ok_or_else(|| AttestorError("the key of the last SVID is not a P-256 key".into()))?
            .sign(&message(nonce, csr))
            .map_err(|e| AttestorError::of("the key of the last SVID did not sign", e))
    }
}
