//! Identities of swarms: their SPIFFE IDs, and the rights that their WIT-SVIDs carry.
//!
//! The path of an identity is `<prefix>/<task>/<agent>[/<child>…]`. If it acts for a user, the segment
//! `user-<hash>` follows the task, so that every kind of credential shows whose revocation applies.

use std::borrow::Cow;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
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

/// Longest `sub` claim of a user.
pub const USER_BYTES_MAX: usize = 256;

/// Bytes of an agent's segment that are random. The others stand for its minter.
const RANDOM_BYTES: usize = 12;

/// Start of the path segment of a user.
const USER_MARK: &str = "user-";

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
    /// Only if it acts for a user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extension: Option<Extension>,
}

/// What an identity's minter can give it with a fresh token of its user. These are the limits of its first
/// mint, before the user's token shortened them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extension {
    /// Time of its first mint, Unix seconds.
    pub minted_at: i64,
    /// Its latest end, Unix seconds.
    pub end: i64,
    /// Longest lifetime of its credentials in seconds.
    pub ttl: i64,
}

/// The claim `chancery_user`: the person for whom an identity acts. The values are those of the
/// user's own token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The identity provider.
    pub iss: String,
    /// The user's name there.
    pub sub: String,
    /// The ID of the user's token, if it had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jti: Option<String>,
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
        let user = agents.split_once('/').filter(|(first, _)| is_user(first));
        let mut agents = user.map_or(agents, |(_, rest)| rest).split('/');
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

/// The path segment of a new agent of this minter. Only those who have the swarm's `secret` can tell the minter
/// from it. A swarm without a secret does not record minters.
#[must_use]
pub fn segment_of_minter(secret: &[u8], minter: &str, mut random: [u8; 16]) -> String {
    if !secret.is_empty() {
        let (own, mark) = random.split_at_mut(RANDOM_BYTES);
        let hash = keyed_hash(secret, &[b"minter ", &*own, minter.as_bytes()].concat());
        mark.copy_from_slice(&hash.as_ref()[..mark.len()]);
    }
    segment(random)
}

/// Whether [`segment_of_minter`] can have returned `text` for this minter.
#[must_use]
pub fn is_of_minter(secret: &[u8], minter: &str, text: &str) -> bool {
    let bits = text.bytes().rev().try_fold(0, |bits: u128, c| {
        let digit = ALPHABET.iter().position(|known| *known == c)?;
        Some(bits << 5 | digit as u128)
    });
    bits.is_some_and(|bits| segment_of_minter(secret, minter, bits.to_be_bytes()) == text)
}

/// The path segment of the user with this `sub` claim in the swarm with this prefix and secret. If the swarm has
/// no secret, anybody can compute it.
#[must_use]
pub fn user_segment(prefix: &str, secret: &[u8], sub: &str) -> String {
    let text = format!("{prefix} {sub}");
    let mut first = [0; 16];
    match secret {
        [] => first.copy_from_slice(&digest(&SHA256, text.as_bytes()).as_ref()[..16]),
        _ => first.copy_from_slice(&keyed_hash(secret, text.as_bytes()).as_ref()[..16]),
    }
    format!("{USER_MARK}{}", segment(first))
}

fn keyed_hash(secret: &[u8], bytes: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), bytes)
}

/// Whether a path segment has the form of [`user_segment`].
#[must_use]
pub fn is_user(segment: &str) -> bool {
    segment.strip_prefix(USER_MARK).is_some_and(is_segment)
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

/// All paths whose revocation revokes `path`: its [`ancestors`], and `<prefix>/user-<hash>` if it acts
/// for a user. Works for whole IDs too.
pub fn revoked_with(path: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let user = ancestors(path).find_map(|path| {
        let (task, user) = path.rsplit_once('/').filter(|(_, last)| is_user(last))?;
        Some(format!("{}/{user}", task.rsplit_once('/')?.0))
    });
    ancestors(path).map(Cow::from).chain(user.map(Cow::from))
}

/// Whether this has the form of the last segment of an agent's path.
#[must_use]
pub fn is_segment(text: &str) -> bool {
    text.len() == SEGMENT_CHARS && text.bytes().all(|c| ALPHABET.contains(&c))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn user_segment_known_user_never_changes() {
        // Revocations in stored state name users by it.
        assert_eq!(
            user_segment("/swarm/s", b"", "alice"),
            "user-qkuuqwca4wbmytl2losg436l6d"
        );
        assert_eq!(
            user_segment("/swarm/s", b"secret", "alice"),
            "user-3suiwtrak4z2o7ytlsm77qqvga"
        );
    }

    proptest! {
        #[test]
        fn is_of_minter_only_for_the_same_minter_and_secret(random: [u8; 16], other in ".{0,40}") {
            let agent = segment_of_minter(b"secret", "a", random);
            prop_assert!(is_segment(&agent) && is_of_minter(b"secret", "a", &agent));
            prop_assert!(!is_of_minter(b"secret", "b", &agent) && !is_of_minter(b"other", "a", &agent));
            prop_assert!(!is_of_minter(b"secret", "a", &other));
        }

        #[test]
        fn revoked_with_agent_of_user_has_task_and_user(task in "[a-z0-9-]{1,40}", sub in ".{1,40}", random: [u8; 16]) {
            let (user, agent) = (user_segment("/swarm/s", b"", &sub), segment(random));
            let path = format!("/swarm/s/{task}/{user}/{agent}/{agent}");
            let lineage = Lineage { task: &task, generation: 2 };
            prop_assert_eq!(Lineage::of("/swarm/s", &path), Some(lineage));
            let no_agent = format!("/swarm/s/{task}/{user}");
            prop_assert_eq!(Lineage::of("/swarm/s", &no_agent), None);
            let paths: Vec<_> = revoked_with(&path).collect();
            for revoked in [format!("/swarm/s/{task}"), format!("/swarm/s/{user}")] {
                prop_assert!(paths.contains(&revoked.into()));
            }
            prop_assert_ne!(user, user_segment("/swarm/t", b"", &sub));
        }

        #[test]
        fn revoked_with_path_without_user_is_its_ancestors(path in "(/[a-z-]{0,8}){0,6}") {
            prop_assert!(revoked_with(&path).eq(ancestors(&path)));
        }
    }
}
