//! Logins on tokens: which node tries a PIN, and which tokens refused one.

use std::time::Duration;

use prost::Message;

/// Logins on one token. A token without an open or refused login has no record.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TokenLogin {
    /// `CK_TOKEN_INFO.serialNumber` without its padding.
    #[prost(string, tag = "1")]
    pub serial: String,
    /// The open login.
    #[prost(message, optional, tag = "2")]
    pub attempt: Option<LoginAttempt>,
    /// The last refusal. After it, nodes do not log in until an administrator orders it.
    #[prost(message, optional, tag = "3")]
    pub refusal: Option<LoginRefused>,
    /// Logins since the last successful one whose node was lost or restarted before it knew the outcome,
    /// and that another login replaced. Each may have used up a try of the PIN.
    #[prost(uint32, tag = "4")]
    pub lost: u32,
}

impl TokenLogin {
    /// Tokens with a record at most.
    pub const COUNT_MAX: usize = 64;
    /// Bytes of a serial at most; the standard has 16 (PKCS#11 `CK_TOKEN_INFO`).
    pub const SERIAL_BYTES_MAX: usize = 64;
    /// Bytes of a token's answer at most.
    pub const WHY_BYTES_MAX: usize = 64;
    /// Seconds after which an administrator may replace another node's open login: no login that
    /// will still end takes as long.
    pub const LOST_AFTER: i64 = 60;
    /// How long a node must have been unreachable before another node may replace its login without
    /// an administrator.
    pub const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);
    /// Lost logins after which an administrator must order the next one.
    pub const LOST_MAX: u32 = 2;
}

/// An open login.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LoginAttempt {
    /// Node that logs in.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// Number of that node's start.
    #[prost(uint64, tag = "2")]
    pub boot: u64,
    /// Counter within that start.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "4")]
    pub begun_at: i64,
}

impl LoginAttempt {
    /// Whether this node, start and counter opened it.
    pub fn is(&self, node_id: u64, boot: u64, sequence: u64) -> bool {
        (self.node_id, self.boot, self.sequence) == (node_id, boot, sequence)
    }
}

/// A login that a token refused, or whose outcome is unknown.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LoginRefused {
    /// Node that logged in.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// The token's answer, such as `CKR_PIN_INCORRECT`.
    #[prost(string, tag = "2")]
    pub why: String,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "3")]
    pub at: i64,
}
