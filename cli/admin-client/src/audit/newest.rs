//! The events of a search in pages, the newest first, for the console.

use std::collections::VecDeque;
use std::time::Duration;

use chancery_audit_log::read::{Cursor, Filter, Record, Start};
use chancery_audit_log::{LogName, Timestamp};
use clap::Parser;
use serde_json::Value;

use super::search::Search;
use super::source::logs_or_default;
use super::{Reading, hosts, missing_nodes, pretty, words};
use crate::error::CliError;
use crate::input;
use crate::session::Session;

/// After this time a search returns what it has found.
const TIME_MAX: Duration = Duration::from_secs(10);
/// Logs can only be read forwards. So a search tries these seconds before the end of its page, and then the whole logs.
const PERIODS_S: [i64; 4] = [1, 60, 3_600, 86_400];
/// Bounds the events that a page token makes a search hold in memory.
const SAME_TIME_MAX: usize = 100_000;

/// An event of an audit log.
#[derive(Clone, Debug)]
pub struct AuditEvent {
    /// Unix seconds.
    pub time: i64,
    /// The node that recorded it.
    pub node: u64,
    /// Differs from that of every other event. A change has the same on every node.
    pub key: String,
    /// What happened, in words that `audit search -event` accepts.
    pub action: String,
    /// As `audit search -output json` prints it.
    pub fields: Value,
    /// The ID and the current name of an agent in it.
    pub host: Option<(String, String)>,
}

/// A page of a search.
#[derive(Clone, Debug)]
pub struct AuditPage {
    /// The newest first.
    pub events: Vec<AuditEvent>,
    /// Names the page with the older events; empty on the last page.
    pub next_token: String,
}

/// Where a page after the first begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Older {
    /// The time of the oldest event on the page before.
    time: Timestamp,
    /// The events with exactly that time that earlier pages have. Those of one write can all have the same.
    shown: usize,
}

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Flags {
    #[command(flatten)]
    search: Search,
}

/// The newest `count` events, or those on the page that `page_token` names.
pub async fn newest(
    session: &mut Session<'_, '_>,
    flags: &[(&str, &str)],
    page_token: &str,
    count: usize,
) -> Result<AuditPage, CliError> {
    let search = parse(flags)?;
    let older = Older::parse(page_token)?;
    let mut filter = search.whole_filter(session).await?;
    filter.until = older.map(|older| older.time).or(filter.until);
    // One more shows that there is a next page.
    let wanted = older.map_or(0, |older| older.shown) + count + 1;
    let mut found = VecDeque::new();
    let read = read_last(session, &search, &filter, wanted, &mut found);
    if let Ok(read) = tokio::time::timeout(TIME_MAX, read).await {
        read?;
    } else {
        let warning = format!(
            "the search was stopped after {TIME_MAX:?}, so events may be missing; search a shorter time"
        );
        input::warn(&[warning], session.host())?;
    }
    let times = Vec::from_iter(found.iter().rev().map(|record| record.time));
    let (skipped, next) = Older::split(older, &times, count);
    let mut names = hosts::Names::default();
    let mut events = Vec::new();
    for record in found.iter().rev().skip(skipped).take(count) {
        let fields = pretty::value(record);
        events.push(AuditEvent {
            time: record.time.seconds(),
            node: record.origin.writer.node,
            key: key(record),
            action: words::of(&fields),
            host: names.of(session, &fields).await,
            fields,
        });
    }
    let next_token = next.map(Older::token).unwrap_or_default();
    Ok(AuditPage { events, next_token })
}

fn parse(flags: &[(&str, &str)]) -> Result<Search, CliError> {
    let words = flags
        .iter()
        .map(|(name, value)| format!("--{name}={value}"));
    let flags = Flags::try_parse_from(words).map_err(|error| {
        let text = error.to_string();
        let first = text.lines().next().unwrap_or_default();
        CliError::Message(first.trim_start_matches("error: ").to_owned())
    })?;
    Ok(flags.search)
}

/// Leaves the last `wanted` events in `found`, the oldest first.
async fn read_last(
    session: &mut Session<'_, '_>,
    search: &Search,
    filter: &Filter,
    wanted: usize,
    found: &mut VecDeque<Record>,
) -> Result<(), CliError> {
    let mut reading = Reading::of_server(session, Cursor::default()).await?;
    for (start, part) in attempts(filter, wanted, session.now_unix_s()) {
        reading.rewind();
        reading
            .begin(session, logs_or_default(&search.logs), start, &part)
            .await?;
        found.clear();
        while let records = reading.next(session).await?
            && !records.is_empty()
        {
            found.extend(records.into_iter().filter(|record| search.shows(record)));
            found.drain(..found.len().saturating_sub(wanted));
        }
        if found.len() == wanted {
            break;
        }
    }
    // Every member records the changes.
    if search.logs != [LogName::Admin] {
        missing_nodes::warn(session, &reading, filter).await?;
    }
    Ok(())
}

