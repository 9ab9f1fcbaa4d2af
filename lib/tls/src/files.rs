//! A certificate from files, which are read again when they change.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use chancery_base::secret_file::SecretFileError;
use chancery_base::{environment, secrets};
use chancery_conditions::catalogue::process::WEB_CERTIFICATE_FAILING;
use chancery_identity::x509_svid::read_validity;
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::pem::{self, PemError};
use crate::roots_file::{RootsFileError, read_certificates};

/// Paths of a certificate chain and its private key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The chain, the server's own certificate first.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
    /// How often the files are read.
    pub interval: Duration,
}

/// Why the files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// The certificate cannot be read.
    #[error("{}: {cause}", path.display())]
    Certificate {
        /// Its file.
        path: PathBuf,
        /// The cause.
        cause: RootsFileError,
    },
    /// The key cannot be read, or others can read it.
    #[error("{0}")]
    Key(SecretFileError),
    /// The contents do not fit.
    #[error("{} and {}: {cause}", certificate.display(), key.display())]
    Pem {
        /// File with the certificate.
        certificate: PathBuf,
        /// File with the key.
        key: PathBuf,
        /// The cause.
        cause: PemError,
    },
}

impl CertificateFiles {
    /// Reads both files.
    ///
    /// # Errors
    /// [`FilesError`].
    pub fn read(&self) -> Result<CertifiedKey, FilesError> {
        let chain =
            read_certificates(&self.certificate).map_err(|cause| FilesError::Certificate {
                path: self.certificate.clone(),
                cause,
            })?;
        let key = secrets::private_key(&self.key).read();
        let key = key.map_err(FilesError::Key)?;
        pem::with_key(chain, &key).map_err(|cause| FilesError::Pem {
            certificate: self.certificate.clone(),
            key: self.key.clone(),
            cause,
        })
    }
}

/// Why clients refuse a certificate at this time (Unix seconds), if they do.
pub fn untimely(certified: &CertifiedKey, now: i64) -> Option<String> {
    let (begin, end) = read_validity(certified.cert.first()?).ok()?;
    let rfc3339 = |at| {
        OffsetDateTime::from_unix_timestamp(at)
            .ok()?
            .format(&Rfc3339)
            .ok()
    };
    if now > end {
        let end = rfc3339(end)?;
        return Some(format!("the certificate expired at {end}; renew it"));
    }
    let from = rfc3339(begin)?;
    (now < begin)
        .then(|| format!("the certificate is not valid before {from}; check this machine's clock"))
}

/// Whether clients accept a certificate for the host of a URL.
pub fn is_for_host(certified: &CertifiedKey, host: &str) -> bool {
    let name = ServerName::try_from(host.trim_matches(['[', ']'])).ok();
    let leaf = certified.cert.first();
    let leaf = leaf.and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    leaf.zip(name)
        .is_some_and(|(leaf, name)| verify_server_name(&leaf, &name).is_ok())
}

/// The certificate that the files had when they were last usable.
pub struct FileCertificate {
    files: CertificateFiles,
    current: ArcSwap<CertifiedKey>,
}

impl FileCertificate {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// [`FilesError`].
    pub fn load(files: CertificateFiles) -> Result<Arc<Self>, FilesError> {
        let current = ArcSwap::from_pointee(files.read()?);
        Ok(Arc::new(Self { files, current }))
    }

    /// Reads the files again at each interval. While they are unusable, for example because only
    /// one of them was replaced yet, the last certificate stays. Never returns.
    pub async fn follow(self: Arc<Self>) {
        let mut logged = String::new();
        let condition = WEB_CERTIFICATE_FAILING.scoped(self.files.certificate.to_string_lossy());
        condition.set(untimely(&self.current.load(), environment::now()));
        loop {
            tokio::time::sleep(self.files.interval).await;
            let files = self.files.clone();
            let Ok(read) = tokio::task::spawn_blocking(move || files.read()).await else {
                continue;
            };
            let problem = match read {
                Ok(next) => {
                    if next.cert != self.current.load().cert {
                        self.current.store(Arc::new(next));
                        tracing::info!(file = %self.files.certificate.display(), "serving the new certificate");
                    }
                    String::new()
                }
                Err(error) => error.to_string(),
            };
            if problem != logged && !problem.is_empty() {
                tracing::warn!(error = %problem, "cannot load the new certificate; serving the last one");
            }
            condition.set(match problem.as_str() {
                "" => untimely(&self.current.load(), environment::now()),
                problem => Some(format!("cannot load the new certificate: {problem}")),
            });
            logged = problem;
        }
    }
}

impl fmt::Debug for FileCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FileCertificate").field(&self.files).finish()
    }
}

impl ResolvesServerCert for FileCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}
