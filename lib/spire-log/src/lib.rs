//! Lines of the log as SPIRE writes them, for parsers and alerts that expect this format:
//! `time`, `level` and `msg`, then the fields in alphabetical order.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use chancery_base::{environment, printable};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

/// The two formats.
#[derive(Debug, Clone, Copy)]
pub enum SpireLines {
    /// `name=value`.
    Text,
    /// One object for each line.
    Json,
}

impl<S, N> FormatEvent<S, N> for SpireLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = Fields::default();
        if let Some(span) = context.parent_span()
            && let Some(call) = span.extensions().get::<Fields>()
        {
            fields = call.clone().with_spire_names();
        }
        event.record(&mut fields);
        let level = *event.metadata().level();
        writeln!(writer, "{}", fields.line(*self, level, environment::now()))
    }
}

/// Keeps the fields of a call's span, so that [`SpireLines`] adds them to each message about the call.
#[derive(Debug)]
pub struct CallFields;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for CallFields {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        if let Some(span) = context.span(id) {
            let mut fields = Fields::default();
            attributes.record(&mut fields);
            span.extensions_mut().insert(fields);
        }
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        if let Some(span) = context.span(id)
            && let Some(fields) = span.extensions_mut().get_mut::<Fields>()
        {
            values.record(fields);
        }
    }
}

#[derive(Clone, Default)]
struct Fields(BTreeMap<&'static str, Value>);

impl Fields {
    fn with_spire_names(mut self) -> Self {
        if let Some(address) = self.0.remove("caller_address") {
            self.0.insert("caller_addr", address);
        }
        if let Some(Value::String(path)) = self.0.get("method").cloned()
            && let Some((service, method)) = path.trim_start_matches('/').split_once('/')
        {
            let service = service.trim_start_matches("spire.api.server.");
            self.0.insert("service", service.into());
            self.0.insert("method", method.into());
        }
        self
    }

    /// `now` is in Unix seconds.
    fn line(mut self, format: SpireLines, level: Level, now: i64) -> String {
        let time = OffsetDateTime::from_unix_timestamp(now).ok();
        let time = time.and_then(|time| time.format(&Rfc3339).ok());
        let level = match level {
            Level::WARN => "warning".to_owned(),
            level => level.as_str().to_lowercase(),
        };
        let message = self.0.remove("message").unwrap_or_else(|| "".into());
        let first = [
            ("time", Value::from(time)),
            ("level", level.into()),
            ("msg", message),
        ];
        match format {
            SpireLines::Text => {
                let all = first.into_iter().chain(self.0);
                let all = all.map(|(name, value)| format!("{name}={}", text(&value)));
                all.collect::<Vec<_>>().join(" ")
            }
            SpireLines::Json => {
                self.0.extend(first);
                Value::from_iter(self.0).to_string()
            }
        }
    }
}

/// A value without quotes if it has only the characters for which SPIRE uses none.
fn text(value: &Value) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._/@^+".contains(c);
    match value {
        Value::String(text) if text.chars().all(is_plain) => text.clone(),
        value => printable(&value.to_string()).to_string(),
    }
}

impl Visit for Fields {
    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.0
            .insert(field.name(), chancery_base::errors::chain(value).into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.insert(field.name(), value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.insert(field.name(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name(), value.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(format: SpireLines) -> String {
        let fields = Fields(BTreeMap::from([
            ("spiffe_id", "spiffe://a/b".into()),
            ("message", "Entry created".into()),
            ("entry", "a-1".into()),
            ("hint", "a\"\nb".into()),
            ("count", 2.into()),
        ]));
        fields.line(format, Level::WARN, 60)
    }

    #[test]
    fn line_as_text_sorts_fields_and_quotes_where_needed() {
        let expected = r#"time="1970-01-01T00:01:00Z" level=warning msg="Entry created" count=2 entry=a-1 hint="a\"\nb" spiffe_id="spiffe://a/b""#;
        assert_eq!(line(SpireLines::Text), expected);
    }

    #[test]
    fn line_as_json_has_spires_keys() {
        let expected = r#"{"count":2,"entry":"a-1","hint":"a\"\nb","level":"warning","msg":"Entry created","spiffe_id":"spiffe://a/b","time":"1970-01-01T00:01:00Z"}"#;
        assert_eq!(line(SpireLines::Json), expected);
    }
}
