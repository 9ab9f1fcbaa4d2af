//! go-spiffe workloads read their SVIDs from a Workload API, connect and validate each other's
//! tokens without a pause, while authorities rotate in either issuance mode and the leader is
//! killed.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use chancery_tests::cluster::Node;

use super::*;

const KILL: i32 = 9;
/// A scheduled rotation takes most of an authority's life.
const LIMIT: Duration = Duration::from_secs(600);

/// A process with the two agents and their workloads, and its output.
struct Workloads {
    child: Child,
    stdin: Option<ChildStdin>,
    said: Arc<Mutex<Vec<String>>>,
    reader: Option<std::thread::JoinHandle<()>>,
}

impl Workloads {
    fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let mut child = Command::new(program()?)
            .args(["rotation", "-cluster"])
            .arg(cluster.dir().join("cluster.json"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(cluster.dir().join("workloads.log"))?)
            .spawn()?;
        let stdin = child.stdin.take();
        let stdout = child.stdout.take().context("its output")?;
        let said: Arc<Mutex<Vec<String>>> = Arc::default();
        let heard = Arc::clone(&said);
        let reader = std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                heard
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(line);
            }
        });
        Ok(Self {
            child,
            stdin,
            said,
            reader: Some(reader),
        })
    }

    fn said(&self) -> Vec<String> {
        let said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        said.clone()
    }

    /// The latest bundle that each agent reported: root IDs, with a star if tainted.
    fn bundles(&self) -> BTreeMap<String, String> {
        let said = self.said();
        let reported = said.iter().filter_map(|line| {
            let (agent, roots) = line.strip_prefix("bundle ")?.split_once(' ')?;
            Some((agent.to_owned(), roots.to_owned()))
        });
        reported.collect()
    }

    /// Ends the process and returns its counts.
    fn end(mut self) -> anyhow::Result<Value> {
        if let Some(mut stdin) = self.stdin.take() {
            // Closing its standard input ends it.
            stdin.flush()?;
        }
        ensure!(self.child.wait()?.success(), "it failed: {:?}", self.said());
        if let Some(reader) = self.reader.take() {
            reader
                .join()
                .map_err(|_| anyhow::anyhow!("the reader panicked"))?;
        }
        let said = self.said();
        let counts = said.last().context("no counts")?;
        serde_json::from_str(counts).with_context(|| said.join("\n"))
    }
}

