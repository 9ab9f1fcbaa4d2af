//! Reports when a client has sent the HTTP/2 preface.
//!
//! hyper waits for the preface without a time limit, and sends no pings before it, so a silent
//! client could keep its connection forever.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The magic and the head of the SETTINGS frame that follows at once (RFC 9113 §3.4).
const PREFACE_BYTES: usize = 24 + 9;

/// Counts the first bytes that are read from a connection.
pub(super) struct Preface<I> {
    io: I,
    missing: usize,
    is_read: Option<Arc<AtomicBool>>,
}

impl<I> Preface<I> {
    /// The connection, and a flag that is set when the preface has been read.
    pub(super) fn new(io: I) -> (Self, Arc<AtomicBool>) {
        let is_read = Arc::default();
        let preface = Self {
            io,
            missing: PREFACE_BYTES,
            is_read: Some(Arc::clone(&is_read)),
        };
        (preface, is_read)
    }

    fn count(&mut self, bytes: usize) {
        self.missing = self.missing.saturating_sub(bytes);
        if self.missing == 0
            && let Some(is_read) = self.is_read.take()
        {
            is_read.store(true, Ordering::Relaxed);
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Preface<I> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.io).poll_read(cx, buffer))?;
        this.count(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Preface<I> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(cx)
    }
}
