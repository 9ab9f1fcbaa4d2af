//! Registration entries.

mod position;
mod wire;

use prost::Message;

pub use self::position::Position;
use super::{Shared, SvidValues, Text};

/// A selector of an entry or an agent.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct Selector {
    /// Type, without a colon.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Value; may contain colons.
    #[prost(string, tag = "2")]
    pub value: String,
}

/// A registration entry.
///
/// A node holds millions of them. So short names are inline, and the directory keeps one copy of
/// each [`Shared`] value. The numbers of the fields are in `entry/wire.rs`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Entry {
    /// Random UUID, or chosen by the caller; unique.
    pub id: Text,
    /// Insertion sequence: order and page token.
    pub sequence: u64,
    /// Path of the SPIFFE ID that is issued.
    pub spiffe_path: Text,
    /// Path of the parent's SPIFFE ID.
    pub parent_path: Shared<String>,
    /// In the order in which they were given; never empty.
    pub selectors: Shared<Vec<Selector>>,
    /// Seconds; 0 stands for the cluster's default.
    pub x509_svid_ttl: i32,
    /// Seconds; 0 stands for the cluster's default.
    pub jwt_svid_ttl: i32,
    /// Trust domain names.
    pub federates_with: Shared<Vec<String>>,
    /// The SPIFFE ID may administer the cluster.
    pub admin: bool,
    /// The SPIFFE ID may request a downstream CA certificate.
    pub downstream: bool,
    /// The last Unix second in which it issues SVIDs; 0 if it never expires.
    pub expires_at: i64,
    /// DNS SANs, in order.
    pub dns_names: Shared<Vec<String>>,
    /// SPIRE's counter of updates.
    pub revision_number: i64,
    /// For SVID stores only, not for the Workload API.
    pub store_svid: bool,
    /// At most 1024 bytes.
    pub hint: Shared<String>,
    /// Unix seconds by the cluster clock.
    pub created_at: i64,
    /// Additional attribute of the same name.
    pub disable_x509_svid_prefetch: bool,
    /// Additional attribute of the same name.
    pub jwt_svid_include_jti: bool,
    /// Seconds; 0 stands for the cluster's default.
    pub wit_svid_ttl: i32,
    /// `None` in entries from before feature level 25. A new entry without one follows all others.
    pub position: Option<Position>,
    /// Claims, subject fields and IP addresses of its SVIDs. Only from feature level 25.
    pub svid_values: Shared<SvidValues>,
}

// Each byte counts a million times, so a field that few entries have is behind a pointer.
const _: () = assert!(size_of::<Entry>() <= 184);

impl Entry {
    /// Encoded size of an entry at most: each authorized agent keeps it in memory, and a page of
    /// entries must fit a response.
    pub const BYTES_MAX: usize = 256 << 10;

    /// Its place among the identities of a process. Entries with the same position are ordered by ID.
    pub fn position(&self) -> Position {
        self.position.unwrap_or(Position::BY_ID)
    }

    /// Whether it has expired at `now` (Unix seconds).
    pub fn has_expired(&self, now: i64) -> bool {
        self.expires_at != 0 && self.expires_at < now
    }

    /// Whether it only names a host or admits a department's server, so that nobody has written it.
    pub fn is_automatic(&self) -> bool {
        let is_alias = !self.admin && !self.downstream && self.names_hosts();
        self.parent_path.starts_with(super::Agent::JOIN_TOKEN_PATH)
            && (is_alias
                || self.downstream && self.spiffe_path.starts_with(super::Department::SERVERS))
    }

    /// Whether it is a node alias or has the form of a join token's alias. An editor can write that form too.
    pub fn names_hosts(&self) -> bool {
        self.parent_path == crate::directory::SERVER_PATH
            || self.parent_path.starts_with(super::Agent::JOIN_TOKEN_PATH)
                && matches!(self.selectors.as_slice(), [only] if only.kind == "spiffe_id" && only.value.ends_with(self.parent_path.as_str()))
    }

    /// Whether it is the alias entry of a join token. Such an entry is deleted with the agent that
    /// attested with the token.
    pub fn is_join_token_alias(&self, trust_domain: &str) -> bool {
        let [only] = self.selectors.as_slice() else {
            return false;
        };
        let of_parent = || {
            only.value
                .strip_prefix("spiffe://")?
                .strip_prefix(trust_domain)
        };
        only.kind == "spiffe_id" && of_parent() == Some(self.parent_path.as_str())
    }
}
