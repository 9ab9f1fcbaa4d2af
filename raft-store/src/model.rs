//! The replicated records, as they are stored in the tables, the log and snapshots.
//!
//! They are protobuf messages written by hand. A field number is never used twice, and a missing
//! field has its zero value. Their values were checked when the request arrived
//! (`chancery-identity`): paths are SPIFFE paths of the cluster's trust domain, and selectors are
//! valid.

mod login;
mod nested;
mod swarm;

use std::ops::RangeInclusive;

use prost::{Enumeration, Message};

pub use self::login::{LoginAttempt, LoginRefused, TokenLogin};
pub use self::nested::{BundleBounds, Child, UpstreamSeen};
pub use self::swarm::{Revocation, Share, Swarm, SwarmQuota};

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

/// A renewed agent SVID that has not been used yet. In a restored state it may also stand for all
/// SVIDs that the agent may have received after the backup, whose serial numbers are unknown.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PendingSvid {
    /// Decimal serial number. For unrecorded SVIDs, the Unix seconds between which they were
    /// signed, `1800000000..1800003600`.
    #[prost(string, tag = "1")]
    pub serial: String,
    /// Unix seconds.
    #[prost(int64, tag = "2")]
    pub expires_at: i64,
}

impl PendingSvid {
    /// Stands for unrecorded SVIDs that were signed between these Unix seconds.
    pub fn of_unrecorded(signed: RangeInclusive<i64>) -> Self {
        Self {
            serial: format!("{}..{}", signed.start(), signed.end()),
            expires_at: *signed.end(),
        }
    }

    /// Unix seconds between which the unrecorded SVIDs were signed; `None` if it has a serial
    /// number.
    pub fn unrecorded(&self) -> Option<RangeInclusive<i64>> {
        let (from, to) = self.serial.split_once("..")?;
        Some(from.parse().ok()?..=to.parse().ok()?)
    }
}

/// An attested agent.
#[derive(Clone, PartialEq, Message)]
pub struct Agent {
    /// Path of its SPIFFE ID, below `/spire/agent/`.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Insertion sequence: order and page token.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// Name of the attestor.
    #[prost(string, tag = "3")]
    pub attestation_type: String,
    /// Selectors that attestation found, without duplicates.
    #[prost(message, repeated, tag = "4")]
    pub selectors: Vec<Selector>,
    /// Decimal serial of the current SVID; empty if the agent is banned.
    #[prost(string, tag = "5")]
    pub serial: String,
    /// Unix seconds at which the current SVID expires.
    #[prost(int64, tag = "6")]
    pub expires_at: i64,
    /// Newest last, at most [`Agent::PENDING_MAX`].
    #[prost(message, repeated, tag = "7")]
    pub pending: Vec<PendingSvid>,
    /// May attest again instead of renewing.
    #[prost(bool, tag = "8")]
    pub can_reattest: bool,
    /// As the agent reported with PostStatus; at most 255 characters.
    #[prost(string, tag = "9")]
    pub agent_version: String,
}

impl Agent {
    /// Renewed SVIDs that may be pending at a time.
    pub const PENDING_MAX: usize = 4;

    /// Attestor name of agents that attested with a join token.
    pub const JOIN_TOKEN: &str = "join_token";

    /// Whether an agent's SVID with this serial is the current one or pending.
    pub fn may_use(&self, serial: &str) -> bool {
        self.serial == serial || self.pending.iter().any(|pending| pending.serial == serial)
    }

    /// A banned agent keeps its record and loses all serials.
    pub fn is_banned(&self) -> bool {
        self.serial.is_empty()
    }

    /// Whether the agent may hold an SVID, signed at this Unix second, that a restored state has no
    /// record of. Ends when the agent uses an SVID that was signed after the restore, or attests
    /// again.
    pub fn may_hold_unrecorded(&self, signed_at: i64) -> bool {
        let mut unrecorded = self.pending.iter().filter_map(PendingSvid::unrecorded);
        unrecorded.any(|signed| signed.contains(&signed_at))
    }

    /// Adds a pending SVID. With more than [`Agent::PENDING_MAX`] the oldest is dropped. Unrecorded
    /// ones, of which one may be in use, are counted separately.
    pub fn add_pending(&mut self, svid: PendingSvid) {
        let is_recorded = svid.unrecorded().is_none();
        self.pending.push(svid);
        let alike = |svid: &PendingSvid| svid.unrecorded().is_none() == is_recorded;
        if self.pending.iter().filter(|svid| alike(svid)).count() > Self::PENDING_MAX
            && let Some(oldest) = self.pending.iter().position(alike)
        {
            self.pending.remove(oldest);
        }
    }
}

