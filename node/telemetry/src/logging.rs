//! The log: text or JSON, on standard error or in a file.
//!
//! The configuration sets its level, and the Logger API can change it ([`LogLevels`]). Environment
//! variables have no effect.

use std::io::IsTerminal as _;

use chancery_base::log_file::LogFile;
use chancery_spire_log::{CallFields, SpireLines};
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tracing_subscriber::Layer;
use tracing_subscriber::fmt;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::{SubscriberInitExt as _, TryInitError};

use super::levels::LogLevels;
use super::lines::Sink;
use super::text::{PlainFields, PlainLines};
use crate::{AuditTap, LogLevel};

/// Format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The process already has a log.
#[derive(Debug, thiserror::Error)]
#[error("cannot start the log")]
pub struct LoggingError(#[source] TryInitError);

/// Starts the log of this process, in `file`. `source_location` adds the
/// source file and line to each message. `as_spire` selects SPIRE's format.
///
/// # Errors
/// [`LoggingError`] on a second call.
pub fn logging(
    level: LogLevel,
    format: LogFormat,
    source_location: bool,
    as_spire: bool,
    file: LogFile,
    audit: AuditTap,
) -> Result<LogLevels, LoggingError> {
    let levels = LogLevels::new(level);
    let colours = file.path().is_none() && std::io::stderr().is_terminal();
    let writer = BoxMakeWriter::new(Sink(file));
    tracing_subscriber::registry()
        .with(levels.filter(audit))
        .with(match as_spire {
            false => lines(format, source_location, colours, writer),
            true => fmt::layer()
                .with_writer(writer)
                // `CallFields` has the fields of spans, so they need no formatting here.
                .fmt_fields(fmt::format::debug_fn(|_, _, _| Ok(())))
                .event_format(match format {
                    LogFormat::Text => SpireLines::Text,
                    LogFormat::Json => SpireLines::Json,
                })
                .and_then(CallFields)
                .boxed(),
        })
        .try_init()
        .map_err(LoggingError)?;
    Ok(levels)
}

/// Writes messages to `writer`. `colours` applies only to text.
fn lines<S>(
    format: LogFormat,
    source_location: bool,
    colours: bool,
    writer: BoxMakeWriter,
) -> Box<dyn Layer<S> + Send + Sync>
where
    S: tracing::Subscriber + for<'a> LookupSpan<'a>,
{
    let layer = fmt::layer()
        .with_file(source_location)
        .with_line_number(source_location)
        .with_ansi(colours && format == LogFormat::Text)
        .with_writer(writer);
    match format {
        LogFormat::Text if colours || source_location => layer.fmt_fields(PlainFields).boxed(),
        LogFormat::Text => layer
            .fmt_fields(PlainFields)
            .event_format(PlainLines)
            .boxed(),
        LogFormat::Json => layer.json().flatten_event(true).boxed(),
    }
}

/// Formats Unix seconds as SPIRE's logs do; times outside the calendar as a number.
pub fn rfc3339(seconds: i64) -> String {
    OffsetDateTime::from_unix_timestamp(seconds)
        .ok()
        .and_then(|at| at.format(&Rfc3339).ok())
        .unwrap_or_else(|| seconds.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Logged;

    fn line(format: LogFormat, source_location: bool) -> String {
        let logged = Logged::default();
        let lines = lines(format, source_location, false, logged.writer());
        let subscriber = tracing_subscriber::registry().with(lines);
        tracing::subscriber::with_default(subscriber, || tracing::info!(node = 7, "said"));
        logged.take()
    }

    #[test]
    fn lines_with_source_location_have_file_and_line() {
        let place = "telemetry/src/logging.rs";
        let text = line(LogFormat::Text, true);
        assert!(text.contains(place) && text.contains("said"), "{text}");
        assert!(!line(LogFormat::Text, false).contains(place));
        let json: serde_json::Value = serde_json::from_str(&line(LogFormat::Json, true)).unwrap();
        assert!(json["filename"].as_str().unwrap().ends_with(place));
        assert!(json["line_number"].is_u64(), "{json}");
        let json: serde_json::Value = serde_json::from_str(&line(LogFormat::Json, false)).unwrap();
        assert!(json.get("filename").is_none() && json.get("line_number").is_none());
        assert_eq!(
            (&json["message"], &json["node"]),
            (&"said".into(), &7.into())
        );
    }

    #[test]
    fn lines_without_colours_equal_those_of_tracing_subscriber() {
        let said = |plain: bool| {
            let logged = Logged::default();
            let writer = logged.writer();
            let layer = if plain {
                lines(LogFormat::Text, false, false, writer)
            } else {
                fmt::layer().with_ansi(false).with_writer(writer).boxed()
            };
            tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
                let cause = std::io::Error::other("cause\u{1b}[1m");
                let error = crate::InstallError::Upkeep(cause);
                let span =
                    tracing::info_span!("call", method = "/a/B", code = tracing::field::Empty);
                span.record("code", "OK");
                let _inside = span.enter();
                tracing::info!(text = "a \"b\" \\ \n é \u{1b}[0m", plain = "a b", none = "", id = %7, "said\u{1b}[31m {}", 1);
                tracing::info!(n = -3, big = u64::MAX, yes = true, list = ?["a", "\n"], r#type = "t");
                tracing::info!(
                    error = &error as &dyn std::error::Error,
                    after = 1,
                    "failed"
                );
                tracing::info!("alone");
                let _further = tracing::info_span!("within").entered();
                tracing::warn!(target: "log", level = "its own", "of a library");
                tracing::error!("e");
                tracing::debug!("d");
                tracing::trace!("t");
            });
            let text = logged.take();
            let lines = text.split_inclusive('\n').map(|line| {
                // Only the first line of a message has a time.
                let (time, rest) = line.split_once(' ').unwrap();
                match OffsetDateTime::parse(time, &Rfc3339) {
                    Ok(_) => (time.len(), rest.to_owned()),
                    Err(_) => (0, line.to_owned()),
                }
            });
            lines.collect::<Vec<_>>()
        };
        assert_eq!(said(true), said(false));
        assert_eq!(said(true)[0].0, "2026-01-01T00:00:00.000000Z".len());
    }

    #[test]
    fn lines_escape_control_characters() {
        for (source_location, colours) in [(false, false), (true, false), (false, true)] {
            let logged = Logged::default();
            let lines = lines(LogFormat::Text, source_location, colours, logged.writer());
            let subscriber = tracing_subscriber::registry().with(lines);
            tracing::subscriber::with_default(subscriber, || {
                let name = "a\n2026 ERROR forged\r\u{9b}2J";
                let _call = tracing::info_span!("call", caller = %name).entered();
                tracing::info!(hint = %name, quoted = name, "entry {name}");
            });
            let text = logged.take();
            assert_eq!(text.lines().count(), 1, "{text}");
            assert!(!text.contains(['\r', '\u{9b}']), "{text:?}");
            assert_eq!(text.matches("2026 ERROR forged").count(), 4, "{text}");
        }
    }

    #[test]
    fn rfc3339_formats_times_as_spire_does() {
        assert_eq!(rfc3339(1_767_225_600), "2026-01-01T00:00:00Z");
        assert_eq!(rfc3339(i64::MAX), i64::MAX.to_string());
    }
}
