//! Shows what a removal would delete, and carries it out only if the person agrees.

use chancery_admin_client::error::CliError;
use chancery_admin_client::input;
use chancery_admin_client::session::Session;
use chancery_api::chancery::host::v1::Removal;
use chancery_base::printable;
use clap::Args;

const MESSAGE: &str = "chancery.host.v1.Removal";

/// The flags of a verb that removes things.
#[derive(Debug, Args)]
pub(crate) struct Consent {
    /// Does not ask before it removes them
    #[arg(long)]
    yes: bool,
    /// Only prints what it would remove
    #[arg(long = "dryRun", conflicts_with = "yes")]
    dry_run: bool,
}

impl Consent {
    /// `remove` calls the server, for a dry run if its argument is true.
    pub(crate) async fn run<F: Future<Output = Result<tonic::Response<Removal>, tonic::Status>>>(
        &self,
        session: &mut Session<'_, '_>,
        done: &str,
        remove: impl Fn(bool) -> F,
    ) -> Result<(), CliError> {
        if !self.yes {
            let plan = session
                .call(remove(true))
                .await
                .map_err(super::hosts::plain)?;
            let shown = text("This would remove:", &plan);
            if self.dry_run {
                return session.print(MESSAGE, &plan, || Ok(shown));
            }
            session.err(&shown)?;
            if !(session.stderr_is_terminal() && input::confirms("Remove them?", session.host())?) {
                return Err(CliError::Message(
                    "nothing was removed; add -yes to remove them".to_owned(),
                ));
            }
        }
        let removed = session
            .call(remove(false))
            .await
            .map_err(super::hosts::plain)?;
        session.print(MESSAGE, &removed, || Ok(text(done, &removed)))
    }
}

fn text(heading: &str, removal: &Removal) -> String {
    let mut lines = vec![printable(heading).into_owned()];
    for kind in &removal.removed {
        lines.push(format!("  {} ({}):", printable(&kind.kind), kind.count));
        lines.extend(
            kind.names
                .iter()
                .map(|name| format!("    {}", printable(name))),
        );
        let more = kind.count.saturating_sub(kind.names.len() as u64);
        lines.extend((more > 0).then(|| format!("    and {more} more")));
    }
    lines.extend(
        removal
            .notes
            .iter()
            .map(|note| printable(note).into_owned()),
    );
    lines.join("\n") + "\n"
}
