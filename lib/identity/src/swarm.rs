//! Identities of swarms: their SPIFFE IDs, and the rights that their WIT-SVIDs carry.
//!
//! The path of an identity is `<prefix>/<task>/<agent>[/<child>…]`.

use serde::{Deserialize, Serialize};

/// Most identities in one call.
pub const BATCH_MAX: usize = 500;

/// Characters of the path segment of an agent.
pub const SEGMENT_CHARS: usize = 26;

/// Longest name of a task.
pub const TASK_CHARS_MAX: usize = 128;

/// The minter of identities that were minted on the admin socket.
pub const LOCAL_MINTER: &str = "local";

/// Path of the method `Mint`, for [`crate::wpt::request_hash`].
pub const MINT_METHOD: &str = "/chancery.swarm.v1.Minter/Mint";

/// Path of the method `Renew`.
pub const RENEW_METHOD: &str = "/chancery.swarm.v1.Minter/Renew";

/// Lower-case base32 (RFC 4648 §6).
const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// The claim `chancery_swarm` of a WIT-SVID: everything that a node needs to renew the identity or
/// to mint its children, so that no node needs a record of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// Name of the swarm.
    pub name: String,
    /// Distinguishes the swarm from a deleted one of the same name.
    pub instance: u64,
    /// SPIFFE ID of the minter of the first ancestor, or [`LOCAL_MINTER`].
    pub minter: String,
    /// End of the identity's lifetime, Unix seconds.
    pub end: i64,
    /// Generations that are left, this one included.
    pub depth: u32,
    /// Allowed `aud` claims of its tokens.
    #[serde(default)]
    pub audiences: Vec<String>,
    /// Resources that it may access.
    #[serde(default)]
    pub resources: Vec<String>,
    /// Its scopes.
    #[serde(default)]
    pub scopes: Vec<String>,
}

/// The place of an identity in its swarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lineage<'a> {
    /// Its task.
    pub task: &'a str,
    /// 1 for an agent that a minter created, 2 for its child, and so on.
    pub generation: u32,
}

impl<'a> Lineage<'a> {
    /// Reads the path of an identity of the swarm with this prefix; `None` for any other path.
    #[must_use]
    pub fn of(prefix: &str, path: &'a str) -> Option<Self> {
        let below = path.strip_prefix(prefix)?.strip_prefix('/')?;
        let (task, agents) = below.split_once('/')?;
        let mut agents = agents.split('/');
        let generation =
            agents.try_fold(0, |count, agent| is_segment(agent).then_some(count + 1))?;
        is_task(task).then_some(Self { task, generation })
    }
}

/// The path segment of a new agent.
#[must_use]
pub fn segment(random: [u8; 16]) -> String {
    let bits = u128::from_be_bytes(random);
    let digits = (0..SEGMENT_CHARS).map(|at| (bits >> (5 * at)) % 32);
    digits
        .map(|digit| char::from(ALPHABET[digit as usize]))
        .collect()
}

/// Whether the text can name a task: one path segment of a SPIFFE ID.
#[must_use]
pub fn is_task(text: &str) -> bool {
    let is_allowed = |c: u8| c.is_ascii_alphanumeric() || b"._-".contains(&c);
    (1..=TASK_CHARS_MAX).contains(&text.len())
        && text.bytes().all(is_allowed)
        && !matches!(text, "." | "..")
}

/// Whether `path` is `ancestor`, or begins with it and a slash. Works for whole IDs too.
#[must_use]
pub fn is_within(path: &str, ancestor: &str) -> bool {
    let rest = path.strip_prefix(ancestor);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// `path` and each shorter path that it is [within](is_within), the longest first. A revocation of
/// any of them revokes `path`.
pub fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    let parent = |path: &&'_ str| -> Option<usize> { path.rfind('/').filter(|at| *at > 0) };
    std::iter::successors(Some(path), move |path| Some(&path[..parent(path)?]))
}

fn is_segment(text: &str) -> bool {
    text.len() == SEGMENT_CHARS && text.bytes().all(|c| ALPHABET.contains(&c))
}
