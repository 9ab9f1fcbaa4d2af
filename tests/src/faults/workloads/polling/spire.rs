//! SPIRE's own agent, with one DNS name for all nodes, and a go-spiffe workload.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, ensure};
use chancery_base::lock;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use super::judge::{Received, State};
use super::token;
use crate::cluster::eventually;
use crate::faults::clients::World;
use crate::faults::cluster::TRUST_DOMAIN;
use crate::faults::lab::Network;
use crate::faults::node::{API_PORT, write_private};
use crate::faults::workloads::judge::{Kind, Response};
use crate::faults::workloads::programs::{START_LIMIT, cli};
use crate::tls::connect_admin;

/// The user of the workload.
pub(super) const USER: u32 = 4_243;

pub(super) struct SpireAgent {
    agent: Child,
    workload: Child,
}

impl SpireAgent {
    pub(super) async fn start(
        world: &World,
        programs: &Path,
        home: &Path,
        observer: &Path,
    ) -> anyhow::Result<Self> {
        let program = programs.join("spire-agent");
        ensure!(
            program.is_file(),
            "{} is missing; set SPIRE_BIN_DIR to the folder with SPIRE's programs",
            program.display()
        );
        configure(world, home).await?;
        let log = File::create(home.join("log"))?;
        let script =
            r#"mount --bind "$1/hosts" /etc/hosts && exec "$0" run -config "$1/agent.conf""#;
        let agent = Command::new("unshare")
            .args(["--mount", "sh", "-c", script])
            .args([&program, home])
            .env("NO_PROXY", "*")
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        let connect = || async { connect_admin(&home.join("public/api.sock")).await.map(Some) };
        let started = eventually("spire-agent", START_LIMIT, connect).await;
        started.with_context(|| format!("see {}/log", home.display()))?;
        let workload = Command::new(observer)
            .arg(USER.to_string())
            .current_dir(home.join("public"))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self { agent, workload })
    }

    /// Records what the workload receives. A version is complete when both of its SVIDs are verified.
    pub(super) async fn observe(mut self, received: Arc<Mutex<Received>>) {
        let Some(output) = self.workload.stdout.take() else {
            return;
        };
        let mut lines = BufReader::new(output).lines();
        let mut x509_version = 0;
        while let Ok(None) = self.agent.try_wait()
            && let Ok(Some(line)) = lines.next_line().await
            && let Ok(response) = serde_json::from_str::<Response>(&line)
        {
            let mut received = lock(&received);
            let kind = response.kind;
            if response.error.is_some() {
                received.count(format!("failed {kind:?} calls"));
                continue;
            }
            received.record(State::Keys(kind, response.roots), "its servers");
            for svid in response.svids {
                let outcome = svid.error.as_ref().map_or("verified", |_| "unverified");
                received.count(format!("{outcome} {kind:?} SVIDs"));
                match (kind, svid.hint.parse().ok(), &svid.error) {
                    (Kind::X509, Some(version), None) => {
                        x509_version = version;
                        received.record(State::Entry(version), "its servers");
                    }
                    (Kind::Jwt, Some(_), None) if response.may_be_cached => {}
                    (Kind::Jwt, Some(version), None) => {
                        received.complete(version.min(x509_version))
                    }
                    // The round activates and revokes JWT keys faster than the agent polls.
                    (Kind::Jwt, Some(_), Some(error)) if error.contains("no JWT authority") => {}
                    _ => received.violations.push(format!("served {svid:?}")),
                }
            }
        }
        let ended = format!("or its workload has ended: {:?}", self.agent.try_wait());
        lock(&received).violations.push(ended);
    }
}

async fn configure(world: &World, home: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(home)?;
    let hosts =
        (0..world.places.len()).map(|node| format!("{} servers.test\n", Network::address(node)));
    write_private(&home.join("hosts"), &Vec::from_iter(hosts).concat())?;
    let bundle = cli(&world.places[0].admin_socket, "bundle show").await?;
    write_private(&home.join("bundle.pem"), &bundle)?;
    let token = token(world).await?;
    let at = home.display();
    let config = format!(
        r#"agent {{
            data_dir = "{at}/data"
            socket_path = "{at}/public/api.sock"
            trust_domain = "{TRUST_DOMAIN}"
            trust_bundle_path = "{at}/bundle.pem"
            server_address = "servers.test"
            server_port = {API_PORT}
            join_token = "{token}"
            experimental {{ sync_interval = "250ms" }}
        }}
        plugins {{
            NodeAttestor "join_token" {{ plugin_data {{}} }}
            KeyManager "memory" {{ plugin_data {{}} }}
            WorkloadAttestor "unix" {{ plugin_data {{}} }}
        }}"#
    );
    write_private(&home.join("agent.conf"), &config)
}