/// An unused join token. The token itself is not stored.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct JoinToken {
    /// SHA-256 of the token's text.
    #[prost(bytes = "vec", tag = "1")]
    pub sha256: Vec<u8>,
    /// Unix seconds.
    #[prost(int64, tag = "2")]
    pub expires_at: i64,
}

/// What an authority signs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum AuthorityKind {
    /// Never stored.
    Unspecified = 0,
    /// X.509-SVIDs.
    X509 = 1,
    /// JWT-SVIDs.
    Jwt = 2,
    /// WIT-SVIDs. Since feature level 10.
    Wit = 3,
    /// Workload Authorization Grants. Its keys are not in the trust bundle. Since feature level 10.
    Wag = 4,
}

impl AuthorityKind {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::X509, Self::Jwt, Self::Wit, Self::Wag];

    /// The kinds whose keys are in trust bundles next to the roots.
    pub const BUNDLE_KEYS: [Self; 2] = [Self::Jwt, Self::Wit];

    /// Name in slots, commands, metrics and audit events.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::X509 | Self::Unspecified => "x509",
            Self::Jwt => "jwt",
            Self::Wit => "wit",
            Self::Wag => "wag",
        }
    }

    /// The kind of this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Name in sentences.
    pub fn title(self) -> &'static str {
        match self {
            Self::X509 | Self::Unspecified => "X.509",
            Self::Jwt => "JWT",
            Self::Wit => "WIT",
            Self::Wag => "WAG",
        }
    }

    /// Whether it signs tokens. Such an authority is a key without a certificate.
    pub fn signs_tokens(self) -> bool {
        matches!(self, Self::Jwt | Self::Wit | Self::Wag)
    }
}

/// Life cycle of an authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum AuthorityStatus {
    /// Never stored.
    Unspecified = 0,
    /// In the bundle, not signing yet.
    Prepared = 1,
    /// Signing.
    Active = 2,
    /// In the bundle, because SVIDs that it signed may still be valid.
    Old = 3,
    /// No longer in the bundle, never to sign again. The record stays until a day after the
    /// authority expired, because it names the key.
    Revoked = 4,
}

/// An issuing authority of this cluster, with its key.
#[derive(Clone, PartialEq, Message)]
pub struct Authority {
    /// X.509: lower-case hex of the subject key id. JWT: the key id.
    #[prost(string, tag = "1")]
    pub id: String,
    /// What it signs.
    #[prost(enumeration = "AuthorityKind", tag = "2")]
    pub kind: i32,
    /// Insertion sequence.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// Status in its life cycle.
    #[prost(enumeration = "AuthorityStatus", tag = "4")]
    pub status: i32,
    /// Slot that it was created for; see [`KeyIntent`].
    #[prost(string, tag = "5")]
    pub slot: String,
    /// Epoch of the slot.
    #[prost(uint64, tag = "6")]
    pub epoch: u64,
    /// `CKA_ID` of the key, 16 bytes.
    #[prost(bytes = "vec", tag = "7")]
    pub key_id: Vec<u8>,
    /// `CKA_LABEL` of the key.
    #[prost(string, tag = "8")]
    pub key_label: String,
    /// `ec-p256`, `ec-p384`, `rsa-2048` or `rsa-4096`.
    #[prost(string, tag = "9")]
    pub key_type: String,
    /// `pkcs11`, `disk` or `memory`.
    #[prost(string, tag = "10")]
    pub backend: String,
    /// Serials of the tokens that hold the key.
    #[prost(string, repeated, tag = "11")]
    pub token_serials: Vec<String>,
    /// The only node that holds the key; 0 if the key is shared.
    #[prost(uint64, tag = "12")]
    pub node_id: u64,
    /// DER of the CA certificate; empty for JWT.
    #[prost(bytes = "vec", tag = "13")]
    pub certificate: Vec<u8>,
    /// DER of the SubjectPublicKeyInfo.
    #[prost(bytes = "vec", tag = "14")]
    pub public_key: Vec<u8>,
    /// Unix seconds.
    #[prost(int64, tag = "15")]
    pub issued_at: i64,
    /// Unix seconds.
    #[prost(int64, tag = "16")]
    pub expires_at: i64,
    /// Still trusted, but its SVIDs are to be replaced.
    #[prost(bool, tag = "17")]
    pub tainted: bool,
    /// Nodes that have proved by a signature that they can use the key, ascending.
    #[prost(uint64, repeated, tag = "18")]
    pub proved_by: Vec<u64>,
    /// X.509 with an upstream CA: DER of the CA certificates between this one and the root, its
    /// issuer first. Since feature level 5.
    #[prost(bytes = "vec", repeated, tag = "19")]
    pub upstream_chain: Vec<Vec<u8>>,
    /// Authority id of its upstream root; empty if it is a root itself. Since feature level 5.
    #[prost(string, tag = "20")]
    pub upstream_root: String,
    /// The upstream has tainted or removed the root, so this authority is to be replaced. Since
    /// feature level 5.
    #[prost(bool, tag = "21")]
    pub upstream_tainted: bool,
}

