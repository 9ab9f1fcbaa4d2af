//! Which child clusters, and which keys that they published, can be removed.

use std::collections::BTreeSet;

use chancery_raft_store::Directory;
use chancery_raft_store::command::PruneChildren;
use chancery_raft_store::model::{BundleAuthority, Child, ClusterTime};

/// The command that removes what is no longer needed, if there is anything.
pub(super) fn prune_children(directory: &Directory, time: ClusterTime) -> Option<PruneChildren> {
    let now = time.settled().unix_seconds();
    // Clusters with a CA certificate that is still trusted.
    let cas = directory.downstream_cas();
    let holders: BTreeSet<_> = cas
        .filter(|ca| directory.is_trusted(ca, now))
        .map(|ca| (ca.caller_path.as_str(), ca.cluster_id.as_str()))
        .collect();
    let holder_paths: BTreeSet<_> = holders.iter().map(|(path, _)| *path).collect();
    let is_gone =
        |path: &str| !holder_paths.contains(path) && directory.downstream_entry(path).is_none();

    let authorities = directory.federation().authorities();
    let keys: Vec<_> = authorities.filter(|key| key.is_published_key()).collect();
    let publishers: BTreeSet<_> = keys
        .iter()
        .map(|key| (key.publisher.as_str(), key.cluster_id.as_str()))
        .collect();
    let is_forgotten = |child: &Child| {
        let name = (child.path.as_str(), child.cluster_id.as_str());
        let is_silent = child.last_seen + Child::REMOVED_AFTER <= now;
        is_silent && !holders.contains(&name) && !publishers.contains(&name)
    };
    let is_orphan = |key: &BundleAuthority| {
        let by = (key.publisher.as_str(), key.cluster_id.as_str());
        let may_have_unrecorded_ca = directory.cluster().may_lack_downstream_cas()
            && directory
                .child(&key.publisher, &key.cluster_id)
                .is_some_and(|child| child.is_reporting(time.unix_seconds()));
        !key.is_fresh(time.unix_seconds()) && !holders.contains(&by) && !may_have_unrecorded_ca
    };
    let children = directory.children().map(|child| child.path.as_str());
    let unlisted: BTreeSet<_> = children.filter(|path| is_gone(path)).collect();
    let is_due = !unlisted.is_empty()
        || keys.iter().any(|key| key.is_spent(now) || is_orphan(key))
        || directory.children().any(|child| is_forgotten(child));
    let unlisted = unlisted.into_iter().take(PruneChildren::UNLISTED_MAX);
    is_due.then(|| PruneChildren {
        unlisted: unlisted.map(ToOwned::to_owned).collect(),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::command::FEATURE_LEVEL;
    use chancery_raft_store::model::{
        Authority, AuthorityKind, AuthorityStatus, BundleAuthority, Cluster, DownstreamCa, Entry,
        PastEpoch,
    };
    use chancery_raft_store::view::{Table, meta};
    use prost::Message;

    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn put(directory: &mut Directory, table: Table, key: &[u8], row: &impl Message) {
        let row = row.encode_to_vec();
        directory.absorb_row(&table.key(key), Some(&row)).unwrap();
    }

    /// A key that `/nested` published long ago; its entry exists.
    fn directory() -> Directory {
        let mut directory = Directory::default();
        let entry = Entry {
            id: "e".into(),
            sequence: 1,
            spiffe_path: "/nested".into(),
            downstream: true,
            ..Entry::default()
        };
        put(&mut directory, Table::Entries, b"e", &entry);
        let key = BundleAuthority {
            kind: AuthorityKind::Jwt.into(),
            publisher: "/nested".into(),
            expires_at: NOW + 60,
            ..BundleAuthority::default()
        };
        put(&mut directory, Table::BundleAuthorities, b"k", &key);
        let ca = DownstreamCa {
            caller_path: "/nested".into(),
            authority_id: "a".into(),
            expires_at: NOW + 1000,
            ..DownstreamCa::default()
        };
        put(&mut directory, Table::DownstreamCas, b"c", &ca);
        let authority = Authority {
            id: "a".into(),
            kind: AuthorityKind::X509.into(),
            status: AuthorityStatus::Old.into(),
            ..Authority::default()
        };
        put(&mut directory, Table::Authorities, b"\x01a", &authority);
        directory
    }

    fn unlisted(directory: &Directory, now: i64) -> Option<Vec<String>> {
        prune_children(directory, ClusterTime::steady(now * 1_000)).map(|command| command.unlisted)
    }

    #[test]
    fn prune_children_before_key_is_spent_returns_none() {
        let directory = directory();
        assert_eq!(unlisted(&directory, NOW), None);
        assert_eq!(unlisted(&directory, NOW + 659), None);
        assert_eq!(unlisted(&directory, NOW + 660), Some(vec![]));
    }

    #[test]
    fn prune_children_without_entry_and_certificate_lists_child() {
        let mut directory = directory();
        let child = Child {
            path: "/nested".into(),
            last_seen: NOW,
            ..Child::default()
        };
        put(&mut directory, Table::Children, b"/nested\0", &child);
        let row = Table::Entries.key(b"e");
        directory.absorb_row(&row, None).unwrap();
        assert_eq!(unlisted(&directory, NOW), None);
        let row = Table::DownstreamCas.key(b"c");
        directory.absorb_row(&row, None).unwrap();
        assert_eq!(unlisted(&directory, NOW), Some(vec!["/nested".into()]));
    }

    #[test]
    fn prune_children_after_a_restore_spares_a_cluster_that_reports() {
        let mut directory = directory();
        let row = Table::DownstreamCas.key(b"c");
        directory.absorb_row(&row, None).unwrap();
        let cluster = Cluster {
            trust_domain: "example.org".into(),
            feature_level: FEATURE_LEVEL,
            past_epochs: vec![PastEpoch::default()],
            ..Cluster::default()
        };
        put(&mut directory, Table::Meta, meta::CLUSTER, &cluster);
        for (last_seen, expected) in [(NOW, None), (NOW - 3600, Some(vec![]))] {
            let child = Child {
                path: "/nested".into(),
                last_seen,
                ..Child::default()
            };
            put(&mut directory, Table::Children, b"/nested\0", &child);
            assert_eq!(unlisted(&directory, NOW), expected);
        }
    }

    #[test]
    fn prune_children_without_certificate_of_publisher_is_due() {
        let mut directory = directory();
        let row = Table::DownstreamCas.key(b"c");
        directory.absorb_row(&row, None).unwrap();
        assert_eq!(unlisted(&directory, NOW), Some(vec![]));
    }
}
