//! Reads JSON responses within limits of size and time.

use std::time::Duration;

use bytes::Bytes;
use chancery_http_client::RETRY_AFTER_MAX;
use http::header::RETRY_AFTER;
use http_body_util::{BodyExt as _, Limited};
use serde::de::DeserializeOwned;

use crate::Error;

/// Largest response. The pods of a large node have a few MiB.
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// Longest message of a server in an error.
const MESSAGE_CHARS_MAX: usize = 400;
/// Time limit of a request with its response.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(8);

/// The body of a successful response.
pub(crate) async fn body<B>(response: http::Response<B>) -> Result<Bytes, Error>
where
    B: hyper::body::Body<Error: std::error::Error + Send + Sync + 'static>,
{
    let status = response.status();
    // The API server sends seconds, never a date.
    let retry_after = response.headers().get(RETRY_AFTER);
    let retry_after = retry_after.and_then(|value| value.to_str().ok()?.parse().ok());
    let body = Limited::new(response.into_body(), BYTES_MAX)
        .collect()
        .await;
    let body = body
        .map_err(|error| Error::Response(error.to_string()))?
        .to_bytes();
    if status.is_success() {
        return Ok(body);
    }
    // The API server returns a Status object, the kubelet text.
    let object: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let text = String::from_utf8_lossy(&body);
    let message = object["message"].as_str().unwrap_or(text.trim());
    let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
    Err(match status.as_u16() {
        429 => Error::Throttled {
            message,
            retry_after: retry_after.map(|s| Duration::from_secs(s).min(RETRY_AFTER_MAX)),
        },
        code => Error::Status { code, message },
    })
}

/// Waits for the body of a response, and parses it.
pub(crate) async fn json<T: DeserializeOwned>(
    body: impl Future<Output = Result<Bytes, Error>>,
) -> Result<T, Error> {
    let body = tokio::time::timeout(TIME_LIMIT, body).await;
    let body = body.map_err(|_| Error::Timeout(TIME_LIMIT))??;
    serde_json::from_slice(&body).map_err(|error| Error::Response(error.to_string()))
}
