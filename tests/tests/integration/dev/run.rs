//! A process of `chancery dev`, and the folder and environment of its user.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use anyhow::{Context as _, bail, ensure};
use chancery_tests::cluster::{LIMIT, bin_dir};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

/// An empty working directory, which is also `TMPDIR`.
pub(super) struct Home {
    folder: tempfile::TempDir,
    search_path: OsString,
}

impl Home {
    pub(super) fn new() -> anyhow::Result<Self> {
        let mut search_path = bin_dir()?.into_os_string();
        search_path.push(":");
        search_path.push(std::env::var_os("PATH").unwrap_or_default());
        // Short and private, so that it can hold sockets.
        let mut builder = tempfile::Builder::new();
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        Ok(Self {
            folder: builder.tempdir_in("/tmp")?,
            search_path,
        })
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }

    pub(super) fn command(&self, program: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .current_dir(self.path())
            .env("PATH", &self.search_path)
            .env("TMPDIR", self.path())
            .env("TZ", "UTC")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    pub(super) fn dev(&self, flags: &str) -> anyhow::Result<Run> {
        let mut command = self.command("chancery", &["dev"]);
        command.args(flags.split_whitespace());
        Run::spawn(command)
    }

    /// Runs a script with the variables of `cluster`, and returns its standard output.
    pub(super) async fn shell(&self, cluster: &Value, script: &str) -> anyhow::Result<String> {
        let mut command = self.command("sh", &["-ec", script]);
        for (name, value) in cluster["env"].as_object().into_iter().flatten() {
            command.env(name, text(value)?);
        }
        let output = timeout(LIMIT, command.output()).await??;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{script}: {errors}");
        Ok(String::from_utf8(output.stdout)?)
    }

    pub(super) fn check_no_temporary_folder(&self) -> anyhow::Result<()> {
        for entry in fs::read_dir(self.path())? {
            let name = entry?.file_name();
            let is_temporary = name.to_string_lossy().starts_with("chancery-dev-");
            ensure!(!is_temporary, "{name:?} is left");
        }
        Ok(())
    }
}

/// A running `chancery dev`. It is killed when this value is dropped.
pub(super) struct Run {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    errors: Lines<BufReader<ChildStderr>>,
}

impl Run {
    pub(super) fn spawn(mut command: Command) -> anyhow::Result<Self> {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        Ok(Self {
            output: BufReader::new(child.stdout.take().context("stdout")?).lines(),
            errors: BufReader::new(child.stderr.take().context("stderr")?).lines(),
            child,
        })
    }

    /// Waits for the line of `-output json`.
    pub(super) async fn json(&mut self) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.output_until("{").await?)?)
    }

    /// Waits for the text that says how to use the cluster.
    pub(super) async fn summary(&mut self) -> anyhow::Result<String> {
        self.output_until("Press Ctrl-C").await
    }

    /// Reads standard error up to a line with `part`, and returns what it has read.
    pub(super) async fn error_line(&mut self, part: &str) -> anyhow::Result<String> {
        read_until(&mut self.errors, part).await
    }

    pub(super) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        self::signal(self.child.id().context("it has ended")?, signal)
    }

    pub(super) async fn stop(&mut self, signal: Signal) -> anyhow::Result<ExitStatus> {
        self.signal(signal)?;
        self.exit().await
    }

    pub(super) async fn exit(&mut self) -> anyhow::Result<ExitStatus> {
        Ok(timeout(LIMIT, self.child.wait()).await??)
    }

    async fn output_until(&mut self, part: &str) -> anyhow::Result<String> {
        match read_until(&mut self.output, part).await {
            Ok(text) => Ok(text),
            Err(error) => {
                self.child.start_kill()?;
                // No line has this text, so the error shows all of standard error.
                self.error_line("\n").await.context(error)
            }
        }
    }
}

/// Reads up to a line with `part`, and returns what it has read.
pub(super) async fn read_until(
    lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>,
    part: &str,
) -> anyhow::Result<String> {
    let mut text = String::new();
    while let Ok(Ok(Some(line))) = timeout(LIMIT, lines.next_line()).await {
        text += &format!("{line}\n");
        if line.contains(part) {
            return Ok(text);
        }
    }
    bail!("no line has {part:?}:\n{text}")
}

pub(super) fn text(value: &Value) -> anyhow::Result<&str> {
    value
        .as_str()
        .with_context(|| format!("{value} is no string"))
}

/// The process ID of a node or agent in the JSON output.
pub(super) fn pid_of(process: &Value) -> anyhow::Result<u32> {
    Ok(fs::read_to_string(text(&process["pid_file"])?)?
        .trim()
        .parse()?)
}

/// The process IDs of a cluster's nodes and agent.
pub(super) fn pids(cluster: &Value) -> anyhow::Result<Vec<u32>> {
    let nodes = cluster["nodes"].as_array().context("nodes")?;
    nodes
        .iter()
        .chain([&cluster["agent"]])
        .map(pid_of)
        .collect()
}

pub(super) fn signal(pid: u32, signal: Signal) -> anyhow::Result<()> {
    let pid = Pid::from_raw(pid.try_into()?).context("a process ID")?;
    Ok(kill_process(pid, signal)?)
}

/// Also true for a zombie without threads, which a container's first process may never reap.
pub(super) fn has_ended(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    status.map_or(true, |text| {
        text.contains("State:\tZ") && text.contains("Threads:\t1\n")
    })
}
