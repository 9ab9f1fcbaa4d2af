//! A provider's discovery document (OpenID Connect Discovery 1.0), and the HTTP client for it.

use std::path::Path;

use chancery_base::printable;
use chancery_http_client::{Client, Request, Roots, Tls};
use chancery_tls::roots_file::{RootsFileError, read_certificates};
use serde::Deserialize;
use url::{Host, Url};

/// The endpoints of a provider. They use HTTPS, unless they and the issuer are on loopback.
///
/// An invalid endpoint is an error only for the flow that needs it. For example, Amazon EKS has a URN
/// as its authorization endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Discovery {
    /// Its public keys.
    pub jwks: Url,
    /// Where the browser starts the authorization code flow.
    pub authorization: Option<Result<Url, String>>,
    /// Exchanges codes for tokens.
    pub token: Option<Result<Url, String>>,
    /// Starts the device flow (RFC 8628).
    pub device_authorization: Option<Result<Url, String>>,
    /// Returns the claims of an access token's user.
    pub userinfo: Option<Url>,
    /// The `iss` claim of its access tokens, if that differs from the issuer, as at AD FS.
    pub access_token_issuer: Option<String>,
}

/// Why a document of a provider is not available.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The request has no response.
    #[error(transparent)]
    Request(#[from] chancery_http_client::Error),
    /// The address or the response cannot be used.
    #[error("{0}")]
    Invalid(String),
}

#[derive(Deserialize)]
struct Document {
    issuer: String,
    jwks_uri: String,
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
    device_authorization_endpoint: Option<String>,
    userinfo_endpoint: Option<String>,
    access_token_issuer: Option<String>,
}

impl Discovery {
    /// Fetches the document of `issuer`, from `url` if there is one.
    ///
    /// # Errors
    /// The provider cannot be reached, or its document cannot be used.
    pub async fn fetch(
        client: &Client,
        issuer: &str,
        url: Option<&str>,
    ) -> Result<Self, FetchError> {
        let address = document_url(issuer, url).map_err(FetchError::Invalid)?;
        // A redirect on the issuer's host could lead `url` to anybody's document.
        let document = get(client, address, url.is_none()).await?;
        Self::parse(issuer, &document).map_err(FetchError::Invalid)
    }

    pub(crate) fn parse(issuer: &str, bytes: &[u8]) -> Result<Self, String> {
        let document: Document = serde_json::from_slice(bytes).map_err(|error| {
            let error = error.to_string();
            format!(
                "the discovery document is invalid: {:.200}",
                printable(&error)
            )
        })?;
        // OpenID Connect Discovery §4.3.
        if document.issuer != issuer {
            return Err(format!(
                "the discovery document names the issuer \"{:.200}\"; \
                 the server's configuration must have exactly the same",
                printable(&document.issuer)
            ));
        }
        let allows_http = parse_issuer(issuer)?.scheme() == "http";
        let endpoint = |name: &str, text: &str| {
            parse_url(text, allows_http)
                .map_err(|why| format!("`{name}` in the discovery document {why}"))
        };
        let optional = |name, text: Option<String>| text.map(|text| endpoint(name, &text));
        Ok(Self {
            jwks: endpoint("jwks_uri", &document.jwks_uri)?,
            // Most sign-ins do not need it.
            userinfo: optional("userinfo_endpoint", document.userinfo_endpoint)
                .and_then(Result::ok),
            access_token_issuer: document.access_token_issuer,
            authorization: optional("authorization_endpoint", document.authorization_endpoint),
            token: optional("token_endpoint", document.token_endpoint),
            device_authorization: optional(
                "device_authorization_endpoint",
                document.device_authorization_endpoint,
            ),
        })
    }
}

/// A client that trusts the certificates in `ca_file`, or else the system's.
///
/// # Errors
/// The file cannot be read or has no certificate.
pub fn http_client(ca_file: Option<&Path>) -> Result<Client, String> {
    let builder = Client::builder().attempts(2);
    let Some(path) = ca_file else {
        return Ok(builder.build());
    };
    let roots = read_roots(path).map_err(|why| format!("the CA file {} {why}", path.display()))?;
    Ok(builder.tls(Tls::trusting(roots).build()?).build())
}

/// Parses a URL that begins with `https://`. With `allows_http`, `http://` is accepted for loopback
/// addresses.
///
/// # Errors
/// What is wrong; the message follows the name of the URL.
pub fn parse_url(text: &str, allows_http: bool) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("is not a URL: {error}"))?;
    let is_loopback = match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    };
    if !url.username().is_empty() || url.password().is_some() {
        return Err("must not contain a user or a password".into());
    }
    match url.scheme() {
        "https" => Ok(url),
        "http" if allows_http && is_loopback => Ok(url),
        _ => Err("must begin with https://".into()),
    }
}

/// Parses the URL of an issuer.
///
/// # Errors
/// What is wrong.
pub fn parse_issuer(issuer: &str) -> Result<Url, String> {
    let url = parse_url(issuer, true).map_err(|why| format!("the issuer {why}"))?;
    if url.query().is_some() || url.fragment().is_some() {
        return Err("the issuer must not have a query or a fragment".into());
    }
    Ok(url)
}

/// A cluster names `url` to `chancery login`. On another host, it could redirect the tokens of the issuer.
pub(crate) fn document_url(issuer: &str, url: Option<&str>) -> Result<Url, String> {
    let mut issuer = parse_issuer(issuer)?;
    let Some(url) = url else {
        let path = format!(
            "{}/.well-known/openid-configuration",
            issuer.path().trim_end_matches('/')
        );
        issuer.set_path(&path);
        return Ok(issuer);
    };
    Some(parse_url(url, true).map_err(|why| format!("`discovery_url` {why}"))?)
        .filter(|url| url.origin() == issuer.origin())
        .ok_or_else(|| "`discovery_url` must have the scheme, host and port of the issuer".into())
}

/// The body of a successful response.
pub(crate) async fn get(
    client: &Client,
    url: Url,
    follows_redirects: bool,
) -> Result<Vec<u8>, FetchError> {
    // kube-apiserver serves its keys only with the second type.
    let mut request =
        Request::get(url.clone()).header("accept", "application/json, application/jwk-set+json");
    if follows_redirects {
        request = request.follow_redirects();
    }
    let response = client.send(request).await?;
    if !response.status().is_success() {
        let why = format!("{url} returned HTTP status {}", response.status());
        return Err(FetchError::Invalid(why));
    }
    Ok(response.into_body().into())
}

fn read_roots(path: &Path) -> Result<Roots, String> {
    let roots = match read_certificates(path) {
        Ok(certificates) => Roots::new(certificates),
        Err(RootsFileError::Empty) => None,
        Err(error) => return Err(error.to_string()),
    };
    roots.ok_or_else(|| "has no CA certificate".into())
}
