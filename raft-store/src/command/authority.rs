//! Commands that create authorities and record what they signed.

use prost::Message;

use crate::model::{Authority, DownstreamCa, SigningRequest};

/// See [`super::Command::BeginKey`]: compare-and-set on (slot, epoch).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BeginKey {
    /// Slot to fill.
    #[prost(string, tag = "1")]
    pub slot: String,
    /// Epoch that the proposer saw, plus one; any other is refused.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Node that will generate the key.
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    /// 16 random bytes.
    #[prost(bytes = "vec", tag = "4")]
    pub key_id: Vec<u8>,
    /// `chancery/<cluster id>/<slot>/<epoch>`.
    #[prost(string, tag = "5")]
    pub key_label: String,
}

/// See [`super::Command::AbandonKey`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AbandonKey {
    /// Slot.
    #[prost(string, tag = "1")]
    pub slot: String,
    /// Epoch of the intent.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
}

/// See [`super::Command::RecordAuthority`].
#[derive(Clone, PartialEq, Message)]
pub struct RecordAuthority {
    /// Without sequence and status. Slot, epoch and key id must be those of the intent.
    #[prost(message, optional, tag = "1")]
    pub authority: Option<Authority>,
}

/// See [`super::Command::ProveAuthority`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProveAuthority {
    /// Authority that is proved.
    #[prost(message, optional, tag = "1")]
    pub authority: Option<AuthorityName>,
    /// Node that proved it.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// The authority certified an intermediate key that the node holds. In issuance mode
    /// `intermediate`, nothing else counts as a proof of an X.509 authority.
    #[prost(bool, tag = "3")]
    pub with_intermediate: bool,
}

/// Names an authority.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct AuthorityName {
    /// `AuthorityKind`.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    /// Authority id.
    #[prost(string, tag = "2")]
    pub id: String,
}

/// See [`super::Command::MarkCompromised`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MarkCompromised {
    /// The authorities. Unknown ones are skipped, because they may have been pruned.
    #[prost(message, repeated, tag = "1")]
    pub authorities: Vec<AuthorityName>,
}

/// See [`super::Command::RecordServerSvid`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RecordServerSvid {
    /// Node that serves it.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// Issuing authority.
    #[prost(string, tag = "2")]
    pub authority_id: String,
}

/// See [`super::Command::RecordDownstreamCa`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RecordDownstreamCa {
    /// The signed certificate. Its entry must still make the caller a downstream server, and its
    /// authority must not be tainted.
    #[prost(message, optional, tag = "1")]
    pub ca: Option<DownstreamCa>,
}

/// See [`super::Command::SetSigningRequest`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetSigningRequest {
    /// Epoch of its key.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// Missing to cancel it.
    #[prost(message, optional, tag = "2")]
    pub request: Option<SigningRequest>,
}

/// See [`super::Command::InheritAuthority`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct InheritAuthority {
    /// The vacant authority.
    #[prost(message, required, tag = "1")]
    pub authority: AuthorityName,
    /// The member that has signed with its key.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// That member's slot, which was never used.
    #[prost(string, tag = "3")]
    pub slot: String,
}
