//! gRPC requests and responses of the services that return private keys.
//!
//! tonic's generated server would encode each message again for every stream, into memory that is
//! not wiped. Here a message is encoded once. All streams share its bytes, and private keys in it
//! are wiped after the last stream has sent them.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut as _, Bytes};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use http::{HeaderMap, HeaderValue, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use tonic::body::Body;
use tonic::codec::{BufferSettings, Streaming};
use tonic::server::NamedService;
use tonic::{Request, Status};
use tonic_prost::ProstDecoder;
use tower::Service;
use zeroize::Zeroizing;

use super::request_body::REQUEST_BYTES_MAX;

/// Most requests are smaller; the buffer grows if needed.
const REQUEST_BUFFER_BYTES: usize = 1 << 10;

/// The compression flag and the length before each message.
pub(super) const PREFIX_BYTES: usize = 5;

/// The methods of a service.
pub(super) trait Methods: Send + Sync + 'static {
    /// Package and name of the service.
    const NAME: &'static str;

    /// Calls the method that a request names.
    fn call(
        self: Arc<Self>,
        request: http::Request<Body>,
    ) -> impl Future<Output = Result<http::Response<Body>, Status>> + Send;
}

/// A service for tonic's router.
pub(super) struct Server<T>(Arc<T>);

impl<T: Methods> Server<T> {
    pub(super) fn new(methods: T) -> Self {
        Self(Arc::new(methods))
    }
}

impl<T> Clone for Server<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: Methods> NamedService for Server<T> {
    const NAME: &'static str = T::NAME;
}

impl<T: Methods> Service<http::Request<Body>> for Server<T> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let response = Arc::clone(&self.0).call(request);
        Box::pin(async move { Ok(response.await.unwrap_or_else(Status::into_http)) })
    }
}

/// The error for a path that a service does not have.
pub(super) fn unknown_method(path: &str) -> Status {
    Status::unimplemented(format!("unknown method {path}"))
}

/// Checks that a request has the header `name` once, with the value `true`. Browsers and proxies
/// cannot send it by accident (SPIFFE Workload Endpoint §6.1).
pub(super) fn check_security_header(headers: &HeaderMap, name: &str) -> Result<(), Status> {
    let values: Vec<_> = headers.get_all(name).iter().collect();
    match values.as_slice() {
        [value] if *value == "true" => Ok(()),
        _ => Err(Status::invalid_argument(
            "security header missing from request",
        )),
    }
}

/// A message as it is sent: compression flag, length, protobuf. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EncodedMessage(Bytes);

/// The messages that a method returns, and its error if it fails later.
pub(super) type MessageStream = BoxStream<'static, Result<EncodedMessage, Status>>;

impl EncodedMessage {
    pub(super) fn new(message: &impl Message) -> Self {
        Self::followed_by(message, 0)
    }

    /// This message with the additional fields of `own`, in two parts to send in turn. Only the
    /// first part is copied: protobuf reads concatenated messages as one.
    pub(super) fn with_fields(&self, own: &impl Message) -> [Self; 2] {
        let shared = self.0.slice(PREFIX_BYTES..);
        [Self::followed_by(own, shared.len()), Self(shared)]
    }

    fn followed_by(message: &impl Message, more_bytes: usize) -> Self {
        let length = message.encoded_len();
        // It may hold private keys.
        let mut frame = Zeroizing::new(Vec::with_capacity(PREFIX_BYTES + length));
        frame.put_u8(0);
        // The identities of one host never reach 4 GiB.
        frame.put_u32(u32::try_from(length + more_bytes).expect("a message has less than 4 GiB"));
        message
            .encode(&mut *frame)
            .expect("the capacity is the encoded length");
        Self(Bytes::from_owner(frame))
    }

    #[cfg(test)]
    pub(super) fn decode<M: Message + Default>(&self) -> M {
        M::decode(&self.0[PREFIX_BYTES..]).expect("a message")
    }

    #[cfg(test)]
    pub(super) fn shares_bytes_with(&self, other: &Self) -> bool {
        self.0.as_ptr() == other.0.as_ptr()
    }
}

/// Reads the one message of a request. Waits until the client has ended the request.
pub(super) async fn decode<M>(request: http::Request<Body>) -> Result<Request<M>, Status>
where
    M: Message + Default + 'static,
{
    let (head, body) = request.into_parts();
    if let Some(encoding) = head.headers.get("grpc-encoding")
        && encoding != "identity"
    {
        return Err(Status::unimplemented(format!(
            "compression {encoding:?} is not supported; send requests uncompressed"
        )));
    }
    let buffer = BufferSettings::new(REQUEST_BUFFER_BYTES, REQUEST_BUFFER_BYTES);
    let decoder = ProstDecoder::new(buffer);
    let mut messages = Streaming::new_request(decoder, body, None, Some(REQUEST_BYTES_MAX));
    let message = messages.message().await?;
    let message = message.ok_or_else(|| Status::internal("Missing request message."))?;
    messages.trailers().await?;
    Ok(Request::from_http(http::Request::from_parts(head, message)))
}

/// The response of a method that returns one message.
pub(super) fn unary_response(message: &impl Message) -> http::Response<Body> {
    let message = EncodedMessage::new(message);
    streaming_response(stream::iter([Ok(message)]).boxed())
}

/// A response that streams messages, with the status in the trailers.
pub(super) fn streaming_response(messages: MessageStream) -> http::Response<Body> {
    let frames = stream::unfold(Some(messages), |messages| async {
        let mut messages = messages?;
        let (frame, rest) = match messages.next().await {
            Some(Ok(message)) => (Frame::data(message.0), Some(messages)),
            Some(Err(status)) => (Frame::trailers(trailers(&status)), None),
            None => (Frame::trailers(trailers(&Status::ok(""))), None),
        };
        Some((Ok::<_, Status>(frame), rest))
    });
    let mut response = http::Response::new(Body::new(StreamBody::new(frames)));
    let content_type = HeaderValue::from_static("application/grpc");
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    if status.add_header(&mut trailers).is_err() {
        // Some messages do not fit a header; the code always does.
        trailers.insert("grpc-status", HeaderValue::from(status.code() as i32));
    }
    trailers
}
