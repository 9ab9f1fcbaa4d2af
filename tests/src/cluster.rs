//! A cluster of real processes, started by `deploy/local/up` in a folder of its own and stopped
//! when the handle is dropped.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use chancery_api::chancery::cluster::v1::WriteFailure;
use chancery_api::spire::api::server::agent::v1::CreateJoinTokenRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::server::entry::v1::{BatchCreateEntryRequest, ListEntriesRequest};
use chancery_api::spire::api::types;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::Value;
use tokio::net::TcpSocket;

use crate::tls::{Trust, connect_admin};

/// How long a test waits for any event. It only ends a test that hangs, so it is far above what a busy machine needs.
/// It must stay below the three minutes after which a server closes a connection: tests rely on the difference.
pub const LIMIT: Duration = Duration::from_secs(120);

/// One node, as `cluster.json` has it.
#[derive(Clone, Debug, Deserialize)]
pub struct Node {
    /// Id, as in `cluster status`.
    pub id: String,
    /// Process.
    pub pid: u32,
    /// host:port for agents.
    pub api: String,
    /// host:port for peers.
    pub peer: String,
    /// Admin socket.
    pub admin_socket: PathBuf,
    /// host:port of `/metrics`.
    pub metrics: String,
    /// host:port of `/ready`.
    pub health: String,
    /// Configuration.
    pub config: PathBuf,
    /// Data directory.
    pub data_dir: PathBuf,
    /// Log.
    pub log: PathBuf,
}

impl Node {
    /// Sum of the `/metrics` series for which `chosen` returns true; it gets name and labels.
    ///
    /// # Errors
    /// The node does not answer.
    pub fn metric(&self, chosen: impl Fn(&str) -> bool) -> anyhow::Result<f64> {
        metric(&self.metrics, chosen)
    }

    /// Waits until its log contains `part`, and returns the log.
    ///
    /// # Errors
    /// The log does not contain it within [`LIMIT`].
    pub async fn logged(&self, part: &str) -> anyhow::Result<String> {
        logged(&self.log, part).await
    }

    /// Whether its process runs. After a test has killed the node, another program can have the same process ID.
    fn is_running(&self) -> bool {
        let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", self.pid));
        arguments.is_ok_and(|all| all.split('\0').any(|one| Path::new(one) == self.config))
    }
}

/// As [`Node::logged`], for any log file. A test must wait, because a client can see a change before its line is written.
pub(crate) async fn logged(file: &Path, part: &str) -> anyhow::Result<String> {
    let read = || std::fs::read_to_string(file);
    let has_part = || async { Ok(Some(read()?).filter(|log| log.contains(part))) };
    let log = eventually(&format!("{part:?} in the log"), LIMIT, has_part).await;
    log.with_context(|| read().unwrap_or_default())
}

/// As [`Node::metric`], from the `host:port` of `/metrics`.
///
/// # Errors
/// The node does not answer.
pub fn metric(address: &str, chosen: impl Fn(&str) -> bool) -> anyhow::Result<f64> {
    let chosen = series(address)?
        .into_iter()
        .filter(|(series, _)| chosen(series));
    Ok(chosen.map(|(_, value)| value).sum())
}

/// Name with labels, and value, of each series at the `host:port` of `/metrics`.
///
/// # Errors
/// The node does not answer.
pub fn series(address: &str) -> anyhow::Result<Vec<(String, f64)>> {
    use std::io::{Read as _, Write as _};
    let mut stream = std::net::TcpStream::connect(address)?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: node\r\n\r\n")?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    let series = page.lines().filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        Some((series.to_owned(), value.parse().ok()?))
    });
    Ok(series.collect())
}

/// `cluster.json`.
#[derive(Clone, Debug, Deserialize)]
struct ClusterFile {
    trust_domain: String,
    bundle: PathBuf,
    nodes: Vec<Node>,
}

/// A running cluster.
pub struct Cluster {
    dir: tempfile::TempDir,
    file: ClusterFile,
    /// Released after the nodes have stopped.
    ports: Ports,
}

