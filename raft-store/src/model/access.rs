//! Sign-ins, roles, and the rights that they give.

use std::net::{IpAddr, SocketAddr};

use prost::{Enumeration, Message};

/// A person or CI job that has signed in. The record stays until its token has expired, so that the
/// token works once.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SignIn {
    /// SHA-256 of the provider's token.
    #[prost(bytes = "vec", tag = "1")]
    pub token_sha256: Vec<u8>,
    /// Unix second after which no node accepts the token.
    #[prost(int64, tag = "2")]
    pub token_expires_at: i64,
    /// SHA-256 of the SubjectPublicKeyInfo of the client's key.
    #[prost(bytes = "vec", tag = "3")]
    pub key_sha256: Vec<u8>,
    /// `user:PROVIDER:NAME`, `job:PROVIDER` or `invited:NAME`.
    #[prost(string, tag = "4")]
    pub subject: String,
    /// Each as `group:PROVIDER:NAME`.
    #[prost(string, repeated, tag = "5")]
    pub groups: Vec<String>,
    /// The `sub` claim of the token.
    #[prost(string, tag = "6")]
    pub token_subject: String,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "7")]
    pub created_at: i64,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "8")]
    pub expires_at: i64,
    /// It was ended before it expired.
    #[prost(bool, tag = "9")]
    pub ended: bool,
    /// IP address and port of the client.
    #[prost(string, tag = "10")]
    pub address: String,
    /// The role that its invitation states.
    #[prost(message, optional, tag = "11")]
    pub invited_as: Option<Binding>,
    /// Its invitation.
    #[prost(message, optional, boxed, tag = "12")]
    pub origin: Option<Box<super::Origin>>,
    /// Who created its invitation.
    #[prost(string, tag = "13")]
    pub inviter: String,
    /// The cluster's running time at which it expires even if the date goes back; 0 if unknown.
    #[prost(int64, tag = "14")]
    pub running_end_ms: i64,
    /// The inviter, if its rights come from roles. The sign-in ends with them.
    #[prost(message, optional, boxed, tag = "15")]
    pub inviter_principal: Option<Box<crate::command::Principal>>,
    /// Digest of the provider's settings that decide who may sign in. Empty for a guest, and before feature level 25.
    #[prost(bytes = "vec", tag = "16")]
    pub provider_rules: Vec<u8>,
    /// Digest of the client's machine ID and host name; empty if that is unknown, and before feature level 25.
    #[prost(bytes = "vec", tag = "17")]
    pub machine_fingerprint: Vec<u8>,
    /// The names and agent paths that hosts with its address or fingerprint have lost, at most
    /// [`SignIn::FORMER_HOSTS_MAX`].
    #[prost(string, repeated, tag = "18")]
    pub former_hosts: Vec<String>,
}

impl SignIn {
    /// Longest list of [`SignIn::former_hosts`].
    pub const FORMER_HOSTS_MAX: usize = 32;

    /// Whether it may be on a host that had this name or agent path. A full list stands for every host, so that a thief
    /// gains nothing by filling it.
    pub fn may_be_on_former_host(&self, path: &str) -> bool {
        self.former_hosts.len() >= Self::FORMER_HOSTS_MAX
            || self.former_hosts.iter().any(|former| former == path)
    }

    /// Key of its row. Times are positive, so their bytes have the order of their values.
    pub fn row_key(&self) -> Vec<u8> {
        let expiry = self.token_expires_at.to_be_bytes();
        [expiry.as_slice(), &self.token_sha256].concat()
    }

    /// Its name for administrators.
    pub fn id(&self) -> String {
        hex::encode(self.token_sha256.get(..8).unwrap_or_default())
    }

    /// Whether it is valid at this Unix second.
    pub fn is_valid(&self, now: i64) -> bool {
        !self.ended && now < self.expires_at
    }

    /// The IP address of the client, in canonical form.
    pub fn ip_address(&self) -> Option<IpAddr> {
        let address = self.address.parse::<SocketAddr>().ok()?;
        Some(address.ip().to_canonical())
    }

    /// The subjects whose bindings apply to it.
    pub fn subjects(&self) -> impl Iterator<Item = &str> {
        let groups = self.groups.iter().map(String::as_str);
        groups.chain([self.subject.as_str()])
    }
}

