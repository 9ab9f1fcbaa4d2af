//! What `apply` returns for a command.

use prost::{Enumeration, Message};

use super::{Breach, FederatedBundleResult, Grant, RelationshipResult, Revoked, SetOutcome};
use crate::model::{BundleAuthority, Entry};

/// Why a command changed nothing. Replicated, so it is the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Refusal {
    /// Not refused.
    None = 0,
    /// A record with that name, or a similar entry, exists already.
    AlreadyExists = 1,
    /// No record has that name.
    NotFound = 2,
    /// The join token is unknown or used.
    TokenUnknown = 3,
    /// The join token has expired; it is deleted now.
    TokenExpired = 4,
    /// The agent is banned.
    AgentBanned = 5,
    /// The agent must attest again and may not renew.
    AgentMustReattest = 6,
    /// The compare-and-set failed: the state has changed since the proposer read it.
    Conflict = 7,
    /// The retry is too old to be remembered: whether the request was applied is unknown.
    OutcomeUnknown = 8,
    /// The command is invalid: a bug in the proposing node.
    Malformed = 9,
    /// The authority is active or prepared: only an old one can be tainted or revoked.
    AuthorityInUse = 20,
    /// The authority is already tainted.
    AlreadyTainted = 21,
    /// The authority must be tainted first.
    NotTainted = 22,
    /// An entry for SVID stores would have selectors of several types.
    EntryMixedSelectors = 28,
    /// The entry would be larger than [`Entry::BYTES_MAX`].
    EntryTooLarge = 29,
    /// Entries federate with the bundle that is to be deleted.
    FederatedWith = 40,
    /// An entry federates with a trust domain whose bundle is missing.
    NoFederatedBundle = 41,
    /// The trust bundle has as many foreign authorities as it may have.
    BundleFull = 42,
    /// The trust bundle would be left without a root, or would lose its last JWT key.
    LastAuthority = 43,
    /// A downstream server, or all of them together, published as many authorities as they may.
    PublishedTooMuch = 44,
    /// The cluster would have an even number of voters.
    EvenVoters = 61,
    /// The cluster would have no voter, or more than it may have.
    VoterCount = 62,
    /// The cluster clock would step forward by more than an hour, and the clocks of a majority of
    /// the voters do not confirm it.
    ClockStep = 63,
    /// The token refused a PIN: an administrator has to order the next attempt.
    LoginRefused = 70,
    /// Another login on the token is open.
    LoginUnderWay = 71,
    /// Too many tokens have open or refused logins.
    TooManyTokens = 72,
    /// Too many downstream clusters are known.
    TooManyChildren = 90,
    /// The downstream server has too many valid CA certificates.
    TooManyCas = 92,
    /// A registration entry still makes it a downstream server.
    StillDownstream = 91,
    /// The signing authority is no longer in the bundle: the SVID must not be handed out.
    AuthorityGone = 100,
    /// The prefix overlaps that of another swarm.
    PrefixInUse = 110,
    /// The cluster has as many swarms as it may have.
    TooManySwarms = 111,
    /// As many revocations are in force as the cluster may have.
    TooManyRevocations = 112,
    /// As many revocations of this minter are in force as one minter may have.
    TooManyRevocationsOfMinter = 113,
    /// The prefix covers the SPIFFE ID of a registration entry.
    PrefixCoversEntry = 114,
    /// The entry's SPIFFE ID is below the prefix of a swarm.
    EntryInSwarm = 115,
    /// A rule of a role or a department forbids it; the [`Breach`] names the rule.
    Breach = 120,
    /// The prefix or the trust domain of a department is in use.
    DepartmentOverlaps = 121,
    /// The cluster has as many departments as it may have.
    TooManyDepartments = 122,
    /// The department still has entries, agents or swarms.
    DepartmentInUse = 123,
    /// The department has as many enrolled nodes as it may have.
    TooManyEnrolled = 124,
    /// The estate manages the bundle of this trust domain.
    EstateBundle = 125,
    /// The department has enrolled nodes, and is not suspended.
    DepartmentAttached = 126,
    /// The set has another revision than the command names.
    SetChanged = 130,
    /// There is no such agent, or the key is not that of its last SVID.
    ReturnKeyUnknown = 140,
    /// The agent has no window for a return.
    ReturnsOff = 141,
    /// The agent's window has ended.
    ReturnTooLate = 142,
    /// An administrator has not allowed returns since the last restore or recovery.
    ReturnsPaused = 143,
    /// The agent is not known to be a node of a downstream cluster any more.
    ReturnOfFormerMember = 144,
    /// There are as many invitations as there may be.
    TooManyInvitations = 150,
    /// There are as many locks as there may be.
    TooManyLocks = 160,
    /// The agent's host is locked.
    AgentLocked = 161,
    /// Another machine has the name.
    HostNameTaken = 170,
    /// The host with the name is locked or banned.
    HostNameLocked = 171,
    /// The name is a group's, so it does not say which host to replace.
    HostNameIsGroup = 172,
    /// An administrator has retired the downstream cluster.
    ClusterRetired = 173,
    /// The caller is no server that may vouch, or the new server is shut out.
    MayNotVouch = 174,
    /// Nobody has confirmed that the PIN which a stolen server knew has changed.
    PinUnchanged = 175,
    /// Several hosts have the name, one is locked, and nobody has said that they are a group.
    HostNameUnconfirmed = 176,
}

