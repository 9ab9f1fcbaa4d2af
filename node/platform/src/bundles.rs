//! The trust bundles in a response.

use std::sync::{Arc, Mutex};

use chancery_base::lock;
use chancery_identity::bundle::{Bundle, JwtAuthority, pem_certificate};
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Entry, FederatedBundle};
use serde_json::{Value, json};

/// Keeps the form of the cluster's own bundle, which every response has.
#[derive(Default)]
pub(crate) struct Bundles(Mutex<Option<(Arc<Bundle>, Value)>>);

impl Bundles {
    /// An object with `bundle`, `jwt_bundle` and `federated_bundles`.
    pub(crate) fn of(&self, own: Arc<Bundle>, federated: &[Arc<FederatedBundle>]) -> Value {
        let mut fields = {
            let mut cached = lock(&self.0);
            cached.take_if(|(known, _)| !Arc::ptr_eq(known, &own));
            let new = || (Arc::clone(&own), form(own.to_pem(), &own));
            cached.get_or_insert_with(new).1.clone()
        };
        let foreign = federated.iter().map(|bundle| {
            let roots = bundle.x509_authorities.iter();
            let keys = bundle.jwt_authorities.iter().filter_map(|key| {
                JwtAuthority::new(&key.public_key, key.key_id.clone(), key.expires_at, false).ok()
            });
            let keys = Bundle {
                jwt_authorities: keys.collect(),
                ..Bundle::new(own.trust_domain.clone())
            };
            let roots = roots.map(|root| pem_certificate(&root.certificate));
            (bundle.trust_domain.clone(), form(roots.collect(), &keys))
        });
        fields["federated_bundles"] = foreign.collect();
        fields
    }
}

/// The bundles of the trust domains that an entry federates with.
pub(crate) fn federated(directory: &Directory, entry: &Entry) -> Vec<Arc<FederatedBundle>> {
    let expanded = directory.departments().estate().expand(entry);
    let names = expanded.as_ref().unwrap_or(entry).federates_with.iter();
    names
        .filter_map(|name| directory.federation().bundle(name).cloned())
        .collect()
}

fn form(roots: String, keys: &Bundle) -> Value {
    let keys: Value = serde_json::from_str(&keys.to_jwks()).unwrap_or_default();
    json!({"bundle": roots, "jwt_bundle": keys})
}
