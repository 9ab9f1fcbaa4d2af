//! PostgreSQL with a synchronous standby. As in a cluster of three nodes, a write is acknowledged
//! when it is on two disks.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::Signal;

use super::running::Running;
use crate::cluster::{eventually, kill, text};
use crate::workload::NOBODY;

/// The primary and the standby. They listen only on Unix sockets in a private folder.
pub(super) struct Postgres {
    servers: Vec<Running>,
    programs: PathBuf,
    folder: tempfile::TempDir,
}

/// Ports, which only name the sockets.
const PRIMARY: &str = "5432";
const STANDBY: &str = "5433";

impl Postgres {
    pub(super) async fn start() -> anyhow::Result<Self> {
        let mut postgres = Self {
            servers: Vec::new(),
            programs: crate::servers::postgres_programs()?,
            folder: tempfile::tempdir()?,
        };
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(postgres.folder.path(), Some(NOBODY), Some(NOBODY))?;
        }
        postgres.run("initdb", &["-D", "primary", "-U", "spire", "-A", "trust"])?;
        postgres.serve("primary", PRIMARY)?;
        postgres.wait_for("SELECT 1", "1").await?;
        postgres.run("pg_basebackup", &["-D", "standby", "-R", "-c", "fast"])?;
        postgres.serve("standby", STANDBY)?;
        let state = "SELECT sync_state FROM pg_stat_replication";
        postgres.wait_for(state, "sync").await?;
        Ok(postgres)
    }

    /// For SPIRE's `connection_string`.
    pub(super) fn connection_string(&self) -> String {
        let host = self.folder.path().display();
        format!("dbname=postgres user=spire host={host} port={PRIMARY} sslmode=disable")
    }

    /// The first processes of both servers; all others are their children.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Running::pid).collect()
    }

    pub(super) fn version(&self) -> anyhow::Result<String> {
        let version = self.run("psql", &["-Atc", "SHOW server_version"])?;
        Ok(version.split(' ').next().unwrap_or_default().to_owned())
    }

    fn serve(&mut self, data: &str, port: &str) -> anyhow::Result<()> {
        let mut command = self.command("postgres");
        command.args(["-D", data, "-p", port, "-h", "", "-k"]);
        command.arg(self.folder.path());
        command.args(["-c", "synchronous_standby_names=*"]);
        let log = self.folder.path().join(format!("{data}.log"));
        self.servers.push(Running::start(command, &log)?);
        Ok(())
    }

    async fn wait_for(&self, query: &str, answer: &str) -> anyhow::Result<()> {
        let is_so = || async { Ok((self.run("psql", &["-Atc", query])? == answer).then_some(())) };
        eventually("PostgreSQL", Duration::from_secs(60), is_so).await
    }

    fn run(&self, program: &str, args: &[&str]) -> anyhow::Result<String> {
        let output = self.command(program).args(args).output();
        let output = output.with_context(|| program.to_owned())?;
        ensure!(output.status.success(), "{program}: {}", text(&output));
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(self.folder.path()).stdin(Stdio::null());
        command.env_clear().env("PGHOST", self.folder.path());
        command.envs([
            ("PGPORT", PRIMARY),
            ("PGUSER", "spire"),
            ("PGDATABASE", "postgres"),
        ]);
        // PostgreSQL refuses to run as root.
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

impl Drop for Postgres {
    /// An immediate shutdown, which also ends the children.
    fn drop(&mut self) {
        for server in &mut self.servers {
            if kill(server.pid(), Signal::QUIT).is_ok() {
                server.wait();
            }
        }
    }
}
