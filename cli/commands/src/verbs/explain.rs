//! `explain`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::inspect::v1::GetExplanationRequest;
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use clap::Args;

use crate::filter;

/// `explain`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery explain -agent spiffe://example.org/node -selector unix:uid:1000 -selector unix:gid:1000\n  \
    chancery explain -agent spiffe://example.org/node -selector unix:uid:1000 -spiffeID spiffe://example.org/web\n  \
    chancery explain -platform github -selector token:repository_id:4711\n\n\
    On the agent's host, `chancery-agent explain -pid N` finds the selectors of a process.")]
pub(crate) struct Explain {
    /// SPIFFE ID of the agent, or its name in `host list`
    #[arg(long, value_name = "ID", required_unless_present = "platform")]
    agent: Option<String>,
    /// Name of the platform of a CI job or function, in place of an agent
    #[arg(long, value_name = "NAME", conflicts_with = "agent")]
    platform: Option<String>,
    /// A selector of the process, type:value; may be repeated
    #[arg(long, value_name = "SELECTOR", required = true)]
    selector: Vec<String>,
    /// The identity that you expect; only its entries are listed as the nearest
    #[arg(long = "spiffeID", value_name = "ID")]
    spiffe_id: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl Explain {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        filter::selectors(&self.selector)?;
        Session::run(&self.common, host, async |session| {
            let mut client = InspectClient::new(session.channel().await?);
            let call = client.get_explanation(request(GetExplanationRequest {
                agent_id: match &self.platform {
                    Some(name) => format!("/spire/platform/{name}"),
                    None => self.agent.clone().unwrap_or_default(),
                },
                selectors: self.selector.clone(),
                spiffe_id: self.spiffe_id.clone().unwrap_or_default(),
            }));
            let explanation = session.call(call).await?;
            let pretty = || Ok(chancery_explain::text(&explanation));
            session.print("chancery.explain.v1.Explanation", &explanation, pretty)
        })
    }
}
