//! `[recovery]`, and the backup verbs as containers use them: with pipes and `-expandEnv`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{
    Cluster, LIMIT, Node, Options, bin_dir, entry_ids, eventually, text,
};

const KILL: i32 = 9;

/// A server that may never become ready. It is killed when this is dropped.
struct Server(Child);

impl Server {
    fn start(node: &Node) -> anyhow::Result<Self> {
        let log = File::options().append(true).open(&node.log)?;
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command.args(["server", "run", "-config"]).arg(&node.config);
        Ok(Self(command.stdout(log.try_clone()?).stderr(log).spawn()?))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start(nodes: usize) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys: "memory",
        ..Options::default()
    })
}

/// Kills the servers that the cluster started, and waits until they have released their files.
async fn stop(cluster: &Cluster) -> anyhow::Result<()> {
    for node in cluster.nodes() {
        cluster.signal(&node.id, KILL)?;
        eventually("a free data directory", LIMIT, || async {
            let is_free = File::open(node.data_dir.join("lock"))?.try_lock().is_ok();
            Ok((is_free && std::net::TcpListener::bind(&node.peer).is_ok()).then_some(()))
        })
        .await?;
    }
    Ok(())
}

fn configure(node: &Node, section: &str) -> anyhow::Result<()> {
    let mut file = File::options().append(true).open(&node.config)?;
    Ok(writeln!(
        file,
        "\n[recovery]\naccept_new_roots = true\n{section}"
    )?)
}

async fn add_entry(cluster: &Cluster, node: &Node, path: &str) -> anyhow::Result<()> {
    let entry = cluster.entry("/spire/agent/x", path);
    cluster.create(node, vec![entry]).await.map(drop)
}

/// The IDs of all entries, once a quorum confirms them.
async fn entries(node: &Node) -> anyhow::Result<BTreeSet<String>> {
    eventually("a quorum", LIMIT, || async {
        entry_ids(node).await.map(Some)
    })
    .await
}

/// Waits until `node` has three voters. Returns the ID of its cluster.
async fn whole(cluster: &Cluster, node: &Node) -> anyhow::Result<String> {
    let found = eventually("three voters", LIMIT, || async {
        let status = cluster.status(node)?;
        let members = status["members"].as_array().context("members")?;
        let voters = members
            .iter()
            .filter(|m| m["reachable"] == true && (m["role"] == "voter" || m["role"] == "leader"));
        let is_whole = voters.count() == 3 && status["leader"].is_string();
        let id = status["cluster_id"].as_str().filter(|_| is_whole);
        Ok(id.map(str::to_owned))
    });
    found.await.with_context(|| cluster.logs())
}

/// Waits until `cluster status` at `node` contains `reason`.
async fn waits(cluster: &Cluster, node: &Node, reason: &str) -> anyhow::Result<()> {
    let found = eventually(reason, LIMIT, || async {
        let said = text(&cluster.cli(node, &["cluster", "status"])?);
        Ok(said.contains(reason).then_some(()))
    });
    found.await.with_context(|| cluster.logs())
}

/// Runs a command with the content of `input` on standard input.
fn piped(line: &str, input: &Path, folder: &Path) -> anyhow::Result<Output> {
    let mut command = Command::new(bin_dir()?.join("chancery"));
    command.args(line.split(' ')).current_dir(folder);
    command.env("POD_NAME", "pod-0");
    Ok(command.stdin(Stdio::from(File::open(input)?)).output()?)
}

