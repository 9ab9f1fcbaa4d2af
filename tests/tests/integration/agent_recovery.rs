//! What workloads receive while no server answers, and how agents reconnect after the cluster has
//! lost its CA keys.

mod holders;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_api::workload::{JwtsvidRequest, X509svidRequest};
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::tls::connect_admin;
use chancery_tests::workload::{ids, request};
use rustix::process::geteuid;

/// A valid SVID arrives within this time, even if no server answers.
const AT_ONCE: Duration = Duration::from_secs(2);
/// TTL in seconds of an SVID that expires during a test.
const SHORT_TTL: i32 = 20;
const STOP: i32 = 19;
const CONTINUE: i32 = 18;

/// One node that loses its CA keys when it restarts.
fn one_node() -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })
}

async fn create(cluster: &Cluster, host: &Host, path: &str, ttl: i32) -> anyhow::Result<()> {
    let entry = types::Entry {
        x509_svid_ttl: ttl,
        jwt_svid_ttl: ttl,
        ..host.entry(cluster, path, geteuid().as_raw())
    };
    let made = cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    ensure!(made.iter().all(|(status, _)| status.code == 0), "{made:?}");
    Ok(())
}

/// The X.509-SVIDs that a new Workload API call returns.
async fn x509_svids(host: &Host) -> anyhow::Result<Vec<String>> {
    let mut client = SpiffeWorkloadApiClient::new(connect_admin(&host.socket()).await?);
    let asked = async {
        let answers = client.fetch_x509svid(request(X509svidRequest {})).await?;
        answers.into_inner().message().await
    };
    let answer = tokio::time::timeout(AT_ONCE, asked).await;
    let answer = answer.context("no answer")??.context("no message")?;
    Ok(ids(&answer).into_iter().map(str::to_owned).collect())
}

/// The SPIFFE IDs of the JWT-SVIDs that a new Workload API call returns.
async fn jwt_svids(host: &Host, limit: Duration) -> anyhow::Result<Vec<String>> {
    let mut client = SpiffeWorkloadApiClient::new(connect_admin(&host.socket()).await?);
    let asked = JwtsvidRequest {
        audience: vec!["db".into()],
        spiffe_id: String::new(),
    };
    let answer = tokio::time::timeout(limit, client.fetch_jwtsvid(request(asked))).await;
    let svids = answer.context("no answer")??.into_inner().svids;
    Ok(svids.into_iter().map(|svid| svid.spiffe_id).collect())
}

