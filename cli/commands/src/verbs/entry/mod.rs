//! `entry`: registration entries.

mod create;
mod data;
mod fields;
mod parts;
mod pretty;
mod sorted;
mod svid_values;
mod update;
mod warnings;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::output::ListJson;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_admin_client::text;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::server::entry::v1::{
    BatchDeleteEntryRequest, CountEntriesRequest, CountEntriesResponse, GetEntryRequest,
    ListEntriesRequest, count_entries_request, list_entries_request,
};
use chancery_api::spire::api::types::Entry;
use chancery_identity::swarm::is_within;
use clap::{Args, Subcommand};

pub(crate) use self::data::read_as_every_input;
use self::sorted::Sorter;
pub(crate) use self::svid_values::check_dns_flags;
pub(crate) use self::warnings::SelectorWarnings;
use crate::spool::{self, Spool};
use crate::{filter, long_list};

/// Entries in one response, as in SPIRE's command.
const PAGE_SIZE: i32 = 500;

/// The verbs of `entry`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Creates registration entries
    Create(Box<create::Create>),
    /// Updates registration entries
    Update(Box<update::Update>),
    /// Lists registration entries in a table, without those that only name a host or admit a department's server
    #[command(after_help = "Examples:\n  \
        chancery entry list\n  \
        chancery entry list -spiffeIDPrefix spiffe://example.org/shop")]
    List(Show),
    /// Shows all fields of registration entries
    Show(Show),
    /// Deletes registration entries
    Delete(Delete),
    /// Counts registration entries
    Count(Count),
}

/// `entry list` and `entry show`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery entry show -spiffeID spiffe://example.org/web\n  \
    chancery entry show -spiffeIDPrefix spiffe://example.org/shop\n  \
    chancery entry show -selector unix:uid:1000 -output json\n\n\
    An argument stands for -entryID or -spiffeID: `chancery entry show ID`.")]
pub(crate) struct Show {
    /// Entry ID of the one entry to show
    #[arg(
        long = "entryID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    entry_id: String,
    /// Entries with this SPIFFE ID, and with all below it
    #[arg(
        long = "spiffeIDPrefix",
        value_name = "ID",
        conflicts_with = "entry_id"
    )]
    prefix: Option<String>,
    #[command(flatten)]
    matching: Matching,
    #[command(flatten)]
    common: Common,
}

/// `entry count`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery entry count -output json")]
pub(crate) struct Count {
    #[command(flatten)]
    matching: Matching,
    #[command(flatten)]
    common: Common,
}

/// `entry delete`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery entry delete -entryID 8b1b3f2e-3a0b-4c3c-9f55-2f6c3c0b5a11\n  \
    echo '{\"ids\":[\"web\",\"db\"]}' | chancery entry delete -file -")]
pub(crate) struct Delete {
    /// Entry ID of the entry to delete; required without -file
    #[arg(
        long = "entryID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    entry_id: String,
    /// File with a JSON object {"ids": [...]} of entries to delete; - reads standard input
    #[arg(
        long,
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    file: String,
    #[command(flatten)]
    common: Common,
}

/// Which entries.
#[derive(Debug, Args)]
struct Matching {
    /// Parent ID of the entries
    #[arg(
        long = "parentID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    parent_id: String,
    /// SPIFFE ID of the entries
    #[arg(
        long = "spiffeID",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    spiffe_id: String,
    /// Entries of downstream servers only
    #[arg(long)]
    downstream: bool,
    /// A selector, type:value; may be repeated
    #[arg(long, value_name = "SELECTOR")]
    selector: Vec<String>,
    /// How selectors are compared: exact, any, superset or subset
    #[arg(
        long = "matchSelectorsOn",
        value_name = "MODE",
        default_value = "superset"
    )]
    match_selectors_on: String,
    /// SPIFFE ID of a trust domain that the entries federate with; may be repeated
    #[arg(long = "federatesWith", value_name = "ID")]
    federates_with: Vec<String>,
    /// How federated trust domains are compared: exact, any, superset or subset
    #[arg(
        long = "matchFederatesWithOn",
        value_name = "MODE",
        default_value = "superset"
    )]
    match_federates_with_on: String,
    /// Hint of the entries
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    hint: String,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let common = match &self {
            Verb::Create(verb) => verb.common(),
            Verb::Update(verb) => verb.common(),
            Verb::List(verb) | Verb::Show(verb) => &verb.common,
            Verb::Delete(verb) => &verb.common,
            Verb::Count(verb) => &verb.common,
        };
        Session::run(common, host, async |session| match &self {
            Verb::Create(verb) => verb.create(session).await,
            Verb::Update(verb) => verb.update(session).await,
            Verb::List(verb) => verb.show(session, true).await,
            Verb::Show(verb) => verb.show(session, session.is_table()).await,
            Verb::Delete(verb) => verb.delete(session).await,
            Verb::Count(verb) => verb.count(session).await,
        })
    }
}

