//! A ban takes effect in calls that have already been authorized.

use anyhow::{Context as _, ensure};
use chancery_api::google::rpc;
use chancery_api::spire::api::server::agent::v1::BanAgentRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::server::entry::v1::{
    GetAuthorizedEntriesRequest, SyncAuthorizedEntriesRequest,
};
use chancery_api::spire::api::types::PermissionDeniedDetails;
use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually};
use chancery_tests::tls::connect_admin;
use prost::Message as _;
use tonic::{Code, Status};

use super::{create_all, id};

async fn attest(cluster: &Cluster, node: &Node) -> anyhow::Result<Agent> {
    let token = cluster.token(node).await?;
    Agent::attest(&node.api, &cluster.trust()?, &token, None).await
}

async fn ban(node: &Node, agent: &Agent) -> anyhow::Result<()> {
    let mut client = AgentClient::new(connect_admin(&node.admin_socket).await?);
    let request = BanAgentRequest {
        id: id(agent.path()),
    };
    client.ban_agent(request).await?;
    Ok(())
}

/// Fails unless the answer is the typed denial that makes a banned agent drop its SVID.
fn check_banned<T: std::fmt::Debug>(what: &str, answer: Result<T, Status>) -> anyhow::Result<()> {
    let status = match answer {
        Err(status) => status,
        Ok(answer) => anyhow::bail!("{what}: a banned agent received {answer:?}"),
    };
    ensure!(
        status.code() == Code::PermissionDenied,
        "{what}: {status:?}"
    );
    let details = rpc::Status::decode(status.details())?.details;
    let detail = details.first().context("no typed detail")?;
    let detail = PermissionDeniedDetails::decode(detail.value.as_slice())?;
    ensure!(detail.reason() == Reason::AgentBanned, "{what}: {detail:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ban_during_read_barrier_denies_waiting_calls() -> anyhow::Result<()> {
    // With a limit of 0 s every answer waits for a read barrier after the authorization check.
    let mut cluster = Cluster::start(&Options {
        extra: "[issuance]\nstale_issuance_limit = \"0s\"\n",
        ..Options::default()
    })?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let slow = cluster.nodes().iter().find(|n| n.id != leader);
    let slow = slow.context("a follower")?.id.clone();
    cluster.restart(&slow, &[("CHANCERY_FAULT_HOLD_APPLY_MS", "2500")])?;
    let (leader, slow) = (cluster.node(&leader)?.clone(), cluster.node(&slow)?.clone());
    let (one, other) = (
        attest(&cluster, &leader).await?,
        attest(&cluster, &leader).await?,
    );
    let entries = [&one, &other].map(|agent| cluster.entry(agent.path(), "/w"));
    create_all(&leader, entries.into()).await?;
    // The slow node knows both agents; their connections stay open.
    let mut channels = Vec::new();
    for agent in [&one, &other] {
        let channel = eventually("the agent at the slow node", LIMIT, || async {
            let channel = agent.connect(&slow.api).await?;
            let entries = agent.sync(channel.clone()).await?;
            Ok((entries.len() == 1).then_some(channel))
        });
        channels.push(channel.await?);
    }

    // Each ban is acknowledged after a second, before the slow node has applied it.
    let (a, b) = tokio::join!(ban(&leader, &one), ban(&leader, &other));
    a?;
    b?;
    let mut entries = EntryClient::new(channels[0].clone());
    let (whole, synced) = tokio::join!(
        entries.get_authorized_entries(GetAuthorizedEntriesRequest::default()),
        other.sync(channels[1].clone()),
    );
    check_banned("GetAuthorizedEntries", whole)?;
    check_banned("SyncAuthorizedEntries", synced)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ban_during_entry_sync_denies_next_request() -> anyhow::Result<()> {
    let cluster = super::one_node("", &[])?;
    let node = &cluster.nodes()[0];
    let agent = attest(&cluster, node).await?;
    let entries = (0..501).map(|n| cluster.entry(agent.path(), &format!("/w/{n}")));
    let ids = create_all(node, entries.collect()).await?;

    let (requests, outgoing) = tokio::sync::mpsc::channel(4);
    let ask = |ids: Vec<String>| {
        requests.send(SyncAuthorizedEntriesRequest {
            output_mask: None,
            ids,
        })
    };
    ask(Vec::new()).await?;
    let stream = tokio_stream::wrappers::ReceiverStream::new(outgoing);
    let mut client = EntryClient::new(agent.connect(&node.api).await?);
    let mut answers = client.sync_authorized_entries(stream).await?.into_inner();
    let mut revisions = 0;
    while revisions < ids.len() {
        let page = answers.message().await?.context("a page of revisions")?;
        revisions += page.entry_revisions.len();
    }
    ask(ids[..1].to_vec()).await?;
    let page = answers.message().await?.context("an entry")?;
    ensure!(page.entries.len() == 1, "{page:?}");

    ban(node, &agent).await?;
    ask(ids[1..2].to_vec()).await?;
    check_banned("the next entry of a sync", answers.message().await)
}
