//! Wakes tasks when this node's vote, role, leader or membership changes.
//!
//! openraft's server metrics also have the time of the leader's last message. If tasks waited for
//! them directly, each message would wake every write in progress, and every task that waits to lead.

use chancery_raft_store::types::Types;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::watch;

/// Notifies `changes` when a field other than `last_leader_contact` changes. Returns when the Raft core ends.
pub(super) async fn forward(
    mut metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    changes: watch::Sender<()>,
) {
    let mut last = None;
    loop {
        let now = Some(RaftServerMetrics {
            last_leader_contact: None,
            ..metrics.borrow_watched().clone()
        });
        if now != last {
            last = now;
            changes.send_replace(());
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use chancery_raft_store::types::Vote;
    use openraft::ServerState;
    use openraft::async_runtime::WatchSender as _;
    use openraft::type_config::TypeConfigExt as _;

    use super::*;

    #[tokio::test]
    async fn forward_message_of_the_leader_wakes_nobody() {
        let (core, metrics) = <Types>::watch_channel(RaftServerMetrics::<Types> {
            id: 1,
            vote: Vote::new_committed(1, 2),
            state: ServerState::Follower,
            current_leader: Some(2),
            last_leader_contact: None,
            membership_config: Default::default(),
            committed_membership_config: Default::default(),
        });
        let (sender, mut changes) = watch::channel(());
        let mut task = pin!(forward(metrics, sender));
        let mut wakes = async |change: fn(&mut RaftServerMetrics<Types>)| {
            core.send_if_modified(|metrics| {
                change(metrics);
                true
            });
            assert!(futures::poll!(&mut task).is_pending());
            changes.borrow_and_update().has_changed()
        };
        assert!(wakes(|_| {}).await);
        assert!(!wakes(|m| m.last_leader_contact = Some(<Types>::now().into())).await);
        assert!(wakes(|m| m.vote = Vote::new(2, 3)).await);
        assert!(wakes(|m| m.current_leader = None).await);
        drop(core);
        task.await;
        assert!(changes.changed().await.is_err());
    }
}
