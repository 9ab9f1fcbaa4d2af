//! The record of a rotation, what it marks on authorities, and the servers that were removed.

use prost::{Enumeration, Message};

use super::{
    Authority, AuthorityKind, AuthorityStatus, BundleAuthority, Cluster, FormerAddress, Member,
    TheftReport,
};
use crate::command::{Actor, AuthorityName, BeginRotation};

/// The one row of its table.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Rotations {
    /// The open rotation, or the last one.
    #[prost(message, optional, tag = "1")]
    pub last: Option<Rotation>,
    /// The oldest first.
    #[prost(message, repeated, tag = "2")]
    pub removed: Vec<RemovedServer>,
    /// The rotation that a stolen server needs, until it has begun.
    #[prost(message, optional, boxed, tag = "3")]
    pub owed: Option<Box<OwedRotation>>,
    /// Digests of the cluster secrets that stolen servers knew, the oldest first. No server joins by one of them.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub stolen_secrets: Vec<Vec<u8>>,
    /// The members that were shut out as stolen, the oldest first.
    #[prost(uint64, repeated, tag = "5")]
    pub stolen_nodes: Vec<u64>,
    /// Where servers were before they moved or left, the oldest first. Any of them may turn out to be stolen.
    #[prost(message, repeated, tag = "6")]
    pub former_addresses: Vec<FormerAddress>,
    /// One for each of `stolen_nodes`.
    #[prost(message, repeated, tag = "7")]
    pub reports: Vec<TheftReport>,
}

/// A rotation that waits until stolen servers can no longer get its keys. The leader begins it then.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct OwedRotation {
    /// Its command.
    #[prost(message, required, tag = "1")]
    pub begin: BeginRotation,
    /// The members that must have left.
    #[prost(uint64, repeated, tag = "2")]
    pub node_ids: Vec<u64>,
    /// Paths of the agents of the servers that their departments must have removed.
    #[prost(string, repeated, tag = "3")]
    pub agent_paths: Vec<String>,
    /// A stolen server knew the PIN of the HSM that would have the new keys, and nobody has confirmed a new one.
    #[prost(bool, tag = "4")]
    pub awaits_pin: bool,
}

impl Rotations {
    /// Most stolen members, and most cluster secrets, that are remembered.
    pub const STOLEN_MAX: usize = 64;
    const REMOVED_MAX: usize = 256;

    /// The rotation that has not ended.
    pub fn open(&self) -> Option<&Rotation> {
        self.last.as_ref().filter(|last| last.is_open())
    }

    /// The open rotation, if it follows a theft.
    pub fn after_theft(&self) -> Option<&Rotation> {
        self.open().filter(|open| open.is_after_theft())
    }

    /// Whether a rotation after a theft is owed or open.
    pub fn is_theft_unresolved(&self) -> bool {
        self.owed.is_some() || self.after_theft().is_some()
    }

    /// Whether the owed or the open rotation gives this member no new keys until a person confirms it.
    pub fn holds_back(&self, member: &Member) -> bool {
        match &self.owed {
            Some(owed) => !owed.begin.confirmed.contains(&ConfirmedServer::of(member)),
            None => self
                .after_theft()
                .is_some_and(|open| !open.confirms(member)),
        }
    }

    pub(crate) fn add_removed(&mut self, mut server: RemovedServer) {
        if self.removed.len() >= Self::REMOVED_MAX {
            // The keys on its disk must still be retired.
            server.keys_up_to = server.keys_up_to.max(self.removed.remove(0).keys_up_to);
        }
        self.removed.push(server);
    }
}

