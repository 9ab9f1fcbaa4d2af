//! A server and an agent of stock SPIRE, with keys in memory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;

use super::postgres::Postgres;
use crate::cluster::{Ports, eventually, text};
use crate::tls::connect_admin;

/// A program that is killed when this is dropped.
pub(super) struct Running(Child);

impl Running {
    /// Starts `command` with its output in the file `log`.
    pub(super) fn start(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let log = File::create(log)?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?);
        let child = command.stderr(log).spawn();
        Ok(Self(child.with_context(|| format!("{command:?}"))?))
    }

    pub(super) fn pid(&self) -> u32 {
        self.0.id()
    }

    /// Waits until it has ended by itself.
    pub(super) fn wait(&mut self) {
        let _ = self.0.wait();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        self.wait();
    }
}

/// A server without rate limits.
pub(super) struct Spire {
    _process: Running,
    programs: PathBuf,
    ports: Ports,
    folder: tempfile::TempDir,
}

impl Spire {
    /// Starts a server on `database`, or else on SQLite. It accepts the certificates of `hosts_ca` for
    /// `x509pop`.
    pub(super) async fn start(
        programs: &Path,
        hosts_ca: &Path,
        database: Option<&Postgres>,
    ) -> anyhow::Result<Self> {
        let (folder, ports) = (tempfile::tempdir()?, Ports::reserve()?);
        let (dir, port) = (folder.path().display(), ports.first());
        let hosts_ca = hosts_ca.display();
        let (kind, connection) = match database {
            Some(postgres) => ("postgres", postgres.connection_string()),
            None => ("sqlite3", format!("{dir}/datastore.sqlite3")),
        };
        let config = format!(
            r#"server {{
                bind_address = "127.0.0.1"
                bind_port = {port}
                socket_path = "{dir}/admin.sock"
                trust_domain = "example.org"
                data_dir = "{dir}"
                ratelimit {{
                    attestation = false
                    signing = false
                }}
            }}
            plugins {{
                DataStore "sql" {{ plugin_data {{
                    database_type = "{kind}"
                    connection_string = "{connection}"
                }} }}
                KeyManager "memory" {{ plugin_data {{}} }}
                NodeAttestor "join_token" {{ plugin_data {{}} }}
                NodeAttestor "x509pop" {{ plugin_data {{ ca_bundle_path = "{hosts_ca}" }} }}
            }}"#
        );
        let (file, log) = (folder.path().join("server.conf"), folder.path().join("log"));
        std::fs::write(&file, config)?;
        let mut command = Command::new(programs.join("spire-server"));
        let spire = Self {
            _process: Running::start(command.args(["run", "-config"]).arg(file), &log)?,
            programs: programs.to_owned(),
            ports,
            folder,
        };
        let answers = || async {
            tokio::net::TcpStream::connect(spire.address()).await?;
            let mut client = BundleClient::new(connect_admin(&spire.admin_socket()).await?);
            Ok(Some(client.get_bundle(GetBundleRequest::default()).await?))
        };
        let started = eventually("SPIRE's server", Duration::from_secs(60), answers).await;
        started.with_context(|| std::fs::read_to_string(&log).unwrap_or_default())?;
        Ok(spire)
    }

    /// Address of the agent port.
    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports.first())
    }

    pub(super) fn admin_socket(&self) -> PathBuf {
        self.folder.path().join("admin.sock")
    }

    pub(super) fn version(&self) -> anyhow::Result<String> {
        let mut command = Command::new(self.programs.join("spire-server"));
        Ok(text(&command.arg("--version").output()?).trim().to_owned())
    }

    /// Starts an agent. Returns it, and the path of its Workload API.
    pub(super) fn agent(&self, join_token: &str) -> anyhow::Result<(Running, PathBuf)> {
        let folder = self.folder.path().join("agent");
        std::fs::create_dir(&folder)?;
        let (dir, port) = (folder.display(), self.ports.first());
        let config = format!(
            r#"agent {{
                server_address = "127.0.0.1"
                server_port = {port}
                socket_path = "{dir}/api.sock"
                trust_domain = "example.org"
                data_dir = "{dir}"
                insecure_bootstrap = true
                join_token = "{join_token}"
            }}
            plugins {{
                KeyManager "memory" {{ plugin_data {{}} }}
                NodeAttestor "join_token" {{ plugin_data {{}} }}
                WorkloadAttestor "unix" {{ plugin_data {{}} }}
            }}"#
        );
        let file = folder.join("agent.conf");
        std::fs::write(&file, config)?;
        let mut command = Command::new(self.programs.join("spire-agent"));
        command.args(["run", "-config"]).arg(file);
        let agent = Running::start(&mut command, &folder.join("log"))?;
        Ok((agent, folder.join("api.sock")))
    }
}
