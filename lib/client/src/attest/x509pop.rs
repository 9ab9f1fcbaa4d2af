//! `x509pop`: the host proves that it has the key of a certificate that the cluster trusts. The
//! certificate is from a PKI of your own, or an X.509-SVID.
//!
//! The messages are those of SPIRE's agent. The files are read for each attestation, so that
//! renewed certificates are used.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use aws_lc_rs::digest::{Digest, SHA256, SHA384, digest};
use aws_lc_rs::rsa::KeyPair as RsaKeyPair;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING,
    ECDSA_P521_SHA256_FIXED_SIGNING, EcdsaKeyPair, RSA_PSS_SHA256,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_base::secret_file::{SecretFile, SecretFileError};
use chancery_identity::pem;
use chancery_identity::pki::{Certificate, Curve, SubjectKey};
use chancery_tls::roots_file::read_certificates;
use rustls::pki_types::PrivateKeyDer;
use serde::Deserialize;
use serde_json::{Value, json};

use chancery_base::environment;

use super::{AttestorError, NodeAttestor, Session};

/// Length of the server's and the client's nonce.
const NONCE_BYTES: usize = 32;
/// Files with keys or certificates are far smaller.
const FILE_BYTES_MAX: usize = 1 << 20;

/// Paths of the certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// PEM: the private key.
    pub private_key: PathBuf,
    /// PEM: the certificate, optionally followed by intermediate certificates.
    pub certificate: PathBuf,
    /// PEM: further intermediate certificates.
    pub intermediates: Option<PathBuf>,
}

