//! A log that is not read, and signals for the log.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, bin_dir, eventually};
use chancery_tests::host::Host;
use rustix::process::{Pid, Signal, kill_process};

use super::{LIMIT, start};

/// Killed when it is dropped.
struct Server(Child);

impl Server {
    /// Replaces the only node by a process with this standard error.
    async fn replace(cluster: &Cluster, stderr: Stdio) -> anyhow::Result<Self> {
        let node = &cluster.nodes()[0];
        cluster.signal(&node.id, 9)?;
        eventually("the node's end", LIMIT, || async {
            let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid));
            Ok((threads.map_or(0, Iterator::count) <= 1).then_some(()))
        })
        .await?;
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command.args(["server", "run", "-config"]).arg(&node.config);
        let server = Self(command.stderr(stderr).spawn()?);
        cluster.until_well(node).await?;
        Ok(server)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_log_pipe_unread_keeps_signing_and_loses_no_line() -> anyhow::Result<()> {
    const TOKENS: usize = 12;
    let cluster = start(1)?;
    let node = &cluster.nodes()[0];
    let mut server = Server::replace(&cluster, Stdio::piped()).await?;
    // Each audit event has the audience, and together they exceed the 64 KiB of a pipe.
    let audiences = vec![format!("-audience={}", "a".repeat(1_000)); 8];
    let mut mint = vec!["jwt", "mint", "-spiffeID", "spiffe://example.org/logged"];
    mint.extend(audiences.iter().map(String::as_str));
    for _ in 0..TOKENS {
        cluster.json(node, &mint)?;
    }
    cluster.condition(node, "log_blocked").await?;
    let log = BufReader::new(server.0.stderr.take().context("a pipe")?);
    let reader = std::thread::spawn(|| {
        let lines = log.lines().map_while(Result::ok);
        lines
            .filter(|line| line.contains("minted_jwt_svid"))
            .count()
    });
    cluster.until_well(node).await?;
    drop(server);
    assert_eq!(reader.join().ok(), Some(TOKENS));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sighup_reopens_log_file_and_ends_neither_server_nor_agent() -> anyhow::Result<()> {
    let cluster = start(1)?;
    let node = &cluster.nodes()[0];
    let host = Host::start(&cluster).await?;
    host.serves().await?;
    kill_process(host.pid()?, Signal::HUP)?;
    cluster.signal(&node.id, 1)?;
    eventually("a line of each", LIMIT, || async {
        let logs = [host.log(), std::fs::read_to_string(&node.log)?];
        Ok(logs
            .iter()
            .all(|log| log.contains("it stays on standard error"))
            .then_some(()))
    })
    .await?;
    host.run(&["healthcheck"])?;

    let (path, rotated) = (cluster.dir().join("log"), cluster.dir().join("log.1"));
    let config = std::fs::read_to_string(&node.config)?;
    std::fs::write(&node.config, format!("log_file = {path:?}\n{config}"))?;
    let server = Server::replace(&cluster, Stdio::null()).await?;
    std::fs::rename(&path, &rotated)?;
    kill_process(Pid::from_child(&server.0), Signal::HUP)?;
    eventually("a new file", LIMIT, || async {
        Ok(std::fs::read_to_string(&path)?
            .contains("log file opened again")
            .then_some(()))
    })
    .await?;
    ensure!(cluster.status(node)?["ready"] == true);
    Ok(())
}
