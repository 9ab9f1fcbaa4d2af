//! Server processes that share one SoftHSM token. Each has its own PKCS#11 shim, which a test
//! controls.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use chancery_pkcs11_shim::{Call, Control, Steering, module_path};
use serde_json::Value;

use crate::cluster::{LIMIT, Ports, bin_dir, eventually, softhsm_module, text};

/// Ten times the allowed time between the token's return and an open agent port.
pub const BACK_LIMIT: Duration = Duration::from_secs(10);
/// The token's user PIN.
pub const RIGHT: &str = "canary-4711";

/// The nodes and their token.
pub struct Bench {
    /// By index. Dropped before the folder, so that no process outlives its files.
    pub nodes: Vec<Node>,
    /// Folder with tokens, configurations and data.
    pub dir: tempfile::TempDir,
    softhsm: PathBuf,
    /// Appended to every node's configuration.
    extra: String,
    /// Logins as security officer, from creating the token.
    logins_before: u64,
    _ports: Ports,
}

/// One node.
pub struct Node {
    /// Its folder.
    pub home: PathBuf,
    /// Controls the node's shim.
    pub steering: Steering,
    ports: [u16; 3],
    process: Option<Child>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

fn path(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

fn private(file: &Path, content: &str) -> anyhow::Result<()> {
    fs::write(file, content)?;
    Ok(fs::set_permissions(file, Permissions::from_mode(0o600))?)
}

impl Bench {
    /// Creates a token and `count` nodes without starting them. Each PIN file contains `pin`.
    pub fn new(count: usize, pin: &str) -> anyhow::Result<Self> {
        Self::configured(count, pin, "")
    }

    /// The same with `extra` at the end of every node's configuration.
    pub fn configured(count: usize, pin: &str, extra: &str) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("chancery-test-")
            .tempdir()?;
        let root = dir.path();
        fs::create_dir(root.join("tokens"))?;
        let softhsm = root.join("softhsm2.conf");
        let conf = format!(
            "directories.tokendir = {}/tokens\nobjectstore.backend = file\nlog.level = ERROR\n",
            root.display()
        );
        fs::write(&softhsm, conf)?;
        private(&root.join("secret"), "a secret that nodes share")?;
        private(&root.join("so-pin"), "canary-so")?;
        let reserved = Ports::reserve()?;
        let ports = Vec::from_iter((reserved.first()..).take(count * 3));
        let mut nodes = Vec::new();
        for &ports in ports.as_chunks::<3>().0 {
            let home = root.join(format!("node-{}", nodes.len() + 1));
            fs::create_dir(&home)?;
            nodes.push(Node {
                steering: Steering::new(&home)?,
                home,
                ports,
                process: None,
            });
        }
        let mut bench = Self {
            dir,
            nodes,
            softhsm,
            extra: extra.to_owned(),
            logins_before: 0,
            _ports: reserved,
        };
        for index in 0..count {
            bench.configure(index, &module_path().context("the shim is not built")?)?;
        }
        bench.nodes[0].write_pin(RIGHT)?;
        let made = bench.init()?;
        ensure!(made.status.success(), "{}", text(&made));
        for node in &bench.nodes {
            node.write_pin(pin)?;
        }
        bench.logins_before = bench.all_logins()?;
        Ok(bench)
    }

    /// Writes a node's configuration.
    pub fn configure(&self, index: usize, module: &Path) -> anyhow::Result<()> {
        let node = &self.nodes[index];
        let peers: Vec<_> = self
            .nodes
            .iter()
            .map(|n| format!("\"127.0.0.1:{}\"", n.ports[1]))
            .collect();
        let [api, peer, health] = node.ports;
        let (home, root) = (node.home.display(), self.dir.path().display());
        let cluster = match self.nodes.len() {
            1 => format!("peers = [{}]", peers.join(", ")),
            _ => format!(
                "peers = [{}]\nsecret_file = \"{root}/secret\"",
                peers.join(", ")
            ),
        };
        let text = format!(
            "defaults = \"spire\"\ntrust_domain = \"example.org\"\ndata_dir = \"{home}/data\"\n\
             [api]\naddress = \"127.0.0.1:{api}\"\nadmin_socket = \"{home}/api.sock\"\n\
             [peer]\naddress = \"127.0.0.1:{peer}\"\n[health]\naddress = \"127.0.0.1:{health}\"\n\
             [cluster]\n{cluster}\n\
             [keys]\nbackend = \"pkcs11\"\n[keys.pkcs11]\nmodule = \"{}\"\ntoken_label = \"shared\"\n\
             pin_file = \"{home}/pin\"\n{}",
            module.display(),
            self.extra
        );
        Ok(fs::write(node.config(), text)?)
    }

    fn command(&self, index: usize) -> anyhow::Result<Command> {
        let module = softhsm_module()?;
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command
            .env("SOFTHSM2_CONF", &self.softhsm)
            .envs(self.nodes[index].steering.environment(&module))
            .stdin(Stdio::null());
        Ok(command)
    }

    fn run(&self, index: usize, args: &[&str]) -> anyhow::Result<Output> {
        Ok(self.command(index)?.args(args).output()?)
    }

    /// `hsm init` by the first node's configuration.
    pub fn init(&self) -> anyhow::Result<Output> {
        let so_pin = self.dir.path().join("so-pin");
        let config = self.nodes[0].config();
        self.run(
            0,
            &[
                "hsm",
                "init",
                "-config",
                path(&config)?,
                "-soPinFile",
                path(&so_pin)?,
            ],
        )
    }

    /// Writes a second configuration for the first node's token with a different PIN. Returns its
    /// path.
    pub fn stranger(&self, pin: &str) -> anyhow::Result<PathBuf> {
        let home = self.dir.path().join("stranger");
        fs::create_dir(&home)?;
        private(&home.join("pin"), pin)?;
        let text = fs::read_to_string(self.nodes[0].config())?;
        let node = self.nodes[0].home.join("pin");
        let text = text.replace(path(&node)?, path(&home.join("pin"))?);
        let config = home.join("chancery.toml");
        fs::write(&config, text)?;
        Ok(config)
    }

    /// Runs `hsm check` with a configuration, through the first node's shim.
    pub fn check(&self, config: &Path) -> anyhow::Result<Output> {
        self.run(0, &["hsm", "check", "-config", path(config)?])
    }

    /// Runs a command against a node's admin socket.
    pub fn cli(&self, index: usize, args: &[&str]) -> anyhow::Result<Output> {
        let socket = self.nodes[index].admin_socket();
        self.run(index, &[args, &["-socketPath", path(&socket)?]].concat())
    }

    /// Starts a command against a node's admin socket and does not wait for it.
    pub fn spawn(&self, index: usize, args: &[&str]) -> anyhow::Result<Child> {
        let socket = self.nodes[index].admin_socket();
        let mut command = self.command(index)?;
        command.args(args).args(["-socketPath", path(&socket)?]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command.spawn()?)
    }

    /// Starts a node and does not wait until it is ready.
    pub fn start(&mut self, index: usize) -> anyhow::Result<()> {
        let log = self.nodes[index].home.join("log");
        let log = File::options().create(true).append(true).open(log)?;
        let config = self.nodes[index].config();
        let mut command = self.command(index)?;
        command
            .args(["server", "run", "--config", path(&config)?])
            .env("CHANCERY_FAULT_POINTS", "1")
            .stdout(log.try_clone()?)
            .stderr(log);
        self.nodes[index].process = Some(command.spawn()?);
        Ok(())
    }

    /// Starts every node.
    pub fn start_all(&mut self) -> anyhow::Result<()> {
        (0..self.nodes.len()).try_for_each(|index| self.start(index))
    }

    /// Applies the same control file to every node's shim.
    pub fn set_all(&self, control: &Control) -> anyhow::Result<()> {
        self.nodes
            .iter()
            .try_for_each(|node| Ok(node.steering.set(control)?))
    }

    fn all_logins(&self) -> anyhow::Result<u64> {
        let mut all = 0;
        for node in &self.nodes {
            all += node.steering.counts()?[&Call::Login];
        }
        Ok(all)
    }

    /// Login attempts of all nodes since the token was created.
    pub fn logins(&self) -> anyhow::Result<u64> {
        Ok(self.all_logins()? - self.logins_before)
    }

    /// `cluster status` of a node.
    pub fn status(&self, index: usize) -> anyhow::Result<Value> {
        let output = self.cli(index, &["cluster", "status", "-output", "json"])?;
        ensure!(output.status.success(), "cluster status: {}", text(&output));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// The node's own `not_ready` reason; empty if it can issue.
    pub fn not_ready(&self, index: usize) -> anyhow::Result<String> {
        let status = self.status(index)?;
        let members = status["members"].as_array().context("no members")?;
        let own = members.iter().find(|m| m["id"] == status["node_id"]);
        let said = own.context("not a member")?["not_ready"].as_str();
        Ok(said.unwrap_or_default().to_owned())
    }

    /// Waits until a node is a voter, knows a leader and reports `why` as its `not_ready` reason.
    pub async fn until_says(&self, index: usize, why: &str) -> anyhow::Result<()> {
        let what = format!("node {} to report {why:?}", index + 1);
        let mut last = String::new();
        let said = eventually(&what, LIMIT, || {
            let found = self.says(index, why);
            if let Ok(Err(said)) = &found {
                last.clone_from(said);
            }
            async { Ok(found?.ok()) }
        })
        .await;
        said.with_context(|| format!("last report: {last:?}\n{}", self.logs()))
    }

    fn says(&self, index: usize, why: &str) -> anyhow::Result<Result<(), String>> {
        let status = self.status(index)?;
        let not_ready = self.not_ready(index)?;
        let members = status["members"].as_array().context("no members")?;
        let own = members.iter().find(|m| m["id"] == status["node_id"]);
        let role = own.context("not a member")?["role"].as_str();
        let votes = matches!(role, Some("leader" | "voter")) && status["leader"].is_string();
        Ok(if votes && not_ready.contains(why) {
            Ok(())
        } else {
            Err(format!("{role:?}: {not_ready}"))
        })
    }

    /// Waits until a node's agent port is open. Returns how long that took.
    pub async fn until_open(&self, index: usize, limit: Duration) -> anyhow::Result<Duration> {
        let began = Instant::now();
        let what = format!("the agent port of node {}", index + 1);
        let open = eventually(&what, limit, || async {
            Ok(self.nodes[index].is_open().then_some(()))
        });
        open.await.with_context(|| self.logs())?;
        Ok(began.elapsed())
    }

    /// Creates an entry through a node, to show that the cluster accepts writes. Retries, because a
    /// loaded machine may hold elections.
    pub async fn write(&self, index: usize, name: &str) -> anyhow::Result<()> {
        let id = format!("spiffe://example.org/{name}");
        let args = [
            "entry",
            "create",
            "-parentID",
            "spiffe://example.org/agent",
            "-spiffeID",
            &id,
            "-selector",
            "unix:uid:1",
        ];
        eventually("a write", LIMIT, || {
            let made = self.cli(index, &args);
            async {
                let made = made?;
                // An earlier try may have created the entry without an answer.
                let done = made.status.success() || text(&made).contains("AlreadyExists");
                ensure!(done, "{}", text(&made));
                Ok(Some(()))
            }
        })
        .await
    }

    /// The last lines of every node's log, for the message of a failed test.
    pub fn logs(&self) -> String {
        let tail = |node: &Node| {
            let log = fs::read_to_string(node.home.join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().rev().take(25).collect();
            let lines: Vec<&str> = lines.into_iter().rev().collect();
            format!("--- {}\n{}\n", node.home.display(), lines.join("\n"))
        };
        self.nodes.iter().map(tail).collect()
    }
}

impl Node {
    /// Path of its configuration.
    pub fn config(&self) -> PathBuf {
        self.home.join("chancery.toml")
    }

    /// host:port for agents.
    pub fn api(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    /// Its admin socket.
    pub fn admin_socket(&self) -> PathBuf {
        self.home.join("api.sock")
    }

    /// Writes its PIN file.
    pub fn write_pin(&self, pin: &str) -> anyhow::Result<()> {
        private(&self.home.join("pin"), pin)
    }

    /// Its whole log.
    pub fn log(&self) -> anyhow::Result<String> {
        Ok(fs::read_to_string(self.home.join("log"))?)
    }

    /// Whether the agent port accepts connections.
    pub fn is_open(&self) -> bool {
        std::net::TcpStream::connect(("127.0.0.1", self.ports[0])).is_ok()
    }

    /// Kills its process if it is running.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // It may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Sends SIGTERM and expects exit code 0.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        let mut process = self.process.take().context("the node is not running")?;
        let pid = rustix::process::Pid::from_child(&process);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
        let ended = process.wait()?;
        ensure!(ended.success(), "the node exited with {ended}");
        Ok(())
    }

    /// Waits until its process exits by itself. Returns the exit status.
    pub async fn until_dead(&mut self) -> anyhow::Result<ExitStatus> {
        let Some(mut process) = self.process.take() else {
            bail!("the node is not running");
        };
        let ended = eventually("the end of the process", LIMIT, || {
            let ended = process.try_wait();
            async move { Ok(ended?) }
        })
        .await;
        if ended.is_err() {
            // A process that is still running must end with the test.
            self.process = Some(process);
        }
        ended
    }
}
