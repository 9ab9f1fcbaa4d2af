//! Locks of hosts, SPIFFE IDs and people, and rekeys.
//!
//! A record is in force for as long as it exists. Only commands end one, so readers need no clock.

use prost::{Enumeration, Message};

use super::{ClusterTime, Origin};

/// A lock or a rekey. Times are Unix seconds.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lock {
    /// What `target` is.
    #[prost(enumeration = "LockKind", tag = "1")]
    pub kind: i32,
    /// A whole SPIFFE ID, or the subject of sign-ins.
    #[prost(string, tag = "2")]
    pub target: String,
    /// Each owner has its own record for a target.
    #[prost(enumeration = "LockOwner", tag = "3")]
    pub owner: i32,
    /// The department of the target; empty if it has none.
    #[prost(string, tag = "4")]
    pub department: String,
    /// As its creator gave it.
    #[prost(string, tag = "5")]
    pub reason: String,
    /// Its creator, as in the audit log.
    #[prost(string, tag = "6")]
    pub created_by: String,
    /// When it began.
    #[prost(int64, tag = "7")]
    pub created_at: i64,
    /// When the leader removes it; 0 for never.
    #[prost(int64, tag = "8")]
    pub until: i64,
    /// Of a rekey: holders replace credentials that were issued before this time.
    #[prost(int64, tag = "9")]
    pub renew_before: i64,
    /// Of a rekey: verifiers refuse credentials that were issued before this time.
    #[prost(int64, tag = "10")]
    pub refuse_before: i64,
    /// Of a rekey: when the leader raises `refuse_before` to `renew_before`, if it is still lower.
    #[prost(int64, tag = "11")]
    pub enforce_at: i64,
    /// Of a rekey: when the leader repeats it, because a node may sign from older state until then; 0 for never.
    #[prost(int64, tag = "12")]
    pub repeat_at: i64,
    /// [`ClusterTime::origin_ms`] at its creation. Missing if running time was not counted then.
    #[prost(int64, optional, tag = "13")]
    pub origin_ms: Option<i64>,
    /// Of a rekey: a cutoff from before the date went back. It applies when the date reaches it.
    #[prost(int64, optional, tag = "14")]
    pub postponed_cutoff: Option<i64>,
    /// Of a host: the origins that admit no new hosts.
    #[prost(message, repeated, tag = "15")]
    pub closed: Vec<Origin>,
    /// Of a SPIFFE ID: when the credentials from before the lock have expired. A lock that ends sooner leaves a
    /// rekey until then.
    #[prost(int64, tag = "16")]
    pub credentials_until: i64,
    /// Of a host: the row key of the sign-in that set it, or the SPIFFE ID of the program that did. Empty for the admin
    /// socket, before feature level 25, and if several callers have set it.
    #[prost(bytes = "vec", tag = "17")]
    pub set_by: Vec<u8>,
}

/// What a [`Lock`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum LockKind {
    /// An agent.
    Host = 0,
    /// Exactly one SPIFFE ID.
    Id = 1,
    /// The sign-ins of a person or of CI jobs.
    Person = 2,
    /// The earlier credentials of a SPIFFE ID.
    Rekey = 3,
}

/// Who can lift a [`Lock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum LockOwner {
    /// Responders of the whole cluster.
    Platform = 0,
    /// Also those of the target's department.
    Department = 1,
    /// Only the parent cluster.
    Parent = 2,
}

impl Lock {
    /// Most locks of a cluster, by [`Self::weight`], without those of its parent. Every agent keeps them.
    pub const COUNT_MAX: usize = 10_000;
    /// The same for the locks that all departments own together.
    pub const OF_DEPARTMENTS_MAX: usize = 5_000;
    /// The same for one department.
    pub const OF_DEPARTMENT_MAX: usize = 500;
    /// Most origins that one lock closes.
    const CLOSED_MAX: usize = 16;

