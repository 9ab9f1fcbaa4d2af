//! A host: one `chancery-agent` process with its own folder.

use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types;
use tonic::transport::Channel;

use crate::cluster::{Cluster, LIMIT, bin_dir, eventually, text};
use crate::workload::connect_serving;

/// Settings of a host's agent.
pub struct Setup<'a> {
    /// Value of `servers` in the configuration.
    pub servers: String,
    /// Value of `trust_bundle_path`.
    pub bundle: PathBuf,
    /// Join token to attest with.
    pub token: Option<&'a str>,
    /// More lines for the configuration.
    pub more: &'a str,
    /// File mounted over the agent's `/etc/hosts`.
    pub hosts: Option<PathBuf>,
}

impl Setup<'_> {
    /// Lists every node of a cluster.
    pub fn of(cluster: &Cluster) -> Self {
        let servers: Vec<_> = cluster.nodes().iter().map(|node| &node.api).collect();
        Self {
            servers: format!("{servers:?}"),
            bundle: cluster.dir().join("bundle.pem"),
            token: None,
            more: "",
            hosts: None,
        }
    }
}

/// A host with its agent.
pub struct Host {
    dir: tempfile::TempDir,
    /// In memory, like `/run`.
    runtime_dir: tempfile::TempDir,
    agent: Option<Child>,
    hosts: Option<PathBuf>,
    /// Path of the agent's SPIFFE ID after join-token attestation: the parent of its entries.
    parent: String,
}

