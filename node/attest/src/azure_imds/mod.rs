//! `azure_imds`: Azure's metadata service signs the server's nonce for a virtual machine.
//!
//! The document names the subscription, but not the tenant. The machine belongs to the tenant that
//! the agent names if that tenant's credentials find it. Any process of the machine can get a
//! document, so a machine attests only once.

pub(crate) mod document;
mod login;
mod machine;

use std::path::PathBuf;

use async_trait::async_trait;
use chancery_base::environment;
use chancery_client::attest::azure_imds::{NAME, Response};
use chancery_identity::id::TrustDomain;
use chancery_identity::pki::Certificate;
use serde::Deserialize;

use self::document::Intermediates;
use self::login::Tenant;
use self::machine::Resources;
use crate::cloud::{Endpoint, Web};
use crate::evidence::{Context as _, attestation, denied, json};
use crate::{AttestError, Attestation, Challenger, Node, NodeAttestor};
use chancery_template::AgentPath;

/// The configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The tenants whose machines may attest.
    pub tenants: Vec<TenantSettings>,
    /// The certificate that signs a document must be for one of these domains or a subdomain.
    pub allowed_metadata_domains: Vec<String>,
    /// The only host from which intermediate certificates are downloaded.
    pub ca_issuers_host: String,
    /// Microsoft Entra ID.
    pub login_endpoint: Endpoint,
    /// Azure Resource Manager.
    pub management_endpoint: Endpoint,
    /// Path of the agent.
    pub agent_path: AgentPath,
}

/// One tenant of the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct TenantSettings {
    /// The domain that its agents send.
    pub domain: String,
    /// The application as which the server logs in.
    pub app_id: Option<String>,
    /// File with the application's client secret.
    pub app_secret_file: Option<PathBuf>,
    /// File with a federated token for the application.
    pub token_path: Option<PathBuf>,
    /// Tags of the machine that become selectors.
    pub allowed_vm_tags: Vec<String>,
    /// Empty: all subscriptions.
    pub restrict_to_subscriptions: Vec<String>,
}

/// The node attestor.
pub struct AzureImds {
    trust_domain: TrustDomain,
    settings: Settings,
    roots: Vec<Certificate>,
    intermediates: Intermediates,
    tenants: Vec<Tenant>,
    web: Web,
}

impl AzureImds {
    /// Contacts Azure only when a node attests. `more_roots` are trusted beside the built-in ones.
    pub fn new(
        trust_domain: TrustDomain,
        settings: Settings,
        more_roots: Vec<Certificate>,
    ) -> Self {
        Self {
            trust_domain,
            roots: document::built_in_roots().chain(more_roots).collect(),
            intermediates: Intermediates::default(),
            tenants: settings.tenants.iter().cloned().map(Tenant::new).collect(),
            web: Web::new(),
            settings,
        }
    }
}

#[async_trait]
impl NodeAttestor for AzureImds {
    fn name(&self) -> &'static str {
        NAME
    }

    fn trusts_first_use(&self) -> bool {
        true
    }

    async fn attest(
        &self,
        _: Vec<u8>,
        Node { now, .. }: Node,
        challenger: &mut dyn Challenger,
    ) -> Result<Attestation, AttestError> {
        let nonce = hex::encode(environment::random::<16>());
        let response = challenger.challenge(nonce.clone().into_bytes()).await;
        let response = response.map_err(AttestError::Conversation)?;
        let Response { document, metadata } =
            json(&response).or_invalid("failed to unmarshal data payload")?;
        let content = self
            .verify(&document.signature, now)
            .await
            .or_invalid("failed to validate attested document")?;
        content.check(&nonce)?;

        let (domain, subscription) = (&metadata.agent_domain, &content.subscription_id);
        let tenant = self
            .tenants
            .iter()
            .find(|tenant| tenant.settings.domain == *domain);
        let tenant =
            tenant.ok_or_else(|| denied(format!("tenant {domain:?} is not authorized")))?;
        let allowed = &tenant.settings.restrict_to_subscriptions;
        if !allowed.is_empty() && !allowed.iter().any(|one| one.trim() == subscription) {
            return Err(denied(format!(
                "subscription {subscription:?} is not authorized"
            )));
        }
        let tenant_id = tenant
            .id(self, now)
            .await
            .or_internal("unable to lookup tenant ID")?;
        let fields = serde_json::json!({"PluginName": NAME, "TenantID": tenant_id, "SubscriptionID": subscription, "VMID": content.vm_id});
        let id = self
            .settings
            .agent_path
            .agent_id(&self.trust_domain, &fields);
        let id = id.or_internal("unable to make agent ID")?;
        let unused = challenger.check_first_use(NAME, &id).await;
        unused.map_err(AttestError::Conversation)?;

        let token = tenant
            .access_token(self, &tenant_id, now)
            .await
            .or_internal("unable to get tenant client credential")?;
        let resources = Resources {
            web: &self.web,
            endpoint: self.settings.management_endpoint.as_str(),
            authorization: format!("Bearer {token}"),
            subscription,
            tenant,
        };
        let scale_set = metadata.vmss_name.as_deref();
        let selectors = resources.selectors_of(&content.vm_id, scale_set).await?;
        Ok(attestation(NAME, id, selectors, false))
    }
}
