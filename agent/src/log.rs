//! The agent's log: text or JSON, on standard error or in a file. `log_level` or `RUST_LOG` sets
//! the level, and the Logger API changes it.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use chancery_api::spire::api::types::LogLevel;
use chancery_base::log_file::LogFile;
use chancery_spire_log::SpireLines;
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use crate::log_fields::log_fields;

/// Format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

/// Changes the level of the log.
pub(crate) struct LogLevels {
    filter: reload::Handle<EnvFilter, Registry>,
    /// The level at the start, unless `RUST_LOG` is set.
    default: &'static str,
    /// `None` while the level is that of the start.
    changed: Mutex<Option<LogLevel>>,
}

impl LogLevels {
    /// The most detailed level in `RUST_LOG`.
    pub(crate) fn launch(&self) -> LogLevel {
        match launch_filter(self.default)
            .max_level_hint()
            .unwrap_or(LevelFilter::TRACE)
        {
            LevelFilter::OFF => LogLevel::Fatal,
            LevelFilter::ERROR => LogLevel::Error,
            LevelFilter::WARN => LogLevel::Warn,
            LevelFilter::INFO => LogLevel::Info,
            LevelFilter::DEBUG => LogLevel::Debug,
            _ => LogLevel::Trace,
        }
    }

    pub(crate) fn current(&self) -> LogLevel {
        self.changed().unwrap_or_else(|| self.launch())
    }

    /// `None` returns to the level of the start.
    pub(crate) fn set(&self, level: Option<LogLevel>) {
        let levels = level.map(|level| match level {
            LogLevel::Unspecified | LogLevel::Panic | LogLevel::Fatal => "off",
            LogLevel::Error => "error",
            LogLevel::Warn => "warn",
            LogLevel::Info => "info",
            LogLevel::Debug => "debug",
            LogLevel::Trace => "trace",
        });
        let filter = levels.map_or_else(|| launch_filter(self.default), filter_of);
        let mut changed = self.changed();
        let name = level.unwrap_or_else(|| self.launch()).as_str_name();
        tracing::info!(new_level = name, "changing the log level");
        if self.filter.reload(filter).is_ok() {
            *changed = level;
        }
    }

    fn changed(&self) -> MutexGuard<'_, Option<LogLevel>> {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The Kubernetes client logs each failed request; the attestor reports them once.
const LIBRARIES: &str = "kube=off";

/// `level` applies without `RUST_LOG`.
fn launch_filter(level: &str) -> EnvFilter {
    match std::env::var(EnvFilter::DEFAULT_ENV) {
        Ok(text) if text.parse::<Level>().is_ok() => filter_of(&text),
        _ => EnvFilter::try_from_default_env().unwrap_or_else(|_| filter_of(level)),
    }
}

/// Libraries log no details: they would bury the agent's lines, and may be secret.
fn filter_of(level: &str) -> EnvFilter {
    match level.parse::<Level>() {
        Ok(Level::DEBUG | Level::TRACE) => format!("info,chancery={level},{LIBRARIES}").into(),
        _ => format!("{level},{LIBRARIES}").into(),
    }
}

/// Starts the log of this process, in the file at `path` or on standard error. `level` applies
/// without `RUST_LOG`.
///
/// # Errors
/// The file cannot be opened.
pub(crate) fn start(
    format: LogFormat,
    path: Option<&Path>,
    level: &'static str,
) -> io::Result<(LogLevels, LogFile)> {
    let file = match path {
        None => LogFile::standard_error()?,
        Some(path) => LogFile::open(path).map_err(|error| {
            let message = format!("cannot open {}: {error}", path.display());
            io::Error::new(error.kind(), message)
        })?,
    };
    let has_colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let has_colours = has_colours && path.is_none() && io::stderr().is_terminal();
    let (subscriber, levels) = subscriber(format, has_colours, file.clone(), level);
    subscriber.init();
    Ok((levels, file))
}

fn subscriber(
    format: LogFormat,
    has_colours: bool,
    file: LogFile,
    default: &'static str,
) -> (Box<dyn Subscriber + Send + Sync>, LogLevels) {
    let (layer, filter) = reload::Layer::new(launch_filter(default));
    let filtered = Registry::default().with(layer);
    let lines = fmt::layer().with_writer(Sink(file));
    let lines = lines.with_ansi(has_colours && format == LogFormat::Text);
    let subscriber: Box<dyn Subscriber + Send + Sync> = match format {
        _ if crate::cli::is_spire_agent() => {
            Box::new(filtered.with(lines.event_format(match format {
                LogFormat::Text => SpireLines::Text,
                LogFormat::Json => SpireLines::Json,
            })))
        }
        LogFormat::Text => Box::new(filtered.with(lines.fmt_fields(log_fields()))),
        LogFormat::Json => Box::new(filtered.with(lines.json().flatten_event(true))),
    };
    let changed = Mutex::default();
    (
        subscriber,
        LogLevels {
            filter,
            default,
            changed,
        },
    )
}

/// Passes the level of each message to the log.
struct Sink(LogFile);

impl<'a> MakeWriter<'a> for Sink {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter(&self.0, Level::INFO)
    }

    fn make_writer_for(&'a self, message: &Metadata<'_>) -> LineWriter<'a> {
        LineWriter(&self.0, *message.level())
    }
}

/// Writes one line. `tracing-subscriber` passes it as one buffer.
struct LineWriter<'a>(&'a LogFile, Level);

impl io::Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.write_lines(&self.0.marked(self.1, line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs one line before and one after the file was renamed; returns both files.
    fn rotated(format: LogFormat) -> [String; 2] {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, old) = (dir.path().join("log"), dir.path().join("log.1"));
        let file = LogFile::open(&path).expect("opens");
        let writer = file.clone();
        tracing::subscriber::with_default(subscriber(format, false, writer, "info").0, || {
            tracing::warn!(node = 7, "first");
            std::fs::rename(&path, &old).expect("renames");
            file.reopen().expect("opens");
            tracing::info!("second");
        });
        [old, path].map(|path| std::fs::read_to_string(path).expect("reads"))
    }

    #[test]
    fn reopen_after_a_rename_writes_to_a_new_file() {
        let [old, new] = rotated(LogFormat::Text);
        assert!(
            old.ends_with("first node=7\n") && old.lines().count() == 1,
            "{old}"
        );
        assert!(
            new.lines().count() == 1 && new.ends_with("second\n"),
            "{new}"
        );
        assert!(!(old + &new).contains('\u{1b}'), "has colours");
    }

    #[test]
    fn json_lines_have_the_fields_of_the_message() {
        let [old, _] = rotated(LogFormat::Json);
        let line: serde_json::Value = serde_json::from_str(&old).expect("is JSON");
        assert_eq!(line["message"], "first");
        assert_eq!((&line["node"], &line["level"]), (&7.into(), &"WARN".into()));
    }

    #[test]
    fn filter_of_debug_leaves_out_the_details_of_libraries() {
        for level in ["debug", "DEBUG", "trace"] {
            let subscriber = Registry::default().with(filter_of(level));
            tracing::subscriber::with_default(subscriber, || {
                assert!(tracing::enabled!(target: "chancery_client", Level::DEBUG));
                assert!(tracing::enabled!(target: "h2", Level::INFO));
                assert!(!tracing::enabled!(target: "h2", Level::DEBUG));
            });
        }
    }
}
