//! Hosts and departments that return after their SVIDs have expired.

use anyhow::{Context as _, ensure};
use chancery_api::chancery::returns::v1::GetWindowRequest;
use chancery_api::chancery::returns::v1::returns_client::ReturnsClient;
use chancery_base::environment;
use chancery_client::attest::last_svid;
use chancery_client::credentials::{self, Svid};
use chancery_client::proxy::Proxy;
use chancery_client::servers::Servers;
use chancery_client::state::{self, Kept};
use chancery_client::tls::{ClientIdentity, Credential as _};
use chancery_tests::cluster::{Cluster, Options, eventually};
use rustls::sign::CertifiedKey;

use super::super::{LIMIT, Terminal as _};
use super::{department, host, trusts, until};

const RETURNS: &str = "[agents]\nreturn_within = '1h'\n";
const CHANGES: &str = "audit search -log admin -limit 0 -output json";

fn root(agent_ttl: &str, more: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        extra: &format!(
            "[issuance]\nagent_ttl = '{agent_ttl}'\ndefault_x509_svid_ttl = '{agent_ttl}'\n{more}"
        ),
        ..Options::default()
    })
}

fn stored(file: &std::path::Path) -> anyhow::Result<Svid> {
    match state::parse(&std::fs::read(file)?) {
        Ok(Kept::Agent(state)) => Ok(state.svid),
        other => anyhow::bail!("{other:?}"),
    }
}

/// Returns as whoever has this chain and this key. The result is the error, or "returned".
async fn present(root: &Cluster, chain: &Svid, key: &Svid) -> anyhow::Result<String> {
    let certified = |svid: &Svid| {
        ClientIdentity {
            chain: svid.chain.clone(),
            key: svid.key.to_vec(),
        }
        .certified_key()
    };
    let last = CertifiedKey::new(certified(chain)?.cert.clone(), certified(key)?.key.clone());
    let trust = root.trust()?;
    let servers = Servers::new(
        vec![root.nodes()[0].api.clone()],
        Some(trust.clone()),
        Proxy::default(),
    )?;
    let returned = last_svid::attest(
        &servers,
        last.into(),
        None,
        credentials::generate()?,
        &trust.trust_domain,
    )
    .await;
    Ok(returned.map_or_else(|error| error.to_string(), |_| "returned".to_owned()))
}

async fn ends_with(root: &Cluster, svid: &Svid, wanted: &str) -> anyhow::Result<()> {
    eventually(wanted, LIMIT, || async {
        let result = present(root, svid, svid).await?;
        ensure!(result.contains(wanted), "{result}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test]
async fn return_after_outage_of_the_root_needs_no_token() -> anyhow::Result<()> {
    let mut root = root("10s", RETURNS)?;
    let shop = department(&root, "shop", "", 1).await?;
    let (running, mut off) = (host(&root, "@/a").await?, host(&root, "@/b").await?);
    until(&root, CHANGES, r#""member":{"#).await?;
    off.kill()?;
    root.signal("1", 9)?;
    let expired_at = environment::now() + 11;
    eventually("the expiry", LIMIT, || async {
        Ok((environment::now() > expired_at).then_some(()))
    })
    .await?;
    let old = stored(&off.state())?;

    root.restart("all", &[])?;
    off.run_agent(&[])?;
    for host in [&running, &off] {
        trusts(host, &[]).await?;
    }
    root.ok("department update shop -dnsSuffix back.test")?;
    until(&shop, "department show shop", "back.test").await?;
    let changes = root.ok(CHANGES)?;
    ensure!(
        changes
            .lines()
            .any(|line| line.contains("return_agent") && line.contains(&old.id)),
        "{changes}"
    );

    off.kill()?;
    let forged = present(&root, &stored(&off.state())?, &old).await?;
    ensure!(forged.contains("did not sign the challenge"), "{forged}");
    ends_with(&root, &old, "not its last SVID").await
}

#[tokio::test]
async fn return_after_restore_waits_for_an_administrator() -> anyhow::Result<()> {
    let mut root = root("10s", RETURNS)?;
    let mut host = host(&root, "@/a").await?;
    let (file, node) = (root.dir().join("backup"), root.nodes()[0].clone());
    root.ok(&format!("backup save -file {}", file.display()))?;
    let saved_at = environment::now();
    eventually("an SVID that the backup lacks", LIMIT, || async {
        Ok((stored(&host.state())?.issued_at > saved_at).then_some(()))
    })
    .await?;
    host.kill()?;
    root.signal("1", 9)?;
    std::fs::rename(&node.data_dir, root.dir().join("lost"))?;
    until(
        &root,
        &format!(
            "backup restore -config {} -file {} -acceptIncompleteLog",
            node.config.display(),
            file.display()
        ),
        "",
    )
    .await?;
    root.restart("all", &[])?;

    let last = stored(&host.state())?;
    ends_with(&root, &last, "allow-returns").await?;
    ensure!(root.status(&node)?.to_string().contains("returns_paused"));
    root.ok("agent allow-returns")?;
    ensure!(!root.status(&node)?.to_string().contains("returns_paused"));
    until(&root, CHANGES, "returns_allowed").await?;
    ends_with(&root, &last, "returned").await?;
    root.ok(&format!("agent ban -spiffeID {}", last.id))?;
    ends_with(&root, &last, "PermissionDenied").await
}

#[tokio::test]
async fn return_by_default_only_members_of_enrolled_clusters_may() -> anyhow::Result<()> {
    let root = root("1h", "")?;
    let host = host(&root, "@/a").await?;
    ends_with(&root, &stored(&host.state())?, "returns are off").await?;

    let mut shop = department(&root, "shop", "", 1).await?;
    let id = shop.add(&[])?;
    let file = shop.node(&id)?.data_dir.join("upstream").join(state::NAME);
    let disk = eventually("an attestation", LIMIT, || async {
        stored(&file).map(Some)
    })
    .await?;
    ends_with(&root, &disk, "returned").await?;
    root.ok("department update shop -returnWithin 0s")?;
    ends_with(&root, &disk, "returns are off").await?;
    root.ok("department update shop -returnWithin 1h")?;
    ends_with(&root, &disk, "returned").await?;
    shop.ok(&format!("cluster remove {id}"))
        .with_context(|| shop.logs())?;
    ends_with(&root, &disk, "not a known member").await?;

    // Its SVID is still valid.
    let svid = stored(&file)?;
    let identity = ClientIdentity {
        chain: svid.chain,
        key: svid.key.to_vec(),
    };
    let channel =
        chancery_tests::tls::connect(&root.nodes()[0].api, &root.trust()?, Some(&identity), None)
            .await?;
    let window = ReturnsClient::new(channel)
        .get_window(GetWindowRequest {})
        .await;
    let status = window.err().context("the removed node is admitted")?;
    ensure!(status.code() == tonic::Code::PermissionDenied, "{status}");
    Ok(())
}
