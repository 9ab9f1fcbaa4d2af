//! How long a node waits before it serves an SVID below a new root.
//!
//! A stock agent exits if it does not know the server's root, and it fetches the bundle every five
//! seconds.

use chancery_raft_store::Directory;
use chancery_raft_store::model::Authority;

use super::earlier::margin;
use super::{Current, find};
use crate::authority::plan::{learned_at, made_at};

/// Seconds for agents to learn about a new authority if the server SVID must be replaced because
/// its issuer is tainted: one sync interval and some delay.
const LEARNING_TAINTED: i64 = 8;
/// An SVID that has only this many seconds left must be replaced now, or the agent port closes.
const LAST_SECONDS: i64 = 2;

/// Seconds until node `me` may replace `current` with an SVID that `next` signs.
pub(super) fn seconds(
    directory: &Directory,
    me: u64,
    current: Option<&Current>,
    next: &Authority,
    now: i64,
) -> i64 {
    let recorded = || directory.member(me).map(|m| &m.server_svid_issuer);
    let served = current.map(|c| &c.source.authority_id).or_else(recorded);
    let served = served.and_then(|id| find(directory, id));
    if directory.agent_count() == 0 || served.is_some_and(|a| has_same_root(a, next)) {
        return 0;
    }
    let until = match served.is_some_and(|a| a.tainted) {
        // Below a root that is itself new, a certificate is not backdated.
        true => made_at(next).min(next.activated_at.unwrap_or(i64::MAX)) + LEARNING_TAINTED,
        false => learned_at(next),
    };
    // If every node closed its port, agents could not connect to learn the new root.
    let would_close = current.is_some_and(|c| c.not_after - now <= LAST_SECONDS);
    if would_close && !another_serves_known_root(directory, me, now, until) {
        return 0;
    }
    (until - now).max(0)
}

fn has_same_root(one: &Authority, other: &Authority) -> bool {
    one.id == other.id || (one.has_upstream_root() && one.upstream_root == other.upstream_root)
}

/// Whether another member's SVID has an issuer that agents know, and that signs beyond `until`.
fn another_serves_known_root(directory: &Directory, me: u64, now: i64, until: i64) -> bool {
    directory
        .members()
        .filter(|member| member.node_id != me)
        .filter_map(|member| find(directory, &member.server_svid_issuer))
        .filter(|a| !a.tainted && !a.upstream_tainted)
        .any(|a| learned_at(a) <= now && a.expires_at - margin(a) > until)
}

#[cfg(test)]
mod tests {
    use super::super::earlier::tests::{NOW, directory, root};
    use super::*;

    #[test]
    fn another_serves_known_root_only_if_it_is_trusted_and_outlasts_the_wait() {
        let with = |me, change: fn(&mut Authority)| {
            let mut served = root(1);
            served.expires_at = NOW + 71;
            change(&mut served);
            another_serves_known_root(&directory(served, "1"), me, NOW, NOW + 10)
        };
        assert!(with(2, |_| ()));
        assert!(!with(1, |_| ()));
        assert!(!with(2, |a| a.expires_at -= 1));
        assert!(!with(2, |a| a.tainted = true));
        assert!(!with(2, |a| a.upstream_tainted = true));
        assert!(!with(2, |a| a.issued_at = NOW - 15));
    }
}
