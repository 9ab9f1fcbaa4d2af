//! `apply`.

use std::io::Read as _;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::progress::Progress;
use chancery_admin_client::session::{Session, request};
use clap::Args;

use super::plan::{self, SetPlan};
use super::{PlanFlags, client, files, print, steps};

/// Longest answer to the question.
const ANSWER_BYTES_MAX: u64 = 64;

/// `apply`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery apply identities/ -prune\n  \
    chancery export | chancery apply - -adopt -yes\n\n\
    Up to 2,000 changes of a set are made all or not at all. Of more, creations come first and deletions last; \
    after an interruption, run the command again.")]
pub(crate) struct Apply {
    /// Applies the plan without asking
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    flags: PlanFlags,
}

impl Apply {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        if !self.yes
            && self
                .flags
                .paths
                .iter()
                .any(|path| files::is_standard_input(path))
        {
            return Err(CliError::Flags(
                "standard input has the file, so it cannot confirm the plan; pass -yes",
            ));
        }
        let manifest = files::read(&self.flags.paths, host)?;
        Session::run(&self.flags.common, host, async |session| {
            let mut plans = plan::make(session, &manifest, &self.flags).await?;
            print::plans(session, &plans, self.flags.all)?;
            plans.retain(|plan| !plan.changes.is_empty());
            if !plans.is_empty() && !self.yes {
                confirm(session)?;
            }
            for plan in &plans {
                apply(session, plan).await?;
                let done = format!(
                    "Applied set {}: {}.\n",
                    plan.name,
                    print::counts(plan, true)
                );
                // With JSON, standard output has only the plan.
                match session.is_json() {
                    true => session.err(&done)?,
                    false => session.out(&done)?,
                }
            }
            Ok(())
        })
    }
}

fn confirm(session: &mut Session<'_, '_>) -> Result<(), CliError> {
    let server = session.server();
    session.err(&format!(
        "\nApply this plan to the cluster at {server}? [y/N] "
    ))?;
    let (mut answer, mut byte) = (Vec::new(), [0]);
    let mut stdin = (&mut *session.host().stdin).take(ANSWER_BYTES_MAX);
    while stdin.read_exact(&mut byte).is_ok() && byte != *b"\n" {
        answer.extend(byte);
    }
    if byte != *b"\n" {
        session.err("\n")?;
    }
    match answer.trim_ascii().to_ascii_lowercase().as_slice() {
        b"y" | b"yes" => Ok(()),
        _ => Err(CliError::Flags(
            "the plan was not confirmed, so nothing was changed; in a script, pass -yes",
        )),
    }
}

async fn apply(session: &mut Session<'_, '_>, plan: &SetPlan<'_>) -> Result<(), CliError> {
    // A new connection: the question may have taken long.
    let (mut client, steps) = (client(session).await?, steps::steps(&plan.changes));
    let total = plan.changes.len();
    let mut progress =
        (steps.len() > 1).then(|| Progress::start("changes applied", total as u64, session));
    let mut revision = plan.revision.unwrap_or(0);
    for step in steps {
        let (done, count) = (step.start, step.len());
        let call = client.apply_changes(request(steps::message(plan, step, revision)));
        revision = match session.call(call).await {
            Ok(answer) => answer.revision,
            Err(error) => {
                if done > 0 && session.stderr_is_terminal() {
                    session.err("\n")?;
                }
                let doing = match done {
                    0 => format!("cannot apply set {}", plan.name),
                    _ => format!(
                        "set {} has {done} of {total} changes; run the command again for the others",
                        plan.name
                    ),
                };
                return Err(CliError::While {
                    doing,
                    source: Box::new(error),
                });
            }
        };
        progress
            .as_mut()
            .map_or(Ok(()), |progress| progress.add(count, session))?;
    }
    progress.map_or(Ok(()), |progress| progress.finish(session))
}
