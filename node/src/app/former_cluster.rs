//! Keeps servers in Kubernetes that have lost their volumes from forming a new cluster, whose roots would replace those
//! that workloads trust. The record of the former cluster is on each ConfigMap with its trust bundle. The first one is
//! in the servers' namespace, so it may have been deleted together with their volumes, or emptied by `kubectl replace`.

use std::time::Duration;

use chancery_backup::WriterKey;
use chancery_conditions::catalogue::server::CLUSTER_NOT_FOUNDED;
use chancery_kubernetes::{ApiServer, Error};
use chancery_server_config::{BundleConfigMap, Config};
use serde_json::{Value, json};

/// The annotations that the leader writes with the bundle.
pub(super) const CLUSTER_ID: &str = "chancery/cluster-id";
pub(super) const TRUST_DOMAIN: &str = "chancery/trust-domain";
/// The annotation by which a person gives up the cluster with this ID.
pub(super) const START_ANEW: &str = "chancery/start-anew";
/// Stands for the ID of a cluster that has published only its bundle.
const UNKNOWN: &str = "unknown";
/// Pause between two looks at the ConfigMap.
const PAUSE: Duration = Duration::from_secs(2);

/// What a ConfigMap says about the cluster that has published its bundle there.
pub(super) struct Former {
    id: String,
    trust_domain: String,
    is_given_up: bool,
    /// The path of that ConfigMap.
    path: String,
}

impl Former {
    /// `None` outside a StatefulSet, and if no cluster has published anything.
    pub(super) async fn read(config: &Config) -> Result<Option<Self>, Error> {
        let kubernetes = &config.kubernetes;
        let maps = kubernetes.bundle_config_maps.split_first();
        let Some((set, (first, others))) = kubernetes.stateful_set.as_ref().zip(maps) else {
            return Ok(None);
        };
        if let Some(former) = Self::of(&fetch_config_map(first).await?, first) {
            return Ok(Some(former));
        }
        for map in others {
            if map.kubeconfig == set.kubeconfig
                && let Some(former) = Self::of_other(&fetch_config_map(map).await?, map)
            {
                return Ok(Some(former));
            }
        }
        Ok(None)
    }

    /// Another ConfigMap may have SPIRE's bundle, or that of a second cluster under another key. Neither counts.
    fn of_other(object: &Value, map: &BundleConfigMap) -> Option<Self> {
        Self::of(object, map).filter(|former| former.id != UNKNOWN && has_bundle(object, map))
    }

    fn of(object: &Value, map: &BundleConfigMap) -> Option<Self> {
        let annotation = |name: &str| object["metadata"]["annotations"][name].as_str();
        annotation(CLUSTER_ID)
            .or_else(|| has_bundle(object, map).then_some(UNKNOWN))
            .map(|id| Self {
                id: id.to_owned(),
                trust_domain: annotation(TRUST_DOMAIN).unwrap_or(UNKNOWN).to_owned(),
                is_given_up: annotation(START_ANEW) == Some(id),
                path: map.path.clone(),
            })
    }

    pub(super) fn may_be(&self, cluster_id: &str) -> bool {
        self.id == cluster_id || self.id == UNKNOWN
    }
}

/// `null` if the ConfigMap is missing.
pub(crate) async fn fetch_config_map(map: &BundleConfigMap) -> Result<Value, Error> {
    // An empty patch reads it with the one permission that publishing needs.
    match ApiServer::new(map.kubeconfig.clone())
        .patched(&map.path, &json!({}))
        .await
    {
        Err(error) if error.is_not_found() => Ok(Value::Null),
        object => object,
    }
}

fn has_bundle(object: &Value, map: &BundleConfigMap) -> bool {
    object["data"][map.key.as_str()]
        .as_str()
        .is_some_and(|pem| !pem.is_empty())
}

