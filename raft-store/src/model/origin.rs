//! What admitted a host or a person, and which of these ways a lock closes.

use std::borrow::Borrow;
use std::fmt;

use prost::{Enumeration, Message};

use super::{Agent, Entry, Lock, LockOwner};

/// A way into the cluster that can be used again, under another agent ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Origin {
    /// What `id` is.
    #[prost(enumeration = "OriginKind", tag = "1")]
    pub kind: i32,
    /// Never a secret.
    #[prost(string, tag = "2")]
    pub id: String,
}

/// The kinds of [`Origin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum OriginKind {
    /// An invitation, by its ID.
    Invitation = 0,
    /// The join tokens of a department's servers, as `DEPARTMENT/ID`.
    Enrolment = 1,
    /// The key of an attested certificate, by a SHA-256 digest in hex.
    PublicKey = 2,
    /// `CLUSTER/NAME`. A kubelet's credential is for the name, so it can register again with another UID.
    KubernetesNode = 3,
    /// The path of a join token's alias. Only locks have it; see [`NameHolders::locks`](super::NameHolders::locks).
    HostName = 4,
}

/// An origin that a lock or a ban has closed. With this index, an attestation need not read all locks and agents.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ClosedOrigin {
    /// What is closed.
    #[prost(message, required, tag = "1")]
    pub origin: Origin,
    /// The locked or banned agent.
    #[prost(string, tag = "2")]
    pub agent_path: String,
    /// The department that owns the lock or the banned agent; empty for the platform.
    #[prost(string, tag = "3")]
    pub department: String,
    /// Whether the cause is a ban instead of a lock.
    #[prost(bool, tag = "4")]
    pub is_ban: bool,
}

impl Origin {
    /// An origin of this kind.
    pub fn new(kind: OriginKind, id: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            id: id.into(),
        }
    }

    /// Parses `KIND:ID`, as `Display` writes it for the audit log.
    pub fn parse(text: &str) -> Option<Self> {
        let (name, id) = text.split_once(':')?;
        let kind = OriginKind::ALL
            .into_iter()
            .find(|kind| kind.as_str() == name)?;
        Some(Self::new(kind, id))
    }

    /// Its name in messages.
    pub fn describe(&self) -> String {
        let kind = match self.kind() {
            OriginKind::Invitation => "invitation",
            OriginKind::Enrolment => "enrolment",
            OriginKind::PublicKey => "public key",
            OriginKind::KubernetesNode => "Kubernetes node name",
            OriginKind::HostName => "host name",
        };
        format!("{kind} {}", self.id)
    }

    /// What the keys of its [`ClosedOrigin`] rows begin with.
    pub(crate) fn key_prefix(&self) -> Vec<u8> {
        [&[self.kind() as u8], self.id.as_bytes(), &[0]].concat()
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind().as_str(), self.id)
    }
}

impl OriginKind {
    /// Every kind.
    pub const ALL: [Self; 5] = [
        Self::Invitation,
        Self::Enrolment,
        Self::PublicKey,
        Self::KubernetesNode,
        Self::HostName,
    ];

    /// Its name in the API and the audit log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Invitation => "invitation",
            Self::Enrolment => "enrolment",
            Self::PublicKey => "public_key",
            Self::KubernetesNode => "kubernetes_node",
            Self::HostName => "host_name",
        }
    }
}

impl ClosedOrigin {
    /// Key of its row. An agent can have a ban, a lock of the platform and one of its department.
    pub fn row_key(&self) -> Vec<u8> {
        let cause = match (self.is_ban, self.department.is_empty()) {
            (true, _) => 0,
            (false, true) => 1,
            (false, false) => 2,
        };
        [
            self.origin.key_prefix().as_slice(),
            &[cause],
            self.agent_path.as_bytes(),
        ]
        .concat()
    }

