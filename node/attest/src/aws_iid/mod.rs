//! `aws_iid`: a node sends the instance identity document that AWS signed for its EC2 instance.
//!
//! The document never changes, so an instance attests only once. EC2 and IAM provide the selectors.

mod account_list;
mod api;
mod credentials;
pub(crate) mod document;
mod endpoints;
pub(crate) mod instance;
mod organization;
mod sigv4;

use std::sync::Arc;

use async_trait::async_trait;
use chancery_client::attest::aws_iid::NAME;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::pki::Certificate;
use serde_json::{Value, json};

use self::api::Api;
pub use self::credentials::AccessKey;
use self::credentials::Credentials;
use self::document::{Document, Signers};
pub use self::endpoints::PARTITIONS;
use self::endpoints::Service;
use self::instance::Instance;
use self::organization::Accounts;
pub use self::organization::{Organization, read_account_list};
use crate::cloud::Endpoint;
use crate::evidence::{Context as _, attestation, denied, internal};
use crate::{AttestError, Attestation, Challenger, Node, NodeAttestor};
use chancery_template::AgentPath;

/// In [`Settings::allowed_account_ids`], every account.
pub const ANY_ACCOUNT: &str = "*";

/// The configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `None`: credentials from the environment, a container or the instance profile.
    pub access_key: Option<AccessKey>,
    /// Name of the role that is assumed in the account of each instance.
    pub assume_role: Option<String>,
    /// The only accounts that may attest, unless it is empty.
    pub allowed_account_ids: Vec<String>,
    /// One of [`PARTITIONS`].
    pub partition: String,
    /// Replaces the endpoints of all services.
    pub endpoint: Option<Endpoint>,
    /// Skips the check that the root volume was never detached.
    pub skip_block_device: bool,
    /// Skips it for these accounts.
    pub account_ids_for_local_validation: Vec<String>,
    /// Omits the selectors `iamrole`, which need IAM.
    pub disable_instance_profile_selectors: bool,
    /// The accounts that may attest; `None`: every account in which EC2 finds the instance.
    pub organization: Option<Organization>,
    /// Path of the agent.
    pub agent_path: AgentPath,
}

/// The node attestor.
pub struct AwsIid {
    trust_domain: TrustDomain,
    settings: Settings,
    signers: Signers,
    api: Arc<Api>,
    accounts: Option<Accounts>,
}

impl AwsIid {
    /// Does not contact AWS. `certificates`, if there are any, replace AWS's own.
    pub fn new(
        trust_domain: TrustDomain,
        settings: Settings,
        certificates: Vec<Certificate>,
    ) -> Self {
        Self {
            trust_domain,
            signers: Signers::new(certificates),
            api: Arc::new(Api::new(&settings)),
            accounts: settings.organization.clone().map(Accounts::new),
            settings,
        }
    }

    fn agent_id(&self, document: &Document, tags: Value) -> Result<SpiffeId, String> {
        let mut fields = json!({
            "PluginName": NAME,
            // SPIRE has the field, but leaves it empty.
            "TrustDomain": "",
            "AccountID": document.account_id,
            "Region": document.region,
            "InstanceID": document.instance_id,
        });
        fields["Tags"] = tags;
        self.settings
            .agent_path
            .agent_id(&self.trust_domain, &fields)
    }

    /// The credentials for the instance's account, and the instance if it is pending or running.
    async fn describe(
        &self,
        document: &Document,
        now: i64,
    ) -> Result<(Credentials, Instance), AttestError> {
        let role = self
            .settings
            .assume_role
            .as_deref()
            .map(|role| (document.account_id.as_str(), role));
        let credentials = self.api.credentials(role, &document.region, now).await;
        let credentials = credentials.or_internal("failed to describe instance")?;
        let request = [
            ("Action", "DescribeInstances"),
            ("InstanceId.1", document.instance_id.as_str()),
            ("Filter.1.Name", "instance-state-name"),
            ("Filter.1.Value.1", "pending"),
            ("Filter.1.Value.2", "running"),
        ];
        let response = self
            .api
            .query(
                Service::Ec2,
                &document.region,
                Some(&credentials),
                &request,
                now,
            )
            .await;
        let instance = response.and_then(|xml| Ok(Instance::parse(&xml, document)?));
        let instance = instance.or_internal("failed to describe instance")?;
        let instance = instance.ok_or_else(|| {
            internal("failed to query AWS via describe-instances: returned no reservations")
        })?;
        Ok((credentials, instance))
    }
}

#[async_trait]
impl NodeAttestor for AwsIid {
    fn name(&self) -> &'static str {
        NAME
    }

    fn trusts_first_use(&self) -> bool {
        true
    }

    fn start(&self) {
        if let Some(accounts) = &self.accounts {
            accounts.start(&self.api);
        }
    }

    async fn attest(
        &self,
        payload: Vec<u8>,
        Node { now, .. }: Node,
        challenger: &mut dyn Challenger,
    ) -> Result<Attestation, AttestError> {
        let settings = &self.settings;
        let document = self.signers.verify(&payload)?;
        let (account, allowed) = (&document.account_id, &settings.allowed_account_ids);
        if !allowed.is_empty() && !allowed.iter().any(|id| id == ANY_ACCOUNT || id == account) {
            return Err(denied(format!(
                "account {account} is not in allowed_account_ids"
            )));
        }
        // A template that reads tags fails here. Its ID is known only after the call to EC2.
        let early_id = self.agent_id(&document, Value::Null).ok();
        if let Some(id) = &early_id {
            let unused = challenger.check_first_use(NAME, id).await;
            unused.map_err(AttestError::Conversation)?;
        }
        if let Some(accounts) = &self.accounts {
            accounts.check(&document.account_id, now).await?;
        }
        let (credentials, instance) = self.describe(&document, now).await?;
        if !settings.skip_block_device
            && !settings
                .account_ids_for_local_validation
                .contains(&document.account_id)
        {
            instance
                .block_device
                .as_ref()
                .or_internal("failed aws ec2 attestation")?;
        }
        let id = self.agent_id(&document, json!(instance.tags));
        let id = id.or_internal("failed to create spiffe ID")?;
        if early_id.is_none() {
            let unused = challenger.check_first_use(NAME, &id).await;
            unused.map_err(AttestError::Conversation)?;
        }

        let mut selectors = [document.selectors(), instance.selectors()].concat();
        if let Some(profile) = instance
            .profile
            .as_deref()
            .filter(|_| !settings.disable_instance_profile_selectors)
        {
            let request = [
                ("Action", "GetInstanceProfile"),
                ("InstanceProfileName", profile),
            ];
            let response = self
                .api
                .query(
                    Service::Iam,
                    &document.region,
                    Some(&credentials),
                    &request,
                    now,
                )
                .await;
            // The misspelling is SPIRE's.
            let roles = response
                .and_then(|xml| Ok(instance::roles(&xml)?))
                .or_internal("failed to get intance profile")?;
            selectors.extend(roles.iter().map(|arn| format!("iamrole:{arn}")));
        }
        Ok(attestation(NAME, id, selectors, false))
    }
}
