//! Moves calls to another server if one is unavailable.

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
        let answer = within_patience(patience, ask(number)).await;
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

/// Whether another server may succeed.
pub(super) fn is_unavailable(status: &Status) -> bool {
    status.code() == Code::Unavailable || std::error::Error::source(status).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first server is unavailable, the second does not answer, the third refuses.
    async fn ask(number: usize) -> Result<(), Status> {
        match number {
            0 => Err(Status::unavailable("away")),
            1 => std::future::pending().await,
            _ => Err(Status::not_found("no")),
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
