//! Waits for changes of the replicated state.

use chancery_raft_store::{Change, ChangeKind};
use tokio::sync::broadcast;

/// Waits for a relevant change, or for a replaced state. Missed changes count as relevant. If the
/// feed has ended, it never returns.
pub(super) async fn change(
    feed: &mut broadcast::Receiver<Change>,
    matters: impl Fn(&ChangeKind) -> bool,
) {
    loop {
        match feed.recv().await {
            Ok(change) if change.kind == ChangeKind::StateReplaced => return,
            Ok(change) if matters(&change.kind) => return,
            Ok(_) => {}
            Err(broadcast::error::RecvError::Lagged(_)) => return,
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}
