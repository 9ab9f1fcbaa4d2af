//! The command-line arguments.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use chancery_base::environment;
use chancery_cli::Shell;
use clap::{Args, Parser, Subcommand};

use super::servers::ServerArgs;
use super::{Failure, USAGE};
use crate::event::Event;
use crate::merge::Instance;
use crate::objective::Objective;
use crate::scenario::{Scenario, Stream};

/// Kubernetes sets it in the pods of an indexed Job.
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

/// Measures any server that speaks SPIRE's server API.
#[derive(Parser)]
#[command(
    name = "chancery-load",
    version,
    after_help = "Example:\n  \
        chancery-load run --scenario sign --cluster /tmp/chancery/cluster.json"
)]
pub(super) struct CommandLine {
    /// Threads for the agents (default: one per processor)
    #[arg(long, global = true, value_name = "N")]
    pub(super) threads: Option<NonZeroUsize>,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Measures a scenario
    #[command(after_help = "Examples:\n  \
        chancery-load run --scenario sign --cluster /tmp/chancery/cluster.json\n  \
        chancery-load run --scenario hosts --set agents=5000 --cluster /tmp/chancery/cluster.json --report /tmp/report\n  \
        chancery-load run --scenario sign --context payments --context billing --slo p99=50ms\n  \
        chancery-load run --scenario workload --workload-socket /run/chancery-agent/public/api.sock")]
    Run(RunArgs),
    /// Creates one report from the results of all instances of a run
    #[command(after_help = "Example:\n  \
        chancery-load merge /tmp/report/instance-* --report /tmp/report")]
    Merge(MergeArgs),
    /// Finds the highest rate that meets an objective
    #[command(after_help = "Example:\n  \
        chancery-load capacity --scenario sign --slo p99=50ms --cluster /tmp/chancery/cluster.json")]
    Capacity(CapacityArgs),
    /// Removes the entries, agents, join tokens and swarms of all runs, also of those in progress
    #[command(after_help = "Example:\n  chancery-load clean --context staging")]
    Clean {
        #[command(flatten)]
        servers: ServerArgs,
        /// Only counts what it would remove
        #[arg(long, alias = "dryRun")]
        dry_run: bool,
    },
    /// Compares two reports, with ratios and their bounds
    #[command(after_help = "Example:\n  chancery-load compare /tmp/before /tmp/after")]
    Compare {
        /// Folder written by --report, or its report.json
        first: PathBuf,
        /// Folder or report.json of the second measurement
        second: PathBuf,
    },
    /// Lists the scenarios, or prints all settings of one
    #[command(after_help = "Example:\n  chancery-load scenarios sign")]
    Scenarios {
        /// Name of a scenario, or path of a file
        name: Option<String>,
    },
    /// Prints the version
    #[command(after_help = "Example:\n  chancery-load version")]
    Version,
    /// Prints a script that completes verbs and flags in your shell
    #[command(after_help = "Example:\n  source <(chancery-load completion bash)")]
    Completion {
        /// The shell
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Writes the manual pages
    #[command(
        hide = true,
        after_help = "Example:\n  chancery-load man --dir /usr/local/share/man/man1"
    )]
    Man {
        /// Folder for the pages; it is created if it is missing
        #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
        dir: PathBuf,
    },
    /// Prints the reference of the commands, in Markdown
    #[command(hide = true, after_help = "Example:\n  chancery-load reference")]
    Reference,
}

/// The scenario to measure.
#[derive(Args)]
pub(super) struct ScenarioArgs {
    /// Name of a scenario (see `chancery-load scenarios`), or path of a file
    #[arg(long = "scenario", value_name = "S")]
    pub(super) name: String,
    /// Changes a setting of the scenario, such as agents=100; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE")]
    changes: Vec<String>,
    /// Duration of the measurement, such as 30s
    #[arg(long, value_name = "D", value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Runs even if the servers may delete older audit events to make room for those of this run
    #[arg(long, alias = "displaceAuditEvents")]
    pub(super) displace_audit_events: bool,
    /// Runs even if the servers may reach their limit of connections, and then refuse real hosts
    #[arg(long, alias = "displaceHosts")]
    pub(super) displace_hosts: bool,
}

