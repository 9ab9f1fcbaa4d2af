//! `gcp_iit`: a node sends the identity token that Google signed for its Compute Engine instance.
//!
//! Any process of the instance can get such a token, so an instance attests only once.

mod compute;
pub(crate) mod token;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use chancery_client::attest::gcp_iit::NAME;
use chancery_identity::id::TrustDomain;

pub use self::compute::ServiceAccount;
use self::token::{Keys, Token};
use crate::cloud::{Cached, Endpoint, Web, get};
use crate::evidence::{Context as _, attestation, denied};
use crate::{AttestError, Attestation, Challenger, Node, NodeAttestor};
use chancery_template::AgentPath;

/// Google publishes a key long before it signs with it. Seconds.
const KEYS_SECONDS: i64 = 300;

/// The configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The projects whose instances may attest.
    pub projectid_allow_list: Vec<String>,
    /// Whether tags, labels and metadata of the instance become selectors.
    pub use_instance_metadata: bool,
    /// The labels that do.
    pub allowed_label_keys: Vec<String>,
    /// The metadata that do.
    pub allowed_metadata_keys: Vec<String>,
    /// A longer value of these metadata fails the attestation, in bytes.
    pub max_metadata_value_size: usize,
    /// Key file of a service account; `None`: `GOOGLE_APPLICATION_CREDENTIALS`, or the server's instance.
    pub service_account_file: Option<PathBuf>,
    /// Where Google publishes its certificates.
    pub certificates_url: Endpoint,
    /// The Compute Engine API.
    pub compute_endpoint: Endpoint,
    /// Path of the agent.
    pub agent_path: AgentPath,
}

/// The node attestor.
pub struct GcpIit {
    trust_domain: TrustDomain,
    settings: Settings,
    web: Web,
    keys: Cached<Arc<Keys>>,
    access_token: Cached<String>,
}

impl GcpIit {
    /// Contacts Google only when a node attests.
    pub fn new(trust_domain: TrustDomain, settings: Settings) -> Self {
        Self {
            trust_domain,
            settings,
            web: Web::new(),
            keys: Cached::default(),
            access_token: Cached::default(),
        }
    }
}

#[async_trait]
impl NodeAttestor for GcpIit {
    fn name(&self) -> &'static str {
        NAME
    }

    fn trusts_first_use(&self) -> bool {
        true
    }

    async fn attest(
        &self,
        payload: Vec<u8>,
        Node { now, .. }: Node,
        challenger: &mut dyn Challenger,
    ) -> Result<Attestation, AttestError> {
        let token = Token::parse(&payload).or_invalid("unable to parse the identity token")?;
        let download = async {
            let request = get(self.settings.certificates_url.as_str())?;
            let page = self.web.fetch(request).await?;
            Ok((Arc::new(token::read_keys(&page)?), now + KEYS_SECONDS))
        };
        let keys = self
            .keys
            .get(now, download)
            .await
            .or_internal("unable to retrieve Google's certificates")?;
        let claims = token.verify(&keys, now)?;
        let instance = &claims.google.compute_engine;
        if !self
            .settings
            .projectid_allow_list
            .contains(&instance.project_id)
        {
            return Err(denied(format!(
                "identity token project ID {:?} is not in the allow list",
                instance.project_id
            )));
        }
        let fields = serde_json::json!({
            "PluginName": NAME,
            "ServiceAccount": claims.email.replace('@', "_"),
            "ProjectID": instance.project_id,
            "ProjectNumber": instance.project_number,
            "Zone": instance.zone,
            "InstanceID": instance.instance_id,
            "InstanceName": instance.instance_name,
            "InstanceCreationTimestamp": instance.instance_creation_timestamp,
        });
        let id = self
            .settings
            .agent_path
            .agent_id(&self.trust_domain, &fields);
        let id = id.or_internal("failed to create agent ID")?;
        let mut selectors = vec![
            format!("project-id:{}", instance.project_id),
            format!("zone:{}", instance.zone),
            format!("instance-name:{}", instance.instance_name),
            format!("sa:{}", claims.email),
        ];
        if self.settings.use_instance_metadata {
            let unused = challenger.check_first_use(NAME, &id).await;
            unused.map_err(AttestError::Conversation)?;
            let described = self
                .describe(instance, now)
                .await
                .or_internal("failed to fetch instance metadata")?;
            selectors.extend(described.selectors(&self.settings)?);
        }
        Ok(attestation(NAME, id, selectors, false))
    }
}
