//! A `NodeAttestor` plugin as the agent's attestor.

use async_trait::async_trait;
use chancery_client::attest::{AttestorError, NodeAttestor, Session};
use chancery_plugin::sdk::agent::node_attestor::node_attestor_client::NodeAttestorClient;
use chancery_plugin::sdk::agent::node_attestor::payload_or_challenge_response::Data;
use chancery_plugin::sdk::agent::node_attestor::{Challenge, PayloadOrChallengeResponse};
use chancery_plugin::{Conversation, Plugin};
use tonic::Status;

pub(super) struct PluginAttestor(pub(super) Plugin);

struct PluginSession<'a> {
    attestor: &'a PluginAttestor,
    conversation: Conversation<Challenge, PayloadOrChallengeResponse>,
}

impl PluginAttestor {
    /// Without the prefix, which the caller adds for all attestors.
    fn error(&self, status: Status) -> AttestorError {
        let prefix = format!("nodeattestor({}): ", self.name());
        let message = status.message();
        AttestorError(message.strip_prefix(&prefix).unwrap_or(message).to_owned())
    }

    fn invalid(&self, why: &str) -> AttestorError {
        self.error(self.0.invalid(why))
    }
}

#[async_trait]
impl NodeAttestor for PluginAttestor {
    fn name(&self) -> &str {
        self.0.name()
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        let open = Conversation::open(&self.0, None, async |channel, challenges| {
            let mut client = NodeAttestorClient::new(channel);
            client.aid_attestation(challenges).await
        });
        let (conversation, first) = open.await.map_err(|status| self.error(status))?;
        let session = PluginSession {
            attestor: self,
            conversation,
        };
        match first.map(|first| first.data) {
            Some(Some(Data::Payload(data))) if !data.is_empty() => Ok((data, Box::new(session))),
            Some(_) => Err(self.invalid("plugin response missing attestation payload")),
            None => Err(self.invalid("plugin closed stream before returning attestation data")),
        }
    }
}

#[async_trait]
impl Session for PluginSession<'_> {
    async fn answer(&mut self, challenge: &[u8]) -> Result<Vec<u8>, AttestorError> {
        let (attestor, challenge) = (self.attestor, challenge.to_vec());
        let response = self.conversation.exchange(Challenge { challenge }).await;
        let response = response.map_err(|status| attestor.error(status))?;
        match response.map(|response| response.data) {
            Some(Some(Data::ChallengeResponse(data))) if !data.is_empty() => Ok(data),
            Some(_) => Err(attestor.invalid("plugin response missing challenge response")),
            None => Err(attestor.invalid("plugin closed stream before handling the challenge")),
        }
    }
}
