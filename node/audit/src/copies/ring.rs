//! Members form a ring in the order of their IDs, and each copies the one before it.

use chancery_audit_log::Writer;
use chancery_raft_store::Directory;

/// The members and former members, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ring {
    cluster: String,
    /// The IDs of this cluster before each restore or recovery.
    past_clusters: Vec<String>,
    /// Ascending.
    members: Vec<u64>,
    last_node_id: u64,
}

impl Ring {
    pub(super) fn of(directory: &Directory) -> Self {
        let cluster = directory.cluster();
        let past = cluster.past_epochs.iter();
        let mut members = Vec::from_iter(directory.members().map(|member| member.node_id));
        members.sort_unstable();
        Self {
            cluster: cluster.id.clone(),
            past_clusters: past.map(|past| past.cluster_id.clone()).collect(),
            members,
            last_node_id: cluster.last_node_id,
        }
    }

    pub(super) fn members(&self) -> &[u64] {
        &self.members
    }

    /// The other members, beginning with the one before `me`. None unless `me` is a member.
    pub(super) fn before(&self, me: u64) -> Vec<Writer> {
        let Ok(at) = self.members.binary_search(&me) else {
            return Vec::new();
        };
        let others = self.members[at + 1..].iter().chain(&self.members[..at]);
        let writer = |node: &u64| Writer {
            cluster: self.cluster.clone(),
            node: *node,
        };
        others.rev().map(writer).collect()
    }

    pub(super) fn is_member(&self, writer: &Writer) -> bool {
        writer.cluster == self.cluster && self.members.contains(&writer.node)
    }

    pub(super) fn is_former_member(&self, writer: &Writer) -> bool {
        (writer.cluster == self.cluster || self.past_clusters.contains(&writer.cluster))
            && (1..=self.last_node_id).contains(&writer.node)
            && !self.members.contains(&writer.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring() -> Ring {
        Ring {
            cluster: "new".into(),
            past_clusters: vec!["old".into()],
            members: vec![2, 4, 5],
            last_node_id: 5,
        }
    }

    #[test]
    fn before_gives_each_member_another_one_to_copy() {
        let before = |me| Vec::from_iter(ring().before(me).iter().map(|writer| writer.node));
        assert_eq!([2, 4, 5].map(before), [[5, 4], [2, 5], [4, 2]]);
        assert!(before(3).is_empty());
    }

    #[test]
    fn is_former_member_made_up_node_or_cluster_is_not() {
        for (cluster, node, expected) in [
            ("new", 3, true),
            ("old", 1, true),
            ("new", 4, false),
            ("new", 6, false),
            ("other", 3, false),
        ] {
            let cluster = cluster.to_owned();
            let writer = Writer { cluster, node };
            assert_eq!(ring().is_former_member(&writer), expected, "{writer}");
        }
    }
}
