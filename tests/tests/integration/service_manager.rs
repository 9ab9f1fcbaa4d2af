//! Checks what a server and an agent report to systemd, through a socket like systemd's.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_api::workload::X509svidRequest;
use chancery_tests::cluster::{Cluster, LIMIT, Options, bin_dir, eventually};
use chancery_tests::host::Host;
use chancery_tests::notify::Manager;
use chancery_tests::workload::{client, ids, request};
use rustix::process::{Pid, Signal, kill_process};

use crate::disks::node::gone;

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("a path of UTF-8")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_start_without_peers_notifies_ready_and_status() -> anyhow::Result<()> {
    let manager = Manager::listen()?;
    let address = manager.address();
    let cluster = Cluster::start(&Options {
        nodes: 3,
        keys: "memory",
        env: &[("NOTIFY_SOCKET", text(&address)?)],
        ..Options::default()
    })?;
    // No node opens its state before all have connected.
    let forming = manager.until("STATUS=Opening the replicated state")?;
    let waiting = "READY=1\nSTATUS=Waiting for the other members of the cluster";
    let waiting = forming.iter().filter(|message| *message == waiting);
    ensure!(waiting.count() == 3, "{forming:?}");
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    manager.until(&format!("STATUS=Issuing SVIDs; node {leader}, the leader"))?;
    cluster.signal(&leader, 15)?;
    manager.until("STOPPING=1\nSTATUS=Stopping: handing over leadership")?;

    for node in cluster.nodes() {
        if node.id != leader {
            cluster.signal(&node.id, 15)?;
        }
    }
    for node in cluster.nodes() {
        gone(node.pid).await?;
    }
    // One of three nodes is no majority.
    let manager = Manager::listen()?;
    let log = std::fs::OpenOptions::new()
        .append(true)
        .open(&cluster.nodes()[0].log)?;
    let mut server = Command::new(bin_dir()?.join("chancery"))
        .args(["server", "run", "-config"])
        .arg(&cluster.nodes()[0].config)
        .env("NOTIFY_SOCKET", manager.address())
        .stderr(log)
        .spawn()?;
    let alone = manager.until("waiting for a majority of the cluster");
    server.kill()?;
    server.wait()?;
    let alone = alone.with_context(|| cluster.logs())?;
    let last = alone.last().context("a message")?;
    ensure!(last.starts_with("READY=1\n"), "{alone:?}");
    let names_leader = |line: &String| line.contains("follower of") || line.contains("the leader");
    ensure!(!alone.iter().any(names_leader), "{alone:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_start_notifies_ready_when_serving_and_stopping() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let mut host = Host::start(&cluster).await?;
    host.serves().await?;
    host.kill()?;
    let _ = std::fs::remove_file(host.socket());

    let manager = Manager::listen()?;
    let config = host.config();
    let mut agent = host
        .command(&["run", "-config", text(&config)?])?
        .env("NOTIFY_SOCKET", manager.address())
        .stderr(Stdio::null())
        .spawn()?;
    let started = manager.until("READY=1\nSTATUS=Serving the Workload API");
    let is_serving = host.socket().exists();
    kill_process(Pid::from_child(&agent), Signal::TERM)?;
    let stopping = manager.until("STOPPING=1");
    ensure!(agent.wait()?.success());
    ensure!(started?[0] == "STATUS=Attesting to the cluster");
    ensure!(is_serving, "READY=1 was sent before the socket existed");
    stopping?;
    Ok(())
}

/// An agent that is started as systemd does it, with the socket that the manager has stored.
struct Service(Child);

impl Service {
    fn start(host: &Host, manager: &Manager) -> anyhow::Result<Self> {
        let mut command = Command::new("sh");
        command
            .args([
                "-c",
                "export LISTEN_PID=$$; exec \"$@\" 3<&0 </dev/null",
                "sh",
            ])
            .arg(bin_dir()?.join("chancery-agent"))
            .args(["run", "-config", text(&host.config())?])
            .env("NOTIFY_SOCKET", manager.address())
            .stdin(Stdio::null());
        if let Some((name, socket)) = manager.stored()?.pop() {
            command
                .env("LISTEN_FDS", "1")
                .env("LISTEN_FDNAMES", name)
                .stdin(socket);
        }
        Ok(Self(command.spawn()?))
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_restart_with_stored_socket_answers_calls_from_the_gap() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let mut host = Host::start(&cluster).await?;
    let entry = host.entry(&cluster, "/web", rustix::process::geteuid().as_raw());
    cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    host.serves().await?;
    host.kill()?;
    let manager = Manager::listen()?;
    let mut agent = Service::start(&host, &manager)?;
    manager.until("STATUS=Serving the Workload API")?;

    for signal in [Signal::KILL, Signal::TERM] {
        kill_process(Pid::from_child(&agent.0), signal)?;
        agent.0.wait()?;
        let mut workload = client(UnixStream::connect(host.socket())?).await?;
        agent = Service::start(&host, &manager)?;
        let mut stream = workload.fetch_x509svid(request(X509svidRequest {})).await?;
        let first = stream.get_mut().message().await?.context("a message")?;
        ensure!(ids(&first) == ["spiffe://example.org/web"]);
    }

    // Calls do not wait for an agent that cannot start.
    drop(agent);
    std::fs::write(host.config(), "no configuration")?;
    ensure!(!Service::start(&host, &manager)?.0.wait()?.success());
    let is_closed = || async { Ok(UnixStream::connect(host.socket()).err()) };
    eventually("a closed socket", LIMIT, is_closed)
        .await
        .map(drop)
}
