//! A cluster in four regions: a voter in each of `a`, `b` and `c`; learners and an agent in `d`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::chancery::cluster::v1::StatusResponse;
use chancery_api::chancery::region::v1::GetRegionRequest;
use chancery_api::chancery::region::v1::region_client::RegionClient;
use chancery_api::spire::api::server::agent::v1::CreateJoinTokenRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::entry::v1::BatchCreateEntryRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types;
use chancery_api::workload::JwtsvidRequest;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use tonic::transport::Channel;

use super::wan::Wan;
use crate::cluster::{bin_dir, eventually, metric};
use crate::faults::cluster::{TRUST_DOMAIN, hex};
use crate::faults::lab::{Network, run};
use crate::faults::node::{API_PORT, Node, PEER_PORT, write_private};
use crate::tls::connect_admin;
use crate::workload::request;

/// The region of each host: three voters, two learners and the agent.
pub(super) const REGIONS: [char; 6] = ['a', 'b', 'c', 'd', 'd', 'd'];
pub(super) const VOTERS: usize = 3;
const AGENT_HOST: usize = 5;
const METRICS_PORT: u16 = 9_090;
/// Time limit of anything that a scenario waits for.
pub(super) const LIMIT: Duration = Duration::from_secs(60);

/// Makes names of entries and audiences unique.
static NEXT: AtomicUsize = AtomicUsize::new(0);

/// A running cluster and its network.
pub(super) struct World {
    /// By host.
    pub(super) nodes: Vec<Node>,
    pub(super) wan: Wan,
    dir: PathBuf,
}

