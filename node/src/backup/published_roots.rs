//! The roots that a cluster has published in Kubernetes, as evidence of what happened after its backup.
//!
//! A restored cluster overwrites the ConfigMaps with its trust bundle, and agents and proxies believe those. So a
//! restore first reads the record that the former leader has left there. It revokes the roots that had left the bundle,
//! and keeps the newer ones, which workloads still use.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use chancery_audit::replay::Baseline;
use chancery_backup::Facts;
use chancery_identity::bundle::X509Authority;
use chancery_identity::pem;
use chancery_raft_store::apply::Withdrawal;
use chancery_raft_store::command::AuthorityName;
use chancery_raft_store::model::{Authority, AuthorityKind, BundleAuthority};
use chancery_raft_store::{Directory, Registry};
use chancery_server_config::{BundleConfigMap, Config};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::app::fetch_config_map;

/// The annotation with the [`Record`].
pub(crate) const ROOTS: &str = "chancery/roots";
/// Most newer roots that a restore keeps.
const KEPT_MAX: usize = 64;

/// The IDs of the roots in a trust bundle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roots {
    trusted: BTreeSet<String>,
    /// Those of them whose keys may be stolen.
    compromised: BTreeSet<String>,
    /// Those that an administrator has added. A restore undoes that, like any change that gave access.
    appended: BTreeSet<String>,
}

impl Roots {
    fn of(directory: &Directory) -> Self {
        let own = directory.authorities_of(AuthorityKind::X509);
        let others = directory.federation().authorities();
        let mut roots = Self::default();
        for root in roots_among(own.map(|a| &**a), others.map(|a| &**a)) {
            roots.trusted.insert(root.id.to_owned());
            roots
                .compromised
                .extend(root.is_compromised.then(|| root.id.to_owned()));
        }
        let others = directory.federation().authorities();
        let appended = others.filter(|a| a.kind() == AuthorityKind::X509 && !a.upstream);
        roots.appended = appended.map(|a| a.id.clone()).collect();
        roots
    }
}

/// The roots of a cluster at one point of its history.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    /// For the cluster's ID and its former ones, the last log entry that the state has.
    history: BTreeMap<String, u64>,
    #[serde(flatten)]
    pub(crate) roots: Roots,
}

impl Record {
    pub(crate) fn of(registry: &Registry) -> Self {
        // The index cannot change while the directory is locked.
        let directory = registry.read();
        let (cluster, applied) = (directory.cluster(), registry.applied_index());
        // A drill revokes all roots, which the real cluster keeps.
        let past = cluster.past_epochs.iter().rev();
        let past = past.take_while(|epoch| !epoch.is_drill);
        let past = past.map(|epoch| (epoch.cluster_id.clone(), epoch.log_index));
        Self {
            history: past.chain([(cluster.id.clone(), applied)]).collect(),
            roots: Roots::of(&directory),
        }
    }

    fn in_config_map(object: &Value) -> Option<Self> {
        serde_json::from_str(object["metadata"]["annotations"][ROOTS].as_str()?).ok()
    }

    /// Otherwise a root may be missing because it is newer than this record, or from another cluster.
    fn follows(&self, cluster_id: &str, applied: u64) -> bool {
        self.history
            .get(cluster_id)
            .is_some_and(|&at| at >= applied)
    }
}

struct Root<'a> {
    id: &'a str,
    expires_at: i64,
    is_compromised: bool,
    is_own: bool,
}

fn roots_among<'a>(
    own: impl Iterator<Item = &'a Authority>,
    others: impl Iterator<Item = &'a BundleAuthority>,
) -> impl Iterator<Item = Root<'a>> {
    let own = own.filter(|a| a.kind() == AuthorityKind::X509 && a.is_in_bundle());
    let own = own.map(|a| Root {
        id: &a.id,
        expires_at: a.expires_at,
        is_compromised: a.compromised,
        is_own: true,
    });
    let others = others.filter(|a| a.kind() == AuthorityKind::X509);
    own.chain(others.map(|a| Root {
        id: &a.id,
        expires_at: a.expires_at,
        is_compromised: a.compromised,
        is_own: false,
    }))
}

/// How the published roots differ from those of the state to restore.
#[derive(Debug, Default)]
pub(super) struct Difference {
    /// The path of the ConfigMap.
    pub(super) source: String,
    pub(super) withdrawals: Vec<Withdrawal>,
    /// The IDs of newer roots that leave the bundle.
    pub(super) lost: Vec<String>,
    /// Why no ConfigMap could be read.
    pub(super) unread: Option<String>,
}

/// What may become of a root that is newer than the state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Newer {
    Lost,
    /// Its key is gone, so it stays only until the SVIDs below it are replaced.
    KeptForADay,
    /// It stays until the upstream CA reports its roots.
    KeptAsUpstream,
}

