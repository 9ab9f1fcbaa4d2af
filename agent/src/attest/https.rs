//! Downloads a small file over HTTPS, from a server with a certificate of a public CA.

use std::sync::LazyLock;

use bytes::Bytes;
use chancery_http_client::{Client, Request, Roots, Tls};
use http::StatusCode;
use url::{Position, Url};

/// One for the process, so that the next attempt obeys a `Retry-After`.
static CLIENT: LazyLock<Client> = LazyLock::new(|| Client::builder().bytes_max(4 << 20).build());

/// The URL without its query, which may contain a secret.
pub(super) fn shown(url: &Url) -> &str {
    &url[..Position::AfterPath]
}

/// Downloads a file of at most 4 MiB within 10 s. Follows redirects to other `https` servers.
///
/// # Errors
/// The reason in one line.
pub(crate) async fn get(url: &Url) -> Result<Bytes, String> {
    let client = CLIENT.with_tls(Tls::trusting(Roots::system()?).build()?);
    let response = client.send(Request::get(url.clone()).follow_redirects());
    let response = response.await.map_err(|error| {
        let advice = match error.is_untrusted() {
            true => "; set SSL_CERT_FILE to a file with its CA certificate",
            false => "",
        };
        // The caller reports the first URL.
        match error.server == url.origin().ascii_serialization() {
            true => format!("{}{advice}", error.kind),
            false => format!("redirected to {error}{advice}"),
        }
    })?;
    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(format!("the server returned {status}")),
    }
}
