//! `plan`, `apply`, `export` and `schema`: objects that files declare.

mod apply;
mod export;
mod files;
mod first_identity;
mod list;
mod order;
mod plan;
mod print;
mod schedule;
mod selector_tree;
mod sorted_entries;
mod steps;
mod undeclared;
mod warnings;

use std::path::PathBuf;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Format, Session, request};
use chancery_admin_client::{output, text};
use chancery_api::chancery::set::v1::sets_client::SetsClient;
use chancery_api::chancery::set::v1::{Kind, ListObjectsRequest, ListObjectsResponse};
use chancery_manifest::Manifest;
use clap::Args;

pub(crate) use self::apply::Apply;
pub(crate) use self::export::Export;
pub(crate) use self::list::Verb;

/// `plan`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery plan identities/\n  \
    chancery plan shop.yaml -prune -output json\n\n\
    The exit code is 0 without differences, 2 with differences, and 1 after an error.")]
pub(crate) struct Plan {
    /// Only checks the files, and calls no cluster
    #[arg(long, conflicts_with_all = ["pruned_sets", "owns"])]
    offline: bool,
    #[command(flatten)]
    flags: PlanFlags,
}

/// The flags of `plan` and `apply`.
#[derive(Debug, Args)]
struct PlanFlags {
    /// YAML or JSON files, or folders with such files; - reads standard input
    #[arg(value_name = "PATH", required_unless_present = "pruned_sets")]
    paths: Vec<PathBuf>,
    /// Deletes the objects of these sets that the files no longer declare
    #[arg(long)]
    prune: bool,
    /// Deletes all objects of this set, which no file declares; may be repeated
    #[arg(long = "pruneSet", value_name = "NAME")]
    pruned_sets: Vec<String>,
    /// Fails if the cluster has such a set and no file declares it: a name, or the start of one and *; may be repeated
    #[arg(long, value_name = "PATTERN")]
    owns: Vec<String>,
    /// Takes objects that exist already into the set that declares them
    #[arg(long)]
    adopt: bool,
    /// Lets a changed entry become the first identity of processes that have another one now
    #[arg(long = "changeFirstIdentity")]
    change_first_identity: bool,
    /// Prints every change, not only the first 50 of each action
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    common: Common,
}

/// `schema`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery schema > set.schema.json\n\n\
    Then begin a YAML file with `# yaml-language-server: $schema=set.schema.json`.")]
pub(crate) struct Schema {}

impl Plan {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let manifest = files::read(&self.flags, host)?;
        if self.offline {
            return self.check(&manifest, host);
        }
        Session::run(&self.flags.common, host, async |session| {
            let plans = plan::make(session, &manifest, &self.flags).await?;
            print::plans(session, &plans, self.flags.all)?;
            let left = undeclared::report(session, &manifest, &self.flags).await?;
            match left.is_empty() && plans.iter().all(|plan| plan.changes.is_empty()) {
                true => Ok(()),
                false => Err(CliError::Differences),
            }
        })
    }

    fn check(&self, manifest: &Manifest, host: &mut Host<'_>) -> Result<(), CliError> {
        if !manifest.problems.is_empty() {
            return Err(plan::error(manifest.problems.clone()));
        }
        warnings::of_files(manifest, host)?;
        let (sets, objects) = (
            manifest.sets.len(),
            manifest.sets.values().map(|set| set.objects.len()).sum(),
        );
        host.out(&match self.flags.common.output {
            Format::Json => output::value_json(&serde_json::json!({"sets": sets, "objects": objects}))?,
            Format::Pretty | Format::Table => format!(
                "The files declare {} in {}. Only a cluster can check roles, limits and references.\n",
                text::count(objects, "object", "objects"),
                text::count(sets, "set", "sets")
            ),
        })
    }
}

impl Schema {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        host.out(&chancery_manifest::schema())
    }
}

async fn client(session: &Session<'_, '_>) -> Result<SetsClient<Channel>, CliError> {
    let channel = session.channel().await?;
    Ok(SetsClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX))
}

/// Calls `each` with every page of the objects of one kind in a set.
async fn for_each_page(
    session: &mut Session<'_, '_>,
    (set, kind): (&str, Kind),
    names_only: bool,
    each: impl FnMut(&mut Session<'_, '_>, ListObjectsResponse) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let first = ListObjectsRequest {
        set: set.to_owned(),
        kind: kind.into(),
        names_only,
        ..ListObjectsRequest::default()
    };
    list_objects(session, first, each).await
}

/// Calls `each` with the page that `next` asks for, and with all later ones.
async fn list_objects(
    session: &mut Session<'_, '_>,
    mut next: ListObjectsRequest,
    mut each: impl FnMut(&mut Session<'_, '_>, ListObjectsResponse) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut client = client(session).await?;
    loop {
        let call = client.list_objects(request(next.clone()));
        let page = session.call(call).await?;
        let Some(last) = page.names.last() else {
            return Ok(());
        };
        next.after.clone_from(last);
        each(session, page)?;
    }
}
