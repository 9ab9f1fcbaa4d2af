//! The upstream CA and downstream clusters.

use prost::{Enumeration, Message};

use super::{AuditCheckpoint, BundleAuthority, Cluster, Department};

/// The last bundle that was taken over from the upstream.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UpstreamSeen {
    /// The upstream's sequence number of that bundle.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// Unix second, by the cluster clock, at which it was last recorded.
    #[prost(int64, tag = "2")]
    pub seen_at: i64,
}

/// A downstream cluster or server, as it reported itself.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Child {
    /// Path of the SPIFFE ID that it calls with, which a downstream entry issues.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Id of the cluster; empty for servers that report none. Several clusters may share a SPIFFE
    /// ID.
    #[prost(string, tag = "2")]
    pub cluster_id: String,
    /// Name that its operator chose; may be empty.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Version that it runs.
    #[prost(string, tag = "4")]
    pub version: String,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "5")]
    pub first_seen: i64,
    /// Unix seconds by the cluster clock, accurate to some minutes.
    #[prost(int64, tag = "6")]
    pub last_seen: i64,
    /// Registration entry that it last called with.
    #[prost(string, tag = "7")]
    pub entry_id: String,
    /// Node that it last reported to.
    #[prost(uint64, tag = "8")]
    pub node_id: u64,
    /// Insertion sequence of the newest root of the trust bundle that it has; 0 if it reported
    /// none.
    #[prost(uint64, tag = "9")]
    pub newest_root: u64,
    /// Missing if it cannot report them.
    #[prost(message, optional, tag = "10")]
    pub trusted_roots: Option<TrustedRoots>,
    /// It and its running hosts have at least this version of the trust bundle. Missing if it cannot report that.
    #[prost(uint64, optional, tag = "11")]
    pub bundle_sequence: Option<u64>,
    /// The latest checkpoints of the audit logs of its members.
    #[prost(message, repeated, tag = "20")]
    pub audit_checkpoints: Vec<AuditCheckpoint>,
    /// IDs of the keys that its SPIFFE ID has published and that were tainted here, newest last. They cannot be
    /// published again.
    #[prost(string, repeated, tag = "21")]
    pub tainted_key_ids: Vec<String>,
    /// Set by `apply`.
    #[prost(enumeration = "ChildStanding", tag = "22")]
    pub standing: i32,
    /// Unix second until which a new cluster of its department replaces it, because an administrator has asked for
    /// that. Set by `apply`.
    #[prost(int64, tag = "23")]
    pub replaceable_until: i64,
}

/// Whether a downstream cluster counts. A department has one cluster that does, and its others get no keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum ChildStanding {
    /// It counts.
    Current = 0,
    /// A cluster that was restored or recovered from it has taken over.
    Replaced = 1,
    /// It takes over when its predecessor is silent.
    Waiting = 2,
    /// It has reported beside the department's cluster, so a person decides.
    Contested = 3,
    /// Its ID is refused.
    Retired = 4,
}

/// A cluster of a department that is refused for good, under every SPIFFE ID. The record outlasts the department.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RetiredCluster {
    /// Its ID.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// The department that it belonged to.
    #[prost(string, tag = "2")]
    pub department: String,
    /// Unix seconds by the cluster clock.
    #[prost(int64, tag = "3")]
    pub retired_at: i64,
    /// Clusters that are restored or recovered from it are refused too.
    #[prost(bool, tag = "4")]
    pub with_successors: bool,
}

impl RetiredCluster {
    /// Records at most; the oldest ones go first.
    pub const COUNT_MAX: usize = 10_000;
}

/// What decides whether a reporting cluster takes over from others with its SPIFFE ID.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Succession {
    /// Its IDs before restores and recoveries.
    #[prost(string, repeated, tag = "1")]
    pub past_cluster_ids: Vec<String>,
    /// None of the others that count is attached.
    #[prost(bool, tag = "2")]
    pub are_others_silent: bool,
    /// One of those has reported since this cluster first did.
    #[prost(bool, tag = "3")]
    pub have_both_reported: bool,
}

