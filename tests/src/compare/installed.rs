//! Three servers as `chancery init` and `chancery join` set them up, and their hosts.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::Value;
use tempfile::NamedTempFile;

use super::fleet::{GROUP, Host};
use super::running::{self, Running};
use crate::cluster::{LIMIT, Ports, eventually, series};

const SERVERS: usize = 3;
/// The most hosts that one invitation admits.
const HOSTS_PER_INVITATION: usize = 100;

/// A cluster with default settings, except that hosts with one address may attest together.
pub(super) struct Installed {
    pub(super) servers: Vec<Running>,
    programs: PathBuf,
    ports: Ports,
    folder: tempfile::TempDir,
}

impl Installed {
    /// Starts the servers from the folder `programs`, with further `settings` as dotted keys. Waits
    /// until all vote and are ready.
    pub(super) async fn start(programs: &Path, settings: &str) -> anyhow::Result<Self> {
        let mut cluster = Self {
            servers: Vec::new(),
            programs: programs.to_owned(),
            ports: Ports::reserve()?,
            folder: tempfile::tempdir()?,
        };
        let extra = format!("ratelimit.attestation = false\n{settings}");
        std::fs::write(cluster.folder.path().join("extra.toml"), extra)?;
        cluster
            .add(&["init", "-trustDomain", "example.org"])
            .await?;
        // An operator moves it off the server, which reports a condition until then.
        std::fs::remove_file(cluster.home(0).join("chancery.recovery-key"))?;
        let invitation = cluster.invite(&["server", "-count", "2"]).await?;
        let file = invitation.path().to_string_lossy();
        for _ in 1..SERVERS {
            cluster.add(&["join", "-invitationFile", &file]).await?;
        }
        cluster.leader().await?;
        Ok(cluster)
    }

    pub(super) fn admin_socket(&self, server: usize) -> PathBuf {
        self.home(server).join("admin.sock")
    }

    /// Waits until all servers vote and are ready. Returns the leader's index.
    pub(super) async fn leader(&self) -> anyhow::Result<usize> {
        let check = || async {
            let status = self.cli(0, &["cluster", "status", "-output", "json"]);
            let status: Value = serde_json::from_str(&status.await?)?;
            let members = status["members"].as_array().context("no members")?;
            let serves = |member: &&Value| {
                (member["role"] == "leader" || member["role"] == "voter")
                    && member["reachable"] == true
                    && member["not_ready"].is_null()
            };
            if members.iter().filter(serves).count() < self.servers.len() {
                return Ok(None);
            }
            let leader = members.iter().find(|member| member["role"] == "leader");
            let api = &leader.context("no leader")?["api"];
            let is_leader = |server: &usize| *api == format!("127.0.0.1:{}", self.port(*server));
            Ok((0..self.servers.len()).find(is_leader))
        };
        eventually("three ready voters", LIMIT, check).await
    }

    /// The series of all servers' `/metrics`.
    pub(super) fn metrics(&self) -> anyhow::Result<Vec<(String, f64)>> {
        let mut all = Vec::new();
        for server in 0..self.servers.len() {
            all.extend(series(&format!("127.0.0.1:{}", self.port(server) + 2))?);
        }
        Ok(all)
    }

    /// Sets up hosts of the group with `chancery-agent join`. Their agents do not run yet.
    pub(super) async fn hosts(&self, count: usize) -> anyhow::Result<Vec<Host>> {
        let admitted = HOSTS_PER_INVITATION.to_string();
        let mut invitations = Vec::new();
        for _ in 0..count.div_ceil(HOSTS_PER_INVITATION) {
            invitations.push(self.invite(&["host", GROUP, "-count", &admitted]).await?);
        }
        let join = |host| self.join(host, invitations[host / HOSTS_PER_INVITATION].path());
        let joins = futures::stream::iter(0..count).map(join);
        joins.buffered(4).try_collect().await
    }

    async fn join(&self, host: usize, invitation: &Path) -> anyhow::Result<Host> {
        let folder = self.folder.path().join(format!("host-{host}"));
        let mut join = self.command("chancery-agent", &["join", "-dir"]);
        join.arg(&folder).arg("-invitationFile").arg(invitation);
        running::output(join).await?;
        let mut agent = self.command("chancery-agent", &["run", "-config"]);
        agent.arg(folder.join("agent.toml"));
        Ok(Host {
            agent,
            log: folder.join("log"),
            socket: folder.join("public/api.sock"),
        })
    }

    /// Sets up the next server with the command `args`, and starts it.
    async fn add(&mut self, args: &[&str]) -> anyhow::Result<()> {
        let server = self.servers.len();
        let home = self.home(server);
        let mut set_up = self.command("chancery", args);
        set_up
            .arg("-dir")
            .arg(&home)
            .args(["-address", "127.0.0.1"]);
        set_up.arg("-port").arg(self.port(server).to_string());
        let extra = self.folder.path().join("extra.toml");
        set_up.arg("-extraConfig").arg(extra);
        running::output(set_up).await?;
        let mut run = self.command("chancery", &["run", "-config"]);
        run.arg(home.join("chancery.toml"));
        self.servers.push(Running::start(run, &home.join("log"))?);
        let is_healthy = || async { self.cli(server, &["healthcheck"]).await.map(Some) };
        let healthy = eventually("a healthy server", LIMIT, is_healthy).await;
        healthy.with_context(|| self.servers[server].last_lines())?;
        Ok(())
    }

    /// Returns a file with the invitation, which only its owner can read.
    async fn invite(&self, args: &[&str]) -> anyhow::Result<NamedTempFile> {
        let args = [&["invite"], args].concat();
        let invite = || async { self.cli(0, &args).await.map(Some) };
        let invitation = eventually("an invitation", LIMIT, invite).await?;
        let mut file = NamedTempFile::new_in(self.folder.path())?;
        file.write_all(invitation.as_bytes())?;
        Ok(file)
    }

    async fn cli(&self, server: usize, args: &[&str]) -> anyhow::Result<String> {
        let mut command = self.command("chancery", args);
        command.arg("-socketPath").arg(self.admin_socket(server));
        running::output(command).await
    }

    fn command(&self, program: &str, args: &[&str]) -> Command {
        let mut command = running::command(&self.programs.join(program));
        command.args(args);
        command
    }

    fn home(&self, server: usize) -> PathBuf {
        self.folder.path().join(format!("server-{server}"))
    }

    /// The port for agents. The next one is for peers, and the one after it for metrics.
    fn port(&self, server: usize) -> usize {
        usize::from(self.ports.first()) + 3 * server
    }
}
