//! The return of an agent whose SVID has expired: it proves that it has the key of that SVID.
//!
//! The payload is the SVID's chain in PEM, and the challenge is random. The signature also covers the
//! new CSR, so a server that relays it cannot get an SVID for a key of its own. A [`LastingKey`] follows the
//! chain as a public key, and answers a second challenge.
//!
//! After a restore, a third challenge follows: a nonce, and the SHA-256 of each key that the restored state records for
//! the agent. The answer is one of those public keys and its signature, or empty if the agent has had none of them.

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
/// As SubjectPublicKeyInfo, DER.
const P256_PUBLIC_KEY_BYTES: usize = 91;

/// The lasting key in a payload, if it has a valid one.
pub fn lasting_key_in(payload: &[u8]) -> Option<PublicKey> {
    let blocks = chancery_identity::pem::blocks(payload).ok()?;
    let block = blocks.iter().find(|block| block.label() == PUBLIC_KEY)?;
    PublicKey::from_spki_der(&block.decode().ok()?).ok()
}

/// The public key and the signature in an answer to the third challenge.
pub fn former_key_in(answer: &[u8]) -> Option<(PublicKey, &[u8])> {
    let (key, signature) = answer.split_at_checked(P256_PUBLIC_KEY_BYTES)?;
    Some((PublicKey::from_spki_der(key).ok()?, signature))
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
            .chain(
                self.lasting
                    .iter()
                    .map(|lasting| pem(PUBLIC_KEY, &lasting.key.public)),
            )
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
        let (nonce, recorded): (&Nonce, _) = challenge
            .split_first_chunk()
            .ok_or_else(|| AttestorError("the server's challenge is too short".into()))?;
        let LastSvid { last, lasting, csr } = self.proof;
        if std::mem::replace(&mut self.is_first_answered, true)
            && let Some(LastingKey { key, former }) = lasting
        {
            let message = message(nonce, csr);
            if recorded.is_empty() {
                return key
                    .sign(&message)
                    .map_err(|e| AttestorError::of("the lasting key did not sign", e));
            }
            let (digests, _) = recorded.as_chunks::<32>();
            let Some(key) = digests.iter().find_map(|sha256| former.find(sha256)) else {
                return Ok(Vec::new());
            };
            return key
                .sign(&message)
                .map(|signature| [key.public, signature].concat())
                .map_err(|e| AttestorError::of("the key of an earlier SVID did not sign", e));
        }
        last.key
            .choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256])
            .ok_or_else(|| AttestorError("the key of the last SVID is not a P-256 key".into()))?
            .sign(&message(nonce, csr))
            .map_err(|e| AttestorError::of("the key of the last SVID did not sign", e))
    }
}
