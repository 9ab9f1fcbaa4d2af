//! An existing CA as upstream, with its key in a file or in a token.
//!
//! Its files are read at every use, so they can be replaced while the server runs. If they do not
//! belong together, nothing is signed; earlier contents are not used instead.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_base::environment::Clock;
use chancery_base::errors::chain as with_causes;
use chancery_conditions::catalogue::authorities::UPSTREAM_BUNDLE_INCOMPLETE;
use chancery_hsm::{KeyId, KeyRef, ReconnectingSigner};
use chancery_identity::bundle::{self, Bundle, JwtAuthority};
use chancery_identity::csr::{Csr, CsrError};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::pki::{Certificate, ChainError, chains, defect};
use chancery_identity::x509_svid::{IssuerFacts, Profile, verify_certificate_signature};
use chancery_transport::roots_file::{RootsFileError, read_chain, read_usable_roots};
use tokio::sync::{mpsc, watch};

use super::disk::KeyFile;
use super::pkcs11::TokenKey;
use super::{CALL_LIMIT, DiskSettings, KeysInUse, Minted, Pkcs11Settings, Upstream, UpstreamError};
use crate::issue::{
    CertificateRequest, Draw, IssueError, SigningKey, Subject, X509Authority, prepare_certificate,
};

/// How often the files are checked for a changed trust bundle.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// A new bundle is used if it is still the same after this time: a file may be half written.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The private key of an existing CA.
#[tonic::async_trait]
pub(super) trait CaKey: std::fmt::Debug + Send + Sync {
    /// Signs `message` with the private key of `key`, the public key in the CA's certificate, in
    /// X.509 encoding. The caller verifies the signature.
    async fn sign(&self, key: &SigningKey, message: &[u8]) -> Result<Vec<u8>, UpstreamError>;
}

/// An upstream CA that consists of a certificate and a key.
#[derive(Debug)]
pub struct ExistingCa {
    kind: &'static str,
    files: Arc<Files>,
    /// `None` if it is offline.
    key: Option<Box<dyn CaKey>>,
    clock: Arc<dyn Clock>,
}

impl ExistingCa {
    /// A CA with its key in a file.
    #[must_use]
    pub fn on_disk(
        settings: DiskSettings,
        trust_domain: TrustDomain,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            kind: "disk",
            files: Arc::new(Files {
                certificate: settings.certificate,
                bundle: settings.bundle,
                trust_domain,
                ignored: Mutex::default(),
            }),
            key: Some(Box::new(KeyFile {
                path: settings.key,
                may_be_open: settings.key_may_be_open,
            })),
            clock,
        }
    }

    /// A CA with its key in `token`.
    #[must_use]
    pub fn in_token(
        settings: Pkcs11Settings,
        token: Arc<ReconnectingSigner>,
        trust_domain: TrustDomain,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            kind: "pkcs11",
            files: Arc::new(Files {
                certificate: settings.certificate,
                bundle: settings.bundle,
                trust_domain,
                ignored: Mutex::default(),
            }),
            key: Some(Box::new(TokenKey::new(
                token,
                settings.key_label,
                settings.key_id,
            ))),
            clock,
        }
    }

    /// An offline CA, of which only the roots are known.
    #[must_use]
    pub fn offline(roots: PathBuf, trust_domain: TrustDomain, clock: Arc<dyn Clock>) -> Self {
        let files = Files {
            certificate: roots.clone(),
            bundle: Some(roots),
            trust_domain,
            ignored: Mutex::default(),
        };
        Self {
            kind: super::OFFLINE,
            files: Arc::new(files),
            key: None,
            clock,
        }
    }

    /// The CA is the first certificate of its file, or else the lowest one of the chain.
    async fn certify(&self, csr: &[u8], ttl: i64) -> Result<Minted, UpstreamError> {
        let certificates = self.files.look(Files::read).await?.certificates;
        let sorted = chancery_identity::pem::lowest_first(
            certificates.iter().map(Certificate::der).collect(),
        );
        let lowest = certificates
            .iter()
            .position(|c| sorted.first() == Some(&c.der()))
            .unwrap_or(0);
        match self.certify_by(0, csr, ttl).await {
            Err(_) if lowest != 0 => self.certify_by(lowest, csr, ttl).await,
            minted => minted,
        }
    }

    async fn certify_by(
        &self,
        position: usize,
        csr: &[u8],
        ttl: i64,
    ) -> Result<Minted, UpstreamError> {
        let signer = self
            .key
            .as_ref()
            .ok_or_else(|| UpstreamError::Unreachable("it is offline".to_owned()))?;
        let now = self.clock.now_unix_ms().div_euclid(1_000);
        let ca = self
            .files
            .look(move |files| files.read_ca(position, now))
            .await?;
        let unfit = |e: CsrError| UpstreamError::Unusable(format!("request for a CA: {e}"));
        let csr = Csr::parse(csr).map_err(unfit)?;
        csr.verify_signature().map_err(unfit)?;
        let named = |e: IssueError| self.files.refuse(&with_causes(&e));
        let request = CertificateRequest {
            profile: Profile::DownstreamCa,
            id: &SpiffeId::of_trust_domain(&self.files.trust_domain),
            public_key: csr.public_key(),
            subject: Subject::from_name_der(csr.subject_der()).map_err(named)?,
            ttl_seconds: ttl,
        };
        let draw = Draw::new(&*self.clock);
        let prepared = prepare_certificate(&ca.authority, request, &draw).map_err(named)?;
        let key = ca.authority.key();
        let signature = signer.sign(key, prepared.message()).await?;
        let issued = prepared.complete(&signature).map_err(|error| match error {
            IssueError::WrongSignature(_) => self.files.refuse(OTHER_KEY),
            error => named(error),
        })?;
        self.files
            .check_names(&issued.certificate_der, &ca.files, now)?;
        Ok(Minted {
            chain: issued.chain,
            bundle: ca.files.bundle,
        })
    }
}

