//! Connections to members for reports and searches, which must not delay consensus.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use chancery_api::chancery::peer::v1::Target;
use chancery_transport::PeerTls;
use tonic::Status;
use tonic::transport::Channel;

use crate::Consensus;
use crate::peer_keys::PeerKeys;

/// One connection to each member that was called. Cheap to clone.
#[derive(Clone)]
pub struct PeerChannels {
    consensus: Consensus,
    keys: PeerKeys,
    tls: PeerTls,
    /// By member, with the address that it connects to.
    channels: Arc<Mutex<BTreeMap<u64, (String, Channel)>>>,
}

impl PeerChannels {
    /// Connects to the members that `keys` knows.
    pub fn new(consensus: Consensus, keys: PeerKeys, tls: PeerTls) -> Self {
        Self {
            consensus,
            keys,
            tls,
            channels: Arc::default(),
        }
    }

    /// The connection to a member, and the target that a request to it must name.
    ///
    /// # Errors
    /// NOT_FOUND for an unknown member.
    pub fn to(&self, node: u64) -> Result<(Channel, Target), Status> {
        let unknown = || Status::not_found(format!("node {node} is not a member"));
        let (address, pin) = self.keys.find(node).ok_or_else(unknown)?;
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        channels.retain(|node, (to, _)| self.keys.find(*node).is_some_and(|(now, _)| now == *to));
        let connect = || (address.clone(), self.tls.bulk_channel(&address, pin));
        let channel = channels.entry(node).or_insert_with(connect).1.clone();
        let target = Target {
            cluster_id: self.consensus.cluster_id().to_owned(),
            to: node,
            from: self.consensus.me(),
            ..Target::default()
        };
        Ok((channel, target))
    }
}
