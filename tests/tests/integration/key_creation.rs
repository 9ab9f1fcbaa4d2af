//! Nodes die by SIGKILL while a key is created: at each call to the shared token, and at each write
//! to the log. The next attempt reuses the key, or a sweep finds it as an orphan. In every case,
//! each trusted authority has its key and can sign.

mod calls;
mod codes;
mod damaged;
mod devices;
mod writes;

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_identity::id::TrustDomain;
use chancery_pkcs11_shim::{Control, Rule};
use chancery_tests::bench::{Bench, RIGHT};
use chancery_tests::cluster::{LIMIT, eventually, text};
use chancery_tests::documents::{bundle, signing};
use chancery_tests::tls::{Trust, connect};
use serde_json::Value;

const NODES: usize = 3;
/// Kinds of authority.
const KINDS: [&str; 2] = ["jwt", "x509"];
const SIGKILL: i32 = 9;

/// Three nodes that can sign, with `extra` in their configuration.
async fn cluster(extra: &str) -> anyhow::Result<Bench> {
    let mut bench = Bench::configured(NODES, RIGHT, extra)?;
    bench.start_all()?;
    for index in 0..NODES {
        bench.until_open(index, LIMIT).await?;
    }
    Ok(bench)
}

/// Sets the rules by which the shim changes a node's calls to the token.
fn set_rules(bench: &Bench, index: usize, rules: Vec<Rule>) -> anyhow::Result<()> {
    Ok(bench.nodes[index].steering.set(&Control {
        rules,
        ..Control::default()
    })?)
}

/// The two other nodes.
fn others(index: usize) -> [usize; 2] {
    [(index + 1) % NODES, (index + 2) % NODES]
}