impl Succession {
    /// The standing of the `reporting` cluster at `now` (Unix seconds), and the `recorded` ones of its SPIFFE ID whose
    /// standing changes with that.
    pub fn decide<'a>(
        &self,
        reporting: &Child,
        recorded: &[&'a Child],
        now: i64,
    ) -> (ChildStanding, Vec<(&'a Child, ChildStanding)>) {
        use ChildStanding::{Contested, Current, Replaced, Retired, Waiting};
        let is_it = |child: &&Child| child.cluster_id == reporting.cluster_id;
        let known = recorded.iter().copied().find(is_it).map(Child::standing);
        let is_named = |child: &Child| self.past_cluster_ids.contains(&child.cluster_id);
        let others = recorded
            .iter()
            .copied()
            .filter(|child| child.is_current() && !is_it(child));
        let all_become = |standing| others.clone().map(|child| (child, standing)).collect();
        // Only the last release reports no trusted roots, and it cannot name its predecessor here either.
        let is_successor =
            recorded.iter().any(|child| is_named(child)) || reporting.trusted_roots.is_none();
        match known {
            Some(settled @ (Current | Retired)) => (settled, Vec::new()),
            // Any number of clusters may be attached by hand with one SPIFFE ID.
            _ if !reporting.is_of_department() => {
                let named = others
                    .clone()
                    .filter(|child| known.is_none() && is_named(child));
                (Current, named.map(|child| (child, Replaced)).collect())
            }
            _ if others.clone().next().is_none() => (Current, Vec::new()),
            None if others.clone().all(|child| now < child.replaceable_until) => {
                (Current, all_become(Retired))
            }
            Some(held @ (Replaced | Contested)) => (held, Vec::new()),
            _ if !is_successor || self.have_both_reported => (Contested, Vec::new()),
            _ if self.are_others_silent => (Current, all_become(Replaced)),
            _ => (Waiting, Vec::new()),
        }
    }
}

impl Child {
    /// Whether it counts: it gets keys, and rotations and locks wait for it.
    pub fn is_current(&self) -> bool {
        self.standing() == ChildStanding::Current
    }

    /// Whether it counts, and has reported shortly before this Unix second.
    pub fn is_reporting(&self, now: i64) -> bool {
        self.is_current() && now < self.last_seen.saturating_add(Self::REPORTING_FOR)
    }

    /// Whether it was enrolled, instead of attached by hand.
    pub fn is_of_department(&self) -> bool {
        self.path.starts_with(Department::SERVERS)
    }

    /// Seconds for which a report counts as recent. An unchanged one is recorded every five minutes.
    const REPORTING_FOR: i64 = 15 * 60;
    /// Most `tainted_key_ids`: as many as one SPIFFE ID can have in the bundle.
    pub const TAINTED_KEYS_MAX: usize = 256;
    /// Records at most.
    pub const COUNT_MAX: usize = 4096;
    /// Records of one SPIFFE ID at most; the most recently seen ones stay.
    pub const OF_ONE_ID_MAX: usize = 16;
    /// Bytes of a cluster id, a name or a version at most.
    pub const TEXT_BYTES_MAX: usize = 64;
    /// JWT keys that one may report as in use at most.
    pub const KEYS_MAX: usize = 4096;
    /// Seconds without a report after which a child that holds no CA certificate is forgotten, even
    /// if its entry still exists: another one has replaced it.
    pub const REMOVED_AFTER: i64 = 30 * 24 * 60 * 60;
}

/// The roots of this cluster's trust bundle that a downstream cluster, or a cluster below it, may trust.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TrustedRoots {
    /// Their authority IDs.
    #[prost(string, repeated, tag = "1")]
    pub ids: Vec<String>,
}

impl TrustedRoots {
    const COUNT_MAX: usize = 256;
    /// A subject key ID of 32 bytes, in hex.
    const ID_BYTES_MAX: usize = 64;

    /// Whether they can be recorded.
    pub fn is_within_limits(&self) -> bool {
        let is_id = |id: &String| id.len() <= Self::ID_BYTES_MAX;
        self.ids.len() <= Self::COUNT_MAX && self.ids.iter().all(is_id)
    }
}

/// Limits on authorities in the trust bundle that are not this cluster's. Those of the upstream's
/// bundle do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BundleBounds {
    /// Records of both kinds together at most: a full bundle still fits the largest message that a
    /// stock agent accepts.
    pub count: usize,
    /// Total bytes of their DER and ids.
    pub bytes: usize,
    /// Records that servers with one SPIFFE ID may have published. Expired keys make room for new
    /// ones, so this limits the keys in use.
    pub published_by_one: usize,
    /// Records that all downstream servers together may have published. The rest of `count` is
    /// reserved for administrators.
    pub published: usize,
    /// Of `bytes`, the part that downstream servers may use.
    pub published_bytes: usize,
}

