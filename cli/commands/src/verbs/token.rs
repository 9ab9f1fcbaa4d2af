//! `token`: join tokens.

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::spire::api::server::agent::v1::CreateJoinTokenRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use clap::{Args, Subcommand};

use super::invite::JOIN_TOKENS;
use crate::filter;
use crate::view::{Named, View};

/// The verbs of `token`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Generates a join token for an agent that you configure by hand; see also `invite host`
    Generate(Generate),
    /// Lists the unused join tokens, without their secrets; use `invite list`
    #[command(hide = true, after_help = "Example:\n  chancery token list")]
    List(Common),
    /// Shows an unused join token, without its secret; use `invite show`
    #[command(
        hide = true,
        after_help = "Example:\n  chancery token show 4f1c9a07d2b35e68"
    )]
    Show(Named),
}

/// `token`: join tokens.
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  chancery token generate -spiffeID spiffe://example.org/node -ttl 1h"
)]
pub(crate) struct Generate {
    /// Lifetime of the token, in seconds or such as 1h
    #[arg(long, value_name = "DURATION", value_parser = chancery_cli::seconds_or_number::<i64>, default_value_t = 600)]
    ttl: i64,
    /// Additional SPIFFE ID for the agent that uses the token; entries can name it as their parent
    #[arg(
        long = "spiffeID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    spiffe_id: String,
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        match self {
            Self::Generate(verb) => Session::run(&verb.common, host, async |session| {
                verb.generate(session).await
            }),
            Self::List(common) => Session::run(&common, host, async |session| {
                JOIN_TOKENS.print(session, View::List).await
            }),
            Self::Show(Named { name, common }) => Session::run(&common, host, async |session| {
                JOIN_TOKENS.print(session, View::Show(&name)).await
            }),
        }
    }
}

impl Generate {
    async fn generate(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let message = CreateJoinTokenRequest {
            ttl: i32::try_from(self.ttl).map_err(|_| CliError::Range {
                what: "TTL",
                value: self.ttl,
            })?,
            token: String::new(),
            agent_id: match &*self.spiffe_id {
                "" => None,
                id => Some(filter::only_id(id)?),
            },
        };
        let mut client = AgentClient::new(session.channel().await?);
        let call = client.create_join_token(request(message));
        let token = session.call(call).await?;
        session.print("spire.api.types.JoinToken", &token, || {
            let mut text = format!("Token: {}\n", token.value);
            if self.spiffe_id.is_empty() {
                text.push_str("Warning: Missing SPIFFE ID.\n");
            }
            Ok(text)
        })
    }
}
