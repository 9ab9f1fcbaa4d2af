//! A fake Workload API with identities that the test renews.

use std::path::{Path, PathBuf};
use std::pin::Pin;

use anyhow::Context as _;
use chancery_api::workload as api;
use chancery_api::workload::spiffe_workload_api_server::{
    SpiffeWorkloadApi, SpiffeWorkloadApiServer,
};
use chancery_identity::bundle::{pem, pem_certificate};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};
use tokio::net::UnixListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::{UnixListenerStream, WatchStream};
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
type Current = Option<api::X509svidResponse>;

/// The fake agent and its socket.
pub(crate) struct WorkloadApi {
    socket: PathBuf,
    root: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
    current: Current,
    serving: Option<Serving>,
}

struct Serving {
    updates: watch::Sender<Current>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), tonic::transport::Error>>,
}

/// Certificate and key, PEM.
pub(crate) type Pair = (String, String);

impl WorkloadApi {
    /// Starts without an identity.
    pub(crate) fn start(socket: &Path) -> anyhow::Result<Self> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut new = Self {
            socket: socket.to_owned(),
            root: params.self_signed(&key)?.der().to_vec(),
            issuer: Issuer::new(params, key),
            current: None,
            serving: None,
        };
        new.serve()?;
        Ok(new)
    }

    /// Listens, also after [`WorkloadApi::stop`].
    pub(crate) fn serve(&mut self) -> anyhow::Result<()> {
        let listener = UnixListener::bind(&self.socket)?;
        let (updates, receiver) = watch::channel(self.current.clone());
        let (stop, stopped) = oneshot::channel::<()>();
        let service = SpiffeWorkloadApiServer::new(Service(receiver));
        let server = tonic::transport::Server::builder().add_service(service);
        let served =
            server.serve_with_incoming_shutdown(UnixListenerStream::new(listener), async {
                let _ = stopped.await;
            });
        self.serving = Some(Serving {
            updates,
            stop,
            task: tokio::spawn(served),
        });
        Ok(())
    }

    /// Closes all connections, as an agent does at its end.
    pub(crate) async fn stop(&mut self) -> anyhow::Result<()> {
        let serving = self.serving.take().context("it serves")?;
        let _ = serving.stop.send(());
        drop(serving.updates);
        serving.task.await??;
        Ok(std::fs::remove_file(&self.socket)?)
    }

    /// Issues a new certificate with a new key to current and later subscribers.
    pub(crate) fn renew(&mut self) -> anyhow::Result<Pair> {
        self.renew_all(&["workload"])?.pop().context("a pair")
    }

    /// As [`WorkloadApi::renew`], for the identities with these paths.
    pub(crate) fn renew_all(&mut self, paths: &[&str]) -> anyhow::Result<Vec<Pair>> {
        let issued = paths.iter().map(|path| self.issue(path));
        let (svids, pairs) = issued.collect::<anyhow::Result<(Vec<_>, Vec<_>)>>()?;
        self.current = Some(api::X509svidResponse {
            svids,
            ..api::X509svidResponse::default()
        });
        if let Some(serving) = &self.serving {
            serving.updates.send_replace(self.current.clone());
        }
        Ok(pairs)
    }

    fn issue(&self, path: &str) -> anyhow::Result<(api::X509svid, Pair)> {
        let id = format!("spiffe://example.org/{path}");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.subject_alt_names = vec![SanType::URI(id.as_str().try_into()?)];
        let certificate = params.signed_by(&key, &self.issuer)?.der().to_vec();
        let pair = (
            pem_certificate(&certificate),
            pem("PRIVATE KEY", &key.serialize_der()),
        );
        let svid = api::X509svid {
            spiffe_id: id,
            x509_svid: certificate,
            x509_svid_key: key.serialize_der(),
            bundle: self.root.clone(),
            hint: String::new(),
        };
        Ok((svid, pair))
    }
}

struct Service(watch::Receiver<Current>);

fn other<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("no part of this test"))
}

#[tonic::async_trait]
impl SpiffeWorkloadApi for Service {
    type FetchX509SVIDStream = ResponseStream<api::X509svidResponse>;
    type FetchX509BundlesStream = ResponseStream<api::X509BundlesResponse>;
    type FetchJWTBundlesStream = ResponseStream<api::JwtBundlesResponse>;
    type FetchWITSVIDStream = ResponseStream<api::WitsvidResponse>;
    type FetchWITBundlesStream = ResponseStream<api::WitBundlesResponse>;

    async fn fetch_x509svid(
        &self,
        _: Request<api::X509svidRequest>,
    ) -> Result<Response<Self::FetchX509SVIDStream>, Status> {
        let updates = WatchStream::new(self.0.clone());
        let none = || Status::permission_denied("no identity issued");
        Ok(Response::new(Box::pin(
            updates.map(move |current| current.ok_or_else(none)),
        )))
    }

    async fn fetch_x509_bundles(
        &self,
        _: Request<api::X509BundlesRequest>,
    ) -> Result<Response<Self::FetchX509BundlesStream>, Status> {
        other()
    }

    async fn fetch_jwtsvid(
        &self,
        _: Request<api::JwtsvidRequest>,
    ) -> Result<Response<api::JwtsvidResponse>, Status> {
        other()
    }

    async fn fetch_jwt_bundles(
        &self,
        _: Request<api::JwtBundlesRequest>,
    ) -> Result<Response<Self::FetchJWTBundlesStream>, Status> {
        other()
    }

    async fn validate_jwtsvid(
        &self,
        _: Request<api::ValidateJwtsvidRequest>,
    ) -> Result<Response<api::ValidateJwtsvidResponse>, Status> {
        other()
    }

    async fn fetch_witsvid(
        &self,
        _: Request<api::WitsvidRequest>,
    ) -> Result<Response<Self::FetchWITSVIDStream>, Status> {
        other()
    }

    async fn fetch_wit_bundles(
        &self,
        _: Request<api::WitBundlesRequest>,
    ) -> Result<Response<Self::FetchWITBundlesStream>, Status> {
        other()
    }
}