#[derive(Args)]
pub(super) struct RunArgs {
    #[command(flatten)]
    pub(super) scenario: ScenarioArgs,
    #[command(flatten)]
    pub(super) servers: ServerArgs,
    /// Operations per second; the run fails if the servers do not reach this rate
    #[arg(long, value_name = "R")]
    pub(super) rate: Option<f64>,
    /// Shell command to run during the measurement, such as '10s: kill -9 $LEADER_PID'; repeatable
    #[arg(long = "exec", value_name = "[TIME:]COMMAND", value_parser = Event::parse)]
    pub(super) events: Vec<Event>,
    /// Objective to meet, such as p99=50ms or errors=0.1%; otherwise the exit code is 9; repeatable
    #[arg(long = "slo", value_name = "OBJECTIVE", value_parser = Objective::parse)]
    pub(super) objectives: Vec<Objective>,
    /// Folder for report.html and report.json; with --instances, for the folder instance-I
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    pub(super) report: Option<PathBuf>,
    /// Time at which the warm-up begins, in UTC, such as 2030-01-31T14:00:00Z
    #[arg(long, alias = "startAt", value_name = "TIME", value_parser = unix_second)]
    pub(super) start_at: Option<i64>,
    /// Number of instances that run this scenario at the same time, each with its whole load
    #[arg(long, value_name = "N", requires = "start_at")]
    instances: Option<usize>,
    /// Number of this instance, from 0 (default: JOB_COMPLETION_INDEX)
    #[arg(long, value_name = "I", requires = "instances")]
    instance: Option<usize>,
    /// Also prints this instance's histograms, so that `merge` can read them from a log
    #[arg(long, alias = "printHistograms", requires = "instances")]
    pub(super) print_histograms: bool,
    /// Does not ask before `rotate` replaces the authorities of a cluster in use
    #[arg(long)]
    pub(super) yes: bool,
}

#[derive(Args)]
pub(super) struct MergeArgs {
    /// Report folder of an instance, or a file with the output of --print-histograms
    #[arg(value_name = "PATH", required = true)]
    pub(super) results: Vec<PathBuf>,
    /// Objective to meet, such as p99=50ms or errors=0.1%; otherwise the exit code is 9; repeatable
    #[arg(long = "slo", value_name = "OBJECTIVE", value_parser = Objective::parse)]
    pub(super) objectives: Vec<Objective>,
    /// Folder for report.html and report.json
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    pub(super) report: Option<PathBuf>,
}

#[derive(Args)]
pub(super) struct CapacityArgs {
    #[command(flatten)]
    pub(super) scenario: ScenarioArgs,
    #[command(flatten)]
    pub(super) servers: ServerArgs,
    /// Objective to meet, such as p99=50ms or errors=0.1%; repeatable
    #[arg(long = "slo", value_name = "OBJECTIVE", required = true, value_parser = Objective::parse)]
    pub(super) objectives: Vec<Objective>,
    /// First rate to measure (default: that of the scenario)
    #[arg(long, value_name = "R")]
    rate: Option<f64>,
    /// Folder for the report of the highest rate that meets the objectives
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    pub(super) report: Option<PathBuf>,
}

impl ScenarioArgs {
    fn load(&self, rate: Option<f64>, defaults: &[&str]) -> Result<Scenario, Failure> {
        let mut changes: Vec<_> = defaults.iter().map(|change| (*change).to_owned()).collect();
        changes.extend(self.changes.iter().cloned());
        let duration = self
            .duration
            .map(|length| format!("duration={}", humantime::format_duration(length)));
        changes.extend(duration);
        changes.extend(rate.map(|rate| format!("rate={rate}")));
        Ok(Scenario::load(&self.name, &changes)?)
    }
}

