//! Workloads of two downstream clusters connect by mutual TLS while the CAs above them are renewed
//! repeatedly.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Options, count, eventually};
use chancery_tests::host::Host;
use chancery_tests::library::{Workload, in_rust};
use chancery_tests::nested::{agreed, department};
use serde_json::Value;
use tokio::time::Instant;

/// Time limit for all renewals of a long run.
const RENEWALS_LIMIT: Duration = Duration::from_secs(2_400);

fn id(name: &str) -> String {
    format!("spiffe://example.org/{name}")
}

/// A workload of the agent of a downstream cluster.
async fn workload(cluster: &Cluster, host: &Host, name: &'static str) -> anyhow::Result<Workload> {
    let uid = rustix::process::geteuid().as_raw();
    let mut entry = host.entry(cluster, &format!("/{name}"), uid);
    entry.hint = name.to_owned();
    let made = cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    ensure!(made.iter().all(|(status, _)| status.code == 0), "{made:?}");
    host.serves().await?;
    let socket = host.socket().display().to_string();
    let fetch = ["api", "fetch", "x509", "-socketPath", &socket];
    let served = || async { Ok(host.run(&fetch)?.contains(&id(name)).then_some(())) };
    eventually("the workload's identity", LIMIT, served).await?;
    Workload::start(host, name, in_rust()?)
}

/// Connects until it is stopped; returns the number of connections and the failures.
async fn shake(
    mut client: Workload,
    address: String,
    server: String,
    stop: Arc<AtomicBool>,
) -> anyhow::Result<(usize, Vec<String>)> {
    let (mut shaken, mut failed) = (0, Vec::new());
    let own = id(client.language);
    while !stop.load(Ordering::Relaxed) {
        shaken += 1;
        let dial = format!("dial {address} {server}");
        let mut greeting = client.ask(&dial).await?;
        if greeting.is_err() {
            // Briefly after each update, spiffe-rustls has the new SVID and refuses handshakes, on
            // either side: "source revision is pending".
            tokio::time::sleep(Duration::from_millis(100)).await;
            greeting = client.ask(&dial).await?;
        }
        if greeting.as_deref() != Ok(own.as_str()) {
            let at = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
            failed.push(format!("{}: {greeting:?}", at.as_secs()));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok((shaken, failed))
}

/// IDs of the X.509 authorities that have signed in a downstream cluster.
fn note_signers(cluster: &Cluster, seen: &mut BTreeSet<String>) -> anyhow::Result<()> {
    let status = cluster.status(&cluster.nodes()[0])?;
    let all = status["authorities"].as_array().context("authorities")?;
    let signs = |authority: &&Value| authority["kind"] == "x509" && authority["status"] == "active";
    let ids = all.iter().filter(signs);
    seen.extend(ids.filter_map(|authority| authority["authority_id"].as_str().map(str::to_owned)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downstream_ca_renewal_fails_no_handshake() -> anyhow::Result<()> {
    let top = Cluster::start(&Options {
        nodes: 1,
        ..Options::default()
    })?;
    let options = Options {
        nodes: count(1, 3),
        // An SVID lives for at least a sixth of that: long enough for a renewal on a busy machine.
        extra: "\n[issuance]\nca_ttl = \"50s\"\n",
        ..Options::default()
    };
    let payments = department(&top, "payments", options).await?;
    let billing = department(&top, "billing", options).await?;
    let hosts = [Host::start(&payments).await?, Host::start(&billing).await?];
    let client = workload(&payments, &hosts[0], "web").await?;
    let mut server = workload(&billing, &hosts[1], "db").await?;
    let address = server.get(&format!("serve {}", id("web"))).await?;

    let stop = Arc::new(AtomicBool::new(false));
    let shaking = tokio::spawn(shake(client, address, id("db"), Arc::clone(&stop)));
    let mut seen = [BTreeSet::new(), BTreeSet::new()];
    let renewals = count(4, 50);
    let deadline = Instant::now() + RENEWALS_LIMIT;
    let mut pace = tokio::time::interval(Duration::from_secs(1));
    let renewed = |seen: &[BTreeSet<String>; 2]| {
        seen.iter()
            .map(BTreeSet::len)
            .sum::<usize>()
            .saturating_sub(2)
    };
    while !shaking.is_finished() {
        pace.tick().await;
        note_signers(&payments, &mut seen[0])?;
        note_signers(&billing, &mut seen[1])?;
        if renewed(&seen) >= renewals {
            break;
        }
        ensure!(Instant::now() < deadline, "too few renewals: {seen:?}");
    }
    stop.store(true, Ordering::Relaxed);
    let (shaken, failed) = shaking.await??;
    println!(
        "{shaken} handshakes over {} renewals, {} failed",
        renewed(&seen),
        failed.len()
    );
    let logs = || hosts.each_ref().map(Host::log).join("\n");
    ensure!(failed.is_empty(), "first {}\n{}", failed[0], logs());
    agreed(&[&top, &payments, &billing], LIMIT, |trusted| {
        trusted.roots.len() == 1
    })
    .await?;
    Ok(())
}