async fn client(session: &Session<'_, '_>) -> Result<EntryClient<Channel>, CliError> {
    let channel = session.channel().await?;
    Ok(EntryClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX))
}

/// Refuses entries that would never issue an SVID. `spire-server` sends them, as SPIRE does.
fn check_expiry(entries: &Spool<Entry>, host: &Host<'_>) -> Result<(), CliError> {
    if host.is_spire_server {
        return Ok(());
    }
    for (number, entry) in (1..).zip(entries.iter()) {
        let expires_at = entry?.expires_at;
        if expires_at != 0 && expires_at < host.now_unix_s {
            let which = match entries.count() {
                1 => "the entry".to_owned(),
                _ => format!("entry {number}"),
            };
            return Err(CliError::Message(format!(
                "the expiry of {which} is in the past: {}. entryExpiry is a Unix time, not a duration; {} is in one hour",
                text::rfc3339(expires_at),
                host.now_unix_s + 3_600
            )));
        }
    }
    Ok(())
}

/// Warns of selectors that can never match. The entries are sent all the same, as SPIRE does.
fn warn_of_selectors(
    entries: &Spool<Entry>,
    session: &mut Session<'_, '_>,
) -> Result<(), CliError> {
    let mut warnings = SelectorWarnings::default();
    for (number, entry) in (1..).zip(entries.iter()) {
        warnings.check(&entry?, |warning| match entries.count() {
            1 => warning,
            _ => format!("entry {number}: {warning}"),
        });
    }
    chancery_admin_client::input::warn(&warnings.finish(), session.host())
}

impl Matching {
    fn list_filter(&self) -> Result<list_entries_request::Filter, CliError> {
        Ok(list_entries_request::Filter {
            by_spiffe_id: filter::optional_id("SPIFFE ID", &self.spiffe_id)?,
            by_parent_id: filter::optional_id("parent ID", &self.parent_id)?,
            by_selectors: filter::by_selectors(&self.selector, &self.match_selectors_on).map_err(
                |error| match error {
                    CliError::Selector(_) => CliError::during("error parsing selectors")(error),
                    other => other,
                },
            )?,
            by_federates_with: filter::by_federates_with(
                &self.federates_with,
                &self.match_federates_with_on,
            )?,
            by_hint: (!self.hint.is_empty()).then(|| self.hint.clone()),
            by_downstream: self.downstream.then_some(true),
        })
    }

    async fn count(&self, session: &mut Session<'_, '_>) -> Result<CountEntriesResponse, CliError> {
        let filter = Some(self.count_filter()?);
        let mut client = client(session).await?;
        session
            .call(client.count_entries(request(CountEntriesRequest { filter })))
            .await
    }

    fn count_filter(&self) -> Result<count_entries_request::Filter, CliError> {
        let filter = self.list_filter()?;
        Ok(count_entries_request::Filter {
            by_spiffe_id: filter.by_spiffe_id,
            by_parent_id: filter.by_parent_id,
            by_selectors: filter.by_selectors,
            by_federates_with: filter.by_federates_with,
            by_hint: filter.by_hint,
            by_downstream: filter.by_downstream,
        })
    }
}

impl Show {
    async fn show(&self, session: &mut Session<'_, '_>, as_table: bool) -> Result<(), CliError> {
        let mut sorter = Sorter::new(&spool::folder(session.host()));
        if self.entry_id.is_empty() {
            self.list(session, &mut sorter, as_table).await?;
        } else {
            sorter.push(self.get(session).await?)?;
        }
        let sorted = sorter.finish()?;
        sorted.spool.warn(session.host())?;
        let (count, entries) = (sorted.spool.count(), sorted.entries()?);
        if session.is_json() {
            let name = "spire.api.server.entry.v1.ListEntriesResponse";
            return long_list::json(
                session,
                &ListJson::new(name, &(), "entries")?,
                count,
                entries,
            );
        }
        if as_table {
            let headings = ["ENTRY ID", "SPIFFE ID", "PARENT ID", "SELECTORS"];
            // `entry show` and pipes have the whole ID of an invited host's agent.
            let is_fitted = session.paint().width().is_some();
            let short = |id: String| match id.split_once("/spire/agent/join_token/enrolled-") {
                Some((start, hash)) if is_fitted => format!("{start}/…/enrolled-{hash:.8}…"),
                _ => id,
            };
            return long_list::table(
                session,
                headings,
                || sorted.entries(),
                |entry| {
                    [
                        entry.id,
                        text::id(entry.spiffe_id.as_ref()),
                        short(text::id(entry.parent_id.as_ref())),
                        Vec::from_iter(entry.selectors.iter().map(text::selector).map(short))
                            .join(","),
                    ]
                },
            );
        }
        let paint = session.paint();
        let texts = entries.map(|entry| Ok(pretty::entry_text(&entry?, paint)));
        long_list::text(session, &pretty::found(count, paint), count, texts)
    }

