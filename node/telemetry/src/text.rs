//! Formatters for log lines.
//!
//! `tracing-subscriber` checks for colours at every word and formats the date for every line. There
//! is a line for each signed SVID, so this took a noticeable part of the time. The output is the
//! same, except that control characters in fields and messages are escaped ([`printable`]).

use std::cell::RefCell;
use std::error::Error;
use std::fmt::{self, Debug, Write as _};

use chancery_base::{environment, printable};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::{RecordFields, VisitOutput as _};
use tracing_subscriber::fmt::format::{DefaultVisitor, Writer, format};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

use super::rfc3339;

thread_local! {
    /// Buffer for fields.
    static FIELDS: RefCell<String> = const { RefCell::new(String::new()) };
    /// The current second since the Unix epoch, and its text.
    static SECOND: RefCell<(i64, String)> = const { RefCell::new((i64::MIN, String::new())) };
}

/// Writes time, level, spans, target and fields.
pub(super) struct PlainLines;

impl<S> FormatEvent<S, PlainFields> for PlainLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, PlainFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        // Messages of the `log` crate have their target in a field.
        if metadata.target() == "log" {
            return format().format_event(context, writer, event);
        }
        write_time(&mut writer)?;
        writer.write_str(match *metadata.level() {
            Level::TRACE => " TRACE ",
            Level::DEBUG => " DEBUG ",
            Level::INFO => "  INFO ",
            Level::WARN => "  WARN ",
            Level::ERROR => " ERROR ",
        })?;
        if let Some(spans) = context.event_scope() {
            for span in spans.from_root() {
                writer.write_str(span.name())?;
                let extensions = span.extensions();
                let fields = extensions.get::<FormattedFields<PlainFields>>();
                if let Some(fields) = fields.filter(|fields| !fields.is_empty()) {
                    writer.write_char('{')?;
                    writer.write_str(fields)?;
                    writer.write_char('}')?;
                }
                writer.write_char(':')?;
            }
            writer.write_char(' ')?;
        }
        writer.write_str(metadata.target())?;
        writer.write_str(": ")?;
        context.format_fields(writer.by_ref(), event)?;
        writer.write_char('\n')
    }
}

fn write_time(writer: &mut Writer<'_>) -> fmt::Result {
    let now = environment::now_unix_us();
    let (second, us) = (now.div_euclid(1_000_000), now.rem_euclid(1_000_000));
    SECOND.with_borrow_mut(|(known, text)| {
        if *known != second {
            *text = rfc3339(second).trim_end_matches('Z').to_owned();
            *known = second;
        }
        writer.write_str(text)
    })?;
    write!(writer, ".{us:06}Z")
}

/// Writes fields as `name=value`, and the message without its name.
pub(super) struct PlainFields;

impl<'w> FormatFields<'w> for PlainFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        // Taken out, because formatting a value can log too.
        let mut text = FIELDS.take();
        text.clear();
        let mut plain = Plain {
            text: &mut text,
            is_empty: true,
            result: Ok(()),
        };
        fields.record(&mut plain);
        let result = plain
            .result
            .and_then(|()| writer.write_str(&printable(&text)));
        FIELDS.set(text);
        result
    }
}

struct Plain<'t> {
    text: &'t mut String,
    is_empty: bool,
    result: fmt::Result,
}

impl Plain<'_> {
    /// Whether the library does more than write name and value.
    fn is_special(field: &Field) -> bool {
        let name = field.name();
        name == "message" || name.starts_with("r#") || name.starts_with("log.")
    }

    fn with_library(&mut self, record: impl FnOnce(&mut DefaultVisitor<'_>)) {
        let mut visitor = DefaultVisitor::new(Writer::new(self.text), self.is_empty);
        record(&mut visitor);
        self.result = self.result.and(visitor.finish());
        self.is_empty = false;
    }

    fn write(&mut self, field: &Field, value: impl FnOnce(&mut String) -> fmt::Result) {
        if !std::mem::take(&mut self.is_empty) {
            self.text.push(' ');
        }
        self.text.push_str(field.name());
        self.text.push('=');
        self.result = self.result.and(value(self.text));
    }
}

/// Whether a string needs no escapes between quotes.
fn is_plain(text: &str) -> bool {
    let needs_no_escape = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'\\';
    // Without an early exit, the compiler checks many bytes at once.
    text.bytes()
        .fold(true, |all, byte| all & needs_no_escape(byte))
}

impl Visit for Plain<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        if Self::is_special(field) {
            return self.with_library(|library| library.record_str(field, value));
        }
        self.write(field, |text| {
            if !is_plain(value) {
                return write!(text, "{value:?}");
            }
            text.push('"');
            text.push_str(value);
            text.push('"');
            Ok(())
        });
    }

    fn record_error(&mut self, field: &Field, value: &(dyn Error + 'static)) {
        self.with_library(|library| library.record_error(field, value));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if Self::is_special(field) {
            return self.with_library(|library| library.record_debug(field, value));
        }
        self.write(field, |text| write!(text, "{value:?}"));
    }
}
