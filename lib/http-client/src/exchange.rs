//! One request and its response, on a connection of their own.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Method, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as _, Incoming};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;
use url::Position;

use crate::addresses::Attempt;
use crate::error::is_end_of_stream;
use crate::route::Dial;
use crate::{ErrorKind, Request, Response, Route};

/// Sent with every request. Some firewalls block requests without one.
pub const USER_AGENT: &str = concat!("chancery/", env!("CARGO_PKG_VERSION"));

pub(crate) async fn send(
    request: &Request,
    route: &Arc<Route>,
    attempt: &Attempt,
    tls: Option<Arc<ClientConfig>>,
    bytes_max: usize,
) -> Result<Response, ErrorKind> {
    let dial = Dial::new(route, &request.url, attempt)?;
    let mut message = message(request)?;
    let forwarder = dial.forwarder().cloned();
    if let Some(credentials) = forwarder.as_ref().and_then(|proxy| proxy.authorization()) {
        let headers = message.headers_mut();
        headers.insert(header::PROXY_AUTHORIZATION, credentials.clone());
    }
    let mut client = legacy::Client::builder(TokioExecutor::new());
    // Go accepts both.
    client
        .http1_allow_obsolete_multiline_headers_in_responses(true)
        .http1_allow_spaces_after_header_name_in_responses(true)
        .pool_max_idle_per_host(0);
    let response = match tls {
        Some(tls) => client
            .build(HttpsConnector::from((dial, tls)))
            .request(message),
        None => client.build(dial).request(message),
    };
    let response = response.await;
    let response = response.map_err(|error| ErrorKind::of(&error, error.is_connect()))?;
    match (forwarder, response.status()) {
        (Some(proxy), status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED) => {
            let why = format!("{proxy}: returned {status}; check user and password in HTTP_PROXY");
            Err(ErrorKind::Unusable(why))
        }
        _ => read(response, bytes_max).await,
    }
}

fn message(request: &Request) -> Result<http::Request<Full<Bytes>>, ErrorKind> {
    if let Some(name) = &request.invalid_header {
        let why = format!("the value of the header {name} must be one line of text");
        return Err(ErrorKind::Unusable(why));
    }
    // Without a user, a password and a fragment.
    let url = &request.url;
    let rest = &url[Position::BeforeHost..Position::AfterQuery];
    let uri = format!("{}://{rest}", url.scheme()).parse();
    let mut message = http::Request::new(request.body.clone());
    *message.uri_mut() = uri.map_err(|e| ErrorKind::Unusable(format!("invalid URL: {e}")))?;
    *message.method_mut() = request.method.clone();
    *message.headers_mut() = request.headers.clone();
    Ok(with_defaults(message))
}

fn with_defaults(mut request: http::Request<Bytes>) -> http::Request<Full<Bytes>> {
    // hyper omits the length of an empty body, and some servers then return 411.
    let needs_length = matches!(
        *request.method(),
        Method::POST | Method::PUT | Method::PATCH
    );
    if needs_length && request.body().is_empty() {
        request
            .headers_mut()
            .insert(header::CONTENT_LENGTH, 0.into());
    }
    let agent = request.headers_mut().entry(header::USER_AGENT);
    agent.or_insert(HeaderValue::from_static(USER_AGENT));
    request.map(Full::new)
}

async fn read(response: http::Response<Incoming>, bytes_max: usize) -> Result<Response, ErrorKind> {
    let (head, mut body) = response.into_parts();
    let length = body.size_hint().exact();
    if length.is_some_and(|length| length > bytes_max as u64) {
        return Err(ErrorKind::TooLarge(bytes_max));
    }
    let ends_by_closing = length.is_none() && !head.headers.contains_key(header::TRANSFER_ENCODING);
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let data = match frame {
            Ok(frame) => frame.into_data().unwrap_or_default(),
            // Many servers, such as Python's, close without TLS's `close_notify`. Go accepts it too.
            Err(error) if ends_by_closing && is_end_of_stream(&error) => break,
            Err(error) => return Err(ErrorKind::of(&error, false)),
        };
        if data.len() > bytes_max - bytes.len() {
            return Err(ErrorKind::TooLarge(bytes_max));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(Response::from_parts(head, bytes.freeze()))
}
