//! Backup under load, restore, and recovery from one survivor, on clusters of real
//! processes. Nodes of an ended epoch cannot rejoin.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::agent::v1 as agent_api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::entry::v1::ListEntriesRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types;
use chancery_raft_store::high_water::HighWater;
use chancery_raft_store::model;
use chancery_raft_store::snapshot;
use chancery_raft_store::view::Table;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, bin_dir, eventually, text};
use chancery_tests::tls::connect_admin;
use prost::Message as _;
use serde_json::Value;
use tonic::Code;

const KILL: i32 = 9;

/// Runs an offline command.
fn chancery(args: &[&str], env: &[(&str, &str)]) -> anyhow::Result<Output> {
    let mut command = Command::new(bin_dir()?.join("chancery"));
    command.args(args).envs(env.iter().copied());
    Ok(command.output()?)
}

/// Runs an offline command; returns its JSON output.
fn json(args: &[&str]) -> anyhow::Result<Value> {
    let output = chancery(&[args, &["-output", "json"]].concat(), &[])?;
    ensure!(output.status.success(), "{args:?}: {}", text(&output));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Runs an offline command that must fail; returns its error.
fn refused(args: &[&str]) -> anyhow::Result<String> {
    let output = chancery(args, &[])?;
    ensure!(!output.status.success(), "{args:?}: {}", text(&output));
    Ok(text(&output))
}

fn path(path: &Path) -> &str {
    path.to_str().expect("test folders have plain names")
}

/// All entries that `node` returns to an administrator, by ID.
async fn entries(node: &Node) -> anyhow::Result<BTreeMap<String, types::Entry>> {
    let mut client = EntryClient::new(connect_admin(&node.admin_socket).await?);
    let request = ListEntriesRequest::default();
    let response = client.list_entries(request).await?.into_inner();
    ensure!(response.next_page_token.is_empty(), "more than a page");
    Ok(response
        .entries
        .into_iter()
        .map(|e| (e.id.clone(), e))
        .collect())
}

/// The entries in a backup file, by ID.
fn entries_in(file: &Path) -> anyhow::Result<BTreeMap<String, model::Entry>> {
    let mut entries = BTreeMap::new();
    snapshot::decode(fs::File::open(file)?, |_, rows| {
        for (key, value) in rows {
            if matches!(Table::of(&key), Some((Table::Entries, _))) {
                let entry = model::Entry::decode(value.unwrap_or_default().as_slice())
                    .expect("an entry decodes");
                entries.insert(entry.id.to_string(), entry);
            }
        }
        Ok(())
    })?;
    Ok(entries)
}

/// Whether an entry from the API equals the one in the backup.
fn same(returned: &types::Entry, stored: &model::Entry) -> bool {
    let path = |id: &Option<types::Spiffeid>| id.clone().unwrap_or_default().path;
    path(&returned.spiffe_id) == stored.spiffe_path
        && path(&returned.parent_id) == stored.parent_path
        && returned.revision_number == stored.revision_number
        && returned.created_at == stored.created_at
        && returned.selectors.len() == stored.selectors.len()
}

fn string<'a>(value: &'a Value, name: &str) -> anyhow::Result<&'a str> {
    value[name]
        .as_str()
        .with_context(|| format!("no {name} in {value}"))
}

/// Creates entries one after the other until it is stopped; records the acknowledged IDs.
struct Writer {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    task: tokio::task::JoinHandle<anyhow::Result<()>>,
}

impl Writer {
    fn start(node: &Node, entry: types::Entry) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(Mutex::new(BTreeSet::new()));
        let (stopped, noted) = (Arc::clone(&stop), Arc::clone(&acknowledged));
        let socket = node.admin_socket.clone();
        let task = tokio::spawn(async move {
            let mut client = EntryClient::new(connect_admin(&socket).await?);
            for n in 0.. {
                if stopped.load(Ordering::Relaxed) {
                    break;
                }
                let mut next = entry.clone();
                next.id = format!("written-{n}");
                next.selectors[0].value = format!("uid:{n}");
                let request =
                    chancery_api::spire::api::server::entry::v1::BatchCreateEntryRequest {
                        entries: vec![next],
                        output_mask: None,
                    };
                let results = client
                    .batch_create_entry(request)
                    .await?
                    .into_inner()
                    .results;
                let created = results.into_iter().find_map(|r| r.entry);
                let id = created.context("the entry was not created")?.id;
                noted.lock().expect("no holder panics").insert(id);
            }
            Ok(())
        });
        Self {
            stop,
            acknowledged,
            task,
        }
    }

    fn acknowledged(&self) -> BTreeSet<String> {
        self.acknowledged.lock().expect("no holder panics").clone()
    }

    async fn reach(&self, count: usize) -> anyhow::Result<()> {
        eventually("writes", LIMIT, || async {
            ensure!(!self.task.is_finished(), "the writer ended");
            Ok((self.acknowledged().len() >= count).then_some(()))
        })
        .await
    }

    async fn end(self) -> anyhow::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

