//! The events of journal records.

use chancery_audit_log::read::Change;
use chancery_audit_log::{Events, Timestamp};
use chancery_raft_store::journal::{Gap, Record};
use chancery_raft_store::{Actor, migrate};
use chancery_telemetry::{AUDIT_COPY, AUDIT_TARGET};
use serde_json::value::RawValue;

use super::describe::{Described, Describer};

/// Enough for the usual event of a new entry or agent.
const EVENT_BYTES: usize = 1_024;

/// The events of some records.
#[derive(Default)]
pub(super) struct Rendered {
    pub(super) changes: Events,
    pub(super) checkpoints: Events,
    /// Log index of the last record.
    pub(super) through: Option<u64>,
}

pub(super) struct Renderer {
    describer: Describer,
    /// The newest change that the files had at the start.
    recorded: Option<Change>,
    /// Log index of the last record with events.
    previous_index: Option<u64>,
}

impl Renderer {
    pub(super) fn new(trust_domain: &str, recorded: Option<Change>) -> Self {
        Self {
            describer: Describer::new(trust_domain),
            recorded,
            previous_index: None,
        }
    }

    pub(super) fn render(&mut self, records: &[Record]) -> Rendered {
        let rows = records.iter().map(|record| record.rows.len()).sum();
        let mut rendered = Rendered {
            changes: Events::with_capacity(rows, EVENT_BYTES),
            ..Rendered::default()
        };
        chancery_telemetry::together(|| {
            for record in records {
                match record.gap {
                    Some(gap) => self.gap(record.log_index, gap, &mut rendered.changes),
                    None => self.record(record, &mut rendered),
                }
                rendered.through = Some(record.log_index);
            }
        });
        rendered
    }

    fn gap(&mut self, to: u64, gap: Gap, events: &mut Events) {
        self.previous_index = Some(to);
        let event = "changes_missed";
        let cause = match gap.was_full {
            true => "the audit log could not be written for too long",
            false => "the state came from a snapshot, a backup or an older version",
        };
        events
            .add(event)
            .field("from_log_index", gap.from)
            .field("to_log_index", to)
            .field("cause", cause);
        tracing::info!(name: AUDIT_COPY, target: AUDIT_TARGET, event, from_log_index = gap.from, to_log_index = to, cause);
    }

    fn record(&mut self, record: &Record, rendered: &mut Rendered) {
        let mut changes = Vec::new();
        for row in &record.rows {
            changes.extend(self.describer.change(&record.command, row));
            for (from, checkpoint) in self.describer.new_checkpoints(row) {
                let mut added = rendered.checkpoints.add("checkpoint");
                added
                    .field("note", checkpoint.note)
                    .field("key", checkpoint.key);
                added
                    .optional("downstream", from)
                    .field("log_index", record.log_index);
            }
        }
        if changes.is_empty() {
            return;
        }
        let previous_index = self.previous_index.replace(record.log_index);
        let committed_at =
            (record.time_ms != 0).then(|| Timestamp::from_millis(record.time_ms).to_string());
        let place = Place {
            committed_at: committed_at.as_deref(),
            previous_index: previous_index.unwrap_or(record.log_index.saturating_sub(1)),
            item: 0,
            items: changes.len(),
        };
        for (item, change) in changes.iter().enumerate().skip(self.items_recorded(record)) {
            add(
                &mut rendered.changes,
                record,
                change,
                Place { item, ..place },
            );
        }
    }

    /// How many events of a record the files have already.
    fn items_recorded(&self, record: &Record) -> usize {
        let Some(last) = &self.recorded else {
            return 0;
        };
        // A data directory that was set back uses the same log indexes again, but at later times.
        let time = Timestamp::from_millis(record.time_ms);
        if record.log_index == last.log_index && time == last.time() {
            last.item as usize + 1
        } else if record.log_index < last.log_index && record.time_ms != 0 && time <= last.time() {
            usize::MAX
        } else {
            0
        }
    }
}

/// See [`Change`].
#[derive(Clone, Copy)]
struct Place<'a> {
    committed_at: Option<&'a str>,
    previous_index: u64,
    item: usize,
    items: usize,
}

fn add(events: &mut Events, record: &Record, change: &Described, place: Place<'_>) {
    let Described {
        object,
        name,
        before,
        after,
    } = change;
    let action = match (before.is_none(), after.is_none()) {
        (true, _) => "created",
        (_, true) => "deleted",
        _ => "updated",
    };
    let actor = match &record.actor {
        Some(actor) => actor.id.as_str(),
        None if migrate::may_lack_actor(record) => "unknown",
        None => Actor::AUTOMATIC,
    };
    let of_call = |field: fn(&Actor) -> &str| {
        record
            .actor
            .as_ref()
            .map(field)
            .filter(|text| !text.is_empty())
    };
    let (method, address) = (
        of_call(|actor| &actor.method),
        of_call(|actor| &actor.address),
    );
    let (event, log_index) = (Change::EVENT, record.log_index);
    events
        .add(event)
        .field("object", object)
        .field("name", name)
        .field("action", action)
        .optional("entry", (*object == "entry").then_some(name))
        .field("actor", actor)
        .optional(
            "restricted",
            record
                .actor
                .as_ref()
                .and_then(|actor| actor.is_restricted.then_some(true)),
        )
        .optional("address", address)
        .optional("method", method)
        .field("command", &record.command)
        .field("result", "OK")
        .field("log_index", log_index)
        .field("item", place.item)
        .field("items", place.items)
        .field("previous_index", place.previous_index)
        .optional("committed_at", place.committed_at)
        .field("before", before)
        .field("after", after);
    let [before, after] = [before, after].map(|json| json.as_deref().unwrap_or(RawValue::NULL));
    tracing::info!(
        name: AUDIT_COPY, target: AUDIT_TARGET,
        event, object, name, action, actor, address, method, log_index, %before, %after
    );
}
