//! Server starts that must fail.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{LIMIT, Node, bin_dir, text};
use tokio::process::Command;

use crate::disks::node::gone;

const TERMINATE: i32 = 15;

/// Runs `chancery`, which must exit with code 1 and an error; returns the error.
pub(crate) async fn refused(args: &[&str], env: &[(&str, &Path)]) -> anyhow::Result<String> {
    Ok(refused_with_log(args, env).await?.1)
}

/// Like [`refused`], but also returns the log.
pub(crate) async fn refused_with_log(
    args: &[&str],
    env: &[(&str, &Path)],
) -> anyhow::Result<(String, String)> {
    let mut command = Command::new(bin_dir()?.join("chancery"));
    command
        .args(args)
        .envs(env.iter().copied())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(LIMIT, command.output());
    let output = output
        .await
        .with_context(|| format!("{args:?} is still running"))??;
    let said = text(&output);
    ensure!(
        output.status.code() == Some(1),
        "{args:?} ended with {}: {said}",
        output.status
    );
    // The log goes to standard error as well; the error is the last line.
    let error = said
        .rfind("Error: ")
        .with_context(|| format!("no error: {said}"))?;
    ensure!(
        error == 0 || said.as_bytes()[error - 1] == b'\n',
        "the error does not start a line: {said}"
    );
    ensure!(!said.contains("panicked"), "{said}");
    let (log, error) = said.split_at(error);
    Ok((log.to_owned(), error.to_owned()))
}

/// Runs `server run` with a configuration that must be refused.
pub(crate) async fn run(config: &Path) -> anyhow::Result<String> {
    refused(&["server", "run", "--config", path(config)?], &[]).await
}

pub(crate) fn path(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("a path that is not UTF-8")
}

/// Stops a node and waits until its process has ended.
pub(crate) async fn stop(
    cluster: &chancery_tests::cluster::Cluster,
    node: &Node,
) -> anyhow::Result<()> {
    cluster.signal(&node.id, TERMINATE)?;
    gone(node.pid).await
}

/// A configuration for one server, in its own folder.
pub(crate) struct Setup {
    pub(crate) dir: tempfile::TempDir,
    /// Ports: api, peer, metrics, health.
    pub(crate) ports: [u16; 4],
}

impl Setup {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let mut ports = [0; 4];
        for port in &mut ports {
            *port = chancery_tests::cluster::reserved_port()?;
        }
        Ok(Self {
            dir: tempfile::Builder::new()
                .prefix("chancery-test-")
                .tempdir()?,
            ports,
        })
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("api.sock")
    }

    /// A valid configuration, followed by `rest`.
    pub(crate) fn text(&self, rest: &str) -> String {
        let [api, peer, metrics, health] = self.ports;
        format!(
            "defaults = \"spire\"\ntrust_domain = \"example.org\"\ndata_dir = \"{}\"\n\
             [api]\naddress = \"127.0.0.1:{api}\"\nadmin_socket = \"{}\"\n\
             [peer]\naddress = \"127.0.0.1:{peer}\"\n\
             [metrics]\naddress = \"127.0.0.1:{metrics}\"\n[health]\naddress = \"127.0.0.1:{health}\"\n{rest}",
            self.data_dir().display(),
            self.socket().display(),
        )
    }

    /// Writes a configuration file; returns its path.
    pub(crate) fn write(&self, text: &str) -> anyhow::Result<PathBuf> {
        let file = self.dir.path().join("chancery.toml");
        std::fs::write(&file, text)?;
        Ok(file)
    }

    /// Fails if a refused start has left anything but an empty data directory and its lock.
    pub(crate) fn nothing_written(&self) -> anyhow::Result<()> {
        ensure!(!self.socket().exists(), "a socket was left");
        let Ok(entries) = std::fs::read_dir(self.data_dir()) else {
            return Ok(());
        };
        for entry in entries {
            let name = entry?.file_name();
            ensure!(name == "lock", "{} was written", name.display());
        }
        Ok(())
    }
}
