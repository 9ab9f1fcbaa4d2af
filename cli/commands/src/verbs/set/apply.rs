//! `apply`.

use std::collections::HashSet;
use std::ops::Range;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::input;
use chancery_admin_client::progress::Progress;
use chancery_admin_client::session::{Session, request};
use chancery_api::chancery::set::v1::GetDifferencesRequest;
use chancery_api::chancery::set::v1::sets_client::SetsClient;
use clap::Args;

use super::plan::{self, SetPlan};
use super::schedule::{self, Part};
use super::{PlanFlags, client, files, print, steps, undeclared};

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
    /// Only prints the plan; unlike `plan`, it exits with 0 if there are differences
    #[arg(long = "dryRun")]
    dry_run: bool,
    #[command(flatten)]
    flags: PlanFlags,
}

impl Apply {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        if !self.yes
            && !self.dry_run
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
        let manifest = files::read(&self.flags, host)?;
        Session::run(&self.flags.common, host, async |session| {
            let mut plans = plan::make(session, &manifest, &self.flags).await?;
            print::plans(session, &plans, self.flags.all)?;
            let left = undeclared::report(session, &manifest, &self.flags).await?;
            if self.dry_run {
                return session.err("Nothing was changed, because of -dryRun.\n");
            }
            plans.retain(|plan| !plan.changes.is_empty());
            if !plans.is_empty() && !self.yes {
                confirm(session)?;
            }
            apply_all(session, &plans).await?;
            match left.is_empty() {
                true => Ok(()),
                false => Err(CliError::Flags(
                    "the files are applied, but sets of -owns have no file; delete them with -pruneSet",
                )),
            }
        })
    }
}

async fn apply_all(session: &mut Session<'_, '_>, plans: &[SetPlan<'_>]) -> Result<(), CliError> {
    if plans.is_empty() {
        return Ok(());
    }
    // A new connection: the question may have taken long.
    let mut client = client(session).await?;
    let all = || plans.iter().flat_map(|plan| &plan.changes);
    let adopted_from: HashSet<_> = all().map(|change| change.from_set.as_str()).collect();
    let mut revisions = Vec::from_iter(plans.iter().map(|plan| plan.revision.unwrap_or(0)));
    let total = all().count();
    let mut done = 0;
    for Part { plan, changes } in schedule::parts(plans) {
        let revision = &mut revisions[plan];
        let plan = &plans[plan];
        if changes.start == 0
            && adopted_from.contains(plan.name)
            && is_empty(session, &mut client, plan.name).await?
        {
            *revision = 0;
        }
        done += changes.len();
        let is_last = changes.end == plan.changes.len();
        *revision = apply(session, &mut client, plan, changes, *revision).await?;
        if is_last {
            session.host().bar().erase();
            print_done(session, plan)?;
        } else {
            session.host().bar().show("changes applied", done, total);
        }
    }
    Ok(())
}

/// A set has no revision after other sets have adopted all its objects.
async fn is_empty(
    session: &mut Session<'_, '_>,
    client: &mut SetsClient<Channel>,
    set: &str,
) -> Result<bool, CliError> {
    let call = client.get_differences(request(GetDifferencesRequest {
        set: set.to_owned(),
        ..Default::default()
    }));
    Ok(session.call(call).await?.revision == 0)
}

fn print_done(session: &mut Session<'_, '_>, plan: &SetPlan<'_>) -> Result<(), CliError> {
    let done = format!(
        "Applied set {}: {}.\n",
        plan.name,
        print::counts(plan, true)
    );
    // With JSON, standard output has only the plan.
    match session.is_json() {
        true => session.err(&done),
        false => session.out(&done),
    }
}

fn confirm(session: &mut Session<'_, '_>) -> Result<(), CliError> {
    let server = session.server();
    match input::confirms(
        &format!("\nApply this plan to the cluster at {server}?"),
        session.host(),
    )? {
        true => Ok(()),
        false => Err(CliError::Flags(
            "the plan was not confirmed, so nothing was changed; in a script, pass -yes",
        )),
    }
}

/// Makes a part of the changes. Returns the set's new revision.
async fn apply(
    session: &mut Session<'_, '_>,
    client: &mut SetsClient<Channel>,
    plan: &SetPlan<'_>,
    part: Range<usize>,
    mut revision: u64,
) -> Result<u64, CliError> {
    let steps = steps::steps(&plan.changes[part.clone()]);
    let total = plan.changes.len();
    let mut progress =
        (steps.len() > 1).then(|| Progress::start("changes applied", part.len() as u64, session));
    for step in steps {
        let (done, count) = (part.start + step.start, step.len());
        let call =
            client.apply_changes(request(steps::message(plan, done..done + count, revision)));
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
    progress.map_or(Ok(()), |progress| progress.finish(session))?;
    Ok(revision)
}
