//! Logins on tokens: one at a time in the whole cluster, and none after a refused PIN.

use prost::{Enumeration, Message};

/// See [`super::Command::ClaimLogin`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ClaimLogin {
    /// Serial of the token, 1 to [`crate::model::TokenLogin::SERIAL_BYTES_MAX`] bytes.
    #[prost(string, tag = "1")]
    pub serial: String,
    /// Node that logs in.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// Number of that node's start.
    #[prost(uint64, tag = "3")]
    pub boot: u64,
    /// Counter within that start; a later login replaces an earlier one.
    #[prost(uint64, tag = "4")]
    pub sequence: u64,
    /// An administrator ordered it, whatever was refused before.
    #[prost(bool, tag = "5")]
    pub ordered: bool,
    /// This node has been unable to reach the node of the open login for
    /// [`crate::model::TokenLogin::UNREACHABLE_AFTER`].
    #[prost(bool, tag = "6")]
    pub holder_unreachable: bool,
    /// The last login on this node's machine was interrupted.
    #[prost(bool, tag = "7")]
    pub repeats: bool,
}

/// See [`super::Command::SettleLogin`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SettleLogin {
    /// Serial of the token.
    #[prost(string, tag = "1")]
    pub serial: String,
    /// As in the claim.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// As in the claim.
    #[prost(uint64, tag = "3")]
    pub boot: u64,
    /// As in the claim.
    #[prost(uint64, tag = "4")]
    pub sequence: u64,
    /// How the login ended.
    #[prost(enumeration = "LoginEnd", tag = "5")]
    pub end: i32,
    /// With [`LoginEnd::Refused`]: the token's answer.
    #[prost(string, tag = "6")]
    pub why: String,
}

/// How a login ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum LoginEnd {
    /// Never stored.
    Unspecified = 0,
    /// The token accepted the PIN; earlier refusals are forgotten.
    Accepted = 1,
    /// The token refused the PIN, or the outcome is unknown.
    Refused = 2,
    /// No PIN reached the token.
    NotTried = 3,
}
