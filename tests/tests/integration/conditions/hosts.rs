//! Hosts that are refused or shut down.

use anyhow::{Context as _, ensure};
use chancery_api::chancery::inspect::v1::SearchRequest;
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::watch::v1::SubscribeRequest;
use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_api::spire::api::server::agent::v1::PostStatusRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_client::attest::last_svid;
use chancery_client::credentials;
use chancery_client::proxy::Proxy;
use chancery_client::servers::Servers;
use chancery_client::tls::{ClientIdentity, Credential as _};
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, eventually, text};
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

/// Tries to return with the agent's SVID, in which `id` replaces its ID. Returns are off.
async fn fail_to_return(cluster: &Cluster, agent: &Agent, id: &str) -> anyhow::Result<()> {
    let mut chain = agent.svid.chain.clone();
    let at = chain[0]
        .windows(id.len())
        .position(|part| part == agent.svid.id.as_bytes())
        .context("its ID")?;
    chain[0][at..at + id.len()].copy_from_slice(id.as_bytes());
    let last = ClientIdentity {
        chain,
        key: agent.svid.key.clone(),
    }
    .certified_key()?;
    let servers = Servers::new(
        vec![cluster.nodes()[0].api.clone()],
        Some(agent.trust.clone()),
        Proxy::default(),
    )?;
    let returned = last_svid::attest(
        &servers,
        last,
        None,
        credentials::generate()?,
        &agent.trust.trust_domain,
    )
    .await;
    ensure!(returned.is_err_and(|error| last_svid::is_refusal(&error)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_refused_hosts_are_named_until_back_or_removed() -> anyhow::Result<()> {
    let cluster = start(3)?;
    let [first, second, _] = cluster.nodes() else {
        anyhow::bail!("three nodes")
    };
    let late = join(&cluster, "/late").await?;
    let impersonated = join(&cluster, "/impersonated").await?;
    fail_to_return(&cluster, &late, &impersonated.svid.id).await?;
    fail_to_return(&cluster, &late, &late.svid.id).await?;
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
        // That stream may have been admitted before the SVID was replaced. A real host calls again.
        ensure!(old.sync(channel).await.is_err());
        current.push(new);
    }
    let said = eventually("all names", LIMIT, || async {
        let said = cluster.status(second)?["conditions"].to_string();
        ensure!(names.iter().all(|name| said.contains(name)), "{said}");
        Ok(Some(said))
    })
    .await?;
    ensure!(
        said.contains("/late") && !said.contains("/impersonated"),
        "{said}"
    );

    run(&cluster, first, "agent evict -spiffeID late")?;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_old_chancery_agent_is_named() -> anyhow::Result<()> {
    let cluster = start(1)?;
    let node = &cluster.nodes()[0];
    for (name, version) in [("/stock", "0.3.0"), ("/forgotten", "chancery-0.3.0")] {
        let agent = join(&cluster, name).await?;
        let channel = agent.connect(&node.api).await?;
        let request = PostStatusRequest {
            agent_version: version.into(),
            ..PostStatusRequest::default()
        };
        AgentClient::new(channel.clone())
            .post_status(request)
            .await?;
        agent.sync(channel).await?;
    }
    let said = cluster.condition(node, "agents_too_old").await?.to_string();
    ensure!(
        said.contains("/forgotten") && !said.contains("/stock"),
        "{said}"
    );
    ensure!(said.contains("release is 0.3"), "{said}");
    Ok(())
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_list_after_a_restart_finds_offline_hosts_by_their_last_address() -> anyhow::Result<()>
{
    let mut cluster = start(1)?;
    let node = cluster.nodes()[0].clone();
    join(&cluster, "/resting").await?;
    let moved = Agent {
        source: Some([127, 0, 0, 2].into()),
        ..join(&cluster, "/moved").await?
    };
    moved.post_status(moved.connect(&node.api).await?).await?;
    eventually("the record of the new address", LIMIT, || async {
        let is_record = |series: &str| {
            series.starts_with("chancery_proposals_total")
                && series.contains("activate_agents")
                && series.contains("applied")
        };
        Ok((node.metric(is_record)? > 0.0).then_some(()))
    })
    .await?;
    cluster.restart(&node.id, &[])?;
    for (address, found, other) in [
        ("127.0.0.1", "resting", "moved"),
        ("127.0.0.2", "moved", "resting"),
    ] {
        let listed = text(&cluster.cli(&node, &["host", "list", address])?);
        ensure!(
            listed.contains(found) && !listed.contains(other),
            "{listed}"
        );
    }
    Ok(())
}

/// The agent of 0.5.0 sets `without_bundles` in its notice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contact_notice_without_bundles_has_stopped() -> anyhow::Result<()> {
    let cluster = start(1)?;
    let node = &cluster.nodes()[0];
    let notice = SubscribeRequest {
        is_stopping: true,
        without_bundles: true,
        ..SubscribeRequest::default()
    };
    let agent = join(&cluster, "/old").await?;
    WatchClient::new(agent.connect(&node.api).await?)
        .subscribe(futures::stream::iter([notice]))
        .await?;
    let listed = InspectClient::new(connect_admin(&node.admin_socket).await?)
        .list_hosts(SearchRequest::default())
        .await?;
    let contact = listed.get_ref().hosts.first().and_then(|host| host.contact);
    ensure!(contact.is_some_and(|contact| contact.has_stopped));
    Ok(())
}
