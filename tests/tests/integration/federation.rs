//! Three trust domains that federate with each other by both profiles: workloads use mutual TLS
//! while authorities rotate, a server is down, and a relationship ends.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually, text};
use chancery_tests::go;
use chancery_tests::host::{Host, Setup};
use chancery_tests::library::Workload;
use serde_json::Value;

const GO: &str = "tests/interop/workloads/go";
/// Trust domains: a cluster of three nodes, and two single nodes.
const DOMAINS: [&str; 3] = ["one.test", "two.test", "three.test"];

/// The bundle endpoint of a node: a loopback address for this test alone.
fn address(domain: usize, node: &str) -> String {
    let id = std::process::id();
    let (high, low) = (1 + id / 256 % 250, id % 256);
    format!("127.{high}.{low}.{}{node}:8444", 20 + domain)
}

fn url(domain: usize) -> String {
    format!("https://{}/", address(domain, "1"))
}

fn id(domain: usize) -> String {
    format!("spiffe://{}/workload", DOMAINS[domain])
}

fn first(cluster: &Cluster) -> anyhow::Result<&Node> {
    cluster.nodes().first().context("a node")
}

fn run(cluster: &Cluster, node: &Node, args: &[&str]) -> anyhow::Result<String> {
    let output = cluster.cli(node, args)?;
    ensure!(output.status.success(), "{args:?}: {}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

/// The status of the relationship with a trust domain, as `node` reports it.
fn status(cluster: &Cluster, node: &Node, of: usize) -> anyhow::Result<Value> {
    let args = ["federation", "show", "-status", "-trustDomain", DOMAINS[of]];
    Ok(cluster.json(node, &args)?["relationships"][0].clone())
}

/// Starts the trust domains. The second has the profile `https_web`; the third knows the first from
/// its configuration.
fn start(folder: &Path) -> anyhow::Result<Vec<Cluster>> {
    let host = address(1, "1");
    let host = host.split(':').next().unwrap_or_default().to_owned();
    let made = rcgen::generate_simple_self_signed([host])?;
    let [certificate, key] = ["web.pem", "web.key"].map(|name| folder.join(name));
    std::fs::write(&certificate, made.cert.pem())?;
    std::fs::write(&key, made.signing_key.serialize_pem())?;
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&key, mode)?;
    let mut clusters = Vec::new();
    for (domain, name) in DOMAINS.into_iter().enumerate() {
        let more = match domain {
            1 => format!(
                "profile = \"https_web\"\nserving_cert_file = {{ cert_file_path = {certificate:?}, key_file_path = {key:?} }}\n"
            ),
            2 => format!(
                "\n[[federation.federates_with]]\ntrust_domain = \"{}\"\nbundle_endpoint_url = \"{}\"\nbundle_endpoint_profile = \"https_spiffe\"\nendpoint_spiffe_id = \"spiffe://{}/spire/server\"\n",
                DOMAINS[0],
                url(0),
                DOMAINS[0]
            ),
            _ => String::new(),
        };
        clusters.push(Cluster::start(&Options {
            nodes: if domain == 0 { 3 } else { 1 },
            keys: "disk",
            trust_domain: name,
            extra: &format!(
                "\n[federation]\nweb_ca_file = {certificate:?}\n\n[federation.bundle_endpoint]\naddress = \"{}\"\nrefresh_hint = \"5s\"\n{more}",
                address(domain, "@NODE@")
            ),
            ..Options::default()
        })?);
    }
    Ok(clusters)
}

/// Creates the relationship `from` → `to`, with the bundle if the endpoint has an SVID.
fn relate(clusters: &[Cluster], from: usize, to: usize, folder: &Path) -> anyhow::Result<()> {
    let node = first(&clusters[from])?;
    let domain = format!("spiffe://{}", DOMAINS[to]);
    let file = folder.join("bundle.json").display().to_string();
    if to != 1 {
        let show = ["bundle", "show", "-format", "spiffe"];
        std::fs::write(&file, run(&clusters[to], first(&clusters[to])?, &show)?)?;
        let set = [
            "bundle", "set", "-format", "spiffe", "-id", &domain, "-path", &file,
        ];
        run(&clusters[from], node, &set)?;
    }
    if (from, to) == (2, 0) {
        return Ok(());
    }
    let (url, endpoint) = (url(to), format!("{domain}/spire/server"));
    let mut create = vec!["federation", "create", "-trustDomain", DOMAINS[to]];
    create.extend(["-bundleEndpointURL", &url, "-bundleEndpointProfile"]);
    match to {
        1 => create.push("https_web"),
        _ => create.extend(["https_spiffe", "-endpointSpiffeID", &endpoint]),
    }
    run(&clusters[from], node, &create).map(drop)
}

/// Starts an agent of a trust domain, and a workload that federates with the others.
async fn workload(cluster: &Cluster, domain: usize) -> anyhow::Result<(Host, Workload)> {
    let more = format!("trust_domain = '{}'\n", DOMAINS[domain]);
    let setup = Setup {
        more: &more,
        ..Setup::of(cluster)
    };
    let host = Host::join(cluster, setup).await?;
    let mut entry = host.entry(cluster, "/workload", rustix::process::geteuid().as_raw());
    let others = DOMAINS.into_iter().filter(|name| *name != DOMAINS[domain]);
    entry.federates_with = others.map(str::to_owned).collect();
    entry.hint = "it".to_owned();
    // Refused until the bundles of both other domains have been fetched.
    eventually("an entry", LIMIT, || async {
        let made = cluster.create(first(cluster)?, vec![entry.clone()]).await?;
        ensure!(made.iter().all(|(status, _)| status.code == 0), "{made:?}");
        Ok(Some(()))
    })
    .await
    .with_context(|| cluster.logs())?;
    host.serves().await?;
    let socket = host.socket().display().to_string();
    eventually("an SVID", LIMIT, || async {
        let fetched = host.run(&["api", "fetch", "x509", "-socketPath", &socket])?;
        Ok(fetched.contains(&id(domain)).then_some(()))
    })
    .await?;
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("workload-go-federation");
    if domain == 0 {
        go::build(GO, &program)?;
    }
    let workload = Workload::start(&host, "it", Command::new(program))?;
    Ok((host, workload))
}

/// One mutual TLS connection from each workload to each other one.
async fn connect_all(workloads: &mut [(Host, Workload)]) -> anyhow::Result<()> {
    for server in 0..workloads.len() {
        for client in (0..workloads.len()).filter(|client| *client != server) {
            let serve = format!("serve {}", id(client));
            let address = workloads[server].1.get(&serve).await?;
            let dial = format!("dial {address} {}", id(server));
            let pair = || format!("{} to {}", DOMAINS[client], DOMAINS[server]);
            let greeting = workloads[client].1.get(&dial).await.with_context(pair)?;
            ensure!(greeting == id(client), "{}: {greeting}", pair());
        }
    }
    Ok(())
}

/// Replaces the X.509 authority of a node once the partners of its trust domain have the next one.
async fn rotate(clusters: &[Cluster], domain: usize, node: &Node) -> anyhow::Result<()> {
    let cluster = &clusters[domain];
    let shown = cluster.json(node, &["localauthority", "x509", "show"])?;
    let active = shown["active"]["authority_id"].as_str().context("an id")?;
    let next = cluster.authority(node, "x509", "prepare", "")?;
    let sequence = |bundle: &str| -> anyhow::Result<Value> {
        Ok(serde_json::from_str::<Value>(bundle)?["spiffe_sequence"].clone())
    };
    let own = sequence(&run(
        cluster,
        node,
        &["bundle", "show", "-format", "spiffe"],
    )?)?;
    for partner in (0..DOMAINS.len()).filter(|partner| *partner != domain) {
        eventually("the next authority at a partner", LIMIT, || async {
            let known = status(&clusters[partner], first(&clusters[partner])?, domain)?;
            let known = known["sequence_number"].as_str().unwrap_or_default();
            Ok((known.parse::<u64>()? >= own.as_u64().context("a number")?).then_some(()))
        })
        .await
        .with_context(|| clusters[partner].logs())?;
    }
    eventually("the next authority signs", LIMIT, || async {
        cluster.authority(node, "x509", "activate", &next).map(Some)
    })
    .await?;
    cluster.authority(node, "x509", "taint", active).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn federated_workloads_during_rotation_and_outage_keep_mutual_trust() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let mut clusters = start(folder.path())?;
    for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        relate(&clusters, from, to, folder.path())?;
    }
    let mut workloads = Vec::new();
    for (domain, cluster) in clusters.iter().enumerate() {
        workloads.push(workload(cluster, domain).await?);
    }
    connect_all(&mut workloads).await?;

    // Every node passes a refresh on to the leader, and knows the status.
    for node in clusters[0].nodes() {
        let refresh = ["federation", "refresh", "-id", "spiffe://two.test"];
        run(&clusters[0], node, &refresh)?;
        let status = status(&clusters[0], node, 1)?;
        ensure!(
            status["error"] == "" && status["last_success"] != "0",
            "{status}"
        );
    }
    let configured = status(&clusters[2], first(&clusters[2])?, 0)?;
    ensure!(configured["configured"] == true, "{configured}");

    for (domain, cluster) in clusters.iter().enumerate() {
        let before = workloads[domain].1.state().await?.serial;
        // Each node has its own authority, and any of them may have signed the SVID.
        for node in cluster.nodes() {
            rotate(&clusters, domain, node).await?;
        }
        let began = std::time::Instant::now();
        while workloads[domain].1.state().await?.serial == before {
            ensure!(began.elapsed() < LIMIT, "no new SVID: {}", cluster.logs());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        connect_all(&mut workloads).await?;
    }

    // A server is down for longer than its refresh hint.
    let down = first(&clusters[1])?.id.clone();
    clusters[1].signal(&down, 9)?;
    let failed = eventually("a failure that outlasts the hint", LIMIT, || async {
        let status = status(&clusters[0], first(&clusters[0])?, 1)?;
        let seconds = |key: &str| status[key].as_str().unwrap_or_default().parse::<i64>();
        let is_long = seconds("next_attempt")? - seconds("last_success")? > 7;
        Ok((status["error"] != "" && is_long).then_some(status.clone()))
    })
    .await?;
    let error = failed["error"].as_str().unwrap_or_default();
    ensure!(error.starts_with("cannot connect to 127."), "{failed}");
    connect_all(&mut workloads).await?;
    clusters[1].restart(&down, &[])?;
    eventually("the next good bundle", LIMIT, || async {
        let status = status(&clusters[0], first(&clusters[0])?, 1)?;
        Ok((status["error"] == "").then_some(()))
    })
    .await?;

    // With this flag, the bundle outlives its relationship until it is deleted too.
    let (one, node) = (&clusters[0], first(&clusters[0])?);
    let two = "spiffe://two.test";
    run(
        one,
        node,
        &["federation", "delete", "-id", two, "-keepBundle"],
    )?;
    connect_all(&mut workloads).await?;
    run(
        one,
        node,
        &["bundle", "delete", "-id", two, "-mode", "dissociate"],
    )?;
    let serve = format!("serve {}", id(0));
    let address = workloads[1].1.get(&serve).await?;
    let dial = format!("dial {address} {}", id(1));
    let began = std::time::Instant::now();
    while workloads[0].1.ask(&dial).await?.is_ok() {
        ensure!(began.elapsed() < LIMIT, "two.test is still trusted");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}