/// The certificate belongs to another key.
const OTHER_KEY: &str = "is not that of the configured key; replace both files, or configure the key that belongs to it";

#[tonic::async_trait]
impl Upstream for ExistingCa {
    fn kind(&self) -> &'static str {
        self.kind
    }

    fn is_ca(&self) -> bool {
        true
    }

    async fn mint_ca(&self, csr: &[u8], ttl: i64) -> Result<Minted, UpstreamError> {
        within_limit(self.certify(csr, ttl)).await
    }

    async fn configured_roots(&self) -> Result<Bundle, UpstreamError> {
        within_limit(self.files.look(|files| Ok(files.read()?.bundle))).await
    }

    /// An existing CA has no JWT keys.
    async fn publish_jwt_key(&self, _: &JwtAuthority) -> Result<(), UpstreamError> {
        Ok(())
    }

    async fn follow(
        &self,
        _: watch::Receiver<KeysInUse>,
        bundles: mpsc::Sender<Bundle>,
    ) -> UpstreamError {
        let (mut told, mut seen) = (None, None);
        loop {
            let bundle = match self.configured_roots().await {
                Ok(bundle) => Some(bundle),
                Err(error) => return error,
            };
            let is_news = bundle != told;
            if is_news
                && bundle == seen
                && let Some(settled) = bundle.clone()
            {
                if bundles.send(settled).await.is_err() {
                    return UpstreamError::not_followed();
                }
                told.clone_from(&bundle);
            }
            seen = bundle;
            let pause = if is_news { SETTLE_TIME } else { LOOK_INTERVAL };
            tokio::time::sleep(pause).await;
        }
    }
}

async fn within_limit<T>(
    call: impl Future<Output = Result<T, UpstreamError>>,
) -> Result<T, UpstreamError> {
    let ended = tokio::time::timeout(CALL_LIMIT, call).await;
    ended.unwrap_or_else(|_| {
        let why = format!("no answer within {} s", CALL_LIMIT.as_secs());
        Err(UpstreamError::Unreachable(why))
    })
}

/// The certificate files of a CA.
#[derive(Debug)]
struct Files {
    certificate: PathBuf,
    bundle: Option<PathBuf>,
    trust_domain: TrustDomain,
    /// The unusable roots that were logged last. The files are read every few seconds.
    ignored: Mutex<Vec<String>>,
}

/// A CA whose files belong together.
#[derive(Debug)]
struct Ca {
    authority: Arc<X509Authority>,
    files: Content,
}

/// The content of the files.
#[derive(Debug)]
struct Content {
    /// The CA's certificate and those above it.
    certificates: Vec<Certificate>,
    roots: Vec<Certificate>,
    /// The same roots.
    bundle: Bundle,
}

