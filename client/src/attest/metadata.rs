//! The instance metadata service of a cloud: plain HTTP, never through a proxy.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use url::Url;

use super::AttestorError;
use crate::http_client;
use crate::proxy::Proxy;

/// Time limit of one request.
const LIMIT: Duration = Duration::from_secs(5);
const BYTES_MAX: usize = 256 << 10;

/// The address of a metadata service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata(Url);

impl Metadata {
    /// Parses `HOST`, `HOST:PORT` or an `http` URL without a path.
    ///
    /// # Errors
    /// What the text must be.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let url = match text.contains("://") {
            true => Url::parse(text),
            false => Url::parse(&format!("http://{text}")),
        };
        let is_plain = |url: &Url| {
            let origin = url.origin().ascii_serialization();
            url.scheme() == "http" && url.as_str() == format!("{origin}/")
        };
        let url = url.ok().filter(is_plain);
        url.map(Self)
            .ok_or("must be HOST, HOST:PORT or http://HOST:PORT")
    }

    /// Reads a page. `path` begins with a slash and may have a query.
    ///
    /// # Errors
    /// The service is unreachable, or the status is not 200.
    pub async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Result<String, AttestorError> {
        let response = self.send(Method::GET, path, headers).await?;
        self.text(path, response)
    }

    /// Reads pages of EC2's service with a session token (IMDSv2), or without one if the service
    /// does not offer tokens.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn get_ec2(&self, path: &str) -> Result<String, AttestorError> {
        const TOKEN: &str = "/latest/api/token";
        let lifetime = [("x-aws-ec2-metadata-token-ttl-seconds", "60")];
        let response = self
            .send(Method::PUT, TOKEN, &lifetime)
            .await
            .map_err(|error| {
                AttestorError(format!(
                    "{error}; in a container, set the instance's HttpPutResponseHopLimit to 2"
                ))
            })?;
        if matches!(response.status().as_u16(), 403..=405) {
            return self.get(path, &[]).await;
        }
        let token = self.text(TOKEN, response)?;
        self.get(path, &[("x-aws-ec2-metadata-token", token.trim())])
            .await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
    ) -> Result<Response<Bytes>, AttestorError> {
        let url = self.0.join(path).map_err(|e| self.failed(path, e))?;
        let mut request = http_client::request(method, &url).header("content-length", "0");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let direct = Proxy::default();
        let sent = http_client::send_to((&url, None, &direct), request, Bytes::new(), BYTES_MAX);
        let sent = tokio::time::timeout(LIMIT, sent).await;
        let sent = sent.unwrap_or_else(|_| Err(format!("no answer within {LIMIT:?}")));
        sent.map_err(|why| self.failed(path, why))
    }

    fn text(&self, path: &str, response: Response<Bytes>) -> Result<String, AttestorError> {
        if response.status() != StatusCode::OK {
            let status = response.status().as_u16();
            return Err(self.failed(path, format!("unexpected status code: {status}")));
        }
        String::from_utf8(response.into_body().into()).map_err(|e| self.failed(path, e))
    }

    fn failed(&self, path: &str, why: impl std::fmt::Display) -> AttestorError {
        let page = path.split('?').next().unwrap_or_default();
        let page = page.trim_start_matches('/');
        AttestorError(format!("metadata service: {}{page}: {why}", self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_only_an_http_origin() {
        for text in ["127.0.0.1", "localhost:8", "http://[::1]:8/"] {
            assert!(Metadata::parse(text).is_ok(), "{text}");
        }
        for text in [
            "",
            "https://localhost",
            "localhost/a",
            "u@localhost",
            "localhost?a",
        ] {
            assert!(Metadata::parse(text).is_err(), "{text}");
        }
    }
}