impl World {
    /// Starts the voters, with `cluster` as more lines of that section. The links have no delay yet.
    pub(super) async fn start(dir: &Path, cluster: &str) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut world = Self {
            nodes: Vec::new(),
            wan: Wan::new(&REGIONS)?,
            dir: dir.to_owned(),
        };
        let secret = dir.join("secret");
        write_private(&secret, &hex(32)?)?;
        let peers = (0..VOTERS).map(|host| format!("{}:{PEER_PORT}", Network::address(host)));
        let peers: Vec<_> = peers.collect();
        for _ in 0..VOTERS {
            world.add(&format!(
                "peers = {peers:?}\nsecret_file = {secret:?}\n{cluster}"
            ))?;
        }
        world.settled().await?;
        Ok(world)
    }

    /// Adds a learner in region `d`.
    pub(super) async fn add_learner(&mut self) -> anyhow::Result<()> {
        let token = self.dir.join("node-token");
        write_private(&token, &self.cli(&["cluster", "token", "-learner"])?)?;
        self.add(&format!("join_token_file = {token:?}"))?;
        self.settled().await.map(drop)
    }

    fn add(&mut self, cluster: &str) -> anyhow::Result<()> {
        let host = self.nodes.len();
        let home = self.dir.join(format!("node{host}"));
        std::fs::create_dir_all(&home)?;
        let (region, address, at) = (REGIONS[host], Network::address(host), home.display());
        let config = format!(
            "defaults = 'spire'\ntrust_domain = '{TRUST_DOMAIN}'\ndata_dir = '{at}/data'\nregion = '{region}'\n\
             [api]\naddress = '{address}:{API_PORT}'\nadmin_socket = '{at}/api.sock'\n\
             [peer]\naddress = '{address}:{PEER_PORT}'\n\
             [metrics]\naddress = '{address}:{METRICS_PORT}'\n\
             [storage]\nreserve_mib = 0\n[ratelimit]\nsigning = false\n\
             [keys]\nbackend = 'disk'\n[keys.disk]\ndirectory = '{at}/keys'\n\
             [cluster]\n{cluster}\n"
        );
        write_private(&home.join("chancery.toml"), &config)?;
        let mut node = Node::new(host, home, Vec::new());
        node.start()?;
        self.nodes.push(node);
        Ok(())
    }

    /// Runs a command at the first node and returns its output.
    pub(super) fn cli(&self, args: &[&str]) -> anyhow::Result<String> {
        let program = bin_dir()?.join("chancery").display().to_string();
        let socket = self.nodes[0].admin_socket().display().to_string();
        run(&program, &[args, &["-socketPath", &socket]].concat())
    }

    /// Waits until every node is ready and all name the same leader. Returns its host.
    pub(super) async fn settled(&self) -> anyhow::Result<usize> {
        let settled = eventually("a leader, and every node ready", LIMIT, || async {
            let all = futures::future::try_join_all(self.nodes.iter().map(Node::status)).await?;
            let is_settled = |status: &StatusResponse| {
                let voters = status.members.iter().filter(|m| m.role != "learner");
                let is_fresh = status.freshness_ms.is_some_and(|ms| ms < 3_000);
                let is_ready = status.ready && is_fresh;
                is_ready && voters.count() == VOTERS && status.leader == all[0].leader
            };
            let leads = |status: &StatusResponse| status.leader.as_ref() == Some(&status.node_id);
            Ok(all
                .iter()
                .position(leads)
                .filter(|_| all.iter().all(is_settled)))
        });
        let logs = || self.nodes.iter().map(Node::log_tail).collect::<String>();
        settled.await.with_context(logs)
    }

    /// Waits until the node of a host is ready.
    pub(super) async fn ready(&self, host: usize) -> anyhow::Result<()> {
        let is_ready = || async { Ok(self.nodes[host].status().await?.ready.then_some(())) };
        eventually("a ready node", LIMIT, is_ready).await
    }

    /// Waits until a node no longer tells clients to prefer others. That is up to a second after it is ready.
    pub(super) async fn unimpaired(&self, host: usize) -> anyhow::Result<()> {
        eventually("a node that is not impaired", LIMIT, || async {
            let channel = connect_admin(&self.nodes[host].admin_socket()).await?;
            let mut client = RegionClient::new(channel);
            let answer = client.get_region(GetRegionRequest::default()).await?;
            Ok((!answer.get_ref().impaired).then_some(()))
        })
        .await
    }

    /// Kills the node of a host.
    pub(super) async fn kill(&mut self, host: usize) -> anyhow::Result<()> {
        self.nodes[host].kill()?;
        self.nodes[host].ended().await.map(drop)
    }

    /// Creates `count` entries in one call to a node, and returns how long that took.
    pub(super) async fn write(&self, host: usize, count: usize) -> anyhow::Result<Duration> {
        let entries = (0..count).map(|_| entry("/host", "uid:1000")).collect();
        let began = Instant::now();
        self.create(host, entries).await?;
        Ok(began.elapsed())
    }

    async fn create(&self, host: usize, entries: Vec<types::Entry>) -> anyhow::Result<()> {
        let mut client = EntryClient::new(connect_admin(&self.nodes[host].admin_socket()).await?);
        let request = BatchCreateEntryRequest {
            entries,
            output_mask: None,
        };
        for result in client
            .batch_create_entry(request)
            .await?
            .into_inner()
            .results
        {
            let status = result.status.unwrap_or_default();
            ensure!(status.code == 0, "{}", status.message);
        }
        Ok(())
    }

    /// The JWT-SVIDs that the node of a host has signed since its start. A call that the agent
    /// cancelled does not count.
    pub(super) fn signed(&self, host: usize) -> anyhow::Result<usize> {
        let address = format!("{}:{METRICS_PORT}", Network::address(host));
        let calls = |name: &str| {
            name.starts_with("chancery_rpc_total")
                && name.contains("/NewJWT")
                && name.contains(r#"code="OK""#)
        };
        Ok(metric(&address, calls)? as usize)
    }

    /// Starts an agent in region `d` that knows only the first node, with `more` lines of
    /// configuration. Returns when it has signed.
    pub(super) async fn agent(&self, more: &str) -> anyhow::Result<Agent> {
        let mut admin = AgentClient::new(connect_admin(&self.nodes[0].admin_socket()).await?);
        let request = CreateJoinTokenRequest {
            ttl: 600,
            ..Default::default()
        };
        let token = admin.create_join_token(request).await?.into_inner().value;
        let me = format!("uid:{}", rustix::process::geteuid().as_raw());
        let parent = format!("/spire/agent/join_token/{token}");
        self.create(0, vec![entry(&parent, &me)]).await?;
        let home = self.dir.join(format!("agent{}", next()));
        std::fs::create_dir_all(&home)?;
        write_private(&home.join("token"), &token)?;
        write_private(&home.join("bundle.pem"), &self.cli(&["bundle", "show"])?)?;
        let (server, at) = (self.nodes[0].api(), home.display());
        let config = format!(
            "trust_domain = '{TRUST_DOMAIN}'\nservers = '{server}'\ndata_dir = '{at}/data'\n\
             trust_bundle_path = '{at}/bundle.pem'\njoin_token_file = '{at}/token'\n\
             socket_path = '{at}/public/api.sock'\n{more}\n"
        );
        write_private(&home.join("agent.toml"), &config)?;
        let mut command = Network::command(AGENT_HOST, bin_dir()?.join("chancery-agent"));
        command
            .args(["run", "-config"])
            .arg(home.join("agent.toml"));
        command.stdout(Stdio::null());
        command.stderr(std::fs::File::create(home.join("log"))?);
        let process = tokio::process::Command::from(command)
            .kill_on_drop(true)
            .spawn()?;
        let socket = home.join("public/api.sock");
        let connect = || async { Ok(Some(connect_admin(&socket).await?)) };
        let agent = Agent {
            channel: eventually("the Workload API", LIMIT, connect).await?,
            _process: process,
        };
        let sign = || async { Ok(Some(agent.sign().await?)) };
        eventually("a first JWT-SVID", LIMIT, sign).await?;
        Ok(agent)
    }
}

/// A running `chancery-agent`.
pub(super) struct Agent {
    channel: Channel,
    _process: tokio::process::Child,
}

impl Agent {
    /// Fetches a JWT-SVID for a new audience, which a node must sign. Returns how long that took.
    pub(super) async fn sign(&self) -> anyhow::Result<Duration> {
        let message = JwtsvidRequest {
            audience: vec![format!("audience-{}", next())],
            spiffe_id: String::new(),
        };
        let began = Instant::now();
        let mut client = SpiffeWorkloadApiClient::new(self.channel.clone());
        client.fetch_jwtsvid(request(message)).await?;
        Ok(began.elapsed())
    }
}

fn next() -> usize {
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn entry(parent: &str, selector: &str) -> types::Entry {
    let id = |path: &str| types::Spiffeid {
        trust_domain: TRUST_DOMAIN.into(),
        path: path.into(),
    };
    types::Entry {
        parent_id: Some(id(parent)),
        spiffe_id: Some(id(&format!("/workload/{}", next()))),
        selectors: vec![types::Selector {
            r#type: "unix".into(),
            value: selector.into(),
        }],
        ..Default::default()
    }
}
