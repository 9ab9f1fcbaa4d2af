//! Authorities, their keys, and the holders of what they signed.

use prost::{Enumeration, Message};

use super::{BundleAuthority, Changed, Child, ClusterTime, Goal, HostList, WrongDate};
use crate::command::AuthorityName;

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
    /// WIT-SVIDs.
    Wit = 3,
    /// Workload Authorization Grants. Its keys are not in the trust bundle.
    Wag = 4,
    /// OAuth access tokens. Its keys are not in the trust bundle.
    Access = 5,
}

impl AuthorityKind {
    /// Every kind.
    pub const ALL: [Self; 5] = [Self::X509, Self::Jwt, Self::Wit, Self::Wag, Self::Access];

    /// The kinds whose keys are in trust bundles next to the roots.
    pub const BUNDLE_KEYS: [Self; 2] = [Self::Jwt, Self::Wit];

    /// Name in slots, commands, metrics and audit events.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::X509 | Self::Unspecified => "x509",
            Self::Jwt => "jwt",
            Self::Wit => "wit",
            Self::Wag => "wag",
            Self::Access => "access",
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
            Self::Access => "access token",
        }
    }

    /// Whether it signs tokens. Such an authority is a key without a certificate.
    pub fn signs_tokens(self) -> bool {
        matches!(self, Self::Jwt | Self::Wit | Self::Wag | Self::Access)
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
    /// issuer first.
    #[prost(bytes = "vec", repeated, tag = "19")]
    pub upstream_chain: Vec<Vec<u8>>,
    /// Authority id of its upstream root; empty if it is a root itself.
    #[prost(string, tag = "20")]
    pub upstream_root: String,
    /// The upstream has tainted or removed the root, so this authority is to be replaced.
    #[prost(bool, tag = "21")]
    pub upstream_tainted: bool,
    /// Unix second at which an administrator brought its certificate from an offline CA; otherwise 0.
    #[prost(int64, tag = "22")]
    pub certified_at: i64,
    /// It signed on one node until a restore or recovery, so a member that has its key may continue with it.
    #[prost(bool, tag = "23")]
    pub vacant: bool,
    /// An administrator has declared that its key may be stolen.
    #[prost(bool, tag = "24")]
    pub compromised: bool,
    /// The cluster's date (Unix seconds) at which it stopped being prepared. Missing if an older version activated it.
    #[prost(int64, optional, tag = "25")]
    pub activated_at: Option<i64>,
    /// An administrator does not wait for the downstream clusters that cannot report whether they still trust it.
    #[prost(bool, tag = "26")]
    pub downstream_waived: bool,
    /// What a person or a rotation has decided about it.
    #[prost(enumeration = "Goal", tag = "27")]
    pub goal: i32,
    /// Missing if an older version has changed it last.
    #[prost(message, optional, tag = "28")]
    pub changed: Option<Changed>,
    /// It has signed under this date, so it is to be retired.
    #[prost(message, optional, tag = "29")]
    pub wrong_date: Option<WrongDate>,
    /// Its upstream root has left the trust bundle.
    #[prost(bool, tag = "30")]
    pub has_lost_root: bool,
    /// The hosts that may trust it although it has left the bundle. Missing until the leader has asked.
    #[prost(message, optional, tag = "31")]
    pub trusted_by: Option<HostList>,
    /// It was prepared in a restored state, so the former cluster may have activated it.
    #[prost(bool, tag = "32")]
    pub may_have_signed: bool,
}

impl Authority {
    /// Seconds by which its dates may be in the future, because the nodes' clocks differ.
    pub const FUTURE_MAX: i64 = 60;

    /// Its name in commands.
    pub fn name(&self) -> AuthorityName {
        AuthorityName {
            kind: self.kind,
            id: self.id.clone(),
        }
    }

    /// Differs after each change that verifiers must learn of.
    pub fn phase(&self) -> i32 {
        self.status | i32::from(self.tainted) << 8 | i32::from(self.has_lost_root) << 9
    }

    /// Gives up a prepared authority. It leaves the trust bundle, unless hosts may have its SVIDs.
    pub(crate) fn give_up(&mut self) {
        self.set_status(match self.may_have_signed {
            true => AuthorityStatus::Old,
            false => AuthorityStatus::Revoked,
        });
    }

    /// Whether its key was created in a file.
    pub fn has_file_key(&self) -> bool {
        self.backend == "disk"
    }

    /// Whether each member has a copy of its key, in a file or in memory.
    pub fn is_copied(&self) -> bool {
        self.node_id == 0 && (self.has_file_key() || self.backend == "memory")
    }

    /// Whether its key is not kept as `scope` says.
    pub fn is_outside(&self, scope: AuthorityScope) -> bool {
        match scope {
            AuthorityScope::Unspecified => false,
            AuthorityScope::Shared => self.node_id != 0 || self.is_copied(),
            AuthorityScope::PerNode => self.node_id == 0,
            AuthorityScope::Copied => !self.is_copied(),
        }
    }

    /// Whether it needs a successor regardless of its age, because of a rotation, a theft or a wrong date.
    pub fn is_to_be_replaced(&self) -> bool {
        self.goal() != Goal::Keep || self.compromised || self.wrong_date.is_some()
    }

    /// Whether the cluster must know that every host has dropped it: it is stolen and revoked, or has lost its root.
    pub fn must_be_dropped(&self) -> bool {
        self.has_left_bundle() && (self.has_lost_root || self.compromised)
    }