impl Authority {
    /// Whether an upstream CA signed its certificate. Such an authority is not a root of the
    /// bundle.
    pub fn has_upstream_root(&self) -> bool {
        !self.upstream_root.is_empty()
    }

    /// Whether the cluster's trust bundle has it. A revoked authority keeps its record but has left
    /// the bundle.
    pub fn is_in_bundle(&self) -> bool {
        self.status() != AuthorityStatus::Revoked
            && !self.has_upstream_root()
            && self.kind() != AuthorityKind::Wag
    }
}

/// A key that is being created, in four steps: intent, generate, prove, record.
///
/// After a crash between any two steps, this record names the key that may exist.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyIntent {
    /// [`AuthorityKind::as_str`], followed by `/node-<id>` if each node has its own.
    #[prost(string, tag = "1")]
    pub slot: String,
    /// Grows by one with each intent of the slot.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Node that generates the key; 0 if the slot has no open intent.
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    /// `CKA_ID` of the new key, 16 random bytes.
    #[prost(bytes = "vec", tag = "4")]
    pub key_id: Vec<u8>,
    /// `CKA_LABEL` of the new key.
    #[prost(string, tag = "5")]
    pub key_label: String,
    /// Unix seconds at which the intent was recorded.
    #[prost(int64, tag = "6")]
    pub recorded_at: i64,
}

impl KeyIntent {
    /// Whether the slot belongs to one node, with keys of its own.
    pub fn is_of_one_node(slot: &str) -> bool {
        slot.contains('/')
    }
}

/// A CA certificate that was signed for a downstream server. It is recorded before it is handed
/// out, and kept until it expires.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DownstreamCa {
    /// Path of the SPIFFE ID that requested it.
    #[prost(string, tag = "1")]
    pub caller_path: String,
    /// Registration entry that allowed it.
    #[prost(string, tag = "2")]
    pub entry_id: String,
    /// X.509 authority that signed it.
    #[prost(string, tag = "3")]
    pub authority_id: String,
    /// Decimal.
    #[prost(string, tag = "4")]
    pub serial: String,
    /// Lower-case hex: authority id of the downstream server that signs with it.
    #[prost(string, tag = "5")]
    pub subject_key_id: String,
    /// Unix seconds.
    #[prost(int64, tag = "6")]
    pub issued_at: i64,
    /// Unix seconds.
    #[prost(int64, tag = "7")]
    pub expires_at: i64,
    /// Cluster that requested it; empty if the server did not report one. Since feature level 5.
    #[prost(string, tag = "8")]
    pub cluster_id: String,
    /// Its cluster reports that it no longer needs the certificate. Since feature level 5.
    #[prost(bool, tag = "9")]
    pub released: bool,
}

impl DownstreamCa {
    /// Seconds during which a new certificate is not released: the cluster's report may be older
    /// than the certificate.
    const JUST_NOW: i64 = 60;
    /// Valid certificates of one SPIFFE ID at most: two for each of its servers, and those of many
    /// restarts.
    pub const OF_ONE_ID_MAX: usize = 1024;

    /// Whether `released` differs from what its cluster reports, which needs the CAs with the ids
    /// `needed`.
    pub fn needs_release_change(&self, child: &Child, needed: &[String], now: i64) -> bool {
        (&self.caller_path, &self.cluster_id) == (&child.path, &child.cluster_id)
            && self.issued_at.saturating_add(Self::JUST_NOW) <= now
            && self.released == needed.contains(&self.subject_key_id)
    }
}