impl Drop for Workloads {
    fn drop(&mut self) {
        // It exited by itself after a successful run.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// IDs of the active, the prepared and the old X.509 authority, as one of the nodes reports them.
fn shown(cluster: &Cluster) -> anyhow::Result<[Option<String>; 3]> {
    let words = ["localauthority", "x509", "show", "-output", "json"];
    let shown: Value = serde_json::from_str(&run_on_any_node(cluster, &words)?)?;
    let id = |part: &str| shown[part]["authority_id"].as_str().map(str::to_owned);
    Ok([id("active"), id("prepared"), id("old")])
}

/// Runs a command at the first node that accepts it.
fn run_on_any_node(cluster: &Cluster, words: &[&str]) -> anyhow::Result<String> {
    let mut last = String::new();
    for node in cluster.nodes() {
        let done = cluster.cli(node, words)?;
        if done.status.success() {
            return Ok(String::from_utf8(done.stdout)?);
        }
        last = text(&done);
    }
    bail!("{words:?}: {last}")
}

fn leader(cluster: &Cluster) -> anyhow::Result<Node> {
    let status: Value = serde_json::from_str(&run_on_any_node(
        cluster,
        &["cluster", "status", "-output", "json"],
    )?)?;
    let id = status["leader"].as_str().context("a leader")?;
    cluster.node(id).cloned()
}

/// Waits for one scheduled rotation; kills the leader between prepare and activate.
async fn scheduled_rotation(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (active, next) = eventually("a prepared authority", LIMIT, || async {
        let [active, next, _] = shown(cluster)?;
        Ok(active.zip(next))
    })
    .await?;
    let led = eventually("a leader", LIMIT, || async { leader(cluster).map(Some) }).await?;
    cluster.signal(&led.id, KILL)?;
    let others: Vec<_> = cluster
        .nodes()
        .iter()
        .filter(|n| n.id != led.id)
        .cloned()
        .collect();
    eventually("the next authority signs without it", LIMIT, || async {
        let shown = cluster.cli(
            &others[0],
            &["localauthority", "x509", "show", "-output", "json"],
        )?;
        let shown: Value = serde_json::from_slice(&shown.stdout)?;
        Ok((shown["active"]["authority_id"] == *next).then_some(()))
    })
    .await?;
    ensure!(active != next);
    cluster.restart(&led.id, &[])
}

/// Waits until both agents have a root in their bundles.
async fn until_known(workloads: &Workloads, root: &str) -> anyhow::Result<()> {
    eventually(&format!("both agents know {root}"), LIMIT, || async {
        let bundles = workloads.bundles();
        let know = bundles.values().filter(|roots| roots.contains(root));
        Ok((know.count() == 2).then_some(()))
    })
    .await
}

/// Rotates by hand once agents have the next root: taints the old authority while workloads hold
/// its SVIDs, and revokes it once none do.
async fn rotate_by_hand(cluster: &Cluster, workloads: &Workloads) -> anyhow::Result<()> {
    let step =
        |words: &[&str]| run_on_any_node(cluster, &[&["localauthority", "x509"], words].concat());
    let [active, next, _] = shown(cluster)?;
    let old = active.context("an active authority")?;
    let next = match next {
        Some(next) => next,
        None => {
            step(&["prepare"])?;
            let [_, next, _] = shown(cluster)?;
            next.context("a prepared authority")?
        }
    };
    until_known(workloads, &next).await?;
    eventually("the next authority can be activated", LIMIT, || async {
        step(&["activate", "-authorityID", &next]).map(Some)
    })
    .await?;
    step(&["taint", "-authorityID", &old])?;
    until_known(workloads, &format!("{old}*")).await?;
    eventually("no SVID of the old authority is in use", LIMIT, || async {
        step(&["revoke", "-authorityID", &old]).map(Some)
    })
    .await
    .map(drop)
}

async fn rotates_in(mode: &str) -> anyhow::Result<()> {
    // Before the cluster starts: the first build can take longer than its first root signs.
    program()?;
    let ca_ttl = if long() { "3m" } else { "60s" };
    let extra = format!(
        "\n[issuance]\nmode = \"{mode}\"\nca_ttl = \"{ca_ttl}\"\nagent_ttl = \"30s\"\n\
         default_x509_svid_ttl = \"40s\"\ndefault_jwt_svid_ttl = \"10s\"\n"
    );
    let mut cluster = Cluster::start(&Options {
        extra: &extra,
        ..Options::default()
    })?;
    let workloads = Workloads::start(&cluster)?;
    eventually("two agents", LIMIT, || async {
        Ok((workloads.bundles().len() == 2).then_some(()))
    })
    .await?;
    let [first, ..] = shown(&cluster)?;
    let first = first.context("an active authority")?;
    let began = Instant::now();
    // `make release-check` divides the hour among several steps.
    let minutes = std::env::var("CHANCERY_ROTATION_MINUTES").map_or(Ok(60), |text| text.parse())?;
    let lasts = Duration::from_secs(if long() { 60 * minutes } else { 0 });
    let mut rotations = 0;
    while rotations == 0 || began.elapsed() < lasts {
        scheduled_rotation(&mut cluster).await?;
        rotations += 1;
    }
    rotate_by_hand(&cluster, &workloads).await?;
    let said = workloads.said().join("\n");
    let counts = workloads.end()?;
    for node in cluster.nodes() {
        let log = std::fs::read_to_string(&node.log)?;
        let waits = |line: &&str| line.contains("waiting for agents") && line.contains(&first);
        let waited = log.lines().find(waits);
        ensure!(
            waited.is_none(),
            "the rotation waited for agents: {waited:?}"
        );
    }
    println!(
        "{mode}: {rotations} rotations by the calendar, as many leaders killed, one by hand, tainted and revoked, \
         in {} s: {counts}",
        began.elapsed().as_secs()
    );
    for failures in ["handshakes_failed", "tokens_failed"] {
        ensure!(
            counts[failures] == 0,
            "{failures}: {counts}\n{said}\n{}",
            cluster.logs()
        );
    }
    // Checks from outside that JWT keys rotated too and that the mode was right. Revocation without
    // force proves that tainted SVIDs were replaced; whether a workload renewed because of the
    // taint or of its age is printed, not checked.
    let other = if mode == "direct" {
        "intermediate"
    } else {
        "direct"
    };
    ensure!(counts[other] == 0, "chains of mode {other}: {counts}");
    for (seen, least) in [
        ("handshakes", 1),
        ("tokens", 1),
        (mode, 1),
        // They live as long as roots, which are backdated, so they rotate a little less often.
        ("token_keys", 2.max(rotations * 3 / 4)),
    ] {
        let met = counts[seen].as_u64().unwrap_or_default();
        ensure!(met >= u64::try_from(least)?, "{seen}: {counts}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn go_spiffe_rotation_in_direct_mode_fails_no_call() -> anyhow::Result<()> {
    rotates_in("direct").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn go_spiffe_rotation_in_intermediate_mode_fails_no_call() -> anyhow::Result<()> {
    rotates_in("intermediate").await
}
