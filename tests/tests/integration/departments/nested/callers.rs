//! SVIDs that a cluster must not accept, or no longer.

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::entry::v1::CountEntriesRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::server::svid::v1::NewDownstreamX509caRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_tests::cluster::eventually;

use super::super::{LIMIT, Terminal as _};
use super::{channel_as, department, root};

#[tokio::test]
async fn new_downstream_ca_namesake_of_a_department_at_the_root_is_refused() -> anyhow::Result<()> {
    let root = root()?;
    let shop = department(&root, "shop", "-allowDownstream", 1).await?;
    shop.ok("department create lab -prefix /shop/lab")?;
    shop.ok(&format!(
        "department enrol lab -sharedTrustDomain -write {}",
        shop.dir().join("lab.json").display()
    ))?;
    let channel = channel_as(&root, "-spiffeID @/chancery/departments/lab", &shop).await?;

    let request = NewDownstreamX509caRequest {
        csr: chancery_client::credentials::generate()?.csr,
        ..Default::default()
    };
    let signed = SvidClient::new(channel)
        .new_downstream_x509ca(request)
        .await;

    let status = signed.err().context("it got a CA")?;
    ensure!(status.code() == tonic::Code::PermissionDenied, "{status}");
    Ok(())
}

#[tokio::test]
async fn revoke_authority_ends_the_rights_of_open_connections() -> anyhow::Result<()> {
    let cluster = root()?;
    let client = EntryClient::new(channel_as(&cluster, "-spiffeID @/boss -admin", &cluster).await?);
    let count = || async {
        client
            .clone()
            .count_entries(CountEntriesRequest::default())
            .await
    };
    let id = |line: &str, field: &str| {
        anyhow::Ok(
            cluster.value(line)?[field]["authority_id"]
                .as_str()
                .context("no ID")?
                .to_owned(),
        )
    };
    let old = id("localauthority x509 show", "active")?;
    let new = id("localauthority x509 prepare", "prepared_authority")?;
    cluster.ok(&format!("localauthority x509 activate -authorityID {new}"))?;
    cluster.ok(&format!("localauthority x509 taint -authorityID {old}"))?;
    count().await?;
    cluster.ok(&format!(
        "localauthority x509 revoke -authorityID {old} -force"
    ))?;
    eventually("a refusal", LIMIT, || async { Ok(count().await.err()) }).await?;
    Ok(())
}
