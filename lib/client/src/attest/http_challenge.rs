//! `http_challenge`: the agent serves the server's nonce over HTTP, under its host name.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;

use super::attestor::{from_json, to_json};
use super::{AttestorError, NodeAttestor, Session};

/// Name of the method.
pub const NAME: &str = "http_challenge";
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_LIMIT: Duration = Duration::from_secs(5);

/// Where the agent listens, and where the server reaches it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The name that the agent proves.
    pub hostname: String,
    /// Distinguishes agents behind one reverse proxy.
    pub agent_name: String,
    /// `None`: all addresses.
    pub bind_address: Option<IpAddr>,
    /// 0: any free port.
    pub port: u16,
    /// The port that the server connects to; 0: the port that the agent listens on.
    pub advertised_port: u16,
}

/// The first message.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Payload {
    /// The name that the agent claims.
    pub hostname: String,
    /// Part of the page's path.
    pub agentname: String,
    /// Where the server connects to.
    pub port: i64,
}

/// The server's challenge.
#[derive(Serialize, Deserialize)]
pub struct Challenge {
    /// The text that the agent must serve.
    pub nonce: String,
}

/// The attestor. It holds its port until it is dropped.
pub struct HttpChallenge {
    payload: Payload,
    /// The page has one nonce, so sessions run one after the other.
    listener: Arc<Mutex<TcpListener>>,
}

struct Page {
    path: String,
    listener: Option<OwnedMutexGuard<TcpListener>>,
    /// Aborted when the attestation ends.
    serving: JoinSet<()>,
}

/// Path of the page with the nonce.
pub fn path(agent_name: &str) -> String {
    format!("/.well-known/spiffe/nodeattestor/http_challenge/{agent_name}/challenge")
}

/// Whether servers accept this name of an agent.
pub fn is_agent_name(name: &str) -> bool {
    name.len() <= 32
        && name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

impl HttpChallenge {
    /// Opens the port.
    ///
    /// # Errors
    /// It is in use, or needs privileges.
    pub async fn listen(settings: &Settings) -> Result<Self, AttestorError> {
        let port = settings.port;
        let all = [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()];
        let addresses = settings.bind_address.map_or(all.to_vec(), |one| vec![one]);
        let addresses: Vec<_> = addresses
            .into_iter()
            .map(|ip| std::net::SocketAddr::new(ip, port))
            .collect();
        let failed = |error| AttestorError::of(format!("could not listen on port {port}"), error);
        let listener = TcpListener::bind(addresses.as_slice())
            .await
            .map_err(failed)?;
        let advertised = match settings.advertised_port {
            0 => listener.local_addr().map_err(failed)?.port(),
            port => port,
        };
        Ok(Self {
            payload: Payload {
                hostname: settings.hostname.clone(),
                agentname: settings.agent_name.clone(),
                port: advertised.into(),
            },
            listener: Arc::new(Mutex::new(listener)),
        })
    }
}

#[async_trait]
impl NodeAttestor for HttpChallenge {
    fn name(&self) -> &str {
        NAME
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        let page = Page {
            path: path(&self.payload.agentname),
            listener: Some(Arc::clone(&self.listener).lock_owned().await),
            serving: JoinSet::new(),
        };
        Ok((to_json(&self.payload)?, Box::new(page)))
    }
}

#[async_trait]
impl Session for Page {
    async fn answer(&mut self, challenge: &[u8]) -> Result<Vec<u8>, AttestorError> {
        let Challenge { nonce } = from_json(challenge)?;
        let listener = self.listener.take();
        let listener =
            listener.ok_or_else(|| AttestorError("the server sent a second challenge".into()))?;
        let body = Bytes::from(format!("{nonce}\n"));
        self.serving
            .spawn(serve(listener, self.path.clone().into(), body));
        // The server waits for any message before it requests the page.
        Ok(b"\n".to_vec())
    }
}

async fn serve(listener: OwnedMutexGuard<TcpListener>, path: Arc<str>, body: Bytes) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => continue,
            Err(error) => return tracing::warn!(%error, "http_challenge cannot accept connections"),
        };
        let (path, body) = (Arc::clone(&path), body.clone());
        let page = service_fn(move |request: Request<_>| {
            let mut response = Response::new(Full::new(body.clone()));
            if *request.uri().path() != *path {
                response = Response::default();
                *response.status_mut() = StatusCode::NOT_FOUND;
            }
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .max_buf_size(16 << 10)
            .serve_connection(TokioIo::new(stream), page);
        connections.spawn(tokio::time::timeout(CONNECTION_LIMIT, connection));
    }
}
