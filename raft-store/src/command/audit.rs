//! What the log carries for the audit logs of the nodes.

use prost::Message;

use super::Principal;
use crate::model::AuditCheckpoint;

/// Who caused a command.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Actor {
    /// A SPIFFE ID, `uid:N` on the admin socket, or a word for a part of the server.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Path of the gRPC method; empty if no call caused the command.
    #[prost(string, tag = "2")]
    pub method: String,
    /// The caller's IP address and port, or `pid:N` on the admin socket; empty if unknown.
    #[prost(string, tag = "3")]
    pub address: String,
    /// Set if the caller's rights come from role bindings.
    #[prost(message, optional, boxed, tag = "4")]
    pub principal: Option<Box<Principal>>,
    /// The caller does not administer the whole cluster.
    #[prost(bool, tag = "5")]
    pub is_restricted: bool,
    /// Path of the caller's SPIFFE ID, if its rights come from an entry with `admin`.
    #[prost(string, tag = "6")]
    pub admin_entry_path: String,
}

impl Actor {
    /// A part of the server that acts by itself, such as `registrar`.
    pub fn internal(name: &str) -> Self {
        Self {
            id: name.to_owned(),
            ..Self::default()
        }
    }

    /// Background work of the server. Its commands carry no actor.
    pub fn automatic() -> Self {
        Self::internal(Self::AUTOMATIC)
    }

    /// The [`Actor::id`] of background work.
    pub const AUTOMATIC: &str = "automatic";
    /// The [`Actor::id`] of the Kubernetes registrar.
    pub const REGISTRAR: &str = "registrar";
    /// The [`Actor::id`] of a caller without a certificate.
    pub const ANONYMOUS: &str = "anonymous";

    /// The field `caller` of audit events: as [`Actor::id`], but `local` on the admin socket.
    pub fn caller(&self) -> &str {
        match self.is_local() {
            true => "local",
            false => &self.id,
        }
    }

    /// Whether it has called on the admin socket.
    pub fn is_local(&self) -> bool {
        self.id.starts_with("uid:")
    }
}

/// See [`super::Command::RecordCheckpoints`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RecordCheckpoints {
    /// The member that signed them.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// The latest one of each of its logs. They replace its earlier ones.
    #[prost(message, repeated, tag = "2")]
    pub checkpoints: Vec<AuditCheckpoint>,
}
