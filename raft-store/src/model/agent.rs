//! Agents and join tokens.

use std::ops::RangeInclusive;

use prost::{Enumeration, Message};

use super::{Creator, DownstreamMember, NameClaim, Origin, Selector};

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
    /// As [`Agent::return_key`].
    #[prost(bytes = "vec", tag = "3")]
    pub return_key: Vec<u8>,
    /// For unrecorded SVIDs: the agent has called with one, so its lasting key no longer counts.
    #[prost(bool, tag = "4")]
    pub has_called: bool,
}

impl PendingSvid {
    /// Stands for unrecorded SVIDs that were signed between these Unix seconds.
    pub fn of_unrecorded(signed: RangeInclusive<i64>) -> Self {
        Self {
            serial: format!("{}..{}", signed.start(), signed.end()),
            expires_at: *signed.end(),
            has_called: false,
            return_key: Vec::new(),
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
    /// Its first attestation, if that used a join token.
    #[prost(message, optional, tag = "10")]
    pub token_use: Option<TokenUse>,
    /// The department of its join token; empty if there is none.
    #[prost(string, tag = "11")]
    pub department: String,
    /// SHA-256 of the public key of the current SVID; may be empty if an older version issued the SVID.
    #[prost(bytes = "vec", tag = "12")]
    pub return_key: Vec<u8>,
    /// For an enrolled node: seconds that replace `agents.return_within`.
    #[prost(uint32, optional, tag = "13")]
    pub return_within: Option<u32>,
    /// Set if it is a node of a downstream cluster.
    #[prost(message, optional, boxed, tag = "14")]
    pub member: Option<Box<DownstreamMember>>,
    /// Its host has a [`Lock`](super::Lock).
    #[prost(bool, tag = "15")]
    pub locked: bool,
    /// What admitted it, if a lock can close that way. Missing if an older version admitted it.
    #[prost(message, optional, boxed, tag = "16")]
    pub origin: Option<Box<Origin>>,
    /// SHA-256 of the public keys of the last SVIDs that it got for downstream entries from a stolen authority.
    #[prost(bytes = "vec", repeated, tag = "17")]
    pub downstream_keys: Vec<Vec<u8>>,
    /// SHA-256 of the secret with which its machine uses invitations; empty if that is unknown.
    #[prost(bytes = "vec", tag = "18")]
    pub machine: Vec<u8>,
    /// SHA-256 of the public key that it keeps across renewals; empty until it has registered one.
    #[prost(bytes = "vec", tag = "19")]
    pub lasting_key: Vec<u8>,
    /// Whether its `chancery-agent` runs.
    #[prost(enumeration = "Presence", tag = "20")]
    pub presence: i32,
    /// The IP address from which it last called, in canonical form; empty if that is unknown.
    #[prost(string, tag = "21")]
    pub address: String,
    /// Set if an administrator of the whole cluster created its join token, within a department: the path of the name
    /// that the token gave it, which may be empty. Any other host of a department may be an editor's machine.
    #[prost(string, optional, tag = "22")]
    pub name_from_administrator: Option<String>,
    /// Its first address, and later ones from which somebody had signed in when it left them. A copy of its key can change
    /// `address`, but cannot remove these.
    #[prost(string, repeated, tag = "23")]
    pub earlier_addresses: Vec<String>,
    /// Digest of its machine ID and host name when it used its invitation; empty if that is unknown. Unlike `machine`,
    /// any user of the host can compute it.
    #[prost(bytes = "vec", tag = "24")]
    pub machine_fingerprint: Vec<u8>,
    /// A restore has taken `lasting_key` from the audit log, and the agent has not used a new SVID since. No copy of its
    /// disk has that key and is older than this record.
    #[prost(bool, tag = "25")]
    pub is_lasting_key_newer: bool,
}

/// What the servers last recorded about a host's agent. It is only for reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Presence {
    /// Nobody expects it to call: its machine was powered off, or it cannot report that, as SPIRE's agent.
    NotExpected = 0,
    /// It has connected, and its machine has not been powered off since.
    Running = 1,
    /// It was running, and has lost contact.
    Silent = 2,
}

/// The attestation that used a join token. Its response may be lost, so the same key may repeat it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TokenUse {
    /// SHA-256 of the agent's public key.
    #[prost(bytes = "vec", tag = "1")]
    pub key_sha256: Vec<u8>,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "2")]
    pub at: i64,
}

