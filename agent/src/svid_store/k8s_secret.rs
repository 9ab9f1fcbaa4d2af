//! The store `k8s_secret`: a Kubernetes Secret of type `kubernetes.io/tls` for each entry.

use std::path::PathBuf;

use anyhow::ensure;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_kubernetes::{ApiServer, Error, Resource, is_name};
use serde_json::{Map, Value, json};

use super::{Entry, Parameters, Secret, Store};
use crate::files::{certificates_pem, key_pem};

const SECRETS: Resource = Resource::v1("", "secrets");
/// The label of the Secrets that agents may replace and delete.
const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "chancery-agent");

/// `[svid_store.k8s_secret]`.
#[derive(Debug, Clone)]
pub(crate) struct K8sSecretSettings {
    pub(crate) kubeconfig: Option<PathBuf>,
}

pub(super) struct K8sSecretStore(ApiServer);

impl K8sSecretStore {
    pub(super) fn new(settings: K8sSecretSettings) -> Self {
        Self(ApiServer::new(settings.kubeconfig))
    }

    /// The Secret at `path`, if it exists.
    async fn get(&self, path: &str) -> Result<Option<Value>, Error> {
        match self.0.get(path).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => found.map(Some),
        }
    }
}

fn is_managed(object: &Value) -> bool {
    object["metadata"]["labels"][MANAGED_BY.0] == MANAGED_BY.1
}

impl Store for K8sSecretStore {
    fn name(&self) -> &'static str {
        "k8s_secret"
    }

    fn parameters(&self, entry: &Entry) -> Result<Parameters, String> {
        Parameters::of(entry, &["namespace", "name"])
    }

    fn target(&self, _: &Entry, parameters: &Parameters) -> Result<String, String> {
        let names = [
            parameters.required("namespace")?,
            parameters.required("name")?,
        ];
        match names.into_iter().find(|name| !is_name(name)) {
            Some(name) => Err(Error::Name(name.to_owned()).to_string()),
            None => Ok(names.join("/")),
        }
    }

    async fn put(&self, target: &str, secret: &Secret) -> anyhow::Result<()> {
        let (namespace, name) = target.split_once('/').unwrap_or_default();
        let path = SECRETS.object(Some(namespace), name)?;
        let mut data = Map::new();
        let mut add = |key: &str, pem: &str| data.insert(key.into(), STANDARD.encode(pem).into());
        add("tls.crt", &certificates_pem(&secret.svid.chain));
        add("tls.key", &key_pem(&secret.svid.key));
        add("ca.crt", &secret.bundle.to_pem());
        for (key, pem) in secret.federated_files() {
            add(&key, &pem);
        }
        let Some(mut object) = self.get(&path).await? else {
            let object = json!({
                "apiVersion": "v1",
                "kind": "Secret",
                "type": "kubernetes.io/tls",
                "metadata": { "name": name, "labels": { MANAGED_BY.0: MANAGED_BY.1 } },
                "data": data,
            });
            let secrets = SECRETS.collection(Some(namespace))?;
            self.0
                .post::<serde::de::IgnoredAny>(&secrets, &object)
                .await?;
            return Ok(());
        };
        ensure!(
            is_managed(&object),
            "the Secret exists and does not have the label {}={}; delete it, or use another name",
            MANAGED_BY.0,
            MANAGED_BY.1
        );
        // Labels and annotations of others stay.
        object["data"] = data.into();
        Ok(self.0.put(&path, &object).await?)
    }

    async fn delete(&self, target: &str) -> anyhow::Result<()> {
        let (namespace, name) = target.split_once('/').unwrap_or_default();
        let Ok(path) = SECRETS.object(Some(namespace), name) else {
            return Ok(());
        };
        if let Some(object) = self.get(&path).await?.filter(is_managed) {
            let uid = object["metadata"]["uid"].as_str().unwrap_or_default();
            self.0.delete(&path, uid).await?;
        }
        Ok(())
    }
}