/// Folder of the binaries: `CHANCERY_BIN_DIR`, or the target folder of this test.
pub fn bin_dir() -> anyhow::Result<PathBuf> {
    if let Some(dir) = std::env::var_os("CHANCERY_BIN_DIR") {
        return Ok(dir.into());
    }
    let exe = std::env::current_exe()?;
    let dir = exe.ancestors().find(|d| d.join("chancery").is_file());
    dir.map(Path::to_path_buf)
        .with_context(|| format!("no chancery binary above {}", exe.display()))
}

/// Root of the repository that the test runs in; it may have been built in another clone.
pub fn root() -> PathBuf {
    let here = std::env::current_dir().unwrap_or_default();
    let mut above = here.ancestors();
    above
        .find(|folder| folder.join("deploy/local/up").is_file())
        .map(Path::to_path_buf)
        .unwrap_or_default()
}

/// SoftHSM's PKCS#11 module, in the folders that distributions use.
pub fn softhsm_module() -> anyhow::Result<PathBuf> {
    let fixed = [
        "/usr/lib/softhsm/libsofthsm2.so",
        "/usr/lib64/pkcs11/libsofthsm2.so",
    ];
    let mut candidates: Vec<_> = fixed.iter().map(PathBuf::from).collect();
    let folders = std::fs::read_dir("/usr/lib")?.flatten();
    candidates.extend(folders.map(|e| e.path().join("softhsm/libsofthsm2.so")));
    let module = candidates.into_iter().find(|p| p.is_file());
    module.context("libsofthsm2.so is missing: `make setup` installs it")
}

/// Whether tests run with full counts.
///
/// # Panics
/// If `.config/long-tests.txt` lacks the running test: no release would run its full count.
pub fn long() -> bool {
    static CHECKED: std::sync::Once = std::sync::Once::new();
    CHECKED.call_once(|| {
        let Ok(test) = std::env::var("NEXTEST_TEST_NAME") else {
            return;
        };
        let name = test.rsplit("::").next().unwrap_or_default();
        let list = std::fs::read_to_string(root().join(".config/long-tests.txt"));
        assert!(
            list.is_ok_and(|text| text.contains(&format!(" {name}\n"))),
            "{name} does more in a long run; add it to .config/long-tests.txt"
        );
    });
    std::env::var_os("CHANCERY_TEST_LONG").is_some()
}

/// `short` in `make test`, `long` in `make test-long`.
pub fn count(short: usize, full: usize) -> usize {
    if long() { full } else { short }
}

/// 50 consecutive ports for one cluster. Tests run in separate processes, so a lock file reserves
/// the ports while the cluster runs.
pub struct Ports {
    first: u16,
    _lock: File,
}

impl Ports {
    /// The first of them.
    pub fn first(&self) -> u16 {
        self.first
    }

    /// The `bind_port` for a server that reads SPIRE's configuration. Such a server derives its peer port from it,
    /// and for any of the 50 ports that would be a port of another test.
    pub fn for_spire_config(&self) -> u16 {
        11_000 + self.first / 50
    }

    /// Reserves ports that no other test uses.
    ///
    /// # Errors
    /// None are free.
    pub fn reserve() -> anyhow::Result<Self> {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        const BLOCKS: u16 = 200;
        let locks = std::env::temp_dir().join("chancery-test-ports");
        std::fs::create_dir_all(&locks)?;
        let start = u16::try_from(std::process::id() % u32::from(BLOCKS))?;
        for _ in 0..BLOCKS {
            let block = (start + NEXT.fetch_add(1, Ordering::Relaxed)) % BLOCKS;
            let lock = File::create(locks.join(block.to_string()))?;
            if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
                continue;
            }
            let first = 20_000 + block * 50;
            let is_free = |port| bind_only(Ipv4Addr::LOCALHOST, port).is_ok();
            if (first..first + 50).all(is_free) {
                return Ok(Self { first, _lock: lock });
            }
        }
        bail!("no 50 consecutive ports are free between 20000 and 30000")
    }
}

