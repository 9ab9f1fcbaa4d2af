//! One node: its files, its process, its admin socket.

use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{StatusRequest, StatusResponse};
use rustix::process::{Pid, Signal, kill_process};

use super::lab::Network;
use crate::cluster::{bin_dir, eventually};
use crate::tls::connect_admin;

/// Port of every node for agents.
pub const API_PORT: u16 = 8081;
/// Port of every node for peers.
pub const PEER_PORT: u16 = 8082;
/// Timeout of a status request.
const STATUS_LIMIT: Duration = Duration::from_secs(3);
/// Time limit for a process to exit.
const END_LIMIT: Duration = Duration::from_secs(20);

/// A node of a cluster.
pub struct Node {
    /// Its index in the list of peers, from zero.
    pub index: usize,
    /// Folder of configuration, socket and log.
    pub home: PathBuf,
    /// Environment of the process.
    pub env: Vec<(String, String)>,
    child: Option<Child>,
}

impl Node {
    /// A node whose files are in `home`.
    pub fn new(index: usize, home: PathBuf, env: Vec<(String, String)>) -> Self {
        Self {
            index,
            home,
            env,
            child: None,
        }
    }

    /// host:port for agents.
    pub fn api(&self) -> String {
        format!("{}:{API_PORT}", Network::address(self.index))
    }

    /// Admin socket.
    pub fn admin_socket(&self) -> PathBuf {
        self.home.join("api.sock")
    }

    /// Data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.home.join("data/node")
    }

    /// Log of every start.
    pub fn log(&self) -> PathBuf {
        self.home.join("log")
    }

    /// Process id, while it runs.
    pub fn pid(&self) -> anyhow::Result<Pid> {
        let child = self.child.as_ref();
        let pid = child.and_then(|c| Pid::from_raw(i32::try_from(c.id()).ok()?));
        pid.with_context(|| format!("node {} is not running", self.index))
    }

    /// Starts the process and does not wait until it is ready.
    pub fn start(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.child.is_none(),
            "node {} is running already",
            self.index
        );
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log())?;
        let mut command = Network::command(self.index, bin_dir()?.join("chancery"));
        command
            .args(["server", "run", "--config"])
            .arg(self.home.join("chancery.toml"))
            .envs(self.env.iter().map(|(k, v)| (k, v)))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        // Ctrl-C must reach only the harness.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        self.child = Some(command.spawn().context("cannot start a node")?);
        Ok(())
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let sent = kill_process(self.pid()?, signal);
        sent.with_context(|| format!("cannot signal node {}", self.index))
    }

    /// Sends SIGSTOP at a moment when the node has no file of the token open. SoftHSM locks these
    /// files, so the other nodes could not sign either.
    pub async fn pause(&self) -> anyhow::Result<()> {
        let process = PathBuf::from(format!("/proc/{}", self.pid()?.as_raw_nonzero()));
        let tokens = self.home.with_file_name("tokens").canonicalize()?;
        eventually("a pause outside SoftHSM", END_LIMIT, || async {
            self.signal(Signal::STOP)?;
            eventually("every thread to stop", END_LIMIT, || async {
                Ok(is_stopped(&process)?.then_some(()))
            })
            .await?;
            for file in std::fs::read_dir(process.join("fd"))? {
                if file?.path().read_link()?.starts_with(&tokens) {
                    return self.signal(Signal::CONT).map(|()| None);
                }
            }
            Ok(Some(()))
        })
        .await
    }

    /// Sends SIGKILL and does not wait for the exit.
    pub fn kill(&self) -> anyhow::Result<()> {
        self.signal(Signal::KILL)
    }

    /// Waits until the process exits. Returns the signal that killed it, and its exit code.
    pub async fn ended(&mut self) -> anyhow::Result<(Option<i32>, Option<i32>)> {
        let deadline = Instant::now() + END_LIMIT;
        loop {
            let child = self.child.as_mut().context("the node is not running")?;
            if let Some(status) = child.try_wait()? {
                self.child = None;
                return Ok((status.signal(), status.code()));
            }
            if Instant::now() >= deadline {
                bail!("node {} has not ended within {END_LIMIT:?}", self.index);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Whether it has exited by itself.
    pub fn has_ended(&mut self) -> anyhow::Result<bool> {
        match self.child.as_mut() {
            Some(child) => Ok(child.try_wait()?.is_some()),
            None => Ok(true),
        }
    }

    /// `cluster status` of this node.
    pub async fn status(&self) -> anyhow::Result<StatusResponse> {
        let asked = async {
            let mut client = ClusterClient::new(connect_admin(&self.admin_socket()).await?);
            anyhow::Ok(client.status(StatusRequest {}).await?.into_inner())
        };
        let answer = tokio::time::timeout(STATUS_LIMIT, asked).await;
        answer.with_context(|| format!("node {} does not answer", self.index))?
    }

    /// The last lines of its log.
    pub fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        // Leave out audit lines: they fill the log and do not explain a fault.
        let lines = log.lines().filter(|line| !line.contains("chancery::audit"));
        let lines: Vec<String> = lines
            .rev()
            .take(8)
            .map(|line| line.chars().take(300).collect())
            .collect();
        let lines: Vec<String> = lines.into_iter().rev().collect();
        format!("--- node {}\n{}\n", self.index, lines.join("\n"))
    }

    /// The first panic in its log.
    pub fn panics(&self) -> Option<String> {
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        log.lines()
            .find(|line| line.contains("panicked at"))
            .map(str::to_owned)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = self.child.as_mut() {
            // It may have exited already; if not, the end of the namespace kills it.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Writes a file that only its owner can read.
pub fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut options = std::fs::OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = file
        .open(path)
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(file.write_all(text.as_bytes())?)
}

/// Whether every thread of the process with this folder in `/proc` is stopped.
fn is_stopped(process: &Path) -> anyhow::Result<bool> {
    for thread in std::fs::read_dir(process.join("task"))? {
        let stat = std::fs::read_to_string(thread?.path().join("stat"))?;
        let state = stat.rsplit(") ").next().unwrap_or_default();
        if !state.starts_with(['T', 't']) {
            return Ok(false);
        }
    }
    Ok(true)
}
