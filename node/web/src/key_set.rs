//! The key set of OIDC discovery: which JWT keys it has, in which order, and whether there are too
//! many for the clouds.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::server::OIDC_KEY_SET_LARGE;
use chancery_identity::bundle::{JwtAuthority, oidc_jwks};
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus};

use crate::bundle::BundleSource;

/// The most keys of one issuer that AWS and Microsoft Entra ID read.
const KEYS_READ_BY_CLOUDS: usize = 100;
/// From this number of keys on, the set is a condition.
const KEYS_MANY: usize = 80;
/// How often the size is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Makes the key set from the trust bundle. Cheap to clone.
#[derive(Clone)]
pub struct KeySet {
    bundle: BundleSource,
    /// This cluster's JWT authorities.
    own: Arc<dyn Fn() -> Vec<Arc<Authority>> + Send + Sync>,
    own_keys_only: bool,
}

/// The keys of the set at one moment.
pub struct Keys {
    ordered: Vec<JwtAuthority>,
    /// How many of them this cluster holds.
    own: usize,
}

/// Relying parties that read only a part of the set read it from the start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Active,
    Prepared,
    Old,
    Foreign,
}

impl KeySet {
    /// With `own_keys_only`, the set has no keys of other clusters, and none that were appended.
    pub fn new(state: StateHandle, bundle: BundleSource, own_keys_only: bool) -> Self {
        Self {
            bundle,
            own: Arc::new(move || state.local().authorities(AuthorityKind::Jwt)),
            own_keys_only,
        }
    }

    /// The current keys: this cluster's active, prepared and old keys, then all others. In each
    /// group the newest key comes first.
    pub fn current(&self) -> Keys {
        let (bundle, own) = ((self.bundle)(), (self.own)());
        let newest_first = bundle.jwt_authorities.iter().rev();
        let mut ranked: Vec<_> = newest_first.map(|key| (rank(key, &own), key)).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        let own = ranked.partition_point(|(rank, _)| *rank != Rank::Foreign);
        if self.own_keys_only {
            ranked.truncate(own);
        }
        let ordered = ranked.into_iter().map(|(_, key)| key.clone()).collect();
        Keys { ordered, own }
    }

    /// Keeps the condition `oidc_key_set_large` current. Never returns.
    pub async fn report(self) {
        let (mut checked, mut was_large) = (None, false);
        loop {
            let bundle = (self.bundle)();
            if checked.is_none_or(|checked| !Arc::ptr_eq(&checked, &bundle)) {
                let warning = self.current().warning();
                if let Some(warning) = warning.as_ref().filter(|_| !was_large) {
                    tracing::warn!("{warning}");
                }
                was_large = warning.is_some();
                OIDC_KEY_SET_LARGE.set("", warning);
            }
            checked = Some(bundle);
            next_tick(CHECK_INTERVAL).await;
        }
    }

    /// The trust bundle. It is another `Arc` after every change of the keys or their status.
    pub(crate) fn bundle(&self) -> BundleSource {
        Arc::clone(&self.bundle)
    }
}

impl Keys {
    /// The JSON Web Key Set.
    pub fn to_json(&self) -> String {
        oidc_jwks(&self.ordered)
    }

    /// What is wrong and what to do, if the set is near the limit of the clouds or above it.
    pub fn warning(&self) -> Option<String> {
        let (count, own) = (self.ordered.len(), self.own);
        let remedy = if own < KEYS_MANY {
            "set oidc.own_keys_only = true, unless other clusters use this issuer"
        } else {
            "revoke old JWT authorities, or raise issuance.ca_ttl"
        };
        (count >= KEYS_MANY).then(|| {
            format!(
                "the OIDC key set has {count} keys, {own} of them this cluster's own, and AWS and \
                 Microsoft Entra ID read at most {KEYS_READ_BY_CLOUDS} keys; {remedy}"
            )
        })
    }
}

fn rank(key: &JwtAuthority, own: &[Arc<Authority>]) -> Rank {
    let is_same = |a: &&Arc<Authority>| {
        a.id == key.kid() && a.public_key == key.public_key().spki_der() && a.is_in_bundle()
    };
    match own.iter().find(is_same).map(|authority| authority.status()) {
        Some(AuthorityStatus::Active) => Rank::Active,
        Some(AuthorityStatus::Prepared) => Rank::Prepared,
        Some(_) => Rank::Old,
        None => Rank::Foreign,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use chancery_identity::bundle::Bundle;
    use chancery_identity::id::TrustDomain;
    use rcgen::PublicKeyData as _;

    use super::*;

    /// A key set whose bundle has these keys, the oldest first. Those with a status are own keys.
    pub(crate) fn key_set(keys: &[(&str, Option<AuthorityStatus>)], own_keys_only: bool) -> KeySet {
        let public_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .subject_public_key_info();
        let mut bundle = Bundle::new(TrustDomain::parse("example.org").unwrap());
        let mut own = Vec::new();
        for (id, status) in keys {
            let key = JwtAuthority::new(&public_key, (*id).into(), 0, false);
            bundle.jwt_authorities.push(key.unwrap());
            own.extend(status.map(|status| {
                Arc::new(Authority {
                    id: (*id).into(),
                    kind: AuthorityKind::Jwt.into(),
                    status: status.into(),
                    public_key: public_key.clone(),
                    ..Authority::default()
                })
            }));
        }
        let bundle = Arc::new(bundle);
        KeySet {
            bundle: Arc::new(move || Arc::clone(&bundle)),
            own: Arc::new(move || own.clone()),
            own_keys_only,
        }
    }

    const MIXED: [(&str, Option<AuthorityStatus>); 7] = [
        ("other-1", None),
        ("old-1", Some(AuthorityStatus::Old)),
        ("old-2", Some(AuthorityStatus::Old)),
        ("active-1", Some(AuthorityStatus::Active)),
        ("other-2", None),
        ("active-2", Some(AuthorityStatus::Active)),
        ("prepared", Some(AuthorityStatus::Prepared)),
    ];

    fn ids(set: &KeySet) -> String {
        let keys = set.current().ordered;
        let ids: Vec<_> = keys.iter().map(JwtAuthority::kid).collect();
        ids.join(" ")
    }

    #[test]
    fn current_signing_keys_come_first() {
        assert_eq!(
            ids(&key_set(&MIXED, false)),
            "active-2 active-1 prepared old-2 old-1 other-2 other-1"
        );
    }

    #[test]
    fn current_own_keys_only_omits_the_others() {
        assert_eq!(
            ids(&key_set(&MIXED, true)),
            "active-2 active-1 prepared old-2 old-1"
        );
    }

    #[test]
    fn current_other_key_with_an_own_id_is_not_own() {
        let keys = [("same", Some(AuthorityStatus::Active))];
        let set = KeySet {
            bundle: key_set(&keys, true).bundle,
            ..key_set(&keys, true)
        };
        assert_eq!(ids(&set), "");
    }

    #[test]
    fn warning_begins_at_80_keys_and_names_the_remedy() {
        let warning = |count, status, own_keys_only| {
            let keys = key_set(&vec![("key", status); count], own_keys_only);
            keys.current().warning()
        };
        assert_eq!(warning(79, None, false), None);
        assert_eq!(warning(80, None, true), None);
        let of_others = warning(80, None, false).unwrap();
        assert!(of_others.contains("80 keys, 0 of") && of_others.contains("oidc.own_keys_only"));
        let of_own = warning(80, Some(AuthorityStatus::Old), true).unwrap();
        assert!(of_own.contains("80 keys, 80 of") && of_own.contains("revoke old"));
    }
}
