//! Runs the commands of docs/getting-started/tutorial.md, and compares their output with what the page shows.
//!
//! Every code block of the page is a transcript. A line `...` in it stands for any number of lines.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{LIMIT, Ports, eventually, root};
use regex::Regex;
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::run::{Home, read_until};

/// The port of the page's TLS server.
const PORT: &str = "8443";
const FOLDER: &str = r"/tmp/(\.tmp\w+/)?chancery-dev-[0-9a-f]{8}";
/// What differs between two runs.
const VARIABLE_PARTS: &[&str] = &[
    FOLDER,
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
    r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d",
    r"after [\d.]+ ?[mµ]?s\b",
    r"127\.0\.0\.1:\d+(/[0-9a-f]{32}/)?",
    r"(user |uid:|node |-USR1 |term )\d+",
    r#""(exp|iat)": ?[\d.]+"#,
];

/// A command and the output that the page shows for it.
struct Step {
    command: String,
    output: String,
}

#[tokio::test]
async fn tutorial_commands_print_what_the_page_shows() -> anyhow::Result<()> {
    let page = std::fs::read_to_string(root().join("docs/getting-started/tutorial.md"))?;
    let (ports, home) = (Ports::reserve()?, Home::new()?);
    let mut steps = steps(&page.replace(PORT, &ports.first().to_string())).into_iter();

    // The first terminal.
    let start = steps.next().context("the page has no command")?;
    ensure!(start.command == "chancery dev\n", "{}", start.command);
    let mut dev = home.dev("")?;
    let summary = dev.summary().await?;
    compare(&start, &(dev.error_line("Starting").await? + &summary))?;
    let folder = Regex::new(FOLDER)?;
    let real_folder = folder.find(&summary).context("no folder")?.as_str();

    // The second terminal.
    let mut shell = home.command("bash", &[]);
    shell
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .process_group(0);
    let mut shell = shell.spawn()?;
    let _jobs = Jobs(shell.id().context("a process ID")?);
    let mut keyboard = shell.stdin.take().context("stdin")?;
    let mut screen = BufReader::new(shell.stdout.take().context("stdout")?).lines();
    let agent_call = Regex::new(r"api (fetch|validate) \w+")?;
    for mut step in steps {
        // A block without a command shows a line of the first terminal.
        if step.command.is_empty() {
            if let Some(rest) = step.output.strip_prefix("^C") {
                ensure!(dev.stop(Signal::INT).await?.success());
                step.output = rest.to_owned();
            }
            let first_word = step.output.split(' ').next().unwrap_or_default();
            let real = dev.error_line(first_word).await?;
            compare(&step, real.lines().last().unwrap_or_default())?;
            continue;
        }
        let command = folder.replace_all(&step.command, real_folder);
        // The default of one second is too short for a machine that runs many tests.
        let command = agent_call.replace_all(&command, "$0 -timeout 60s");
        let typed = format!("{{ {command}}} </dev/null 2>&1; echo \"exit code $?\"\n");
        keyboard.write_all(typed.as_bytes()).await?;
        let real = read_until(&mut screen, "exit code ").await?;
        let real = real
            .strip_suffix("exit code 0\n")
            .with_context(|| format!("{command}{real}"))?;
        compare(&step, real)?;
        // A person types more slowly than the server starts.
        if command.contains("s_server") {
            eventually("the TLS server", LIMIT, async || {
                Ok(TcpStream::connect(("127.0.0.1", ports.first())).await.ok())
            })
            .await?;
        }
    }
    let left: Vec<_> = std::fs::read_dir(home.path())?.collect();
    ensure!(left.is_empty(), "the tutorial leaves {left:?}");
    Ok(())
}

#[test]
fn compare_accepts_only_variable_parts_and_ellipses() {
    let differs = |shown: &str, real: &str| {
        let (command, output) = (String::new(), shown.to_owned());
        compare(&Step { command, output }, real).is_err()
    };
    assert!(!differs(
        "node 1 (a)\n...\nend\n",
        "node 2 (a)\nb\nc\nend\n"
    ));
    assert!(differs("node 1 (a)\n", "node 1 (b)\n"));
    assert!(differs("a\n", "a\nb\n"));
    assert!(differs("", "Error\n"));
    assert!(differs("a\n...\nend\n", "a\nb\n"));
}

/// Kills the process group of the shell, with its background jobs, when it is dropped.
struct Jobs(u32);

impl Drop for Jobs {
    fn drop(&mut self) {
        if let Some(group) = rustix::process::Pid::from_raw(self.0.cast_signed()) {
            let _ = rustix::process::kill_process_group(group, Signal::KILL);
        }
    }
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        let (mut command, mut output) = (String::new(), String::new());
        // The first line names the language.
        for line in block.lines().skip(1) {
            if let Some(next) = line.strip_prefix("$ ") {
                if !command.is_empty() {
                    let output = std::mem::take(&mut output);
                    steps.push(Step { command, output });
                }
                command = format!("{next}\n");
            } else if command.ends_with("\\\n") {
                command += &format!("{line}\n");
            } else {
                output += &format!("{line}\n");
            }
        }
        steps.push(Step { command, output });
    }
    steps
}

fn compare(step: &Step, real: &str) -> anyhow::Result<()> {
    let variable = Regex::new(&VARIABLE_PARTS.join("|"))?;
    // A page does not keep tabs, and spaces at the end of a line.
    let lines = |text: &str| -> Vec<String> {
        let text = variable.replace_all(text.trim_end(), "VARIES");
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        text.lines().map(|line| words(line) + "\n").collect()
    };
    let pattern = |line: String| match line.as_str() {
        "...\n" => "(.*\n)*".to_owned(),
        line => regex::escape(line),
    };
    let pattern: String = lines(&step.output).into_iter().map(pattern).collect();
    ensure!(
        Regex::new(&format!("^{pattern}$"))?.is_match(&lines(real).concat()),
        "$ {}docs/getting-started/tutorial.md shows:\n{}but the output is:\n{real}",
        step.command,
        step.output
    );
    Ok(())
}
