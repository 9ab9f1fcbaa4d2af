//! Reads the rest of a request after an early response.
//!
//! A server may refuse a call before it has received the whole request. If it then drops the body,
//! the HTTP/2 library closes the stream, and forgets it after 5 s. A slow client may send for longer, and that data counts as a
//! violation of the protocol. After a few dozen of them the library ends the connection, with all
//! other calls on it.
//!
//! So a [`DrainedBody`] that is dropped early reads on and discards what it receives. It stops
//! after `BYTES_MAX` and [`RECEIPT_LIMIT`]. Until then the stream stays open and counts towards
//! the connection's limit of concurrent streams, which therefore also limits the number of bodies
//! that are drained.

use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::RECEIPT_LIMIT;

/// Most bytes that are discarded for one request: gRPC's usual limit of a message.
const BYTES_MAX: usize = 4 << 20;

/// Reads the rest of a body.
type Drain = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A request body that is received completely, even if it is dropped early.
pub struct DrainedBody<B, E = TokioExecutor>
where
    B: HttpBody<Data = Bytes> + Unpin + Send + 'static,
    E: Executor<Drain>,
{
    /// `None` only while it is dropped.
    inner: Option<B>,
    closing: CancellationToken,
    executor: E,
}

impl<B: HttpBody<Data = Bytes> + Unpin + Send + 'static> DrainedBody<B> {
    /// Wraps the body of a request. When `closing` is cancelled draining ends, so that it does not
    /// delay the end of the connection.
    pub fn new(inner: B, closing: CancellationToken) -> Self {
        Self::with_executor(inner, closing, TokioExecutor::new())
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin + Send + 'static, E: Executor<Drain>> DrainedBody<B, E> {
    /// The same, but `executor` reads the rest.
    pub fn with_executor(inner: B, closing: CancellationToken, executor: E) -> Self {
        Self {
            inner: Some(inner),
            closing,
            executor,
        }
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin + Send + 'static, E: Executor<Drain> + Unpin> HttpBody
    for DrainedBody<B, E>
{
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        match &mut self.get_mut().inner {
            Some(inner) => Pin::new(inner).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let inner = self.inner.as_ref();
        inner.map_or_else(SizeHint::default, HttpBody::size_hint)
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin + Send + 'static, E: Executor<Drain>> Drop
    for DrainedBody<B, E>
{
    fn drop(&mut self) {
        let Some(body) = self.inner.take().filter(|body| !body.is_end_stream()) else {
            return;
        };
        let mut rest = Rest {
            body,
            bytes_left: BYTES_MAX,
        };
        // Usually the rest has arrived already, and no task is needed.
        let mut context = Context::from_waker(Waker::noop());
        if Pin::new(&mut rest).poll(&mut context).is_ready() {
            return;
        }
        if Handle::try_current().is_err() {
            return;
        }
        let closing = self.closing.clone();
        self.executor.execute(Box::pin(async move {
            tokio::select! {
                biased;
                () = closing.cancelled() => {}
                _ = tokio::time::timeout(RECEIPT_LIMIT, rest) => {}
            }
        }));
    }
}

/// Resolves when the body has ended, has failed, or is too long.
struct Rest<B> {
    body: B,
    bytes_left: usize,
}

impl<B: HttpBody<Data = Bytes> + Unpin> Future for Rest<B> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        while let Some(Ok(frame)) = ready!(Pin::new(&mut this.body).poll_frame(context)) {
            let length = frame.data_ref().map_or(0, Bytes::len);
            let Some(left) = this.bytes_left.checked_sub(length) else {
                break;
            };
            this.bytes_left = left;
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::time::Duration;

    use http::{Request, Response};
    use http_body_util::Empty;
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    use super::*;
    use crate::testing::LateClient;

    /// A body that receives its data from a channel.
    struct Received(mpsc::Receiver<Bytes>);

    impl HttpBody for Received {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            let data = self.0.poll_recv(context);
            data.map(|data| data.map(|data| Ok(Frame::data(data))))
        }
    }

    /// A server connection that answers each request without reading it, and then reads the rest.
    fn refusing_server() -> tokio::io::DuplexStream {
        let (client, server) = tokio::io::duplex(64 << 10);
        let handler = service_fn(move |request: Request<Incoming>| {
            let body = request.into_body();
            drop(DrainedBody::new(body, CancellationToken::new()));
            std::future::ready(Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new())))
        });
        let connection = crate::connection::builder(TokioExecutor::new())
            .serve_connection(TokioIo::new(server), handler);
        tokio::spawn(connection);
        client
    }

    #[tokio::test]
    async fn connection_survives_requests_that_end_after_their_responses() {
        let server = refusing_server();
        let mut client = LateClient::connect(server).await.unwrap();
        for call in 0..200 {
            let ended = client.call("/service/method").await;
            ended.unwrap_or_else(|error| panic!("call {call}: {error}"));
        }
    }

    #[tokio::test]
    async fn connection_with_data_after_the_end_of_requests_is_closed() {
        let server = refusing_server();
        let mut client = LateClient::connect(server).await.unwrap();
        let mut calls = 0;
        while client.call("/service/method").await.is_ok() {
            calls += 1;
            assert!(calls < 200, "still open");
            // One frame too many; the connection may be closed already.
            let _ = client.send_rest().await;
        }
    }

    /// Drops a body, runs `send`, and returns how long the body is still read.
    async fn read_after_drop(
        send: impl AsyncFnOnce(&mpsc::Sender<Bytes>, &CancellationToken),
    ) -> Duration {
        let (sender, receiver) = mpsc::channel(1);
        let (began, closing) = (Instant::now(), CancellationToken::new());
        drop(DrainedBody::new(Received(receiver), closing.clone()));
        send(&sender, &closing).await;
        sender.closed().await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn drop_reads_the_rest_up_to_its_limits() {
        let piece = Bytes::from(vec![0; BYTES_MAX / 4]);
        let slow = read_after_drop(async |sender, _| {
            for _ in 0..4 {
                sender.send(piece.clone()).await.unwrap();
            }
        });
        assert_eq!(slow.await.as_secs(), RECEIPT_LIMIT.as_secs());
        let too_long = read_after_drop(async |sender, _| {
            for _ in 0..4 {
                sender.send(piece.clone()).await.unwrap();
            }
            sender.send(piece.slice(..1)).await.unwrap();
        });
        assert_eq!(too_long.await, Duration::ZERO);
        let closing = read_after_drop(async |sender, closing| {
            sender.send(piece.clone()).await.unwrap();
            closing.cancel();
        });
        assert_eq!(closing.await, Duration::ZERO);
    }
}