    /// Whether the key or its root was taken out of the trust bundle, at a known version of that bundle.
    pub fn has_left_bundle(&self) -> bool {
        let is_bundle_key = !matches!(self.kind(), AuthorityKind::Wag | AuthorityKind::Access);
        let is_revoked = self.status() == AuthorityStatus::Revoked && !self.has_upstream_root();
        self.changed.is_some() && (self.has_lost_root || is_revoked && is_bundle_key)
    }

    /// Whether it becomes valid well after `now` (Unix seconds): one of the two dates is wrong.
    pub fn is_from_future(&self, now: i64) -> bool {
        self.issued_at > now.saturating_add(Self::FUTURE_MAX)
    }

    /// Whether its record and its key may be removed: it expired a day ago, or it was created at a wrong
    /// date and the date has been right for a day.
    pub fn can_be_pruned(&self, time: ClusterTime) -> bool {
        let kept_until = self
            .expires_at
            .saturating_add(BundleAuthority::KEPT_AFTER_END);
        let is_left_over = time.is_steady_for(BundleAuthority::KEPT_AFTER_END)
            && self.is_from_future(time.unix_seconds())
            && self.status() != AuthorityStatus::Active
            && self.certified_at == 0;
        kept_until <= time.settled().unix_seconds() || is_left_over
    }

    /// Among the authorities of one slot, the old one that has to sign again: it was the last one to become
    /// active before `time`, so only a wrong date has replaced it.
    pub fn displaced<'a>(
        of_slot: impl Iterator<Item = &'a Self> + Clone,
        time: ClusterTime,
    ) -> Option<&'a Self> {
        let now = time.unix_seconds();
        let active = of_slot
            .clone()
            .find(|a| a.status() == AuthorityStatus::Active)?;
        let has_begun = |a: &&Self| match a.activated_at {
            Some(at) => at <= now.saturating_add(Self::FUTURE_MAX),
            None => {
                matches!(a.status(), AuthorityStatus::Active | AuthorityStatus::Old) || a.tainted
            }
        };
        let last = of_slot.filter(has_begun).max_by_key(|a| a.epoch)?;
        let has_dates = last.activated_at.or(active.activated_at).is_some();
        (has_dates && last.may_sign_again(now)).then_some(last)
    }

    /// Whether it is old, valid at `now` (Unix seconds), not suspected, and no person has replaced it.
    pub(crate) fn may_sign_again(&self, now: i64) -> bool {
        self.status() == AuthorityStatus::Old
            && self.goal() == Goal::Keep
            && !(self.tainted || self.upstream_tainted || self.compromised)
            && !self.is_from_future(now)
            && now < self.expires_at
    }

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
            && !matches!(self.kind(), AuthorityKind::Wag | AuthorityKind::Access)
    }

    /// Whether it is [vacant](Self::vacant), and still trusted.
    pub fn can_be_inherited(&self) -> bool {
        self.vacant
            && self.status() == AuthorityStatus::Old
            && !self.compromised
            && !self.tainted
            && !self.upstream_tainted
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
    /// In [`SigningRequest::SLOT`]: the key exists, and waits for its certificate.
    #[prost(message, optional, tag = "7")]
    pub request: Option<SigningRequest>,
}

/// The request for a certificate from an offline CA.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SigningRequest {
    /// DER of the PKCS#10 request.
    #[prost(bytes = "vec", tag = "1")]
    pub csr: Vec<u8>,
    /// DER of its SubjectPublicKeyInfo.
    #[prost(bytes = "vec", tag = "2")]
    pub public_key: Vec<u8>,
}

impl SigningRequest {
    /// Its key has a slot of its own, so that authorities can rotate while it waits.
    pub const SLOT: &str = "csr";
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
    /// Cluster that requested it; empty if the server did not report one.
    #[prost(string, tag = "8")]
    pub cluster_id: String,
    /// Its cluster reports that it no longer needs the certificate.
    #[prost(bool, tag = "9")]
    pub released: bool,
}

impl DownstreamCa {
    /// Seconds during which a new certificate is released only if its cluster names it as retired:
    /// a report that does not name it may be older than the certificate.
    const JUST_NOW: i64 = 60;
    /// Valid certificates of one SPIFFE ID at most: two for each of its servers, and those of many
    /// restarts.
    pub const OF_ONE_ID_MAX: usize = 1024;

    /// Whether `released` differs from what its cluster reports, which needs the CAs with the ids
    /// `needed` and has `retired` others.
    pub fn needs_release_change(
        &self,
        child: &Child,
        needed: &[String],
        retired: &[String],
        now: i64,
    ) -> bool {
        (&self.caller_path, &self.cluster_id) == (&child.path, &child.cluster_id)
            && (self.issued_at.saturating_add(Self::JUST_NOW) <= now
                || retired.contains(&self.subject_key_id))
            && self.released == needed.contains(&self.subject_key_id)
    }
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
    /// Never chosen: shared if a node's keys are in a token, otherwise per node.
    Unspecified = 0,
    /// One authority of each kind, whose key is in a token that all nodes use.
    Shared = 1,
    /// Each node has authorities of its own.
    PerNode = 2,
    /// One authority of each kind, of whose key each node has a copy in a file or in memory.
    Copied = 3,
}

impl AuthorityScope {
    /// Name in configuration, commands and messages; empty if no scope was set.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unspecified => "",
            Self::Shared | Self::Copied => "shared",
            Self::PerNode => "per-node",
        }
    }

    /// The scope of this name. For `shared`, the key store decides between it and [`Self::Copied`].
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Shared, Self::PerNode]
            .into_iter()
            .find(|scope| scope.as_str() == name)
    }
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
    /// knows which agents, in memory. No SPIFFE ID has this path.
    pub const AGENTS: &str = "/spire/agent";
}
