use std::time::Duration;

use anyhow::{Context as _, bail};
use chancery_api::chancery::explain::v1::processes_client::ProcessesClient;
use chancery_api::chancery::explain::v1::{ExplainProcessRequest, Explanation, Finding};
use chancery_client::workload as client;
use chancery_explain::{has_identity, is_secret, shell_word};
use clap::Args;
use serde_json::{Value, json};
use tonic::Code;

use super::api::{Output, json_line};
use super::{print, socket};

/// An attestor may wait for the kubelet.
const LIMIT: Duration = Duration::from_secs(60);

#[derive(Args)]
#[command(after_help = "Examples:\n  \
chancery-agent explain\n  \
chancery-agent explain -pid 4242\n  \
sudo chancery-agent explain -pid 4242 -spiffeID spiffe://example.org/web\n\n\
Every user can ask about their own processes. Root and the agent's own user can ask about all, and also see the entries \
that nearly match. The agent knows only its own entries; `chancery explain` also finds \
those with another parent.")]
pub(super) struct Explain {
    #[command(flatten)]
    socket: socket::SocketFlags,
    /// The process, by its ID in the agent's PID namespace; by default this command itself
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pid: Option<i32>,
    /// The identity that you expect; only its entries are listed as the nearest
    #[arg(long = "spiffeID", value_name = "ID")]
    spiffe_id: Option<String>,
    /// Format of the output: pretty or json
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "pretty",
        hide_possible_values = true
    )]
    output: Output,
}

impl Explain {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let mut client = ProcessesClient::new(client::connect(&self.socket.find()?).await?);
        let call = client.explain_process(ExplainProcessRequest {
            pid: self.pid.unwrap_or(0),
            spiffe_id: self.spiffe_id.clone().unwrap_or_default(),
        });
        let answer = tokio::time::timeout(LIMIT, call).await;
        let explanation = match answer.with_context(|| format!("no answer within {LIMIT:?}"))? {
            Ok(answer) => answer.into_inner(),
            Err(status) if status.code() == Code::Unimplemented => {
                bail!(
                    "this agent cannot explain: it is SPIRE's agent, or too old; use `chancery explain`"
                )
            }
            Err(status) => bail!("{}", status.message()),
        };
        if self.output == Output::Json {
            return print(&json_line(as_json(&explanation)));
        }
        print(&chancery_explain::text(&explanation))?;
        match !has_identity(&explanation, self.spiffe_id.as_deref().unwrap_or_default()) {
            true => print(&format!(
                "\nThe agent knows only its own entries. To search all of them, run:\n  {}\n",
                self.server_command(&explanation)
            )),
            false => Ok(()),
        }
    }

    fn server_command(&self, explanation: &Explanation) -> String {
        let flag = |name: &str, value: &String| format!(" -{name} {}", shell_word(value));
        let selectors = explanation
            .selectors
            .iter()
            .filter(|selector| !is_secret(selector));
        let flags = self.spiffe_id.iter().map(|id| flag("spiffeID", id));
        let flags: String = flags
            .chain(selectors.map(|selector| flag("selector", selector)))
            .collect();
        format!(
            "chancery explain{}{flags}",
            flag("agent", &explanation.agent_id)
        )
    }
}

/// The same fields as `chancery explain` prints.
fn as_json(explanation: &Explanation) -> Value {
    let findings = |findings: &[Finding]| -> Vec<Value> {
        let finding = |f: &Finding| json!({"entry_id": f.entry_id, "spiffe_id": f.spiffe_id, "obstacle": f.obstacle, "detail": f.detail});
        findings.iter().map(finding).collect()
    };
    json!({
        "agent_id": explanation.agent_id,
        "selectors": explanation.selectors,
        "matches": findings(&explanation.matches),
        "nearest": findings(&explanation.nearest),
        "notes": explanation.notes,
    })
}
