//! Starts the department's server and the agents. They run in the network namespace of the harness, from
//! where they reach every node.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::process::{Child, Command};

use crate::cluster::{bin_dir, eventually, text};
use crate::faults::clock;
use crate::faults::cluster::{TRUST_DOMAIN, hex};
use crate::faults::node::write_private;
use crate::tls::connect_admin;
use crate::workload::connect_serving;

pub(super) const DEPARTMENT: &str = "payments";
/// Time limit for a program to start.
pub(super) const START_LIMIT: Duration = Duration::from_secs(90);

/// A server or an agent. Dropping it kills the process.
pub(super) struct Daemon {
    /// The admin socket of a server, or the Workload API.
    pub(super) socket: PathBuf,
    _process: Child,
    _runtime_dir: tempfile::TempDir,
}

/// Runs a `chancery` command, whose words have no spaces, and returns its output.
pub(super) async fn cli(socket: &Path, words: &str) -> anyhow::Result<String> {
    let mut command = Command::new(bin_dir()?.join("chancery"));
    command
        .args(words.split(' '))
        .arg("-socketPath")
        .arg(socket);
    let output = command.kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{words}: {}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

/// Enrols a cluster of one node at the node with the admin socket `parent`. It serves agents at `port`.
pub(super) async fn department(home: &Path, parent: &Path, port: u16) -> anyhow::Result<Daemon> {
    std::fs::create_dir_all(home)?;
    write_private(&home.join("secret"), &hex(32)?)?;
    let (at, peer_port) = (home.display(), port + 1);
    cli(
        parent,
        &format!("department create {DEPARTMENT} -dnsSuffix {TRUST_DOMAIN}"),
    )
    .await?;
    cli(
        parent,
        &format!(
            "department enrol {DEPARTMENT} -sharedTrustDomain -nodes 1 -write {at}/enrolment.json"
        ),
    )
    .await?;
    let config = format!(
        "defaults = 'spire'\n[api]\naddress = '127.0.0.1:{port}'\nadmin_socket = '{at}/api.sock'\n\
         [peer]\naddress = '127.0.0.1:{peer_port}'\n\
         [cluster]\npeers = ['127.0.0.1:{peer_port}']\nsecret_file = '{at}/secret'\n\
         [storage]\nreserve_mib = 0\n\
         [keys]\nbackend = 'disk'\n[keys.disk]\ndirectory = '{at}/keys'\n\
         [upstream]\nenrolment_file = '{at}/enrolment.json'\n"
    );
    let server = start(home, &["chancery", "server"], &config, "api.sock").await?;
    let serves = || async {
        Ok(Some(
            tokio::net::TcpStream::connect(("127.0.0.1", port)).await?,
        ))
    };
    eventually("the department's agent port", START_LIMIT, serves).await?;
    Ok(server)
}

/// Starts an agent that knows the server at `address`, and has the alias `host_id`.
pub(super) async fn agent(
    home: &Path,
    admin: &Path,
    address: &str,
    host_id: &str,
) -> anyhow::Result<Daemon> {
    std::fs::create_dir_all(home)?;
    let token = cli(admin, &format!("token generate -spiffeID {host_id}")).await?;
    write_private(&home.join("token"), &token)?;
    write_private(&home.join("bundle.pem"), &cli(admin, "bundle show").await?)?;
    let at = home.display();
    let config = format!(
        "servers = '{address}'\ntrust_bundle_path = '{at}/bundle.pem'\njoin_token_file = '{at}/token'\n\
         socket_path = '{at}/public/api.sock'\n"
    );
    let agent = start(home, &["chancery-agent"], &config, "public/api.sock").await?;
    let serves = || async { connect_serving(&agent.socket).await.map(Some) };
    eventually("the Workload API", START_LIMIT, serves).await?;
    Ok(agent)
}

async fn start(home: &Path, words: &[&str], config: &str, socket: &str) -> anyhow::Result<Daemon> {
    let (file, log, socket) = (
        home.join("config.toml"),
        home.join("log"),
        home.join(socket),
    );
    let data_dir = home.join("data");
    write_private(
        &file,
        &format!("trust_domain = '{TRUST_DOMAIN}'\ndata_dir = {data_dir:?}\n{config}"),
    )?;
    let clock = match clock::file(home).exists() {
        true => clock::environment(home)?,
        false => Vec::new(),
    };
    // An agent whose clock is ahead would delete the caches of other tests' agents.
    let runtime_dir = tempfile::tempdir_in("/dev/shm")?;
    let process = Command::new(bin_dir()?.join(words[0]))
        .envs(clock)
        .env("RUNTIME_DIRECTORY", runtime_dir.path())
        .args(&words[1..])
        .args(["run", "-config"])
        .arg(file)
        // A proxy is not reachable from the namespace.
        .env("NO_PROXY", "*")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(File::create(&log)?)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    std::fs::write(home.join("pid"), process.id().unwrap_or(0).to_string())?;
    let connect = || async { connect_admin(&socket).await.map(Some) };
    let started = eventually(words[0], START_LIMIT, connect).await;
    started.with_context(|| std::fs::read_to_string(&log).unwrap_or_default())?;
    Ok(Daemon {
        socket,
        _process: process,
        _runtime_dir: runtime_dir,
    })
}