    async fn get(&self, session: &mut Session<'_, '_>) -> Result<Entry, CliError> {
        let matching = &self.matching;
        if !(matching.parent_id.is_empty()
            && matching.spiffe_id.is_empty()
            && matching.selector.is_empty())
        {
            return Err(CliError::Flags(
                "the -entryID flag can't be combined with others",
            ));
        }
        let mut client = client(session).await?;
        let call = client.get_entry(request(GetEntryRequest {
            id: self.entry_id.clone(),
            output_mask: None,
        }));
        session.call(call).await.map_err(|error| CliError::While {
            doing: format!("error fetching entry ID {}", self.entry_id),
            source: Box::new(error),
        })
    }

    async fn list(
        &self,
        session: &mut Session<'_, '_>,
        sorter: &mut Sorter,
        only_written: bool,
    ) -> Result<(), CliError> {
        let filter = self.matching.list_filter()?;
        let mut client = client(session).await?;
        let (mut received, mut total) = (0, None);
        let mut pages = Pages::default();
        let prefix = self
            .prefix
            .as_deref()
            .map(|text| text.trim().trim_end_matches(['/', '*']));
        let prefix = prefix
            .map(|text| filter::id("SPIFFE ID prefix", text))
            .transpose()?;
        // SPIRE's servers ignore the metadata, and return all entries.
        let is_wanted = |entry: &Entry| match (&prefix, &entry.spiffe_id) {
            (Some(prefix), Some(id)) => {
                id.trust_domain == prefix.trust_domain && is_within(&id.path, &prefix.path)
            }
            (prefix, _) => prefix.is_none(),
        };
        while let Some(page_token) = pages.token() {
            let mut request = request(ListEntriesRequest {
                filter: Some(filter.clone()),
                output_mask: None,
                page_size: PAGE_SIZE,
                page_token,
            });
            if let Some(path) = prefix.as_ref().and_then(|prefix| prefix.path.parse().ok()) {
                request.metadata_mut().insert("chancery-path-prefix", path);
            }
            let call = client.list_entries(request);
            let page = session.call(call).await.map_err(|error| CliError::While {
                doing: "error fetching entries".to_owned(),
                source: Box::new(error),
            })?;
            received += page.entries.len();
            page.entries
                .into_iter()
                .filter(|entry| is_wanted(entry) && !(only_written && is_automatic(entry)))
                .try_for_each(|entry| sorter.push(entry))?;
            pages.advance(page.next_page_token)?;
            if total.is_none()
                && pages.token().is_some()
                && prefix.is_none()
                && session.host().bar().is_shown_for(received)
            {
                // Only the bar needs the total, so an error does not matter.
                let counted = self.matching.count(session).await.unwrap_or_default();
                total = Some(usize::try_from(counted.count).unwrap_or(0));
            }
            session
                .host()
                .bar()
                .show("entries received", received, total.unwrap_or(0));
        }
        session.host().bar().erase();
        Ok(())
    }
}

impl Count {
    async fn count(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let counted = self.matching.count(session).await?;
        session.print(
            "spire.api.server.entry.v1.CountEntriesResponse",
            &counted,
            || {
                let number = usize::try_from(counted.count).unwrap_or(0);
                Ok(text::count(number, "registration entry", "registration entries") + "\n")
            },
        )
    }
}

impl Delete {
    async fn delete(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let ids = if !self.file.is_empty() {
            data::ids(&self.file, session.host())?
        } else if self.entry_id.is_empty() {
            return Err(CliError::Flags("an entry ID is required"));
        } else {
            Spool::of(&self.entry_id, session.host())?
        };
        let mut client = client(session).await?;
        let sent = parts::send(session, ids, async |session, ids| {
            let call = client.batch_delete_entry(request(BatchDeleteEntryRequest { ids }));
            Ok(session.call(call).await?.results)
        });
        sent.await?.print(session, &pretty::DELETED)
    }
}

/// Whether the cluster has created it for a join token or an enrolment.
fn is_automatic(entry: &Entry) -> bool {
    let path = |id: Option<&chancery_api::spire::api::types::Spiffeid>| {
        id.map(|id| id.path.clone()).unwrap_or_default()
    };
    let parent = path(entry.parent_id.as_ref());
    let is_alias = matches!(&entry.selectors[..], [only] if only.r#type == "spiffe_id" && only.value.ends_with(&parent));
    parent.starts_with("/spire/agent/join_token/")
        && match entry.downstream {
            true => path(entry.spiffe_id.as_ref()).starts_with("/chancery/departments/"),
            false => is_alias && !entry.admin,
        }
}
