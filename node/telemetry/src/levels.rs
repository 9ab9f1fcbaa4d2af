//! The log level, which can change while the server runs.
//!
//! `tracing` caches for each place in the source whether its messages are enabled, and refreshes
//! the cache after a change. So a disabled message costs almost nothing.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Deserialize;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;

use crate::AuditTap;

/// Lowest severity that is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// SPIRE's level. Chancery has no messages of this severity, so nothing is logged.
    Panic,
    /// SPIRE's level, as `Panic`.
    Fatal,
    /// Failures that need an operator.
    Error,
    /// Possible problems.
    Warn,
    /// Important events.
    Info,
    /// Details of events.
    Debug,
    /// Each step of the code.
    Trace,
}

impl LogLevel {
    /// The name in SPIRE's logs and API: as in the configuration, but `warning` for `warn`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Panic => "panic",
            Self::Fatal => "fatal",
            Self::Error => "error",
            Self::Warn => "warning",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// The log level. Clones share it.
#[derive(Clone, Debug)]
pub struct LogLevels {
    launch: LogLevel,
    current: Arc<Mutex<LogLevel>>,
}

impl LogLevels {
    /// Creates a log level; `launch` is that of the configuration.
    pub fn new(launch: LogLevel) -> Self {
        Self {
            launch,
            current: Arc::new(Mutex::new(launch)),
        }
    }

    /// The configuration's level.
    pub fn launch(&self) -> LogLevel {
        self.launch
    }

    /// The current level.
    pub fn current(&self) -> LogLevel {
        *self.lock()
    }

    /// Changes the level at once, until the process ends.
    pub fn set(&self, level: LogLevel) {
        *self.lock() = level;
        // Calls `register_callsite` again for all messages.
        tracing::callsite::rebuild_interest_cache();
    }

    /// The filter for a log with this level.
    pub(super) fn filter(&self, audit: AuditTap) -> CurrentLevel {
        let levels = self.clone();
        CurrentLevel { levels, audit }
    }

    fn lock(&self) -> MutexGuard<'_, LogLevel> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Filters messages by the current level. The audit log gets its events before they are filtered.
pub(super) struct CurrentLevel {
    levels: LogLevels,
    audit: AuditTap,
}

impl CurrentLevel {
    fn is_logged(&self, metadata: &Metadata<'_>) -> bool {
        self.audit.allows(metadata)
            && targets(self.levels.current()).would_enable(metadata.target(), metadata.level())
    }
}

impl<S: Subscriber> Layer<S> for CurrentLevel {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if AuditTap::wants(metadata) || self.is_logged(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        AuditTap::wants(metadata) || self.is_logged(metadata)
    }

    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if !AuditTap::wants(event.metadata()) {
            return true;
        }
        (self.audit.record)(event);
        self.is_logged(event.metadata())
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Layer::<S>::max_level_hint(&targets(self.levels.current())).max(Some(LevelFilter::INFO))
    }
}

/// Levels by crate. Libraries log only warnings, because their other messages would hide the
/// server's.
fn targets(level: LogLevel) -> Targets {
    let (own, libraries) = match level {
        // Chancery has no messages of these levels.
        LogLevel::Panic | LogLevel::Fatal => (LevelFilter::OFF, LevelFilter::OFF),
        LogLevel::Error => (LevelFilter::ERROR, LevelFilter::ERROR),
        LogLevel::Warn => (LevelFilter::WARN, LevelFilter::WARN),
        LogLevel::Info => (LevelFilter::INFO, LevelFilter::WARN),
        LogLevel::Debug => (LevelFilter::DEBUG, LevelFilter::WARN),
        LogLevel::Trace => (LevelFilter::TRACE, LevelFilter::INFO),
    };
    // openraft warns many times a second while a peer is unreachable. `cluster status` and metrics
    // report that too.
    let raft = match level {
        LogLevel::Trace => LevelFilter::INFO,
        LogLevel::Panic | LogLevel::Fatal => LevelFilter::OFF,
        _ => LevelFilter::ERROR,
    };
    Targets::new()
        .with_default(libraries)
        .with_target("openraft", raft)
        // The Kubernetes client logs whole responses; its callers report the errors.
        .with_target("kube", LevelFilter::OFF)
        // The prefix of every crate of the project.
        .with_target("chancery", own)
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::fmt;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;
    use crate::testing::Logged;

    #[test]
    fn set_changes_the_level_of_own_messages_and_libraries() {
        let logged = Logged::default();
        let levels = LogLevels::new(LogLevel::Info);
        let layer = fmt::layer().with_ansi(false).with_writer(logged.writer());
        let log = tracing_subscriber::registry()
            .with(levels.filter(AuditTap {
                record: Box::new(|_| ()),
                to_log: true,
            }))
            .with(layer);
        tracing::subscriber::with_default(log, || {
            // The level changes while the log is in use.
            let says = |level| {
                levels.set(level);
                tracing::info!(target: "chancery_node::service", "own info");
                tracing::debug!(target: "chancery_raft_store::machine", "own debug");
                tracing::warn!(target: "h2::server", "library warning");
                tracing::info!(target: "h2::server", "library info");
                tracing::error!(target: "chancery_node::app", "own error");
                tracing::error!(target: "openraft::engine", "raft error");
                tracing::warn!(target: "openraft::engine", "raft warning");
                let text = logged.take();
                let all = [
                    "own error",
                    "own info",
                    "own debug",
                    "library warning",
                    "library info",
                    "raft error",
                    "raft warning",
                ];
                all.into_iter()
                    .filter(|said| text.contains(said))
                    .collect::<Vec<_>>()
            };
            let errors = ["own error", "raft error"];
            let warnings = ["own error", "library warning", "raft error"];
            let infos = ["own error", "own info", "library warning", "raft error"];
            assert_eq!(says(LogLevel::Info), infos);
            assert_eq!(says(LogLevel::Error), errors);
            assert_eq!(says(LogLevel::Warn), warnings);
            let debugs = [
                "own error",
                "own info",
                "own debug",
                "library warning",
                "raft error",
            ];
            assert_eq!(says(LogLevel::Debug), debugs);
            assert_eq!(says(LogLevel::Trace).len(), 7);
            assert_eq!(says(LogLevel::Panic), [""; 0]);
            assert_eq!(says(LogLevel::Fatal), [""; 0]);
            assert_eq!(says(LogLevel::Info), infos);
        });
    }
}
