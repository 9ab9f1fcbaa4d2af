//! Which stores, logs and snapshots are from below the oldest supported level.

use chancery_raft_store::migrate::OlderState;

use super::*;

impl Node {
    fn older_state(&self) -> Option<OlderState> {
        migrate::older_state(&*self.store, &self.snapshots).unwrap()
    }

    fn sends_older_history(&self) -> bool {
        migrate::sends_older_history(&self.start().1, &self.snapshots).unwrap()
    }
}

fn older(level: u32, members: &[u64], last: u64) -> OlderState {
    OlderState {
        level,
        members: members.iter().copied().collect(),
        last,
    }
}

#[tokio::test]
async fn older_state_of_a_supported_level_or_an_empty_store_is_none() {
    assert_eq!(Node::empty().older_state(), None);
    for level in [OLDEST_LEVEL, FEATURE_LEVEL] {
        for applied in [0, 1, 2] {
            let node = Node::with(&log_of(level, vec![create("/a")]), applied).await;
            assert_eq!(node.older_state(), None, "{level} {applied}");
        }
    }
}

#[tokio::test]
async fn older_state_of_one_member_reports_the_end_of_its_log() {
    for level in [0, 23] {
        let node = Node::at_level(level, vec![create("/a")], vec![create("/b")]).await;
        assert_eq!(node.older_state(), Some(older(level, &[1], 3)));
    }
}

#[tokio::test]
async fn older_state_has_the_members_of_the_state_and_of_the_later_log() {
    let mut log = log_of(FEATURE_LEVEL, Vec::new());
    log.extend([membership(1, 2, &[1, 2]), membership(1, 3, &[1])]);
    // Node 2 counts until its removal is applied, also if its addition is not applied.
    for (applied, members) in [(2, &[1, 2][..]), (3, &[1, 2]), (4, &[1])] {
        let node = Node::with(&log, applied).await;
        node.set_level(23);
        assert_eq!(node.older_state(), Some(older(23, members, 3)), "{applied}");
    }
}

#[tokio::test]
async fn older_state_not_founded_has_the_level_of_the_founding_in_the_log() {
    for applied in [0, 1] {
        let node = Node::with(&log_of(20, vec![create("/a")]), applied).await;
        assert_eq!(node.older_state(), Some(older(20, &[1], 2)), "{applied}");
    }
}

#[tokio::test]
async fn older_state_with_a_received_snapshot_describes_the_snapshot() {
    let mut log = log_of(FEATURE_LEVEL, vec![create("/a")]);
    log.push(membership(1, 3, &[1, 2]));
    for (level, expected) in [(23, Some(older(23, &[1, 2], 3))), (OLDEST_LEVEL, None)] {
        let leader = Node::with(&log, 4).await;
        leader.set_level(level);
        let node = Node::at_level(20, Vec::new(), Vec::new()).await;
        node.receive(&leader).await;
        assert_eq!(node.older_state(), expected);
    }
}

#[tokio::test]
async fn is_older_snapshot_is_true_only_for_a_cluster_below_the_oldest_level() {
    for (level, is_older) in [(0, true), (23, true), (OLDEST_LEVEL, false)] {
        let node = Node::at_level(level, vec![create("/a")], Vec::new()).await;
        let (_, file) = node.snapshot().await;
        assert_eq!(
            migrate::is_older_snapshot(&file).unwrap(),
            is_older,
            "{level}"
        );
    }
    for applied in [0, 1] {
        let not_founded = Node::with(&log_of(20, Vec::new()), applied).await;
        let (_, file) = not_founded.snapshot().await;
        assert!(!migrate::is_older_snapshot(&file).unwrap(), "{applied}");
    }
}

#[tokio::test]
async fn sends_older_history_of_a_new_cluster_is_false() {
    assert!(!Node::empty().sends_older_history());
    let node = Node::with(&log_of(OLDEST_LEVEL, vec![create("/a")]), 3).await;
    assert!(!node.sends_older_history());
}

#[tokio::test]
async fn sends_older_history_with_an_older_founding_is_true_until_the_log_is_purged() {
    let node = Node::with(&log_of(20, vec![raise(OLDEST_LEVEL)]), 0).await;
    let same_state = log_of(OLDEST_LEVEL, vec![raise(OLDEST_LEVEL)]);
    apply_all(&mut node.start().0, same_state).await.unwrap();
    assert!(node.sends_older_history());
    node.snapshot().await;
    assert!(node.sends_older_history());
    open_log(Arc::clone(&node.store))
        .purge(log_id(1, 2))
        .await
        .unwrap();
    assert!(!node.sends_older_history());
}

#[tokio::test]
async fn sends_older_history_with_an_older_snapshot_is_true_until_the_next_snapshot() {
    let node = Node::at_level(23, Vec::new(), vec![create("/a")]).await;
    node.snapshot().await;
    open_log(Arc::clone(&node.store))
        .purge(log_id(1, 1))
        .await
        .unwrap();
    node.set_level(OLDEST_LEVEL);
    let next = vec![normal(1, 2, at(NOW_MS, create("/a")))];
    apply_all(&mut node.start().0, next).await.unwrap();
    assert!(node.sends_older_history());
    node.snapshot().await;
    assert!(!node.sends_older_history());
}