/// A port on which a program can listen. It stays bound until the test's process ends, so the kernel gives it to no
/// other test and to no client. The program must set `SO_REUSEADDR`, as servers do.
///
/// # Errors
/// No port is free.
pub fn reserved_port() -> anyhow::Result<u16> {
    static HELD: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());
    let socket = bind_only(Ipv4Addr::UNSPECIFIED, 0)?;
    let port = socket.local_addr()?.port();
    chancery_base::lock(&HELD).push(socket);
    Ok(port)
}

/// The socket does not listen, so neither it nor its copy in a child process keeps a server from using the port.
fn bind_only(ip: Ipv4Addr, port: u16) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((ip, port).into())?;
    Ok(socket)
}

/// Sends a signal to a process.
pub fn kill(pid: u32, signal: Signal) -> anyhow::Result<()> {
    let process = Pid::from_raw(pid.try_into()?).context("process 0")?;
    kill_process(process, signal).with_context(|| format!("kill {pid}"))
}

/// Calls `check` until it returns a value, for at most `limit`.
pub async fn eventually<T, F: Future<Output = anyhow::Result<Option<T>>>>(
    what: &str,
    limit: Duration,
    mut check: impl FnMut() -> F,
) -> anyhow::Result<T> {
    let (deadline, mut last) = (Instant::now() + limit, None);
    loop {
        let began = Instant::now();
        match check().await {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => {}
            Err(error) => last = Some(error),
        }
        let Some(pause) = pause_after(began, deadline) else {
            return Err(timed_out(what, limit, last));
        };
        tokio::time::sleep(pause).await;
    }
}

/// Pauses between the rounds of a client that runs while the test waits for something else. Long runs
/// do not pause.
pub async fn pace() {
    if !long() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// A check that starts a program must leave the processors to the nodes that it waits for. The last check
/// begins at the deadline.
fn pause_after(began: Instant, deadline: Instant) -> Option<Duration> {
    let pause = (3 * began.elapsed()).clamp(Duration::from_millis(20), Duration::from_millis(250));
    Some(pause.min(deadline.checked_duration_since(Instant::now())?))
}

fn timed_out(what: &str, limit: Duration, last: Option<anyhow::Error>) -> anyhow::Error {
    let message = format!("timed out after {limit:?} waiting for {what}");
    match last {
        Some(error) => error.context(message),
        None => anyhow::anyhow!(message),
    }
}

/// Settings of a cluster.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// Nodes.
    pub nodes: usize,
    /// `softhsm`, `disk` or `memory`.
    pub keys: &'a str,
    /// Environment of the nodes.
    pub env: &'a [(&'a str, &'a str)],
    /// Top-level keys, inserted before the sections of every node's configuration.
    pub head: &'a str,
    /// Appended to every node's configuration.
    pub extra: &'a str,
    /// Its trust domain.
    pub trust_domain: &'a str,
    /// PKCS#11 module to load instead of SoftHSM's.
    pub module: Option<&'a Path>,
    /// Sets no `defaults`, so that the program chooses.
    pub has_own_defaults: bool,
}

impl Default for Options<'_> {
    fn default() -> Self {
        Self {
            nodes: 3,
            keys: "softhsm",
            env: &[],
            head: "",
            extra: "",
            trust_domain: "example.org",
            module: None,
            has_own_defaults: false,
        }
    }
}