/// Saves a backup through `node`.
fn save(cluster: &Cluster, node: &Node, file: &Path) -> anyhow::Result<Value> {
    let output = cluster.cli(
        node,
        &["backup", "save", "-file", path(file), "-output", "json"],
    )?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Moves a node's data directory aside; returns the new path.
fn set_data_dir_aside(node: &Node) -> anyhow::Result<PathBuf> {
    let moved = node.data_dir.with_extension("away");
    fs::rename(&node.data_dir, &moved)?;
    Ok(moved)
}

fn kill_all(cluster: &Cluster) -> anyhow::Result<()> {
    for node in cluster.nodes() {
        cluster.signal(&node.id, KILL)?;
    }
    Ok(())
}

/// Waits until `count` nodes vote and all members have the same state.
async fn whole(cluster: &Cluster, node: &Node, count: usize) -> anyhow::Result<Vec<String>> {
    eventually("a converged cluster", LIMIT, || async {
        let status = cluster.status(node)?;
        let members = status["members"].as_array().context("members")?;
        let voters = members.iter().filter(|m| m["role"] != "learner").count();
        let digests: BTreeSet<_> = members
            .iter()
            .map(|m| {
                (
                    m["applied_index"].to_string(),
                    m["state_digest"].to_string(),
                )
            })
            .collect();
        let ids = members.iter().map(|m| string(m, "id").map(str::to_owned));
        let ids = ids.collect::<anyhow::Result<Vec<_>>>()?;
        Ok((voters == count && members.len() == count && digests.len() == 1).then_some(ids))
    })
    .await
}

async fn ban(node: &Node, agent: &Agent) -> anyhow::Result<()> {
    let id = types::Spiffeid {
        trust_domain: "example.org".into(),
        path: agent.path().into(),
    };
    let mut agents = AgentClient::new(connect_admin(&node.admin_socket).await?);
    agents
        .ban_agent(agent_api::BanAgentRequest { id: Some(id) })
        .await?;
    Ok(())
}

/// Renews the agent's SVID and uses the new one.
async fn renewed(node: &Node, agent: &Agent) -> anyhow::Result<Agent> {
    let next = agent.renew(agent.connect(&node.api).await?).await?;
    next.sync(next.connect(&node.api).await?).await?;
    Ok(next)
}

/// Renews the agent's SVID until another authority signs it.
async fn renewed_by_another(cluster: &Cluster, node: &Node, agent: Agent) -> anyhow::Result<Agent> {
    let issuer = |agent: &Agent| -> anyhow::Result<Vec<u8>> {
        let leaf = agent.svid.chain.first().context("no certificate")?;
        let (_, leaf) = x509_parser::parse_x509_certificate(leaf)?;
        Ok(leaf.issuer().as_raw().to_vec())
    };
    let trust = cluster.trust_of(node)?;
    let mut agent = Agent { trust, ..agent };
    let first = issuer(&agent)?;
    let replaced = async {
        while issuer(&agent)? == first {
            agent = renewed(node, &agent).await?;
        }
        Ok(agent)
    };
    let replaced = tokio::time::timeout(LIMIT, replaced).await;
    replaced.context("the new authority signs nothing")?
}

/// The error of an offline command, once the killed node has released its data directory.
async fn error_after_node_exit(args: &[&str]) -> anyhow::Result<String> {
    eventually("the end of a killed node", LIMIT, || async {
        let said = refused(args)?;
        Ok((!said.contains("another process")).then_some(said))
    })
    .await
}

/// Starts a server with this node's configuration that must exit; returns its output.
async fn error_of_server_run(cluster: &Cluster, node: &Node) -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new(bin_dir()?.join("chancery"));
    command
        .args(["server", "run", "-config", path(&node.config)])
        .env("SOFTHSM2_CONF", cluster.dir().join("softhsm2.conf"))
        .kill_on_drop(true);
    let output = tokio::time::timeout(LIMIT, command.output())
        .await
        .context("the server is still running")??;
    ensure!(!output.status.success(), "{}", text(&output));
    Ok(text(&output))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_restore_after_save_under_load_starts_cluster_that_rejects_old_nodes()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let nodes = cluster.nodes().to_vec();
    let trust = cluster.trust()?;
    let agent = Agent::attest(
        &nodes[0].api,
        &trust,
        &cluster.token(&nodes[0]).await?,
        None,
    )
    .await?;
    let banned = Agent::attest(
        &nodes[1].api,
        &trust,
        &cluster.token(&nodes[1]).await?,
        None,
    )
    .await?;
    ban(&nodes[0], &banned).await?;
    let (unredeemed, redeemed_later) = (
        cluster.token(&nodes[2]).await?,
        cluster.token(&nodes[2]).await?,
    );
    let renewing = cluster.token(&nodes[1]).await?;
    let renewing = Agent::attest(&nodes[1].api, &trust, &renewing, None).await?;
    let roots = cluster.dir().join("bundle.pem");
    let federate = [
        "bundle",
        "set",
        "-id",
        "spiffe://other.org",
        "-path",
        path(&roots),
    ];
    let output = cluster.cli(&nodes[1], &federate)?;
    ensure!(output.status.success(), "{}", text(&output));
    let rotated = cluster.token(&nodes[0]).await?;
    let rotated = Agent::attest(&nodes[0].api, &trust, &rotated, None).await?;
    let old_status = cluster.status(&nodes[0])?;
    let old_cluster = string(&old_status, "cluster_id")?.to_owned();

    // Save from a follower while another node receives writes.
    let leader = cluster.leader(&nodes[0]).await?;
    let follower = nodes
        .iter()
        .find(|n| n.id != leader)
        .context("a follower")?;
    let writer = Writer::start(&nodes[0], cluster.entry(agent.path(), "/written"));
    writer.reach(30).await?;
    let before = writer.acknowledged();
    let file = cluster.dir().join("chancery.backup");
    let saved = save(&cluster, follower, &file)?;
    let so_far = writer.acknowledged().len();
    writer.reach(so_far + 5).await?;
    writer.end().await?;

    // Changes after the backup: a redeemed join token, and an agent that renewed twice.
    Agent::attest(&nodes[2].api, &trust, &redeemed_later, None).await?;
    let replaced = renewed(&nodes[0], &renewing).await?;
    let renewing = renewed(&nodes[1], &replaced).await?;

    // A new authority, and an agent with an SVID of it.
    let next = cluster.authority(&nodes[0], "x509", "prepare", "")?;
    cluster.authority(&nodes[0], "x509", "activate", &next)?;
    let rotated = renewed_by_another(&cluster, &nodes[0], rotated).await?;
    let bundle = cluster.dir().join("bundle-of-the-agent.pem");
    fs::write(&bundle, cluster.cli(&nodes[0], &["bundle", "show"])?.stdout)?;

    let mode = std::os::unix::fs::PermissionsExt::mode(&fs::metadata(&file)?.permissions());
    ensure!(mode & 0o777 == 0o600, "mode {mode:o}");
    let stored = entries_in(&file)?;
    let ids: BTreeSet<_> = stored.keys().cloned().collect();
    ensure!(ids.is_superset(&before), "an acknowledged write is missing");
    ensure!(
        entries(&nodes[0]).await?.len() > stored.len(),
        "the load did not outlast the backup"
    );
    ensure!(saved["counts"]["entries"] == stored.len(), "{saved}");
    ensure!(saved["node_id"] == follower.id.as_str() && saved["verified"] == true);
    let again = cluster.cli(follower, &["backup", "save", "-file", path(&file)])?;
    ensure!(
        !again.status.success() && text(&again).contains("-force"),
        "{}",
        text(&again)
    );
    let inspected = json(&["backup", "inspect", "-file", path(&file)])?;
    ensure!(inspected["log_index"] == saved["log_index"], "{inspected}");

    // All nodes are lost; node 1 starts with an empty data directory.
    kill_all(&cluster)?;
    let config = path(&nodes[0].config);
    let restore = [
        "backup",
        "restore",
        "-config",
        config,
        "-file",
        path(&file),
        "-acceptIncompleteLog",
    ];
    let said = error_after_node_exit(&restore).await?;
    ensure!(said.contains("is not empty, it holds "), "{said}");
    let moved: Vec<PathBuf> = nodes
        .iter()
        .map(set_data_dir_aside)
        .collect::<Result<_, _>>()?;
    let cut = cluster.dir().join("cut.backup");
    let bytes = fs::read(&file)?;
    fs::write(&cut, &bytes[..bytes.len() - 7])?;
    for verb in ["verify", "inspect"] {
        let said = refused(&["backup", verb, "-file", path(&cut)])?;
        ensure!(
            said.contains("cut.backup is not a complete backup"),
            "{said}"
        );
    }
    let from_cut = ["backup", "restore", "-config", config, "-file", path(&cut)];
    let said = refused(&from_cut)?;
    ensure!(
        said.contains("cut.backup is not a complete backup"),
        "{said}"
    );

    let restored = json(&restore)?;
    let new_cluster = string(&restored, "cluster_id")?.to_owned();
    ensure!(new_cluster != old_cluster && restored["from_cluster_id"] == old_cluster.as_str());
    ensure!(
        restored["from_log_index"] == saved["log_index"],
        "{restored}"
    );
    ensure!(restored["node_id"] == "4", "{restored}");
    let said = text(&chancery(&restore, &[])?);
    ensure!(said.contains("restored from that backup already"), "{said}");

    cluster.restart(&nodes[0].id, &[])?;
    let first = cluster.node("4")?.clone();
    let returned = entries(&first).await?;
    let differing: Vec<_> = returned
        .iter()
        .filter(|(id, entry)| !stored.get(*id).is_some_and(|stored| same(entry, stored)))
        .collect();
    ensure!(
        returned.len() == stored.len() && differing.is_empty(),
        "{differing:?}"
    );
    for node in &nodes[1..] {
        cluster.restart(&node.id, &[])?;
    }
    let ids = whole(&cluster, &first, 3).await?;
    ensure!(ids == ["4", "5", "6"], "{ids:?}");

    // The restored cluster keeps its authority, for existing and new agents.
    let status = cluster.status(&first)?;
    let active = |status: &Value| -> Vec<String> {
        let all = status["authorities"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let active = all.iter().filter(|a| a["status"] == "active");
        active.map(|a| a["authority_id"].to_string()).collect()
    };
    ensure!(active(&status) == active(&old_status), "{status}");
    let nodes = cluster.nodes().to_vec();
    for node in &nodes {
        ensure!(!agent.round(&node.api).await?.is_empty(), "no SVID");
        let denied = banned.round(&node.api).await;
        ensure!(
            denied.is_err(),
            "a banned agent was served after the restore"
        );
        renewing.sync(renewing.connect(&node.api).await?).await?;
    }
    // The backup does not have the authority of this agent: an administrator adds it.
    let refused_before = rotated.connect(&first.api).await;
    ensure!(
        refused_before.is_err() || rotated.sync(refused_before?).await.is_err(),
        "an SVID of an unknown authority was accepted"
    );
    let added = cluster.cli(&first, &["bundle", "append", "-path", path(&bundle)])?;
    ensure!(
        added.status.success() && !text(&added).contains("bundle: 0"),
        "{}",
        text(&added)
    );
    eventually("the agent works again", LIMIT, || async {
        let channel = rotated.connect(&nodes[1].api).await;
        let Ok(channel) = channel else {
            return Ok(None);
        };
        Ok(rotated.sync(channel).await.ok().map(drop))
    })
    .await?;
    renewed(&nodes[1], &rotated).await?;
    ensure!(restored["discarded_join_tokens"] == 2, "{restored}");
    for token in [&unredeemed, &redeemed_later] {
        let attested = Agent::attest(&nodes[2].api, &trust, token, None).await;
        ensure!(
            attested.is_err(),
            "a join token from the backup was accepted"
        );
    }
    // After the agent's next renewal only the new SVID is valid, as without a restore.
    let next = renewed(&nodes[1], &renewing).await?;
    let is_over = || async {
        let status = renewing.sync(renewing.connect(&nodes[2].api).await?).await;
        Ok(status.err())
    };
    let status = eventually("the end of the old SVID", LIMIT, is_over).await?;
    ensure!(status.code() == Code::PermissionDenied, "{status:?}");
    next.sync(next.connect(&nodes[2].api).await?).await?;
    let federated = text(&cluster.cli(&nodes[1], &["bundle", "list"])?);
    ensure!(federated.contains("other.org"), "{federated}");
    first.logged("cluster_epoch").await?;
    first.logged(&old_cluster).await?;

    // A node of the old cluster with its old data reports why it stops, and does not disturb the
    // new one.
    let new = nodes[1].clone();
    cluster.signal(&new.id, KILL)?;
    let aside = set_data_dir_aside_as(&new, "new")?;
    fs::rename(&moved[1], &new.data_dir)?;
    let term = cluster.status(&first)?["term"].clone();
    let said = error_of_server_run(&cluster, &new).await?;
    ensure!(
        said.contains("was restored or recovered as cluster") && said.contains(&new_cluster),
        "{said}"
    );
    ensure!(
        cluster.status(&first)?["term"] == term,
        "the old node caused an election"
    );
    fs::remove_dir_all(&new.data_dir)?;
    fs::rename(aside, &new.data_dir)?;
    cluster.restart(&new.id, &[])?;
    whole(&cluster, &first, 3).await?;
    println!(
        "backup: {} entries at log position {} of {} acknowledged; restored as cluster {new_cluster}",
        stored.len(),
        saved["log_index"],
        before.len()
    );
    Ok(())
}

fn set_data_dir_aside_as(node: &Node, extension: &str) -> anyhow::Result<PathBuf> {
    let moved = node.data_dir.with_extension(extension);
    fs::rename(&node.data_dir, &moved)?;
    Ok(moved)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recover_from_one_survivor_keeps_entries_and_others_rejoin() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let nodes = cluster.nodes().to_vec();
    let survivor = nodes[2].clone();
    let entry = cluster.entry("/spire/agent/x", "/kept");
    let created = cluster.create(&survivor, vec![entry]).await?;
    let kept = created[0].1.clone().context("an entry")?;
    let old_cluster = string(&cluster.status(&survivor)?, "cluster_id")?.to_owned();

    let recover = [
        "cluster",
        "recover",
        "-acceptNewRoots",
        "-config",
        path(&survivor.config),
    ];
    let said = refused(&recover)?;
    ensure!(
        said.contains("another process uses the data directory"),
        "{said}"
    );
    for node in &nodes[..2] {
        cluster.signal(&node.id, KILL)?;
    }

    // Without a quorum a backup is refused, or reports its age.
    let file = cluster.dir().join("stale.backup");
    let unconfirmed = eventually("the loss of the quorum", LIMIT, || async {
        fs::remove_file(&file).ok();
        let output = cluster.cli(&survivor, &["backup", "save", "-file", path(&file)])?;
        Ok((!output.status.success()).then(|| text(&output)))
    })
    .await?;
    ensure!(unconfirmed.contains("-staleOK"), "{unconfirmed}");
    ensure!(!file.exists(), "a refused backup left a file");
    let stale = ["backup", "save", "-file", path(&file), "-staleOK"];
    let output = cluster.cli(
        &survivor,
        &[stale.as_slice(), &["-output", "json"]].concat(),
    )?;
    ensure!(output.status.success(), "{}", text(&output));
    let saved: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(saved["stale_ms"].is_i64() && text(&output).contains("without a quorum"));

    cluster.signal(&survivor.id, KILL)?;
    error_after_node_exit(&recover).await?;
    // The high-water mark beside the store shows that log entries are missing.
    let mark = HighWater::load(&survivor.data_dir)?.context("a high-water mark")?;
    let mut further = mark.clone();
    let last = further.position.last.as_mut().context("a last log entry")?;
    last.index += 1_000;
    further.save(&survivor.data_dir)?;
    let short = refused(&[recover.as_slice(), &["-yes"]].concat())?;
    ensure!(
        short.contains("- LOST: some of this node's own data: its log ends"),
        "{short}"
    );
    ensure!(short.contains("use -shortStore to recover"), "{short}");
    mark.save(&survivor.data_dir)?;
    let said = refused(&recover)?;
    for part in [
        format!("RECOVERY FROM ONE SURVIVOR: node {}", survivor.id).as_str(),
        "LOST:",
        &format!("Node {} (", nodes[0].id),
        &format!("Node {} (", nodes[1].id),
        "nothing was changed; add -yes",
    ] {
        ensure!(said.contains(part), "{part:?} is not in {said}");
    }
    let renewed = json(&[recover.as_slice(), &["-yes"]].concat())?;
    ensure!(
        renewed["how"] == "recovered" && renewed["node_id"] == "4",
        "{renewed}"
    );
    let kept_in = string(&renewed, "kept_in")?;
    ensure!(Path::new(kept_in).join("identity").exists(), "{kept_in}");

    cluster.restart(&survivor.id, &[])?;
    let first = cluster.node("4")?.clone();
    let returned = entries(&first).await?;
    ensure!(
        returned.len() == 1 && returned[&kept.id] == kept,
        "{returned:?}"
    );
    ensure!(string(&cluster.status(&first)?, "cluster_id")? != old_cluster);
    // Node 1, the first in the member list, still has its old data.
    let said = error_of_server_run(&cluster, &nodes[0]).await?;
    ensure!(
        said.contains("was restored or recovered as cluster"),
        "{said}"
    );
    for node in &nodes[..2] {
        set_data_dir_aside(node)?;
        cluster.restart(&node.id, &[])?;
    }
    let ids = whole(&cluster, &first, 3).await?;
    ensure!(ids == ["4", "5", "6"], "{ids:?}");

    // The keys in memory were lost with the process; the node has created new ones.
    let trust = {
        let output = cluster.cli(&first, &["bundle", "show"])?;
        chancery_tests::tls::Trust::from_pem("example.org", text(&output))?
    };
    let agent = Agent::attest(&first.api, &trust, &cluster.token(&first).await?, None).await?;
    let entry = cluster.entry(agent.path(), "/after");
    cluster.create(&first, vec![entry]).await?;
    ensure!(!agent.round(&first.api).await?.is_empty(), "no SVID");
    Ok(())
}

/// A copy of a directory.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let output = Command::new("cp").arg("-a").arg(from).arg(to).output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(())
}

