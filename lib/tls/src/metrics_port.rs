//! TLS of the metrics port. Health checks may share it, and the kubelet has no client certificate.
//! So a client may still use plain HTTP there, but receives no metrics.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use arc_swap::ArcSwapOption;
use chancery_conditions::catalogue::process::WEB_CERTIFICATE_FAILING;
use chancery_identity::id::SpiffeId;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls::{CertificateError, RootCertStore};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::client_check::{server_config, verifier};
use crate::files::FileCertificate;
use crate::metrics_settings::{INTERVAL, MetricsTlsSettings};
use crate::roots_file::read_usable_roots;

/// The response to a request for metrics in clear text.
pub const NEEDS_TLS: &str = "metrics are served only over TLS; use https";
/// First byte of a TLS connection (RFC 8446 §5.1). No HTTP request begins with it.
const HANDSHAKE: u8 = 22;

type Verifier = Arc<dyn ClientCertVerifier>;

/// What the server or the agent currently knows about X.509-SVIDs.
pub trait Svids: Send + Sync {
    /// Its own SVID.
    fn own(&self) -> Option<Arc<dyn ResolvesServerCert>>;

    /// The ID of a client.
    ///
    /// # Errors
    /// The SVID is invalid or locked, or its CA cannot grant rights here.
    fn verify(&self, chain: &[CertificateDer<'_>], from: SocketAddr) -> anyhow::Result<SpiffeId>;
}

/// Cheap to clone.
#[derive(Clone)]
pub struct MetricsTls {
    certificate: Option<Arc<FileCertificate>>,
    /// Empty while `client_ca_file` is unusable: a CA that was removed must not stay trusted.
    by_ca: Arc<ArcSwapOption<Verifier>>,
    authorized_ids: Arc<[SpiffeId]>,
    svids: Arc<dyn Svids>,
}

impl MetricsTlsSettings {
    /// # Errors
    /// A file cannot be used.
    pub fn check_files(&self) -> anyhow::Result<()> {
        self.files.clone().map(FileCertificate::load).transpose()?;
        read_cas(self.client_ca_file.as_deref()).map(drop)
    }

    /// Reads the files, and adds the tasks that read them again.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn start(
        &self,
        svids: Arc<dyn Svids>,
        tasks: &mut JoinSet<()>,
    ) -> anyhow::Result<MetricsTls> {
        let cas = read_cas(self.client_ca_file.as_deref())?;
        let tls = MetricsTls {
            certificate: self.files.clone().map(FileCertificate::load).transpose()?,
            by_ca: Arc::new(ArcSwapOption::from_pointee(cas)),
            authorized_ids: self.authorized_ids.as_slice().into(),
            svids,
        };
        if let Some(certificate) = tls.certificate.clone() {
            tasks.spawn(certificate.follow());
        }
        if let Some(path) = self.client_ca_file.clone() {
            tasks.spawn(follow_cas(path, Arc::clone(&tls.by_ca)));
        }
        Ok(tls)
    }
}

/// Returns the stream, and whether its client may read metrics. The caller limits the time.
pub async fn accept(
    tls: Option<MetricsTls>,
    stream: TcpStream,
) -> Option<(Either<TcpStream, TlsStream<TcpStream>>, bool)> {
    let Some(tls) = tls else {
        return Some((Either::Left(stream), true));
    };
    let mut first = [0];
    stream.peek(&mut first).await.ok()?;
    if first != [HANDSHAKE] {
        return Some((Either::Left(stream), false));
    }
    let from = stream.peer_addr().ok()?;
    Box::pin(tls.handshake(stream, from))
        .await
        .inspect_err(|error| tracing::debug!(%from, %error, "TLS handshake for metrics failed"))
        .map(|stream| (Either::Right(stream), true))
        .ok()
}

impl MetricsTls {
    async fn handshake(
        self,
        stream: TcpStream,
        from: SocketAddr,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let certificate: Arc<dyn ResolvesServerCert> = match self.certificate {
            Some(files) => files,
            None => self.svids.own().context("this program has no SVID")?,
        };
        let clients = if self.authorized_ids.is_empty() {
            let cas = self.by_ca.load_full();
            Arc::unwrap_or_clone(cas.context("client_ca_file is unusable")?)
        } else {
            verifier(Box::new(move |chain| {
                let error = match self.svids.verify(chain, from) {
                    Ok(id) if self.authorized_ids.contains(&id) => return Ok(()),
                    Ok(id) => anyhow!("{id} is not in metrics.tls.authorized_spiffe_ids"),
                    Err(error) => error,
                };
                tracing::debug!(%from, %error, "refused the SVID of a client for metrics");
                Err(CertificateError::ApplicationVerificationFailure.into())
            }))
        };
        let acceptor = Arc::new(server_config(certificate, clients)?).into();
        Ok(crate::accept("metrics", &acceptor, stream).await?)
    }
}

fn read_cas(path: Option<&Path>) -> anyhow::Result<Verifier> {
    let Some(path) = path else {
        return Ok(WebPkiClientVerifier::no_client_auth());
    };
    let name = path.display();
    let (cas, _) = read_usable_roots(path).map_err(|e| anyhow!("client_ca_file {name}: {e}"))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(cas.iter().map(|ca| ca.der().into()));
    WebPkiClientVerifier::builder_with_provider(roots.into(), crate::provider())
        .build()
        .map_err(|e| anyhow!("client_ca_file {name}: {e}"))
}

async fn follow_cas(path: PathBuf, current: Arc<ArcSwapOption<Verifier>>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let path = path.clone();
        if let Ok(read) = spawn_blocking(move || read_cas(Some(&path))).await {
            WEB_CERTIFICATE_FAILING.set("metrics.tls.client_ca_file", read.as_ref().err());
            current.store(read.ok().map(Arc::new));
        }
    }
}
