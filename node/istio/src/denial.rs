//! What a mesh has to deny because of locks. It only reads the directory.
//!
//! A proxy verifies a certificate only at the handshake, so an open connection outlasts it. Two things end such connections:
//!
//! - The policy denies a locked ID.
//! - Each change of the policy makes all sidecars and gateways drain their connections. A locked node, a rekey and a suspension
//!   have no principal that could be denied without stopping more than they do. So the policy gets a principal that nobody has
//!   when their certificates have expired, and their holders cannot connect again.

use std::collections::BTreeSet;

use chancery_raft_store::Directory;
use chancery_raft_store::directory::proxies;
use chancery_raft_store::model::{Lock, LockKind, LockOwner, OriginKind, Revocation};
use chancery_registrar::default_parent_path;

/// Limit of all principals together. Istio copies them into each filter chain of each proxy.
const BYTES_MAX: usize = 64 << 10;

/// The contents of the policy.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Denial {
    pub(crate) principals: BTreeSet<String>,
    /// Number of the locked IDs for which there is no room.
    pub(crate) left_out: usize,
}

/// Decides for one mesh.
pub(crate) struct Judge<'a> {
    pub(crate) directory: &'a Directory,
    /// Name of the registrar.
    pub(crate) cluster: &'a str,
    /// Seconds after a lock for which a certificate can be valid, even if a server is cut off.
    pub(crate) valid_for: i64,
}

impl Judge<'_> {
    /// At the Unix second `now`. `suspensions` has the times since which departments are suspended.
    pub(crate) fn denial(&self, suspensions: impl Iterator<Item = i64>, now: i64) -> Denial {
        let locks = || self.directory.locks().after(&[]);
        let mut denied =
            Vec::from_iter(locks().filter_map(|lock| Some((lock, self.principal(lock)?))));
        // Neither a department's locks nor those of other IDs displace the platform's locks of pods.
        denied.sort_by_key(|(lock, principal)| {
            let is_of_pods = self.path(lock).is_some_and(is_path_of_pods);
            let is_of_department = lock.owner() == LockOwner::Department;
            (!is_of_pods, is_of_department, lock.created_at, *principal)
        });
        let (mut denial, mut seen, mut bytes) = (Denial::default(), BTreeSet::new(), 0);
        for (_, principal) in denied.into_iter().filter(|(_, one)| seen.insert(*one)) {
            bytes += principal.len();
            if bytes <= BYTES_MAX {
                denial.principals.insert(principal.to_owned());
            } else {
                denial.left_out += 1;
            }
        }
        let last_expiry = locks()
            .filter_map(|lock| self.expired_at(lock))
            .chain(suspensions.map(|since| since + self.valid_for))
            .filter(|at| *at <= now)
            .max();
        denial.principals.extend(last_expiry.map(|at| {
            let trust_domain = &self.directory.cluster().trust_domain;
            format!(
                "{trust_domain}{}{}/expired/{at}",
                proxies::PATH,
                self.cluster
            )
        }));
        denial
    }

    /// What the policy denies for this lock. A SPIFFE ID has no `*`, so Istio matches it exactly.
    ///
    /// Other workloads can call the mesh too. But a change of the policy interrupts the whole mesh, so the locks of departments
    /// and of a parent count only for the IDs of pods.
    pub(crate) fn principal<'l>(&self, lock: &'l Lock) -> Option<&'l str> {
        let path = self.path(lock).filter(|_| lock.kind() == LockKind::Id)?;
        let counts = is_path_of_pods(path)
            || lock.owner() == LockOwner::Platform && !path.starts_with("/spire/");
        lock.target.strip_prefix("spiffe://").filter(|_| counts)
    }

    /// The Unix second at which the proxies' certificates from before this lock have expired; `None` if it stops no proxy.
    pub(crate) fn expired_at(&self, lock: &Lock) -> Option<i64> {
        let path = self.path(lock)?;
        let since_creation = lock.created_at.saturating_add(self.valid_for);
        match lock.kind() {
            LockKind::Id => {
                let node = proxies::parse_node(path);
                let is_node = node.is_some_and(|(cluster, _)| cluster == self.cluster);
                (is_node || is_path_of_pods(path)).then_some(since_creation)
            }
            LockKind::Host => {
                let is_node = lock.closed.iter().any(|origin| {
                    origin.kind() == OriginKind::KubernetesNode
                        && origin.id.split('/').next() == Some(self.cluster)
                });
                let is_agent = path.starts_with(&default_parent_path(self.cluster, ""));
                (is_node || is_agent).then_some(since_creation)
            }
            // The record is removed a margin after the last credential has expired.
            LockKind::Rekey => is_path_of_pods(path).then(|| {
                let since_cutoff = lock.renew_before.saturating_add(self.valid_for);
                since_cutoff.min(lock.until.saturating_sub(Revocation::MARGIN))
            }),
            LockKind::Person => None,
        }
    }

    /// The names of the suspended departments that can have pods in the mesh.
    pub(crate) fn suspended(&self) -> BTreeSet<String> {
        let departments = self.directory.departments();
        let with_pods = departments
            .all()
            .filter(|one| one.prefix == "/ns" || one.prefix.starts_with("/ns/"));
        let suspended = with_pods.chain(departments.own()).filter(|d| d.suspended);
        suspended.map(|one| one.name.clone()).collect()
    }

    /// Only of this trust domain. Istio reads `cluster.local` and its aliases as the mesh's own trust domain, so the ID of
    /// another one could deny a pod that is not locked.
    fn path<'l>(&self, lock: &'l Lock) -> Option<&'l str> {
        let trust_domain = self.directory.cluster().trust_domain.as_str();
        let rest = lock.target.strip_prefix("spiffe://")?;
        let path = rest.strip_prefix(trust_domain)?;
        path.starts_with('/').then_some(path)
    }
}