#[tokio::test]
async fn cluster_recover_killed_at_any_step_leaves_old_or_new_state() -> anyhow::Result<()> {
    const ABORT: &str = "CHANCERY_FAULT_ABORT_AT_STEP";
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = cluster.nodes()[0].clone();
    let entry = cluster.entry("/spire/agent/x", "/kept");
    cluster.create(&node, vec![entry]).await?;
    let old_cluster = string(&cluster.status(&node)?, "cluster_id")?.to_owned();
    cluster.signal(&node.id, KILL)?;
    let recover = [
        "cluster",
        "recover",
        "-acceptNewRoots",
        "-config",
        path(&node.config),
    ];
    error_after_node_exit(&recover).await?;
    let original = node.data_dir.with_extension("original");
    fs::rename(&node.data_dir, &original)?;

    let (mut old, mut new) = (0, 0);
    for step in 1u32.. {
        if node.data_dir.exists() {
            fs::remove_dir_all(&node.data_dir)?;
        }
        copy(&original, &node.data_dir)?;
        let killed = chancery(
            &[recover.as_slice(), &["-yes"]].concat(),
            &[(ABORT, &step.to_string())],
        )?;
        if killed.status.success() {
            ensure!(step > 15, "only {step} steps");
            break;
        }
        ensure!(
            killed.status.code().is_none(),
            "step {step}: {}",
            text(&killed)
        );
        // The next start finds either the old state or the new one, complete.
        let said = refused(&recover)?;
        let is_old = said.contains(&format!("node 1 of cluster {old_cluster}"));
        ensure!(
            is_old || said.contains("SURVIVOR: node 2 of cluster"),
            "step {step}: {said}"
        );
        ensure!(said.contains("log entries 1 to"), "step {step}: {said}");
        ensure!(!is_old || new == 0, "step {step}: the old state returned");
        if is_old {
            old += 1;
        } else {
            new += 1;
        }
        let left: Vec<_> = fs::read_dir(&node.data_dir)?
            .map(|item| item.map(|i| i.file_name().to_string_lossy().into_owned()))
            .collect::<Result<_, _>>()?;
        ensure!(
            is_old || !left.iter().any(|name| name.starts_with("epoch.")),
            "step {step}: {left:?}"
        );
    }
    ensure!(
        old > 3 && new > 3,
        "killed {old} times before and {new} times after the exchange"
    );
    println!(
        "recovery killed at {} steps: old state {old}, new state {new}",
        old + new
    );

    // A server completes an interrupted exchange and serves the result.
    fs::remove_dir_all(&node.data_dir)?;
    copy(&original, &node.data_dir)?;
    let cut_off = (old + 4).to_string();
    let killed = chancery(
        &[recover.as_slice(), &["-yes"]].concat(),
        &[(ABORT, &cut_off)],
    )?;
    ensure!(killed.status.code().is_none(), "{}", text(&killed));
    let unsettled = ["epoch.new", "epoch.in"].map(|name| node.data_dir.join(name).exists());
    ensure!(unsettled.contains(&true), "no exchange was interrupted");
    let mut cluster = cluster;
    cluster.restart("1", &[])?;
    let returned = entries(cluster.node("2")?).await?;
    ensure!(returned.len() == 1, "{returned:?}");
    Ok(())
}
