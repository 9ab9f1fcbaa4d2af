//! Members join and leave while the cluster serves requests.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::{Context as _, ensure};
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, Ports, count, eventually, text};
use chancery_tests::load::{Load, nothing_is_lost};

const KILL: i32 = 9;
const STOP: i32 = 19;
const CONTINUE: i32 = 18;

/// Member IDs with their roles, as `node` reports them.
fn roles(cluster: &Cluster, node: &Node) -> anyhow::Result<Vec<(String, String)>> {
    let output = cluster.cli(node, &["cluster", "members", "-output", "json"])?;
    ensure!(
        output.status.success(),
        "cluster members: {}",
        text(&output)
    );
    let members: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout)?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    Ok(members
        .iter()
        .map(|m| {
            let role = text(&m["role"]);
            let votes = if role == "leader" { "voter" } else { &role };
            (text(&m["id"]), votes.to_owned())
        })
        .collect())
}

/// Waits until `node` reports exactly these voters, and no learner.
async fn voters(cluster: &Cluster, node: &Node, ids: &[&str]) -> anyhow::Result<()> {
    let wanted: Vec<_> = ids
        .iter()
        .map(|id| ((*id).to_owned(), "voter".to_owned()))
        .collect();
    eventually("the voters", LIMIT, || async {
        let roles = roles(cluster, node)?;
        ensure!(roles == wanted, "{roles:?}");
        Ok(Some(()))
    })
    .await
}

fn succeeds(output: &Output) -> anyhow::Result<()> {
    ensure!(output.status.success(), "{}", text(output));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_resize_under_load_loses_no_write() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        ..Options::default()
    })?;
    let load = Load::start(&cluster).await?;
    for wanted in [["1", "2", "3"].as_slice(), &["1", "2", "3", "4", "5"]] {
        while cluster.nodes().len() < wanted.len() {
            cluster.add(&[])?;
        }
        voters(&cluster, &cluster.nodes()[0], wanted).await?;
        load.knows(cluster.nodes().to_vec());
    }
    // Removes the leader and one more node.
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let other = if leader == "5" { "4" } else { "5" };
    let stay: Vec<Node> = cluster
        .nodes()
        .iter()
        .filter(|n| n.id != leader && n.id != other)
        .cloned()
        .collect();
    load.knows(stay.clone());
    succeeds(&cluster.cli(&stay[0], &["cluster", "remove", &leader, other])?)?;
    let ids: Vec<&str> = stay.iter().map(|n| n.id.as_str()).collect();
    voters(&cluster, &stay[0], &ids).await?;
    let done = load.end().await?;
    nothing_is_lost(&cluster, &stay, &done).await?;
    for gone in [&leader, other] {
        let log = cluster.node(gone)?.log.clone();
        eventually("removed node exits", LIMIT, || async {
            let said = std::fs::read_to_string(&log)?;
            Ok(said
                .contains(&format!("Error: node {gone} was removed from this cluster"))
                .then_some(()))
        })
        .await?;
    }
    println!(
        "1 → 3 → 5 → 3: {} writes and {} signatures, failed after retries 0",
        done.written.len(),
        done.signed
    );
    ensure!(done.written.len() > 20, "too little load to mean anything");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_add_replacing_dead_voter_is_one_change() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let first = cluster.nodes()[0].clone();
    cluster.signal("3", KILL)?;
    eventually("node 3 is reported as unreachable", LIMIT, || async {
        let status = cluster.status(&first)?;
        Ok((status["members"][2]["reachable"] == false).then_some(()))
    })
    .await?;
    let refused = cluster.cli(&first, &["cluster", "remove", "-allowEven", "2"])?;
    ensure!(!refused.status.success(), "{}", text(&refused));
    ensure!(
        text(&refused).contains("only 1 of the 2 voters that would be left answer (not: node 3)"),
        "{}",
        text(&refused)
    );
    ensure!(cluster.add(&["--replaces", "3"])? == "4", "the next id");
    voters(&cluster, &first, &["1", "2", "4"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_rejoin_removed_node_returns_with_new_id() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let first = cluster.nodes()[0].clone();
    let third = cluster.node("3")?.clone();
    let agent = {
        let token = cluster.token(&third).await?;
        Agent::attest(&third.api, &cluster.trust()?, &token, None).await?
    };
    succeeds(&cluster.cli(&first, &["cluster", "remove", "-allowEven", "3"])?)?;
    voters(&cluster, &first, &["1", "2"]).await?;
    let config = third.config.display().to_string();
    let rejoin = |flags: &[&str]| {
        let chancery = chancery_tests::cluster::bin_dir()?.join("chancery");
        let line = [["cluster", "rejoin", "-config", &config].as_slice(), flags].concat();
        Ok::<_, anyhow::Error>(std::process::Command::new(chancery).args(line).output()?)
    };
    let said = eventually("node 3 has exited", LIMIT, || async {
        let output = rejoin(&["-yes"])?;
        ensure!(output.status.success(), "{}", text(&output));
        Ok(Some(text(&output)))
    })
    .await?;
    ensure!(said.starts_with("What was node 3 of cluster"), "{said}");
    ensure!(
        text(&rejoin(&["-yes"])?).ends_with("belongs to no cluster: nothing to set aside.\n"),
        "twice"
    );
    // The removed node has reported that it stopped: nobody waits for it.
    let entry = cluster.entry(agent.path(), "/short-lived");
    let created = cluster.create(&first, vec![entry]).await?;
    let id = created[0].1.clone().context("an entry")?.id;
    let deleted = text(&cluster.cli(&first, &["entry", "delete", "-entryID", &id])?);
    ensure!(!deleted.contains("not confirmed"), "{deleted}");
    // A token that is left over does not keep a listed node from joining.
    let leftover = third.data_dir.with_file_name("leftover-token");
    let token = cluster.cli(&first, &["cluster", "token", "-ttl", "1"])?;
    std::fs::write(&leftover, &token.stdout)?;
    std::fs::set_permissions(&leftover, std::fs::Permissions::from_mode(0o600))?;
    edit_config(
        &third,
        "[cluster]",
        &format!("[cluster]\njoin_token_file = {leftover:?}"),
    )?;
    eventually("the token expires", LIMIT, || async {
        let entry = cluster.entry(agent.path(), "/time");
        // The cluster clock moves with writes.
        cluster.create(&first, vec![entry]).await?;
        let clock = cluster.status(&first)?["cluster_clock_ms"].as_i64();
        let made = std::fs::metadata(&leftover)?.modified()?;
        let made = made.duration_since(std::time::UNIX_EPOCH)?.as_millis();
        Ok((clock.context("a clock")? > i64::try_from(made)? + 2_000).then_some(()))
    })
    .await?;
    cluster.restart("3", &[])?;
    third
        .logged("[cluster] join_token_file is no longer valid")
        .await?;
    voters(&cluster, &first, &["1", "2", "4"]).await?;
    let back = cluster.node("4")?.clone();
    let renewed = cluster.token(&back).await?;
    ensure!(!renewed.is_empty(), "node 4 must accept writes");
    ensure!(
        agent.connect(&back.api).await.is_ok(),
        "node 4 must serve agents"
    );
    Ok(())
}

/// Replaces text in a node's configuration, which must be there.
fn edit_config(node: &Node, from: &str, to: &str) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(&node.config)?;
    ensure!(text.contains(from), "no {from:?} in {text}");
    std::fs::write(&node.config, text.replacen(from, to, 1))?;
    Ok(())
}

