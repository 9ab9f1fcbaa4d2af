//! Connections to members for reports and searches, which must not delay consensus.

use std::sync::Arc;

use chancery_api::chancery::peer::v1::Target;
use tonic::Status;
use tonic::transport::Channel;

use crate::Consensus;
use crate::peers::{GrpcPeers, Purpose};

/// One connection to each member that was called. Cheap to clone.
#[derive(Clone)]
pub struct PeerChannels {
    consensus: Consensus,
    peers: Arc<GrpcPeers>,
}

impl PeerChannels {
    /// `peers` must be those that `consensus` uses, because its calls notice a broken link first.
    pub fn new(consensus: Consensus, peers: Arc<GrpcPeers>) -> Self {
        Self { consensus, peers }
    }

    /// The connection to a member, and the target that a request to it must name.
    ///
    /// # Errors
    /// NOT_FOUND for an unknown member.
    pub fn to(&self, node: u64) -> Result<(Channel, Target), Status> {
        self.peers.forget_removed();
        let channel = self.peers.channel(node, Purpose::Reports);
        let channel = channel.map_err(|unknown| Status::not_found(unknown.to_string()))?;
        let target = Target {
            cluster_id: self.consensus.cluster_id().to_owned(),
            to: node,
            from: self.consensus.me(),
            ..Target::default()
        };
        Ok((channel, target))
    }
}
