//! `tpm_devid`: the host proves that the key of its DevID certificate is in a genuine TPM 2.0.
//!
//! A new attestation key certifies the DevID key. The TPM then signs the server's nonce with the
//! DevID key, and decrypts a credential that needs both the endorsement key and the attestation key.

mod device;
mod keys;
pub mod messages;
pub mod public;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use chancery_base::secret_file::SecretFile;
use chancery_identity::pki::Certificate;
use chancery_tls::roots_file::read_certificates;
use zeroize::Zeroizing;

use self::keys::Keys;
use self::messages::{Challenge, NONCE_BYTES, Response};
use self::public::Public;
use super::attestor::{from_json, to_json};
use super::binary::{Base64, Reader};
use super::{AttestorError, NodeAttestor, Session, files};

/// Name of the method.
pub const NAME: &str = "tpm_devid";
/// A TPM chip may need many seconds for each of the three keys that it generates.
const TPM_LIMIT: Duration = Duration::from_secs(120);
/// Largest key blob or part of a challenge. A whole TPM command has at most 4096 bytes.
const BLOB_BYTES_MAX: usize = 2048;

/// The TPM and the files of the DevID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// A device, or the socket of a software TPM. `None`: the only TPM in `/dev`.
    pub device: Option<PathBuf>,
    /// PEM: the DevID certificate, optionally followed by intermediates.
    pub certificate: PathBuf,
    /// The public key blob: `TPMT_PUBLIC`.
    pub public_blob: PathBuf,
    /// The private key blob, which only this TPM can decrypt.
    pub private_blob: PathBuf,
    /// File with the password of the DevID key.
    pub devid_password: Option<PathBuf>,
    /// File with the password of the owner hierarchy.
    pub owner_password: Option<PathBuf>,
    /// File with the password of the endorsement hierarchy.
    pub endorsement_password: Option<PathBuf>,
}

/// The content of the files.
pub struct DevId {
    device: PathBuf,
    /// Leaf first; not empty.
    chain: Vec<Certificate>,
    public: Public,
    private_blob: Vec<u8>,
    password: Zeroizing<Vec<u8>>,
    owner_password: Zeroizing<Vec<u8>>,
    endorsement_password: Zeroizing<Vec<u8>>,
}

/// The attestor. Its keys stay in the TPM until it is dropped.
pub struct TpmDevId {
    payload: Vec<u8>,
    keys: Arc<Mutex<Keys>>,
}

impl DevId {
    /// Reads the files and checks that they belong together. Sends nothing to the TPM.
    ///
    /// # Errors
    /// Names the configuration key and the file.
    pub fn load(settings: &Settings) -> Result<Self, AttestorError> {
        let chain = certificates(&settings.certificate)?;
        let wrong = |why: &str| files::problem("devid_pub_path", &settings.public_blob, why);
        let public = Public::parse(&blob("devid_pub_path", &settings.public_blob)?);
        let public =
            public.ok_or_else(|| wrong("is not the public blob of an RSA or ECC key of a TPM"))?;
        if public.key != *chain[0].key() {
            return Err(wrong(
                "does not belong to the certificate in devid_cert_path",
            ));
        }
        if !public.signs_with_sha256() {
            return Err(wrong(
                "is not a signing key with the scheme RSASSA or ECDSA and SHA-256",
            ));
        }
        Ok(Self {
            chain,
            public,
            private_blob: blob("devid_priv_path", &settings.private_blob)?,
            password: password("devid_password_file", settings.devid_password.as_deref())?,
            owner_password: password(
                "owner_hierarchy_password_file",
                settings.owner_password.as_deref(),
            )?,
            endorsement_password: password(
                "endorsement_hierarchy_password_file",
                settings.endorsement_password.as_deref(),
            )?,
            device: device::find(settings.device.as_deref())?,
        })
    }

    /// The DevID certificate.
    pub fn certificate(&self) -> &Certificate {
        &self.chain[0]
    }
}

impl TpmDevId {
    /// Loads the DevID key into the TPM and certifies it. This is slow, so it happens before the
    /// call to a server begins.
    ///
    /// # Errors
    /// The TPM refused a command.
    pub async fn open(devid: DevId) -> Result<Self, AttestorError> {
        let (keys, payload) = blocking(move || Keys::load(devid)).await?;
        Ok(Self {
            payload: to_json(&payload)?,
            keys: Arc::new(Mutex::new(keys)),
        })
    }
}

#[async_trait]
impl NodeAttestor for TpmDevId {
    fn name(&self) -> &str {
        NAME
    }

    fn may_work_once(&self) -> bool {
        false
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        Ok((self.payload.clone(), Box::new(self)))
    }
}

#[async_trait]
impl Session for &TpmDevId {
    async fn answer(&mut self, challenge: &[u8]) -> Result<Vec<u8>, AttestorError> {
        let Challenge { nonce, activation } = from_json(challenge)?;
        let (credential, secret) = (activation.credential.0, activation.secret.0);
        if nonce.0.len() != NONCE_BYTES || credential.len() + secret.len() > BLOB_BYTES_MAX {
            return Err(AttestorError(
                "the server's challenge has an invalid size".into(),
            ));
        }
        let keys = Arc::clone(&self.keys);
        let response = blocking(move || {
            let mut keys = keys.lock().unwrap_or_else(PoisonError::into_inner);
            Ok(Response {
                signature: Base64(keys.sign(&nonce.0)?),
                credential: Base64(keys.activate(&credential, &secret)?),
            })
        });
        to_json(&response.await?)
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, AttestorError> + Send + 'static,
) -> Result<T, AttestorError> {
    match tokio::time::timeout(TPM_LIMIT, tokio::task::spawn_blocking(work)).await {
        Ok(ended) => ended.map_err(|error| AttestorError::of("TPM", error))?,
        Err(_) => Err(AttestorError(format!(
            "the TPM did not answer within {TPM_LIMIT:?}"
        ))),
    }
}

fn certificates(path: &Path) -> Result<Vec<Certificate>, AttestorError> {
    const KEY: &str = "devid_cert_path";
    let found = read_certificates(path).map_err(|error| files::problem(KEY, path, error))?;
    let parsed = found.iter().map(|der| Certificate::parse(der));
    parsed
        .collect::<Result<_, _>>()
        .map_err(|error| files::problem(KEY, path, error))
}

/// Reads a key blob. `tpm2_create` writes its size before it, SPIRE's provisioning tool does not.
fn blob(key: &str, path: &Path) -> Result<Vec<u8>, AttestorError> {
    let bytes = files::read(key, path)?;
    if bytes.is_empty() || bytes.len() > BLOB_BYTES_MAX {
        return Err(files::problem(
            key,
            path,
            "is empty, or too large for a key blob of a TPM",
        ));
    }
    let mut reader = Reader(&bytes);
    let inner = reader.sized().filter(|_| reader.end().is_some());
    Ok(inner.unwrap_or(&bytes).to_vec())
}

fn password(key: &str, path: Option<&Path>) -> Result<Zeroizing<Vec<u8>>, AttestorError> {
    let read = path.map(|path| SecretFile::password(path, 1..=64).for_root().read());
    let read = read
        .transpose()
        .map_err(|error| AttestorError::of(key, error))?;
    Ok(read.unwrap_or_default())
}

/// Parses a response of a TPM, for the fuzz target.
pub fn is_response(bytes: &[u8]) -> bool {
    [false, true]
        .into_iter()
        .any(|flag| device::Reply::parse(bytes, flag).is_some())
}
