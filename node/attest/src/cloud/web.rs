//! Requests to the API of a cloud. Redirects are not followed.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use chancery_client::http_client;
use chancery_client::proxy::Proxy;
use http::{Method, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use tokio::sync::Semaphore;
use url::{Host, Url};

/// Time limit of a request, with its wait for a permit.
const LIMIT: Duration = Duration::from_secs(10);
const BYTES_MAX: usize = 8 << 20;
/// Requests of one attestor at a time. Any client of the agent port can cause one.
const CONCURRENT_MAX: usize = 32;
/// All but the unreserved characters of RFC 3986 §2.3.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A configured URL of an API, without a slash at its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(String);

impl Endpoint {
    /// Parses an `https` URL, or an `http` URL of a loopback address.
    ///
    /// # Errors
    /// What the text must be.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const RULE: &str = "must be an https URL without a user or a query; http is allowed only for a loopback address";
        let url = Url::parse(text).map_err(|_| RULE)?;
        let is_loopback = match url.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            _ => false,
        };
        let is_protected = url.scheme() == "https" || (url.scheme() == "http" && is_loopback);
        let plain = format!("{}{}", url.origin().ascii_serialization(), url.path());
        match is_protected && plain == url.as_str() {
            true => Ok(Self(plain.trim_end_matches('/').to_owned())),
            false => Err(RULE),
        }
    }

    /// The URL.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// An HTTP client that trusts the system's roots, and uses `HTTPS_PROXY` for `https` URLs.
pub(crate) struct Web {
    tls: OnceLock<Result<Arc<ClientConfig>, String>>,
    permits: Semaphore,
}

impl Web {
    pub(crate) fn new() -> Self {
        Self {
            tls: OnceLock::new(),
            permits: Semaphore::new(CONCURRENT_MAX),
        }
    }

    /// The body of a successful GET.
    pub(crate) async fn get(&self, url: &str, headers: &[(&str, &str)]) -> Result<Bytes, String> {
        successful(self.send(Method::GET, url, headers, String::new()).await?)
    }

    /// The body of a successful POST.
    pub(crate) async fn post(
        &self,
        url: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> Result<Bytes, String> {
        successful(self.send(Method::POST, url, headers, body).await?)
    }

    /// Posts a form.
    pub(crate) async fn post_form(
        &self,
        url: &str,
        fields: &[(&str, &str)],
    ) -> Result<Bytes, String> {
        let kind = [("content-type", "application/x-www-form-urlencoded")];
        self.post(url, &kind, form(fields)).await
    }

    /// The response, whatever its status.
    pub(crate) async fn send(
        &self,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> Result<Response<Bytes>, String> {
        let url = Url::parse(url).map_err(|error| format!("invalid URL: {error}"))?;
        let (tls, proxy) = match url.scheme() {
            "https" => {
                let tls = self
                    .tls
                    .get_or_init(|| http_client::tls_config(http_client::web_roots()?));
                (
                    Some(tls.clone()?),
                    Proxy::of_process().map_err(|e| e.to_string())?,
                )
            }
            _ => (None, Proxy::default()),
        };
        let mut request = http_client::request(method, &url);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let exchange = async {
            let _permit = self.permits.acquire().await;
            http_client::send_to((&url, tls, &proxy), request, body.into(), BYTES_MAX).await
        };
        let response = tokio::time::timeout(LIMIT, exchange).await;
        let response = response.unwrap_or_else(|_| Err(format!("no answer within {LIMIT:?}")));
        response.map_err(|why| format!("{}: {why}", url.origin().ascii_serialization()))
    }
}

/// The error has the status, and the error code of a JSON body.
fn successful(response: Response<Bytes>) -> Result<Bytes, String> {
    let status = response.status();
    if status.is_success() {
        return Ok(response.into_body());
    }
    let body: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let error = &body["error"];
    let code = [error, &error["code"], &error["status"]]
        .into_iter()
        .find_map(|code| code.as_str());
    let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
    Err(format!("unexpected status code: {}{code}", status.as_u16()))
}

/// Encodes a segment of a path, or a value of a query.
pub(crate) fn segment(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Encodes the body of a form.
pub(crate) fn form(fields: &[(&str, &str)]) -> String {
    let pairs = fields
        .iter()
        .map(|(name, value)| format!("{name}={}", segment(value)));
    pairs.collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_parse_refuses_plain_http_to_other_hosts() {
        for text in [
            "https://example.org/a/",
            "http://127.0.0.1:8",
            "http://[::1]",
        ] {
            assert!(Endpoint::parse(text).is_ok(), "{text}");
        }
        for text in [
            "http://example.org",
            "https://u:p@example.org",
            "https://example.org?a",
            "example.org",
        ] {
            assert!(Endpoint::parse(text).is_err(), "{text}");
        }
    }
}
