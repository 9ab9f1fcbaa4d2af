//! Sends one HTTP/1.1 request over a new connection.

use std::sync::Arc;

use crate::proxy::Proxy;
use bytes::Bytes;
use http::request::Builder;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use url::{Host, Position, Url};

/// The CA certificates that this machine trusts for the web.
///
/// # Errors
/// There are none.
pub fn web_roots() -> Result<RootCertStore, String> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let why = found.errors.first().map(|error| format!(": {error}"));
        let why = why.unwrap_or_default();
        return Err(format!(
            "this machine has no CA certificates{why}; install the package ca-certificates"
        ));
    }
    Ok(roots)
}

/// TLS for servers with a certificate of `roots`.
pub fn tls_config(roots: RootCertStore) -> Result<Arc<ClientConfig>, String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config))
}

/// The beginning of a request for a URL.
pub fn request(method: Method, url: &Url) -> Builder {
    let host = &url[Position::BeforeHost..Position::AfterPort];
    let path = &url[Position::BeforePath..Position::AfterQuery];
    let request = Request::builder().method(method).uri(path);
    request.header(header::HOST, host)
}

/// Sends a request to the server of `url`, with TLS if there is a configuration. The caller limits
/// the time.
///
/// # Errors
/// As [`send`].
pub async fn send_to(
    (url, tls, proxy): (&Url, Option<Arc<ClientConfig>>, &Proxy),
    request: Builder,
    body: Bytes,
    bytes_max: usize,
) -> Result<Response<Bytes>, String> {
    let host = match url.host().ok_or("the URL has no host")? {
        // The brackets of an IPv6 address belong to the URL.
        Host::Ipv6(ip) => ip.to_string(),
        host => host.to_string(),
    };
    let port = url.port_or_known_default().unwrap_or(443);
    let stream = proxy.connect(&host, port).await;
    let stream = stream.map_err(|e| format!("cannot connect: {e}"))?;
    let Some(tls) = tls else {
        return send(stream, request, body, bytes_max).await;
    };
    let name = ServerName::try_from(host).map_err(|e| e.to_string())?;
    let stream = tokio_rustls::TlsConnector::from(tls).connect(name, stream);
    let stream = stream.await.map_err(|e| format!("TLS: {e}"))?;
    send(stream, request, body, bytes_max).await
}

/// Sends a request, and reads a response of at most `bytes_max`.
///
/// # Errors
/// The reason in one line.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Builder,
    body: Bytes,
    bytes_max: usize,
) -> Result<Response<Bytes>, String> {
    let request = request.body(Full::new(body)).map_err(|e| e.to_string())?;
    let handshake = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|e| e.to_string())?;
    // Aborted when this function returns.
    let mut driver = JoinSet::new();
    driver.spawn(connection);
    let response = sender.send_request(request).await;
    let (head, body) = response.map_err(|e| e.to_string())?.into_parts();
    let body = Limited::new(body, bytes_max).collect().await;
    let body = body.map_err(|e| format!("the response is incomplete or too large: {e}"))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}
