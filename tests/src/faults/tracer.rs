//! strace on a node: it reports the system calls of a running process, and can change them.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;

use super::cluster::Cluster;
use crate::cluster::eventually;

/// Time limit for strace to attach.
const ATTACH_LIMIT: Duration = Duration::from_secs(20);

/// strace, attached to all threads of a node. It exits with the node.
pub struct Tracer {
    child: Child,
    calls: PathBuf,
}

impl Tracer {
    /// Attaches to a node, with more arguments for strace.
    ///
    /// # Errors
    /// strace does not start, or does not attach in time.
    pub async fn attach(cluster: &Cluster, node: usize, args: &[&str]) -> anyhow::Result<Self> {
        let node = &cluster.nodes[node];
        Self::attach_to(&node.pid()?.as_raw_nonzero().to_string(), &node.home, args).await
    }

    /// The same for any process. The output is written to the folder `home`.
    ///
    /// # Errors
    /// As [`Self::attach`].
    pub async fn attach_to(pid: &str, home: &Path, args: &[&str]) -> anyhow::Result<Self> {
        let (calls, errors) = (home.join("strace"), home.join("strace-errors"));
        let said = std::fs::File::create(&errors)?;
        let child = Command::new("strace")
            .arg("-f")
            .args(args)
            .arg("-o")
            .arg(&calls)
            .args(["-p", pid])
            .stdin(Stdio::null())
            .stderr(said)
            .spawn()
            .context("cannot run strace")?;
        let tracer = Self { child, calls };
        eventually("strace attached", ATTACH_LIMIT, || async {
            let said = std::fs::read_to_string(&errors)?;
            Ok(said.contains("attached").then_some(()))
        })
        .await?;
        Ok(tracer)
    }

    /// Makes a process's writes to these files hang until the tracer detaches.
    ///
    /// # Errors
    /// As [`Self::attach`].
    pub async fn hang_writes(pid: &str, home: &Path, files: &[PathBuf]) -> anyhow::Result<Self> {
        let mut args = vec![
            "-e",
            "trace=write,pwrite64",
            "-e",
            "inject=write,pwrite64:delay_enter=60s",
        ];
        args.extend(
            files
                .iter()
                .filter_map(|file| file.to_str())
                .flat_map(|file| ["-P", file]),
        );
        Self::attach_to(pid, home, &args).await
    }

    /// Its output so far.
    ///
    /// # Errors
    /// Its file cannot be read.
    pub fn calls(&self) -> anyhow::Result<String> {
        let calls = std::fs::read(&self.calls)
            .with_context(|| format!("cannot read {}", self.calls.display()))?;
        Ok(String::from_utf8_lossy(&calls).into_owned())
    }

    /// Detaches and returns the whole output.
    ///
    /// # Errors
    /// Its file cannot be read.
    pub fn detach(mut self) -> anyhow::Result<String> {
        let pid = rustix::process::Pid::from_child(&self.child);
        // It may have exited with the process.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        self.child.wait()?;
        self.calls()
    }

    /// Waits until it exits with the node, and returns the whole output.
    ///
    /// # Errors
    /// Its file cannot be read.
    pub fn last(mut self) -> anyhow::Result<String> {
        self.child.wait()?;
        self.calls()
    }
}
