//! The fault test program: it detects errors, cleans up, and passes a few rounds. For
//! all faults and longer runs: `make faults`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{bin_dir, long, text};
use chancery_tests::faults::history::{self, History, Model, Outcome};
use chancery_tests::go;

/// `make test-long` runs `full`, through `make reliability`.
const COUNTS: &str = "partition=1,pause=1,one-way=1,kill-leader=1,power-loss=1,bans=16,signing=2";

/// The folder that a run names in its first line.
fn folder(output: &str) -> anyhow::Result<PathBuf> {
    let named = output
        .lines()
        .find_map(|line| line.split(", folder ").nth(1));
    Ok(named.context("no folder is named")?.into())
}

#[test]
fn history_checker_passes_format_vet_and_tests() -> anyhow::Result<()> {
    go::check("tests/linearizability")
}

#[test]
fn history_checker_reports_stale_read_among_concurrent_calls() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let checker = history::build_checker(dir.path())?;
    for (answer, verdict) in [("b@1", "legal"), ("a@0", "illegal")] {
        let history = History::new();
        let entry = ("entry", Model::Entry);
        let call = |op, arg: &str| history.call(history.client(), entry, 0, op, arg);
        call("create", "a").end(&Outcome::of("a@0"));
        let (unanswered, refused) = (call("update", "c"), call("update", "d"));
        let beside = call("read", "");
        call("update", "b").end(&Outcome::of("b@1"));
        beside.end(&Outcome::of("a@0"));
        // This read starts after the update was acknowledged.
        call("read", "").end(&Outcome::of(answer));
        unanswered.end(&Outcome::Unknown);
        refused.end(&Outcome::Nothing);
        let verdicts = history.judge(&checker, &dir.path().join("history.jsonl"))?;
        ensure!(
            verdicts.len() == 1 && verdicts[0].verdict == verdict && verdicts[0].operations == 5,
            "{answer}: {verdicts:?}"
        );
    }
    Ok(())
}

#[test]
fn faults_recorded_rounds_pass_and_are_skipped_in_next_run() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let record = dir.path().join("record");
    let run = |seed: &str| {
        Command::new(bin_dir()?.join("chancery-faults"))
            .args(["--counts", COUNTS, "--seed", seed, "--record"])
            .arg(&record)
            .output()
            .map_err(anyhow::Error::from)
    };
    let output = run("1")?;
    let said = text(&output);
    println!("{said}");
    ensure!(output.status.success(), "{said}");
    ensure!(said.lines().last() == Some("faults: ok"), "{said}");
    ensure!(
        !folder(&said)?.exists(),
        "the run did not remove its folder"
    );
    let again = text(&run("1")?);
    ensure!(again.contains("goes on behind"), "{again}");
    ensure!(again.contains("0 rounds in"), "{again}");
    ensure!(again.lines().last() == Some("faults: ok"), "{again}");
    let other = run("2")?;
    ensure!(!other.status.success(), "{other:?}");
    ensure!(
        text(&other).contains("go on there, or remove the file"),
        "{other:?}"
    );
    Ok(())
}

#[test]
fn faults_lagging_follower_gives_each_workload_its_own_identity() -> anyhow::Result<()> {
    let output = Command::new(bin_dir()?.join("chancery-faults"))
        .args(["--counts", "follower-lags=1", "--seed", "1"])
        .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(())
}

#[test]
fn faults_wrong_date_on_all_servers_does_no_lasting_damage() -> anyhow::Result<()> {
    let output = Command::new(bin_dir()?.join("chancery-faults"))
        .args(["--counts", "date-ahead=1,date-behind=1", "--seed", "1"])
        .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(())
}

#[test]
fn faults_without_tools_or_privileges_reports_what_to_do() -> anyhow::Result<()> {
    let program = bin_dir()?.join("chancery-faults");
    let without_tools = Command::new(&program).env("PATH", "/nowhere").output()?;
    let without_rights = Command::new("setpriv")
        .args(["--bounding-set=-sys_admin", "--inh-caps=-sys_admin", "--"])
        .arg(&program)
        .output()?;
    for (output, message) in [
        (
            without_tools,
            "unshare is missing: `make setup` installs it",
        ),
        (without_rights, "needs root with CAP_SYS_ADMIN"),
    ] {
        ensure!(!output.status.success(), "{output:?}");
        ensure!(text(&output).contains(message), "{output:?}");
    }
    Ok(())
}

/// Processes whose command line names the folder.
fn processes(folder: &Path) -> anyhow::Result<usize> {
    let name = folder.display().to_string();
    let mut found = 0;
    for process in std::fs::read_dir("/proc")?.flatten() {
        // Skip processes that have just ended.
        let line = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
        found += usize::from(String::from_utf8_lossy(&line).contains(&name));
    }
    Ok(found)
}

#[test]
fn faults_killed_harness_ends_its_nodes_and_next_run_removes_its_folder() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let said = dir.path().join("said");
    let mut harness = Command::new(bin_dir()?.join("chancery-faults"))
        .args(["--only", "pause", "--seed", "1", "--duration", "60"])
        .stdout(Stdio::from(std::fs::File::create(&said)?))
        .spawn()?;
    let wait = |what: &str, done: &dyn Fn() -> anyhow::Result<bool>| -> anyhow::Result<()> {
        // On a new machine the harness first compiles its Go programs, which takes minutes.
        let deadline = Instant::now() + Duration::from_secs(540);
        while !done()? {
            ensure!(Instant::now() < deadline, "timed out waiting for {what}");
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    };
    wait("a cluster", &|| {
        Ok(std::fs::read_to_string(&said)?.contains("nodes serve"))
    })?;
    let folder = folder(&std::fs::read_to_string(&said)?)?;
    ensure!(
        processes(&folder)? >= 3,
        "the processes of the nodes were not found"
    );
    harness.kill()?;
    harness.wait()?;
    wait("the end of the nodes", &|| Ok(processes(&folder)? == 0))?;
    ensure!(
        folder.exists(),
        "the folder was removed before the next run"
    );
    let next = Command::new(bin_dir()?.join("chancery-faults"))
        .args(["--only", "no-such-fault"])
        .output()?;
    ensure!(!next.status.success(), "{next:?}");
    ensure!(
        text(&next).contains("no fault is called \"no-such-fault\""),
        "{next:?}"
    );
    ensure!(!folder.exists(), "{} is still there", folder.display());
    Ok(())
}

/// `make regions` prints the same figures for the build that users run.
#[test]
fn regions_with_delay_keep_calls_near_and_survive_losses() -> anyhow::Result<()> {
    let scenarios = match long() {
        true => "near,agents,barrier,failover,links,leader",
        false => "near",
    };
    let mut program = Command::new(bin_dir()?.join("chancery-faults"));
    let output = program.args(["--regions", scenarios]).output()?;
    println!("{}", text(&output));
    ensure!(output.status.success(), "{}", text(&output));
    Ok(())
}
