//! HTTPS for the calls to the ACME server.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use chancery_base::printable::printable;
use chancery_http_client::{Client, Request, Response, Roots, Tls};
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use url::Url;

/// Time limit of a call, name resolution included.
const LIMIT: Duration = Duration::from_secs(30);

/// The HTTP client for an ACME server. Its clones remember a `Retry-After`.
#[derive(Debug, Clone)]
pub struct AcmeClient(Client);

impl Default for AcmeClient {
    fn default() -> Self {
        Self(Client::builder().time_limit(LIMIT).build())
    }
}

impl AcmeClient {
    /// A clone that trusts the CA certificates that this machine has now.
    ///
    /// # Errors
    /// The machine has none.
    pub fn with_current_roots(&self) -> Result<Self, String> {
        let tls = Tls::trusting(Roots::system()?).build()?;
        Ok(Self(self.0.with_tls(tls)))
    }

    /// Sends a request. A POST is not repeated, because its nonce works once (RFC 8555 §6.5).
    ///
    /// # Errors
    /// What failed, and what helps.
    pub async fn call(&self, request: http::Request<Bytes>) -> Result<Response, String> {
        let (head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string()).ok();
        let url = url.filter(|url| url.scheme() == "https");
        let url = url.ok_or_else(|| format!("{}: the ACME server needs an HTTPS URL", head.uri))?;
        let request = Request::new(head.method, url)
            .headers(head.headers)
            .body(body);
        self.0.send(request).await.map_err(|error| {
            if error.is_untrusted() {
                return format!("{error}; set SSL_CERT_FILE to a file with its CA certificate");
            }
            // The problem document names the rate limit (RFC 8555 §6.6).
            let body = error.throttled().map(|throttled| &throttled.body[..]);
            let problem: serde_json::Value =
                serde_json::from_slice(body.unwrap_or_default()).unwrap_or_default();
            match problem["detail"].as_str() {
                Some(detail) => format!("{error}: {}", printable(detail)),
                None => error.to_string(),
            }
        })
    }
}

impl HttpClient for AcmeClient {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = http::Request::from_parts(head, body.to_bytes());
            let response = client.call(request).await;
            let response = response.map_err(|why| Error::Other(why.into()))?;
            Ok(BytesResponse::from(response.map(Full::new)))
        })
    }
}
