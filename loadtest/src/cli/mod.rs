//! The `chancery-load` command line.

mod args;
mod progress;
mod servers;
mod session;
mod swarm;

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

use chancery_base::process::raise_open_files;
use chancery_cli::Flags;
use clap::{CommandFactory as _, FromArgMatches as _};

use crate::capacity::{Search, StepLimits};
use crate::compare::compare;
use crate::fault::Fault;
use crate::fleet::marks;
use crate::merge::{Histograms, MergeError, merge};
use crate::objective::Objective;
use crate::report::{Report, ReportError, table};
use crate::scenario::{BUILT_IN, Operation, Scenario, ScenarioError};
use crate::target::{Target, TargetError};
use crate::verdict::Problem;
use args::{CapacityArgs, Command, CommandLine, MergeArgs, RunArgs};
use progress::Progress;
use session::Session;

/// Exit code for invalid arguments or scenarios; clap uses it too.
const USAGE: u8 = 2;
/// Exit code of all other errors.
const FAILURE: u8 = 1;

/// Why a command failed.
#[derive(Debug)]
struct Failure {
    code: u8,
    text: String,
}

impl Failure {
    fn new(code: u8, text: impl ToString) -> Self {
        Self {
            code,
            text: text.to_string(),
        }
    }
}

impl From<ScenarioError> for Failure {
    fn from(error: ScenarioError) -> Self {
        Self::new(USAGE, error)
    }
}

impl From<ReportError> for Failure {
    fn from(error: ReportError) -> Self {
        Self::new(FAILURE, error)
    }
}

