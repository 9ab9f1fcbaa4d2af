//! Unused join tokens stay secret, and one department cannot use up what all need.

use anyhow::{Context as _, ensure};
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::chancery::swarm::v1::{RevokeRequest, UnrevokeRequest};
use chancery_api::spire::api::server::entry::v1::BatchUpdateEntryRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types::{Entry, EntryMask};
use chancery_client::tls::ClientIdentity;
use chancery_raft_store::model::Revocation;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, Options};
use chancery_tests::tls::{connect, connect_admin};
use futures::{StreamExt as _, TryStreamExt as _};

use super::Terminal as _;
use super::issuer::Issuer;

fn start(extra: &str) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra,
        ..Options::default()
    })?;
    cluster.ok("department create a")?;
    cluster.ok("department create b")?;
    Ok(cluster)
}

#[tokio::test]
async fn batch_update_entry_by_editor_reveals_no_token_and_no_foreign_entry() -> anyhow::Result<()>
{
    let cluster = start("")?;
    let (api, trust) = (&cluster.nodes()[0].api, cluster.trust()?);
    cluster.register("-parentID @/a/host -spiffeID @/a/ci")?;
    cluster.ok("role bind editor -spiffeID @/a/ci -department a")?;
    let agent = Agent::attest(api, &trust, &cluster.join_token("@/a/host")?, None).await?;
    let mut svids = agent.round(api).await?.into_iter();
    let svid = svids
        .find(|svid| svid.id.ends_with("/ci"))
        .context("the SVID")?;
    let identity = ClientIdentity {
        chain: svid.chain,
        key: svid.key,
    };
    let token = cluster.join_token("@/a/next")?;
    let alias = cluster.value("entry show -spiffeID @/a/next")?;

    let mut editor = EntryClient::new(connect(api, &trust, Some(&identity), None).await?);
    let update = |id: &str, parent_id| BatchUpdateEntryRequest {
        entries: vec![Entry {
            id: id.into(),
            hint: "changed".into(),
            ..cluster.entry("/a/x", "/a/next")
        }],
        input_mask: Some(EntryMask {
            hint: true,
            parent_id,
            ..EntryMask::default()
        }),
        output_mask: None,
    };
    let id = alias["entries"][0]["id"].as_str().context("its ID")?;

    // With another parent, its selector still has the token.
    for parent_id in [false, true] {
        let updated = editor.batch_update_entry(update(id, parent_id)).await?;
        let updated = format!("{:?}", updated.into_inner());
        ensure!(
            updated.contains("changed") && !updated.contains(&token),
            "{updated}"
        );
    }

    // The size of a response must not show that a foreign entry exists.
    let selector = format!("-selector unix:path:{}", "x".repeat(2_000));
    let foreign = cluster.register(&format!("-parentID @/b/host -spiffeID @/b/db {selector}"))?;
    let mut repeated = update(&foreign, false);
    repeated.entries = vec![repeated.entries.remove(0); 4_000];
    editor.batch_update_entry(repeated).await?;
    Ok(())
}

#[tokio::test]
async fn swarm_revoke_at_limit_of_department_works_for_others() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let cluster = start(&issuer.config(&["editor", "viewer"]))?;
    let node = &cluster.nodes()[0];
    let own = issuer.job(&cluster, "editor", "editor -department a")?;
    let other = issuer.job(&cluster, "viewer", "editor -department b")?;
    // A revocation lasts for one lifetime, and none may end during the test.
    own.ok("swarm create a.bots -kind x509 -ttl 1h")?;
    other.ok("swarm create b.bots -kind x509")?;
    let mut admin = SwarmsClient::new(connect_admin(&node.admin_socket).await?);
    let revoke = |task: u64| {
        let mut admin = admin.clone();
        let request = RevokeRequest {
            swarm: "a.bots".into(),
            task: format!("t{task}"),
            ..RevokeRequest::default()
        };
        async move { admin.revoke(request).await.map(drop) }
    };
    let tasks = futures::stream::iter(0..Revocation::COUNT_OF_DEPARTMENT_MAX);
    tasks
        .map(revoke)
        .buffer_unordered(32)
        .try_collect::<()>()
        .await?;
    let withdrawal = UnrevokeRequest {
        swarm: "a.bots".into(),
        task: "t0".into(),
        ..UnrevokeRequest::default()
    };
    admin.unrevoke(withdrawal).await?;

    own.refused("swarm revoke a.bots -task more", "department a has")?;
    own.refused("swarm create a.more -kind x509", "department a has")?;
    cluster.condition(node, "revocation_limit_reached").await?;
    other.ok("swarm revoke b.bots -unknown -task more")?;
    cluster.ok("swarm revoke a.bots -unknown -task more")?;
    own.ok("swarm revoke a.bots -all -yes").map(drop)
}
