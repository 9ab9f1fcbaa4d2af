//! `azure_imds`: Azure's metadata service signs a document with the server's nonce.

use async_trait::async_trait;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::attestor::to_json;
use super::metadata::Metadata;
use super::{AttestorError, NodeAttestor, Session};

/// Name of the method.
pub const NAME: &str = "azure_imds";
const API_VERSION: &str = "api-version=2025-04-07";

/// The attestor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AzureImds {
    /// Azure's instance metadata service.
    pub metadata: Metadata,
    /// Domain of the tenant, as in the servers' configuration.
    pub tenant_domain: String,
}

/// The answer to the challenge, which is a nonce.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Response {
    /// What Azure signed.
    pub document: AttestedDocument,
    /// What the agent claims.
    pub metadata: Claims,
}

/// A response of the metadata service.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AttestedDocument {
    /// `pkcs7`.
    pub encoding: String,
    /// PKCS#7 with the document, in base64.
    pub signature: String,
}

/// Where the server finds the virtual machine. Not signed.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Claims {
    /// Domain of the tenant.
    pub agent_domain: String,
    /// Name of the scale set.
    pub vmss_name: Option<String>,
}

#[async_trait]
impl NodeAttestor for AzureImds {
    fn name(&self) -> &str {
        NAME
    }

    fn uses_quota(&self) -> bool {
        true
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        // Servers refuse an empty payload, and ignore this one.
        Ok((b"non_empty_payload".to_vec(), Box::new(self)))
    }
}

#[async_trait]
impl Session for &AzureImds {
    async fn answer(&mut self, nonce: &[u8]) -> Result<Vec<u8>, AttestorError> {
        let nonce: String = url::form_urlencoded::byte_serialize(nonce).collect();
        let document = format!("/metadata/attested/document?{API_VERSION}&nonce={nonce}");
        let document = self
            .get(&document, "unable to fetch attested document")
            .await?;
        let instance = format!("/metadata/instance?{API_VERSION}&format=json");
        let instance: Value = self
            .get(&instance, "unable to fetch compute metadata")
            .await?;
        let scale_set = instance["compute"]["vmScaleSetName"].as_str();
        let metadata = Claims {
            agent_domain: self.tenant_domain.clone(),
            vmss_name: scale_set.filter(|name| !name.is_empty()).map(str::to_owned),
        };
        to_json(&Response { document, metadata })
    }
}

impl AzureImds {
    async fn get<T: DeserializeOwned>(&self, path: &str, failed: &str) -> Result<T, AttestorError> {
        let page = self.metadata.get(path, &[("metadata", "true")]).await;
        let page = page.map_err(|error| AttestorError::of(failed, error))?;
        serde_json::from_str(&page).map_err(|error| AttestorError::of(failed, error))
    }
}