/// Ever larger parts of the logs, which all end where the page does. The last is the whole search.
fn attempts(filter: &Filter, wanted: usize, now_unix_s: i64) -> Vec<(Start, Filter)> {
    let mut attempts = Vec::new();
    if *filter == Filter::default() {
        attempts.push((Start::Last(wanted as u64), Filter::default()));
    }
    // A search for one identity or credential finds too little in a short period.
    if !filter.includes_valid {
        let end = filter.until.map_or(now_unix_s, Timestamp::seconds);
        let starts =
            PERIODS_S.map(|period| Some(Timestamp::from_seconds(end.saturating_sub(period))));
        let later = starts.into_iter().filter(|since| *since > filter.since);
        attempts.extend(later.map(|since| {
            let part = Filter {
                since,
                ..filter.clone()
            };
            (Start::Oldest, part)
        }));
    }
    attempts.push((Start::Oldest, filter.clone()));
    attempts
}

fn key(record: &Record) -> String {
    let origin = &record.origin;
    let (cluster, node) = (&origin.writer.cluster, origin.writer.node);
    match record.change() {
        Some(change) => format!("{cluster}/{}/{}", change.log_index, change.item),
        None => format!("{node}/{}/{}/{}", origin.log, origin.segment, record.index),
    }
}

impl Older {
    /// `None` for the first page.
    pub(super) fn parse(token: &str) -> Result<Option<Self>, CliError> {
        if token.is_empty() {
            return Ok(None);
        }
        let older = token.split_once('.').and_then(|(micros, shown)| {
            Some(Self {
                time: Timestamp::from_micros(micros.parse().ok()?),
                shown: shown.parse().ok().filter(|n| *n <= SAME_TIME_MAX)?,
            })
        });
        older.map(Some).ok_or(CliError::Flags(
            "this is not the address of a page; search again",
        ))
    }

    fn token(self) -> String {
        format!("{}.{}", self.time.micros(), self.shown)
    }

    /// For events with these times, the newest first: how many are on earlier pages, and where the next page begins.
    fn split(older: Option<Self>, times: &[Timestamp], count: usize) -> (usize, Option<Self>) {
        let skipped = older.map_or(0, |older| {
            let same = times.iter().take_while(|time| **time == older.time);
            same.take(older.shown).count()
        });
        let end = skipped + count;
        let shown = times.get(..end).filter(|_| times.len() > end);
        let next = shown.and_then(|shown| {
            let time = *shown.last()?;
            let shown = shown.iter().filter(|other| **other == time).count();
            Some(Self { time, shown })
        });
        (skipped, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_pages_have_every_event_once_also_with_equal_times() {
        let all = [9, 8, 8, 8, 8, 8, 8, 8, 5, 5, 4].map(Timestamp::from_micros);
        for count in 1..=all.len() {
            let (mut token, mut seen) = (String::new(), Vec::new());
            loop {
                let older = Older::parse(&token).unwrap();
                let newer = all.partition_point(|time| older.is_some_and(|o| *time > o.time));
                let (skipped, next) = Older::split(older, &all[newer..], count);
                seen.extend((newer + skipped..all.len()).take(count));
                let Some(next) = next else { break };
                token = next.token();
            }
            assert_eq!(seen, Vec::from_iter(0..all.len()), "{count}");
        }
    }

    #[test]
    fn parse_other_tokens_fails() {
        for token in ["1", "a.1", "1.-1", "1.100001"] {
            assert!(Older::parse(token).is_err(), "{token}");
        }
    }

    #[test]
    fn attempts_grow_and_stay_within_the_search() {
        let filter = Filter {
            since: Some(Timestamp::from_seconds(9_000)),
            until: Some(Timestamp::from_seconds(10_000)),
            ..Filter::default()
        };
        let starts = attempts(&filter, 51, 99_999).into_iter();
        let starts = Vec::from_iter(starts.map(|(_, part)| part.since.unwrap().seconds()));
        assert_eq!(starts, [9_999, 9_940, 9_000]);
    }
}