/// A rotation that was asked for. Its progress is in the records of the authorities.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Rotation {
    /// Insertion sequence.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// Why it began.
    #[prost(enumeration = "RotationReason", tag = "2")]
    pub reason: i32,
    /// The old keys also leave the trust bundle.
    #[prost(bool, tag = "3")]
    pub retires: bool,
    /// The kinds of authorities that it covers.
    #[prost(enumeration = "AuthorityKind", repeated, tag = "4")]
    pub kinds: Vec<i32>,
    /// The authorities that it replaces.
    #[prost(message, repeated, tag = "5")]
    pub authorities: Vec<AuthorityName>,
    /// The last insertion sequence when it began, or began again. Later keys are new.
    #[prost(uint64, tag = "6")]
    pub old_up_to: u64,
    /// The cluster's running time at that moment.
    #[prost(int64, tag = "7")]
    pub running_ms: i64,
    /// Unix seconds at that moment.
    #[prost(int64, tag = "8")]
    pub began_at: i64,
    /// Who asked for it, without a principal. The audit log names that caller for each step.
    #[prost(message, optional, tag = "9")]
    pub actor: Option<Actor>,
    /// Present if it is forced: the running time from which it does not wait for holders either.
    #[prost(int64, optional, tag = "10")]
    pub holders_waived_ms: Option<i64>,
    /// Paths of the downstream servers that an administrator has named as stolen.
    #[prost(string, repeated, tag = "11")]
    pub downstream: Vec<String>,
    /// Row key of the caller's sign-in, which outlasts a theft.
    #[prost(bytes = "vec", tag = "12")]
    pub spared_sign_in: Vec<u8>,
    /// The member on whose admin socket it was asked for; otherwise 0.
    #[prost(uint64, tag = "13")]
    pub called_node: u64,
    /// After a theft, only these members receive new keys.
    #[prost(message, repeated, tag = "14")]
    pub confirmed: Vec<ConfirmedServer>,
    /// Whether and how it has ended.
    #[prost(enumeration = "RotationEnd", tag = "15")]
    pub end: i32,
    /// Whom it did not wait for, one line each.
    #[prost(string, repeated, tag = "16")]
    pub waived: Vec<String>,
}

impl Rotation {
    /// Most downstream servers that can be named.
    pub const DOWNSTREAM_MAX: usize = 100;
    /// Most lines in `waived`.
    pub const WAIVED_MAX: usize = 64;

    /// Its ID for `rotate -resume`. The digits at the end detect a typing error.
    pub fn id(&self, cluster: &Cluster) -> String {
        format!(
            "{:.8}-{}-{:02}",
            cluster.id,
            self.sequence,
            97 - self.sequence % 97
        )
    }

    /// Whether it has not ended.
    pub fn is_open(&self) -> bool {
        self.end() == RotationEnd::Open
    }

    /// Whether the old keys may be stolen.
    pub fn is_after_theft(&self) -> bool {
        self.reason() == RotationReason::Compromised
    }

    /// Whether an administrator has passed `-force`.
    pub fn is_forced(&self) -> bool {
        self.holders_waived_ms.is_some()
    }

    /// Whether it does all that a command asks for, apart from retiring and forcing.
    pub fn covers(&self, command: &BeginRotation) -> bool {
        self.reason == command.reason
            && command.kinds.iter().all(|kind| self.kinds.contains(kind))
            && command
                .downstream
                .iter()
                .all(|path| self.downstream.contains(path))
    }

    /// Whether a command that names no rotation continues this one.
    pub fn is_joined_by(&self, command: &BeginRotation) -> bool {
        self.is_open() && !self.is_after_theft() && self.covers(command)
    }

    /// Whether it replaces this authority.
    pub fn replaces(&self, authority: &Authority) -> bool {
        let mut names = self.authorities.iter();
        names.any(|name| name.kind == authority.kind && name.id == authority.id)
    }

    /// Whether the thief may have published this key. With a stolen root, any downstream server's ID can be forged.
    pub fn revokes_published(&self, key: &BundleAuthority) -> bool {
        self.is_after_theft()
            && key.is_published_key()
            && key.sequence <= self.old_up_to
            && (self.kinds.contains(&AuthorityKind::X509.into())
                || self.downstream.contains(&key.publisher))
    }

