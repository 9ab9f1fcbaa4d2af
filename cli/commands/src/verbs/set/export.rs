//! `export`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::estate;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::access::v1::GetCallerRequest;
use chancery_api::chancery::set::v1::{Kind, ListSetsRequest, Object};
use chancery_manifest::{Form, KINDS, Writer};
use clap::Args;

use super::sorted_entries::SortedEntries;
use super::{client, for_each_page};
use crate::verbs::signin;

const DEFAULT_SET: &str = "default";
/// Text is printed in pieces of this size.
const PRINT_BYTES: usize = 256 << 10;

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
            let mut output = Output::new(if session.is_json() {
                Form::Json
            } else {
                Form::Yaml
            });
            if let Some(set) = &self.set {
                write(session, &mut output, vec![Source::new(set, set)]).await?;
                if output.count == 0 {
                    return Err(CliError::Message(format!(
                        "there is no set {set}; `chancery export` writes all sets"
                    )));
                }
                return output.end(session);
            }
            let sets = sets(session).await?;
            let new_set = match &self.new_set {
                Some(name) => name.clone(),
                None => default_set(session).await?,
            };
            let sources = sets.iter().map(|set| Source::new(set, set));
            let sources = sources.chain([Source::new("", &new_set)]).collect();
            write(session, &mut output, sources).await?;
            if output.count == 0 {
                output.begin_set(&new_set);
            }
            output.end(session)
        })
    }
}

/// A set to write.
struct Source<'a> {
    /// Empty for the objects that are in no set.
    set: &'a str,
    /// Its name in the output.
    name: &'a str,
    /// Of its first page.
    revision: Option<u64>,
    /// The objects other than entries are written.
    has_begun: bool,
}

impl<'a> Source<'a> {
    fn new(set: &'a str, name: &'a str) -> Self {
        Self {
            set,
            name,
            revision: None,
            has_begun: false,
        }
    }

    fn check_revision(&mut self, revision: u64) -> Result<(), CliError> {
        match *self.revision.get_or_insert(revision) == revision {
            true => Ok(()),
            false => Err(CliError::Message(format!(
                "set {} changed while it was written; run the command again",
                self.set
            ))),
        }
    }
}

/// Writes the entries of all sets in the order of identities, in which `apply` creates them again. So a
/// set can appear several times. Its other objects precede its first entry.
async fn write(
    session: &mut Session<'_, '_>,
    output: &mut Output,
    mut sources: Vec<Source<'_>>,
) -> Result<(), CliError> {
    let mut entries = SortedEntries::new();
    for (number, source) in sources.iter_mut().enumerate() {
        let set = source.set;
        let pages = for_each_page(session, (set, Kind::Entry), false, |session, page| {
            source.check_revision(page.revision)?;
            entries.add(number, page).map_err(cannot_sort)?;
            let count = entries.count();
            session.host().bar().show("entries read", count, 0);
            Ok(())
        });
        pages.await?;
    }
    session.host().bar().erase();
    for entry in entries.finish() {
        let (number, entry) = entry.map_err(cannot_sort)?;
        let source = &mut sources[number];
        if !source.has_begun {
            write_other_kinds(session, output, number, source).await?;
        }
        output.object(session, (number, source.name), &entry)?;
    }
    for (number, source) in sources.iter_mut().enumerate() {
        if !source.has_begun {
            write_other_kinds(session, output, number, source).await?;
        }
    }
    Ok(())
}

async fn write_other_kinds(
    session: &mut Session<'_, '_>,
    output: &mut Output,
    number: usize,
    source: &mut Source<'_>,
) -> Result<(), CliError> {
    source.has_begun = true;
    let Source { set, name, .. } = *source;
    for kind in KINDS.into_iter().filter(|kind| *kind != Kind::Entry) {
        let pages = for_each_page(session, (set, kind), false, |session, page| {
            source.check_revision(page.revision)?;
            let mut objects = page.objects.iter();
            objects.try_for_each(|object| output.object(session, (number, name), object))
        });
        pages.await?;
    }
    Ok(())
}

fn cannot_sort(error: std::io::Error) -> CliError {
    CliError::Message(format!(
        "cannot sort the entries in a temporary file: {error}; set TMPDIR to a writable folder with free space"
    ))
}

/// Standard output.
struct Output {
    writer: Writer,
    /// Not printed yet.
    text: String,
    /// The number of the last object's source.
    source: Option<usize>,
    /// Objects so far.
    count: usize,
}

impl Output {
    fn new(form: Form) -> Self {
        Self {
            writer: Writer::new(form),
            text: String::new(),
            source: None,
            count: 0,
        }
    }

    fn begin_set(&mut self, name: &str) {
        self.text += &self.writer.set(name);
    }

    fn object(
        &mut self,
        session: &mut Session<'_, '_>,
        (source, set_name): (usize, &str),
        object: &Object,
    ) -> Result<(), CliError> {
        if self.source.replace(source) != Some(source) {
            self.begin_set(set_name);
        }
        self.text += &self.writer.object(object);
        self.count += 1;
        if self.text.len() >= PRINT_BYTES {
            session.out(&std::mem::take(&mut self.text))?;
            if !session.host().stdout_is_terminal {
                session.host().bar().show("objects written", self.count, 0);
            }
        }
        Ok(())
    }

    fn end(self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        session.host().bar().erase();
        session.out(&(self.text + &self.writer.end()))
    }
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
