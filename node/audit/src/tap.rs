//! Turns `tracing` events with the audit target into events of the audit log.

use std::fmt::Debug;

use chancery_audit_log::{Events, LogName};
use chancery_telemetry::AuditTap;
use serde_json::Value;
use tracing::field::{Field, Visit};

use crate::Audit;

/// Events that follow from issuance. All others go to the admin log.
const OF_ISSUANCE: [&str; 2] = ["agent_version", "intermediate_certified"];

impl Audit {
    /// What the ordinary log needs to pass audit events on.
    pub fn tap(&self) -> AuditTap {
        let audit = self.clone();
        AuditTap {
            record: Box::new(move |event| audit.record(event)),
            to_log: self.inner.settings.to_log,
        }
    }

    fn record(&self, event: &tracing::Event<'_>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let mut events = Events::default();
        let mut added = events.add(&fields.name);
        for (name, value) in &fields.others {
            added.field(name, value);
        }
        drop(added);
        match OF_ISSUANCE.contains(&fields.name.as_str()) {
            true => self.send(LogName::Issuance, events),
            false => self.send(LogName::Admin, events),
        }
    }
}

#[derive(Default)]
struct Fields {
    name: String,
    others: Vec<(&'static str, Value)>,
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "event" => value.clone_into(&mut self.name),
            name => self.others.push((name, value.into())),
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.others.push((field.name(), value.into()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.others.push((field.name(), value.into()));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.others.push((field.name(), value.into()));
    }

    /// A list of numbers or plain strings looks like JSON, and becomes an array.
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let text = format!("{value:?}");
        let list = serde_json::from_str(&text).ok().filter(Value::is_array);
        self.others
            .push((field.name(), list.unwrap_or(text.into())));
    }
}
