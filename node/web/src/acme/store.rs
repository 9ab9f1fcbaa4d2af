//! The state of each domain, on disk and as TLS needs it.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use chancery_api::chancery::web::v1::WebCertificate;
use chancery_base::replace_file;
use chancery_tls::pem::{self, PemError};
use prost::Message as _;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivateKeyDer;

use super::{ACME_TLS, AcmeSettings};

/// Largest state that is read from a disk or a member.
pub(super) const STATE_BYTES_MAX: usize = 256 << 10;
/// Length of a challenge: a SHA-256 digest.
const CHALLENGE_BYTES: usize = 32;

/// Why a state cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file cannot be read or written.
    #[error("{}: {cause}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        cause: io::Error,
    },
    /// This node's configuration does not have the domain.
    #[error("no endpoint of this node gets a certificate for this domain by ACME")]
    Domain,
    /// It is larger than any real one.
    #[error("the state is larger than {STATE_BYTES_MAX} bytes")]
    TooLarge,
    /// The certificate does not fit its key.
    #[error(transparent)]
    Certificate(#[from] PemError),
    /// The certificate's dates cannot be read.
    #[error("the certificate cannot be parsed")]
    Dates,
    /// The challenge is no SHA-256 digest, or its certificate cannot be made.
    #[error("the challenge is invalid: {0}")]
    Challenge(String),
}

/// The certificates that this node's endpoints get by ACME. Cheap to clone.
#[derive(Clone)]
pub struct AcmeStore(Arc<BTreeMap<String, Domain>>);

struct Domain {
    settings: AcmeSettings,
    path: PathBuf,
    /// Held while a state is written, so that the newest one is the last one.
    writing: Mutex<()>,
    current: ArcSwap<Held>,
}

/// The state of a domain.
#[derive(Default)]
pub(super) struct Held {
    pub(super) state: WebCertificate,
    /// The certificate with its key.
    certificate: Option<Arc<CertifiedKey>>,
    /// First and last second of its validity.
    pub(super) validity: Option<(i64, i64)>,
    /// The certificate that answers the challenge.
    challenge: Option<Arc<CertifiedKey>>,
}

impl AcmeStore {
    /// Loads what `folder` has for these domains. An unusable file counts as missing, because the
    /// other members, or the ACME server, have another one.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn open(folder: &Path, domains: Vec<AcmeSettings>) -> Result<Self, StoreError> {
        if !domains.is_empty() {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
            created.map_err(io_error(folder))?;
        }
        let open = |settings: AcmeSettings| {
            let path = folder.join(&settings.domain);
            let held = match fs::read(&path) {
                Ok(bytes) => read(&bytes, &settings.domain),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Held::default()),
                Err(error) => Err(io_error(&path)(error)),
            };
            let held = held.unwrap_or_else(|error| {
                tracing::warn!(file = %path.display(), %error, "the certificate on disk cannot be used; getting another one");
                Held::default()
            });
            let domain = Domain {
                path,
                writing: Mutex::default(),
                current: ArcSwap::from_pointee(held),
                settings,
            };
            (domain.settings.domain.clone(), domain)
        };
        Ok(Self(Arc::new(domains.into_iter().map(open).collect())))
    }

    /// The settings of all domains.
    pub fn domains(&self) -> impl Iterator<Item = &AcmeSettings> {
        self.0.values().map(|domain| &domain.settings)
    }

    /// What this node has for a domain.
    pub(super) fn get(&self, domain: &str) -> Result<Arc<Held>, StoreError> {
        let domain = self.0.get(domain).ok_or(StoreError::Domain)?;
        Ok(domain.current.load_full())
    }

    /// Writes a state and uses it, unless this node has a newer one. Blocks.
    pub(super) fn put(&self, state: WebCertificate) -> Result<(), StoreError> {
        let domain = self.0.get(&state.domain).ok_or(StoreError::Domain)?;
        let _writing = domain
            .writing
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if state.revision <= domain.current.load().state.revision {
            return Ok(());
        }
        let held = Held::new(state)?;
        replace_file(&domain.path, &held.state.encode_to_vec()).map_err(io_error(&domain.path))?;
        domain.current.store(Arc::new(held));
        Ok(())
    }

    /// Serves the certificate of `domain`, and answers challenges for all domains of this node.
    pub fn certificate(&self, domain: &str) -> Arc<AcmeCertificate> {
        Arc::new(AcmeCertificate {
            store: self.clone(),
            domain: domain.to_owned(),
        })
    }
}

/// Parses the file of a domain.
fn read(bytes: &[u8], domain: &str) -> Result<Held, StoreError> {
    if bytes.len() > STATE_BYTES_MAX {
        return Err(StoreError::TooLarge);
    }
    let state = WebCertificate::decode(bytes).map_err(|_| StoreError::Dates)?;
    if state.domain != domain {
        return Err(StoreError::Domain);
    }
    Held::new(state)
}

/// Reads `bytes` as the state of a domain, for the fuzz target.
pub(crate) fn read_as_state(bytes: &[u8]) {
    if let Ok(state) = WebCertificate::decode(bytes) {
        let _ = Held::new(state);
    }
}

