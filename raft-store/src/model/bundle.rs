//! Trust bundles and federation relationships.

use prost::{Enumeration, Message};

use super::{AuthorityKind, Child};

/// A certificate of a trust bundle.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BundleCertificate {
    /// DER of exactly one certificate.
    #[prost(bytes = "vec", tag = "1")]
    pub certificate: Vec<u8>,
}

/// A key of a trust bundle that signs JWT-SVIDs.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BundleJwtKey {
    /// DER of the SubjectPublicKeyInfo.
    #[prost(bytes = "vec", tag = "1")]
    pub public_key: Vec<u8>,
    /// Key id; never empty.
    #[prost(string, tag = "2")]
    pub key_id: String,
    /// Unix seconds; 0 if unknown.
    #[prost(int64, tag = "3")]
    pub expires_at: i64,
}

/// The bundle of another trust domain.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FederatedBundle {
    /// Trust domain name; never the cluster's own.
    #[prost(string, tag = "1")]
    pub trust_domain: String,
    /// Insertion sequence: order and page token.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// In the order in which they were given.
    #[prost(message, repeated, tag = "3")]
    pub x509_authorities: Vec<BundleCertificate>,
    /// In the order in which they were given.
    #[prost(message, repeated, tag = "4")]
    pub jwt_authorities: Vec<BundleJwtKey>,
    /// Seconds; 0 if there is none.
    #[prost(int64, tag = "5")]
    pub refresh_hint: i64,
    /// As reported by its trust domain, or by the client that stored it.
    #[prost(uint64, tag = "6")]
    pub sequence_number: u64,
    /// Keys that sign WIT-SVIDs, in the order in which they were given.
    #[prost(message, repeated, tag = "7")]
    pub wit_authorities: Vec<BundleJwtKey>,
}

/// How the bundle endpoint of another trust domain authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum EndpointProfile {
    /// Never stored.
    Unspecified = 0,
    /// With a certificate of a public web CA (`https_web`).
    HttpsWeb = 1,
    /// With an X.509-SVID (`https_spiffe`).
    HttpsSpiffe = 2,
}

/// Where the bundle of another trust domain is fetched, and how.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FederationRelationship {
    /// Trust domain name; never the cluster's own.
    #[prost(string, tag = "1")]
    pub trust_domain: String,
    /// Insertion sequence: order and page token.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// `https://`, with a host and without user information.
    #[prost(string, tag = "3")]
    pub endpoint_url: String,
    /// How the endpoint authenticates.
    #[prost(enumeration = "EndpointProfile", tag = "4")]
    pub profile: i32,
    /// SPIFFE ID of the endpoint; empty with `https_web`.
    #[prost(string, tag = "5")]
    pub endpoint_spiffe_id: String,
}

/// An authority in the cluster's trust bundle whose key the cluster does not hold. An administrator
/// appended it, a downstream server published it, or the upstream's bundle has it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BundleAuthority {
    /// What it signs.
    #[prost(enumeration = "AuthorityKind", tag = "1")]
    pub kind: i32,
    /// X.509: lower-case hex of the subject key id. JWT: the key id. Several authorities may have
    /// the same id.
    #[prost(string, tag = "2")]
    pub id: String,
    /// Insertion sequence.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// X.509: DER of the certificate. JWT: DER of the SubjectPublicKeyInfo.
    #[prost(bytes = "vec", tag = "4")]
    pub der: Vec<u8>,
    /// Unix seconds; 0 if unknown.
    #[prost(int64, tag = "5")]
    pub expires_at: i64,
    /// Still trusted, about to be revoked.
    #[prost(bool, tag = "6")]
    pub tainted: bool,
    /// Path of the SPIFFE ID of the downstream server that published it; empty if no server did.
    #[prost(string, tag = "7")]
    pub publisher: String,
    /// The upstream's bundle has it.
    #[prost(bool, tag = "8")]
    pub upstream: bool,
    /// Cluster that published it; empty if the server did not report one.
    #[prost(string, tag = "9")]
    pub cluster_id: String,
    /// Unix second at which it was published.
    #[prost(int64, tag = "10")]
    pub recorded_at: i64,
    /// A root of the upstream whose key may be stolen. The upstream says so.
    #[prost(bool, tag = "20")]
    pub compromised: bool,
}

impl BundleAuthority {
    /// Seconds that an authority stays in the bundle at least after it expired, as in SPIRE.
    pub const KEPT_AFTER_END: i64 = 24 * 60 * 60;
    /// Bytes of an id at most.
    pub const ID_BYTES_MAX: usize = chancery_identity::bundle::ID_BYTES_MAX;
    /// Seconds that a published JWT key stays in the bundle after it expired. Everything that it
    /// signed expired before it; the rest allows for clocks that differ.
    pub const PUBLISHED_KEPT_AFTER_END: i64 = 10 * 60;
    /// Seconds during which a newly published key is not removed: its cluster's report on keys in
    /// use may be older than the key.
    pub const PUBLISHED_JUST_NOW: i64 = 60;

    /// Bytes that count towards the limits.
    pub fn bytes(&self) -> usize {
        self.der.len() + self.id.len()
    }

    /// Kind, id and DER: what it has in common with the same authority in another cluster's bundle.
    pub fn identity(&self) -> (AuthorityKind, &str, &[u8]) {
        (self.kind(), &self.id, &self.der)
    }

    /// Whether an administrator appended it.
    pub fn is_appended(&self) -> bool {
        !self.upstream && self.publisher.is_empty()
    }

    /// Whether it is a JWT or WIT key that a downstream server published.
    pub fn is_published_key(&self) -> bool {
        self.kind().signs_tokens() && !self.publisher.is_empty()
    }

    /// Whether it is a published key that expired so long ago that it is removed.
    pub fn is_spent(&self, now: i64) -> bool {
        let end = self
            .expires_at
            .saturating_add(Self::PUBLISHED_KEPT_AFTER_END);
        self.is_published_key() && self.expires_at != 0 && end <= now
    }

    /// Whether it was published just now.
    pub fn is_fresh(&self, now: i64) -> bool {
        self.recorded_at.saturating_add(Self::PUBLISHED_JUST_NOW) > now
    }

    /// Whether `child` published this key and no longer uses it, so that it is removed. `vouched`
    /// are the keys that it uses.
    pub fn is_unused(&self, child: &Child, vouched: &[String], now: i64) -> bool {
        self.is_published_key()
            && (&self.publisher, &self.cluster_id) == (&child.path, &child.cluster_id)
            && !vouched.contains(&self.id)
            && !self.is_fresh(now)
    }
}
