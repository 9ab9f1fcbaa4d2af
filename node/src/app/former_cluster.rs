//! Keeps servers in Kubernetes that have lost their volumes from forming a new cluster, whose roots would replace those
//! that workloads trust. The record of the former cluster is on the first ConfigMap with its trust bundle.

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
const NOT_FOUND: u16 = 404;
/// Pause between two looks at the ConfigMap.
const PAUSE: Duration = Duration::from_secs(2);

/// What a ConfigMap says about the cluster that has published its bundle there.
pub(super) struct Former {
    id: String,
    trust_domain: String,
    is_given_up: bool,
}

impl Former {
    /// `None` outside a StatefulSet, and if no cluster has published anything.
    pub(super) async fn read(config: &Config) -> Result<Option<Self>, Error> {
        let Some(map) = record_of(config) else {
            return Ok(None);
        };
        // An empty patch reads it with the one permission that publishing needs.
        let object: Value = match ApiServer::new(map.kubeconfig.clone())
            .patched(&map.path, &json!({}))
            .await
        {
            Err(Error::Status {
                code: NOT_FOUND, ..
            }) => return Ok(None),
            object => object?,
        };
        Ok(Self::of(&object, &map.key))
    }

    /// `key` is that of the bundle in the ConfigMap `object`.
    fn of(object: &Value, key: &str) -> Option<Self> {
        let annotation = |name: &str| object["metadata"]["annotations"][name].as_str();
        let has_bundle = object["data"][key]
            .as_str()
            .is_some_and(|pem| !pem.is_empty());
        annotation(CLUSTER_ID)
            .or(has_bundle.then_some(UNKNOWN))
            .map(|id| Self {
                id: id.to_owned(),
                trust_domain: annotation(TRUST_DOMAIN).unwrap_or(UNKNOWN).to_owned(),
                is_given_up: annotation(START_ANEW) == Some(id),
            })
    }

    pub(super) fn may_be(&self, cluster_id: &str) -> bool {
        self.id == cluster_id || self.id == UNKNOWN
    }
}

fn record_of(config: &Config) -> Option<&BundleConfigMap> {
    let kubernetes = &config.kubernetes;
    kubernetes
        .bundle_config_maps
        .first()
        .filter(|_| kubernetes.stateful_set.is_some())
}

/// Why this server must not found a cluster now.
pub(super) async fn obstacle(config: &Config) -> Option<String> {
    let why = match Former::read(config).await {
        Err(error) => Some(format!(
            "cannot read the ConfigMap of the trust bundle, which shows whether another cluster was here: {error}"
        )),
        Ok(Some(former)) if !former.is_given_up => {
            let path = Vec::from_iter(record_of(config)?.path.rsplit('/'));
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

    fn former(annotations: &Value, bundle: &str) -> Option<Former> {
        Former::of(
            &json!({"metadata": {"annotations": annotations}, "data": {"bundle.crt": bundle}}),
            "bundle.crt",
        )
    }

    #[test]
    fn of_empty_config_map_is_no_cluster() {
        assert!(Former::of(&json!({}), "bundle.crt").is_none());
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
            prop_assert!(Former::of(&other, "bundle.crt").is_none());
        }
    }
}