/// A role of a subject.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Binding {
    /// The subject or a group of a [`SignIn`], or a SPIFFE ID.
    #[prost(string, tag = "1")]
    pub subject: String,
    /// The role.
    #[prost(enumeration = "Role", tag = "2")]
    pub role: i32,
    /// Name of the department; empty for all.
    #[prost(string, tag = "3")]
    pub department: String,
}

impl Binding {
    /// Most bindings of a cluster.
    pub const COUNT_MAX: usize = 8_192;
    /// Most bindings in one department.
    pub const OF_DEPARTMENT_MAX: usize = 256;

    /// Key of its row: subject and department, each followed by a zero byte, and the role.
    pub fn row_key(&self) -> Vec<u8> {
        let (subject, department) = (self.subject.as_bytes(), self.department.as_bytes());
        let role = u8::try_from(self.role).unwrap_or(0);
        [subject, &[0], department, &[0, role]].concat()
    }
}

/// The fixed roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Role {
    /// Reads objects.
    Viewer = 0,
    /// Also reads audit events.
    Auditor = 1,
    /// Also changes entries, join tokens, agents and swarms.
    Editor = 2,
    /// Reads like an auditor; bans, revokes and suspends.
    Responder = 3,
    /// Has every right.
    Administrator = 4,
}

/// What a role allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Read objects.
    View,
    /// Read audit events.
    Audit,
    /// Change entries and swarms, and create join tokens.
    Edit,
    /// Ban and evict agents, and revoke in swarms.
    Revoke,
    /// Suspend a department, and end sign-ins.
    Respond,
    /// Everything else.
    Administer,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 5] = [
        Self::Viewer,
        Self::Auditor,
        Self::Editor,
        Self::Responder,
        Self::Administrator,
    ];

    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Auditor => "auditor",
            Self::Editor => "editor",
            Self::Responder => "responder",
            Self::Administrator => "administrator",
        }
    }

    /// Whether it gives this right.
    pub fn has(self, right: Right) -> bool {
        match right {
            _ if self == Self::Administrator => true,
            Right::View => true,
            Right::Audit => self != Self::Viewer,
            Right::Edit => self == Self::Editor,
            Right::Revoke => matches!(self, Self::Editor | Self::Responder),
            Right::Respond => self == Self::Responder,
            Right::Administer => false,
        }
    }

    /// The right that only this role and higher ones give.
    fn highest_right(self) -> Right {
        match self {
            Self::Viewer => Right::View,
            Self::Auditor => Right::Audit,
            Self::Editor => Right::Edit,
            Self::Responder => Right::Respond,
            Self::Administrator => Right::Administer,
        }
    }
}

/// The bindings that apply to a caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights(pub Vec<Binding>);

impl Rights {
    /// In the cluster of the department `name`, a role in that department applies to all objects. Its
    /// administrator does not become one of the cluster, who controls the keys.
    pub fn widen(&mut self, name: &str) {
        for binding in self
            .0
            .clone()
            .into_iter()
            .filter(|binding| binding.department == name)
        {
            let roles = match binding.role() {
                Role::Administrator => vec![Role::Editor, Role::Responder],
                role => vec![role],
            };
            self.0.extend(roles.into_iter().map(|role| Binding {
                subject: binding.subject.clone(),
                role: role.into(),
                department: String::new(),
            }));
        }
    }

    /// Whether a binding in all departments gives the right.
    pub fn everywhere(&self, right: Right) -> bool {
        self.within(right, "")
    }

    /// Whether the caller has the right in this department.
    pub fn within(&self, right: Right, department: &str) -> bool {
        let mut giving = self.giving(right);
        giving.any(|binding| binding.department.is_empty() || binding.department == department)
    }

    /// Whether the caller has the right in any department.
    pub fn somewhere(&self, right: Right) -> bool {
        self.giving(right).next().is_some()
    }

    /// Whether the caller has everything that the binding gives.
    pub fn include(&self, binding: &Binding) -> bool {
        self.within(binding.role().highest_right(), &binding.department)
    }

    fn giving(&self, right: Right) -> impl Iterator<Item = &Binding> {
        let bindings = self.0.iter();
        bindings.filter(move |binding| binding.role().has(right))
    }
}
