//! Prints a list piece by piece, so that its text is never in memory as a whole.

use chancery_admin_client::columns::Columns;
use chancery_admin_client::error::CliError;
use chancery_admin_client::output::ListJson;
use chancery_admin_client::paint::Tone;
use chancery_admin_client::session::Session;
use chancery_base::printable;
use prost::Message;

/// Bytes that are collected for one write.
const WRITE_BYTES: usize = 64 << 10;

/// A longer cell does not widen its column, so that one item cannot pad all rows.
const COLUMN_CHARS_MAX: usize = 100;

/// Prints the JSON of a response whose list has `count` items.
///
/// # Errors
/// The first error of `items`; [`CliError::Output`].
pub(crate) fn json<M: Message>(
    session: &mut Session<'_, '_>,
    response: &ListJson,
    count: usize,
    items: impl Iterator<Item = Result<M, CliError>>,
) -> Result<(), CliError> {
    let items = items
        .enumerate()
        .map(|(at, item)| response.item(at, &item?));
    text(session, &response.head, count, items)?;
    session.out(&response.tail)
}

/// Prints a table. It calls `items` twice: to measure the columns, and to print them.
///
/// # Errors
/// The first error of `items`; [`CliError::Output`].
pub(crate) fn table<M, I: Iterator<Item = Result<M, CliError>>, const N: usize>(
    session: &mut Session<'_, '_>,
    headings: [&str; N],
    items: impl Fn() -> Result<I, CliError>,
    row: impl Fn(M) -> [String; N],
) -> Result<(), CliError> {
    let (mut widths, mut count) = (headings.map(str::len), 0);
    for item in items()? {
        for (width, cell) in widths.iter_mut().zip(row(item?)) {
            *width = printable(&cell)
                .chars()
                .count()
                .clamp(*width, COLUMN_CHARS_MAX);
        }
        count += 1;
    }
    let (headings, paint) = (headings.map(str::to_owned), session.paint());
    let columns = Columns::new(&headings, &widths, paint);
    let head = paint.apply(Tone::Strong, &columns.row(columns.headings())) + "\n";
    let lines = items()?.map(|item| Ok(columns.row(&row(item?)) + "\n"));
    text(session, &head, count, lines)
}

/// Prints `head`, and the texts of `count` items.
///
/// # Errors
/// The first error of `items`; [`CliError::Output`].
pub(crate) fn text(
    session: &mut Session<'_, '_>,
    head: &str,
    count: usize,
    items: impl Iterator<Item = Result<String, CliError>>,
) -> Result<(), CliError> {
    let host = session.host();
    let mut text = head.to_owned();
    for (at, item) in items.enumerate() {
        text.push_str(&item?);
        if text.len() >= WRITE_BYTES {
            host.out(&text)?;
            text.clear();
            // A terminal, or a program behind a pipe, would mix the list with the bar.
            if host.stdout_is_file {
                host.bar().show("printed", at + 1, count);
            }
        }
    }
    host.bar().erase();
    host.out(&text)
}
