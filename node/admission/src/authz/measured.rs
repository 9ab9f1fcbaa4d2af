//! Metrics and log of one call, from its headers to the end of its response.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, Response};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::body::Body;
use tonic::{Code, Status};
use tracing::Span;

use chancery_base::environment::Stopwatch;
use chancery_telemetry::{self, Calls};

/// A call in progress. It ends once: with a gRPC code, or as cancelled if it is dropped.
pub(super) struct Call {
    method: &'static str,
    span: Span,
    watch: Stopwatch,
    calls: Calls,
    ended: bool,
}

impl Call {
    /// Starts the timer. `method` is a metric label: a path of the authorization table, or a
    /// fixed word. `span` has an empty field `code`.
    pub(super) fn begin(method: &'static str, span: Span, calls: Calls) -> Self {
        Self {
            method,
            span,
            watch: Stopwatch::start(),
            calls,
            ended: false,
        }
    }

    /// Ends the call now if `response` has its gRPC code in the headers, else with the trailers.
    pub(super) fn measure(mut self, response: Response<Body>) -> Response<Body> {
        match code_in(response.headers()) {
            Some(code) => {
                self.end(code);
                response
            }
            None => response.map(|inner| Body::new(Measured { inner, call: self })),
        }
    }

    fn end(&mut self, code: Code) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        let elapsed = self.watch.elapsed();
        self.calls.ended(self.method, code, elapsed);
        if tracing::enabled!(tracing::Level::DEBUG) {
            self.span
                .record("code", chancery_telemetry::code_name(code));
            tracing::debug!(parent: &self.span, ?elapsed, "call ended");
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        // The client cancelled the call, or the connection closed.
        self.end(Code::Cancelled);
    }
}

fn code_in(headers: &HeaderMap) -> Option<Code> {
    headers
        .get("grpc-status")
        .map(|value| Code::from_bytes(value.as_bytes()))
}

/// A response body that ends the call with the code in its trailers.
struct Measured {
    inner: Body,
    call: Call,
}

impl HttpBody for Measured {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let polled = {
            // Streaming methods produce their messages while they are polled.
            let _inside = this.call.span.enter();
            Pin::new(&mut this.inner).poll_frame(cx)
        };
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(code) = frame.trailers_ref().and_then(code_in) {
                    this.call.end(code);
                }
            }
            Poll::Ready(Some(Err(status))) => this.call.end(status.code()),
            // gRPC clients treat a missing status as Unknown.
            Poll::Ready(None) => this.call.end(Code::Unknown),
            Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