/// Why this server must not found a cluster now.
pub(super) async fn obstacle(config: &Config) -> Option<String> {
    let why = match Former::read(config).await {
        Err(error) => Some(format!(
            "cannot read a ConfigMap of the trust bundle, which shows whether another cluster was here: {error}"
        )),
        Ok(Some(former)) if !former.is_given_up => {
            let path = Vec::from_iter(former.path.rsplit('/'));
            let (name, namespace) = (path.first()?, path.get(2)?);
            Some(format!(
                "the servers have no data, but the cluster {id} of the trust domain {} was here, and workloads trust its roots. Either \
                 restore it with the values recovery.clusterID={id} and recovery.backup, or start anew with new roots: \
                 kubectl -n {namespace} annotate --overwrite configmap {name} {START_ANEW}={id}",
                chancery_base::printable(&former.trust_domain),
                id = chancery_base::printable(&former.id),
            ))
        }
        Ok(_) => config.unfit_to_found().or_else(|| missing_key(config)),
    };
    CLUSTER_NOT_FOUNDED.set("", why.as_ref());
    if why.is_some() {
        tokio::time::sleep(PAUSE).await;
    }
    why
}

fn missing_key(config: &Config) -> Option<String> {
    match &config.backup.key_file {
        Some(file) => WriterKey::read(file).err().map(|error| format!("backup.key_file: {error:#}")),
        None => config.backup.require_key.then(|| {
            "a new cluster needs a key for its backups. Create one with `chancery backup recovery-key -writerKeyFile FILE`, and set the \
             chart's backup.existingSecret; for a test, set dev=true"
                .to_owned()
        }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn map() -> BundleConfigMap {
        BundleConfigMap {
            path: "/api/v1/namespaces/kube-public/configmaps/bundle".to_owned(),
            key: "bundle.crt".to_owned(),
            kubeconfig: None,
        }
    }

    fn object(annotations: &Value, bundle: &str) -> Value {
        json!({"metadata": {"annotations": annotations}, "data": {"bundle.crt": bundle}})
    }

    fn former(annotations: &Value, bundle: &str) -> Option<Former> {
        Former::of(&object(annotations, bundle), &map())
    }

    #[test]
    fn of_other_needs_the_record_and_the_bundle() {
        let record = json!({CLUSTER_ID: "a"});
        let found = Former::of_other(&object(&record, "pem"), &map()).unwrap();
        assert!(found.may_be("a") && !found.may_be("b") && !found.is_given_up);
        assert_eq!(found.path, map().path);
        assert!(Former::of_other(&object(&record, ""), &map()).is_none());
        assert!(Former::of_other(&object(&Value::Null, "pem"), &map()).is_none());
        assert!(Former::of_other(&Value::Null, &map()).is_none());
    }

    #[test]
    fn of_empty_config_map_is_no_cluster() {
        assert!(Former::of(&json!({}), &map()).is_none());
        assert!(former(&json!({START_ANEW: "a"}), "").is_none());
    }

    #[test]
    fn of_record_names_one_cluster() {
        let found = former(&json!({CLUSTER_ID: "a", TRUST_DOMAIN: "example.org"}), "").unwrap();
        assert!(found.may_be("a") && !found.may_be("b") && !found.is_given_up);
        assert_eq!(found.trust_domain, "example.org");
    }

    #[test]
    fn of_bundle_without_a_record_may_be_any_cluster() {
        let found = former(&Value::Null, "pem").unwrap();
        assert!(found.may_be("a") && !found.is_given_up);
        assert!(
            former(&json!({START_ANEW: UNKNOWN}), "pem")
                .unwrap()
                .is_given_up
        );
    }

    fn any_value() -> impl Strategy<Value = Value> {
        prop_oneof![
            "[ab]?".prop_map(Value::from),
            any::<Option<i64>>().prop_map(Value::from),
            any::<Vec<bool>>().prop_map(Value::from),
        ]
    }

    proptest! {
        #[test]
        fn of_bundle_is_given_up_only_by_its_own_id(id in any_value(), anew in any_value(), other in any_value()) {
            let found = former(&json!({CLUSTER_ID: id, START_ANEW: anew, TRUST_DOMAIN: other}), "pem").unwrap();
            prop_assert_eq!(found.is_given_up, id.is_string() && id == anew);
            prop_assert!(former(&other, "pem").is_some_and(|found| !found.is_given_up));
            prop_assert!(Former::of(&other, &map()).is_none());
        }
    }
}
