//! Client of the kubelet. Each request reads the credentials again, because Kubernetes rotates them.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use chancery_base::secret_file::SecretFile;
use chancery_http_client::{Client, ErrorKind, Request, Roots, Route, Tls, TlsFailure};
use chancery_identity::pem;
use chancery_tls::roots_file::read_certificates;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use http_body_util::Full;
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use url::Url;

use crate::pod::{List, Pod};
use crate::{Error, response};

const FILE_BYTES_MAX: usize = 1 << 20;
const LOOPBACK: &str = "127.0.0.1";

/// The kubelet runs on this machine, so the proxy variables do not apply, as in SPIRE.
static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    Client::builder()
        .route(Route::Direct)
        .time_limit(response::TIME_LIMIT)
        .bytes_max(response::BYTES_MAX)
        .build()
});

/// How the kubelet of this node is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kubelet {
    /// On this port of the loopback address, without TLS and credentials.
    ReadOnly(u16),
    /// With TLS.
    Secure(SecurePort),
}

/// The kubelet's port with TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecurePort {
    /// A name or address in its certificate. `None`: the loopback address, and any name.
    pub host: Option<String>,
    /// The port.
    pub port: u16,
    /// CA certificates; `None` accepts any certificate.
    pub ca_file: Option<PathBuf>,
    /// How the client authenticates.
    pub credentials: Credentials,
}

/// Credentials for the kubelet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credentials {
    /// None.
    Anonymous,
    /// The file with the token of a service account.
    Token(PathBuf),
    /// The files with a client certificate and its key.
    Certificate(PathBuf, PathBuf),
}

impl Kubelet {
    /// Checks that the files can be used. Does not connect.
    ///
    /// # Errors
    /// [`Error::Credentials`].
    pub fn check(&self) -> Result<(), Error> {
        match self {
            Self::ReadOnly(_) => Ok(()),
            Self::Secure(port) => port.tls().and(port.authorization()).map(drop),
        }
    }

    /// The pods of the node.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn pods(&self) -> Result<Vec<Pod>, Error> {
        let body = async {
            match self {
                Self::ReadOnly(port) => get(&CLIENT, request("http", LOOPBACK, *port)?).await,
                Self::Secure(port) => port.get_pods().await,
            }
        };
        response::json(body).await.map(List::into_items)
    }
}

impl SecurePort {
    async fn get_pods(&self) -> Result<Bytes, Error> {
        let host = self.host.as_deref().unwrap_or(LOOPBACK);
        let authorization = self.authorization()?.map(|value| (AUTHORIZATION, value));
        let request = request("https", host, self.port)?;
        let request = request.headers(HeaderMap::from_iter(authorization));
        get(&CLIENT.with_tls(self.tls()?), request).await
    }

    fn authorization(&self) -> Result<Option<HeaderValue>, Error> {
        let Credentials::Token(path) = &self.credentials else {
            return Ok(None);
        };
        let token = chancery_base::secrets::service_account_token(path);
        let token = token.map_err(|error| Error::Credentials(error.to_string()))?;
        let value = HeaderValue::try_from(format!("Bearer {}", *token));
        let mut value = value.map_err(|_| unusable(path, "not a token"))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    fn tls(&self) -> Result<Arc<ClientConfig>, Error> {
        let tls = match self.ca_file.as_deref().map(roots).transpose()? {
            Some(roots) if self.host.is_some() => Tls::trusting(roots),
            roots => Tls::trusting_any_name(roots),
        };
        let Credentials::Certificate(chain, path) = &self.credentials else {
            return tls.build().map_err(Error::Credentials);
        };
        let key = SecretFile::document(path, FILE_BYTES_MAX).for_root().read();
        let key = key.map_err(|error| Error::Credentials(error.to_string()))?;
        let key = pem::private_key(&key).map_err(|error| unusable(path, error))?;
        let config = tls.client_certificate(certificates(chain)?, key).build();
        config.map_err(|error| unusable(path, error))
    }
}

fn request(scheme: &str, host: &str, port: u16) -> Result<Request, Error> {
    let invalid = || Error::Name(host.to_owned());
    ServerName::try_from(host).map_err(|_| invalid())?;
    let url = match host.contains(':') {
        true => Url::parse(&format!("{scheme}://[{host}]:{port}/pods")),
        false => Url::parse(&format!("{scheme}://{host}:{port}/pods")),
    };
    url.map(Request::get).map_err(|_| invalid())
}

async fn get(client: &Client, request: Request) -> Result<Bytes, Error> {
    let response = client.send(request).await.map_err(|error| {
        let advice = match error.kind {
            ErrorKind::Tls(TlsFailure::Untrusted) => {
                "; kubelet_ca_path must contain the CA of its certificate, or set source = \"api_server\""
            }
            ErrorKind::Tls(TlsFailure::Name(_)) => {
                "; node_name must be a name in its certificate, or set source = \"api_server\""
            }
            _ => "",
        };
        Error::Connection(format!("the kubelet at {error}{advice}"))
    })?;
    response::body(response.map(Full::new)).await
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found = read_certificates(path).map_err(|error| unusable(path, error))?;
    Ok(found.into_iter().map(Into::into).collect())
}

fn roots(path: &Path) -> Result<Roots, Error> {
    Roots::new(certificates(path)?).ok_or_else(|| unusable(path, "contains no CA certificate"))
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::Credentials(format!("{}: {why}", path.display()))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn pods_from_secure_port_require_known_ca_name_and_token() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            dir.path().join(name)
        };
        let generate = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (own, other) = (generate(), generate());
        let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
        let config = rustls::ServerConfig::builder_with_provider(chancery_tls::default_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let config = config
            .with_single_cert(vec![own.cert.der().clone()], key)
            .unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = tokio::net::TcpListener::bind((LOOPBACK, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = acceptor.accept(stream).await else {
                    continue;
                };
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap().into());
                }
                let code = if request.contains("Bearer good\r\n") {
                    200
                } else {
                    401
                };
                let response =
                    format!("HTTP/1.1 {code} X\r\ncontent-length: 14\r\n\r\n{{\"items\":[{{}}]}}");
                stream.write_all(response.as_bytes()).await.unwrap();
                stream.shutdown().await.unwrap();
            }
        });
        let pods = async |host: Option<&str>, ca: Option<&rcgen::Certificate>, token| {
            let kubelet = Kubelet::Secure(SecurePort {
                host: host.map(str::to_owned),
                port,
                ca_file: ca.map(|ca| write("ca", &ca.pem())),
                credentials: Credentials::Token(write("token", token)),
            });
            kubelet
                .pods()
                .await
                .map(|pods| pods.len())
                .map_err(|e| e.to_string())
        };
        let (own, other) = (Some(&own.cert), Some(&other.cert));
        assert_eq!(pods(Some("localhost"), own, "good\n").await, Ok(1));
        assert_eq!(pods(None, own, "good").await, Ok(1));
        assert_eq!(pods(None, None, "good").await, Ok(1));
        assert!(
            pods(None, other, "good")
                .await
                .unwrap_err()
                .contains("kubelet_ca_path")
        );
        assert!(
            pods(Some(LOOPBACK), own, "good")
                .await
                .unwrap_err()
                .contains("not valid for 127.0.0.1, only for localhost")
        );
        assert!(
            pods(None, own, "bad")
                .await
                .unwrap_err()
                .contains("HTTP 401")
        );
    }
}
