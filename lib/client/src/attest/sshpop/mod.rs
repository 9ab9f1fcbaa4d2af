//! `sshpop`: the host proves that it has the key of an OpenSSH host certificate.

pub mod certificate;
mod private_key;
pub mod public_key;

use std::path::PathBuf;

use async_trait::async_trait;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use chancery_base::environment;
use serde::{Deserialize, Serialize};

use self::certificate::HostCertificate;
use self::private_key::PrivateKey;
use super::attestor::{from_json, to_json};
use super::binary::Base64;
use super::{AttestorError, NodeAttestor, Session, files};

/// Name of the method.
pub const NAME: &str = "sshpop";
/// Length of the server's and the agent's nonce.
pub const NONCE_BYTES: usize = 32;

/// Paths of the certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The private host key, in OpenSSH's format or PEM.
    pub host_key: PathBuf,
    /// The host certificate.
    pub host_cert: PathBuf,
}

/// The first message.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Payload {
    /// The certificate, in SSH's wire format.
    pub certificate: Base64,
}

/// The server's challenge.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Challenge {
    /// The server's nonce.
    pub nonce: Base64,
}

/// The answer to the challenge.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Response {
    /// The agent's nonce.
    pub nonce: Base64,
    /// Signs the result of [`combine_nonces`].
    pub signature: Signature,
}

/// An SSH signature (RFC 4253 §6.6).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Signature {
    /// Name of the algorithm.
    pub format: String,
    /// The signature in the encoding of the algorithm.
    pub blob: Base64,
}

/// A host certificate and its key.
pub struct SshPop {
    certificate: HostCertificate,
    key: PrivateKey,
}

/// The message that the agent signs.
///
/// # Errors
/// A nonce has the wrong length.
pub fn combine_nonces(server: &[u8], agent: &[u8]) -> Result<Digest, &'static str> {
    match (server.len(), agent.len()) {
        (NONCE_BYTES, NONCE_BYTES) => Ok(digest(&SHA256, &[server, agent].concat())),
        (NONCE_BYTES, _) => Err("invalid response nonce size"),
        _ => Err("invalid challenge nonce size"),
    }
}

impl SshPop {
    /// Reads the files, and checks that they belong together.
    ///
    /// # Errors
    /// Names the configuration key and the file.
    pub fn load(files: &Files) -> Result<Self, AttestorError> {
        let certificate = files::read("host_cert_path", &files.host_cert)?;
        let certificate = HostCertificate::from_file(&certificate);
        let certificate =
            certificate.map_err(|why| files::problem("host_cert_path", &files.host_cert, why))?;
        let key = files::read_key("host_key_path", &files.host_key)?;
        let key = PrivateKey::from_file(&key, &certificate.key);
        let key = key.map_err(|why| files::problem("host_key_path", &files.host_key, why))?;
        Ok(Self { certificate, key })
    }

    /// The certificate.
    pub fn certificate(&self) -> &HostCertificate {
        &self.certificate
    }
}

#[async_trait]
impl NodeAttestor for SshPop {
    fn name(&self) -> &str {
        NAME
    }

    fn may_work_once(&self) -> bool {
        false
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        let certificate = Base64(self.certificate.encoded.clone());
        Ok((to_json(&Payload { certificate })?, Box::new(self)))
    }
}

#[async_trait]
impl Session for &SshPop {
    async fn answer(&mut self, challenge: &[u8]) -> Result<Vec<u8>, AttestorError> {
        let challenge: Challenge = from_json(challenge)?;
        let nonce: [u8; NONCE_BYTES] = environment::random();
        let message = combine_nonces(&challenge.nonce.0, &nonce);
        let message = message.map_err(|why| AttestorError::of("failed to combine nonces", why))?;
        let signature = self.key.sign(message.as_ref());
        to_json(&Response {
            nonce: Base64(nonce.to_vec()),
            signature: signature.ok_or_else(|| AttestorError("failed to sign data".into()))?,
        })
    }
}

/// Parses a private key as if it belonged to an Ed25519 certificate, for the fuzz target.
pub fn is_private_key(file: &[u8]) -> bool {
    PrivateKey::from_file(file, &public_key::PublicKey::Ed25519(vec![0; 32])).is_ok()
}
