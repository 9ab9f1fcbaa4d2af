//! Faults of what a node depends on: DNS, its HSM, and the disk of its audit log.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use chancery_pkcs11_shim::{Call, Control, Rule, Steering, module_path};

use super::cluster::{Cluster, TRUST_DOMAIN};
use super::injection::{Injection, Seen};
use super::lab::{self, Network};
use super::node::PEER_PORT;
use super::tracer::Tracer;

/// For how long connections between peers are reset. Each of them carries a call in this time.
const RESET_FOR: Duration = Duration::from_millis(300);
/// A node names a hanging call after the call's own time limit.
const HANG_NAMED_WITHIN: Duration = Duration::from_secs(10);

pub(super) fn name(node: usize) -> String {
    format!("{}.{TRUST_DOMAIN}", Network::name(node))
}

/// Replaces `/etc/hosts` within the run's mount namespace. The nodes have no route to a name server.
pub(super) fn mount_names(dir: &Path, nodes: usize) -> anyhow::Result<()> {
    write_names(dir, nodes)?;
    lab::run(
        "mount",
        &["--bind", &dir.join("hosts").to_string_lossy(), "/etc/hosts"],
    )
    .map(drop)
}

fn write_names(dir: &Path, nodes: usize) -> anyhow::Result<()> {
    let lines: Vec<_> = (0..nodes)
        .map(|node| format!("{} {}\n", Network::address(node), name(node)))
        .collect();
    Ok(std::fs::write(
        dir.join("hosts"),
        lines.concat() + "127.0.0.1 localhost\n",
    )?)
}

/// Returns a module that forwards to `module`, and adds its settings to `env`.
pub(super) fn hsm_shim(
    home: &Path,
    module: &str,
    env: &mut Vec<(String, String)>,
) -> anyhow::Result<String> {
    let settings = Steering::new(home)?.environment(Path::new(module));
    env.extend(settings.map(|(name, value)| (name.to_owned(), value.display().to_string())));
    Ok(module_path()
        .context("the PKCS#11 shim is not built")?
        .display()
        .to_string())
}

/// No name resolves, and the connections between peers break once.
pub(super) struct DnsOutage;

#[async_trait]
impl Injection for DnsOutage {
    fn says(&self) -> String {
        "no name resolves, and connections between peers are reset".into()
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["peer_name_unresolved"]
    }

    fn without_quorum(&self) -> Vec<usize> {
        Vec::new()
    }

    fn keeps_writing(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        write_names(cluster.dir(), 0)?;
        let rule = format!("-A INPUT -p tcp --dport {PEER_PORT} -j REJECT --reject-with tcp-reset");
        for node in 0..cluster.nodes.len() {
            Network::iptables(node, &Vec::from_iter(rule.split(' ')))?;
        }
        tokio::time::sleep(RESET_FOR).await;
        cluster.network.heal()
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        write_names(cluster.dir(), cluster.nodes.len())?;
        Ok(Seen::Met("names resolve again".into()))
    }
}

/// Every signature of this node's HSM hangs.
pub(super) struct HangingHsm(pub(super) usize);

#[async_trait]
impl Injection for HangingHsm {
    fn says(&self) -> String {
        format!("the HSM of node {} hangs", self.0)
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["hsm_call_hanging"]
    }

    fn named_within(&self) -> Duration {
        HANG_NAMED_WITHIN
    }

    fn without_quorum(&self) -> Vec<usize> {
        vec![self.0]
    }

    fn keeps_writing(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let control = Control {
            rules: vec![Rule::hangs(Call::Sign)],
            ..Control::default()
        };
        Ok(Steering::new(&cluster.nodes[self.0].home)?.set(&control)?)
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        Steering::new(&cluster.nodes[self.0].home)?;
        Ok(Seen::Met("the HSM answers again".into()))
    }
}

/// Writes to the open files of a node's audit log hang.
pub(super) struct HangingAudit {
    pub(super) victim: usize,
    pub(super) tracer: Option<Tracer>,
}

#[async_trait]
impl Injection for HangingAudit {
    fn says(&self) -> String {
        format!("the audit log of node {} hangs", self.victim)
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["audit_failing"]
    }

    fn named_within(&self) -> Duration {
        HANG_NAMED_WITHIN
    }

    fn without_quorum(&self) -> Vec<usize> {
        vec![self.victim]
    }

    fn keeps_writing(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let node = &cluster.nodes[self.victim];
        let pid = node.pid()?.as_raw_nonzero().to_string();
        let files: Vec<_> = std::fs::read_dir(format!("/proc/{pid}/fd"))?
            .filter_map(|link| std::fs::read_link(link.ok()?.path()).ok())
            .filter(|file| file.starts_with(node.data_dir().join("audit")))
            .collect();
        self.tracer = Some(Tracer::hang_writes(&pid, &node.home, &files).await?);
        Ok(())
    }

    async fn end(&mut self, _: &mut Cluster) -> anyhow::Result<Seen> {
        let hung = self
            .tracer
            .take()
            .context("strace was not started")?
            .detach()?
            .contains("write");
        Ok(Seen::when(hung, format!("a write hung: {hung}")))
    }
}
