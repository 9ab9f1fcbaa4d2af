//! Commands about keys in tokens.

use prost::Message;

/// See [`super::Command::AdoptKeys`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AdoptKeys {
    /// Cluster ids of the past epochs. All or none: an unknown id is refused.
    #[prost(string, repeated, tag = "1")]
    pub cluster_ids: Vec<String>,
}

/// See [`super::Command::ConfirmHsmBackup`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ConfirmHsmBackup {
    /// Insertion sequence of the newest authority whose key the backup has.
    #[prost(uint64, tag = "1")]
    pub up_to: u64,
}