/// A node of the cluster: a voter or a learner.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Member {
    /// Never used twice.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// host:port for peers.
    #[prost(string, tag = "2")]
    pub peer_address: String,
    /// host:port for agents.
    #[prost(string, tag = "3")]
    pub api_address: String,
    /// SHA-256 of the SubjectPublicKeyInfo of its peer key, which identifies it.
    #[prost(bytes = "vec", tag = "4")]
    pub spki_sha256: Vec<u8>,
    /// Version that it reported last.
    #[prost(string, tag = "5")]
    pub version: String,
    /// Number of its starts.
    #[prost(uint64, tag = "6")]
    pub boot: u64,
    /// Authority that issued its server SVID.
    #[prost(string, tag = "7")]
    pub server_svid_issuer: String,
    /// Role that the operator wants it to have; the leader changes Raft's membership accordingly.
    #[prost(enumeration = "MemberRole", tag = "8")]
    pub wanted: i32,
    /// Becomes a voter automatically once it has caught up.
    #[prost(bool, tag = "9")]
    pub auto_promote: bool,
    /// Member that it replaces when it becomes a voter; 0 for none.
    #[prost(uint64, tag = "10")]
    pub replaces: u64,
}

/// The role that a member is to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum MemberRole {
    /// As in the founding list: a voter if its address is on the list, once all nodes of the list
    /// have joined.
    Founding = 0,
    /// Has the state, serves agents and signs, but does not vote.
    Learner = 1,
    /// Votes.
    Voter = 2,
    /// Is being removed.
    Leaving = 3,
}

/// A token with which one node may join. The token itself is not stored.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeToken {
    /// SHA-256 of the token's secret.
    #[prost(bytes = "vec", tag = "1")]
    pub sha256: Vec<u8>,
    /// Unix seconds.
    #[prost(int64, tag = "2")]
    pub expires_at: i64,
    /// See [`Member::auto_promote`].
    #[prost(bool, tag = "3")]
    pub auto_promote: bool,
    /// See [`Member::replaces`].
    #[prost(uint64, tag = "4")]
    pub replaces: u64,
}

/// Which key signs X.509-SVIDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum IssuanceMode {
    /// The authority's key.
    Direct = 0,
    /// A short-lived intermediate key of the node, certified by the authority.
    Intermediate = 1,
}

impl IssuanceMode {
    /// Name in configuration, commands and messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Intermediate => "intermediate",
        }
    }

    /// The mode of this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Direct, Self::Intermediate]
            .into_iter()
            .find(|mode| mode.as_str() == name)
    }
}

/// Whether all nodes share the keys of authorities.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum AuthorityScope {
    /// As before feature level 4: shared if a node's keys are in a token, otherwise per node.
    Unspecified = 0,
    /// One authority of each kind; every node signs with its key.
    Shared = 1,
    /// Each node has authorities of its own.
    PerNode = 2,
}

impl AuthorityScope {
    /// Name in configuration, commands and messages; empty if no scope was set.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unspecified => "",
            Self::Shared => "shared",
            Self::PerNode => "per-node",
        }
    }

    /// The scope of this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Shared, Self::PerNode]
            .into_iter()
            .find(|scope| scope.as_str() == name)
    }
}

/// State of the cluster as a whole.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Cluster {
    /// UUID chosen when the cluster was founded.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Trust domain name.
    #[prost(string, tag = "2")]
    pub trust_domain: String,
    /// Last node id that was assigned.
    #[prost(uint64, tag = "3")]
    pub last_node_id: u64,
    /// Last insertion sequence that was assigned.
    #[prost(uint64, tag = "4")]
    pub last_sequence: u64,
    /// Sequence number of the cluster's trust bundle.
    #[prost(uint64, tag = "5")]
    pub bundle_sequence: u64,
    /// Cluster clock in Unix milliseconds: the latest time that any command carried.
    #[prost(int64, tag = "6")]
    pub clock_ms: i64,
    /// Addresses of the static peer list that the cluster was founded from.
    #[prost(string, repeated, tag = "7")]
    pub founding_peers: Vec<String>,
    /// Feature level: every member knows its commands and encodings; see
    /// [`crate::command::FEATURE_LEVEL`].
    #[prost(uint32, tag = "8")]
    pub feature_level: u32,
    /// Past epochs, which ended with a restore or a recovery, the oldest first; the last
    /// [`PastEpoch::KEPT`] of them.
    #[prost(message, repeated, tag = "20")]
    pub past_epochs: Vec<PastEpoch>,
    /// Lowest revision number of an entry after its next change: agents may have seen higher ones
    /// than the state has, of changes that were lost.
    #[prost(int64, tag = "21")]
    pub revision_floor: i64,
    /// Issuance mode: which key signs X.509-SVIDs. Since feature level 3.
    #[prost(enumeration = "IssuanceMode", tag = "75")]
    pub issuance_mode: i32,
    /// Whether all nodes share the keys of authorities. Since feature level 4.
    #[prost(enumeration = "AuthorityScope", tag = "76")]
    pub authority_scope: i32,
    /// Authorities up to this insertion sequence may have holders that the ledger does not know: it
    /// came into force later, or records were lost with an epoch.
    #[prost(uint64, tag = "30")]
    pub ledger_from: u64,
    /// Number of rows in the ledger; see [`Holder::ROWS_MAX`].
    #[prost(uint64, tag = "31")]
    pub holder_rows: u64,
    /// The last bundle that was taken over from the upstream. Since feature level 5.
    #[prost(message, optional, tag = "86")]
    pub upstream: Option<UpstreamSeen>,
    /// Number of [`Revocation`]s. Since feature level 10.
    #[prost(uint64, tag = "100")]
    pub revocations: u64,
}

