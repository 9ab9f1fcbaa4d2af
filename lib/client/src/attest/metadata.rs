//! The instance metadata service of a cloud: plain HTTP, never through a proxy.

use std::sync::LazyLock;
use std::time::Duration;

use chancery_http_client::{Client, Request, Response, Route};
use http::{Method, StatusCode};
use url::Url;

use super::AttestorError;

/// Time limit of one request.
const LIMIT: Duration = Duration::from_secs(5);
/// How long EC2's service may take for a token before a page is requested without one.
const TOKEN_LIMIT: Duration = Duration::from_secs(1);
const TOKEN_PATH: &str = "/latest/api/token";
const BYTES_MAX: usize = 256 << 10;

/// Shared, so that a `Retry-After` also holds for the next attestation.
static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    let client = Client::builder().route(Route::Direct);
    client.time_limit(LIMIT).bytes_max(BYTES_MAX).build()
});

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

    /// EC2's service, at the address that the variables of AWS's SDKs select. `variable` reads one.
    ///
    /// # Errors
    /// The address in a variable is invalid.
    pub fn of_ec2(variable: impl Fn(&str) -> Option<String>) -> Result<Self, AttestorError> {
        const ENDPOINT: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
        let mode = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE");
        let default = match mode.is_some_and(|mode| mode.trim().eq_ignore_ascii_case("ipv6")) {
            true => "[fd00:ec2::254]",
            false => "169.254.169.254",
        };
        let address = variable(ENDPOINT).filter(|address| !address.is_empty());
        Self::parse(address.as_deref().unwrap_or(default))
            .map_err(|why| AttestorError(format!("{ENDPOINT} {why}")))
    }

    /// Reads a page. `path` begins with a slash and may have a query.
    ///
    /// # Errors
    /// The service is unreachable, or the status is not 200.
    pub async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Result<String, AttestorError> {
        let response = self.send(Method::GET, path, headers, LIMIT).await?;
        self.text(path, response)
    }

    /// Reads one page of EC2's service; see [`Ec2Session`].
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn get_ec2(&self, path: &str) -> Result<String, AttestorError> {
        self.ec2_session().get(path).await
    }

    /// A session with EC2's service, for pages that are read within a minute.
    pub fn ec2_session(&self) -> Ec2Session<'_> {
        let disabled = std::env::var("AWS_EC2_METADATA_V1_DISABLED");
        let access = match disabled.is_ok_and(|value| value.eq_ignore_ascii_case("true")) {
            true => Access::NeedsToken,
            false => Access::Unknown,
        };
        Ec2Session {
            metadata: self,
            access,
        }
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        limit: Duration,
    ) -> Result<Response, AttestorError> {
        let url = self.0.join(path).map_err(|e| self.failed(path, e))?;
        let mut request = Request::new(method, url).repeatable().time_limit(limit);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let response = CLIENT.send(request).await;
        response.map_err(|error| self.failed(path, error.kind))
    }

    fn text(&self, path: &str, response: Response) -> Result<String, AttestorError> {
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

/// Reads pages of EC2's service with a session token (IMDSv2). As AWS's SDKs do, it reads them
/// without one (IMDSv1) if no token arrives, unless `AWS_EC2_METADATA_V1_DISABLED` is `true`.
pub struct Ec2Session<'a> {
    metadata: &'a Metadata,
    access: Access,
}

enum Access {
    Unknown,
    WithoutToken,
    NeedsToken,
    Token(String),
}

impl Ec2Session<'_> {
    /// Reads a page.
    ///
    /// # Errors
    /// As [`Metadata::get`].
    pub async fn get(&mut self, path: &str) -> Result<String, AttestorError> {
        let metadata = self.metadata;
        loop {
            self.access = match &self.access {
                Access::Unknown => match self.request_token(TOKEN_LIMIT).await {
                    Ok(response) if matches!(response.status().as_u16(), 200 | 400) => {
                        Access::Token(metadata.text(TOKEN_PATH, response)?)
                    }
                    _ => Access::WithoutToken,
                },
                Access::WithoutToken => match metadata.send(Method::GET, path, &[], LIMIT).await? {
                    response if response.status() == StatusCode::UNAUTHORIZED => Access::NeedsToken,
                    response => return metadata.text(path, response),
                },
                Access::NeedsToken => {
                    let response = self.request_token(LIMIT).await.map_err(|error| {
                        AttestorError(format!(
                            "{error}; in a container, set the instance's HttpPutResponseHopLimit to 2"
                        ))
                    })?;
                    Access::Token(metadata.text(TOKEN_PATH, response)?)
                }
                Access::Token(token) => {
                    let header = [("x-aws-ec2-metadata-token", token.trim())];
                    return metadata.get(path, &header).await;
                }
            };
        }
    }

    async fn request_token(&self, limit: Duration) -> Result<Response, AttestorError> {
        let lifetime = [("x-aws-ec2-metadata-token-ttl-seconds", "60")];
        self.metadata
            .send(Method::PUT, TOKEN_PATH, &lifetime, limit)
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_ec2_prefers_the_endpoint_to_the_mode() {
        let address = |endpoint: &str, mode: &str| {
            let metadata = Metadata::of_ec2(|name| match name {
                "AWS_EC2_METADATA_SERVICE_ENDPOINT" => Some(endpoint.into()),
                "AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE" => Some(mode.into()),
                _ => None,
            });
            metadata.map_or_else(|error| error.0, |metadata| metadata.0.into())
        };
        assert_eq!(address("", ""), "http://169.254.169.254/");
        assert_eq!(address("", "IPv6"), "http://[fd00:ec2::254]/");
        assert_eq!(address("http://[::1]:8", "IPv6"), "http://[::1]:8/");
        assert!(address("ftp://a", "").starts_with("AWS_EC2_METADATA_SERVICE_ENDPOINT must be"));
    }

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
