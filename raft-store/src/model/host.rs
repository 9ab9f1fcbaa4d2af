//! Hosts: who has a name, who may take it, and which identities a host had.
//!
//! A host's name is the path of its join token's alias. Only one host has a name, unless the name is a group's.

use prost::{Enumeration, Message};

use super::{Agent, ClosedOrigin, Entry, Selector};
use crate::command::Refusal;
use crate::directory::SERVER_PATH;

/// A name that several hosts may have, because somebody has asked for that.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HostGroup {
    /// The name, as a path.
    #[prost(string, tag = "1")]
    pub path: String,
}

/// How an unused join token names its host.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NameClaim {
    /// The entry with the name. It is deleted with the token, unless that is used.
    #[prost(string, tag = "1")]
    pub alias_id: String,
    /// What happens if another host has the name.
    #[prost(enumeration = "Naming", tag = "2")]
    pub naming: i32,
    /// Becomes [`Agent::machine`].
    #[prost(bytes = "vec", tag = "3")]
    pub machine: Vec<u8>,
    /// Path of the agent that the joining machine says it was; may be empty.
    #[prost(string, tag = "4")]
    pub former_agent: String,
    /// Becomes [`Agent::machine_fingerprint`].
    #[prost(bytes = "vec", tag = "5")]
    pub machine_fingerprint: Vec<u8>,
}

/// What happens if another host has the name that a join token claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Naming {
    /// They become a group, as `token generate` allows in SPIRE.
    Shared = 0,
    /// The token is refused, unless it is the same machine.
    Single = 1,
    /// The other host is evicted.
    Replacement = 2,
    /// The name is a group's from the first host on.
    Group = 3,
}

/// Who has a name.
#[derive(Clone, Debug, Default)]
pub struct NameHolders {
    /// It has a [`HostGroup`].
    pub is_confirmed_group: bool,
    /// Up to two of its hosts; none of a confirmed group.
    pub hosts: Vec<Agent>,
    /// The locks of hosts that have or had the name.
    pub closures: Vec<ClosedOrigin>,
}

impl NameHolders {
    /// Older releases let any hosts share a name. Those are a group that nobody has confirmed.
    pub fn is_group(&self) -> bool {
        self.is_confirmed_group || self.hosts.len() > 1
    }

    /// The host, unless the name is free or a group's.
    pub fn single(&self) -> Option<&Agent> {
        self.hosts.first().filter(|_| !self.is_group())
    }

    /// The locks that close the name. That of a group's member does not, nor that of a replaced host.
    pub fn locks(&self) -> impl Iterator<Item = &ClosedOrigin> {
        self.closures.iter().filter(|closed| {
            !self.is_group()
                && self
                    .single()
                    .is_none_or(|host| host.path == closed.agent_path)
        })
    }

    /// Checks that an invitation or a token for the name may be created.
    ///
    /// # Errors
    /// It could never be used.
    pub fn check_invitation(&self, naming: Naming) -> Result<(), Refusal> {
        match naming {
            Naming::Group if self.single().is_some_and(|host| !host.is_banned()) => {
                Err(Refusal::HostNameTaken)
            }
            _ => self.check_open(naming),
        }
    }

    fn check_open(&self, naming: Naming) -> Result<(), Refusal> {
        match naming {
            Naming::Replacement if self.is_group() => Err(Refusal::HostNameIsGroup),
            Naming::Replacement => Ok(()),
            // The records may be those of one machine that was installed again, so the locked one may be the only real one.
            Naming::Single
                if self.is_group() && !self.is_confirmed_group && !self.closures.is_empty() =>
            {
                Err(Refusal::HostNameUnconfirmed)
            }
            _ if self.locks().next().is_some() => Err(Refusal::HostNameLocked),
            Naming::Single | Naming::Group if self.single().is_some_and(Agent::is_banned) => {
                Err(Refusal::HostNameLocked)
            }
            _ => Ok(()),
        }
    }

    /// Decides whether a machine gets the name. Returns the host that it replaces.
    ///
    /// # Errors
    /// The name is closed, or another machine's.
    pub fn admit(&self, claim: &NameClaim) -> Result<Option<&Agent>, Refusal> {
        self.check_open(claim.naming())?;
        match (claim.naming(), self.single()) {
            (Naming::Shared | Naming::Group, _) | (_, None) => Ok(None),
            (Naming::Single, Some(host)) if !claim.is_by(host) => Err(Refusal::HostNameTaken),
            (Naming::Single | Naming::Replacement, host) => Ok(host),
        }
    }
}

impl NameClaim {
    /// Whether the joining machine is this host. One whose machine is not on record can only name its agent.
    fn is_by(&self, host: &Agent) -> bool {
        match host.machine.is_empty() {
            true => self.former_agent == host.path,
            false => self.machine == host.machine,
        }
    }
}

/// An entry as it was before it was deleted or changed. It stays while hosts may hold SVIDs of it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FormerEntry {
    /// Path of the SPIFFE ID that it issued.
    #[prost(string, tag = "1")]
    pub spiffe_path: String,
    /// Only those of a node alias.
    #[prost(message, repeated, tag = "2")]
    pub selectors: Vec<Selector>,
    /// Unix seconds.
    #[prost(int64, tag = "3")]
    pub ended_at: i64,
    /// The longest of its own lifetimes, in seconds.
    #[prost(int32, tag = "4")]
    pub ttl: i32,
}

impl FormerEntry {
    pub(crate) fn of(entry: &Entry, now: i64) -> Self {
        Self {
            spiffe_path: entry.spiffe_path.to_string(),
            selectors: match entry.parent_path == SERVER_PATH {
                true => entry.selectors.to_vec(),
                false => Vec::new(),
            },
            ended_at: now,
            ttl: entry
                .x509_svid_ttl
                .max(entry.jwt_svid_ttl)
                .max(entry.wit_svid_ttl),
        }
    }
}
