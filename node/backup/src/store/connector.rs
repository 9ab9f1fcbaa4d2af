//! Sends the requests of `object_store` through the client that all outside services use.

use std::time::Duration;

use chancery_http_client::{Client, ErrorKind, Request};
use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

/// Enough for a part at 100 kB/s.
const TIME_LIMIT: Duration = Duration::from_secs(90);
/// For requests without a body.
const SHORT_TIME_LIMIT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
pub(super) struct Connector(Client);

impl Connector {
    pub(super) fn new() -> Self {
        let bytes_max = usize::try_from(2 * super::PART_BYTES).unwrap_or(usize::MAX);
        Self(
            Client::builder()
                .time_limit(TIME_LIMIT)
                .bytes_max(bytes_max)
                .build(),
        )
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let url = head
            .uri
            .to_string()
            .parse()
            .map_err(|error: url::ParseError| HttpError::new(HttpErrorKind::Request, error))?;
        let body = body.collect().await?.to_bytes();
        let is_short = body.len() < 1 << 20 && !head.headers.contains_key(http::header::RANGE);
        let is_read = head.method == http::Method::GET;
        let request = Request::new(head.method, url)
            .headers(head.headers)
            .body(body);
        let response = self
            .0
            .send(request.time_limit(if is_short {
                SHORT_TIME_LIMIT
            } else {
                TIME_LIMIT
            }))
            .await;
        let failed = |error: chancery_http_client::Error| {
            // The library repeats only the first kind.
            let kind = match is_read && is_transient(&error.kind) {
                true => HttpErrorKind::Interrupted,
                false => HttpErrorKind::Unknown,
            };
            HttpError::new(kind, error)
        };
        Ok(response.map_err(failed)?.map(Into::into))
    }
}

fn is_transient(kind: &ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::Connect(_)
            | ErrorKind::Incomplete(_)
            | ErrorKind::Timeout(_)
            | ErrorKind::Throttled(_)
    )
}
