//! HTTP requests to Vault, each on its own connection. Redirects are not followed, so a token only
//! goes to the configured server.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use chancery_base::environment::Clock;
use chancery_base::secrets;
use chancery_client::proxy::Proxy;
use chancery_identity::pem;
use chancery_transport::TlsClock;
use chancery_transport::roots_file::{read_chain, read_roots};
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::crypto::aws_lc_rs;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use super::{VaultAuth, VaultSettings, answer};
use crate::upstream::{CALL_LIMIT, UpstreamError};

/// Largest answer.
const ANSWER_BYTES_MAX: usize = 1 << 20;

type Failed = Box<dyn std::error::Error + Send + Sync>;

/// The URL of a server: HTTPS, or HTTP to a loopback address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VaultAddress {
    tls: bool,
    /// As in the `Host` header.
    authority: String,
    host: String,
    port: u16,
    /// Path before `/v1`, without a final slash.
    prefix: String,
}

impl VaultAddress {
    /// Parses a URL.
    ///
    /// # Errors
    /// What is wrong, to follow the name of the configuration key.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const NO_URL: &str = "must be a URL like \"https://vault.example.org:8200\"";
        let url: Uri = text.parse().map_err(|_| NO_URL)?;
        let authority = url.authority().ok_or(NO_URL)?;
        let host = authority.host().trim_matches(['[', ']']);
        let is_loopback = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let (tls, default_port) = match url.scheme_str() {
            Some("https") => (true, 443),
            Some("http") if is_loopback => (false, 80),
            Some("http") => return Err("must use https, unless the host is 127.0.0.1 or [::1]"),
            _ => return Err(NO_URL),
        };
        // Also refuses a user name, and a port that is not a number.
        let port = match authority.as_str().strip_prefix(authority.host()) {
            Some("") => default_port,
            Some(port) if port.starts_with(':') => port[1..].parse().map_err(|_| NO_URL)?,
            _ => return Err(NO_URL),
        };
        if url.query().is_some() || ServerName::try_from(host).is_err() {
            return Err(NO_URL);
        }
        Ok(Self {
            tls,
            authority: authority.to_string(),
            host: host.to_owned(),
            port,
            prefix: url.path().trim_end_matches('/').to_owned(),
        })
    }

    /// Whether connections use TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.tls
    }
}

/// Returns a mount point or namespace without its outer slashes.
///
/// # Errors
/// What is wrong, to follow the name of the configuration key.
pub fn check_mount_point(text: &str) -> Result<String, &'static str> {
    let path = text.trim_matches('/');
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.~@+=:".contains(c);
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && name.chars().all(is_allowed);
    match path.split('/').all(is_name) {
        true => Ok(path.to_owned()),
        false => Err("must be a path of letters, digits and `-_.~@+=:`, like \"team-a/pki\""),
    }
}

pub(super) struct Client {
    settings: Arc<VaultSettings>,
    proxy: Proxy,
    clock: Arc<dyn Clock>,
}