/// Gives a node the peer address `by` ports higher from its next start. Its peer list keeps the old
/// one.
fn move_peer(node: &Node, from: &str, by: u16) -> anyhow::Result<String> {
    let (host, port) = from.rsplit_once(':').context("a port")?;
    let address = format!("{host}:{}", port.parse::<u16>()? + by);
    let line = |address: &str| format!("[peer]\naddress = \"{address}\"");
    edit_config(node, &line(from), &line(&address))?;
    Ok(address)
}

/// Waits until the record of a member has this address.
async fn recorded(cluster: &Cluster, node: &Node, id: &str, address: &str) -> anyhow::Result<()> {
    eventually("the new address", LIMIT, || async {
        let status = cluster.status(node)?;
        let members = status["members"].as_array().context("members")?;
        let member = members.iter().find(|m| m["id"] == id);
        Ok((member.context("the member")?["peer"] == address).then_some(()))
    })
    .await
    .with_context(|| format!("node {id} at {address}\n{}", cluster.logs()))
}

/// Kills two nodes and starts them at once, because neither is ready without the other. Returns when
/// `meanwhile` has ended and both are ready.
async fn restart_both(
    cluster: &Cluster,
    ids: [&str; 2],
    meanwhile: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let up = |id: &str| {
        let up = chancery_tests::cluster::root().join("deploy/local/up");
        let mut up = std::process::Command::new(up);
        up.arg("--dir").arg(cluster.dir()).args(["--restart", id]);
        up.env("CHANCERY_BIN_DIR", chancery_tests::cluster::bin_dir()?);
        up.stdout(std::process::Stdio::null());
        Ok::<_, anyhow::Error>(up.spawn()?)
    };
    for id in ids {
        // The processes of the last restart, which `cluster` does not know.
        let nodes = std::fs::read_dir(cluster.dir().join("nodes"))?;
        let nodes = nodes.map(|node| std::fs::read_to_string(node?.path()));
        let nodes: Vec<_> = nodes.collect::<Result<_, _>>()?;
        let is_meant = |node: &&String| node.lines().any(|line| line == format!("id={id}"));
        let node = nodes.iter().find(is_meant).context("the node")?;
        let pid = node.lines().find_map(|line| line.strip_prefix("pid="));
        let pid = pid.context("a process")?.parse()?;
        chancery_tests::cluster::kill(pid, rustix::process::Signal::KILL)?;
    }
    let restarts = [up(ids[0])?, up(ids[1])?];
    let done = meanwhile.await;
    for mut restart in restarts {
        ensure!(restart.wait()?.success(), "{done:?}\n{}", cluster.logs());
    }
    done
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_new_addresses_are_found() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    // Nodes get their IDs in the order in which they join.
    let [first, second, third] = [0, 1, 2].map(|at| cluster.nodes()[at].clone());
    let both = [&*first.id, &*second.id];

    // One member: it calls the others, and needs no command.
    let moved = move_peer(&third, &third.peer, 20)?;
    cluster.restart(&third.id, &[])?;
    recorded(&cluster, &first, &third.id, &moved).await?;
    voters(&cluster, &first, &["1", "2", "3"]).await?;

    // A copy of its data directory must not run at another address.
    let copy = tempfile::tempdir()?;
    let config = configuration_in(&third, copy.path())?;
    cluster.signal(&third.id, STOP)?;
    let mut copied = std::process::Command::new("cp");
    let copied = copied
        .arg("-r")
        .arg(&third.data_dir)
        .arg(copy.path())
        .status();
    cluster.signal(&third.id, CONTINUE)?;
    ensure!(copied?.success(), "the data directory was not copied");
    let said = run_server(&config, &[])?;
    let runs = format!("runs at {moved}, and this server has a copy of its data directory");
    ensure!(said.contains(&runs), "{said}");

    // Two of three, while the third is down: neither knows the other's address. Node 1 finds node 2
    // by its peer list.
    cluster.signal(&third.id, KILL)?;
    let one = move_peer(&first, &first.peer, 20)?;
    let two = move_peer(&second, &second.peer, 20)?;
    edit_config(
        &first,
        &format!("\"{}\"", second.peer),
        &format!("\"{two}\""),
    )?;
    restart_both(&cluster, both, async { Ok(()) }).await?;
    recorded(&cluster, &second, &first.id, &one).await?;
    recorded(&cluster, &first, &second.id, &two).await?;

    // The same again, with a command instead of the list.
    let one = move_peer(&first, &one, 20)?;
    let two = move_peer(&second, &two, 20)?;
    restart_both(&cluster, both, async {
        eventually("node 1 reaches node 2", LIMIT, || async {
            let update = ["cluster", "update", &second.id, "-peerAddress", &two];
            succeeds(&cluster.cli(&first, &update)?)?;
            Ok(Some(()))
        })
        .await
    })
    .await?;
    let itself = cluster.cli(
        &first,
        &["cluster", "update", &third.id, "-peerAddress", &two],
    )?;
    ensure!(
        text(&itself).contains(&format!("is node {}", second.id)),
        "{}",
        text(&itself)
    );
    cluster.restart(&third.id, &[])?;
    recorded(&cluster, &third, &first.id, &one).await?;
    voters(&cluster, &third, &["1", "2", "3"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_after_membership_change_follows_new_leader() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let first = cluster.nodes()[0].clone();
    cluster.signal("3", KILL)?;
    cluster.add(&[])?;
    cluster.add(&[])?;
    voters(&cluster, &first, &["1", "2", "3", "4", "5"]).await?;
    // Only the leader sends log entries; make it a node that node 3 does not know yet.
    // On a busy machine the transfer may time out, so it is repeated.
    eventually("node 5 leads", LIMIT, || async {
        let asked = cluster.cli(&first, &["cluster", "transfer-leader", "-to", "5"])?;
        Ok(asked.status.success().then_some(()))
    })
    .await?;
    cluster
        .create(&first, vec![cluster.entry("/p", "/meanwhile")])
        .await?;
    cluster.restart("3", &[])?;
    let third = cluster.node("3")?.clone();
    let leader = cluster.leader(&third).await?;
    ensure!(leader == "5", "node {leader} leads");
    let ids = chancery_tests::cluster::entry_ids(&third).await?;
    ensure!(ids.len() == 1, "{ids:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_token_works_once_and_member_cannot_init() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    cluster.add(&["--learner"])?;
    let first = cluster.nodes()[0].clone();
    let second = cluster.node("2")?.clone();
    let learners = [("1", "voter"), ("2", "learner")].map(|(i, r)| (i.to_owned(), r.to_owned()));
    ensure!(
        roles(&cluster, &first)? == learners,
        "{:?}",
        roles(&cluster, &first)?
    );
    // The token is used; a new node that presents it receives an error.
    let third = Sample::new(&second, "used")?;
    let used = third.run(&[])?;
    ensure!(
        used.contains("the node token is unknown or was used already"),
        "{used}"
    );
    // A copy of a member's configuration has a peer list without the new node.
    let mut copied = Sample::new(&second, "copied")?;
    let list = format!("peers = [\"{}\"]\njoin_token_file", first.peer);
    copied.set_text(copied.text.replace("join_token_file", &list))?;
    let used = copied.run(&[])?;
    ensure!(used.contains("was used already"), "{used}");
    copied.set_text(copied.text.replace("join_token_file", "# join_token_file"))?;
    let unlisted = copied.run(&[])?;
    ensure!(
        unlisted.contains("cluster.peers: does not include this node, whose peer.advertise is")
            && unlisted.contains("cluster.join_token_file"),
        "{unlisted}"
    );
    let other = third.run(&["-trustDomain", "other.test"])?;
    ensure!(
        other.contains(
            "belongs to trust domain example.org, this node is configured for other.test"
        ),
        "{other}"
    );
    let bare = Sample::new(&second, "bare")?;
    std::fs::write(&bare.token, "0b7cf5c1\n")?;
    let wrong = bare.run(&[])?;
    ensure!(wrong.contains("or a join token for agents"), "{wrong}");
    let config = bare.text.replace("join_token_file", "# join_token_file");
    std::fs::write(&bare.config, config)?;
    let lost = bare.run(&[])?;
    ensure!(
        lost.contains("this node belongs to no cluster, and its configuration names none"),
        "{lost}"
    );
    let init = || bare.chancery(&["cluster", "init", "-config"]);
    let founded = init()?;
    ensure!(
        founded.contains("founded with this node as node 1"),
        "{founded}"
    );
    let twice = init()?;
    ensure!(twice.contains("belongs to node 1 of cluster"), "{twice}");
    Ok(())
}

/// Writes the configuration of `like` with its folder replaced by `dir`, and free ports: the node
/// exits before anything connects.
fn configuration_in(like: &Node, dir: &Path) -> anyhow::Result<PathBuf> {
    let home = like.config.parent().context("a folder")?;
    let text = std::fs::read_to_string(&like.config)?;
    let text = text.replace(&home.display().to_string(), &dir.display().to_string());
    let lines = text.lines().map(|line| {
        if !line.starts_with("address = ") {
            return Ok(line.to_owned());
        }
        let port = chancery_tests::cluster::reserved_port()?;
        Ok(format!("address = \"127.0.0.1:{port}\""))
    });
    let lines: Vec<String> = lines.collect::<anyhow::Result<_>>()?;
    let config = dir.join("chancery.toml");
    std::fs::write(&config, lines.join("\n"))?;
    Ok(config)
}

/// A stopped node configured like `like`, with a copy of its token.
struct Sample {
    dir: tempfile::TempDir,
    config: PathBuf,
    token: PathBuf,
    text: String,
}

impl Sample {
    fn new(like: &Node, name: &str) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix(name).tempdir()?;
        let there = std::fs::read_to_string(&like.config)?;
        let token = there
            .lines()
            .find_map(|l| l.strip_prefix("join_token_file = \"")?.strip_suffix('"'))
            .context("a token")?;
        let copy = dir.path().join("token");
        std::fs::copy(token, &copy)?;
        let config = configuration_in(like, dir.path())?;
        let text = std::fs::read_to_string(&config)?;
        let text = text.replace(token, &copy.display().to_string());
        std::fs::write(&config, &text)?;
        Ok(Self {
            dir,
            config,
            token: copy,
            text,
        })
    }

    fn set_text(&mut self, text: String) -> anyhow::Result<()> {
        std::fs::write(&self.config, &text)?;
        self.text = text;
        Ok(())
    }

    /// The error of a server that does not start.
    fn run(&self, flags: &[&str]) -> anyhow::Result<String> {
        let data = self.dir.path().join("data");
        if data.exists() {
            std::fs::remove_dir_all(&data)?;
        }
        run_server(&self.config, flags)
    }

    fn chancery(&self, words: &[&str]) -> anyhow::Result<String> {
        Ok(text(&chancery_with(words, &self.config, &[])?))
    }
}

/// The error of a server that does not start.
fn run_server(config: &Path, flags: &[&str]) -> anyhow::Result<String> {
    let said = chancery_with(&["server", "run", "-config"], config, flags)?;
    let words = text(&said);
    ensure!(!said.status.success(), "the server started: {words}");
    Ok(words)
}

fn chancery_with(words: &[&str], config: &Path, flags: &[&str]) -> anyhow::Result<Output> {
    let chancery = chancery_tests::cluster::bin_dir()?.join("chancery");
    let mut command = std::process::Command::new("timeout");
    command.arg("30").arg(chancery).args(words).arg(config);
    Ok(command.args(flags).output()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_node_exits_and_cannot_restart() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let first = cluster.nodes()[0].clone();
    let third = cluster.node("3")?.clone();
    let applied = cluster.status(&first)?["members"][0]["applied_index"].as_u64();
    // Far enough in the log that the node has finished its start.
    let at = (applied.context("an index")? + 30).to_string();
    cluster.restart("3", &[("CHANCERY_FAULT_DIVERGE_AT", &at)])?;
    for number in 0..40 {
        let draft = cluster.entry("/p", &format!("/{number}"));
        cluster.create(&first, vec![draft]).await?;
    }
    third
        .logged("Error: the state of this node differs from that of the majority at log entry")
        .await?;
    ensure!(cluster.restart("3", &[]).is_err(), "node 3 started");
    third
        .logged(": the state of this node differs from that of the majority")
        .await?;
    // Node 1 does not sign between the digest of node 3 and that of node 2, which decides.
    eventually("a ready node 1", LIMIT, || async {
        let status = cluster.status(&first)?;
        ensure!(status["ready"] == true, "{status}");
        Ok(Some(()))
    })
    .await?;
    let ids = chancery_tests::cluster::entry_ids(&first).await?;
    ensure!(ids.len() == 40, "{}", ids.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_fails_no_call() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let load = Load::start(&cluster).await?;
    for _ in 0..count(1, 10) {
        for id in ["1", "2", "3"] {
            cluster.restart(id, &[])?;
            load.knows(cluster.nodes().to_vec());
        }
    }
    let done = load.end().await?;
    nothing_is_lost(&cluster, cluster.nodes(), &done).await?;
    println!(
        "rolling restart: {} writes and {} signatures, failed after retries 0",
        done.written.len(),
        done.signed
    );
    ensure!(done.written.len() > 20, "too little load to mean anything");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_status_while_forming_names_missing_peers() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let ports = Ports::reserve()?;
    let [api, own, missing, other] =
        [0, 1, 2, 3].map(|n| format!("127.0.0.1:{}", ports.first() + n));
    let home = dir.path().display();
    let config = dir.path().join("chancery.toml");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "0123456789abcdef0123456789abcdef")?;
    std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600))?;
    let text = format!(
        "trust_domain = \"example.org\"\ndata_dir = \"{home}/data\"\n\
         [api]\naddress = \"{api}\"\nadmin_socket = \"{home}/api.sock\"\n\
         [peer]\naddress = \"{own}\"\n\
         [cluster]\npeers = [\"{missing}\", \"{own}\", \"{other}\"]\nsecret_file = \"{home}/secret\"\n\
         [keys]\nbackend = \"memory\"\n"
    );
    std::fs::write(&config, text)?;
    let chancery = chancery_tests::cluster::bin_dir()?.join("chancery");
    let mut server = std::process::Command::new(&chancery)
        .args(["server", "run", "-config"])
        .arg(&config)
        .stderr(std::process::Stdio::null())
        .spawn()?;
    let status = eventually("the status", LIMIT, || async {
        let mut command = std::process::Command::new(&chancery);
        command.args(["cluster", "status", "-socketPath"]);
        let output = command.arg(dir.path().join("api.sock")).output()?;
        let said = text_of_forming(&output)?;
        Ok(said.contains(&format!("{missing} since ")).then_some(said))
    })
    .await;
    server.kill()?;
    server.wait()?;
    let status = status?;
    ensure!(status.contains("Connection refused"), "{status}");
    Ok(())
}

/// What `cluster status` says of a node without a cluster: on standard error only, and it fails.
fn text_of_forming(output: &Output) -> anyhow::Result<String> {
    ensure!(
        !output.status.success() && output.stdout.is_empty(),
        "{}",
        text(output)
    );
    Ok(text(output))
}
