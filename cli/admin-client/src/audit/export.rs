//! `audit tail` and `audit export`.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use chancery_audit_log::LogName;
use chancery_audit_log::read::{Cursor, Filter, Record, Start};
use chancery_base::environment::Stopwatch;
use clap::Args;

use super::source::{log_name, logs_or_default};
use super::times::Moment;
use super::{Place, Reading};
use crate::error::CliError;
use crate::input;
use crate::session::{Common, Session};

/// How often `-follow` asks for new events.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause while the server is unreachable.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// How often the cursor is saved while events keep coming.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// `audit tail`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery audit tail -limit 50\n  \
    chancery audit tail -follow -log admin\n\n\
    To feed a SIEM, use `chancery audit export`.")]
pub struct Tail {
    /// Number of events to begin with, unless the cursor's file exists
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(..=100_000))]
    limit: u32,
    #[command(flatten)]
    stream: Stream,
}

/// `audit export`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery audit export -since 2026-01-01 -until 2026-01-31 > january.jsonl\n  \
    chancery audit export -cursor /var/lib/siem/chancery.cursor >> /var/log/siem/chancery.jsonl\n\n\
    Without -log it prints all logs, with the checkpoints. The exit code is 1 if a server did not answer; the next \
    run with the same cursor gets its events.")]
pub struct Export {
    /// Earliest time: 2026-01-31T12:00:00Z, a day in UTC like 2026-01-31, or an age like 90m or 7d
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    since: Option<Moment>,
    /// Latest time, in the same forms; a day includes its end
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, conflicts_with_all = ["cursor", "follow"])]
    until: Option<Moment>,
    #[command(flatten)]
    stream: Stream,
}

/// The flags of both verbs.
#[derive(Debug, Args)]
struct Stream {
    /// Keeps running and prints new events; waits for a server that restarts
    #[arg(long)]
    follow: bool,
    /// File that remembers what was printed; the next run resumes after that
    #[arg(long, value_name = "FILE", value_parser = chancery_cli::not_stdout())]
    cursor: Option<PathBuf>,
    /// Prints only this log: admin, issuance, refusals or checkpoints; may be repeated
    #[arg(long = "log", value_name = "LOG", value_parser = log_name)]
    logs: Vec<LogName>,
    #[command(flatten)]
    place: Place,
}

impl Tail {
    pub(super) fn common(&self) -> &Common {
        &self.stream.place.common
    }

    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let (stream, filter) = (&self.stream, Filter::default());
        let (logs, cursor) = (logs_or_default(&stream.logs), stream.read_cursor()?);
        let is_resumed = cursor.is_some();
        let mut reading = stream
            .place
            .open(session, cursor.unwrap_or_default())
            .await?;
        if !is_resumed {
            reading
                .begin(session, logs, Start::Last(self.limit.into()), &filter)
                .await?;
            let mut last = VecDeque::new();
            while let records = reading.next(session).await?
                && !records.is_empty()
            {
                last.extend(records);
                last.drain(..last.len().saturating_sub(self.limit as usize));
            }
            session.out(&last.iter().map(Record::line).collect::<String>())?;
            if !stream.follow {
                stream.save_cursor(&reading, &mut String::new())?;
                return reading.check_answered();
            }
        }
        stream.run(session, reading, logs, &filter).await
    }
}

impl Export {
    pub(super) fn common(&self) -> &Common {
        &self.stream.place.common
    }

    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let (stream, now) = (&self.stream, session.now_unix_s());
        let cursor = stream.read_cursor()?;
        let filter = Filter {
            // An age would hide what happened between two runs that are further apart.
            since: self
                .since
                .filter(|since| cursor.is_none() || !matches!(since, Moment::Ago(_)))
                .map(|since| since.start(now)),
            until: self.until.map(|until| until.end(now)),
            ..Filter::default()
        };
        let logs = if stream.logs.is_empty() {
            &LogName::ALL[..]
        } else {
            &stream.logs
        };
        let reading = stream
            .place
            .open(session, cursor.unwrap_or_default())
            .await?;
        stream.run(session, reading, logs, &filter).await
    }
}

impl Stream {
    /// Prints events up to the end, and with `-follow` for ever.
    async fn run(
        &self,
        session: &mut Session<'_, '_>,
        mut reading: Reading,
        logs: &[LogName],
        filter: &Filter,
    ) -> Result<(), CliError> {
        let (mut saved, mut is_connected) = (String::new(), true);
        // A cursor that cannot be written must fail before anything is printed.
        self.save_cursor(&reading, &mut saved)?;
        loop {
            let printed = self
                .print(session, &mut reading, logs, filter, &mut saved)
                .await;
            if !matches!(printed, Err(CliError::Output(_))) {
                self.save_cursor(&reading, &mut saved)?;
            }
            match printed {
                Ok(()) if self.follow => {
                    is_connected = true;
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Err(
                    error @ (CliError::Lost { .. }
                    | CliError::NoNode(_)
                    | CliError::NoAnswer { .. }
                    | CliError::Refused(_)),
                ) if self.follow && !error.is_cluster_replaced() => {
                    if std::mem::take(&mut is_connected) {
                        let text = format!("{}; trying again", error.with_causes());
                        input::warn(&[text], session.host())?;
                    }
                    tokio::time::sleep(RECONNECT_INTERVAL).await;
                }
                printed => return printed.and_then(|()| reading.check_answered()),
            }
        }
    }

    async fn print(
        &self,
        session: &mut Session<'_, '_>,
        reading: &mut Reading,
        logs: &[LogName],
        filter: &Filter,
        saved: &mut String,
    ) -> Result<(), CliError> {
        reading.begin(session, logs, Start::Oldest, filter).await?;
        let mut since_saved = Stopwatch::start();
        while let records = reading.next(session).await?
            && !records.is_empty()
        {
            session.out(&records.iter().map(Record::line).collect::<String>())?;
            if since_saved.elapsed() >= SAVE_INTERVAL {
                self.save_cursor(reading, saved)?;
                since_saved = Stopwatch::start();
            }
        }
        Ok(())
    }

    /// `None` without the flag, and before the first run.
    fn read_cursor(&self) -> Result<Option<Cursor>, CliError> {
        let Some(path) = &self.cursor else {
            return Ok(None);
        };
        let bytes = match input::file(&path.to_string_lossy()) {
            Err(CliError::File { source, .. }) if source.kind() == ErrorKind::NotFound => {
                return Ok(None);
            }
            read => read?,
        };
        let text = chancery_identity::text::to_utf_8(&bytes);
        if text.trim_ascii().is_empty() {
            return Ok(None);
        }
        let cursor = Cursor::parse(&text).ok_or_else(|| {
            CliError::Message(format!(
                "{} is not a cursor of this command; name another file, or remove it to begin again",
                path.display()
            ))
        })?;
        Ok(Some(cursor).filter(|cursor| *cursor != Cursor::default()))
    }

    /// Call it only after the events are printed: a crash then repeats some, and loses none.
    fn save_cursor(&self, reading: &Reading, saved: &mut String) -> Result<(), CliError> {
        let Some(path) = &self.cursor else {
            return Ok(());
        };
        let json = reading.cursor().to_json();
        if json != *saved {
            let written = std::path::absolute(path)
                .and_then(|path| chancery_base::replace_file(&path, json.as_bytes()));
            written.map_err(|source| CliError::Write {
                path: path.clone(),
                source,
            })?;
            *saved = json;
        }
        Ok(())
    }
}