impl TokenUse {
    /// Seconds for which the attestation can always be repeated.
    pub const REPEAT_WITHIN: i64 = 60;
}

impl Agent {
    /// Renewed SVIDs that may be pending at a time.
    pub const PENDING_MAX: usize = 4;

    /// Attestor name of agents that attested with a join token.
    pub const JOIN_TOKEN: &str = "join_token";
    /// The path of such an agent is this and its token.
    pub const JOIN_TOKEN_PATH: &str = "/spire/agent/join_token/";

    /// Whether an agent's SVID with this serial is the current one or pending.
    pub fn may_use(&self, serial: &str) -> bool {
        self.serial == serial || self.pending.iter().any(|pending| pending.serial == serial)
    }

    /// Whether this is the key of its current SVID or of a pending one.
    pub fn has_key(&self, key_sha256: &[u8]) -> bool {
        self.return_key == key_sha256
            || self
                .pending
                .iter()
                .any(|svid| svid.return_key == key_sha256)
    }

    /// Whether it may hold an SVID whose key is not on record, and has no other way to return.
    pub fn may_lack_recorded_key(&self) -> bool {
        !self.can_reattest
            && self.lasting_key.is_empty()
            && (self.return_key.is_empty()
                || self.pending.iter().any(|svid| svid.unrecorded().is_some()))
    }

    /// Whether this key has used the agent's join token.
    pub fn is_first_key(&self, key_sha256: &[u8]) -> bool {
        self.token_use
            .as_ref()
            .is_some_and(|first| first.key_sha256 == key_sha256)
    }

    /// Whether this key may repeat the attestation with the join token at `now` (Unix seconds). A host
    /// that has crashed may do so for as long as the SVID that it did not receive is current and valid.
    pub fn allows_repeat(&self, key_sha256: &[u8], now: i64) -> bool {
        let is_recent = |first: &TokenUse| now <= first.at.saturating_add(TokenUse::REPEAT_WITHIN);
        let is_current = self.return_key == key_sha256 && now < self.expires_at;
        self.is_first_key(key_sha256)
            && (is_current || self.token_use.as_ref().is_some_and(is_recent))
    }

    /// Whether it is a server of a downstream cluster, and so no host.
    pub fn is_server(&self) -> bool {
        self.member.is_some() || self.return_within.is_some()
    }

    /// Whether it is banned for good, or by a lock.
    pub fn is_banned(&self) -> bool {
        self.is_banned_for_good() || self.locked
    }

    /// Such an agent keeps its record and loses all serials. A locked one keeps them.
    pub fn is_banned_for_good(&self) -> bool {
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
        // A restore keeps the key of the current SVID here too, and that must stay.
        let is_current =
            |svid: &PendingSvid| svid.serial == self.serial && !svid.return_key.is_empty();
        let alike =
            |svid: &PendingSvid| svid.unrecorded().is_none() == is_recorded && !is_current(svid);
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
    /// The department of its alias; empty if there is none.
    #[prost(string, tag = "3")]
    pub department: String,
    /// Becomes [`Agent::return_within`].
    #[prost(uint32, optional, tag = "4")]
    pub return_within: Option<u32>,
    /// The invitation or enrolment that created it.
    #[prost(message, optional, boxed, tag = "5")]
    pub origin: Option<Box<Origin>>,
    /// The cluster's running time at which it expires even if the date goes back; 0 if unknown.
    #[prost(int64, tag = "6")]
    pub running_end_ms: i64,
    /// Missing if an older version created it.
    #[prost(message, optional, boxed, tag = "7")]
    pub creator: Option<Box<Creator>>,
    /// Missing if it gives no name, or an older version created it.
    #[prost(message, optional, boxed, tag = "8")]
    pub name: Option<Box<NameClaim>>,
    /// Becomes [`Agent::member`], for a server that another one has vouched for.
    #[prost(message, optional, boxed, tag = "9")]
    pub member: Option<Box<DownstreamMember>>,
}

impl JoinToken {
    /// The department whose servers it admits.
    pub fn enrolled_department(&self) -> Option<&str> {
        let origin = self
            .origin
            .as_ref()
            .filter(|origin| origin.kind() == super::OriginKind::Enrolment)?;
        Some(origin.id.split_once('/')?.0)
    }
}