    /// Whether it refuses a new host of the department `owner`, which is empty for a host of none.
    pub(crate) fn refuses(&self, owner: &str) -> bool {
        let is_within_rights = self.department.is_empty() || self.department == owner;
        match self.origin.kind() {
            OriginKind::KubernetesNode => is_within_rights,
            // A host that is assigned to a department by its agent ID has no owner under another ID.
            OriginKind::PublicKey => is_within_rights || owner.is_empty(),
            // A lock has these only if its owner may close them.
            OriginKind::Invitation | OriginKind::Enrolment | OriginKind::HostName => true,
        }
    }

    /// The rows of a lock.
    pub(crate) fn of_lock(lock: &Lock) -> impl Iterator<Item = Self> {
        lock.closed.iter().map(|origin| Self {
            origin: origin.clone(),
            agent_path: format!("/{}", lock.target.splitn(4, '/').nth(3).unwrap_or_default()),
            department: match lock.owner() {
                LockOwner::Department => lock.department.clone(),
                LockOwner::Platform | LockOwner::Parent => String::new(),
            },
            is_ban: false,
        })
    }

    /// The row of a banned agent, without its department. Before this version's feature level, a ban closes only a key.
    pub(crate) fn of_ban(agent: &Agent, is_upgraded: bool) -> Option<Self> {
        let origin = agent.origin.as_deref()?;
        let is_closed = match origin.kind() {
            OriginKind::PublicKey => true,
            OriginKind::Invitation | OriginKind::KubernetesNode => is_upgraded,
            // The ban deletes its unused tokens.
            OriginKind::Enrolment | OriginKind::HostName => false,
        };
        (agent.is_banned_for_good() && is_closed).then(|| Self {
            origin: origin.clone(),
            agent_path: agent.path.clone(),
            department: String::new(),
            is_ban: true,
        })
    }
}

impl Agent {
    /// Most names of a host that its lock reserves.
    const RESERVED_NAMES_MAX: usize = 4;

    /// Whether an attestation by this origin only renews a running host. An expired record does not count: it
    /// may be that of a stolen host's previous certificate.
    pub(crate) fn is_renewed_by(&self, origin: &Origin, now: i64) -> bool {
        now <= self.expires_at && self.origin.as_deref().is_none_or(|own| own == origin)
    }

    /// What a lock of this agent closes. `entries` are those directly below it, oldest first.
    ///
    /// `open_enrolment` is that of the department whose server it is. It may be newer than the server's own
    /// origin, and operators copy its file to all servers.
    pub(crate) fn closed_by_lock(
        &self,
        owner: LockOwner,
        trust_domain: &str,
        entries: &[impl Borrow<Entry>],
        open_enrolment: Option<Origin>,
        is_upgraded: bool,
    ) -> Vec<Origin> {
        let entries = || entries.iter().map(Borrow::<Entry>::borrow);
        let names = entries()
            .filter(|entry| entry.is_join_token_alias(trust_domain))
            .take(Self::RESERVED_NAMES_MAX)
            .map(|alias| Origin::new(OriginKind::HostName, alias.spiffe_path.as_str()));
        let mut closed = Vec::from_iter(self.origin.as_deref().cloned());
        if owner == LockOwner::Department {
            // The platform may have assigned a host of its own invitation or enrolment to the department.
            closed.retain(|origin| match origin.kind() {
                OriginKind::PublicKey | OriginKind::KubernetesNode => true,
                OriginKind::Invitation => !self.department.is_empty(),
                OriginKind::Enrolment | OriginKind::HostName => false,
            });
            // Only the first one is that of the department's own token.
            closed.extend(names.take(usize::from(is_upgraded && !self.department.is_empty())));
            return closed;
        }
        // An enrolment from after the first lock is that of the replacement.
        closed.extend(open_enrolment.filter(|_| !self.locked || self.origin.is_none()));
        closed.extend(names);
        if let Some(member) = self.member.as_ref().filter(|_| is_upgraded) {
            let departments = entries()
                .filter_map(|entry| entry.spiffe_path.strip_prefix(super::Department::SERVERS));
            closed.extend(departments.take(1).map(|name| member.origin(name)));
        }
        let mut seen = std::collections::BTreeSet::new();
        closed.retain(|origin| seen.insert(origin.clone()));
        closed
    }
}
