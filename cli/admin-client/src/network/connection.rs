//! One HTTP/2 connection to a node.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_api::chancery::access::v1::sign_ins_client::SignInsClient;
use chancery_api::chancery::access::v1::{GetDiscoveryRequest, GetDiscoveryResponse};
use chancery_base::environment::{Clock as _, SystemClock};
use chancery_base::printable;
use chancery_client::proxy::Proxy;
use chancery_client::wire;
use http::{Request, Response, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tonic::{Code, Status};

use super::trust;
use crate::connect::innermost;
use crate::notices::STALE;

/// Longest wait for a connection and its first response. A node without a quorum answers sooner.
const OPEN_DEADLINE: Duration = Duration::from_secs(6);

/// Pings detect a node that hangs during a call. SPIRE's servers close the connection if a call
/// takes more than four intervals.
const PING_INTERVAL: Duration = Duration::from_secs(4);
const PING_DEADLINE: Duration = Duration::from_secs(3);

/// A connection to a node that has answered a call.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) address: String,
    /// Hash of the key in the node's certificate, in hex.
    pub(super) key_sha256: String,
    /// The response to `GetDiscovery`; `None` from a SPIRE server.
    pub(super) discovery: Arc<Result<Option<GetDiscoveryResponse>, Status>>,
    /// Whether that response was neither an error nor marked as stale.
    pub(super) has_quorum: bool,
    sender: SendRequest<Body>,
    /// Boot time of the last response.
    used_at: Arc<Mutex<Duration>>,
}

/// Why a call has no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    /// The node has not received the call.
    #[error(transparent)]
    NotSent(hyper::Error),
    /// The node may have received it.
    #[error(transparent)]
    Lost(hyper::Error),
}

impl Connection {
    /// Connects and calls `GetDiscovery`.
    ///
    /// # Errors
    /// `HOST:PORT: CAUSE`.
    pub(super) async fn open(
        address: String,
        tls: Arc<ClientConfig>,
        proxy: Arc<Proxy>,
    ) -> Result<Self, String> {
        let opened =
            tokio::time::timeout(OPEN_DEADLINE, Self::discover(&address, tls, &proxy)).await;
        let opened = opened
            .unwrap_or_else(|_| Err(format!("no answer within {} s", OPEN_DEADLINE.as_secs())));
        opened.map_err(|cause| format!("{address}: {}", printable(&cause)))
    }

    pub(super) fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Time since the last response.
    pub(super) fn idle_for(&self) -> Duration {
        let used_at = *self.used_at.lock().unwrap_or_else(PoisonError::into_inner);
        SystemClock.boottime().saturating_sub(used_at)
    }

    pub(super) async fn send(&self, request: Request<Body>) -> Result<Response<Body>, SendError> {
        let response = send(self.sender.clone(), request).await?;
        *self.used_at.lock().unwrap_or_else(PoisonError::into_inner) = SystemClock.boottime();
        Ok(response)
    }

    async fn discover(
        address: &str,
        tls: Arc<ClientConfig>,
        proxy: &Proxy,
    ) -> Result<Self, String> {
        let (sender, key_sha256) = handshake(address, tls, proxy).await?;
        let service = tower::service_fn(|request| send(sender.clone(), request));
        let request = wire::request(GetDiscoveryRequest {}, OPEN_DEADLINE);
        let (discovery, has_quorum) = match SignInsClient::new(service).get_discovery(request).await
        {
            Ok(response) => {
                let has_quorum = !response.metadata().contains_key(STALE);
                (Ok(Some(response.into_inner())), has_quorum)
            }
            Err(status) if std::error::Error::source(&status).is_some() => {
                return Err(innermost(&status));
            }
            Err(status) if status.code() == Code::Unimplemented => (Ok(None), true),
            Err(status) => (Err(status), false),
        };
        Ok(Self {
            address: address.to_owned(),
            key_sha256,
            discovery: Arc::new(discovery),
            has_quorum,
            sender,
            used_at: Arc::new(Mutex::new(SystemClock.boottime())),
        })
    }
}

/// Also returns the hash of the node's key.
async fn handshake(
    address: &str,
    tls: Arc<ClientConfig>,
    proxy: &Proxy,
) -> Result<(SendRequest<Body>, String), String> {
    let invalid = || "not a host and a port".to_owned();
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let port = port.parse().map_err(|_| invalid())?;
    // The name is for TLS routers (SNI). It is not compared with the certificate.
    let name = ServerName::try_from(host.to_owned()).map_err(|_| invalid())?;

    let stream = proxy.connect(host, port).await;
    let stream = stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    let stream = stream.map_err(|error| error.to_string())?;
    let stream = TlsConnector::from(tls).connect(name, stream).await;
    let stream = stream.map_err(|error| trust::explain(&error))?;
    let certificate = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first);
    let key_sha256 = certificate
        .and_then(|certificate| chancery_client::node_keys::key_sha256(certificate).ok());

    let (sender, driver) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_DEADLINE)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|error| innermost(&error))?;
    // The calls report errors of the connection.
    tokio::spawn(driver);
    Ok((sender, key_sha256.unwrap_or_default()))
}

async fn send(
    mut sender: SendRequest<Body>,
    mut request: Request<Body>,
) -> Result<Response<Body>, SendError> {
    let mut uri = Uri::from_static("https://server").into_parts();
    uri.path_and_query = request.uri().path_and_query().cloned();
    *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();
    match sender.try_send_request(request).await {
        Ok(response) => Ok(response.map(Body::new)),
        Err(error) if error.message().is_some() => Err(SendError::NotSent(error.into_error())),
        Err(error) => Err(SendError::Lost(error.into_error())),
    }
}