fn json(bench: &Bench, index: usize, args: &[&str]) -> anyhow::Result<Value> {
    let output = bench.cli(index, &[args, &["-output", "json"]].concat())?;
    ensure!(output.status.success(), "{args:?}: {}", text(&output));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// ID of the prepared authority of a kind, as a node reports it.
fn prepared(bench: &Bench, index: usize, kind: &str) -> anyhow::Result<Option<String>> {
    let shown = json(bench, index, &["localauthority", kind, "show"])?;
    let id = shown["prepared"]["authority_id"].as_str();
    Ok(id.map(str::to_owned))
}

/// Prepares the next authority through a node, with retries during elections; returns its ID.
async fn prepare(bench: &Bench, index: usize, kind: &str) -> anyhow::Result<String> {
    eventually("the next authority", LIMIT, || {
        let answer = json(bench, index, &["localauthority", kind, "prepare"]);
        async {
            let id = answer?["prepared_authority"]["authority_id"].clone();
            Ok(Some(id.as_str().context("an id")?.to_owned()))
        }
    })
    .await
}

/// Activates an authority once every node has proved that it can sign with it.
async fn activate(bench: &Bench, index: usize, kind: &str, id: &str) -> anyhow::Result<()> {
    eventually("a proof of every node", LIMIT, || {
        let args = ["localauthority", kind, "activate", "-authorityID", id];
        let answer = json(bench, index, &args);
        async {
            answer?;
            Ok(Some(()))
        }
    })
    .await
}

/// Keys in the token, by owner.
#[derive(Debug, Default)]
struct Keys {
    /// Authority IDs.
    of: BTreeSet<String>,
    in_progress: usize,
    /// Keys without an authority.
    orphans: usize,
    /// Keys of authorities that were replaced before they signed.
    replaced: usize,
    missing: usize,
}

impl Keys {
    async fn of(bench: &Bench, index: usize) -> anyhow::Result<Self> {
        eventually("the list of keys", LIMIT, || {
            let listed = json(bench, index, &["hsm", "keys"]);
            async { Self::read(&listed?).map(Some) }
        })
        .await
    }

    fn read(listed: &Value) -> anyhow::Result<Self> {
        let missing = listed["missing"].as_array().context("missing keys")?;
        let mut keys = Self {
            missing: missing.len(),
            ..Self::default()
        };
        for key in listed["keys"].as_array().context("keys")? {
            match key["owner"].as_str() {
                Some("authority") => {
                    let id = key["authority_id"].as_str().context("an id")?;
                    ensure!(key["whole"] == true, "incomplete key pair: {key}");
                    ensure!(keys.of.insert(id.to_owned()), "two keys: {listed}");
                }
                Some("intent") => keys.in_progress += 1,
                Some("orphan") if key["authority_id"] == "" => keys.orphans += 1,
                Some("orphan") => keys.replaced += 1,
                _ => anyhow::bail!("unknown key: {key}"),
            }
        }
        Ok(keys)
    }

    fn all(&self) -> usize {
        self.of.len() + self.in_progress + self.orphans + self.replaced
    }
}

/// Waits until these nodes sign with the same authorities and each node's SVIDs verify at another;
/// returns the authorities.
async fn sign(bench: &Bench, nodes: &[usize]) -> anyhow::Result<[String; 2]> {
    let sockets: Vec<_> = nodes
        .iter()
        .map(|index| bench.nodes[*index].admin_socket())
        .collect();
    eventually("SVIDs that verify", LIMIT, || async {
        let mut found = BTreeSet::new();
        for (at, socket) in sockets.iter().enumerate() {
            let verifier = &sockets[(at + 1) % sockets.len()];
            let Some(of) = signing(socket, verifier, 1).await? else {
                return Ok(None);
            };
            found.insert(of);
        }
        let of = found.pop_first();
        Ok(of.filter(|_| found.is_empty()))
    })
    .await
}

/// Sweeps the token and checks that only keys of trusted authorities remain. Returns the number of
/// keys without an authority, and of keys whose authority was replaced.
async fn sweep(bench: &Bench, index: usize) -> anyhow::Result<[usize; 2]> {
    let keys = Keys::of(bench, index).await?;
    let swept_away = [keys.orphans, keys.replaced];
    let swept = bench.cli(index, &["hsm", "keys", "-sweep", "-yes"])?;
    ensure!(swept.status.success(), "{}", text(&swept));
    for node in 0..NODES {
        let keys = Keys::of(bench, node).await?;
        ensure!(
            [keys.orphans, keys.replaced, keys.missing, keys.in_progress] == [0; 4],
            "node {} after a sweep: {keys:?}",
            node + 1
        );
        let trusted = bundle(&bench.nodes[node].admin_socket()).await?;
        let jwt: Vec<_> = trusted.jwt_authorities.iter().map(|a| &a.key_id).collect();
        ensure!(
            jwt.iter().all(|id| keys.of.contains(*id)),
            "a trusted JWT key is missing: {jwt:?} {keys:?}"
        );
        let all = trusted.x509_authorities.len() + jwt.len();
        ensure!(all == keys.of.len(), "{all} are trusted: {keys:?}");
    }
    sign(bench, &[0, 1, 2]).await?;
    Ok(swept_away)
}

/// Waits until every node has a server SVID, so that no background signing is left. It stays below
/// an earlier root after a rotation.
async fn until_idle(bench: &Bench) -> anyhow::Result<()> {
    sign(bench, &[0, 1, 2]).await?;
    let roots = bundle(&bench.nodes[0].admin_socket())
        .await?
        .x509_authorities;
    let trust = Trust {
        trust_domain: TrustDomain::parse("example.org")?,
        roots: roots.into_iter().map(|root| root.asn1).collect(),
    };
    for node in &bench.nodes {
        eventually("a server SVID", LIMIT, || async {
            connect(&node.api(), &trust, None, None).await.map(Some)
        })
        .await?;
    }
    Ok(())
}

/// Waits until a node has died by SIGKILL.
async fn until_killed(bench: &mut Bench, index: usize) -> anyhow::Result<()> {
    let ended = bench.nodes[index].until_dead().await;
    let ended = ended.context("the node did not reach the kill point")?;
    ensure!(ended.signal() == Some(SIGKILL), "it ended with {ended}");
    Ok(())
}

fn show(what: &str, times: &[(&str, Duration)], [orphans, replaced]: [usize; 2]) {
    let times: Vec<_> = times
        .iter()
        .map(|(what, took)| format!("{what} after {} ms", took.as_millis()))
        .collect();
    let times = times.join(", ");
    println!("{what}: {times}, {} orphans swept", orphans + replaced);
}
