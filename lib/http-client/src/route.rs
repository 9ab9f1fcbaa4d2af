//! Opens the connection below TLS.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tower::{Service, ServiceExt as _};
use url::{Host, Url};

use crate::addresses::{Attempt, FailedAddresses};
use crate::error::root_cause;
use crate::proxy::ProxyServer;
use crate::{ErrorKind, Proxy};

/// The addresses of a host share this time, so that one that is silent does not hide the others.
const CONNECT_LIMIT: Duration = Duration::from_secs(6);

/// How a client reaches servers.
#[derive(Debug, Clone)]
pub enum Route {
    /// Through the proxy for the URL, if there is one. Loopback addresses and metadata services
    /// never have one.
    Proxy(Proxy),
    /// Never through a proxy.
    Direct,
    /// At the first of these addresses that accepts a connection, whatever the URL's host is.
    Addresses(Vec<SocketAddr>),
    /// At this Unix socket, whatever the URL's host is.
    Unix(PathBuf),
}

/// The connector of one request.
#[derive(Clone)]
pub(crate) struct Dial {
    route: Arc<Route>,
    proxy: Option<ProxyServer>,
    host: String,
    port: u16,
    has_tls: bool,
    failed: Arc<FailedAddresses>,
    /// Receives the address that accepts the connection.
    server: Arc<OnceLock<SocketAddr>>,
}

impl Dial {
    pub(crate) fn new(route: &Arc<Route>, url: &Url, attempt: &Attempt) -> Result<Self, ErrorKind> {
        let host = match url.host() {
            Some(Host::Ipv6(ip)) => ip.to_string(),
            Some(host) => host.to_string(),
            None => return Err(ErrorKind::Unusable("the URL has no host".to_owned())),
        };
        let port = url.port_or_known_default().unwrap_or_default();
        let has_tls = url.scheme() == "https";
        let proxy = match &**route {
            Route::Proxy(proxy) => proxy.server_for(has_tls, &host, port),
            _ => Ok(None),
        };
        Ok(Self {
            route: Arc::clone(route),
            proxy: proxy.map_err(ErrorKind::Unusable)?.cloned(),
            host,
            port,
            has_tls,
            failed: Arc::clone(&attempt.addresses),
            server: Arc::clone(&attempt.server),
        })
    }

    /// The proxy that receives the request itself. With TLS, a proxy only provides a tunnel.
    pub(crate) fn forwarder(&self) -> Option<&ProxyServer> {
        self.proxy.as_ref().filter(|_| !self.has_tls)
    }

    async fn connect(&self, uri: Uri) -> Result<Box<dyn Io>, String> {
        let text = |error: io::Error| error.to_string();
        Ok(match (&*self.route, &self.proxy) {
            (_, Some(proxy)) if self.has_tls => {
                Box::new(proxy.tunnel(&self.host, self.port).await?)
            }
            (_, Some(proxy)) => Box::new(proxy.connect().await?),
            (Route::Unix(path), _) => Box::new(UnixStream::connect(path).await.map_err(text)?),
            (Route::Addresses(all), _) => {
                let all = self.failed.sorted(all.iter().copied());
                self.connected(TcpStream::connect(&all[..]).await.map_err(text)?)
            }
            (Route::Proxy(_) | Route::Direct, None) => {
                let mut connector = HttpConnector::new_with_resolver(Resolver {
                    failed: Arc::clone(&self.failed),
                    port: self.port,
                });
                connector.enforce_http(false);
                connector.set_nodelay(true);
                connector.set_connect_timeout(Some(CONNECT_LIMIT));
                let stream =
                    connector
                        .oneshot(uri)
                        .await
                        .map_err(|error| {
                            match root_cause(&error) {
                        why if why == "deadline has elapsed" => {
                            "no answer; check the address, firewalls, and whether a proxy is needed"
                                .to_owned()
                        }
                        why => why,
                    }
                        });
                self.connected(stream?.into_inner())
            }
        })
    }

    fn connected(&self, stream: TcpStream) -> Box<dyn Io> {
        if let Ok(address) = stream.peer_addr() {
            self.server.get_or_init(|| address);
        }
        Box::new(stream)
    }
}

/// The system's resolver, with the addresses that have failed last.
#[derive(Clone)]
struct Resolver {
    failed: Arc<FailedAddresses>,
    port: u16,
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let Self { failed, port } = self.clone();
        Box::pin(async move {
            let found = GaiResolver::new().oneshot(name).await?;
            let with_port = found.map(|mut address| {
                address.set_port(port);
                address
            });
            Ok(failed.sorted(with_port).into_iter())
        })
    }
}

impl Service<Uri> for Dial {
    type Response = TokioIo<Stream>;
    type Error = ErrorKind;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, ErrorKind>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ErrorKind>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let dial = self.clone();
        Box::pin(async move {
            let io = dial.connect(uri).await.map_err(ErrorKind::Connect)?;
            let is_forwarded = dial.forwarder().is_some();
            Ok(TokioIo::new(Stream { io, is_forwarded }))
        })
    }
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection of any route.
pub(crate) struct Stream {
    io: Box<dyn Io>,
    /// A proxy needs the whole URL in the request line (RFC 9112 §3.2.2).
    is_forwarded: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
