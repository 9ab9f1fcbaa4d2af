//! Downloads a small file over HTTPS, from a server with a certificate of a public CA.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chancery_client::proxy::Proxy;
use http::{Method, StatusCode, header};
use rustls::RootCertStore;
use url::{Position, Url};

use chancery_client::http_client;

/// Time limit for the whole download, name resolution and redirects included.
const LIMIT: Duration = Duration::from_secs(10);
const BYTES_MAX: usize = 4 << 20;
/// As in SPIRE's agent.
const REDIRECTS_MAX: usize = 10;

const NOT_HTTPS: &str = "must be a URL that begins with https://";

/// Parses a URL for [`get`].
///
/// # Errors
/// What it must be. The text does not repeat the URL, which may contain a secret.
pub(crate) fn parse_url(text: &str) -> Result<Url, &'static str> {
    check_url(Url::parse(text).map_err(|_| NOT_HTTPS)?)
}

fn check_url(url: Url) -> Result<Url, &'static str> {
    if url.scheme() != "https" {
        return Err(NOT_HTTPS);
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("must not contain a user or a password");
    }
    Ok(url)
}

/// The URL without its query, which may contain a secret.
pub(super) fn shown(url: &Url) -> &str {
    &url[..Position::AfterPath]
}

/// Downloads a file of at most 4 MiB within 10 s. Follows redirects to other `https` servers, which
/// must also have a certificate of `roots`.
///
/// # Errors
/// The reason in one line.
pub(super) async fn get(url: &Url, roots: RootCertStore, proxy: &Proxy) -> Result<Vec<u8>, String> {
    let late = |_| format!("no answer within {LIMIT:?}");
    tokio::time::timeout(LIMIT, follow(url, roots, proxy))
        .await
        .map_err(late)?
}

async fn follow(url: &Url, roots: RootCertStore, proxy: &Proxy) -> Result<Vec<u8>, String> {
    let config = http_client::tls_config(roots)?;
    let mut url = url.clone();
    for redirects in 0..=REDIRECTS_MAX {
        let answer = fetch(&url, Arc::clone(&config), proxy).await;
        let next = match answer {
            Ok(Answer::File(bytes)) => return Ok(bytes),
            Ok(Answer::Redirect(location)) => {
                let next = url.join(&location).map_err(|_| NOT_HTTPS);
                next.and_then(check_url)
                    .map_err(|why| format!("the location of a redirect {why}"))
            }
            Err(why) => Err(why),
        };
        // The caller reports the first URL.
        url = next.map_err(|why| match redirects {
            0 => why,
            _ => format!("redirected to {}: {why}", shown(&url)),
        })?;
    }
    Err(format!("more than {REDIRECTS_MAX} redirects"))
}

enum Answer {
    File(Vec<u8>),
    /// The header `Location`.
    Redirect(String),
}

async fn fetch(
    url: &Url,
    config: Arc<rustls::ClientConfig>,
    proxy: &Proxy,
) -> Result<Answer, String> {
    let request = http_client::request(Method::GET, url);
    let server = (url, Some(config), proxy);
    let answer = http_client::send_to(server, request, Bytes::new(), BYTES_MAX).await?;
    let status = answer.status();
    let is_redirect = matches!(
        status,
        StatusCode::MOVED_PERMANENTLY
            | StatusCode::FOUND
            | StatusCode::SEE_OTHER
            | StatusCode::TEMPORARY_REDIRECT
            | StatusCode::PERMANENT_REDIRECT
    );
    let location = answer.headers().get(header::LOCATION);
    let location = location.and_then(|location| location.to_str().ok());
    match location {
        Some(location) if is_redirect => Ok(Answer::Redirect(location.to_owned())),
        _ if status == StatusCode::OK => Ok(Answer::File(answer.into_body().into())),
        _ => Err(format!("the server returned {status}")),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    use super::*;

    /// A web server that sends `answer` to every client, and the root of its certificate.
    async fn server(answer: Vec<u8>) -> (Url, RootCertStore, JoinSet<()>) {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]);
        let made = made.expect("a certificate");
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).expect("is a root");
        let key = rustls::pki_types::PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key.into())
            .expect("a key");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
            loop {
                let (stream, _) = listener.accept().await.expect("a client");
                let Ok(mut stream) = acceptor.accept(stream).await else {
                    continue;
                };
                let mut request = [0; 4096];
                let read = stream.read(&mut request).await.expect("a request");
                assert!(request[..read].starts_with(b"GET /a?b HTTP/1.1\r\nhost: localhost:"));
                // The client may close the connection early.
                let _ = stream.write_all(&answer).await;
                let _ = stream.shutdown().await;
            }
        });
        let url = format!("https://localhost:{port}/a?b");
        (url.parse().expect("a URL"), roots, serving)
    }

    fn answer(status: &str, body: &[u8]) -> Vec<u8> {
        let head = format!(
            "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        [head.as_bytes(), body].concat()
    }

    async fn get(url: &Url, roots: RootCertStore) -> Result<Vec<u8>, String> {
        super::get(url, roots, &Proxy::default()).await
    }

    #[tokio::test]
    async fn get_from_an_untrusted_server_fails() {
        let (url, roots, _serving) = server(answer("200 OK", b"roots")).await;
        assert_eq!(get(&url, roots).await.expect("comes"), b"roots");
        let (_, others, _other) = server(Vec::new()).await;
        let error = get(&url, others).await.expect_err("is refused");
        assert!(error.contains("certificate"), "{error}");
    }

    #[tokio::test]
    async fn get_of_an_error_or_a_large_body_fails() {
        let (url, roots, _serving) = server(answer("302 Found", b"")).await;
        let error = get(&url, roots).await.expect_err("has no location");
        assert!(error.contains("302"), "{error}");
        let (url, roots, _serving) = server(answer("200 OK", &vec![0; BYTES_MAX + 1])).await;
        let error = get(&url, roots).await.expect_err("is refused");
        assert!(error.contains("too large"), "{error}");
        let (url, roots, _serving) = server(Vec::new()).await;
        assert!(get(&url, roots).await.is_err());
    }

    #[tokio::test]
    async fn get_follows_redirects_to_trusted_https_servers() {
        let (target, mut both, _target) = server(answer("200 OK", b"roots")).await;
        let to = |location: &str| answer(&format!("307 Moved\r\nlocation: {location}"), b"");
        let (url, roots, _serving) = server(to(target.as_str())).await;
        let error = get(&url, roots.clone()).await.expect_err("is refused");
        assert!(
            error.starts_with("redirected to https://localhost:"),
            "{error}"
        );
        assert!(
            error.contains("certificate") && !error.contains("?b"),
            "{error}"
        );
        both.roots.extend(roots.roots);
        assert_eq!(get(&url, both).await.expect("comes"), b"roots");

        for (location, wanted) in [
            (
                "http://localhost/a",
                "must be a URL that begins with https://",
            ),
            ("https://me@localhost/a", "must not contain a user"),
            ("https://[", "must be a URL"),
            ("a?b", "more than 10 redirects"),
        ] {
            let (url, roots, _serving) = server(to(location)).await;
            let error = get(&url, roots).await.expect_err(wanted);
            assert!(error.contains(wanted), "{error}");
        }
    }
}
