//! The agent behind a proxy, with a strict umask, on a host that hides processes of other users.

use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types;
use chancery_tests::cluster::{Cluster, LIMIT, Options, bin_dir, eventually, text};
use chancery_tests::workload::NOBODY;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Only the proxy knows this name.
const NAME: &str = "chancery.invalid";
/// Runs a command as `nobody` with hidden processes and a strict umask.
const STRICT_HOST: &str = "mount -t proc -o hidepid=invisible proc /proc && umask 077 && \
    exec setpriv --reuid 65534 --regid 65534 --clear-groups \"$0\" \"$@\"";

/// An HTTP proxy that connects every client to one node.
struct Proxy {
    url: String,
    /// Each request, with the TLS message that followed it.
    seen: Arc<Mutex<Vec<Vec<u8>>>>,
    _serving: JoinSet<anyhow::Result<()>>,
}

impl Proxy {
    async fn start(node: String) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://me:secret@{}", listener.local_addr()?);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let mut serving = JoinSet::new();
        let requests = Arc::clone(&seen);
        serving.spawn(async move {
            let mut tunnels = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await?;
                tunnels.spawn(tunnel(client, node.clone(), Arc::clone(&requests)));
            }
        });
        Ok(Self {
            url,
            seen,
            _serving: serving,
        })
    }
}

async fn tunnel(
    mut client: TcpStream,
    node: String,
    seen: Arc<Mutex<Vec<Vec<u8>>>>,
) -> anyhow::Result<()> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(client.read_u8().await?);
    }
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    let mut hello = vec![0; 16 << 10];
    let length = client.read(&mut hello).await?;
    hello.truncate(length);
    let mut server = TcpStream::connect(node).await?;
    server.write_all(&hello).await?;
    request.extend(hello);
    seen.lock()
        .map_err(|e| anyhow::anyhow!("{e}"))?
        .push(request);
    copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

/// A folder of the user `nobody` with the program, its configuration and an agent.
struct Host {
    dir: tempfile::TempDir,
    agent: Option<Child>,
}

impl Host {
    fn new(cluster: &Cluster, token: &str) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("chancery-host-")
            .permissions(std::fs::Permissions::from_mode(0o755))
            .tempdir()?;
        let path = |name: &str| dir.path().join(name);
        std::fs::copy(bin_dir()?.join("chancery-agent"), path("chancery-agent"))?;
        std::fs::copy(cluster.dir().join("bundle.pem"), path("bundle.pem"))?;
        std::fs::write(path("token"), token)?;
        std::fs::create_dir(path("own"))?;
        let config = format!(
            "trust_domain = 'example.org'\nservers = '{NAME}:8081'\nlog_format = 'json'\n\
             trust_bundle_path = '{0}/bundle.pem'\njoin_token_file = '{0}/token'\n\
             data_dir = '{0}/own/data'\nsocket_path = '{0}/own/public/api.sock'\n\
             log_file = '{0}/own/log'\n",
            dir.path().display()
        );
        std::fs::write(path("agent.toml"), config)?;
        for (name, mode) in [("token", 0o600), ("own", 0o755), ("bundle.pem", 0o644)] {
            std::fs::set_permissions(path(name), std::fs::Permissions::from_mode(mode))?;
            chown(path(name), Some(NOBODY), Some(NOBODY))?;
        }
        Ok(Self { dir, agent: None })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.path("own/log")).unwrap_or_default()
    }

    fn run_agent(&mut self, proxy: &Proxy) -> anyhow::Result<()> {
        let agent = Command::new("unshare")
            .args(["--mount", "sh", "-c", STRICT_HOST])
            .arg(self.path("chancery-agent"))
            .args(["run", "-config"])
            .arg(self.path("agent.toml"))
            .env("HTTPS_PROXY", &proxy.url)
            .stdout(Stdio::null())
            .spawn()?;
        self.agent = Some(agent);
        Ok(())
    }

    fn command(&self, args: &[&str], uid: u32) -> anyhow::Result<Output> {
        let socket = format!("unix://{}", self.path("own/public/api.sock").display());
        let mut command = Command::new(self.path("chancery-agent"));
        let command = command.args(args).env("SPIFFE_ENDPOINT_SOCKET", socket);
        Ok(command.uid(uid).gid(uid).output()?)
    }

    fn validate(&self) -> anyhow::Result<()> {
        let config = self.path("agent.toml");
        let output = self.command(
            &["validate", "-config", config.to_str().context("a path")?],
            0,
        )?;
        ensure!(output.status.success(), "{}", text(&output));
        Ok(())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(agent) = &mut self.agent {
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

fn mode(path: &Path) -> anyhow::Result<u32> {
    Ok(std::fs::metadata(path)?.permissions().mode() & 0o777)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_on_a_strict_host_behind_a_proxy_serves_workloads() -> anyhow::Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "this test mounts /proc and starts processes of other users; run it as root"
    );
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let proxy = Proxy::start(node.api.clone()).await?;
    let token = cluster.token(node).await?;
    let mut entry = cluster.entry(&format!("/spire/agent/join_token/{token}"), "/nobody");
    entry.selectors = vec![types::Selector {
        r#type: "unix".into(),
        value: format!("uid:{NOBODY}"),
    }];
    let mut host = Host::new(&cluster, &token)?;
    host.validate()?;
    ensure!(!host.path("own/data").exists(), "validate created a folder");

    host.run_agent(&proxy)?;
    cluster.create(node, vec![entry]).await?;
    let fetch = || async {
        let output = host.command(&["api", "fetch", "x509"], NOBODY)?;
        Ok(text(&output).contains("example.org/nobody").then_some(()))
    };
    let fetched = eventually("an SVID", LIMIT, fetch).await;
    fetched.with_context(|| host.log())?;
    let seen = proxy
        .seen
        .lock()
        .map_err(|e| anyhow::anyhow!("{e}"))?
        .clone();
    let first = String::from_utf8_lossy(seen.first().context("a request")?).into_owned();
    let (request, hello) = first.split_once("\r\n\r\n").context("a TLS message")?;
    ensure!(
        request.starts_with(&format!("CONNECT {NAME}:8081 ")),
        "{request}"
    );
    ensure!(hello.contains(NAME), "no SNI");

    // Other users can reach the socket, and the state stays private.
    ensure!(mode(&host.path("own/public"))? == 0o755);
    ensure!(mode(&host.path("own/public/api.sock"))? == 0o777);
    ensure!(mode(&host.path("own/data"))? == 0o700);
    // Root checks the files with the rights of `nobody`.
    host.validate()?;

    // The agent cannot read the files of root's processes.
    let output = host.command(&["healthcheck"], NOBODY)?;
    ensure!(output.status.success(), "{}", text(&output));
    let output = host.command(&["healthcheck"], 0)?;
    ensure!(output.status.code() == Some(1), "{}", text(&output));
    ensure!(
        text(&output).contains("mount it with gid=GROUP"),
        "{}",
        text(&output)
    );
    let log = host.log();
    ensure!(log.contains("if /proc has hidepid"), "{log}");
    ensure!(!log.contains("secret"), "{log}");

    std::fs::rename(host.path("own/log"), host.path("own/log.1"))?;
    let agent = host.agent.as_ref().map(Pid::from_child);
    kill_process(agent.context("it runs")?, Signal::HUP)?;
    let opened = || async { Ok(host.log().contains("opened again").then_some(())) };
    eventually("a new log file", LIMIT, opened).await?;
    for line in (log + &host.log()).lines() {
        let line: serde_json::Value = serde_json::from_str(line)?;
        ensure!(line["message"].is_string(), "{line}");
    }
    Ok(())
}
