//! Invitations of servers, hosts, departments and administrators.

use prost::{Enumeration, Message};

use super::{Binding, Creator, Lock, LockKind, Naming, Origin, OriginKind, Role};
use crate::command::Principal;

/// An invitation. Its secret is not stored. A used one stays until it expires, so that a joiner can repeat its call.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Invitation {
    /// SHA-256 of the secret.
    #[prost(bytes = "vec", tag = "1")]
    pub sha256: Vec<u8>,
    /// Who may use it.
    #[prost(enumeration = "Invited", tag = "2")]
    pub kind: i32,
    /// Path of a host's SPIFFE ID, or the name of a department or a person.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Unix seconds.
    #[prost(int64, tag = "4")]
    pub expires_at: i64,
    /// Number of uses. That of a department has one use, and this is the number of its servers.
    #[prost(uint32, tag = "5")]
    pub count: u32,
    /// For each use, SHA-256 of the token that it created.
    #[prost(bytes = "vec", repeated, tag = "6")]
    pub used_for: Vec<Vec<u8>>,
    /// Who created it, as audit events name the caller.
    #[prost(string, tag = "7")]
    pub inviter: String,
    /// The inviter, if its rights come from roles.
    #[prost(message, optional, tag = "8")]
    pub principal: Option<Principal>,
    /// The department of the host, or that in which the role applies; empty if there is none.
    #[prost(string, tag = "9")]
    pub department: String,
    /// The member that the server replaces; 0 for none.
    #[prost(uint64, tag = "10")]
    pub replaces: u64,
    /// Role of the person.
    #[prost(enumeration = "Role", tag = "11")]
    pub role: i32,
    /// Lifetime of the person's sign-in in seconds.
    #[prost(int64, tag = "12")]
    pub sign_in_ttl: i64,
    /// SHA-256 of each join token of the enrolment that it created.
    #[prost(bytes = "vec", repeated, tag = "13")]
    pub enrolled: Vec<Vec<u8>>,
    /// The cluster's running time at which it expires even if the date goes back; 0 if unknown.
    #[prost(int64, tag = "14")]
    pub running_end_ms: i64,
    /// The member on whose admin socket it was created; otherwise 0.
    #[prost(uint64, tag = "15")]
    pub invited_on: u64,
    /// The member at which it was created; 0 if that is unknown.
    #[prost(uint64, tag = "16")]
    pub created_on: u64,
    /// Of a host; [`Naming::Shared`] if an older version created it. [`Naming::Replacement`] also applies to the
    /// cluster of a department.
    #[prost(enumeration = "Naming", tag = "17")]
    pub naming: i32,
}

/// Who may use an invitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Invited {
    /// A further server of this cluster.
    Server = 0,
    /// An agent.
    Host = 1,
    /// The first server of a department's own cluster.
    Department = 2,
    /// A person.
    Admin = 3,
}

impl Invited {
    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Host => "host",
            Self::Department => "department",
            Self::Admin => "admin",
        }
    }

    /// The kind of this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Server, Self::Host, Self::Department, Self::Admin]
            .into_iter()
            .find(|kind| kind.as_str() == name)
    }
}

impl Invitation {
    /// What the subject of an invited person begins with.
    pub const SUBJECT_PREFIX: &str = "invited:";
    /// Most invitations of one department, and of none.
    pub const OF_DEPARTMENT_MAX: usize = 2_000;
    /// Most invitations of all departments together.
    pub const OF_DEPARTMENTS_MAX: usize = 10_000;

    /// The ID of the invitation or token with this digest.
    pub fn id_of(sha256: &[u8]) -> String {
        hex::encode(sha256.get(..8).unwrap_or(sha256))
    }

    /// The origin of the hosts and sign-ins that it admits.
    pub fn origin(&self) -> Origin {
        Origin::new(OriginKind::Invitation, Self::id_of(&self.sha256))
    }

    /// Whether it invites the person with this subject. Inviters type the name freely, so a provider's user
    /// `carol` also matches `Carol`, and a department's `pay/carol`.
    pub fn is_for(&self, subject: &str) -> bool {
        let bare_name = self.name.rsplit('/').next().unwrap_or_default();
        let user = subject
            .strip_prefix("user:")
            .and_then(|rest| rest.split_once(':'));
        self.kind() == Invited::Admin
            && match user {
                Some((_provider, name)) => name.eq_ignore_ascii_case(bare_name),
                None => subject.strip_prefix(Self::SUBJECT_PREFIX) == Some(self.name.as_str()),
            }
    }

    /// Whether this lock or rekey revokes it: its target has created it, or could still sign in with it.
    pub(crate) fn is_ended_by(&self, lock: &Lock) -> bool {
        self.inviter == lock.target
            || lock.kind() == LockKind::Person && self.uses_left() > 0 && self.is_for(&lock.target)
    }

    /// What happens if another host has the name.
    pub fn naming_of_host(&self) -> Naming {
        match self.naming() {
            Naming::Shared if self.count > 1 => Naming::Group,
            Naming::Shared => Naming::Single,
            naming => naming,
        }
    }

    /// The creator of all that it admits.
    pub fn creator(&self) -> Creator {
        Creator {
            id: self.inviter.clone(),
            principal: self.principal.clone(),
            node_id: self.created_on,
        }
    }

    /// How often it can still be used.
    pub fn uses_left(&self) -> usize {
        let uses = if self.kind() == Invited::Department {
            1
        } else {
            self.count as usize
        };
        uses.saturating_sub(self.used_for.len())
    }

    /// The role that an invited person gets.
    pub fn binding(&self) -> Binding {
        Binding {
            subject: format!("{}{}", Self::SUBJECT_PREFIX, self.name),
            role: self.role,
            department: self.department.clone(),
        }
    }
}