/// Who holds SVIDs of an authority, as recorded by one start of a node before it handed them out.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Holder {
    /// `AuthorityKind` of the authority.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    /// Authority id.
    #[prost(string, tag = "2")]
    pub authority_id: String,
    /// Node that handed them out; 0 in the row of holders that are only counted.
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    /// Number of that node's start.
    #[prost(uint64, tag = "4")]
    pub boot: u64,
    /// Path of the holder's SPIFFE ID; empty if unknown, [`Holder::AGENTS`] for any agent.
    #[prost(string, tag = "5")]
    pub path: String,
    /// Unix second at which the last of the SVIDs expires, or later.
    #[prost(int64, tag = "6")]
    pub until: i64,
    /// Number of the command that wrote the row.
    #[prost(uint64, tag = "7")]
    pub number: u64,
    /// Holders that are only counted because there were too many rows. One may be counted several
    /// times.
    #[prost(uint64, tag = "8")]
    pub surplus: u64,
}

impl Holder {
    /// Rows at most, apart from those of holders that are only counted.
    pub const ROWS_MAX: u64 = 250_000;
    /// Bytes of a path at most: a SPIFFE ID has no more than 2048.
    pub const PATH_BYTES_MAX: usize = 2048;
    /// Path of the row for all agents that a start of a node signed SVIDs for. Only the node itself
    /// knows which agents, in memory. No SPIFFE ID has this path. Since feature level 7.
    pub const AGENTS: &str = "/spire/agent";
}

/// How an epoch of a cluster ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum EpochEnd {
    /// Never stored.
    Unspecified = 0,
    /// A backup was restored.
    Restored = 1,
    /// One surviving node continued alone.
    Recovered = 2,
}

/// A past epoch: when and how it ended, and what the next one took over.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PastEpoch {
    /// Id of the cluster in that epoch.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// Last log entry of that epoch that was taken over.
    #[prost(uint64, tag = "2")]
    pub log_index: u64,
    /// Unix milliseconds at which the state was current: when the backup was made, or the cluster
    /// clock at a recovery.
    #[prost(int64, tag = "3")]
    pub state_at_ms: i64,
    /// How it ended.
    #[prost(enumeration = "EpochEnd", tag = "4")]
    pub end: i32,
    /// Unix milliseconds by the clock of the machine where it ended.
    #[prost(int64, tag = "5")]
    pub ended_at_ms: i64,
    /// User who ended it, as known to that machine.
    #[prost(string, tag = "6")]
    pub ended_by: String,
    /// First node of the next epoch.
    #[prost(uint64, tag = "7")]
    pub successor: u64,
    /// An administrator declared that its keys belong to this cluster now, because the old cluster
    /// is gone for good.
    #[prost(bool, tag = "8")]
    pub keys_adopted: bool,
}

impl PastEpoch {
    /// Past epochs that are remembered.
    pub const KEPT: usize = 16;
}

/// Outcome of a request, kept so that a retry gets the same answer and is not applied again.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RequestMemory {
    /// Log index at which it was applied.
    #[prost(uint64, tag = "1")]
    pub log_index: u64,
    /// Encoded outcome.
    #[prost(bytes = "vec", tag = "2")]
    pub outcome: Vec<u8>,
}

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
    /// Keys that sign WIT-SVIDs, in the order in which they were given. Since feature level 10.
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
    /// The upstream's bundle has it. Since feature level 5.
    #[prost(bool, tag = "8")]
    pub upstream: bool,
    /// Cluster that published it; empty if the server did not report one. Since feature level 5.
    #[prost(string, tag = "9")]
    pub cluster_id: String,
    /// Unix second at which it was published. Since feature level 5.
    #[prost(int64, tag = "10")]
    pub recorded_at: i64,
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
