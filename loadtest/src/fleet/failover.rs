//! Moves calls to another server if one is unavailable.

use std::error::Error;
use std::time::Duration;

use tonic::{Code, Status};

/// Pause before the next server is tried.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Calls `ask` with the numbers from `first` on until a server answers. Returns the number too.
/// Each server has `patience` to answer; without it only the first is tried. The caller sets the
/// overall timeout.
///
/// # Errors
/// The call failed.
pub async fn try_servers<T, F>(
    patience: Option<Duration>,
    first: usize,
    mut ask: impl FnMut(usize) -> F,
) -> (usize, Result<T, Status>)
where
    F: Future<Output = Result<T, Status>>,
{
    let mut number = first;
    loop {
        let answer = within_patience(patience, resend_if_unsent(|| ask(number))).await;
        if patience.is_none() || !answer.as_ref().is_err_and(is_unavailable) {
            return (number, answer);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        number += 1;
    }
}

/// Waits for a response; after `patience` the server counts as unavailable.
pub(crate) async fn within_patience<T>(
    patience: Option<Duration>,
    answer: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let Some(patience) = patience else {
        return answer.await;
    };
    let silent = |_| {
        Err(Status::unavailable(format!(
            "no answer within {patience:?}"
        )))
    };
    tokio::time::timeout(patience, answer)
        .await
        .unwrap_or_else(silent)
}

/// Repeats a call once if the server did not receive it, as grpc-go does. That happens when the
/// server asks for a new connection, after `api.max_connection_age`.
pub(crate) async fn resend_if_unsent<T, F>(mut ask: impl FnMut() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    match ask().await {
        Err(status) if is_unsent(&status) => {}
        answer => return answer,
    }
    ask().await
}

fn is_unsent(status: &Status) -> bool {
    let is_after_goaway =
        |error: &h2::Error| error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR);
    std::iter::successors(status.source(), |&cause| cause.source()).any(|cause| {
        cause.downcast_ref().is_some_and(hyper::Error::is_canceled)
            || cause.downcast_ref().is_some_and(is_after_goaway)
    })
}

/// Whether another server may succeed.
pub(super) fn is_unavailable(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.source().is_some()
}

#[cfg(test)]
mod tests {
    use hyper_util::rt::{TokioExecutor, TokioIo};

    use super::*;

    /// The first server is unavailable, the second does not answer, the third refuses.
    async fn ask(number: usize) -> Result<(), Status> {
        match number {
            0 => Err(Status::unavailable("away")),
            1 => std::future::pending().await,
            _ => Err(Status::not_found("no")),
        }
    }

    async fn call_on_closed_connection() -> Status {
        let (io, _server) = tokio::io::duplex(4096);
        let handshake =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(io));
        let (mut sender, connection) = handshake.await.unwrap();
        drop(connection);
        let sent = sender.send_request(hyper::Request::new(String::new()));
        Status::from_error(sent.await.unwrap_err().into())
    }

    async fn call_after_goaway(reason: h2::Reason) -> Status {
        let (io, server) = tokio::io::duplex(4096);
        let (mut sender, connection) = h2::client::handshake(io).await.unwrap();
        let mut server = h2::server::handshake(server).await.unwrap();
        server.abrupt_shutdown(reason);
        let _ = tokio::join!(server.accept(), connection);
        let sent = sender.send_request(hyper::Request::new(()), true);
        Status::from_error(sent.unwrap_err().into())
    }

    #[tokio::test]
    async fn try_servers_without_patience_repeats_only_unsent_calls_once() {
        for (status, calls) in [
            (call_on_closed_connection().await, 2),
            (call_after_goaway(h2::Reason::NO_ERROR).await, 2),
            (call_after_goaway(h2::Reason::INTERNAL_ERROR).await, 1),
            (Status::cancelled("by the server"), 1),
        ] {
            let mut asked = Vec::new();
            let fail = |number| {
                asked.push(number);
                std::future::ready(Err::<(), _>(status.clone()))
            };
            assert!(try_servers(None, 7, fail).await.1.is_err());
            assert_eq!(asked, vec![7; calls], "{status:?}");
        }
    }

    #[tokio::test]
    async fn try_servers_skips_unavailable_and_silent_servers() {
        let (number, answer) = try_servers(Some(Duration::from_millis(1)), 0, ask).await;
        let code = answer.expect_err("it refuses").code();
        assert_eq!((number, code), (2, Code::NotFound));
    }

    #[tokio::test]
    async fn try_servers_without_patience_asks_only_the_first() {
        let (number, answer) = try_servers(None, 0, ask).await;
        let code = answer.expect_err("it is away").code();
        assert_eq!((number, code), (0, Code::Unavailable));
    }
}