    /// Whether it replaces a stolen root, with which the thief had the rights of an administrator.
    pub fn replaces_stolen_root(&self) -> bool {
        self.is_after_theft() && self.kinds.contains(&AuthorityKind::X509.into())
    }

    /// Whether a person has confirmed this member at its present address, or has invited it on the called server.
    pub fn confirms(&self, member: &Member) -> bool {
        self.confirmed.contains(&ConfirmedServer::of(member))
            || member.is_vouched_for_by(self.called_node)
    }
}

/// Why a rotation began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum RotationReason {
    /// New keys are wanted.
    Planned = 0,
    /// The keys may be stolen.
    Compromised = 1,
    /// The keys were in files, and an HSM has taken over.
    FileKeys = 2,
    /// The keys may still be on the disk of a removed server.
    Removal = 3,
}

impl RotationReason {
    /// Name in the API and in audit events.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Planned => "planned",
            Self::Compromised => "compromised",
            Self::FileKeys => "file-keys",
            Self::Removal => "removal",
        }
    }
}

/// Whether and how a rotation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum RotationEnd {
    /// It continues.
    Open = 0,
    /// It has done all that was asked.
    Done = 1,
    /// An administrator has cancelled it.
    Cancelled = 2,
}

impl RotationEnd {
    /// Name in the API and in audit events.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Done => "done",
            Self::Cancelled => "cancelled",
        }
    }
}

/// A member at one address.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfirmedServer {
    /// Its ID.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// host:port for peers.
    #[prost(string, tag = "2")]
    pub peer_address: String,
}

impl ConfirmedServer {
    /// The member at its recorded address.
    pub fn of(member: &Member) -> Self {
        Self {
            node_id: member.node_id,
            peer_address: member.peer_address.clone(),
        }
    }
}

/// A former member.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RemovedServer {
    /// Its ID.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// The cluster's running time at its removal.
    #[prost(int64, tag = "2")]
    pub running_ms: i64,
    /// It has reported that it stopped serving.
    #[prost(bool, tag = "3")]
    pub has_stopped: bool,
    /// Its disk may have the copied keys of authorities up to this insertion sequence; 0 once that is settled.
    #[prost(uint64, tag = "4")]
    pub keys_up_to: u64,
    /// A restore or a recovery has left it out.
    #[prost(bool, tag = "5")]
    pub is_lost: bool,
}

impl RemovedServer {
    /// Whether its disk may have the key of this authority, which is still trusted.
    pub fn may_have(&self, authority: &Authority) -> bool {
        authority.is_copied()
            && authority.sequence <= self.keys_up_to
            && authority.status() != AuthorityStatus::Revoked
    }
}

/// What is to become of an authority, apart from its schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Goal {
    /// Nothing.
    Keep = 0,
    /// It stops signing, and never signs again.
    Replace = 1,
    /// It also leaves the trust bundle.
    Retire = 2,
}

/// When an authority last changed in a way that verifiers must learn of.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Changed {
    /// [`Authority::phase`] after the change.
    #[prost(int32, tag = "1")]
    pub phase: i32,
    /// The cluster's running time.
    #[prost(int64, tag = "2")]
    pub running_ms: i64,
    /// Sequence number of the trust bundle after the change.
    #[prost(uint64, tag = "3")]
    pub bundle_sequence: u64,
}

/// A date that was ahead, and has been corrected. Unix seconds.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct WrongDate {
    /// The first wrong date.
    #[prost(int64, tag = "1")]
    pub from: i64,
    /// How far it was ahead.
    #[prost(int64, tag = "2")]
    pub ahead: i64,
}

/// Hosts, by the insertion sequences of their agents.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HostList {
    /// Ascending.
    #[prost(uint64, repeated, tag = "1")]
    pub sequences: Vec<u64>,
}

impl HostList {
    /// Most hosts in one list.
    pub const COUNT_MAX: usize = 20_000;
}
