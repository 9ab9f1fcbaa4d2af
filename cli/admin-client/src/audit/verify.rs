//! `audit verify`.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::PathBuf;

use chancery_audit_log::Timestamp;
use chancery_audit_log::verify::{Finding, Kept, LogReport, Report, verify};
use chancery_base::printable;
use clap::Args;
use serde_json::{Value, json};

use super::source::directories;
use crate::error::CliError;
use crate::host::Host;
use crate::input::utf_8;
use crate::session::Format;
use crate::{output, text};

/// `audit verify`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery audit verify copy/ -checkpoints checkpoints.txt\n  \
    chancery audit verify /var/lib/chancery/audit -partial\n\n\
    The exit code is 1 if there is a problem. A user with a server's data directory can sign a changed log again; \
    only checkpoints that were kept elsewhere show that.")]
pub struct Verify {
    /// Copies of the audit directories of all servers, or folders that contain them
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// Output of `audit checkpoints` or `audit export` that was saved before the copy was made; - reads
    /// standard input; may be repeated
    #[arg(long = "checkpoints", value_name = "FILE")]
    checkpoints: Vec<String>,
    /// Accepts that the logs of some servers are missing
    #[arg(long)]
    partial: bool,
    /// Output format
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Pretty)]
    output: Format,
}

impl Verify {
    pub(super) fn run(&self, host: &mut Host<'_>) -> Result<(), CliError> {
        let directories = directories(&self.paths)?;
        let mut kept = Kept::default();
        for name in &self.checkpoints {
            let read = match name.as_str() {
                "-" => read_checkpoints(&mut kept, &mut *host.stdin, "standard input"),
                path => {
                    let file = File::open(path).map_err(|source| CliError::File {
                        path: path.into(),
                        source,
                    })?;
                    read_checkpoints(&mut kept, file, path)
                }
            };
            read.map_err(CliError::Message)?;
        }
        let mut has_progress = false;
        let mut progress = |events: u64| {
            // A failed write shows again when the result is printed.
            has_progress =
                host.stderr_is_terminal && host.err(&format!("\r{events} events checked")).is_ok();
        };
        let report = verify(&directories, kept, self.partial, &mut progress);
        if has_progress {
            host.err("\r\u{1b}[K")?;
        }
        let report = report.map_err(CliError::Message)?;
        host.out(&match self.output {
            Format::Json => output::value_json(&as_json(&report))?,
            Format::Pretty | Format::Table => self.pretty(&report),
        })?;
        match report.problems.len() {
            0 => Ok(()),
            count => Err(CliError::Message(format!(
                "the audit log is not intact: {}",
                text::count(count, "problem", "problems")
            ))),
        }
    }

    fn pretty(&self, report: &Report) -> String {
        let heads = [
            "NODE",
            "LOG",
            "SEGMENTS",
            "EVENTS",
            "UNSIGNED",
            "UNCONFIRMED",
            "FROM",
            "TO",
        ];
        let row = |log: &LogReport| {
            let nodes: Vec<_> = log
                .writers
                .iter()
                .map(|writer| writer.node.to_string())
                .collect();
            let counts =
                [log.segments, log.events, log.unsigned, log.unconfirmed].map(|n| n.to_string());
            let times = [log.first, log.last]
                .map(|time| time.map(|t| text::rfc3339(t.seconds())).unwrap_or_default());
            [nodes.join(","), log.log.to_string()]
                .into_iter()
                .chain(counts)
                .chain(times)
                .collect()
        };
        let mut rows = vec![heads.map(str::to_owned).to_vec()];
        rows.extend(report.logs.iter().map(row));
        let mut page = text::table(&rows) + "\n";
        for key in &report.keys {
            page += &format!("Key      {key}\n");
        }
        for (label, findings) in [("Warning", &report.warnings), ("PROBLEM", &report.problems)] {
            for Finding { place, text } in findings {
                page += &format!("{label}  {}\n", printable(&format!("{place}: {text}")));
            }
        }
        if report.problems.is_empty() {
            page += &format!(
                "\nOK: {} events are as their nodes signed them.\n",
                signed(report)
            );
            if self.checkpoints.is_empty() {
                page += "Without -checkpoints, this cannot show that all nodes together rewrote their logs.\n";
            }
        }
        page
    }
}

fn signed(report: &Report) -> u64 {
    report
        .logs
        .iter()
        .map(|log| log.events - log.unsigned)
        .sum()
}

fn as_json(report: &Report) -> Value {
    let findings = |findings: &[Finding]| -> Vec<Value> {
        findings
            .iter()
            .map(|found| json!({"place": found.place, "text": found.text}))
            .collect()
    };
    let time = |time: Option<Timestamp>| time.map(|time| time.to_string());
    let log = |log: &LogReport| {
        json!({
            "directory": log.directory.to_string_lossy(),
            "log": log.log.as_str(),
            "writers": log.writers.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "segments": log.segments,
            "events": log.events,
            "unsigned": log.unsigned,
            "unconfirmed": log.unconfirmed,
            "first": time(log.first),
            "last": time(log.last),
        })
    };
    json!({
        "intact": report.problems.is_empty(),
        "events": report.events,
        "logs": report.logs.iter().map(log).collect::<Vec<_>>(),
        "keys": report.keys,
        "problems": findings(&report.problems),
        "warnings": findings(&report.warnings),
    })
}

fn read_checkpoints(kept: &mut Kept, file: impl Read, name: &str) -> Result<usize, String> {
    let text = utf_8::reader(file).map_err(|error| format!("cannot read {name}: {error}"))?;
    kept.read(&mut BufReader::new(text), name)
}
