//! `aws_iid`: the agent sends the instance identity document of its EC2 instance.

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::attestor::to_json;
use super::metadata::Metadata;
use super::{AttestorError, NoChallenges, NodeAttestor, Session};

/// Name of the method.
pub const NAME: &str = "aws_iid";

/// The attestor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwsIid {
    /// EC2's instance metadata service.
    pub metadata: Metadata,
}

/// The first message.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Payload {
    /// The instance identity document: JSON.
    pub document: String,
    /// Its RSA-1024 signature, in base64.
    pub signature: String,
    /// PKCS#7 with the document and its RSA-2048 signature, in base64.
    pub rsa2048: String,
}

#[async_trait]
impl NodeAttestor for AwsIid {
    fn name(&self) -> &str {
        NAME
    }

    fn uses_quota(&self) -> bool {
        true
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        let page = |name: &str| format!("/latest/dynamic/instance-identity/{name}");
        let mut session = self.metadata.ec2_session();
        let payload = Payload {
            document: session.get(&page("document")).await?,
            signature: session.get(&page("signature")).await?,
            rsa2048: session.get(&page("rsa2048")).await?,
        };
        Ok((to_json(&payload)?, Box::new(NoChallenges)))
    }
}
