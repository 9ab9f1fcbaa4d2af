//! A workload keeps its SVID while its host's clock is too far ahead to accept a new one. The host must
//! then stay a holder of the old authority.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types;
use chancery_tests::cluster::{Cluster, eventually, text};
use chancery_tests::host::Host;
use rustix::process::geteuid;

use super::{LIMIT, one_node, serves, x509_svids};

/// Only the workload's SVID looks expired. The other SVIDs last an hour.
const AHEAD_MS: i64 = 600_000;
const TTL: i32 = 480;

/// What else happens while the clock is ahead.
#[derive(Clone, Copy, PartialEq)]
enum Also {
    Nothing,
    Restart,
    /// The agent requests the SVID only when the workload asks.
    RestartWithoutPrefetch,
    /// The entry is deleted, and created again.
    NewEntry,
    /// The entry is deleted, the agent restarts, and the entry is created again.
    RestartWithoutEntry,
}

/// Creates the workload's entry, and returns its ID.
async fn create(cluster: &Cluster, host: &Host, also: Also) -> anyhow::Result<String> {
    let entry = types::Entry {
        x509_svid_ttl: TTL,
        additional_attributes: Some(types::entry::AdditionalAttributes {
            disable_x509_svid_prefetch: also == Also::RestartWithoutPrefetch,
            ..Default::default()
        }),
        ..host.entry(cluster, "/web", geteuid().as_raw())
    };
    let mut made = cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    Ok(made.remove(0).1.context("no entry")?.id)
}

/// The agent confirms a new entry in the same report that lists its authorities.
fn until_reported(cluster: &Cluster, host: &Host, name: &str) -> anyhow::Result<()> {
    let command = format!(
        "entry create -parentID spiffe://example.org{} -spiffeID spiffe://example.org/{name} \
         -selector unix:uid:4242 -waitAgents 25s",
        host.parent()
    );
    let arguments: Vec<_> = command.split(' ').collect();
    let output = cluster.cli(&cluster.nodes()[0], &arguments)?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(())
}

async fn revoke_waits(also: Also) -> anyhow::Result<()> {
    let cluster = one_node()?;
    let node = &cluster.nodes()[0];
    let mut host = Host::start(&cluster).await?;
    host.serves().await?;
    host.kill()?;
    host.set_clock(0)?;
    host.run_agent(&[])?;
    let entry = create(&cluster, &host, also).await?;
    serves(&host, &["spiffe://example.org/web"]).await?;
    let shown = cluster.json(node, &["localauthority", "x509", "show"])?;
    let old = shown["active"]["authority_id"].as_str().context("an id")?;

    host.set_clock(AHEAD_MS)?;
    match also {
        Also::Nothing => {}
        Also::Restart | Also::RestartWithoutPrefetch => {
            host.kill()?;
            host.run_agent(&[])?;
            host.serves().await?;
            until_reported(&cluster, &host, "restarted")?;
        }
        Also::NewEntry | Also::RestartWithoutEntry => {
            cluster.json(node, &["entry", "delete", "-entryID", &entry])?;
            if also == Also::RestartWithoutEntry {
                host.kill()?;
                host.run_agent(&[])?;
                host.serves().await?;
            }
            until_reported(&cluster, &host, "deleted")?;
            create(&cluster, &host, also).await?;
        }
    }
    eventually("an unusable SVID", LIMIT, || async {
        ensure!(x509_svids(&host).await.is_err(), "it has an SVID");
        let health = text(&host.command(&["healthcheck"])?.output()?);
        Ok(health.contains("svid_unusable").then_some(()))
    })
    .await?;
    let next = cluster.authority(node, "x509", "prepare", "")?;
    // The new date causes a renewal too, which may come between the activation and the taint.
    let renewals = || host.log().matches("rotated agent SVID").count();
    let before = renewals();
    cluster.authority(node, "x509", "activate", &next)?;
    cluster.authority(node, "x509", "taint", old)?;
    eventually("the agent's own new SVID", LIMIT, || async {
        Ok((renewals() > before).then_some(()))
    })
    .await
    .with_context(|| host.log())?;

    let revoke = || {
        cluster.cli(
            node,
            &["localauthority", "x509", "revoke", "-authorityID", old],
        )
    };
    // Repeatedly, because a report counts only some time after the last signature of the authority.
    let began = Instant::now();
    let mut ticks = tokio::time::interval(Duration::from_millis(500));
    for number in (0..).take_while(|_| began.elapsed() < Duration::from_secs(10)) {
        ticks.tick().await;
        until_reported(&cluster, &host, &format!("report-{number}"))?;
        let refused = text(&revoke()?);
        ensure!(refused.contains("1 holder"), "{refused}");
    }
    host.set_clock(0)?;
    serves(&host, &["spiffe://example.org/web"]).await?;
    eventually("the revocation", LIMIT, || async {
        Ok(revoke()?.status.success().then_some(()))
    })
    .await
}

#[tokio::test]
async fn revoke_host_is_ahead_waits() -> anyhow::Result<()> {
    revoke_waits(Also::Nothing).await
}

#[tokio::test]
async fn revoke_host_restarts_ahead_waits() -> anyhow::Result<()> {
    revoke_waits(Also::Restart).await
}

#[tokio::test]
async fn revoke_host_without_prefetch_restarts_ahead_waits() -> anyhow::Result<()> {
    revoke_waits(Also::RestartWithoutPrefetch).await
}

#[tokio::test]
async fn revoke_entry_is_replaced_while_host_is_ahead_waits() -> anyhow::Result<()> {
    revoke_waits(Also::NewEntry).await
}

#[tokio::test]
async fn revoke_entry_returns_after_host_restarts_ahead_waits() -> anyhow::Result<()> {
    revoke_waits(Also::RestartWithoutEntry).await
}
