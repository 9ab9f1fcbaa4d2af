//! Hosts that are refused or shut down.

use anyhow::ensure;
use chancery_api::chancery::inspect::v1::SearchRequest;
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, eventually};
use chancery_tests::conditions::find;
use chancery_tests::host::Host;
use chancery_tests::tls::connect_admin;
use rustix::process::{Signal, kill_process};

use super::{LIMIT, start};
use crate::audit::run;

async fn join(cluster: &Cluster, name: &str) -> anyhow::Result<Agent> {
    let node = &cluster.nodes()[0];
    let token = cluster.token_for(node, Some(name)).await?;
    Agent::attest(&node.api, &cluster.trust()?, &token, None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_hosts_with_replaced_svids_are_named_until_back_or_removed() -> anyhow::Result<()> {
    let cluster = start(3)?;
    let [first, second, _] = cluster.nodes() else {
        anyhow::bail!("three nodes")
    };
    let names = ["/returns", "/joins-again", "/banned", "/evicted"];
    let mut current = Vec::new();
    for name in names {
        let old = join(&cluster, name).await?;
        let channel = old.connect(&first.api).await?;
        let new = old.renew(channel.clone()).await?;
        new.post_status(new.connect(&first.api).await?).await?;
        eventually("a refusal", LIMIT, || async {
            let status = old.sync(channel.clone()).await.err();
            Ok(status.filter(|status| status.code() == tonic::Code::PermissionDenied))
        })
        .await?;
        current.push(new);
    }
    eventually("all names", LIMIT, || async {
        let condition = find(&cluster.status(second)?, "hosts_refused");
        Ok(condition.filter(|found| {
            names
                .iter()
                .all(|name| found["cause"].to_string().contains(name))
        }))
    })
    .await?;

    join(&cluster, "/joins-again").await?;
    run(&cluster, first, "agent ban -spiffeID banned")?;
    run(&cluster, first, "agent evict -spiffeID evicted")?;
    let channel = current[0].connect(&second.api).await?;
    eventually("the end of the condition", LIMIT, || async {
        current[0].sync(channel.clone()).await?;
        Ok(find(&cluster.status(second)?, "hosts_refused")
            .is_none()
            .then_some(()))
    })
    .await
}

/// The tests of `hosts_vanished` in `chancery-inspect` begin with these contacts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contact_agent_ended_has_stopped_only_after_sigterm() -> anyhow::Result<()> {
    let cluster = start(1)?;
    let client = InspectClient::new(connect_admin(&cluster.nodes()[0].admin_socket).await?);
    let contact = |is_connected: bool| {
        let client = &client;
        eventually("the contact", LIMIT, move || async move {
            let listed = client.clone().list_hosts(SearchRequest::default()).await?;
            let contact = listed.get_ref().hosts.first().and_then(|host| host.contact);
            Ok(contact.filter(|contact| contact.is_connected == is_connected))
        })
    };
    let mut host = Host::start(&cluster).await?;
    host.serves().await?;
    contact(true).await?;
    kill_process(host.pid()?, Signal::TERM)?;
    ensure!(host.ends().await?.success());
    ensure!(contact(false).await?.has_stopped, "{}", host.log());

    host.run_agent(&[])?;
    contact(true).await?;
    host.kill()?;
    ensure!(!contact(false).await?.has_stopped);
    Ok(())
}
