//! Receives the provider's redirect on loopback, or the form that its page posts instead.
//!
//! Any process and any web page can reach the port. Requests without the right `state` get an error
//! and do not end the login.

use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use url::form_urlencoded;

use super::oauth::Refusal;

/// Path of the redirect URI.
pub(super) const PATH: &str = "/callback";

/// Browsers send the cookies of every other program on 127.0.0.1.
const REQUEST_BYTES_MAX: u64 = 256 << 10;
const END_OF_HEAD: &[u8] = b"\r\n\r\n";

/// Browsers open connections in advance and leave them idle.
const CONNECTIONS_MAX: usize = 32;
const CONNECTION_DEADLINE: Duration = Duration::from_secs(10);

/// The authorization code, or the provider's error.
type Redirect = Result<String, Refusal>;

/// Waits for the redirect that has `state`.
pub(super) async fn wait(listener: &TcpListener, state: &str, issuer: &str) -> Redirect {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Ok((stream, _)) = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let served = serve(stream, state.to_owned(), issuer.to_owned());
                connections.spawn(tokio::time::timeout(CONNECTION_DEADLINE, served));
            }
            Some(served) = connections.join_next() => {
                if let Ok(Ok(Some(redirect))) = served {
                    return redirect;
                }
            }
            // `accept` failed, as it does without free file descriptors.
            else => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Parses a request. `None` if it is not the expected redirect.
pub(super) fn parse(request: &[u8], state: &str, issuer: &str) -> Option<Redirect> {
    let mut words = request.split(|byte| *byte == b' ');
    let query = match (words.next()?, words.next()?.strip_prefix(PATH.as_bytes())?) {
        (b"GET", [b'?', query @ ..]) => query,
        (b"POST", []) => body(request)?,
        _ => return None,
    };
    let parameter = |name: &str| {
        let found = form_urlencoded::parse(query).find(|(found, _)| found == name);
        found.map(|(_, value)| value.into_owned())
    };
    verify_slices_are_equal(parameter("state")?.as_bytes(), state.as_bytes()).ok()?;
    // RFC 9207 §2.4.
    if parameter("iss").is_some_and(|found| found != issuer) {
        return Some(Err(Refusal {
            error: "the redirect names another issuer".to_owned(),
            error_description: None,
        }));
    }
    match parameter("error") {
        Some(error) => Some(Err(Refusal {
            error,
            error_description: parameter("error_description"),
        })),
        None => parameter("code").map(Ok),
    }
}

/// `None` unless the request has all of its body, so that a code is never cut off.
fn body(request: &[u8]) -> Option<&[u8]> {
    let end = request
        .windows(END_OF_HEAD.len())
        .position(|bytes| bytes == END_OF_HEAD)?;
    let (head, body) = request.split_at(end + END_OF_HEAD.len());
    body.get(..content_length(head)?)
}

fn content_length(head: &[u8]) -> Option<usize> {
    String::from_utf8_lossy(head).lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length")
            .then(|| value.trim().parse().ok())?
    })
}

async fn serve(mut stream: TcpStream, state: String, issuer: String) -> Option<Redirect> {
    let mut request = Vec::new();
    let mut reader = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX));
    while !request.ends_with(END_OF_HEAD) && reader.read_until(b'\n', &mut request).await.ok()? > 0
    {
    }
    let length = content_length(&request).unwrap_or_default();
    reader
        .take(length as u64)
        .read_to_end(&mut request)
        .await
        .ok()?;

    let redirect = parse(&request, &state, &issuer);
    let (status, text) = match &redirect {
        Some(Ok(_)) => (
            "200 OK",
            "You can close this tab and return to the terminal.",
        ),
        Some(Err(_)) => ("200 OK", "The sign-in failed. The terminal shows why."),
        None => (
            "400 Bad Request",
            "This request does not belong to the running `chancery login`.",
        ),
    };
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {}\r\n\
         cache-control: no-store\r\nconnection: close\r\n\r\n{text}",
        text.len()
    );
    // The code is valid even if the browser has gone.
    let _ = stream.write_all(response.as_bytes()).await;
    redirect
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn post(form: &str, length: usize) -> Option<Redirect> {
        let request = format!("POST {PATH} HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{form}");
        parse(request.as_bytes(), "ours", "https://id.test")
    }

    #[test]
    fn parse_posted_form_checks_state_and_issuer() {
        let whole = |form: &str| post(form, form.len());
        assert_eq!(whole("code=a&state=theirs"), None);
        assert_eq!(whole("code=a"), None);
        assert!(matches!(whole("code=a&state=ours&iss=other"), Some(Err(_))));
        assert!(matches!(whole("error=denied&state=ours"), Some(Err(_))));
    }

    proptest! {
        #[test]
        fn parse_posted_form_returns_the_code_only_if_it_is_complete(code in ".*", missing in 1_usize..1 << 40) {
            let mut form = form_urlencoded::Serializer::new("state=ours".to_owned());
            let form = form.append_pair("code", &code).finish();
            prop_assert_eq!(post(&form, form.len()), Some(Ok(code)));
            prop_assert_eq!(post(&form, form.len() + missing), None);
        }
    }
}
