//! The cluster, its members and its past epochs.

use prost::{Enumeration, Message};

use super::{AuditCheckpoint, AuthorityScope, IssuanceMode, RunningTime, Timeline, UpstreamSeen};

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
    /// The latest checkpoints of its audit logs.
    #[prost(message, repeated, tag = "11")]
    pub audit_checkpoints: Vec<AuditCheckpoint>,
    /// The cluster's running time when it joined or moved; missing for a founder that has not moved.
    #[prost(int64, optional, tag = "12")]
    pub arrived_ms: Option<i64>,
    /// The member on whose admin socket it was invited, until it moves; otherwise 0.
    #[prost(uint64, tag = "13")]
    pub invited_on: u64,
    /// An administrator has stated that its disk is destroyed.
    #[prost(bool, tag = "14")]
    pub is_disk_safe: bool,
    /// The member at which its invitation or token was created; 0 if that is unknown.
    #[prost(uint64, tag = "15")]
    pub joined_through: u64,
    /// The [hidden](crate::apply::hidden_token) join token with which it asks to be admitted by the parent cluster.
    #[prost(string, tag = "16")]
    pub parent_token: String,
}

impl Member {
    /// Running time for which a member counts as new after it has joined or moved.
    const NEW_FOR_MS: i64 = 7 * 86_400_000;

    /// Whether a thief may have added or moved it recently, as far as the member `called` can tell.
    pub fn needs_confirmation(&self, called: u64, now: RunningTime) -> bool {
        let is_new = |at: i64| now.0.saturating_sub(at) < Self::NEW_FOR_MS;
        self.arrived_ms.is_some_and(is_new) && !self.is_vouched_for_by(called)
    }

    /// Whether it was invited on the admin socket of the member `called`, and has not moved since.
    pub fn is_vouched_for_by(&self, called: u64) -> bool {
        called != 0 && self.invited_on == called
    }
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
    /// The cluster's running time at which it expires even if the date goes back; 0 if unknown.
    #[prost(int64, tag = "5")]
    pub running_end_ms: i64,
    /// The member on whose admin socket it or its invitation was created; otherwise 0.
    #[prost(uint64, tag = "6")]
    pub invited_on: u64,
    /// Missing if an older version created it.
    #[prost(message, optional, boxed, tag = "7")]
    pub creator: Option<Box<super::Creator>>,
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
    /// Issuance mode: which key signs X.509-SVIDs.
    #[prost(enumeration = "IssuanceMode", tag = "75")]
    pub issuance_mode: i32,
    /// Whether all nodes share the keys of authorities.
    #[prost(enumeration = "AuthorityScope", tag = "76")]
    pub authority_scope: i32,
    /// Authorities up to this insertion sequence may have holders that the ledger does not know: it
    /// came into force later, or records were lost with an epoch.
    #[prost(uint64, tag = "30")]
    pub ledger_from: u64,
    /// Number of rows in the ledger; see [`super::Holder::ROWS_MAX`].
    #[prost(uint64, tag = "31")]
    pub holder_rows: u64,
    /// The last bundle that was taken over from the upstream.
    #[prost(message, optional, tag = "86")]
    pub upstream: Option<UpstreamSeen>,
    /// The servers of the parent cluster, each as `host:port`, if this cluster is enrolled there.
    #[prost(string, repeated, tag = "87")]
    pub parent_servers: Vec<String>,
    /// Number of [`super::Revocation`]s that are not withdrawn.
    #[prost(uint64, tag = "100")]
    pub revocations: u64,
    /// Running time, and recent jumps of `clock_ms`.
    #[prost(message, optional, tag = "101")]
    pub timeline: Option<Timeline>,
    /// Counts the commands by which people have taken access away, so that a backup follows each.
    #[prost(uint64, tag = "102")]
    pub withdrawals: u64,
    /// Whether it was founded with the safe defaults of the configuration, which releases before 0.6.0 lacked.
    #[prost(bool, tag = "110")]
    pub has_safe_defaults: bool,
    /// An administrator has confirmed a backup of the HSM with the keys of all authorities up to this insertion sequence.
    #[prost(uint64, optional, tag = "111")]
    pub hsm_backup_up_to: Option<u64>,
}

impl Cluster {
    /// Whether the command that founds it was applied.
    pub fn is_founded(&self) -> bool {
        !self.id.is_empty()
    }

    /// Whether it has reached this version's feature level, so that every command may be proposed.
    pub fn is_upgraded(&self) -> bool {
        self.feature_level >= crate::command::FEATURE_LEVEL
    }

    /// Whether downstream clusters may have CA certificates that it has no record of. A restore or a
    /// recovery loses the records of those that were signed after the saved state.
    pub fn may_lack_downstream_cas(&self) -> bool {
        self.is_upgraded() && !self.past_epochs.is_empty()
    }

    /// Its IDs before restores and recoveries, the oldest first, and then the current one.
    pub fn ids(&self) -> impl Iterator<Item = &String> {
        let past = self.past_epochs.iter().map(|epoch| &epoch.cluster_id);
        past.chain([&self.id])
    }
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
    /// An administrator has allowed agents to return since it ended.
    #[prost(bool, tag = "9")]
    pub returns_allowed: bool,
    /// The next epoch is an exercise, beside the real cluster.
    #[prost(bool, tag = "10")]
    pub is_drill: bool,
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
    /// Unix seconds; 0 if an older version applied it, or the cluster was not founded yet.
    #[prost(int64, tag = "3")]
    pub applied_at: i64,
}