impl Cluster {
    /// Starts a cluster and waits until it is ready.
    pub fn start(options: &Options<'_>) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("chancery-test-")
            .tempdir()?;
        let ports = Ports::reserve()?;
        let (nodes, port) = (options.nodes.to_string(), ports.first.to_string());
        let extra = dir.path().join("extra.toml");
        // All agents of a test share one IP address; the default limit of one attestation a second
        // would slow most tests down.
        let limits = match options.extra.contains("[ratelimit]") {
            true => "",
            false => "\n[ratelimit]\nattestation = false\n",
        };
        // Hundreds of servers share one disk. The reserve of the audit log follows this one.
        let storage = match options.extra.contains("[storage]") {
            true => "",
            false => "\n[storage]\nreserve_mib = 8\n",
        };
        std::fs::write(&extra, format!("{}{limits}{storage}", options.extra))?;
        let extra = extra.display().to_string();
        let head = dir.path().join("head.toml");
        // Most tests need agents that cannot return, or authorities of a day. Those of `init` cover the safe set.
        let defaults = match options.has_own_defaults || options.head.contains("defaults =") {
            true => "",
            false => "defaults = \"spire\"\n",
        };
        std::fs::write(&head, format!("{defaults}{}", options.head))?;
        let head = head.display().to_string();
        let (keys, trust_domain) = (options.keys, options.trust_domain);
        let args = [
            "--nodes",
            &nodes,
            "--keys",
            keys,
            "--base-port",
            &port,
            "--extra",
            &extra,
            "--head",
            &head,
        ];
        let mut args = [args.as_slice(), &["--trust-domain", trust_domain]].concat();
        let module = options.module.map(|module| module.display().to_string());
        if let Some(module) = &module {
            args.extend(["--module", module]);
        }
        let output = up(dir.path(), &ports, options.env, &args)?;
        ensure!(
            output.status.success(),
            "deploy/local/up: {}",
            text(&output)
        );
        let file = read(dir.path())?;
        Ok(Self { dir, file, ports })
    }

    /// Folder with state and logs.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Nodes in the order of their addresses.
    pub fn nodes(&self) -> &[Node] {
        &self.file.nodes
    }

    /// A node by id.
    pub fn node(&self, id: &str) -> anyhow::Result<&Node> {
        self.file
            .nodes
            .iter()
            .find(|n| n.id == id)
            .with_context(|| format!("no node {id}"))
    }

    /// Trust domain and bundle, as written when the cluster started.
    pub fn trust(&self) -> anyhow::Result<Trust> {
        Ok(Trust::from_pem(
            &self.file.trust_domain,
            &std::fs::read_to_string(&self.file.bundle)?,
        )?)
    }

    /// Trust domain and current bundle, from a node.
    pub fn trust_of(&self, node: &Node) -> anyhow::Result<Trust> {
        let shown = self.cli(node, &["bundle", "show"])?;
        ensure!(shown.status.success(), "bundle show: {}", text(&shown));
        let pem = String::from_utf8(shown.stdout)?;
        Ok(Trust::from_pem(&self.file.trust_domain, &pem)?)
    }

    /// Runs the `chancery` command against a node's admin socket.
    pub fn cli(&self, node: &Node, args: &[&str]) -> anyhow::Result<Output> {
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command
            .args(args)
            .arg("-socketPath")
            .arg(&node.admin_socket);
        Ok(command.output()?)
    }

