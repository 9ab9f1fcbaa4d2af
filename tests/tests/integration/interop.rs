//! Runs third-party clients against a three-node cluster: a Go program on the published
//! spire-api-sdk and go-spiffe (`tests/interop/go`), crypto/x509 and the openssl command line.
//!
//! `tests/vectors/spire-answers.json` records what SPIRE's own server answers to the same calls;
//! `spire-answers-accepted.json` beside it lists the intended differences, with reasons.

mod rotation;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

use anyhow::{Context as _, bail, ensure};
use chancery_tests::cluster::{
    Cluster, LIMIT, Options, bin_dir, count, eventually, long, root, text,
};
use chancery_tests::go;
use serde_json::Value;

/// Administrator that the test cases use; the configuration names it.
const ADMIN: &str = "admin_ids = [\"spiffe://example.org/interop/admin\"]\n";

/// Folder of the Go program.
const MODULE: &str = "tests/interop/go";

/// The Go program, built once for all tests; go's own cache makes later runs quick.
fn program() -> anyhow::Result<&'static Path> {
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    match BUILT.get_or_init(|| build().map_err(|error| format!("{error:#}"))) {
        Ok(path) => Ok(path),
        Err(error) => bail!("{error}"),
    }
}

fn build() -> anyhow::Result<PathBuf> {
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("interop");
    go::build(MODULE, &program)?;
    Ok(program)
}

#[test]
fn interop_go_module_passes_gofmt_vet_and_tests() -> anyhow::Result<()> {
    go::check(MODULE)
}

/// A cluster for the Go program, and the folder of its x509pop CA. `issuance` has more lines for
/// that section.
fn cluster(issuance: &str) -> anyhow::Result<(Cluster, tempfile::TempDir)> {
    let dir = tempfile::tempdir()?;
    let made = Command::new(program()?)
        .args(["make-ca", "-dir"])
        .arg(dir.path())
        .output()?;
    ensure!(made.status.success(), "make-ca: {}", text(&made));
    let extra = format!(
        "[issuance]\nca_ttl = \"24h\"\nserver_svid_ttl = \"1h\"\n{issuance}\n[ratelimit]\nattestation = false\n\n\
         [node_attestors.x509pop]\nca_bundle_path = \"{}\"\n",
        dir.path().join("ca.pem").display()
    );
    let cluster = Cluster::start(&Options {
        head: ADMIN,
        extra: &extra,
        // The recorded answers include an expired entry, which SPIRE had not pruned yet.
        env: &[("CHANCERY_FAULT_PRUNE_EVERY_MS", "3600000")],
        ..Options::default()
    })?;
    Ok((cluster, dir))
}

/// Runs the Go program against a cluster and returns its output.
fn run(cluster: &Cluster, ca: &Path, verb: &str, args: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(program()?);
    command
        .arg(verb)
        .arg("-cluster")
        .arg(cluster.dir().join("cluster.json"))
        .arg("-pop-ca")
        .arg(ca);
    let output: Output = command.args(args).output()?;
    ensure!(
        output.status.success(),
        "interop {verb}: {}\n{}",
        text(&output),
        cluster.logs()
    );
    Ok(text(&output))
}

/// Checks that no node panicked and that all members have the same state at the same log index.
async fn check_consistent(cluster: &Cluster) -> anyhow::Result<()> {
    for node in cluster.nodes() {
        let log = std::fs::read_to_string(&node.log)?;
        let panic = log.lines().find(|line| line.contains("panicked at"));
        ensure!(panic.is_none(), "node {}: {panic:?}", node.id);
    }
    let node = cluster.nodes().first().context("no node")?;
    eventually("the same state on every member", LIMIT, || async {
        let status = cluster.status(node)?;
        let members = status["members"].as_array().context("members")?;
        let at = |member: &Value| {
            (
                member["applied_index"].clone(),
                member["state_digest"].clone(),
            )
        };
        let first = members.first().map(at);
        let same = members.len() == cluster.nodes().len()
            && members.iter().all(|member| Some(at(member)) == first);
        Ok(same.then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_matches_recorded_spire_answers() -> anyhow::Result<()> {
    let (cluster, ca) = cluster("")?;
    let vectors = root().join("tests/vectors");
    let answers = vectors.join("spire-answers.json").display().to_string();
    let accepted = vectors
        .join("spire-answers-accepted.json")
        .display()
        .to_string();
    // A follower may lag briefly behind a write that another node acknowledged.
    let args = [
        "-answers",
        &answers,
        "-accepted",
        &accepted,
        "-settle",
        "500ms",
    ];
    println!("{}", run(&cluster, ca.path(), "compare", &args)?);
    check_consistent(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_protocol_across_three_nodes_returns_valid_svids() -> anyhow::Result<()> {
    let (cluster, ca) = cluster("")?;
    let command = bin_dir()?.join("chancery").display().to_string();
    let (entries, rounds) = (count(20, 1_200).to_string(), count(3, 20).to_string());
    let args = [
        "-command", &command, "-entries", &entries, "-rounds", &rounds,
    ];
    println!("{}", run(&cluster, ca.path(), "agent", &args)?);
    check_consistent(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_returns_expected_error_and_keeps_state() -> anyhow::Result<()> {
    let (cluster, ca) = cluster("enable_wit_svids = true\n")?;
    // The program compares the state before and after each method.
    eventually("a WIT authority", LIMIT, || async {
        let shown = cluster.json(&cluster.nodes()[0], &["localauthority", "wit", "show"])?;
        Ok(shown["active"]["authority_id"].is_string().then_some(()))
    })
    .await?;
    let inputs = count(45, 10_000).to_string();
    // The short run always uses the same seed, a long run a new one; set the seed to repeat a run.
    let fresh = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let fresh = if long() { fresh.as_micros() } else { 1 };
    let seed = std::env::var("CHANCERY_TEST_SEED").unwrap_or_else(|_| fresh.to_string());
    let args = ["-count", &inputs, "-seed", &seed];
    println!("{}", run(&cluster, ca.path(), "badinput", &args)?);
    check_consistent(&cluster).await
}
