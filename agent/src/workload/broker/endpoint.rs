//! Listens for brokers and authenticates them by mutual TLS. The agent presents its own SVID.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use chancery_base::environment;
use chancery_base::unix_socket::Listener;
use chancery_identity::x509_svid::read_svid;
use chancery_tls::client_check::{server_config, verifier};
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tonic::service::Routes;

use super::{Broker, BrokerApi, BrokerSettings, Peer};
use crate::manager::AgentStatus;
use crate::workload::client_svids::{verify, verify_client};
use crate::workload::connection_slots::ConnectionSlot;
use crate::workload::connections::{Http2Server, Services, accept};
use crate::workload::grpc::{Methods as _, Server};
use crate::workload::{Limits, SocketFolders, Workloads, listen_for_group, with_reflection};

const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
/// How often the SVID of an open connection is verified with the current bundles.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);

/// The listeners of the Broker API.
pub(crate) struct Endpoint {
    unix: Option<Listener>,
    tcp: Option<TcpListener>,
    settings: BrokerSettings,
}

impl Endpoint {
    /// # Errors
    /// The agent cannot listen.
    pub(crate) async fn bind(
        settings: BrokerSettings,
        folders: SocketFolders,
    ) -> anyhow::Result<Self> {
        let (mut unix, mut tcp) = (None, None);
        if let Some(path) = &settings.socket_path {
            let key = || format!("broker.socket_path: {}", path.display());
            unix = Some(listen_for_group(path, folders).with_context(key)?);
            tracing::info!(socket = %path.display(), "serving the Broker API");
        }
        if let Some(address) = settings.bind_address {
            let key = || format!("broker.bind_address: cannot listen on {address}");
            tcp = Some(TcpListener::bind(address).await.with_context(key)?);
            tracing::info!(%address, "serving the Broker API");
        }
        Ok(Self {
            unix,
            tcp,
            settings,
        })
    }

    /// Serves brokers until the future is dropped.
    pub(crate) async fn serve(self, workloads: Arc<Workloads>, agent: AgentStatus) {
        let routes = Routes::new(Server::new(BrokerApi {
            workloads: Arc::clone(&workloads),
            reviews_access: self.settings.reviews_access,
        }));
        let connections = |routes, is_tcp| Connections {
            server: Http2Server::new(Services::new(routes), &Limits::of_delegates()),
            is_tcp,
            brokers: self.settings.brokers.as_slice().into(),
            workloads: Arc::clone(&workloads),
            agent: agent.clone(),
        };
        let unix = async {
            let Some(listener) = &self.unix else { return };
            let routes = with_reflection(routes.clone(), &[BrokerApi::NAME]);
            let connections = connections(routes, false);
            loop {
                let stream = accept(|| listener.accept()).await;
                let uid = stream.peer_cred().map(|peer| peer.uid());
                connections.start(stream, uid);
            }
        };
        let tcp = async {
            let Some(listener) = &self.tcp else { return };
            let connections = connections(routes.clone(), true);
            loop {
                let (stream, _) = accept(|| listener.accept()).await;
                // All remote clients count as one user.
                let uid = stream.set_nodelay(true).map(|()| 0);
                connections.start(stream, uid);
            }
        };
        tokio::join!(unix, tcp);
    }
}

/// Serves the connections of one listener.
#[derive(Clone)]
struct Connections {
    server: Http2Server,
    is_tcp: bool,
    brokers: Arc<[Arc<Broker>]>,
    workloads: Arc<Workloads>,
    agent: AgentStatus,
}

impl Connections {
    fn start<S>(&self, stream: S, uid: io::Result<u32>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Some(slot) = self.server.acquire(uid) else {
            return;
        };
        let this = self.clone();
        tokio::spawn(async move {
            if let Err(error) = this.serve(stream, slot).await {
                tracing::debug!(
                    error = format!("{error:#}"),
                    "a broker's TLS handshake failed"
                );
            }
        });
    }

    async fn serve<S>(self, stream: S, slot: Arc<ConnectionSlot>) -> anyhow::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let acceptor = self.acceptor()?;
        let handshake = async move { chancery_tls::accept("broker", &acceptor, stream).await };
        let stream = tokio::select! {
            stream = tokio::time::timeout(HANDSHAKE_LIMIT, handshake) => stream??,
            () = slot.evicted() => return Ok(()),
        };
        let chain = stream
            .get_ref()
            .1
            .peer_certificates()
            .unwrap_or_default()
            .to_vec();
        let svid = read_svid(chain.first().context("no certificate")?)?;
        let broker = self.brokers.iter().find(|b| b.id == svid.id.as_str());
        let peer = Peer {
            broker: Arc::clone(broker.context("not a broker")?),
            is_tcp: self.is_tcp,
            slot: Arc::clone(&slot),
        };
        // Clients without a certificate evict only each other.
        let _guard = slot.open_stream();
        // A broker that loses its entry must not keep its access.
        let seconds = u64::try_from(svid.not_after - environment::now()).unwrap_or(0);
        let expiry = tokio::time::sleep(Duration::from_secs(seconds + 1));
        tokio::select! {
            biased;
            Err(error) = self.while_trusted(&chain) => {
                tracing::warn!(spiffe_id = svid.id.as_str(), %error, "closed the connection of a broker");
            }
            () = self.server.clone().serve(stream, &slot, peer, expiry) => {}
        }
        Ok(())
    }

    /// Fails if a downstream CA signed the SVID, when the broker is locked or rekeyed, or when its root leaves the bundle.
    async fn while_trusted(&self, chain: &[CertificateDer<'_>]) -> anyhow::Result<Infallible> {
        let (mut locks, connected_at) = (self.workloads.locks.subscribe(), environment::now());
        loop {
            verify_client(&self.workloads, &self.agent, chain, connected_at)?;
            tokio::time::timeout(VERIFY_INTERVAL, locks.changed())
                .await
                .unwrap_or(Ok(()))?;
        }
    }

    /// With the current SVID and bundles.
    fn acceptor(&self) -> anyhow::Result<TlsAcceptor> {
        let brokers = Arc::clone(&self.brokers);
        let snapshot = Arc::clone(&self.workloads.index()?.snapshot);
        let is_broker = verifier(Box::new(move |chain| {
            let id = verify(&snapshot, chain, environment::now())?.id;
            if !brokers.iter().any(|broker| broker.id == id.as_str()) {
                let spiffe_id = id.as_str();
                tracing::warn!(spiffe_id, "refused a client that is not in broker.brokers");
                return Err(CertificateError::ApplicationVerificationFailure.into());
            }
            Ok(())
        }));
        let key = SingleCertAndKey::from(self.agent.certified_key()?);
        let mut config = server_config(Arc::new(key), is_broker)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config).into())
    }
}
