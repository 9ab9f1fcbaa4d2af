//! Swarms: templates, the nodes' quotas, and revocations. Their identities have no records.

use prost::Message;

use super::AuthorityKind;

/// The template of a swarm.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Swarm {
    /// Unique.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Insertion sequence. It distinguishes the swarm from a deleted one of the same name.
    #[prost(uint64, tag = "2")]
    pub instance: u64,
    /// Starts at 1 and grows by one with each update.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "4")]
    pub created_at: i64,
    /// The whole swarm is revoked and mints nothing.
    #[prost(bool, tag = "5")]
    pub revoked: bool,
    /// Path that its identities begin with. It never changes, and overlaps no other swarm's.
    #[prost(string, tag = "6")]
    pub prefix: String,
    /// SPIFFE IDs that may mint.
    #[prost(string, repeated, tag = "7")]
    pub minters: Vec<String>,
    /// Kinds of credentials.
    #[prost(enumeration = "AuthorityKind", repeated, tag = "8")]
    pub kinds: Vec<i32>,
    /// Longest lifetime of a credential, in seconds.
    #[prost(uint32, tag = "9")]
    pub ttl: u32,
    /// Longest lifetime of an identity, in seconds.
    #[prost(uint32, tag = "10")]
    pub lifetime: u32,
    /// Most identities whose lifetime has not ended.
    #[prost(uint32, tag = "11")]
    pub max_live: u32,
    /// Most identities that are minted or renewed per second.
    #[prost(uint32, tag = "12")]
    pub rate: u32,
    /// Most generations.
    #[prost(uint32, tag = "13")]
    pub depth: u32,
    /// Allowed `aud` claims.
    #[prost(string, repeated, tag = "14")]
    pub audiences: Vec<String>,
    /// Allowed resources.
    #[prost(string, repeated, tag = "15")]
    pub resources: Vec<String>,
    /// Allowed scopes.
    #[prost(string, repeated, tag = "16")]
    pub scopes: Vec<String>,
    /// Agents must bind their proof tokens to the request.
    #[prost(bool, tag = "17")]
    pub require_bound_proofs: bool,
    /// The users for whom its agents can act.
    #[prost(message, optional, tag = "18")]
    pub users: Option<SwarmUsers>,
    /// The key of the hashes in its IDs, which stand for users and minters. It never changes. Empty if the swarm was
    /// created below feature level 25; each of its minters may then revoke all its identities.
    #[prost(bytes = "vec", tag = "19")]
    pub secret: Vec<u8>,
}

/// The identity provider of a swarm's users.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SwarmUsers {
    /// `iss` claim of their tokens.
    #[prost(string, tag = "1")]
    pub issuer: String,
    /// `aud` claim of their tokens.
    #[prost(string, tag = "2")]
    pub audience: String,
    /// Scopes that only identities with a user's token get.
    #[prost(string, repeated, tag = "3")]
    pub scopes: Vec<String>,
    /// The claim that names a user; empty for `sub`.
    #[prost(string, tag = "4")]
    pub claim: String,
}

impl Swarm {
    /// Most swarms of a cluster.
    pub const COUNT_MAX: usize = 1_000;

    /// Longest `lifetime` of any template, in seconds.
    pub const LIFETIME_MAX: u32 = 7 * 24 * 3_600;

    /// Whether its identities may have credentials of this kind.
    pub fn allows(&self, kind: AuthorityKind) -> bool {
        self.kinds.contains(&kind.into())
    }

    /// The path segment of the user with this name.
    pub fn user_segment(&self, name: &str) -> String {
        chancery_identity::swarm::user_segment(&self.prefix, &self.secret, name)
    }

    /// The identity provider of its users.
    pub fn user_issuer(&self) -> Option<&str> {
        self.users.as_ref().map(|users| users.issuer.as_str())
    }
}

