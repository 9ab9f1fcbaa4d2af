//! What the agent logs and returns when entries, authorities and the server's answers change.

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, text};
use chancery_tests::host::{Host, Setup};
use rustix::process::geteuid;

async fn start() -> anyhow::Result<(Cluster, Host)> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let setup = Setup {
        more: "log_level = 'debug'\n",
        ..Setup::of(&cluster)
    };
    let host = Host::join(&cluster, setup).await?;
    host.serves().await?;
    Ok((cluster, host))
}

async fn create(cluster: &Cluster, host: &Host, path: &str) -> anyhow::Result<()> {
    let entry = host.entry(cluster, path, geteuid().as_raw());
    let made = cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    ensure!(made.iter().all(|(status, _)| status.code == 0), "{made:?}");
    logs(host, &["Entry created", path]).await
}

/// Waits for a line with all these parts.
async fn logs(host: &Host, parts: &[&str]) -> anyhow::Result<()> {
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    let found = || async { Ok(host.log().lines().any(has_all).then_some(())) };
    let found = eventually(parts[0], LIMIT, found).await;
    found.with_context(|| host.log())
}

fn administer(cluster: &Cluster, args: &[&str]) -> anyhow::Result<()> {
    let output = cluster.cli(&cluster.nodes()[0], args)?;
    ensure!(output.status.success(), "{args:?}: {}", text(&output));
    Ok(())
}

/// The output of an `api fetch` that must fail.
fn refused(host: &Host, line: &str) -> anyhow::Result<String> {
    let line = format!("api fetch {line} -timeout 60s");
    let output = host.command(&Vec::from_iter(line.split(' ')))?.output()?;
    ensure!(!output.status.success(), "{line}: {}", text(&output));
    Ok(text(&output))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_log_from_attestation_to_ban_has_spires_messages() -> anyhow::Result<()> {
    let (cluster, mut host) = start().await?;
    let node = &cluster.nodes()[0];
    logs(
        &host,
        &["INFO", "SVID is not found. Starting node attestation"],
    )
    .await?;
    logs(
        &host,
        &["Node attestation was successful", "reattestable=false"],
    )
    .await?;
    logs(&host, &["Starting agent APIs", "api.sock"]).await?;

    host.run(&["healthcheck"])?;
    for line in ["x509", "x509", "jwt -audience a"] {
        refused(&host, line)?;
    }
    let uid = format!("unix:uid:{}", geteuid().as_raw());
    logs(
        &host,
        &["No identity issued", "ERROR", "FetchX509SVID", &uid],
    )
    .await?;

    create(&cluster, &host, "/web").await?;
    host.run(&["api", "fetch", "jwt", "-audience", "a", "-timeout", "60s"])?;
    logs(&host, &["Fetched JWT SVID", "FetchJWTSVID", "/web"]).await?;
    logs(&host, &["SVID updated", "/web"]).await?;

    for (kind, messages) in [
        (
            "jwt",
            &["New tainted JWT authorities found", "count_jwt_svids=1"][..],
        ),
        (
            "x509",
            &[
                "New tainted X.509 authorities found subject_key_ids=",
                "Scheduled rotation for SVID entries due to tainted X.509 authorities count=1",
                "Agent SVID is tainted by a root authority, forcing rotation",
                "Successfully rotated agent SVID",
            ],
        ),
    ] {
        let next = cluster.authority(node, kind, "prepare", "")?;
        cluster.authority(node, kind, "activate", &next)?;
        let shown = cluster.json(node, &["localauthority", kind, "show"])?;
        let old = shown["old"]["authority_id"]
            .as_str()
            .context("an old one")?;
        cluster.authority(node, kind, "taint", old)?;
        for message in messages {
            logs(&host, &[message]).await?;
        }
    }

    let agent = format!("spiffe://example.org{}", host.parent());
    administer(&cluster, &["agent", "ban", "-spiffeID", &agent])?;
    ensure!(!host.ends().await?.success());
    logs(&host, &["Agent is banned: removing SVID and shutting down"]).await?;
    let log = host.log();
    ensure!(log.matches("No identity issued").count() == 1, "{log}");
    let is_of_library = |line: &str| line.contains(" DEBUG ") && !line.contains(" chancery");
    ensure!(!log.lines().any(is_of_library), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_fetch_with_write_creates_the_folder() -> anyhow::Result<()> {
    let (cluster, host) = start().await?;
    create(&cluster, &host, "/web").await?;
    for (what, file) in [
        ("x509", "svid.0.key"),
        ("bundles", "bundle.example.org.pem"),
    ] {
        let dir = host.dir().join(what).join("new");
        let path = dir.to_str().context("a path")?;
        host.run(&["api", "fetch", what, "-timeout", "60s", "-write", path])?;
        ensure!(dir.join(file).is_file(), "{file} is missing");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_fetch_that_the_server_refuses_fails_with_its_code() -> anyhow::Result<()> {
    let (cluster, host) = start().await?;
    administer(&cluster, &["department", "create", "a"])?;
    administer(&cluster, &["department", "suspend", "a"])?;
    create(&cluster, &host, "/a/web").await?;
    for line in ["x509", "jwt -audience a"] {
        let error = refused(&host, line)?;
        ensure!(error.contains("code = FailedPrecondition"), "{error}");
        ensure!(error.contains("is suspended"), "{error}");
    }
    administer(&cluster, &["department", "resume", "a"])?;
    let fetch = || async { Ok(host.run(&["api", "fetch", "x509"]).ok()) };
    eventually("an SVID", LIMIT, fetch).await?;
    Ok(())
}
