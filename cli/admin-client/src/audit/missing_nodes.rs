//! Names the nodes whose logs a search could not read: former members, and members that a copy lacks. The changes
//! of members in the other logs say when they served.

use std::collections::{BTreeMap, BTreeSet};

use chancery_audit_log::read::{Filter, Match, Start};
use chancery_audit_log::{LogName, Timestamp, writers};

use super::{Reading, pretty};
use crate::error::CliError;
use crate::input;
use crate::session::Session;
use crate::text::rfc3339;

/// When a node was a member, as far as that is known.
#[derive(Default)]
struct Period {
    joined: Option<Timestamp>,
    left: Option<Timestamp>,
}

/// Warns of each missing node that may have had events for `filter`. Call it after the search.
pub(super) async fn warn(
    session: &mut Session<'_, '_>,
    searched: &Reading,
    filter: &Filter,
) -> Result<(), CliError> {
    if searched.is_of_server() && searched.former_nodes.is_empty() {
        return Ok(());
    }
    let mut missing = periods(session, searched.again()).await?;
    let advice = if searched.is_of_server() {
        missing.retain(|node, _| searched.former_nodes.contains_key(node));
        for (node, ended_at) in &searched.former_nodes {
            let period = missing.entry(*node).or_default();
            period.left = period
                .left
                .or((*ended_at != 0).then(|| Timestamp::from_seconds(*ended_at)));
        }
        "it was removed. Unless a member has kept its audit directory, search an archive with -dir"
    } else {
        let present: BTreeSet<_> = searched
            .directories
            .iter()
            .flat_map(|directory| writers(directory, LogName::Admin).unwrap_or_default())
            .map(|writer| writer.node)
            .collect();
        missing.retain(|node, _| !present.contains(node));
        "this copy lacks its logs"
    };
    let warnings = missing
        .iter()
        .filter(|(_, period)| period.overlaps(filter))
        .map(|(node, period)| {
            if let Some(end) = searched.copies.end(*node) {
                return format!(
                    "node {node} was removed; its events come from another server's copy, which ends at {}",
                    rfc3339(end.seconds())
                );
            }
            let part = |word, time: Option<Timestamp>| {
                time.map(|time| format!(" {word} {}", rfc3339(time.seconds())))
                    .unwrap_or_default()
            };
            format!(
                "the events of node {node}{}{} are missing: {advice}",
                part("from", period.joined),
                part("until", period.left)
            )
        });
    input::warn(&Vec::from_iter(warnings), session.host())
}

async fn periods(
    session: &mut Session<'_, '_>,
    mut reading: Reading,
) -> Result<BTreeMap<u64, Period>, CliError> {
    let filter = Filter {
        matches: vec![Match::new(&["object"], "member")],
        ..Filter::default()
    };
    reading
        .begin(session, &[LogName::Admin], Start::Oldest, &filter)
        .await?;
    let mut periods = BTreeMap::<u64, Period>::new();
    while let records = reading.next(session).await?
        && !records.is_empty()
    {
        for record in records.iter().filter(|record| !record.is_unsigned) {
            let event = pretty::value(record);
            let Ok(node) = pretty::field(&event, "name").parse() else {
                continue;
            };
            let period = periods.entry(node).or_default();
            match event["action"].as_str() {
                Some("created") => period.joined = period.joined.or(Some(record.time)),
                Some("deleted") => period.left = Some(record.time),
                _ => {}
            }
        }
    }
    Ok(periods)
}

impl Period {
    /// Credentials stay valid after their node has left.
    fn overlaps(&self, filter: &Filter) -> bool {
        (filter.includes_valid || self.left.is_none() || self.left >= filter.since)
            && (filter.until.is_none() || self.joined <= filter.until)
    }
}