impl Held {
    fn new(state: WebCertificate) -> Result<Self, StoreError> {
        let (mut certificate, mut validity) = (None, None);
        if !state.chain.is_empty() {
            let read = pem::certified_key(&state.chain, &state.key)?;
            validity = Some(
                read.cert
                    .first()
                    .and_then(|leaf| dates(leaf))
                    .ok_or(StoreError::Dates)?,
            );
            certificate = Some(Arc::new(read));
        }
        let challenge = match &*state.challenge {
            [] => None,
            digest => Some(Arc::new(challenge(&state.domain, digest)?)),
        };
        Ok(Self {
            state,
            certificate,
            validity,
            challenge,
        })
    }
}

fn dates(der: &[u8]) -> Option<(i64, i64)> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let validity = certificate.validity();
    Some((
        validity.not_before.timestamp(),
        validity.not_after.timestamp(),
    ))
}

/// The self-signed certificate that proves control of `domain` (RFC 8737 §3). Its key does not
/// matter, so each node makes its own.
fn challenge(domain: &str, digest: &[u8]) -> Result<CertifiedKey, StoreError> {
    if digest.len() != CHALLENGE_BYTES {
        return Err(StoreError::Challenge(format!(
            "it has {} bytes",
            digest.len()
        )));
    }
    let failed = |error: rcgen::Error| StoreError::Challenge(error.to_string());
    let mut params = CertificateParams::new([domain.to_owned()]).map_err(failed)?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let certificate = params.self_signed(&key).map_err(failed)?;
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let key = any_supported_type(&key).map_err(|e| StoreError::Challenge(e.to_string()))?;
    Ok(CertifiedKey::new(vec![certificate.der().clone()], key))
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_owned();
    move |cause| StoreError::Io { path, cause }
}

/// The certificate of one domain, for TLS.
pub struct AcmeCertificate {
    store: AcmeStore,
    domain: String,
}

impl fmt::Debug for AcmeCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AcmeCertificate")
            .field(&self.domain)
            .finish()
    }
}

impl ResolvesServerCert for AcmeCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut protocols = hello.alpn().into_iter().flatten();
        if protocols.any(|protocol| protocol == ACME_TLS) {
            // The server connects to port 443 for every domain, whichever endpoint has it.
            let domain = hello.server_name()?.to_ascii_lowercase();
            return self.store.get(&domain).ok()?.challenge.clone();
        }
        self.store.get(&self.domain).ok()?.certificate.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn settings() -> AcmeSettings {
        AcmeSettings {
            directory_url: "https://acme.example/directory".into(),
            domain: "a.example".into(),
            email: None,
            tos_accepted: true,
        }
    }

    fn state(revision: u64) -> WebCertificate {
        let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        WebCertificate {
            domain: "a.example".into(),
            revision,
            chain: made.cert.pem().into(),
            key: made.signing_key.serialize_pem().into(),
            ..WebCertificate::default()
        }
    }

    #[test]
    fn put_newer_state_replaces_older_and_survives_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("acme");
        let store = AcmeStore::open(&folder, vec![settings()]).unwrap();
        let newer = state(2);
        store.put(newer.clone()).unwrap();
        store.put(state(1)).unwrap();
        store.put(state(2)).unwrap();
        assert_eq!(store.get("a.example").unwrap().state, newer);
        let again = AcmeStore::open(&folder, vec![settings()]).unwrap();
        let held = again.get("a.example").unwrap();
        assert_eq!(held.state, newer);
        assert!(held.certificate.is_some() && held.validity.is_some());
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(
            (mode(&folder), mode(&folder.join("a.example"))),
            (0o700, 0o600)
        );
    }

    #[test]
    fn put_invalid_state_keeps_the_current_one() {
        let folder = tempfile::tempdir().unwrap();
        let store = AcmeStore::open(folder.path(), vec![settings()]).unwrap();
        let good = state(1);
        store.put(good.clone()).unwrap();
        let of_other_key = WebCertificate {
            key: state(1).key,
            ..state(2)
        };
        let short = WebCertificate {
            challenge: vec![1],
            ..state(2)
        };
        let other_domain = WebCertificate {
            domain: "../a".into(),
            ..state(2)
        };
        for wrong in [of_other_key, short, other_domain] {
            assert!(store.put(wrong).is_err());
            assert_eq!(store.get("a.example").unwrap().state, good);
        }
        fs::write(folder.path().join("a.example"), "damaged").unwrap();
        let again = AcmeStore::open(folder.path(), vec![settings()]).unwrap();
        assert_eq!(again.get("a.example").unwrap().state.revision, 0);
    }

    #[test]
    fn challenge_certificate_has_the_digest_in_a_critical_extension() {
        let certified = challenge("a.example", &[7; 32]).unwrap();
        let (_, certificate) = x509_parser::parse_x509_certificate(&certified.cert[0]).unwrap();
        let mut extensions = certificate.extensions().iter();
        let found = extensions
            .find(|e| e.oid.to_id_string() == "1.3.6.1.5.5.7.1.31")
            .unwrap();
        assert!(found.critical);
        assert_eq!(found.value, [&[4, 32][..], &[7; 32]].concat());
    }
}