impl From<MergeError> for Failure {
    fn from(error: MergeError) -> Self {
        Self::new(FAILURE, error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(FAILURE, error)
    }
}

impl From<TargetError> for Failure {
    fn from(error: TargetError) -> Self {
        let code = match &error {
            TargetError::File { .. }
            | TargetError::Nobody
            | TargetError::Bundle { .. }
            | TargetError::Context(_) => USAGE,
            TargetError::NoAdmin(_) | TargetError::NoRemoteAdmin(_) => {
                Problem::Unreachable.exit_code()
            }
            TargetError::Unreachable { problem, .. } => problem.exit_code(),
        };
        Self::new(code, error)
    }
}

/// Runs the command line of this process. `--version` prints `commit`.
pub fn main(commit: Option<&str>) -> ExitCode {
    let matches = chancery_cli::with_commit(CommandLine::command(), commit)
        .get_matches_from(args::with_two_dashes());
    let line = CommandLine::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // Each agent needs a connection.
    raise_open_files();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = line.threads {
        runtime.worker_threads(threads.get());
    }
    let runtime = runtime.enable_all().build();
    let done = runtime.map_err(Failure::from).and_then(|runtime| {
        let done = runtime.block_on(run(line.command, commit));
        // Does not wait for commands of `--exec` that still run.
        runtime.shutdown_background();
        done
    });
    done.unwrap_or_else(|failure| {
        // If standard error is closed, nobody can read the error.
        let _ = writeln!(io::stderr(), "error: {}", failure.text);
        ExitCode::from(failure.code)
    })
}

async fn run(command: Command, commit: Option<&str>) -> Result<ExitCode, Failure> {
    match command {
        Command::Run(args) => measure(&args).await,
        Command::Merge(args) => merge_instances(&args),
        Command::Capacity(args) => capacity(&args).await,
        Command::Clean { servers, dry_run } => {
            for target in servers.find(&Scenario::default()).await?.targets() {
                clean(target, dry_run).await?;
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Compare { first, second } => {
            let reports = [Report::read(&first)?, Report::read(&second)?];
            let names = [first.display().to_string(), second.display().to_string()];
            print(&compare([&names[0], &names[1]], [&reports[0], &reports[1]]))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Scenarios { name: None } => {
            let mut text = String::new();
            for (name, _) in BUILT_IN {
                text.push_str(&format!(
                    "{name:<10} {}\n",
                    Scenario::load(name, &[])?.about
                ));
            }
            print(&text)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Scenarios { name: Some(name) } => {
            let scenario = Scenario::load(&name, &[])?;
            print(&toml::to_string(&scenario).map_err(|e| Failure::new(FAILURE, e))?)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Version => {
            print(&chancery_cli::with_commit(CommandLine::command(), commit).render_version())?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Completion { shell } => {
            let script = chancery_cli::completion(CommandLine::command(), shell, Flags::TwoDashes);
            print(&script)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Reference => {
            let commands = chancery_cli::reference(CommandLine::command(), Flags::TwoDashes);
            print(&commands)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Man { dir } => {
            chancery_cli::write_man_pages(CommandLine::command(), &dir, Flags::TwoDashes)
                .map_err(|e| Failure::new(FAILURE, format!("{}: {e}", dir.display())))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn measure(args: &RunArgs) -> Result<ExitCode, Failure> {
    let (scenario, instance) = (args.scenario()?, args.instance()?);
    // Instances may share a volume.
    let folder = args.report.as_ref().map(|folder| match instance {
        Some(instance) => folder.join(format!("instance-{}", instance.index)),
        None => folder.clone(),
    });
    folder.as_deref().map_or(Ok(()), Report::prepare)?;
    let progress = Progress::new();
    let mut session = Session::new(&args.servers, &args.scenario, &scenario).await?;
    session.rate_given_for = args.rate.map(|_| scenario.operation);
    session.instance = instance;
    session.check_connections(&scenario).await?;
    session.check_audit_room(&scenario).await?;
    if let (Operation::Rekey, [target]) = (scenario.operation, session.found.targets()) {
        confirm_rotation(target, args.yes).await?;
    }
    let measured = session.with_subject(&scenario, &progress, async |subject| {
        let (events, at) = (&args.events, args.start_at);
        if scenario.operation != Operation::Swarm {
            return session
                .measure(subject, &scenario, events, at, &progress)
                .await;
        }
        let report = swarm::measure(&session, subject, &scenario, events, at, &progress).await?;
        Ok((report, None))
    });
    let ((mut report, histograms), left) = measured.await?;
    report.verdict.warnings.extend(left.clone());
    drop(progress);
    let code = conclude(report, 1, &args.objectives, folder.as_deref())?;
    // Again at the end, because it is easy to miss among the warnings of the report.
    for why in left.iter() {
        writeln!(io::stderr(), "warning: the cluster is not as it was: {why}")?;
    }
    if let Some(histograms) = histograms {
        if args.print_histograms {
            print(&histograms.line()?)?;
        }
        folder.map_or(Ok(()), |folder| histograms.write(&folder))?;
    }
    Ok(if session.stop.is_cancelled() {
        FAILURE.into()
    } else {
        code
    })
}

/// A cluster with other users needs consent: by the flag, or at a terminal.
async fn confirm_rotation(target: &Target, yes: bool) -> Result<(), Failure> {
    let users = match marks::find(target).await {
        Ok((_, 0)) => return Ok(()),
        Ok((_, others)) => format!("has {others} hosts and entries of other users"),
        Err(status) => format!("may be in use ({})", status.message()),
    };
    let domain = target.trust_domain();
    writeln!(
        io::stderr(),
        "warning: {domain} {users}. This scenario replaces and taints its X.509 authorities, \
         so every real agent and workload must replace its SVIDs. That cannot be undone."
    )?;
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::new(
            FAILURE,
            "nothing was changed; add --yes to replace the authorities",
        ));
    }
    write!(io::stderr(), "Type yes to continue: ")?;
    match io::stdin().lines().next().transpose()? {
        Some(answer) if answer.trim() == "yes" => Ok(()),
        _ => Err(Failure::new(FAILURE, "not confirmed; nothing was changed")),
    }
}

async fn clean(target: &Target, dry_run: bool) -> Result<(), Failure> {
    let (found, _) = marks::find(target).await.map_err(|status| {
        let fault = Fault::of(&status);
        session::failure(&fault, &format!("listing what is left: {}", fault.message))
    })?;
    let counts = found.counts();
    if !dry_run {
        let removed = found.remove_all(target).await;
        removed.map_err(|why| Failure::new(FAILURE, why))?;
    }
    let verb = if dry_run { "would remove" } else { "removed" };
    Ok(print(&format!("{verb} {counts}\n"))?)
}

fn merge_instances(args: &MergeArgs) -> Result<ExitCode, Failure> {
    let mut parts = Vec::new();
    for path in &args.results {
        parts.extend(Histograms::read(path)?);
    }
    let machines = parts.len();
    conclude(
        merge(parts)?,
        machines,
        &args.objectives,
        args.report.as_deref(),
    )
}

/// Checks the objectives, prints the report, and writes it into `folder`.
fn conclude(
    mut report: Report,
    machines: usize,
    objectives: &[Objective],
    folder: Option<&Path>,
) -> Result<ExitCode, Failure> {
    Objective::judge(objectives, &mut report);
    if !matches!(report.verdict.problems[..], [(Problem::Stopped, _), ..]) {
        report.add_sizing(report.limit(machines));
    }
    // First, because printing fails if the terminal was closed.
    let page = folder.map(|folder| report.write(folder));
    print(&format!("{}\n{}", report.headline(), table(&report)))?;
    print(&report.conclusion())?;
    if let Some(page) = page.transpose()? {
        print(&format!("\nreport: {}\n", page.display()))?;
    }
    Ok(ExitCode::from(report.verdict.exit_code()))
}

async fn capacity(args: &CapacityArgs) -> Result<ExitCode, Failure> {
    let (scenario, start) = args.scenario()?;
    args.report.as_deref().map_or(Ok(()), Report::prepare)?;
    let progress = Progress::new();
    let mut session = Session::new(&args.servers, &args.scenario, &scenario).await?;
    session.rate_given_for = Some(scenario.operation);
    session.check_connections(&scenario).await?;
    session.check_audit_room(&scenario).await?;
    let mut steps = String::new();
    let mut limits = StepLimits::default();
    let found = session.with_subject(&scenario, &progress, async |subject| {
        let (mut search, mut best) = (Search::default(), None);
        while let Some(rate) = search.next(start) {
            let scenario = Scenario {
                rate,
                ..scenario.clone()
            };
            if let Err(failure) = session.check_audit_room(&scenario).await {
                if best.is_none() {
                    return Err(failure);
                }
                steps.push_str(&format!("skipped at {rate:>8.1}: {}\n", failure.text));
                limits.end_search("the room in the audit log, which ended the search");
                break;
            }
            let step = session.measure(subject, &scenario, &[], None, &progress);
            let (mut report, _) = match step.await {
                _ if session.stop.is_cancelled() => {
                    limits.end_search("a signal, which stopped the search");
                    break;
                }
                measured => measured?,
            };
            let headline = report.headline();
            Objective::judge(&args.objectives, &mut report);
            let is_kept = report.verdict.problems.is_empty();
            let word = if is_kept { "kept  " } else { "broken" };
            steps.push_str(&format!("{word} at {rate:>9.1}: {headline}\n"));
            search.note(rate, is_kept);
            limits.note(rate, is_kept, report.limit(1));
            if is_kept {
                best = Some(report);
            }
        }
        Ok(best)
    });
    let found = found.await;
    drop(progress);
    let name = &args.scenario.name;
    let (best, left) = match found {
        Ok(found) => found,
        Err(failure) => {
            // The steps so far are still useful.
            print(&steps)?;
            return Err(failure);
        }
    };
    let report_warnings = best.iter().flat_map(|best| &best.verdict.warnings);
    let warnings = report_warnings
        .chain(&left)
        .map(|text| format!("warning: {text}\n"));
    let warnings: String = warnings.collect();
    let exit = |code| {
        ExitCode::from(if session.stop.is_cancelled() {
            FAILURE
        } else {
            code
        })
    };
    let steps = format!("{warnings}\n{steps}");
    let (limit, others) = limits.conclude();
    let Some(mut best) = best else {
        let why = limit.text();
        let others: String = others
            .iter()
            .map(|t| format!("also limited {t}\n"))
            .collect();
        print(&format!(
            "{name}: no rate keeps the objective\n{steps}\nlimited by: {why}\n{others}"
        ))?;
        return Ok(exit(Problem::Missed.exit_code()));
    };
    let is_capacity = limit.is_capacity();
    best.servers.limits_met.extend(others);
    best.add_sizing(limit);
    let written = args.report.as_ref().map(|folder| best.write(folder));
    let rate = best.scenario.rate;
    let doubt = match is_capacity {
        true => "",
        false => "warning: the servers may be able to do more; see `limited by`\n",
    };
    print(&format!(
        "{name}: {rate:.1} operations a second keep the objective\n{doubt}{steps}"
    ))?;
    print(&best.conclusion())?;
    written.transpose()?;
    Ok(exit(0))
}

/// Writes to standard output. A closed pipe is not an error.
fn print(text: &str) -> io::Result<()> {
    let written = io::stdout().write_all(text.as_bytes());
    written.or_else(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Ok(()),
        _ => Err(error),
    })
}
