//! Selects an earlier authority for the server SVID.
//!
//! An agent that was offline during a rotation knows only the earlier root, while all other agents
//! know both. So the server SVID stays below the earlier root until that expires or is tainted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus};
use tokio::time::Instant;

use super::find;
use crate::authority::keys::cluster_of;

/// How long an authority is skipped after its key could not be used.
const SKIPPED_FOR: Duration = Duration::from_secs(30);

/// The choice of one node.
#[derive(Default)]
pub(super) struct Earlier {
    /// Sequence of the oldest authority that may be selected; set at the first selection.
    oldest: Option<u64>,
    /// Ids of authorities whose key could not be used, and until when they are skipped.
    skipped: BTreeMap<String, Instant>,
}

impl Earlier {
    /// The oldest authority that can stand in for `signing` on node `me` at `now` (Unix seconds).
    pub(super) fn select(
        &mut self,
        directory: &Directory,
        signing: &Authority,
        me: u64,
        now: i64,
    ) -> Option<Arc<Authority>> {
        let served = self.oldest.unwrap_or_else(|| last_served(directory, me));
        // An authority that was created at a wrong date says nothing about the roots that clients have.
        let is_of_wrong_date = directory
            .authorities_of(AuthorityKind::X509)
            .find(|a| a.sequence == served)
            .is_some_and(|a| {
                a.is_from_future(now) || (a.expires_at <= now && served > signing.sequence)
            });
        let oldest = *self
            .oldest
            .insert(if is_of_wrong_date { 0 } else { served });
        self.skipped.retain(|_, until| Instant::now() < *until);
        // After a restore or a recovery, the node may still have a former member's key.
        let is_inherited = |a: &Authority| {
            directory.member(a.node_id).is_none()
                && cluster_of(&a.key_label).is_some_and(|id| id != directory.cluster().id)
        };
        directory
            .authorities_of(AuthorityKind::X509)
            .filter(|a| (oldest..signing.sequence).contains(&a.sequence))
            .filter(|a| a.node_id == me || a.node_id == 0 || is_inherited(a))
            .filter(|a| (a.issued_at..a.expires_at - margin(a)).contains(&now))
            .filter(|a| has_other_root(a, signing) && is_trusted(a, directory))
            .filter(|a| !self.skipped.contains_key(&a.id))
            .min_by_key(|a| a.sequence)
            .cloned()
    }

    /// Selects other authorities for a while.
    pub(super) fn skip(&mut self, id: &str) {
        self.skipped
            .insert(id.to_owned(), Instant::now() + SKIPPED_FOR);
    }
}

/// Seconds before its expiry at which an authority is left, for clients whose clocks are ahead.
pub(super) fn margin(authority: &Authority) -> i64 {
    (authority.expires_at.saturating_sub(authority.issued_at) / 60).clamp(2, 60)
}

/// Sequence of the authority of this node's last server SVID, or for a new member the oldest one of
/// the others. A node never goes back behind it, because clients may no longer have older roots.
fn last_served(directory: &Directory, me: u64) -> u64 {
    let sequence_of = |id: &str| find(directory, id).map(|a| a.sequence);
    let own = directory.member(me).map(|m| &*m.server_svid_issuer);
    let members = directory.members();
    let all = members.filter_map(|m| sequence_of(&m.server_svid_issuer));
    own.and_then(sequence_of).or(all.min()).unwrap_or(0)
}

/// A cluster that gets or leaves an upstream CA changes at once: clients of an upstream CA expect
/// its root.
fn has_other_root(earlier: &Authority, signing: &Authority) -> bool {
    match (earlier.has_upstream_root(), signing.has_upstream_root()) {
        (false, false) => true,
        (true, true) => earlier.upstream_root != signing.upstream_root,
        _ => false,
    }
}

fn is_trusted(authority: &Authority, directory: &Directory) -> bool {
    let has_signed = matches!(
        authority.status(),
        AuthorityStatus::Active | AuthorityStatus::Old
    );
    let has_root = || {
        let mut roots = directory.federation().authorities();
        roots.any(|root| root.id == authority.upstream_root && !root.tainted)
    };
    has_signed
        && !authority.tainted
        && !authority.upstream_tainted
        && (!authority.has_upstream_root() || has_root())
}

#[cfg(test)]
pub(super) mod tests {
    use chancery_raft_store::model::Member;
    use chancery_raft_store::view::Table;
    use prost::Message;

    use super::*;

    pub(crate) const NOW: i64 = 100_000;

    pub(crate) fn root(sequence: u64) -> Authority {
        Authority {
            id: sequence.to_string(),
            kind: AuthorityKind::X509.into(),
            status: AuthorityStatus::Old.into(),
            sequence,
            issued_at: 0,
            expires_at: NOW + 61,
            ..Authority::default()
        }
    }

    /// Roots 1 and 2, of which `first` is one, and node 1, which last served `served`.
    pub(crate) fn directory(first: Authority, served: &str) -> Directory {
        let mut directory = Directory::default();
        let mut put = |key: Vec<u8>, row: Vec<u8>| directory.absorb_row(&key, Some(&row)).unwrap();
        for authority in [first, root(2)] {
            let key = [&[1], authority.id.as_bytes()].concat();
            put(Table::Authorities.key(&key), authority.encode_to_vec());
        }
        let member = Member {
            node_id: 1,
            server_svid_issuer: served.into(),
            ..Member::default()
        };
        put(
            Table::Members.key(&1u64.to_be_bytes()),
            member.encode_to_vec(),
        );
        directory
    }

    fn selected(earlier: &mut Earlier, directory: &Directory, me: u64) -> Option<u64> {
        let selected = earlier.select(directory, &root(3), me, NOW);
        selected.map(|a| a.sequence)
    }

    #[test]
    fn select_takes_oldest_root_that_is_valid_and_trusted() {
        let with = |change: fn(&mut Authority)| {
            let mut first = root(1);
            change(&mut first);
            selected(&mut Earlier::default(), &directory(first, "1"), 1)
        };
        assert_eq!(with(|_| ()), Some(1));
        assert_eq!(with(|a| a.tainted = true), Some(2));
        assert_eq!(with(|a| a.expires_at -= 1), Some(2));
        assert_eq!(with(|a| a.set_status(AuthorityStatus::Revoked)), Some(2));
        assert_eq!(with(|a| a.node_id = 2), Some(2));
        assert_eq!(with(|a| a.upstream_root = "r".into()), Some(2));
    }

    #[test]
    fn select_never_goes_back_behind_the_last_served_root() {
        let directory = directory(root(1), "2");
        for me in [1, 4] {
            assert_eq!(selected(&mut Earlier::default(), &directory, me), Some(2));
        }
    }

    #[test]
    fn select_last_served_root_is_of_a_wrong_date_goes_back() {
        for issued_at in [NOW + 1_000, NOW - 1_000] {
            let wrong = Authority {
                issued_at,
                expires_at: issued_at + 100,
                ..root(4)
            };
            assert_eq!(
                selected(&mut Earlier::default(), &directory(wrong, "4"), 1),
                Some(2)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn select_skipped_root_returns_later() {
        let (mut earlier, directory) = (Earlier::default(), directory(root(1), "1"));
        earlier.skip("1");
        assert_eq!(selected(&mut earlier, &directory, 1), Some(2));
        tokio::time::advance(SKIPPED_FOR).await;
        assert_eq!(selected(&mut earlier, &directory, 1), Some(1));
    }
}