impl Difference {
    /// Compares with the first ConfigMap that has a record. `logged` are the withdrawals from the audit log.
    pub(super) fn read(
        config: &Config,
        baseline: Baseline<'_>,
        facts: &Facts,
        logged: &[Withdrawal],
        now: i64,
    ) -> anyhow::Result<Self> {
        let (maps, set) = (
            &config.kubernetes.bundle_config_maps,
            config.kubernetes.stateful_set.as_ref(),
        );
        let all = futures::future::join_all(maps.iter().map(fetch_config_map));
        let objects = super::block_on(async { anyhow::Ok(all.await) })?;
        let mut unread = None;
        for (map, object) in maps.iter().zip(objects) {
            let object = match object.with_context(|| format!("cannot read {}", map.path)) {
                Ok(object) => object,
                // The pod starts again, and its own API server will answer.
                Err(error) if set.is_some_and(|set| set.kubeconfig == map.kubeconfig) => {
                    return Err(error.context(
                        "nothing was changed, because a ConfigMap may show that a root was revoked after the backup. Let the \
                         servers patch it, or remove it from kubernetes.bundle_config_maps",
                    ));
                }
                Err(error) => {
                    unread.get_or_insert(format!("{error:#}"));
                    continue;
                }
            };
            let Some(record) = Record::in_config_map(&object) else {
                continue;
            };
            if !record.follows(&baseline.cluster.id, baseline.applied) {
                return Ok(Self::default());
            }
            let newer = match config.upstream {
                _ if !is_beside_servers(config, map) => Newer::Lost,
                Some(_) => Newer::KeptAsUpstream,
                None => Newer::KeptForADay,
            };
            let pem = object["data"][map.key.as_str()].as_str();
            let mut difference = Self {
                source: map.path.clone(),
                withdrawals: withdrawn(&record.roots, facts, now),
                ..Self::default()
            };
            let roots = newer_roots(pem.unwrap_or_default(), &record.roots, facts, logged, now);
            difference.add(roots, newer, now);
            return Ok(difference);
        }
        Ok(Self {
            unread,
            ..Self::default()
        })
    }

    fn add(&mut self, roots: Vec<X509Authority>, newer: Newer, now: i64) {
        for (number, root) in roots.into_iter().enumerate() {
            if newer == Newer::Lost || number >= KEPT_MAX {
                self.lost.push(root.authority_id());
                continue;
            }
            let upstream = newer == Newer::KeptAsUpstream;
            self.withdrawals.push(Withdrawal::KeepRoot(BundleAuthority {
                kind: AuthorityKind::X509.into(),
                id: root.authority_id(),
                der: root.der().to_vec(),
                // It is pruned a day later.
                expires_at: if upstream { root.not_after() } else { now },
                upstream,
                ..BundleAuthority::default()
            }));
        }
    }
}

/// Only such a ConfigMap may add a root: whoever can write to it can also change the servers' configuration.
fn is_beside_servers(config: &Config, map: &BundleConfigMap) -> bool {
    fn namespace(path: &str) -> Option<&str> {
        path.rsplit('/').nth(2)
    }
    let set = config.kubernetes.stateful_set.as_ref();
    set.is_some_and(|set| {
        set.kubeconfig == map.kubeconfig && namespace(&set.path) == namespace(&map.path)
    })
}

/// What has happened to the roots of the state.
fn withdrawn(published: &Roots, facts: &Facts, now: i64) -> Vec<Withdrawal> {
    let roots = roots_among(facts.authorities.iter(), facts.bundle_authorities.iter());
    let withdrawal = |root: Root<'_>| {
        let name = AuthorityName {
            kind: AuthorityKind::X509.into(),
            id: root.id.to_owned(),
        };
        match (published.trusted.contains(root.id), root.is_own) {
            (false, true) if root.expires_at > now => Some(Withdrawal::Revoke(name)),
            (false, false) => Some(Withdrawal::RemoveFromBundle(name)),
            (true, true) if published.compromised.contains(root.id) => {
                Some(Withdrawal::MarkCompromised(name))
            }
            _ => None,
        }
    };
    roots.filter_map(withdrawal).collect()
}

/// The roots in `pem` that the state has never had, and that nothing speaks against.
fn newer_roots(
    pem: &str,
    published: &Roots,
    facts: &Facts,
    logged: &[Withdrawal],
    now: i64,
) -> Vec<X509Authority> {
    let mut excluded = BTreeSet::from_iter(published.compromised.union(&published.appended));
    excluded.extend(facts.authorities.iter().map(|a| &a.id));
    excluded.extend(facts.bundle_authorities.iter().map(|a| &a.id));
    excluded.extend(logged.iter().filter_map(|withdrawal| match withdrawal {
        Withdrawal::Revoke(name)
        | Withdrawal::MarkCompromised(name)
        | Withdrawal::RemoveFromBundle(name) => Some(&name.id),
        _ => None,
    }));
    let certificates = pem::certificates(pem.as_bytes()).unwrap_or_default();
    let roots = certificates.into_iter();
    let roots = roots.filter_map(|one| X509Authority::new(one.der, false).ok());
    Vec::from_iter(roots.filter(|root| {
        let id = root.authority_id();
        published.trusted.contains(&id) && !excluded.contains(&id) && root.not_after() > now
    }))
}

#[cfg(test)]
mod tests {
    use chancery_identity::bundle::pem_certificate;
    use chancery_raft_store::model::AuthorityStatus;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const NOW: i64 = 1_000;

