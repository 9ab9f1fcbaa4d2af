//! Commands about the upstream CA and downstream clusters.

use prost::Message;

use crate::model::{BundleAuthority, Child};

/// See [`super::Command::SyncUpstream`].
#[derive(Clone, PartialEq, Message)]
pub struct SyncUpstream {
    /// Every authority of the upstream's bundle, with [`BundleAuthority::upstream`] set. With
    /// `key_changes`, the keys that are already recorded are left out.
    #[prost(message, repeated, tag = "1")]
    pub authorities: Vec<BundleAuthority>,
    /// The upstream's sequence number of the bundle.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// Authorities that are not listed stay in the trust bundle until an administrator revokes
    /// them: the upstream is a CA in a file or a token, which does not report earlier ones.
    #[prost(bool, tag = "3")]
    pub keep_missing: bool,
    /// Set if the command lists only the JWT and WIT keys that change.
    #[prost(message, optional, tag = "4")]
    pub key_changes: Option<KeyChanges>,
    /// A missing root is removed even if active authorities are below it, and these stop signing. Otherwise it
    /// is tainted, and stays until they are replaced.
    #[prost(bool, tag = "5")]
    pub drops_roots_in_use: bool,
    /// The root below which the parent has just signed a CA. A restored parent may have lost the root's taint, and
    /// then this cluster lifts it too, unless the root's key may be stolen.
    #[prost(string, tag = "6")]
    pub signing_root: String,
}

/// See [`super::Command::SetParentServers`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetParentServers {
    /// Each as `host:port`.
    #[prost(string, repeated, tag = "1")]
    pub addresses: Vec<String>,
}

impl SetParentServers {
    /// Most addresses.
    pub const COUNT_MAX: usize = 64;
    /// Longest address: a DNS name with a port.
    pub const ADDRESS_BYTES_MAX: usize = 260;

    /// Whether `apply` accepts it.
    pub fn is_within_limits(&self) -> bool {
        let is_address = |address: &String| (1..=Self::ADDRESS_BYTES_MAX).contains(&address.len());
        self.addresses.len() <= Self::COUNT_MAX && self.addresses.iter().all(is_address)
    }
}

/// What a [`SyncUpstream`] needs instead of the keys that it leaves out; see
/// [`crate::Directory::upstream_changes`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyChanges {
    /// Sequence number of this cluster's trust bundle that the upstream's was compared with. If the
    /// bundle has changed since, the command is refused as a conflict.
    #[prost(uint64, tag = "1")]
    pub bundle_sequence: u64,
    /// Kind, id and DER of the keys that the upstream's bundle no longer has.
    #[prost(message, repeated, tag = "2")]
    pub missing: Vec<BundleAuthority>,
}

/// See [`super::Command::NoteChild`]. The outcome lists the keys that left the bundle.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NoteChild {
    /// `apply` sets `first_seen` and `last_seen`. The entry must make the path a downstream
    /// server's.
    #[prost(message, optional, tag = "1")]
    pub child: Option<Child>,
    /// The child reports which of its JWT keys are in use: others that it published are removed.
    #[prost(bool, tag = "2")]
    pub reports_jwt_keys: bool,
    /// Ids of the JWT keys that are in use.
    #[prost(string, repeated, tag = "3")]
    pub jwt_key_ids: Vec<String>,
    /// Subject key ids of the CA certificates that the child needs: others are released. Empty if
    /// nothing is to change.
    #[prost(string, repeated, tag = "4")]
    pub x509_key_ids: Vec<String>,
    /// Subject key ids of CA certificates that the child will never use again: they are released
    /// even if they are new.
    #[prost(string, repeated, tag = "5")]
    pub retired_x509_key_ids: Vec<String>,
    /// Missing before this version's feature level.
    #[prost(message, optional, tag = "6")]
    pub succession: Option<crate::model::Succession>,
}

/// See [`super::Command::PruneChildren`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PruneChildren {
    /// Paths that no downstream entry names, as far as the proposer knows: `apply` has no index of
    /// entries by their path. Everything else that is due is found by `apply`.
    #[prost(string, repeated, tag = "1")]
    pub unlisted: Vec<String>,
}

impl PruneChildren {
    /// Paths in one command at most.
    pub const UNLISTED_MAX: usize = 256;
}

/// See [`super::Command::RetireChild`]. While a downstream entry names the path, the record stays and refuses
/// the cluster's ID.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RetireChild {
    /// Path of the SPIFFE ID that it called with.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Id of the cluster; empty for servers that reported none.
    #[prost(string, tag = "2")]
    pub cluster_id: String,
}