async fn serves(host: &Host, wanted: &[&str]) -> anyhow::Result<()> {
    let served = || async { Ok((x509_svids(host).await? == wanted).then_some(())) };
    let served = eventually("the SVIDs", LIMIT, served).await;
    served.with_context(|| host.log())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_api_while_servers_hang_serves_valid_svids() -> anyhow::Result<()> {
    let cluster = one_node()?;
    let host = Host::start(&cluster).await?;
    create(&cluster, &host, "/long", 0).await?;
    // No SVID of the next entry is older.
    let created = Instant::now();
    create(&cluster, &host, "/short", SHORT_TTL).await?;
    let (long, short) = ("spiffe://example.org/long", "spiffe://example.org/short");
    let both = |mut ids: Vec<String>| {
        ids.sort();
        ids == [long, short]
    };
    eventually("both identities", LIMIT, || async {
        Ok(both(x509_svids(&host).await?).then_some(()))
    })
    .await?;
    ensure!(both(jwt_svids(&host, LIMIT).await?));

    let node = cluster.nodes()[0].id.clone();
    cluster.signal(&node, STOP)?;
    let life = Duration::from_secs(SHORT_TTL.try_into()?);
    loop {
        let x509 = x509_svids(&host).await.with_context(|| host.log());
        let jwt = jwt_svids(&host, AT_ONCE).await;
        // Only answers that arrived well before the expiry count.
        let age = created.elapsed();
        if age >= life - AT_ONCE {
            break;
        }
        ensure!(both(x509?) && both(jwt?), "{age:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    // The short-lived SVID expires; the call returns the valid one without waiting for a renewal.
    eventually("the expiry", LIMIT, || async {
        let x509 = x509_svids(&host).await.with_context(|| host.log())?;
        Ok((x509 == [long]).then_some(()))
    })
    .await?;
    eventually("a JWT-SVID", LIMIT, || async {
        Ok((jwt_svids(&host, AT_ONCE).await? == [long]).then_some(()))
    })
    .await?;
    let health = host.command(&["healthcheck"])?.output()?;
    ensure!(health.status.success(), "{}", text(&health));
    let warning = "1 of 2 identities have no valid SVID";
    ensure!(text(&health).contains(warning), "{}", text(&health));

    cluster.signal(&node, CONTINUE)?;
    eventually("both identities again", LIMIT, || async {
        Ok(both(x509_svids(&host).await?).then_some(()))
    })
    .await?;
    Ok(())
}

/// A host whose agent has its own trust bundle file.
struct Bundled {
    host: Host,
    bundle: PathBuf,
}

impl Bundled {
    async fn start(cluster: &Cluster, dir: &Path, name: &str) -> anyhow::Result<Self> {
        let bundle = dir.join(name);
        std::fs::copy(cluster.dir().join("bundle.pem"), &bundle)?;
        let setup = Setup {
            bundle: bundle.clone(),
            ..Setup::of(cluster)
        };
        let host = Host::join(cluster, setup).await?;
        create(cluster, &host, &format!("/{name}"), 0).await?;
        serves(&host, &[&format!("spiffe://example.org/{name}")]).await?;
        Ok(Self { host, bundle })
    }

    /// Installs the new bundle as the runbook describes.
    fn install_bundle(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let shown = cluster.cli(&cluster.nodes()[0], &["bundle", "show"])?;
        ensure!(shown.status.success(), "{}", text(&shown));
        Ok(std::fs::write(&self.bundle, shown.stdout)?)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_after_loss_of_all_ca_keys_reconnect_with_new_bundle() -> anyhow::Result<()> {
    let mut cluster = one_node()?;
    let dir = tempfile::tempdir()?;
    let running = Bundled::start(&cluster, dir.path(), "running").await?;
    let mut stopped = Bundled::start(&cluster, dir.path(), "stopped").await?;
    stopped.host.power_off()?;
    cluster.restart("all", &[])?;

    // The running agent loses its connection; the stopped one fails to start.
    eventually("the warning about an unknown server", LIMIT, || async {
        Ok(running
            .host
            .log()
            .contains("no server is trusted")
            .then_some(()))
    })
    .await?;
    stopped.host.run_agent(&[])?;
    ensure!(!stopped.host.ends().await?.success());
    let log = stopped.host.log();
    ensure!(log.contains("no server is trusted"), "{log}");
    serves(&running.host, &["spiffe://example.org/running"]).await?;

    running.install_bundle(&cluster)?;
    create(&cluster, &running.host, "/s", 0).await?;
    let both = ["spiffe://example.org/running", "spiffe://example.org/s"];
    eventually("a new identity", LIMIT, || async {
        let mut served = x509_svids(&running.host).await?;
        served.sort();
        Ok((served == both).then_some(()))
    })
    .await
    .with_context(|| running.host.log())?;
    // The join token has been used, but the stored SVID is still valid.
    stopped.install_bundle(&cluster)?;
    stopped.host.run_agent(&[])?;
    serves(&stopped.host, &["spiffe://example.org/stopped"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_run_with_new_join_token_attests_if_token_is_valid() -> anyhow::Result<()> {
    let cluster = one_node()?;
    let mut host = Host::start(&cluster).await?;
    host.serves().await?;
    let file = host.dir().join("token");
    let valid = cluster.token(&cluster.nodes()[0]).await?;
    let agent = format!("/spire/agent/join_token/{valid}");
    for (token, said) in [
        ("none-of-this-cluster", "continuing with the stored SVID"),
        (valid.as_str(), agent.as_str()),
    ] {
        host.kill()?;
        let before = host.log().len();
        std::fs::write(&file, token)?;
        host.run_agent(&[])?;
        eventually("the outcome", LIMIT, || async {
            Ok(host.log()[before..].contains(said).then_some(()))
        })
        .await
        .with_context(|| host.log())?;
        host.serves().await?;
    }
    // After a restart the agent does not try either token again.
    host.kill()?;
    let before = host.log().len();
    host.run_agent(&[])?;
    eventually("the agent", LIMIT, || async {
        let log = &host.log()[before..];
        Ok(log.contains("serving the Workload API").then_some(()))
    })
    .await?;
    ensure!(
        !host.log()[before..].contains("attesting"),
        "{}",
        host.log()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_run_after_svid_expired_in_outage_attests_with_new_join_token() -> anyhow::Result<()>
{
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: "[issuance]\nagent_ttl = \"10s\"\n",
        ..Options::default()
    })?;
    let host = Host::start(&cluster).await?;
    create(&cluster, &host, "/a", 0).await?;
    serves(&host, &["spiffe://example.org/a"]).await?;
    let token = cluster.token(&cluster.nodes()[0]).await?;
    let node = cluster.nodes()[0].id.clone();
    cluster.signal(&node, STOP)?;
    eventually("the expiry", LIMIT, || async {
        let state: serde_json::Value = serde_json::from_slice(&std::fs::read(host.state())?)?;
        let expires_at = state["expires_at"].as_u64().context("a time")?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        Ok((now > expires_at).then_some(()))
    })
    .await?;
    cluster.signal(&node, CONTINUE)?;
    serves(&host, &["spiffe://example.org/a"]).await?;
    std::fs::write(host.dir().join("token"), &token)?;
    let agent = format!("/spire/agent/join_token/{token}");
    let attested = || async { Ok(host.log().contains(&agent).then_some(())) };
    let attested = eventually("the new agent", LIMIT, attested).await;
    attested.with_context(|| host.log())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_run_in_data_dir_of_running_agent_exits_and_names_it() -> anyhow::Result<()> {
    let cluster = one_node()?;
    let host = Host::start(&cluster).await?;
    create(&cluster, &host, "/a", 0).await?;
    serves(&host, &["spiffe://example.org/a"]).await?;
    // The running agent may still be adding the cluster's members to this file.
    let stored_key = || {
        let state: serde_json::Value = serde_json::from_slice(&std::fs::read(host.state())?)?;
        state["key"].as_str().map(str::to_owned).context("a key")
    };
    let key = stored_key()?;
    let config = host.config().display().to_string();
    let second = host.command(&["run", "-config", &config])?.output()?;
    ensure!(!second.status.success());
    let folder = host.dir().join("data").display().to_string();
    for said in [&folder, "another agent (process "] {
        ensure!(text(&second).contains(said), "{}", text(&second));
    }
    ensure!(stored_key()? == key);
    serves(&host, &["spiffe://example.org/a"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_with_a_wrong_clock_renews_and_expires_svids_by_their_age() -> anyhow::Result<()> {
    const TWO_HOURS_MS: i64 = 7_200_000;
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: "[issuance]\nagent_ttl = \"30s\"\n",
        ..Options::default()
    })?;
    let mut host = Host::start(&cluster).await?;
    host.serves().await?;
    host.kill()?;
    host.set_clock(0)?;
    host.run_agent(&[])?;
    let web = ["spiffe://example.org/web"];
    create(&cluster, &host, "/web", 6).await?;
    serves(&host, &web).await?;
    let reports = async |part: &str| {
        eventually(part, LIMIT, || async {
            let health = text(&host.command(&["healthcheck"])?.output()?);
            Ok(health.contains(part).then_some(()))
        })
        .await
        .with_context(|| host.log())
    };
    let renews = async |ahead_ms| {
        let count = || host.log().matches("rotated agent SVID").count();
        let before = count();
        host.set_clock(ahead_ms)?;
        eventually("a renewal", LIMIT, || async {
            Ok((count() > before).then_some(()))
        })
        .await
        .with_context(|| host.log())
    };

    renews(TWO_HOURS_MS).await?;
    reports("s ahead of that of the servers").await?;
    renews(0).await?;
    serves(&host, &web).await?;

    host.set_clock(-TWO_HOURS_MS)?;
    cluster.signal(&cluster.nodes()[0].id, 9)?;
    reports("s behind that of the servers").await?;
    reports("no valid SVID").await
}