    /// Key of its row: kind, target, a zero byte, and owner.
    pub fn row_key(&self) -> Vec<u8> {
        let mut key = self.kind().key_prefix(&self.target);
        key.push(self.owner() as u8);
        key
    }

    /// Whether the leader may remove it.
    pub fn has_ended(&self, time: ClusterTime) -> bool {
        self.postponed_cutoff.is_none() && self.has_reached(self.until, time)
    }

    /// Whether the leader has to repeat this rekey.
    pub fn is_repeat_due(&self, time: ClusterTime) -> bool {
        self.has_reached(self.repeat_at, time)
    }

    /// Combines it with a second lock of the same target and owner. The one that ends later stays, with its
    /// author and reason, and closes the origins of both.
    #[must_use]
    pub fn extended_by(self, second: Self) -> Self {
        let mut closed = second.closed.clone();
        closed.extend(
            self.closed
                .iter()
                .filter(|origin| !second.closed.contains(origin))
                .cloned(),
        );
        closed.truncate(Self::CLOSED_MAX);
        // Locks count running time, so the first one's end has moved with outages and jumps of the date.
        let moved = second
            .origin_ms
            .zip(self.origin_ms)
            .map_or(0, |(now_ms, then_ms)| {
                now_ms.saturating_sub(then_ms) / 1_000
            });
        let credentials_until = self.credentials_until.max(second.credentials_until);
        // Either caller may be the thief, who must not be able to lift the lock of the other.
        let set_by = match self.set_by == second.set_by {
            true => second.set_by.clone(),
            false => Vec::new(),
        };
        let longer = match (self.until, second.until) {
            (0, _) => self,
            (first_end, second_end @ 1..) if second_end <= first_end.saturating_add(moved) => self,
            _ => second,
        };
        Self {
            closed,
            credentials_until,
            set_by,
            ..longer
        }
    }

    /// Only running time counts since its creation, so no jump of the date shortens it.
    fn has_reached(&self, deadline: i64, time: ClusterTime) -> bool {
        let reached = self
            .origin_ms
            .map_or(time.settled().unix_seconds(), |origin_ms| {
                origin_ms.saturating_add(time.running().0).div_euclid(1_000)
            });
        // The credentials that a rekey refuses expire by the date.
        let waits_for_date = self.kind() == LockKind::Rekey && time.unix_seconds() < deadline;
        deadline > 0 && deadline <= reached && !waits_for_date
    }

    /// By how much the weight of `all` locks is below the limits that apply to this one.
    pub fn room_among<'a>(&self, all: impl IntoIterator<Item = &'a Self>) -> isize {
        let mut room = [
            Self::COUNT_MAX,
            Self::OF_DEPARTMENTS_MAX,
            Self::OF_DEPARTMENT_MAX,
        ]
        .map(usize::cast_signed);
        for lock in all {
            let limits = match lock.owner() {
                LockOwner::Parent => 0,
                LockOwner::Platform => 1,
                LockOwner::Department => 2 + usize::from(lock.department == self.department),
            };
            room.iter_mut()
                .take(limits)
                .for_each(|left| *left -= lock.weight().cast_signed());
        }
        match self.owner() {
            LockOwner::Department => room.into_iter().fold(isize::MAX, isize::min),
            LockOwner::Platform | LockOwner::Parent => room[0],
        }
    }

    /// It counts once for each 256 bytes of its target.
    pub fn weight(&self) -> usize {
        self.target.len().div_ceil(256)
    }
}

impl LockKind {
    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Id => "id",
            Self::Person => "person",
            Self::Rekey => "rekey",
        }
    }

    /// What the keys of a target's rows begin with.
    pub(crate) fn key_prefix(self, target: &str) -> Vec<u8> {
        [&[self as u8], target.as_bytes(), &[0]].concat()
    }
}

impl LockOwner {
    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Platform => "platform",
            Self::Department => "department",
            Self::Parent => "parent",
        }
    }
}