    /// Runs a command with `-output json` and parses the output.
    pub fn json(&self, node: &Node, args: &[&str]) -> anyhow::Result<Value> {
        let output = self.cli(node, &[args, &["-output", "json"]].concat())?;
        ensure!(output.status.success(), "{args:?}: {}", text(&output));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// `cluster status` of a node.
    pub fn status(&self, node: &Node) -> anyhow::Result<Value> {
        self.json(node, &["cluster", "status"])
    }

    /// Runs a rotation step (`chancery localauthority`) on the x509 or jwt authority `id`, or on a
    /// new one if `id` is empty. Returns the authority's id.
    pub fn authority(
        &self,
        node: &Node,
        kind: &str,
        step: &str,
        id: &str,
    ) -> anyhow::Result<String> {
        let args = ["localauthority", kind, step, "-authorityID", id];
        let answer = self.json(node, if id.is_empty() { &args[..3] } else { &args })?;
        let mut states = answer.as_object().context("an object")?.values();
        let id = states.find_map(|state| state["authority_id"].as_str());
        Ok(id.context("an id")?.to_owned())
    }

    /// Waits until `node` knows a leader. Returns the leader's id.
    pub async fn leader(&self, node: &Node) -> anyhow::Result<String> {
        eventually("a leader", LIMIT, || async {
            Ok(self.status(node)?["leader"].as_str().map(str::to_owned))
        })
        .await
    }

    /// Sends a signal to a node.
    pub fn signal(&self, id: &str, signal: i32) -> anyhow::Result<()> {
        let signal = Signal::from_named_raw(signal).context("an unknown signal")?;
        kill(self.node(id)?.pid, signal)
    }

    /// Adds a line to `[keys.pkcs11]` of every node, which [`Options::extra`] cannot do. It takes
    /// effect at the next restart.
    pub fn add_pkcs11_setting(&self, line: &str) -> anyhow::Result<()> {
        let section = "[keys.pkcs11]\n";
        for node in self.nodes() {
            let config = std::fs::read_to_string(&node.config)?;
            let (before, after) = config.split_once(section).context(section)?;
            std::fs::write(&node.config, format!("{before}{section}{line}\n{after}"))?;
        }
        Ok(())
    }

    /// Restarts a node (`all`: every node) with `env` and waits until it is ready.
    pub fn restart(&mut self, id: &str, env: &[(&str, &str)]) -> anyhow::Result<()> {
        self.restart_with(id, env, &[])
    }

    /// The same with further flags for `deploy/local/up`.
    pub fn restart_with(
        &mut self,
        id: &str,
        env: &[(&str, &str)],
        flags: &[&str],
    ) -> anyhow::Result<()> {
        let flags = [&["--restart", id], flags].concat();
        let output = up(self.dir.path(), &self.ports, env, &flags)?;
        ensure!(
            output.status.success(),
            "deploy/local/up --restart: {}",
            text(&output)
        );
        self.file = read(self.dir.path())?;
        Ok(())
    }

    /// Adds a node with a node token, waits until it is ready, and returns its id. `flags` are
    /// passed to `deploy/local/up --add`.
    pub fn add(&mut self, flags: &[&str]) -> anyhow::Result<String> {
        let flags = [&["--add"], flags].concat();
        let output = up(self.dir.path(), &self.ports, &[], &flags)?;
        ensure!(
            output.status.success(),
            "deploy/local/up --add: {}",
            text(&output)
        );
        self.file = read(self.dir.path())?;
        let added = self.file.nodes.last();
        Ok(added.context("no node")?.id.clone())
    }

    /// Creates a join token through a node. Repeats that while there is no leader.
    pub async fn token(&self, node: &Node) -> anyhow::Result<String> {
        self.token_for(node, None).await
    }

    /// Creates a join token whose agent also gets the SPIFFE ID with `path`.
    pub async fn token_for(&self, node: &Node, path: Option<&str>) -> anyhow::Result<String> {
        let client = AgentClient::new(connect_admin(&node.admin_socket).await?);
        let request = CreateJoinTokenRequest {
            ttl: 600,
            agent_id: path.map(|path| self.id(path)),
            ..Default::default()
        };
        until_written(|| {
            let (mut client, request) = (client.clone(), request.clone());
            async move { Ok(client.create_join_token(request).await?.into_inner().value) }
        })
        .await
    }

    /// [`create`], repeated while there is no leader.
    pub async fn create(
        &self,
        node: &Node,
        entries: Vec<types::Entry>,
    ) -> anyhow::Result<Vec<(types::Status, Option<types::Entry>)>> {
        until_written(|| create(node, entries.clone())).await
    }

    fn id(&self, path: &str) -> types::Spiffeid {
        types::Spiffeid {
            trust_domain: self.file.trust_domain.clone(),
            path: path.into(),
        }
    }

    /// An entry for a workload of an agent.
    pub fn entry(&self, parent_path: &str, path: &str) -> types::Entry {
        types::Entry {
            parent_id: Some(self.id(parent_path)),
            spiffe_id: Some(self.id(path)),
            selectors: vec![types::Selector {
                r#type: "unix".into(),
                value: "uid:1000".into(),
            }],
            ..Default::default()
        }
    }

    /// The last lines of every node's log, for the message of a failed test.
    pub fn logs(&self) -> String {
        let tail = |node: &Node| {
            let log = std::fs::read_to_string(&node.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().rev().take(15).collect();
            format!(
                "--- node {}\n{}\n",
                node.id,
                lines.into_iter().rev().collect::<Vec<_>>().join("\n")
            )
        };
        self.file.nodes.iter().map(tail).collect()
    }
}

/// Creates entries through a node, in one attempt. Returns the status and entry of each.
pub async fn create(
    node: &Node,
    entries: Vec<types::Entry>,
) -> anyhow::Result<Vec<(types::Status, Option<types::Entry>)>> {
    let mut client = EntryClient::new(connect_admin(&node.admin_socket).await?);
    let request = BatchCreateEntryRequest {
        entries,
        output_mask: None,
    };
    let results = client
        .batch_create_entry(request)
        .await?
        .into_inner()
        .results;
    Ok(results
        .into_iter()
        .map(|r| (r.status.unwrap_or_default(), r.entry))
        .collect())
}

/// Repeats a write while the server answers that nothing was written. On a busy machine, an election can begin at any
/// time and last longer than a write waits. Every other error is returned at once.
async fn until_written<T, F: Future<Output = anyhow::Result<T>>>(
    mut write: impl FnMut() -> F,
) -> anyhow::Result<T> {
    eventually("a leader that takes the write", LIMIT, move || {
        let answer = write();
        async move {
            match answer.await {
                Err(error) if is_not_written(&error) => Err(error),
                answer => Ok(Some(answer)),
            }
        }
    })
    .await?
}

fn is_not_written(error: &anyhow::Error) -> bool {
    let failure = error.downcast_ref().and_then(WriteFailure::of);
    failure.is_some_and(|failure| failure.is_not_written)
}

/// Ids of all entries, listed through the admin socket of `node`.
///
/// # Errors
/// Also if the node answers from stale state although there is a quorum.
pub async fn entry_ids(node: &Node) -> anyhow::Result<BTreeSet<String>> {
    let mut ids = BTreeSet::new();
    each_page(node, |entries| {
        ids.extend(entries.into_iter().map(|entry| entry.id));
    })
    .await?;
    Ok(ids)
}

/// Calls `each` with every page of 500 entries that a node lists.
///
/// # Errors
/// Also if the node answers from stale state although there is a quorum.
pub async fn each_page(node: &Node, mut each: impl FnMut(Vec<types::Entry>)) -> anyhow::Result<()> {
    let mut client = EntryClient::new(connect_admin(&node.admin_socket).await?);
    let mut page_token = String::new();
    loop {
        let request = ListEntriesRequest {
            page_size: 500,
            page_token,
            ..Default::default()
        };
        let response = client.list_entries(request).await?;
        ensure!(
            response.metadata().get("chancery-stale").is_none(),
            "the node answered from stale state although there is a quorum"
        );
        let page = response.into_inner();
        each(page.entries);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(());
        }
    }
}

#[allow(
    clippy::print_stdout,
    reason = "a failed test must report what did not stop"
)]
impl Drop for Cluster {
    fn drop(&mut self) {
        // After SIGTERM, the leader would try for two seconds to hand over to nodes that stop too.
        for node in self.file.nodes.iter().filter(|node| node.is_running()) {
            let _ = kill(node.pid, Signal::KILL);
        }
        // This waits until they have ended.
        let down = Command::new(root().join("deploy/local/down"))
            .arg("--dir")
            .arg(self.dir.path())
            .output();
        if let Ok(output) = down
            && !output.status.success()
        {
            println!("deploy/local/down: {}", text(&output));
        }
    }
}

fn up(dir: &Path, ports: &Ports, env: &[(&str, &str)], args: &[&str]) -> anyhow::Result<Output> {
    let mut command = Command::new(root().join("deploy/local/up"));
    command
        .arg("--dir")
        .arg(dir)
        .args(args)
        .env("CHANCERY_BIN_DIR", bin_dir()?)
        // Relationships with other trust domains lead to a reserved port, where nothing listens, and
        // not to hosts outside the test.
        .env(
            "HTTPS_PROXY",
            format!("http://127.0.0.1:{}", ports.first + 49),
        )
        .env("NO_PROXY", "");
    command.envs(env.iter().copied());
    command.output().context("cannot run deploy/local/up")
}

fn read(dir: &Path) -> anyhow::Result<ClusterFile> {
    Ok(serde_json::from_slice(&std::fs::read(
        dir.join("cluster.json"),
    )?)?)
}

/// What a command printed.
pub fn text(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}
