//! Sends more entries or IDs than fit into one request, and prints the results.
//!
//! Results are printed after the last request. So a reader that is slow or closes the pipe does not
//! leave the work half done.

use chancery_admin_client::error::CliError;
use chancery_admin_client::output::ListJson;
use chancery_admin_client::session::Session;
use chancery_api::spire::api::server::entry::v1::batch_create_entry_response::Result as Written;
use chancery_api::spire::api::types::{Entry, Status};
use prost::Message;

use crate::batch::{Batch, failed};
use crate::long_list;
use crate::spool::{self, Spool};

/// Servers refuse larger requests, and requests whose response would be larger. It is gRPC's limit.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// What a response adds to an item: its status, and the ID, revision and creation time of an entry.
const RESULT_BYTES_MAX: usize = 256;
/// Items in one request. A busy server writes them well within the deadline of a call.
const ITEMS_MAX: usize = 2_000;

/// The results of the parts that were sent.
pub(super) struct Sent<R> {
    results: Spool<R>,
    /// The error of a later part. The parts after it were not sent.
    stopped: Option<CliError>,
}

/// How a verb prints its results.
pub(super) struct Wording<R> {
    /// Protobuf name of the response.
    pub(super) response: &'static str,
    /// The text of one result.
    pub(super) result: fn(&R) -> Batch,
    /// The text after all results, from the numbers of successes and failures.
    pub(super) summary: fn(usize, usize) -> String,
    /// The error if any item failed.
    pub(super) failure: &'static str,
}

/// Calls `send` with all items, in as many parts as they need, and at least once.
///
/// # Errors
/// The error of the first part.
pub(super) async fn send<'h, 'p, T: Message + Default, R: Message + Default>(
    session: &mut Session<'h, 'p>,
    items: Spool<T>,
    mut send: impl AsyncFnMut(&mut Session<'h, 'p>, Vec<T>) -> Result<Vec<R>, CliError>,
) -> Result<Sent<R>, CliError> {
    let mut results = Spool::new(&spool::folder(session.host()));
    let (mut rest, mut sent) = (items.iter().peekable(), 0);
    let mut send_all = async || loop {
        session
            .host()
            .bar()
            .show("entries sent", sent, items.count());
        let part = next_part(&mut rest)?;
        let count = part.len();
        let answered = send(session, part).await?;
        sent += count;
        answered
            .iter()
            .try_for_each(|result| results.push(result))?;
        if rest.peek().is_none() {
            return Ok(());
        }
    };
    let stopped = match send_all().await {
        Ok(()) => None,
        Err(error) if sent == 0 => return Err(error),
        Err(error) => Some(CliError::While {
            doing: format!("only the first {sent} entries were processed"),
            source: Box::new(error),
        }),
    };
    session.host().bar().erase();
    Ok(Sent { results, stopped })
}

/// The result for an entry. A failed entry is printed as it was requested, not as the server
/// returned it. The results of an update have the same fields as those of a creation.
pub(super) fn written(
    status: Option<Status>,
    returned: Option<Entry>,
    requested: Entry,
) -> Written {
    let status = super::svid_values::confirmed(status, returned.as_ref(), &requested);
    let entry = match failed(status.as_ref()) {
        Some(_) => Some(requested),
        None => returned,
    };
    Written { status, entry }
}

impl<R: Message + Default> Sent<R> {
    /// Prints all results. A failed item is an error, except with `-output json` under SPIRE's name.
    pub(super) fn print(
        self,
        session: &mut Session<'_, '_>,
        wording: &Wording<R>,
    ) -> Result<(), CliError> {
        let Self { results, stopped } = self;
        results.warn(session.host())?;
        if session.is_json() {
            let response = ListJson::new(wording.response, &(), "results")?;
            long_list::json(session, &response, results.count(), results.iter())?;
            let has_failed =
                |result: Result<R, _>| result.is_ok_and(|result| (wording.result)(&result).failed);
            let fails = !session.host().is_spire_server && results.iter().any(has_failed);
            return stopped
                .or(fails.then_some(CliError::Batch(wording.failure)))
                .map_or(Ok(()), Err);
        }
        let texts = || {
            results
                .iter()
                .map(|result| result.map(|result| (wording.result)(&result)))
        };
        let mut failures = 0;
        let successes = texts().map(|text| {
            let text = text?;
            failures += usize::from(text.failed);
            Ok(text.out)
        });
        long_list::text(session, "", results.count(), successes)?;
        let summary = (wording.summary)(results.count() - failures, failures);
        session.out(&summary)?;
        if failures == 0 {
            return stopped.map_or(Ok(()), Err);
        }
        // SPIRE does not end this line.
        if !summary.is_empty() && !session.host().is_spire_server {
            session.out("\n")?;
        }
        for text in texts() {
            session.err(&text?.err)?;
        }
        Err(stopped.unwrap_or(CliError::Batch(wording.failure)))
    }
}

/// Takes the items of one request. An item that is too large for any request is sent alone, so
/// that the server's error describes it.
fn next_part<T: Message>(
    rest: &mut std::iter::Peekable<impl Iterator<Item = Result<T, CliError>>>,
) -> Result<Vec<T>, CliError> {
    let (mut part, mut bytes) = (Vec::new(), 0);
    while let Some(item) = rest.next_if(|item| {
        bytes += item.as_ref().map_or(0, T::encoded_len) + RESULT_BYTES_MAX;
        part.is_empty() || (part.len() < ITEMS_MAX && bytes <= MESSAGE_BYTES_MAX)
    }) {
        part.push(item?);
    }
    Ok(part)
}
