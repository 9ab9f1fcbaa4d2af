//! A running node neither applies nor installs anything of a level whose rules it does not have.

use chancery_raft_store::apply::{ApplyError, apply};
use chancery_raft_store::view::Writes;

use super::*;
use crate::support::Map;

fn error_of(node: &Node, command: Command) -> Option<ApplyError> {
    apply(&Map(&node.rows()), &Writes::new(), 7, &at(NOW_MS, command)).err()
}

#[tokio::test]
async fn apply_to_an_older_state_is_an_error() {
    for older in [0, 23] {
        let node = Node::at_level(older, Vec::new(), Vec::new()).await;
        for command in [create("/a"), raise(OLDEST_LEVEL), found("d")] {
            let error = error_of(&node, command);
            assert!(
                matches!(error, Some(ApplyError::OlderLevel { log_index: 7, level }) if level == older),
                "{error:?}"
            );
        }
    }
}

#[test]
fn apply_found_at_an_unsupported_level_is_an_error() {
    let errors = [0, 23, OLDEST_LEVEL, FEATURE_LEVEL, FEATURE_LEVEL + 1]
        .map(|level| error_of(&Node::empty(), found_at(level)));
    assert!(
        matches!(
            errors,
            [
                Some(ApplyError::OlderLevel { level: 0, .. }),
                Some(ApplyError::OlderLevel { level: 23, .. }),
                None,
                None,
                Some(ApplyError::NewerLevel { level }),
            ] if level == FEATURE_LEVEL + 1
        ),
        "{errors:?}"
    );
}

#[tokio::test]
async fn install_snapshot_of_an_older_level_is_refused_and_keeps_the_state() {
    let leader = Node::at_level(23, vec![create("/a"), create("/b")], Vec::new()).await;
    let (meta, file) = leader.snapshot().await;
    let node = Node::at_level(OLDEST_LEVEL, vec![create("/a")], Vec::new()).await;
    let before = node.rows();

    let (mut machine, registry) = node.start();
    let error = machine.install_snapshot(&meta, file).await.unwrap_err();
    assert!(error.to_string().contains("at feature level 23"), "{error}");
    assert_eq!(registry.read().entry_count(), 1);
    drop(machine);

    assert_eq!(node.start().1.applied_index(), 2);
    assert_eq!(node.rows(), before);
    assert!(node.snapshots.current().unwrap().is_none());
}
