//! `config show` and `config reload`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::input;
use chancery_admin_client::session::{Common, Session, request};
use chancery_admin_client::text;
use chancery_api::chancery::settings::v1 as api;
use chancery_api::chancery::settings::v1::settings_client::SettingsClient;
use chancery_base::printable;
use clap::Subcommand;

/// The verbs of `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Shows the values in force on all servers
    #[command(after_help = "Examples:\n  chancery config show\n  chancery config show -changed")]
    Show {
        /// Only the keys that do not have their default
        #[arg(long)]
        changed: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Checks the file of every server, and applies what needs no restart
    #[command(after_help = "Example:\n  chancery config reload\n\n\
        It applies administrators, sign-in providers, rate limits and lifetimes of SVIDs. It fails if it cannot reach every server.")]
    Reload {
        /// Only checks the files, and prints what would change
        #[arg(long = "dryRun")]
        dry_run: bool,
        #[command(flatten)]
        common: Common,
    },
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        match self {
            Self::Show { changed, common } => {
                Session::run(&common, host, async |session| show(session, changed).await)
            }
            Self::Reload { dry_run, common } => Session::run(&common, host, async |session| {
                reload(session, dry_run).await
            }),
        }
    }
}

async fn show(session: &mut Session<'_, '_>, changed: bool) -> Result<(), CliError> {
    let mut client = SettingsClient::new(session.channel().await?);
    let response = session
        .call(client.get_settings(request(api::GetSettingsRequest { changed })))
        .await?;
    let paint = session.paint();
    session.print(
        "chancery.settings.v1.GetSettingsResponse",
        &response,
        || {
            let rows = response.settings.iter().map(|s| {
                vec![
                    s.key.clone(),
                    if s.differs {
                        format!("{}, DIFFERS", s.scope)
                    } else {
                        s.scope.clone()
                    },
                    s.nodes.join(","),
                    text::or(&s.value, "-"),
                ]
            });
            Ok(text::headed_table(
                &["KEY", "SCOPE", "NODES", "VALUE"],
                rows,
                paint,
            ))
        },
    )?;
    let unknown = response
        .unknown_nodes
        .iter()
        .map(|node| format!("the settings of node {node} are unknown: it does not answer"));
    input::warn(&Vec::from_iter(unknown), session.host())
}

async fn reload(session: &mut Session<'_, '_>, dry_run: bool) -> Result<(), CliError> {
    let mut client = SettingsClient::new(session.channel().await?);
    let response = session
        .call(client.reload(request(api::ReloadRequest { dry_run })))
        .await?;
    let nodes = &response.nodes;
    session.print("chancery.settings.v1.ReloadResponse", &response, || {
        Ok(nodes.iter().map(lines).collect())
    })?;
    if nodes.iter().any(|node| !node.problems.is_empty()) {
        return Err(CliError::Batch(
            match nodes.iter().any(|node| node.applied) {
                true => "not every node has applied its file; correct it, and reload again",
                false => "no node has changed anything; correct the files, and reload again",
            },
        ));
    }
    match nodes.iter().all(|node| node.missed.is_empty()) {
        true => Ok(()),
        false => Err(CliError::Batch(
            "a node was missed, and may have its old settings; restart it, or reload again",
        )),
    }
}

fn lines(node: &api::NodeReload) -> String {
    let mut lines = node.problems.clone();
    for (label, text) in [
        ("missed", node.missed.clone()),
        (
            if node.applied {
                "applied"
            } else {
                "would apply"
            },
            node.changed.join(", "),
        ),
        ("needs a restart", node.needs_restart.join(", ")),
    ] {
        lines.extend((!text.is_empty()).then(|| format!("{label}: {text}")));
    }
    if lines.is_empty() {
        lines.push("no change".to_owned());
    }
    lines
        .iter()
        .map(|line| format!("node {}: {}\n", printable(&node.node), printable(line)))
        .collect()
}