impl RunArgs {
    pub(super) fn scenario(&self) -> Result<Scenario, Failure> {
        let scenario = self.scenario.load(self.rate, &[])?;
        if scenario.needs_event && self.events.is_empty() {
            let text = format!(
                "scenario {} needs a command that disturbs the servers, such as --exec 'kill -9 $LEADER_PID'",
                self.scenario.name
            );
            return Err(Failure::new(USAGE, text));
        }
        let late = self
            .events
            .iter()
            .find(|event| event.at > Some(scenario.duration));
        if let Some(event) = late.filter(|_| !scenario.is_wave()) {
            let text = format!(
                "`{}` would run after the measurement; use an earlier time or a longer --duration",
                event.command
            );
            return Err(Failure::new(USAGE, text));
        }
        if let (Some(why), Some(_)) = (scenario.why_indivisible(), self.instances) {
            let name = &self.scenario.name;
            let text = format!("scenario {name} cannot use --instances, because {why}");
            return Err(Failure::new(USAGE, text));
        }
        Ok(scenario)
    }

    /// Checks the start time, and returns which instance this is, if the run has instances.
    pub(super) fn instance(&self) -> Result<Option<Instance>, Failure> {
        let now = environment::now();
        if let Some(start_at) = self.start_at.filter(|start_at| *start_at <= now) {
            let ago = now - start_at;
            let text = format!("--start-at was {ago} s ago; choose a later time, in UTC");
            return Err(Failure::new(USAGE, text));
        }
        let (Some(count), Some(start_at)) = (self.instances, self.start_at) else {
            return Ok(None);
        };
        let from_job = || std::env::var(INDEX_VARIABLE).ok()?.parse().ok();
        let index = self.instance.or_else(from_job).ok_or_else(|| {
            let text = format!("--instances needs --instance, or a number in {INDEX_VARIABLE}");
            Failure::new(USAGE, text)
        })?;
        let instance = Instance {
            index,
            count,
            start_at,
        };
        instance.check().map_err(|why| Failure::new(USAGE, why))?;
        Ok(Some(instance))
    }
}

impl CapacityArgs {
    /// Returns the scenario and the first rate. Many short measurements find the limit better than
    /// a long one.
    pub(super) fn scenario(&self) -> Result<(Scenario, f64), Failure> {
        let scenario = self
            .scenario
            .load(self.rate, &["duration=5s", "warmup=1s"])?;
        match scenario.offered() {
            Some(rate) => Ok((scenario, rate)),
            None => {
                let why = match scenario.streams().first() {
                    Some(Stream::Wave(..)) => "every agent performs one operation",
                    Some(Stream::OfHosts(_)) => "each host has its own schedule",
                    _ => "each connection calls without a pause",
                };
                let text = format!(
                    "scenario {} has no rate, because {why}; use `chancery-load run`, or another scenario",
                    self.scenario.name
                );
                Err(Failure::new(USAGE, text))
            }
        }
    }
}

/// The arguments of this process. As in `chancery`, a long flag may have one dash.
pub(super) fn with_two_dashes() -> impl Iterator<Item = OsString> {
    let mut has_ended = false;
    std::env::args_os().map(move |arg| {
        has_ended |= arg == "--";
        match arg.as_encoded_bytes() {
            [b'-', b'a'..=b'z', _, ..] if !has_ended => ["-".into(), arg].into_iter().collect(),
            _ => arg,
        }
    })
}

fn unix_second(text: &str) -> Result<i64, String> {
    let time = humantime::parse_rfc3339(text).ok();
    let second = time.and_then(|time| {
        time.duration_since(UNIX_EPOCH)
            .ok()?
            .as_secs()
            .try_into()
            .ok()
    });
    second.ok_or_else(|| "write a time in UTC, such as 2030-01-31T14:00:00Z".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_version_with_a_local_cluster_is_refused() {
        let parse = |servers: &[&str]| {
            let words = ["chancery-load", "run", "--scenario", "sign"];
            let version = ["--server-version", "SPIRE 1.15.2"];
            CommandLine::try_parse_from([&words, servers, &version].concat())
        };
        let line = parse(&["--server", "127.0.0.1:8081", "--admin-socket", "/api.sock"]);
        let Ok(Command::Run(args)) = line.map(|line| line.command) else {
            panic!("it is right");
        };
        assert_eq!(args.servers.server_version.as_deref(), Some("SPIRE 1.15.2"));
        // The nodes of a cluster report their version.
        assert!(parse(&["--cluster", "cluster.json"]).is_err());
    }
}
