//! `swarm renew`. An identity keeps its key, so that its files always fit together.

use std::path::{Path, PathBuf};

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::swarm::v1::minter_client::MinterClient;
use chancery_api::chancery::swarm::v1::{ExtendRequest, MintResponse, RenewRequest};
use chancery_identity::swarm::RENEW_METHOD;
use clap::Args;

use super::folder::{self, Agent, Credentials};
use super::mint::{Minted, minter};
use super::retry::Retry;
use super::{Kind, pretty, seconds};

/// `swarm renew`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery swarm renew agents/*\n  \
    chancery swarm renew agents/SEGMENT -tokenAudience https://as.example\n  \
    chancery swarm renew agents/* -userTokenFile token\n\n\
    An identity needs a WIT-SVID that has not expired, and can be renewed until its lifetime ends. One that acts for a \
    user ends with the user's token, unless its minter passes a fresh one.")]
pub(crate) struct Renew {
    /// Folder of one identity
    #[arg(value_name = "DIR", required = true)]
    folders: Vec<PathBuf>,
    /// Lifetime of the credentials, such as 1m; by default, and at most, that of the current WIT-SVID
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    ttl: Option<u32>,
    /// Audience of the JWT-SVID and WAG; by default their current one
    #[arg(long = "tokenAudience", value_name = "NAME")]
    token_audience: Option<String>,
    /// Resource of the access token; by default its current one
    #[arg(long = "tokenResource", value_name = "URL")]
    token_resource: Option<String>,
    /// File with a fresh access token of their user, which extends them; - reads standard input. It must have all
    /// their scopes
    #[arg(long = "userTokenFile", value_name = "FILE")]
    user_token_file: Option<String>,
    #[command(flatten)]
    retry: Retry,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Renew {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let user_token = self
            .user_token_file
            .as_deref()
            .map(|path| folder::user_token(path, session))
            .transpose()?;
        let user_token = user_token.as_ref().map(|token| token.as_str());
        let mut client = minter(session).await?;
        let mut renewed = Minted::default();
        for folder in &self.folders {
            let error = match self.renew(session, &mut client, folder, user_token).await {
                Ok((credentials, response)) => {
                    if user_token.is_some() && self.folders.len() == 1 {
                        (renewed.user, renewed.scopes) = (response.user, response.scopes);
                    }
                    renewed.identities.push(credentials);
                    continue;
                }
                Err(error) if self.folders.len() == 1 => return Err(error),
                Err(error) => error,
            };
            let is_server_gone = matches!(
                error,
                CliError::Lost { .. } | CliError::NoAnswer { .. } | CliError::NoNode(_)
            );
            let error = CliError::While {
                doing: format!("Failed to renew {}", folder.display()),
                source: Box::new(error),
            };
            session.err(&format!("{}\n", error.with_causes()))?;
            if is_server_gone {
                break;
            }
        }
        if !renewed.identities.is_empty() {
            renewed.print(user_token.map_or("Renewed", |_| "Extended"), session)?;
        }
        let expiry = user_token.and_then(folder::expiry);
        let ends_earlier = |identity: &&Credentials| Some(identity.ends_at) < expiry;
        if let limited @ 1.. = renewed.identities.iter().filter(ends_earlier).count() {
            session.err(&format!(
                "warning: {} will end before the user's token, and cannot be extended again; for longer tasks, raise -lifetime \
                 of the swarm or of the mint\n",
                pretty::identities(limited)
            ))?;
        }
        match self.folders.len() - renewed.identities.len() {
            0 => Ok(()),
            failed => Err(CliError::Message(format!(
                "failed to renew {}",
                pretty::identities(failed)
            ))),
        }
    }

    /// Also returns the rest of the response.
    async fn renew(
        &self,
        session: &mut Session<'_, '_>,
        client: &mut MinterClient<Channel>,
        folder: &Path,
        user_token: Option<&str>,
    ) -> Result<(Credentials, MintResponse), CliError> {
        let agent = Agent::read(folder)?;
        let kinds = agent.kinds();
        let bundle_pem = folder::bundle_pem(session, &kinds).await?;
        let audience = self.token_audience.clone();
        let audience = audience.or_else(|| agent.audience(&[Kind::Jwt, Kind::Wag]));
        let resource = self
            .token_resource
            .clone()
            .or_else(|| agent.audience(&[Kind::Access]));
        let message = || {
            let mut request = RenewRequest {
                proof: None,
                kinds: Kind::numbers(&kinds),
                public_key: Vec::new(),
                ttl: self.ttl.unwrap_or(0),
                token_audience: audience.clone().unwrap_or_default(),
                token_resource: resource.clone().unwrap_or_default(),
            };
            request.proof = Some(agent.proof(RENEW_METHOD, &request)?);
            Ok(request)
        };
        let send = async |message: RenewRequest| match user_token {
            None => client.renew(request(message)).await,
            Some(token) => {
                let extension = ExtendRequest {
                    renewal: Some(message),
                    subject_token: token.to_owned(),
                };
                client.extend(request(extension)).await
            }
        };
        let mut renewed = self.retry.call(session, message, send).await?;
        let identity = renewed.identities.pop().ok_or_else(CliError::no_result)?;
        let credentials = Credentials::new(identity, None)?.replace_in(folder, &bundle_pem)?;
        Ok((credentials, renewed))
    }
}