/// Result of one item of a batch.
#[derive(Clone, PartialEq, Message)]
pub struct EntryResult {
    /// Why it failed; [`Refusal::None`] if it did not.
    #[prost(enumeration = "Refusal", tag = "1")]
    pub refusal: i32,
    /// The entry as it is now; if it was refused as similar, the existing entry. Of a deleted entry
    /// only its id and paths.
    #[prost(message, optional, tag = "2")]
    pub entry: Option<Entry>,
    /// Id of the entry, if the entry was left out because the outcome already holds
    /// [`Outcome::ENTRIES_BYTES_MAX`] of entries.
    #[prost(string, tag = "3")]
    pub entry_id: String,
    /// With [`Refusal::NoFederatedBundle`]: name of the trust domain.
    #[prost(string, tag = "40")]
    pub unknown_bundle: String,
    /// With [`Refusal::Breach`]: the rule.
    #[prost(message, optional, tag = "120")]
    pub breach: Option<Breach>,
}

/// The result of `apply`: the same on every node.
#[derive(Clone, PartialEq, Message)]
pub struct Outcome {
    /// Why the command was refused; [`Refusal::None`] if it was not.
    #[prost(enumeration = "Refusal", tag = "1")]
    pub refusal: i32,
    /// Results of a batch, by position. For pruned agents: the entries that were deleted with them,
    /// as many as fit.
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<EntryResult>,
    /// Node id that was assigned.
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    /// Expiry of a join token in Unix seconds.
    #[prost(int64, tag = "4")]
    pub expires_at: i64,
    /// Number of pruned records, without entries that were deleted with an agent.
    #[prost(uint64, tag = "28")]
    pub removed: u64,
    /// Results of a batch of federated bundles, by position.
    #[prost(message, repeated, tag = "40")]
    pub federated_bundles: Vec<FederatedBundleResult>,
    /// Results of a batch of federation relationships, by position.
    #[prost(message, repeated, tag = "41")]
    pub relationships: Vec<RelationshipResult>,
    /// Pruned authorities, without DER and publisher.
    #[prost(message, repeated, tag = "42")]
    pub pruned: Vec<BundleAuthority>,
    /// Results of a batch of holders, by position: `Refusal`. SVIDs of a refused holder must not be
    /// handed out.
    #[prost(enumeration = "Refusal", repeated, tag = "80")]
    pub holders: Vec<i32>,
    /// Answer to the claim of a quota.
    #[prost(message, optional, tag = "100")]
    pub grant: Option<Grant>,
    /// Result of a revocation in a swarm.
    #[prost(message, optional, tag = "101")]
    pub revoked: Option<Revoked>,
    /// With [`Refusal::Breach`]: the rule.
    #[prost(message, optional, tag = "120")]
    pub breach: Option<Breach>,
    /// Result of the changes of a set.
    #[prost(message, optional, tag = "130")]
    pub set: Option<SetOutcome>,
}

impl Outcome {
    /// Bytes of entries that an outcome holds at most: outcomes are remembered, sent between nodes
    /// and part of snapshots, and a small command may concern many large entries. The new entries
    /// of a batch that a service proposes always fit.
    pub const ENTRIES_BYTES_MAX: usize = 1 << 20;

    /// An outcome that reports only a refusal.
    pub fn refused(refusal: Refusal) -> Self {
        Self {
            refusal: refusal.into(),
            ..Self::default()
        }
    }

    /// `Ok` unless the whole command was refused.
    pub fn accepted(self) -> Result<Self, Refusal> {
        match self.refusal() {
            Refusal::None => Ok(self),
            refusal => Err(refusal),
        }
    }
}
