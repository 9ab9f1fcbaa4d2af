//! Ends a call when its caller is locked. Otherwise a thief could open calls early, and use them after the lock.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;

/// Resolves with the error for a caller as soon as it is locked.
pub type UntilLocked = Pin<Box<dyn Future<Output = Status> + Send>>;

/// The methods whose response continues after the request has ended.
pub(super) const RESPONSE_STREAMS: [&str; 2] = [
    "/chancery.backup.v1.Backup/Save",
    "/chancery.swarm.v1.Revocations/Watch",
];

/// A request body that fails when `locked` resolves.
pub(super) fn request(inner: Body, locked: UntilLocked) -> Body {
    Body::new(LockedBody {
        inner,
        locked: Some(locked),
        is_response: false,
    })
}

/// A response body that then ends with the error in its trailers.
pub(super) fn response(inner: Body, locked: UntilLocked) -> Body {
    Body::new(LockedBody {
        inner,
        locked: Some(locked),
        is_response: true,
    })
}

struct LockedBody {
    inner: Body,
    /// `None` after it has resolved.
    locked: Option<UntilLocked>,
    is_response: bool,
}

impl HttpBody for LockedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let Some(locked) = &mut this.locked else {
            return Poll::Ready(None);
        };
        let Poll::Ready(status) = locked.as_mut().poll(cx) else {
            return Pin::new(&mut this.inner).poll_frame(cx);
        };
        (this.locked, this.inner) = (None, Body::empty());
        let mut trailers = http::HeaderMap::new();
        Poll::Ready(Some(match this.is_response {
            true => status
                .add_header(&mut trailers)
                .map(|()| Frame::trailers(trailers)),
            false => Err(status),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