/// How a swarm's limits are divided among the nodes; see [`crate::quota`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SwarmQuota {
    /// Thousandths of permits that no node holds. A permit allows to mint or renew one identity.
    #[prost(sint64, tag = "1")]
    pub milli_permits: i64,
    /// Cluster clock up to which permits were added, Unix milliseconds.
    #[prost(int64, tag = "2")]
    pub refilled_at_ms: i64,
    /// At most one for each start of a node.
    #[prost(message, repeated, tag = "3")]
    pub shares: Vec<Share>,
    /// Unix second by which the identities of all earlier shares end, and those of deleted swarms
    /// below this prefix.
    #[prost(int64, tag = "4")]
    pub last_end: i64,
    /// By the path of a user, the Unix second of the last revocation. Earlier tokens of the user stay refused
    /// after it has ended. The empty path stands for all users.
    #[prost(btree_map = "string, int64", tag = "5")]
    pub revoked_users: std::collections::BTreeMap<String, i64>,
}

impl SwarmQuota {
    const REVOKED_USERS_MAX: usize = 256;

    /// Refuses the tokens that this user has at `now`. Beyond the limit, the oldest revocation applies to the
    /// tokens of all users.
    pub fn revoke_user(&mut self, path: &str, now: i64) {
        let users = &mut self.revoked_users;
        users.insert(path.to_owned(), now);
        if users.len() > Self::REVOKED_USERS_MAX {
            let named = users.iter().filter(|(path, _)| !path.is_empty());
            let oldest = named.map(|(_, at)| *at).min().unwrap_or(now);
            users.retain(|_, at| *at > oldest);
            users.insert(String::new(), oldest);
        }
    }

    /// Whether a revocation applies to a token that this user received at `issued_at`.
    pub fn refuses_token(&self, path: &str, issued_at: i64) -> bool {
        ["", path].iter().any(|path| {
            self.revoked_users
                .get(*path)
                .is_some_and(|at| issued_at <= *at)
        })
    }
}

/// What one start of a node holds of a swarm's limits.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Share {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// Random number of its process.
    #[prost(fixed64, tag = "2")]
    pub holder: u64,
    /// Number of its latest claim.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// It has at most this many live identities.
    #[prost(uint32, tag = "4")]
    pub live: u32,
    /// All of them end at this Unix second or earlier.
    #[prost(int64, tag = "5")]
    pub until: i64,
    /// It has at most this many unused permits.
    #[prost(uint32, tag = "6")]
    pub permits: u32,
    /// It has stopped minting by this time, unless it claims again. Unix milliseconds.
    #[prost(int64, tag = "7")]
    pub lease_until_ms: i64,
}

/// A revoked agent, task or swarm: `path` and all paths below it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Revocation {
    /// Path of a SPIFFE ID.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Insertion sequence.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "3")]
    pub revoked_at: i64,
    /// Unix second by which no verifier accepts a credential of these identities anyway.
    #[prost(int64, tag = "4")]
    pub until: i64,
    /// SPIFFE ID of the minter whose limit it counts toward; empty for an administrator.
    #[prost(string, tag = "5")]
    pub minter: String,
    /// Unix second at which it was withdrawn; 0 while it is in force. The record stays until it ends,
    /// so that agents that connect later learn of the withdrawal.
    #[prost(int64, tag = "6")]
    pub withdrawn_at: i64,
}

impl Revocation {
    /// Most revocations of agents and tasks. A whole swarm can always be revoked.
    pub const COUNT_MAX: u64 = 100_000;

    /// Most revocations of one minter.
    pub const COUNT_OF_MINTER_MAX: u64 = 10_000;

    /// Most revocations in one department, withdrawn ones included. Calls at the same time can exceed it
    /// a little.
    pub const COUNT_OF_DEPARTMENT_MAX: u64 = 20_000;

    /// Seconds that it outlasts the identities: verifiers tolerate 60 s, and clocks differ.
    pub const MARGIN: i64 = 90;

    /// Whether an administrator has withdrawn it.
    pub fn is_withdrawn(&self) -> bool {
        self.withdrawn_at != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_token_from_before_the_revocation_also_beyond_the_limit() {
        let mut quota = SwarmQuota::default();
        for at in 1..=1_000 {
            quota.revoke_user(&format!("/{at}"), at);
        }
        assert!(quota.revoked_users.len() <= SwarmQuota::REVOKED_USERS_MAX + 1);
        assert!((1..=1_000).all(|at| quota.refuses_token(&format!("/{at}"), at)));
        assert!(!quota.refuses_token("/900", 901) && !quota.refuses_token("/other", 900));
    }
}
