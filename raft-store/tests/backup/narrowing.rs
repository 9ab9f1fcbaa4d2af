//! An update that a restore applies never makes an entry allow more than the backup or the update did.

use chancery_raft_store::apply::{Bound, Withdrawal};
use chancery_raft_store::model::{Entry, Selector};

use super::*;

/// The entry `b` of [`history`] after a restore that finds these later values.
fn narrowed(backup: &[u8], change: impl FnOnce(&mut Entry)) -> (Entry, Option<Entry>) {
    let entry_of = |node: &Node| node.registry.read().entry("b").map(|e| Entry::clone(e));
    let stored = entry_of(&restored(backup).0).unwrap();
    let mut later = stored.clone();
    change(&mut later);
    let mut beginning = beginning(EpochEnd::Restored);
    let bound = Bound::Entry(Box::new(later), str::to_owned);
    beginning.withdrawals = vec![Withdrawal::Narrow(bound)];
    let (node, _) = restored_with(backup, &beginning);
    snapshot::verify(node.backup().as_slice()).unwrap();
    (stored, entry_of(&node))
}

fn other_selector() -> Selector {
    Selector {
        kind: "unix".into(),
        value: "uid:4711".into(),
    }
}

#[tokio::test]
async fn begin_from_backup_update_that_allows_more_changes_nothing() {
    let (stored, now) = narrowed(&filled().await.backup(), |later| {
        (later.admin, later.downstream) = (true, true);
        later.dns_names = vec!["new.test".to_owned()].into();
        later.selectors = Vec::new().into();
    });
    assert_eq!(now, Some(stored));
}

#[tokio::test]
async fn begin_from_backup_further_selector_and_expiry_apply() {
    let (stored, now) = narrowed(&filled().await.backup(), |later| {
        later.selectors = [&later.selectors[..], &[other_selector()]].concat().into();
        later.expires_at = 1_900_000_000;
    });
    let now = now.unwrap();
    assert_eq!((now.selectors.len(), now.expires_at), (2, 1_900_000_000));
    assert!(now.revision_number > stored.revision_number);
}

#[tokio::test]
async fn begin_from_backup_ttl_applies_only_below_the_default() {
    let (_, now) = narrowed(&filled().await.backup(), |later| {
        (later.x509_svid_ttl, later.jwt_svid_ttl, later.wit_svid_ttl) = (600, 600, 600);
    });
    let now = now.unwrap();
    assert_eq!(
        (now.x509_svid_ttl, now.jwt_svid_ttl, now.wit_svid_ttl),
        (600, 0, 600)
    );
}

#[tokio::test]
async fn begin_from_backup_entry_for_another_id_or_process_is_deleted() {
    let backup = filled().await.backup();
    let changes: [fn(&mut Entry); 3] = [
        |later| later.spiffe_path = "/other".into(),
        |later| later.parent_path = "/other".to_owned().into(),
        |later| later.selectors = vec![other_selector()].into(),
    ];
    for change in changes {
        assert_eq!(narrowed(&backup, change).1, None);
    }
}