impl BundleBounds {
    /// The limits of a topmost cluster: 500 departments with three keys each, or fewer departments
    /// that also publish the keys of their downstream clusters.
    pub const TOPMOST: Self = Self {
        count: 2560,
        bytes: 1 << 20,
        published_by_one: 256,
        published: 2048,
        published_bytes: 3 << 18,
    };

    /// The limits of a cluster whose trust bundle has these `authorities` besides its own.
    ///
    /// They are lower if the upstream distributes keys. There, all keys count as published by this
    /// cluster, whose own keys must find room too. A company's CA has no keys, so the cluster below
    /// it is the topmost one.
    pub fn of<'a>(
        cluster: &Cluster,
        mut authorities: impl Iterator<Item = &'a BundleAuthority>,
    ) -> Self {
        let is_upstream_key =
            |known: &BundleAuthority| known.upstream && known.kind().signs_tokens();
        let publishes_upstream = cluster.upstream.is_some() && authorities.any(is_upstream_key);
        match publishes_upstream {
            true => Self {
                published_by_one: 64,
                published: 192,
                ..Self::TOPMOST
            },
            false => Self::TOPMOST,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ChildStanding::{Contested, Current, Replaced, Retired, Waiting};
    use super::*;
    use crate::model::Department;

    const NOW: i64 = 1_000;

    fn cluster(id: &str, standing: ChildStanding) -> Child {
        Child {
            path: format!("{}shop", Department::SERVERS),
            cluster_id: id.to_owned(),
            standing: standing.into(),
            trusted_roots: Some(Default::default()),
            ..Child::default()
        }
    }

    fn restored(are_others_silent: bool, have_both_reported: bool) -> Succession {
        Succession {
            past_cluster_ids: vec!["old".to_owned()],
            are_others_silent,
            have_both_reported,
        }
    }

    /// The standing of the cluster `new`, and the next one of `old` if that changes.
    fn decide(
        succession: &Succession,
        old: &Child,
        known: Option<ChildStanding>,
    ) -> (ChildStanding, Option<ChildStanding>) {
        let new = Child {
            path: old.path.clone(),
            ..cluster("new", known.unwrap_or(Current))
        };
        let recorded = Vec::from_iter([old].into_iter().chain(known.map(|_| &new)));
        let (standing, changed) = succession.decide(&new, &recorded, NOW);
        (standing, changed.first().map(|(_, next)| *next))
    }

    #[test]
    fn decide_successor_takes_over_only_while_predecessor_is_silent() {
        let old = cluster("old", Current);
        for known in [None, Some(Waiting)] {
            let of = |succession| decide(&succession, &old, known);
            assert_eq!(of(restored(true, false)), (Current, Some(Replaced)));
            assert_eq!(of(restored(false, false)), (Waiting, None));
            assert_eq!(of(restored(false, true)), (Contested, None));
        }
    }

    #[test]
    fn decide_new_cluster_takes_over_only_while_an_administrator_allows_it() {
        let new = Succession {
            are_others_silent: true,
            ..Succession::default()
        };
        let until = |replaceable_until| Child {
            replaceable_until,
            ..cluster("old", Current)
        };
        assert_eq!(decide(&new, &until(NOW), None), (Contested, None));
        assert_eq!(
            decide(&new, &until(NOW + 1), None),
            (Current, Some(Retired))
        );
        assert_eq!(
            decide(&new, &cluster("old", Retired), None),
            (Current, None)
        );
    }

    #[test]
    fn decide_silence_does_not_readmit_a_cluster() {
        for known in [Replaced, Contested, Retired] {
            let found = decide(
                &restored(true, false),
                &cluster("old", Current),
                Some(known),
            );
            assert_eq!(found, (known, None));
        }
    }

    #[test]
    fn decide_cluster_attached_by_hand_replaces_only_its_predecessor() {
        let old = Child {
            path: "/nested".to_owned(),
            ..cluster("old", Current)
        };
        assert_eq!(decide(&Succession::default(), &old, None), (Current, None));
        assert_eq!(
            decide(&restored(false, false), &old, None),
            (Current, Some(Replaced))
        );
    }
}
