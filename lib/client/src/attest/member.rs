//! The headers by which a node of a downstream cluster names itself when it attests. The parent records them together
//! with the agent, so it can refuse that agent after the node's removal even if the node never calls again.

use tonic::metadata::MetadataMap;

const CLUSTER_HEADER: &str = "chancery-member-cluster-id";
const NODE_HEADER: &str = "chancery-member-node-id";

/// A node of a downstream cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// ID of its cluster.
    pub cluster_id: String,
    /// Its ID in that cluster.
    pub node_id: u64,
}

impl Member {
    /// `None` unless the request has a value for both.
    pub fn read(metadata: &MetadataMap) -> Option<Self> {
        let text = |name: &str| metadata.get(name)?.to_str().ok();
        let member = Self {
            cluster_id: text(CLUSTER_HEADER)?.to_owned(),
            node_id: text(NODE_HEADER)?.parse().ok()?,
        };
        (!member.cluster_id.is_empty() && member.node_id != 0).then_some(member)
    }

    pub(super) fn write(&self, metadata: &mut MetadataMap) {
        if let Ok(cluster_id) = self.cluster_id.parse() {
            metadata.insert(CLUSTER_HEADER, cluster_id);
            metadata.insert(NODE_HEADER, self.node_id.into());
        }
    }
}