    fn roots(trusted: &[&str], compromised: &[&str]) -> Roots {
        Roots {
            trusted: trusted.iter().map(ToString::to_string).collect(),
            compromised: compromised.iter().map(ToString::to_string).collect(),
            appended: BTreeSet::new(),
        }
    }

    fn own(id: &str, status: AuthorityStatus, expires_at: i64) -> Authority {
        Authority {
            kind: AuthorityKind::X509.into(),
            id: id.to_owned(),
            status: status.into(),
            expires_at,
            ..Authority::default()
        }
    }

    fn new_root() -> X509Authority {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let certificate = params
            .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        X509Authority::new(certificate.unwrap().der().to_vec(), false).unwrap()
    }

    #[test]
    fn withdrawn_names_the_roots_that_are_missing_or_compromised() {
        let mut facts = Facts::default();
        facts.authorities = vec![
            own("kept", AuthorityStatus::Active, NOW + 1),
            own("missing", AuthorityStatus::Old, NOW + 1),
            own("stolen", AuthorityStatus::Old, NOW + 1),
            own("expired", AuthorityStatus::Old, NOW),
            own("revoked", AuthorityStatus::Revoked, NOW + 1),
        ];
        let other = |id: &str, kind: AuthorityKind| BundleAuthority {
            kind: kind.into(),
            id: id.to_owned(),
            ..BundleAuthority::default()
        };
        facts.bundle_authorities = vec![
            other("upstream", AuthorityKind::X509),
            other("key", AuthorityKind::Jwt),
        ];
        let found = withdrawn(&roots(&["kept", "stolen"], &["stolen"]), &facts, NOW);
        let [
            Withdrawal::Revoke(missing),
            Withdrawal::MarkCompromised(stolen),
            Withdrawal::RemoveFromBundle(upstream),
        ] = &found[..]
        else {
            panic!("{found:?}");
        };
        let ids = [missing, stolen, upstream].map(|name| &*name.id);
        assert_eq!(ids, ["missing", "stolen", "upstream"]);
    }

    #[test]
    fn newer_roots_omits_known_stolen_revoked_appended_and_unrecorded_ones() {
        let all: [_; 6] = std::array::from_fn(|_| new_root());
        let pem = String::from_iter(all.iter().map(|root| pem_certificate(root.der())));
        let [newer, known, stolen, revoked, appended, _unrecorded] =
            all.each_ref().map(|r| r.authority_id());
        let mut published = roots(&[&newer, &known, &stolen, &revoked, &appended], &[&stolen]);
        published.appended.insert(appended);
        let mut facts = Facts::default();
        facts.authorities = vec![own(&known, AuthorityStatus::Revoked, NOW + 1)];
        let logged = [Withdrawal::Revoke(AuthorityName {
            kind: AuthorityKind::X509.into(),
            id: revoked,
        })];
        assert_eq!(
            newer_roots(&pem, &published, &facts, &logged, NOW),
            all[..1]
        );
        let expired = all[0].not_after();
        assert_eq!(newer_roots(&pem, &published, &facts, &logged, expired), []);
    }

    #[test]
    fn add_keeps_a_root_without_a_key_only_for_a_day() {
        let root = new_root();
        let kept = |newer| {
            let mut difference = Difference::default();
            difference.add(vec![root.clone()], newer, NOW);
            match &difference.withdrawals[..] {
                [Withdrawal::KeepRoot(kept)] => Ok((kept.expires_at, kept.upstream)),
                _ => Err(difference.lost),
            }
        };
        assert_eq!(kept(Newer::KeptForADay), Ok((NOW, false)));
        assert_eq!(kept(Newer::KeptAsUpstream), Ok((root.not_after(), true)));
        assert_eq!(kept(Newer::Lost), Err(vec![root.authority_id()]));
    }

    #[test]
    fn follows_only_states_of_its_own_history() {
        let text = r#"{"history":{"former":100,"current":900},"trusted":["a"],"compromised":[],"appended":[]}"#;
        let object = json!({"metadata": {"annotations": {ROOTS: text}}});
        let record = Record::in_config_map(&object).unwrap();
        assert_eq!(record.roots, roots(&["a"], &[]));
        assert!(record.follows("former", 100) && record.follows("current", 1));
        assert!(!record.follows("former", 101) && !record.follows("another", 1));
    }

    proptest! {
        #[test]
        fn in_config_map_reads_back_a_record_and_no_part_of_it(
            history: BTreeMap<String, u64>,
            trusted: BTreeSet<String>,
            cut: prop::sample::Index,
        ) {
            let roots = Roots { trusted, ..Roots::default() };
            let text = serde_json::to_string(&Record { history: history.clone(), roots: roots.clone() }).unwrap();
            let read = |text: &str| Record::in_config_map(&json!({"metadata": {"annotations": {ROOTS: text}}}));
            prop_assert_eq!(read(&text).map(|record| (record.history, record.roots)), Some((history, roots)));
            prop_assert!(read(&text[..text.floor_char_boundary(cut.index(text.len()))]).is_none());
        }
    }
}