/// Why the certificate or key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PopError {
    /// A file is invalid.
    #[error("{}: {why}", .path.display())]
    File {
        /// Its path.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// The key file cannot be read.
    #[error(transparent)]
    Key(#[from] SecretFileError),
    /// The key does not belong to the certificate.
    #[error("the key in {} does not belong to the certificate in {}", .key.display(), .certificate.display())]
    Mismatch {
        /// File of the key.
        key: PathBuf,
        /// File of the certificate.
        certificate: PathBuf,
    },
    /// The certificate is not valid now.
    #[error("the certificate {0}")]
    Validity(&'static str),
    /// The server's challenge cannot be answered.
    #[error("cannot answer the server's challenge: {0}")]
    Challenge(String),
}

/// A certificate chain and its key.
pub struct Holder {
    /// Leaf first, DER.
    chain: Vec<Vec<u8>>,
    key: Key,
    /// First and last second at which the certificate is valid.
    validity: (i64, i64),
}

enum Key {
    Rsa(RsaKeyPair),
    Ec(EcdsaKeyPair, Curve),
}

/// A challenge for one type of key; the other field is null or missing.
#[derive(Deserialize)]
struct Challenge {
    rsa_signature: Option<Nonce>,
    ecdsa_signature: Option<Nonce>,
}

#[derive(Deserialize)]
struct Nonce {
    nonce: String,
}

impl Holder {
    /// A certificate (DER) and its key. `None` if one is invalid, or they do not belong together.
    pub fn new(certificate: Vec<u8>, key: &PrivateKeyDer<'_>) -> Option<Self> {
        let leaf = Certificate::parse(&certificate).ok()?;
        let key = Key::new(leaf.key(), key)?;
        // A signature shows whether the key belongs to the certificate.
        let is_its_key = key.matches(leaf.key(), &[0; 2 * NONCE_BYTES]);
        let validity = (leaf.not_before(), leaf.not_after());
        is_its_key.then(|| Self {
            chain: vec![certificate],
            key,
            validity,
        })
    }

    /// Reads the key and the certificates.
    pub fn load(files: &Files) -> Result<Self, PopError> {
        let path = &files.certificate;
        let mut chain = certificates(path)?;
        if let Some(path) = &files.intermediates {
            chain.extend(certificates(path)?);
        }
        let wrong = |path: &Path, why: String| PopError::File {
            path: path.to_owned(),
            why,
        };
        Certificate::parse(&chain[0]).map_err(|e| wrong(path, e.to_string()))?;
        let key_path = &files.private_key;
        let (key, concern) = SecretFile::document(key_path, FILE_BYTES_MAX).read_with_warning()?;
        if let Some(concern) = concern {
            // Only a warning, so that existing agents keep working.
            tracing::warn!("{concern}");
        }
        let key = pem::private_key(&key)
            .map_err(|e| wrong(key_path, format!("is not a private key in PEM: {e}")))?;
        Self::new(chain[0].clone(), &key)
            .map(|holder| Self { chain, ..holder })
            .ok_or_else(|| PopError::Mismatch {
                key: key_path.clone(),
                certificate: path.clone(),
            })
    }

    /// Checks that the certificate is valid at `now` (Unix seconds).
    ///
    /// # Errors
    /// [`PopError::Validity`].
    pub fn check_validity(&self, now: i64) -> Result<(), PopError> {
        match self.validity {
            (start, _) if now < start => {
                Err(PopError::Validity("is not valid yet; check the clock"))
            }
            (_, end) if now > end => Err(PopError::Validity("has expired; renew it")),
            _ => Ok(()),
        }
    }

    /// The first message to the server.
    pub fn payload(&self) -> Vec<u8> {
        let chain: Vec<_> = self.chain.iter().map(|der| STANDARD.encode(der)).collect();
        json!({ "certificates": chain }).to_string().into_bytes()
    }

    /// Answers a challenge.
    pub fn answer(&self, challenge: &[u8]) -> Result<Vec<u8>, PopError> {
        let nonces = read_challenge(challenge)?;
        let client_nonce: [u8; NONCE_BYTES] = environment::random();
        let nonce = match self.key {
            Key::Rsa(_) => nonces.rsa,
            Key::Ec(..) => nonces.ec,
        };
        let nonce =
            nonce.ok_or_else(|| PopError::Challenge("it is for another key type".into()))?;
        let message = [nonce, client_nonce].concat();
        let signature = self.key.sign(&message);
        let signature = signature.ok_or_else(|| PopError::Challenge("signing failed".into()))?;
        let client_nonce = STANDARD.encode(client_nonce);
        let answer = match self.key {
            Key::Rsa(_) => json!({
                "rsa_signature": { "nonce": client_nonce, "signature": STANDARD.encode(signature) },
                "ecdsa_signature": Value::Null,
            }),
            Key::Ec(..) => {
                let (r, s) = signature.split_at(signature.len() / 2);
                let (r, s) = (STANDARD.encode(r), STANDARD.encode(s));
                json!({
                    "rsa_signature": Value::Null,
                    "ecdsa_signature": { "nonce": client_nonce, "r": r, "s": s },
                })
            }
        };
        Ok(answer.to_string().into_bytes())
    }
}

#[async_trait]
impl NodeAttestor for Holder {
    fn name(&self) -> &str {
        "x509pop"
    }

    fn may_work_once(&self) -> bool {
        false
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        Ok((self.payload(), Box::new(self)))
    }
}

#[async_trait]
impl Session for &Holder {
    async fn answer(&mut self, challenge: &[u8]) -> Result<Vec<u8>, AttestorError> {
        Holder::answer(self, challenge).map_err(|error| AttestorError(error.to_string()))
    }
}

/// The nonce for each type of key.
pub struct Nonces {
    rsa: Option<[u8; NONCE_BYTES]>,
    ec: Option<[u8; NONCE_BYTES]>,
}

/// Reads a challenge.
///
/// # Errors
/// It is invalid, or a nonce does not have 32 bytes.
pub fn read_challenge(bytes: &[u8]) -> Result<Nonces, PopError> {
    let wrong = |why: String| PopError::Challenge(why);
    let challenge: Challenge = serde_json::from_slice(bytes).map_err(|e| wrong(e.to_string()))?;
    let nonce = |of: Option<Nonce>| {
        let decoded = of.map(|of| STANDARD.decode(of.nonce).ok()?.try_into().ok());
        match decoded {
            Some(None) => Err(wrong(format!("its nonce must have {NONCE_BYTES} bytes"))),
            Some(nonce) => Ok(nonce),
            None => Ok(None),
        }
    };
    Ok(Nonces {
        rsa: nonce(challenge.rsa_signature)?,
        ec: nonce(challenge.ecdsa_signature)?,
    })
}

impl Key {
    /// `None` if the key has another type than the certificate.
    fn new(subject: &SubjectKey, key: &PrivateKeyDer<'_>) -> Option<Self> {
        let der = key.secret_der();
        match subject {
            SubjectKey::Rsa { .. } => {
                let key = match key {
                    PrivateKeyDer::Pkcs1(_) => RsaKeyPair::from_der(der),
                    _ => RsaKeyPair::from_pkcs8(der),
                };
                key.ok().map(Self::Rsa)
            }
            SubjectKey::Ec { curve, .. } => {
                let algorithm = match curve {
                    Curve::P256 => &ECDSA_P256_SHA256_FIXED_SIGNING,
                    Curve::P384 => &ECDSA_P384_SHA384_FIXED_SIGNING,
                    Curve::P521 => &ECDSA_P521_SHA256_FIXED_SIGNING,
                };
                let key = EcdsaKeyPair::from_private_key_der(algorithm, der);
                key.ok().map(|key| Self::Ec(key, *curve))
            }
            SubjectKey::Ed25519(_) | SubjectKey::Other => None,
        }
    }

    /// Signs the SHA-256 hash of a message: with RSA-PSS, or with ECDSA as two numbers of equal
    /// length.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let hash = digest(&SHA256, message);
        match self {
            Self::Rsa(key) => {
                let mut signature = vec![0; key.public_modulus_len()];
                let signed = key.sign_digest(&RSA_PSS_SHA256, &hash, &mut signature);
                signed.ok().map(|()| signature)
            }
            Self::Ec(key, curve) => {
                // For this curve the library signs only SHA-384 hashes. ECDSA signs a number, and
                // leading zeros do not change it (FIPS 186-5 §6.4.1).
                let hash = match curve {
                    Curve::P384 => {
                        let wide = [&[0; 16], hash.as_ref()].concat();
                        Digest::import_less_safe(&wide, &SHA384).ok()?
                    }
                    _ => hash,
                };
                Some(key.sign_digest(&hash).ok()?.as_ref().to_vec())
            }
        }
    }

    fn matches(&self, subject: &SubjectKey, trial: &[u8]) -> bool {
        let Some(signature) = self.sign(trial) else {
            return false;
        };
        let (r, s) = signature.split_at(signature.len() / 2);
        match self {
            Self::Rsa(_) => subject.verify_pss_sha256(trial, &signature),
            Self::Ec(..) => subject.verify_ecdsa_sha256(trial, r, s),
        }
    }
}

/// The certificates of a file; at least one.
fn certificates(path: &Path) -> Result<Vec<Vec<u8>>, PopError> {
    read_certificates(path).map_err(|error| PopError::File {
        path: path.to_owned(),
        why: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use chancery_identity::bundle::pem;

    use super::*;

    /// Writes a key, its certificate and an intermediate to files, in the format of `openssl`.
    fn files(dir: &Path, algorithm: &'static rcgen::SignatureAlgorithm) -> Files {
        let key = rcgen::KeyPair::generate_for(algorithm).expect("a key");
        let params = rcgen::CertificateParams::new(Vec::new()).expect("parameters");
        let certificate = params.self_signed(&key).expect("a certificate");
        let path = |name: &str| dir.join(name);
        std::fs::write(path("key.pem"), key.serialize_pem()).expect("written");
        std::fs::write(path("cert.pem"), certificate.pem()).expect("written");
        Files {
            private_key: path("key.pem"),
            certificate: path("cert.pem"),
            intermediates: Some(path("cert.pem")),
        }
    }

    #[test]
    fn answer_signs_the_challenge_for_its_key_type_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        for (member, other, algorithm) in [
            ("ecdsa", "rsa", &rcgen::PKCS_ECDSA_P256_SHA256),
            ("ecdsa", "rsa", &rcgen::PKCS_ECDSA_P384_SHA384),
            ("ecdsa", "rsa", &rcgen::PKCS_ECDSA_P521_SHA256),
            ("rsa", "ecdsa", &rcgen::PKCS_RSA_SHA256),
        ] {
            let holder = Holder::load(&files(dir.path(), algorithm)).expect("loads");
            assert_eq!(holder.chain.len(), 2);
            let server_nonce = [7; NONCE_BYTES];
            let challenge = |member: &str| {
                let nonce = STANDARD.encode(server_nonce);
                format!(r#"{{"{member}_signature":{{"nonce":"{nonce}"}}}}"#).into_bytes()
            };
            let answer = holder.answer(&challenge(member)).expect("answers");
            let answer: Value = serde_json::from_slice(&answer).expect("is JSON");
            let answer = &answer[format!("{member}_signature")];
            let bytes = |name: &str| {
                let text = answer[name].as_str().expect("is there");
                STANDARD.decode(text).expect("is base64")
            };
            let message = [server_nonce.as_slice(), &bytes("nonce")].concat();
            let leaf = Certificate::parse(&holder.chain[0]).expect("a certificate");
            let holds = match member {
                "rsa" => leaf.key().verify_pss_sha256(&message, &bytes("signature")),
                _ => leaf
                    .key()
                    .verify_ecdsa_sha256(&message, &bytes("r"), &bytes("s")),
            };
            assert!(holds, "{algorithm:?}");
            assert!(holder.answer(&challenge(other)).is_err());
        }
    }

    #[test]
    fn load_with_the_key_of_another_certificate_fails() {
        let (one, other) = (tempfile::tempdir(), tempfile::tempdir());
        let (one, other) = (one.expect("a directory"), other.expect("a directory"));
        let mut named = files(one.path(), &rcgen::PKCS_ECDSA_P256_SHA256);
        named.private_key = files(other.path(), &rcgen::PKCS_ECDSA_P256_SHA256).private_key;
        let error = Holder::load(&named).err().expect("is refused").to_string();
        assert!(
            error.contains("does not belong to the certificate"),
            "{error}"
        );
        std::fs::write(&named.certificate, pem("X", b"x")).expect("written");
        let error = Holder::load(&named).err().expect("is refused").to_string();
        assert!(error.contains("no certificates found"), "{error}");
    }

    #[test]
    fn read_challenge_of_invalid_json_fails() {
        for text in [
            "",
            "[]",
            r#"{"rsa_signature":{}}"#,
            r#"{"rsa_signature":{"nonce":"AAAA"}}"#,
            r#"{"rsa_signature":{"nonce":"!"}}"#,
        ] {
            assert!(read_challenge(text.as_bytes()).is_err(), "{text}");
        }
    }
}
