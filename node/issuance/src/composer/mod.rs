//! CredentialComposer plugins: they change certificates and tokens before these are signed.
//!
//! A certificate or token is first prepared without them, so that an invalid request never counts
//! as a plugin's fault. Each plugin then receives the attributes that the one before it returned,
//! and each answer is checked. If a plugin fails, nothing is signed.

pub mod attributes;
pub mod claims;

use std::sync::Arc;

use chancery_base::errors::chain;
use chancery_identity::jwt_svid::JwtViolation;
use chancery_identity::x509_svid::{Facts, Profile};
use chancery_plugin::Plugin;
use chancery_plugin::sdk::server::credential_composer as api;
use chancery_plugin::sdk::server::credential_composer::credential_composer_client::CredentialComposerClient as Client;
use tonic::transport::Channel;
use tonic::{Code, Status};

use self::attributes::Composition;
use crate::issue::{CertificateDraft, IssueError, JwtDraft, Prepared, RequestDraft, Subject};

/// The configured plugins, in their order. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Composers(Arc<[Plugin]>);

impl FromIterator<Plugin> for Composers {
    fn from_iter<I: IntoIterator<Item = Plugin>>(plugins: I) -> Self {
        Self(plugins.into_iter().collect())
    }
}

// The futures of gRPC calls are large. They are boxed, so that they cost nothing without plugins.
impl Composers {
    /// Composes a CA certificate or an X.509-SVID.
    pub(crate) async fn certificate(
        &self,
        prepared: Prepared<CertificateDraft>,
    ) -> Result<Prepared<CertificateDraft>, IssueError> {
        if self.0.is_empty() {
            return Ok(prepared);
        }
        let draft = prepared.draft();
        let apply = |composition| prepared.composed(composition);
        let composed = match draft.profile().is_ca() {
            true => Box::pin(self.ca(draft.subject(), apply)).await?,
            false => Box::pin(self.svid(draft, apply)).await?,
        };
        Ok(composed.unwrap_or(prepared))
    }

    /// Composes the request for a CA certificate. The upstream CA decides what it takes from it.
    pub(crate) async fn request(
        &self,
        prepared: Prepared<RequestDraft>,
    ) -> Result<Prepared<RequestDraft>, IssueError> {
        let apply = |composition| prepared.composed(composition);
        let composed = self.ca(prepared.draft().subject(), apply).await?;
        Ok(composed.unwrap_or(prepared))
    }

    /// Composes a JWT-SVID.
    pub(crate) async fn jwt(
        &self,
        prepared: Prepared<JwtDraft>,
    ) -> Result<Prepared<JwtDraft>, IssueError> {
        if self.0.is_empty() {
            return Ok(prepared);
        }
        let composed = Box::pin(self.claims(&prepared)).await?;
        Ok(composed.unwrap_or(prepared))
    }

    /// `None`, here and below, if no plugin returned attributes.
    async fn ca<T>(
        &self,
        subject: &Subject,
        apply: impl Fn(Composition) -> Result<T, IssueError>,
    ) -> Result<Option<T>, IssueError> {
        let mut current = attributes::of_ca(subject);
        let mut composed = None;
        for plugin in self.0.iter() {
            let request = api::ComposeServerX509caRequest {
                attributes: Some(current.clone()),
            };
            let call = |channel| async {
                let response = Client::new(channel).compose_server_x509ca(request).await?;
                Ok(response.into_inner().attributes)
            };
            if let Some(answer) = ask(plugin, call).await? {
                composed = Some(checked(plugin, attributes::read_ca(&answer), &apply)?);
                current = answer;
            }
        }
        Ok(composed)
    }

    async fn svid<T>(
        &self,
        draft: &CertificateDraft,
        apply: impl Fn(Composition) -> Result<T, IssueError>,
    ) -> Result<Option<T>, IssueError> {
        let mut current = attributes::of_svid(draft.subject(), draft.profile().dns_names());
        let mut composed = None;
        for plugin in self.0.iter() {
            let sent = current.clone();
            let call = |channel| compose_svid(channel, draft.profile(), draft.facts(), sent);
            if let Some(answer) = ask(plugin, call).await? {
                composed = Some(checked(plugin, attributes::read_svid(&answer), &apply)?);
                current = answer;
            }
        }
        Ok(composed)
    }

    async fn claims(
        &self,
        prepared: &Prepared<JwtDraft>,
    ) -> Result<Option<Prepared<JwtDraft>>, IssueError> {
        let default = prepared.draft().claims();
        let mut current = claims::to_attributes(default.to_json());
        let mut composed = None;
        for plugin in self.0.iter() {
            let request = api::ComposeWorkloadJwtsvidRequest {
                attributes: Some(current.clone()),
                spiffe_id: default.subject().to_string(),
            };
            let call = |channel| async {
                let mut client = Client::new(channel);
                let response = client.compose_workload_jwtsvid(request).await?;
                Ok(response.into_inner().attributes)
            };
            if let Some(answer) = ask(plugin, call).await? {
                let apply = |claims| prepared.composed(&claims);
                composed = Some(checked(plugin, claims::read(&answer), apply)?);
                current = answer;
            }
        }
        Ok(composed)
    }
}

async fn compose_svid(
    channel: Channel,
    profile: &Profile,
    facts: &Facts,
    attributes: api::X509svidAttributes,
) -> Result<Option<api::X509svidAttributes>, Status> {
    let mut client = Client::new(channel);
    let (attributes, spiffe_id) = (Some(attributes), facts.id.to_string());
    let public_key = facts.public_key.spki_der().to_vec();
    Ok(match profile {
        Profile::Server => {
            let request = api::ComposeServerX509svidRequest { attributes };
            let response = client.compose_server_x509svid(request).await?;
            response.into_inner().attributes
        }
        Profile::Agent => {
            let request = api::ComposeAgentX509svidRequest {
                attributes,
                spiffe_id,
                public_key,
            };
            let response = client.compose_agent_x509svid(request).await?;
            response.into_inner().attributes
        }
        _ => {
            let request = api::ComposeWorkloadX509svidRequest {
                attributes,
                spiffe_id,
                public_key,
            };
            let response = client.compose_workload_x509svid(request).await?;
            response.into_inner().attributes
        }
    })
}

/// Calls a plugin. One that does not implement the method leaves the attributes unchanged.
async fn ask<A, F>(
    plugin: &Plugin,
    call: impl FnOnce(Channel) -> F,
) -> Result<Option<A>, IssueError>
where
    F: Future<Output = Result<Option<A>, Status>>,
{
    match plugin.call(call).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        answer => answer.map_err(|status| failed(&status)),
    }
}

/// Applies a plugin's answer, and reports the plugin if the answer or the result is invalid.
fn checked<A, T>(
    plugin: &Plugin,
    answer: Result<A, String>,
    apply: impl Fn(A) -> Result<T, IssueError>,
) -> Result<T, IssueError> {
    let why = match answer.map(apply) {
        Ok(Ok(composed)) => return Ok(composed),
        // A workload chooses the audience, and must not be able to restart the plugin with it.
        Ok(Err(error @ IssueError::Jwt(JwtViolation::TooLarge))) => return Err(error),
        Ok(Err(error)) => chain(&error),
        Err(why) => why,
    };
    Err(failed(&plugin.invalid(why)))
}

fn failed(status: &Status) -> IssueError {
    IssueError::Composer {
        message: status.message().to_owned(),
        is_unavailable: status.code() == Code::Unavailable,
    }
}
