//! `export`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::estate;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::access::v1::GetCallerRequest;
use chancery_api::chancery::set::v1::ListSetsRequest;
use chancery_manifest::{Form, KINDS, Writer};
use clap::Args;

use super::{client, for_each_page};
use crate::verbs::signin;

const DEFAULT_SET: &str = "default";

/// `export`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery export > identities.yaml\n  \
    chancery export -set shop -output json\n\n\
    It writes YAML, or JSON with -output json. It leaves out what the server manages: the entries of the \
    Kubernetes registrar, of join tokens and of enrolled departments.")]
pub(crate) struct Export {
    /// Writes only the objects of this set
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    set: Option<String>,
    /// The set that declares the objects that are in none yet; by default `default`, or your department
    #[arg(long = "as", value_name = "NAME", conflicts_with = "set")]
    new_set: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl Export {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        Session::run(&self.common, host, async |session| {
            let mut writer = Writer::new(if session.is_json() {
                Form::Json
            } else {
                Form::Yaml
            });
            let mut count = 0;
            if let Some(set) = &self.set {
                write(session, &mut writer, (set, set), &mut count).await?;
                if count == 0 {
                    return Err(CliError::Message(format!(
                        "there is no set {set}; `chancery export` writes all sets"
                    )));
                }
                return session.out(&writer.end());
            }
            for set in sets(session).await? {
                write(session, &mut writer, (&set, &set), &mut count).await?;
            }
            let new_set = match &self.new_set {
                Some(name) => name.clone(),
                None => default_set(session).await?,
            };
            write(session, &mut writer, ("", &new_set), &mut count).await?;
            if count == 0 {
                session.out(&writer.set(&new_set))?;
            }
            session.out(&writer.end())
        })
    }
}

/// Writes the objects of `set` as the set `name`, if there are any.
async fn write(
    session: &mut Session<'_, '_>,
    writer: &mut Writer,
    (set, name): (&str, &str),
    count: &mut usize,
) -> Result<(), CliError> {
    let mut revision = None;
    for kind in KINDS {
        let pages = for_each_page(session, (set, kind), false, |session, page| {
            let mut text = match revision.replace(page.revision) {
                None => writer.set(name),
                Some(before) if before == page.revision => String::new(),
                Some(_) => {
                    return Err(CliError::Message(format!(
                        "set {set} changed while it was written; run the command again"
                    )));
                }
            };
            text.extend(page.objects.iter().map(|object| writer.object(object)));
            *count += page.objects.len();
            session.out(&text)?;
            if !session.host().stdout_is_terminal {
                session.host().bar().show("objects written", *count, 0);
            }
            Ok(())
        });
        pages.await?;
    }
    session.host().bar().erase();
    Ok(())
}

pub(super) async fn sets(session: &mut Session<'_, '_>) -> Result<Vec<String>, CliError> {
    let (mut client, mut sets) = (client(session).await?, Vec::<String>::new());
    loop {
        let after = sets.last().cloned().unwrap_or_default();
        let page = session
            .call(client.list_sets(request(ListSetsRequest { after })))
            .await?;
        match page.names {
            names if names.is_empty() => return Ok(sets),
            names => sets.extend(names),
        }
    }
}

/// A name that the caller may apply.
async fn default_set(session: &mut Session<'_, '_>) -> Result<String, CliError> {
    let mut client = signin::client(session).await?;
    let caller = session
        .call(client.get_caller(request(GetCallerRequest {})))
        .await?;
    let has = |role| {
        caller
            .bindings
            .iter()
            .any(|b| b.department.is_empty() && b.role == role)
    };
    // An editor of all departments has no sets outside them.
    if has("editor") && !has("administrator") && !caller.is_admin {
        let first = estate::departments(session).await?.into_iter().next();
        return Ok(first.map_or_else(|| DEFAULT_SET.to_owned(), |department| department.name));
    }
    let departments = caller
        .bindings
        .into_iter()
        .map(|binding| binding.department);
    let first = departments
        .min()
        .filter(|name| !name.is_empty() && !caller.is_admin);
    Ok(first.unwrap_or_else(|| DEFAULT_SET.to_owned()))
}
