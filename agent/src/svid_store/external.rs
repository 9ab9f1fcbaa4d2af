//! An `SVIDStore` plugin. Only the plugin knows what the selectors of an entry mean.

use anyhow::anyhow;
use chancery_plugin::Plugin;
use chancery_plugin::sdk::agent::svid_store::svid_store_client::SvidStoreClient;
use chancery_plugin::sdk::agent::svid_store::{self as api, X509svid};
use tonic::Status;

use super::{Entry, Parameters, Secret, Store};

pub(super) struct External(pub(super) Plugin);

impl Store for External {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn parameters(&self, _: &Entry) -> Result<Parameters, String> {
        Ok(Parameters::default())
    }

    /// The values of all selectors as JSON, because a deletion needs them too.
    fn target(&self, entry: &Entry, _: &Parameters) -> Result<String, String> {
        let values: Vec<_> = entry.selectors.iter().map(|s| s.value()).collect();
        serde_json::to_string(&values).map_err(|error| error.to_string())
    }

    async fn put(&self, target: &str, secret: &Secret) -> anyhow::Result<()> {
        let federated = secret.federated.iter().map(|bundle| {
            let id = format!("spiffe://{}", bundle.trust_domain);
            (id, bundle.roots().concat())
        });
        let request = api::PutX509svidRequest {
            svid: Some(X509svid {
                spiffe_id: secret.svid.id.clone(),
                cert_chain: secret.svid.chain.clone(),
                private_key: secret.svid.key.to_vec(),
                bundle: secret.bundle.roots(),
                expires_at: secret.svid.expires_at,
            }),
            metadata: serde_json::from_str(target)?,
            federated_bundles: federated.collect(),
        };
        let call = async |channel| SvidStoreClient::new(channel).put_x509svid(request).await;
        self.0.call(call).await.map(drop).map_err(error)
    }

    async fn delete(&self, target: &str) -> anyhow::Result<()> {
        // A built-in store of the same name may have written other targets.
        let Ok(metadata) = serde_json::from_str(target) else {
            return Ok(());
        };
        let request = api::DeleteX509svidRequest { metadata };
        let call = async |channel| SvidStoreClient::new(channel).delete_x509svid(request).await;
        match self.0.call(call).await {
            Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
            deleted => deleted.map(drop).map_err(error),
        }
    }
}

fn error(status: Status) -> anyhow::Error {
    anyhow!("{}", status.message())
}