impl Client {
    pub(super) fn new(
        settings: VaultSettings,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, UpstreamError> {
        let proxy = Proxy::of_process();
        Ok(Self {
            settings: Arc::new(settings),
            proxy: proxy.map_err(|error| UpstreamError::Unusable(error.to_string()))?,
            clock,
        })
    }

    pub(super) fn settings(&self) -> &VaultSettings {
        &self.settings
    }

    /// Reads `/v1/PATH` without a token.
    pub(super) async fn get(&self, path: &str) -> Result<Bytes, UpstreamError> {
        self.call(Method::GET, path, None, Bytes::new()).await
    }

    /// Writes to `/v1/PATH`.
    pub(super) async fn post(
        &self,
        path: &str,
        token: Option<&str>,
        body: &serde_json::Value,
    ) -> Result<Bytes, UpstreamError> {
        let body = body.to_string().into();
        self.call(Method::POST, path, token, body).await
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: Bytes,
    ) -> Result<Bytes, UpstreamError> {
        let what = format!("Vault at {}, {path}", self.settings.address.authority);
        let unreachable = |why: String| UpstreamError::Unreachable(format!("{what}: {why}"));
        let request = self.request(method, path, token, body)?;
        let answer = tokio::time::timeout(CALL_LIMIT, async {
            let tls = self.tls().await?;
            let answer = self.send(tls, request).await;
            answer.map_err(|error| unreachable(error.to_string()))
        });
        let late = |_| unreachable(format!("no answer within {} s", CALL_LIMIT.as_secs()));
        let (status, body) = answer.await.map_err(late)??;
        if status.is_success() {
            return Ok(body);
        }
        if status.is_redirection() {
            let why = "it redirects; configure the active server, or enable request forwarding";
            return Err(unreachable(why.to_owned()));
        }
        let why = format!("{status}: {}", answer::errors(&body));
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(unreachable(why));
        }
        Err(UpstreamError::Refused(format!("{what}: {why}")))
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: Bytes,
    ) -> Result<Request<Full<Bytes>>, UpstreamError> {
        let address = &self.settings.address;
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}/v1/{path}", address.prefix))
            .header(header::HOST, &address.authority)
            .header(header::CONTENT_TYPE, "application/json")
            // Vault Agent and Vault Proxy can require it.
            .header("x-vault-request", "true");
        if let Some(namespace) = &self.settings.namespace {
            request = request.header("x-vault-namespace", namespace);
        }
        if let Some(token) = token {
            let mut token = HeaderValue::from_str(token).map_err(|_| {
                UpstreamError::Unusable("the Vault token must be one line of text".to_owned())
            })?;
            token.set_sensitive(true);
            request = request.header("x-vault-token", token);
        }
        let request = request.body(Full::new(body));
        request.map_err(|error| UpstreamError::Unusable(format!("request to Vault: {error}")))
    }

    async fn tls(&self) -> Result<Option<TlsConnector>, UpstreamError> {
        if !self.settings.address.tls {
            return Ok(None);
        }
        let (settings, clock) = (Arc::clone(&self.settings), Arc::clone(&self.clock));
        let config = blocking(move || tls_config(&settings, clock)).await?;
        Ok(Some(Arc::new(config).into()))
    }

    async fn send(
        &self,
        tls: Option<TlsConnector>,
        request: Request<Full<Bytes>>,
    ) -> Result<(StatusCode, Bytes), Failed> {
        let VaultAddress { host, port, .. } = &self.settings.address;
        let stream = match tls.is_some() && self.proxy.is_for(host, *port) {
            true => self.proxy.connect(host, *port).await?,
            false => TcpStream::connect((host.as_str(), *port)).await?,
        };
        let Some(tls) = tls else {
            return exchange(stream, request).await;
        };
        let name = ServerName::try_from(host.clone())?;
        exchange(tls.connect(name, stream).await?, request).await
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

/// Reads files on a thread that may block.
pub(super) async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, UpstreamError> {
    let read = tokio::task::spawn_blocking(read).await;
    let read = read.unwrap_or_else(|error| Err(format!("reading files: {error}")));
    read.map_err(UpstreamError::Unusable)
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), Failed> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // Aborted when this function returns.
    let mut driver = JoinSet::new();
    driver.spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?;
    Ok((head.status, body.to_bytes()))
}

fn tls_config(settings: &VaultSettings, clock: Arc<dyn Clock>) -> Result<ClientConfig, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match &settings.ca_certificates {
        Some(path) => {
            let read = read_roots(path).map_err(|e| format!("{} {e}", path.display()))?;
            read.iter().map(|root| root.der().to_vec().into()).collect()
        }
        None => rustls_native_certs::load_native_certs().certs,
    });
    if roots.is_empty() {
        return Err("no CA certificate can verify Vault; set upstream.vault.ca_cert_path".into());
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_details(provider, Arc::new(TlsClock::new(clock)))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots);
    let VaultAuth::Certificate {
        certificate, key, ..
    } = &settings.auth
    else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = read_chain(certificate).map_err(|e| format!("{} {e}", certificate.display()))?;
    let chain = chain.iter().map(|c| CertificateDer::from(c.der().to_vec()));
    let file = secrets::private_key(key).read();
    let der = pem::private_key(&file.map_err(|error| error.to_string())?);
    let der = der.map_err(|error| format!("{}: {error}", key.display()))?;
    let config = builder.with_client_auth_cert(chain.collect(), der);
    config.map_err(|error| format!("{} does not fit its certificate: {error}", key.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_parse_valid_url_has_host_port_and_prefix() {
        for (text, host, port, prefix) in [
            ("https://vault.example.org/", "vault.example.org", 443, ""),
            ("https://[::1]:8200/vault/", "::1", 8200, "/vault"),
            ("http://127.0.0.1:8100", "127.0.0.1", 8100, ""),
        ] {
            let read = VaultAddress::parse(text).unwrap();
            assert_eq!(
                (&*read.host, read.port, &*read.prefix),
                (host, port, prefix)
            );
        }
    }

    #[test]
    fn address_parse_unsafe_or_malformed_url_is_refused() {
        for text in [
            "",
            "vault:8200",
            "http://vault:8200",
            "https://vault:secret@vault",
            "https://vault:99999",
            "https://vault/?a=b",
        ] {
            assert!(VaultAddress::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn check_mount_point_refuses_what_changes_the_url() {
        assert_eq!(check_mount_point("/a/pki/").as_deref(), Ok("a/pki"));
        for text in ["", "a//b", "../sys", "a?b", "a b", "a%2f"] {
            assert!(check_mount_point(text).is_err(), "{text}");
        }
    }
}