/// Whether it has the form that proxies request.
fn is_path_of_pods(path: &str) -> bool {
    matches!(Vec::from_iter(path.split('/'))[..], ["", "ns", _, "sa", _])
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::{Cluster, Origin};
    use chancery_raft_store::view::{Table, meta};
    use prost::Message as _;

    use super::*;

    const WEB: &str = "example.org/ns/shop/sa/web";

    fn lock(kind: LockKind, owner: LockOwner, id: &str) -> Lock {
        Lock {
            kind: kind.into(),
            owner: owner.into(),
            target: format!("spiffe://{id}"),
            created_at: 1_000,
            renew_before: 1_000,
            until: 5_000,
            ..Lock::default()
        }
    }

    fn denial(locks: &[Lock], suspensions: &[i64], now: i64) -> Denial {
        let mut directory = Directory::default();
        let cluster = Cluster {
            trust_domain: "example.org".into(),
            ..Cluster::default()
        };
        let row = cluster.encode_to_vec();
        (directory.absorb_row(&Table::Meta.key(meta::CLUSTER), Some(&row))).unwrap();
        for lock in locks {
            let (key, row) = (Table::Locks.key(&lock.row_key()), lock.encode_to_vec());
            directory.absorb_row(&key, Some(&row)).unwrap();
        }
        let judge = Judge {
            directory: &directory,
            cluster: "a",
            valid_for: 100,
        };
        judge.denial(suspensions.iter().copied(), now)
    }

    #[test]
    #[rustfmt::skip]
    fn denial_has_only_locked_ids_and_changes_when_certificates_have_expired() {
        use LockKind::{Host, Id, Rekey};
        use LockOwner::{Department, Parent, Platform};
        let by_origin = |cluster: &str| Lock {
            closed: vec![Origin::new(OriginKind::KubernetesNode, format!("{cluster}/n"))],
            ..lock(Host, Platform, "example.org/spire/agent/other")
        };
        for (lock, is_denied, expires) in [
            (lock(Id, Platform, WEB), true, true),
            (lock(Id, Department, WEB), true, true),
            (lock(Id, Parent, WEB), true, true),
            (lock(Id, Platform, "example.org/ns/shop"), true, false),
            (lock(Id, Department, "example.org/pay/web"), false, false),
            (lock(Id, Parent, "example.org/pay/ns/shop/sa/web"), false, false),
            (lock(Id, Platform, "cluster.local/ns/shop/sa/web"), false, false),
            (lock(Id, Platform, "example.org.test/ns/shop/sa/web"), false, false),
            (lock(Id, Platform, "example.org/spire/istio/a/node/n"), false, true),
            (lock(Id, Platform, "example.org/spire/istio/ab/node/n"), false, false),
            (lock(Host, Platform, "example.org/spire/agent/k8s_psat/a/uid"), false, true),
            (lock(Host, Platform, "example.org/spire/agent/k8s_psat/ab/uid"), false, false),
            (by_origin("a"), false, true),
            (by_origin("ab"), false, false),
            (lock(Rekey, Platform, WEB), false, true),
            (lock(Rekey, Platform, "example.org/web"), false, false),
        ] {
            let locks = [lock];
            let mut expected = BTreeSet::from_iter(is_denied.then(|| locks[0].target.replace("spiffe://", "")));
            assert_eq!(denial(&locks, &[], 1_099).principals, expected, "{locks:?}");
            expected.extend(expires.then(|| "example.org/spire/istio/a/expired/1100".to_owned()));
            assert_eq!(denial(&locks, &[], 1_100).principals, expected, "{locks:?}");
        }
    }

    #[test]
    fn denial_changes_at_each_expiry_and_before_a_rekey_is_removed() {
        let rekey = [Lock {
            until: 1_050 + Revocation::MARGIN,
            ..lock(LockKind::Rekey, LockOwner::Platform, WEB)
        }];
        for (now, at) in [(1_050, 1_050), (1_299, 1_050), (1_300, 1_300)] {
            let expected = format!("example.org/spire/istio/a/expired/{at}");
            assert_eq!(
                denial(&rekey, &[1_200], now).principals,
                BTreeSet::from([expected])
            );
        }
    }

    #[test]
    fn denial_beyond_the_limit_keeps_the_platforms_locks_of_pods() {
        let long = |owner, prefix: &str, number: usize| {
            let id = format!("example.org{prefix}/{number:0200}");
            lock(LockKind::Id, owner, &id)
        };
        let mut locks = vec![Lock {
            created_at: 1_001,
            ..lock(LockKind::Id, LockOwner::Platform, WEB)
        }];
        locks.push(lock(LockKind::Id, LockOwner::Department, WEB));
        locks.extend((0..400).map(|n| long(LockOwner::Department, "/ns/pay/sa", n)));
        locks.extend((0..400).map(|n| long(LockOwner::Platform, "/hosts", n)));
        let denial = denial(&locks, &[], 0);
        assert!(denial.principals.contains(WEB));
        assert!(denial.principals.iter().map(String::len).sum::<usize>() <= BYTES_MAX);
        assert_eq!(denial.principals.len() + denial.left_out, 801);
    }
}
