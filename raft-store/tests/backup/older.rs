//! A backup of an older version is migrated while it is restored.

use chancery_raft_store::apply::{Withdrawal, WithdrawalResult};
use chancery_raft_store::command::OLDEST_LEVEL;
use chancery_raft_store::model::{Lock, OriginKind};

use super::*;

/// The backup of [`history`] at this feature level.
async fn backup_at(level: u32) -> Vec<u8> {
    changed(&filled().await.backup(), |_, rows| {
        let row = rows.get_mut(&Table::Meta.key(meta::CLUSTER)).unwrap();
        let mut cluster = Cluster::decode(row.as_slice()).unwrap();
        cluster.feature_level = level;
        *row = cluster.encode_to_vec();
    })
}

fn authority_of(node: &Node, id: &str) -> Authority {
    let directory = node.registry.read();
    let mut authorities = directory.authorities_of(AuthorityKind::X509);
    Authority::clone(authorities.find(|a| a.id == id).unwrap())
}

#[tokio::test]
async fn begin_from_backup_older_level_receives_all_withdrawals() {
    let origin = model::Origin::new(OriginKind::Invitation, "3fa1".to_owned());
    let mut beginning = beginning(EpochEnd::Restored);
    beginning.withdrawals = vec![
        Withdrawal::Lock(Lock {
            target: "spiffe://example.org/spire/agent/join_token/t".into(),
            closed: vec![origin.clone()],
            ..Lock::default()
        }),
        Withdrawal::MarkCompromised(name("shared")),
        Withdrawal::Revoke(name("shared")),
    ];
    for level in [19, 23, OLDEST_LEVEL] {
        let (node, begun) = restored_with(&backup_at(level).await, &beginning);
        assert_eq!(
            begun.withdrawal_results,
            [WithdrawalResult::Applied; 3],
            "level {level}"
        );
        snapshot::verify(node.backup().as_slice()).unwrap();
        let shared = authority_of(&node, "shared");
        assert!(
            shared.compromised && !shared.is_in_bundle(),
            "level {level}"
        );
        let directory = node.registry.read();
        assert_eq!(directory.cluster().feature_level, OLDEST_LEVEL);
        assert!(directory.agent("/spire/agent/join_token/t").unwrap().locked);
        assert!(directory.closure_of(&origin).is_some(), "level {level}");
    }
}

#[tokio::test]
async fn begin_from_backup_older_level_gives_the_state_of_a_current_backup() {
    let (older, _) = restored(&backup_at(23).await);
    let (current, _) = restored(&backup_at(OLDEST_LEVEL).await);
    assert_eq!(older.rows(), current.rows());
}

/// A new node may inherit a vacant authority, but the key of a removed member must never sign again.
#[tokio::test]
async fn begin_from_backup_level_10_makes_no_authority_of_a_removed_member_vacant() {
    let with_member = backup_at(10).await;
    let without_member = changed(&with_member, |_, rows| {
        rows.remove(&Table::Members.key(&2u64.to_be_bytes()))
            .unwrap();
    });
    for (backup, is_vacant) in [(with_member, true), (without_member, false)] {
        let own = authority_of(&restored(&backup).0, "own");
        assert_eq!(
            (own.status(), own.vacant),
            (AuthorityStatus::Old, is_vacant)
        );
    }
}