impl Host {
    /// Starts an agent with a join token; its configuration lists every node.
    ///
    /// # Errors
    /// The token cannot be created, or the agent does not start.
    pub async fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        Self::join(cluster, Setup::of(cluster)).await
    }

    /// Starts an agent with `setup` and a new join token.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn join(cluster: &Cluster, setup: Setup<'_>) -> anyhow::Result<Self> {
        let node = cluster.nodes().first().context("a node")?;
        let token = cluster.token(node).await?;
        Self::with(Setup {
            token: Some(&token),
            ..setup
        })
    }

    /// Starts an agent.
    ///
    /// # Errors
    /// It does not start.
    pub fn with(setup: Setup<'_>) -> anyhow::Result<Self> {
        // Workloads of other users must reach the socket.
        let dir = tempfile::Builder::new()
            .prefix("chancery-host-")
            .permissions(std::fs::Permissions::from_mode(0o755))
            .tempdir()?;
        let path = |name: &str| dir.path().join(name).display().to_string();
        // Other trust domains are set in `more`.
        let domain = match setup.more.contains("trust_domain =") {
            true => "",
            false => "trust_domain = 'example.org'\n",
        };
        let mut config = format!(
            "{domain}servers = {}\ntrust_bundle_path = '{}'\n\
             data_dir = '{}'\nsocket_path = '{}'\n",
            setup.servers,
            setup.bundle.display(),
            path("data"),
            path("public/api.sock"),
        );
        if let Some(token) = setup.token {
            let mut file = std::fs::OpenOptions::new();
            let file = file.write(true).create_new(true).mode(0o600);
            std::io::Write::write_all(&mut file.open(path("token"))?, token.as_bytes())?;
            config.push_str(&format!("join_token_file = '{}'\n", path("token")));
        }
        config.push_str(setup.more);
        std::fs::write(path("agent.toml"), config)?;
        let token = setup.token.unwrap_or_default();
        let mut host = Self {
            dir,
            runtime_dir: tempfile::tempdir_in("/dev/shm")?,
            agent: None,
            hosts: setup.hosts,
            parent: format!("/spire/agent/join_token/{token}"),
        };
        host.run_agent(&[])?;
        Ok(host)
    }

    /// Its folder, readable by every user.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The Workload API socket.
    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("public/api.sock")
    }

    /// The agent's configuration file.
    pub fn config(&self) -> PathBuf {
        self.dir.path().join("agent.toml")
    }

    /// The agent's state file.
    pub fn state(&self) -> PathBuf {
        self.dir.path().join("data/agent.json")
    }

    /// Waits until the agent's log contains `part`, and returns the log.
    ///
    /// # Errors
    /// The log does not contain it in time.
    pub async fn logged(&self, part: &str) -> anyhow::Result<String> {
        crate::cluster::logged(&self.dir.path().join("log"), part).await
    }

    /// The agent's log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Path of the agent's SPIFFE ID after join-token attestation.
    pub fn parent(&self) -> &str {
        &self.parent
    }

    /// The agent's process.
    ///
    /// # Errors
    /// It does not run.
    pub fn pid(&self) -> anyhow::Result<rustix::process::Pid> {
        let agent = self.agent.as_ref().context("the agent does not run")?;
        Ok(rustix::process::Pid::from_child(agent))
    }

    /// An entry for the processes of a user of this host.
    pub fn entry(&self, cluster: &Cluster, path: &str, uid: u32) -> types::Entry {
        let mut entry = cluster.entry(&self.parent, path);
        entry.selectors = vec![types::Selector {
            r#type: "unix".into(),
            value: format!("uid:{uid}"),
        }];
        entry
    }

    /// Waits until the agent serves the Workload API. Returns a connection to it.
    ///
    /// # Errors
    /// Timeout after a minute; the error contains the log.
    pub async fn serves(&self) -> anyhow::Result<Channel> {
        let connect = || async { Ok(connect_serving(&self.socket()).await.ok()) };
        let served = eventually("the Workload API", LIMIT, connect).await;
        served.with_context(|| self.log())
    }

    /// Kills the agent, as a crash does.
    ///
    /// # Errors
    /// The system's.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut agent) = self.agent.take() {
            agent.kill()?;
            agent.wait()?;
        }
        Ok(())
    }

    /// Kills the agent and drops what the host has in memory, as a loss of power does.
    ///
    /// # Errors
    /// The system's.
    pub fn power_off(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        self.runtime_dir = tempfile::tempdir_in("/dev/shm")?;
        Ok(())
    }

    /// Waits until the agent exits by itself.
    ///
    /// # Errors
    /// Timeout after a minute.
    pub async fn ends(&mut self) -> anyhow::Result<ExitStatus> {
        let agent = std::sync::Mutex::new(self.agent.take().context("it runs")?);
        let end = || async {
            let mut agent = agent.lock().map_err(|e| anyhow::anyhow!("{e}"))?;
            Ok(agent.try_wait()?)
        };
        let end = eventually("the agent to exit", LIMIT, end).await;
        end.with_context(|| self.log())
    }

    /// Restarts an agent that has exited, with more flags.
    ///
    /// # Errors
    /// It does not start.
    pub fn run_agent(&mut self, flags: &[&str]) -> anyhow::Result<()> {
        self.run_agent_under(&[], flags)
    }

    /// As [`Self::run_agent`], through a command that replaces itself with its further arguments.
    ///
    /// # Errors
    /// It does not start.
    pub fn run_agent_under(&mut self, wrapper: &[&str], flags: &[&str]) -> anyhow::Result<()> {
        let log = std::fs::OpenOptions::new()
            .append(true)
            .create(true)
            .open(self.dir.path().join("log"))?;
        let program = bin_dir()?.join("chancery-agent");
        let mut command = match (wrapper, &self.hosts) {
            ([], None) => Command::new(program),
            ([wrapper, arguments @ ..], _) => {
                let mut command = Command::new(wrapper);
                command.args(arguments).arg(program);
                command
            }
            ([], Some(hosts)) => {
                let mut command = Command::new("unshare");
                let script = "mount --bind \"$0\" /etc/hosts && exec \"$@\"";
                command.args(["--mount", "--map-root-user", "sh", "-c", script]);
                command.arg(hosts).arg(program);
                command
            }
        };
        if self.dir().join("clock").exists() {
            command.env("CHANCERY_FAULT_CLOCK_DIR", self.dir().join("clock"));
        }
        command.env("RUNTIME_DIRECTORY", self.runtime_dir.path());
        command.args(["run", "-config"]).arg(self.config());
        let agent = command
            .args(flags)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        self.agent = Some(agent.context("the agent or unshare(1) is missing")?);
        Ok(())
    }

    /// Sets the error of the agent's clock. The first call takes effect at its next start.
    ///
    /// # Errors
    /// The system's.
    pub fn set_clock(&self, ahead_ms: i64) -> anyhow::Result<()> {
        let dir = self.dir().join("clock");
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("new"), ahead_ms.to_string())?;
        Ok(std::fs::rename(dir.join("new"), dir.join("all"))?)
    }

    /// A `chancery-agent` command with the socket's address in its environment.
    ///
    /// # Errors
    /// The program is not built.
    pub fn command(&self, args: &[&str]) -> anyhow::Result<Command> {
        let mut command = Command::new(bin_dir()?.join("chancery-agent"));
        let socket = format!("unix://{}", self.socket().display());
        command.args(args).env("SPIFFE_ENDPOINT_SOCKET", socket);
        Ok(command)
    }

    /// Runs a command and returns its output.
    ///
    /// # Errors
    /// The command fails; the error contains its output.
    pub fn run(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.command(args)?.output()?;
        ensure!(output.status.success(), "{args:?}: {}", text(&output));
        Ok(String::from_utf8(output.stdout)?)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