/// Saves a backup through standard output.
fn save(cluster: &Cluster, node: &Node) -> anyhow::Result<std::path::PathBuf> {
    let saved = cluster.cli(node, &["backup", "save", "-file", "-"])?;
    ensure!(saved.status.success(), "{}", text(&saved));
    let file = cluster.dir().join("saved");
    fs::write(&file, saved.stdout)?;
    Ok(file)
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_waits_for_every_node_and_happens_once() -> anyhow::Result<()> {
    let cluster = start(3)?;
    let [lost, survivor, other] = cluster.nodes() else {
        anyhow::bail!("three nodes")
    };
    let old = whole(&cluster, survivor).await?;
    add_entry(&cluster, survivor, "/before").await?;
    stop(&cluster).await?;
    fs::remove_dir_all(&lost.data_dir)?;
    let section = format!("cluster_id = {old:?}\nnode = {:?}", survivor.peer);
    configure(lost, &section)?;
    configure(survivor, &section)?;

    let first_two = [Server::start(lost)?, Server::start(survivor)?];
    let unchanged = Server::start(other)?;
    waits(&cluster, survivor, "it still runs the old cluster").await?;
    // The first node of the list must not found an empty cluster meanwhile.
    waits(&cluster, lost, "it stands by for the recovery").await?;
    drop(unchanged);
    configure(other, &section)?;
    let third = Server::start(other)?;
    let new = whole(&cluster, survivor).await?;
    ensure!(new != old && whole(&cluster, lost).await? == new);
    ensure!(other.data_dir.join("set-aside-1/store").exists());
    eventually("the audit events of both nodes", LIMIT, || async {
        let found = cluster.cli(lost, &["audit", "search", "-event", "data_set_aside"])?;
        let events = text(&found).matches(&format!("from_cluster={old}")).count();
        Ok((events == 2).then_some(()))
    })
    .await?;
    add_entry(&cluster, lost, "/after").await?;

    drop((first_two, third));
    let _again = [lost, survivor, other].map(Server::start);
    ensure!(whole(&cluster, survivor).await? == new);
    ensure!(entries(survivor).await?.len() == 2);
    survivor.logged("[recovery] has no effect").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_with_backup_of_another_cluster_restores_once() -> anyhow::Result<()> {
    let saved = start(1)?;
    add_entry(&saved, &saved.nodes()[0], "/saved").await?;
    let backup = save(&saved, &saved.nodes()[0])?;
    let wanted = entries(&saved.nodes()[0]).await?;
    stop(&saved).await?;

    let cluster = start(3)?;
    let nodes = cluster.nodes();
    let old = whole(&cluster, &nodes[0]).await?;
    add_entry(&cluster, &nodes[0], "/replaced").await?;
    stop(&cluster).await?;
    let file = cluster.dir().join("a.backup");
    let node = &nodes[2].peer;
    let section = format!(
        "cluster_id = {old:?}\nnode = {node:?}\nbackup_file = {file:?}\naccept_incomplete_log = true"
    );
    nodes
        .iter()
        .try_for_each(|node| configure(node, &section))?;
    let start_all = || {
        nodes
            .iter()
            .map(Server::start)
            .collect::<Result<Vec<_>, _>>()
    };
    let servers = start_all()?;
    waits(&cluster, &nodes[2], "a.backup does not exist yet").await?;
    ensure!(!nodes[0].data_dir.join("set-aside-1").exists());
    let copied = piped("backup copy -from - -file a.backup", &backup, cluster.dir())?;
    ensure!(copied.status.success(), "{}", text(&copied));
    let new = whole(&cluster, &nodes[0]).await?;
    ensure!(new != old && entries(&nodes[0]).await? == wanted);
    add_entry(&cluster, &nodes[0], "/after").await?;

    drop(servers);
    let _again = start_all()?;
    ensure!(whole(&cluster, &nodes[2]).await? == new);
    ensure!(entries(&nodes[2]).await?.len() == 2);
    Ok(())
}

#[test]
fn server_run_config_with_another_digest_is_refused() -> anyhow::Result<()> {
    // The digest of the first text.
    const DIGEST: &str = "f19e60f4c443b199a869e4e662a2cf5e289743336c102c9c7106c3649f188a8e";
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("pod.toml");
    for (content, wanted) in [
        ("first = 1\n", "trust_domain"),
        ("first = 2\n", "not the one in CHANCERY_CONFIG_SHA256"),
    ] {
        fs::write(&file, content)?;
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command.args(["server", "run", "-config"]).arg(&file);
        let said = text(&command.env("CHANCERY_CONFIG_SHA256", DIGEST).output()?);
        ensure!(said.contains(wanted), "{said}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn verbs_of_a_stopped_node_expand_variables_and_read_standard_input() -> anyhow::Result<()> {
    let cluster = start(1)?;
    let node = &cluster.nodes()[0];
    let tokens = [
        cluster.token(node).await?,
        cluster.token_for(node, Some("/alias")).await?,
    ];
    let backup = save(&cluster, node)?;
    let mut rows = String::new();
    chancery_raft_store::snapshot::decode(File::open(&backup)?, |_, frame| {
        for (key, value) in frame {
            rows += &String::from_utf8_lossy(&[key, value.unwrap_or_default()].concat());
        }
        Ok(())
    })?;
    ensure!(
        rows.contains("/alias") && !tokens.iter().any(|token| rows.contains(token)),
        "the backup has a usable token"
    );
    stop(&cluster).await?;
    let folder = cluster.dir();
    let config = format!(
        "trust_domain = 'example.org'\ndata_dir = '{}/${{POD_NAME}}'\napi.address = '127.0.0.1:1'\n\
         peer = {{ address = '127.0.0.1:2', advertise = '${{POD_NAME}}.members:2' }}\nkeys.backend = 'memory'\n",
        folder.display()
    );
    fs::write(folder.join("pod.toml"), config)?;
    let restore =
        "backup restore -config pod.toml -expandEnv -file - -acceptNewRoots -acceptIncompleteLog";
    let bytes = fs::read(&backup)?;
    let cut = folder.join("cut");
    fs::write(&cut, &bytes[..bytes.len() - 1])?;
    for line in ["backup verify -file -", restore] {
        let said = text(&piped(line, &cut, folder)?);
        ensure!(
            said.contains("standard input is not a complete backup"),
            "{said}"
        );
    }
    let size = format!("\"bytes\":{}", bytes.len());
    for (line, wanted) in [
        ("backup inspect -file - -output json", size.as_str()),
        (restore, "pod-0, with the state of cluster"),
        (
            "cluster recover -config pod.toml -expandEnv -yes -acceptNewRoots",
            "pod-0/before-",
        ),
        (
            "cluster rejoin -config pod.toml -expandEnv -yes",
            "pod-0/set-aside-1",
        ),
        (
            "cluster init -config pod.toml -expandEnv",
            "founded with this node",
        ),
    ] {
        let output = piped(line, &backup, folder)?;
        let said = text(&output);
        ensure!(
            output.status.success() && said.contains(wanted),
            "{line}: {said}"
        );
    }
    Ok(())
}
