//! A server and agents of stock SPIRE, with keys in memory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use chancery_api::spire::api::server::agent::v1::CreateJoinTokenRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;

use super::entries;
use super::fleet::Host;
use super::postgres::Postgres;
use super::running::{self, Running};
use crate::cluster::{Ports, eventually};
use crate::tls::connect_admin;

/// A server without rate limits.
pub(super) struct Spire {
    pub(super) process: Running,
    programs: PathBuf,
    ports: Ports,
    folder: tempfile::TempDir,
}

impl Spire {
    /// Starts a server with further `settings`, on `database` or else on SQLite. It accepts the
    /// certificates of `hosts_ca` for `x509pop`.
    pub(super) async fn start(
        programs: &Path,
        settings: &str,
        hosts_ca: Option<&Path>,
        database: Option<&Postgres>,
    ) -> anyhow::Result<Self> {
        let (folder, ports) = (tempfile::tempdir()?, Ports::reserve()?);
        let (dir, port) = (folder.path().display(), ports.first());
        let x509pop = hosts_ca.map_or_else(String::new, |ca| {
            let ca = ca.display();
            format!(r#"NodeAttestor "x509pop" {{ plugin_data {{ ca_bundle_path = "{ca}" }} }}"#)
        });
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
                {settings}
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
                {x509pop}
            }}"#
        );
        let (file, log) = (folder.path().join("server.conf"), folder.path().join("log"));
        std::fs::write(&file, config)?;
        let mut command = running::command(&programs.join("spire-server"));
        command.args(["run", "-config"]).arg(file);
        let spire = Self {
            process: Running::start(command, &log)?,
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
        started.with_context(|| spire.process.last_lines())?;
        Ok(spire)
    }

    /// The agent port.
    pub(super) fn port(&self) -> u16 {
        self.ports.first()
    }

    /// Address of the agent port.
    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port())
    }

    pub(super) fn admin_socket(&self) -> PathBuf {
        self.folder.path().join("admin.sock")
    }

    /// Sets up a host, whose agent also gets the SPIFFE ID with the path `alias`.
    pub(super) async fn host(&self, alias: &str) -> anyhow::Result<Host> {
        let request = CreateJoinTokenRequest {
            ttl: 3600,
            agent_id: Some(entries::id(alias)),
            ..Default::default()
        };
        let mut client = AgentClient::new(connect_admin(&self.admin_socket()).await?);
        self.host_with(&client.create_join_token(request).await?.into_inner().value)
    }

    /// Sets up a host with this join token.
    pub(super) fn host_with(&self, join_token: &str) -> anyhow::Result<Host> {
        let folder = tempfile::tempdir_in(self.folder.path())?.keep();
        let (dir, port) = (folder.display(), self.port());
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
        let mut agent = running::command(&self.programs.join("spire-agent"));
        agent.args(["run", "-config"]).arg(file);
        Ok(Host {
            agent,
            log: folder.join("log"),
            socket: folder.join("api.sock"),
        })
    }
}