impl Files {
    /// Reads files on a thread that may block.
    async fn look<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<T, UpstreamError> + Send + 'static,
    ) -> Result<T, UpstreamError> {
        let files = Arc::clone(self);
        let read = tokio::task::spawn_blocking(move || read(&files)).await;
        read.unwrap_or_else(|e| Err(UpstreamError::Unusable(format!("reading files: {e}"))))
    }

    fn refuse(&self, why: &str) -> UpstreamError {
        refuse(&self.certificate, why)
    }

    /// Reads the files. Roots that cannot be in a trust bundle are ignored, because SPIRE's agents
    /// would drop the whole bundle.
    fn read(&self) -> Result<Content, UpstreamError> {
        let unusable = |path: &Path, e: RootsFileError| refuse(path, &e.to_string());
        let certificates =
            read_chain(&self.certificate).map_err(|e| unusable(&self.certificate, e))?;
        let (mut roots, ignored) = match &self.bundle {
            Some(path) => read_usable_roots(path).map_err(|e| unusable(path, e))?,
            None if is_self_signed(&certificates) => (certificates.clone(), Vec::new()),
            None => {
                return Err(self.refuse(
                    "is not one self-signed certificate: name the roots in bundle_file_path",
                ));
            }
        };
        let mut ignored: Vec<_> = ignored.iter().map(ToString::to_string).collect();
        let mut bundle = Bundle::new(self.trust_domain.clone());
        roots.retain(|root| {
            let authority = bundle::X509Authority::new(root.der().to_vec(), false);
            match authority {
                Ok(known) if bundle.x509_authorities.contains(&known) => return false,
                Ok(authority) => bundle.x509_authorities.push(authority),
                Err(error) => {
                    ignored.push(format!("root \"{}\": {error}", root.subject()));
                    return false;
                }
            }
            true
        });
        if let (Some(error), true) = (ignored.first(), roots.is_empty()) {
            return Err(refuse(self.roots_path(), error));
        }
        self.report(ignored);
        Ok(Content {
            certificates,
            roots,
            bundle,
        })
    }

    fn roots_path(&self) -> &Path {
        self.bundle.as_ref().unwrap_or(&self.certificate)
    }

    /// Logs ignored roots when they change.
    fn report(&self, ignored: Vec<String>) {
        let mut reported = self.ignored.lock().unwrap_or_else(PoisonError::into_inner);
        for error in ignored.iter().filter(|error| !reported.contains(error)) {
            let path = self.roots_path().display();
            tracing::warn!(%path, %error, "ignoring a root certificate of the upstream CA");
        }
        let path = self.roots_path().display();
        match ignored.first() {
            // Noted, because only the leader keeps reading the file.
            Some(error) => {
                let cause = format!("a root certificate in {path} is ignored: {error}");
                UPSTREAM_BUNDLE_INCOMPLETE.note("file", cause);
            }
            None => UPSTREAM_BUNDLE_INCOMPLETE.clear("file"),
        }
        *reported = ignored;
    }

    fn read_ca(&self, position: usize, now: i64) -> Result<Ca, UpstreamError> {
        let files = self.read()?;
        let Some(ca) = files.certificates.get(position) else {
            return Err(self.refuse("holds no certificate"));
        };
        let paths = chains(ca, &files.certificates, &files.roots, now).map_err(|error| {
            let roots = files
                .roots
                .iter()
                .filter(|_| error == ChainError::Unhandled);
            match files
                .certificates
                .iter()
                .chain(roots)
                .find_map(|c| defect(c.der()))
            {
                Some(why) => self.refuse(&format!("cannot be used: {why}")),
                None => self.refuse_chain(&error),
            }
        })?;
        let Some(path) = paths.iter().find(|path| has_room(path)) else {
            return Err(self.refuse(
                "cannot sign CA certificates: its path length constraint, or that of a CA above it, is too short; \
                 with path length 0, use upstream.authority = \"manual\"",
            ));
        };
        // Clients have the root already.
        let sent = path[..path.len() - 1].iter().map(|c| c.der().to_vec());
        let facts =
            IssuerFacts::read_upstream(ca.der()).map_err(|e| self.refuse(&e.to_string()))?;
        let key = KeyRef {
            id: key_id(&facts),
            label: self.certificate.display().to_string(),
        };
        let authority = X509Authority::upstream(key, ca.der().to_vec(), sent.collect());
        Ok(Ca {
            authority: Arc::new(authority.map_err(|e| self.refuse(&with_causes(&e)))?),
            files,
        })
    }

    /// Checks that the name constraints of the CA, and of those above it, allow a new CA certificate
    /// of the trust domain. Otherwise nobody would accept its SVIDs.
    fn check_names(&self, issued: &[u8], ca: &Content, now: i64) -> Result<(), UpstreamError> {
        let issued = Certificate::parse(issued).map_err(|e| self.refuse(&e.to_string()))?;
        chains(&issued, &ca.certificates, &ca.roots, now)
            .map(drop)
            .map_err(|e| self.refuse_chain(&e))
    }

    fn refuse_chain(&self, error: &ChainError) -> UpstreamError {
        match error {
            ChainError::NameConstraint => self.refuse(&format!(
                "may not sign for trust domain {:?}: its name constraints, or those of a CA above it, exclude \"spiffe://{}\"",
                self.trust_domain.as_str(),
                self.trust_domain
            )),
            ChainError::Unhandled => self.refuse(
                "or a CA above it has a critical extension that clients do not support, such as policy constraints that \
                 require a policy; use a CA without it",
            ),
            other => self.refuse(&other.to_string()),
        }
    }
}

/// The id is used only in messages.
fn key_id(facts: &IssuerFacts) -> KeyId {
    let ski = facts.public_key().ski();
    KeyId::new(std::array::from_fn(|at| ski[at]))
}

/// Whether the path length constraints allow one more CA below the first certificate.
fn has_room(path: &[&Certificate]) -> bool {
    (1..).zip(path).all(|(below, certificate): (u32, _)| {
        certificate.path_len().is_none_or(|limit| limit >= below)
    })
}

fn is_self_signed(certificates: &[Certificate]) -> bool {
    let [one] = certificates else { return false };
    IssuerFacts::read_upstream(one.der())
        .is_ok_and(|facts| verify_certificate_signature(one.der(), facts.public_key()).is_ok())
}

/// An error about a file.
pub(super) fn refuse(path: &Path, why: &str) -> UpstreamError {
    UpstreamError::Unusable(format!("{} {why}", path.display()))
}

#[cfg(test)]
pub(super) mod tests;
