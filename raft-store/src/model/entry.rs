//! Registration entries.

use prost::Message;

/// A selector of an entry or an agent.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Selector {
    /// Type, without a colon.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Value; may contain colons.
    #[prost(string, tag = "2")]
    pub value: String,
}

/// A registration entry.
#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    /// Random UUID, or chosen by the caller; unique.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Insertion sequence: order and page token.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// Path of the SPIFFE ID that is issued.
    #[prost(string, tag = "3")]
    pub spiffe_path: String,
    /// Path of the parent's SPIFFE ID.
    #[prost(string, tag = "4")]
    pub parent_path: String,
    /// In the order in which they were given; never empty.
    #[prost(message, repeated, tag = "5")]
    pub selectors: Vec<Selector>,
    /// Seconds; 0 stands for the cluster's default.
    #[prost(int32, tag = "6")]
    pub x509_svid_ttl: i32,
    /// Seconds; 0 stands for the cluster's default.
    #[prost(int32, tag = "7")]
    pub jwt_svid_ttl: i32,
    /// Trust domain names.
    #[prost(string, repeated, tag = "8")]
    pub federates_with: Vec<String>,
    /// The SPIFFE ID may administer the cluster.
    #[prost(bool, tag = "9")]
    pub admin: bool,
    /// The SPIFFE ID may request a downstream CA certificate.
    #[prost(bool, tag = "10")]
    pub downstream: bool,
    /// Unix seconds at which the entry may be pruned; 0 is never.
    #[prost(int64, tag = "11")]
    pub expires_at: i64,
    /// DNS SANs, in order.
    #[prost(string, repeated, tag = "12")]
    pub dns_names: Vec<String>,
    /// SPIRE's counter of updates.
    #[prost(int64, tag = "13")]
    pub revision_number: i64,
    /// For SVID stores only, not for the Workload API.
    #[prost(bool, tag = "14")]
    pub store_svid: bool,
    /// At most 1024 bytes.
    #[prost(string, tag = "15")]
    pub hint: String,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "16")]
    pub created_at: i64,
    /// Additional attribute of the same name.
    #[prost(bool, tag = "17")]
    pub disable_x509_svid_prefetch: bool,
    /// Additional attribute of the same name.
    #[prost(bool, tag = "18")]
    pub jwt_svid_include_jti: bool,
    /// Seconds; 0 stands for the cluster's default. Since feature level 10.
    #[prost(int32, tag = "19")]
    pub wit_svid_ttl: i32,
}

impl Entry {
    /// Encoded size of an entry at most: each authorized agent keeps it in memory, and a page of
    /// entries must fit a response.
    pub const BYTES_MAX: usize = 256 << 10;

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
