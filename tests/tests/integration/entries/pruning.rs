//! Expired entries and agents are pruned, with SPIRE's log messages.

use anyhow::ensure;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::agent::v1::{
    BanAgentRequest, CountAgentsRequest, CreateJoinTokenRequest, GetAgentRequest,
};
use chancery_api::spire::api::types;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{LIMIT, eventually};
use chancery_tests::tls::connect_admin;
use tonic::Code;

use super::{Cursor, create_all, id, one_node, selector};

const PACE: (&str, &str) = ("CHANCERY_FAULT_PRUNE_EVERY_MS", "100");

fn entry(name: &str, expires_at: i64) -> types::Entry {
    types::Entry {
        id: name.into(),
        parent_id: id("/p"),
        spiffe_id: id(&format!("/{name}")),
        selectors: vec![selector("unix", "uid:1")],
        expires_at,
        ..Default::default()
    }
}

#[tokio::test]
async fn entry_prune_removes_only_expired_entries() -> anyhow::Result<()> {
    let cluster = one_node("", &[PACE])?;
    let node = &cluster.nodes()[0];
    // More entries than one command holds.
    let expired = (0..300).map(|n| entry(&format!("expired-{n}"), 1_000 + n));
    let stay = [entry("never", 0), entry("future", 4_000_000_000)];
    create_all(node, stay.into_iter().chain(expired).collect()).await?;
    eventually("the removal of expired entries", LIMIT, || async {
        let left = Cursor::new(None, 500).finish(node).await?;
        Ok((left == ["never", "future"]).then_some(()))
    })
    .await?;
    let line = "Pruned an expired registration spiffe_id=\"spiffe://example.org/expired-0\" \
                parent_id=\"spiffe://example.org/p\" entry_id=\"expired-0\"";
    node.logged(line).await?;
    Ok(())
}

#[tokio::test]
async fn agent_prune_evicts_expired_agents_and_keeps_banned_ones() -> anyhow::Result<()> {
    let extra =
        "[issuance]\nagent_ttl = \"5s\"\n[agents]\nprune_expired_for = \"1s\"\nprune_tofu = true\n";
    let cluster = one_node(extra, &[PACE])?;
    let node = &cluster.nodes()[0];
    let mut agents = AgentClient::new(connect_admin(&node.admin_socket).await?);
    let request = CreateJoinTokenRequest {
        ttl: 600,
        agent_id: id("/host"),
        ..Default::default()
    };
    let token = agents.create_join_token(request).await?.into_inner().value;
    let offline = Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    let token = cluster.token(node).await?;
    let banned = Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    let ban = BanAgentRequest {
        id: id(banned.path()),
    };
    agents.ban_agent(ban).await?;

    let get = |agent: &Agent| GetAgentRequest {
        id: id(agent.path()),
        output_mask: None,
    };
    eventually("the eviction", LIMIT, || async {
        match agents.clone().get_agent(get(&offline)).await {
            Err(status) if status.code() == Code::NotFound => Ok(Some(())),
            answer => answer.map(|_| None).map_err(Into::into),
        }
    })
    .await?;
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    ensure!(
        i64::try_from(now.as_secs())? > offline.svid.expires_at,
        "the agent was evicted before its SVID expired"
    );
    ensure!(
        Cursor::new(None, 500).finish(node).await?.is_empty(),
        "its alias entry was not deleted with it"
    );
    let left = agents.get_agent(get(&banned)).await?.into_inner();
    ensure!(
        left.banned,
        "the banned agent's record was removed: {left:?}"
    );
    let count = agents.count_agents(CountAgentsRequest::default()).await?;
    ensure!(count.into_inner().count == 1);

    let banned = format!(
        "Agent banned spiffe_id=spiffe://example.org{}",
        banned.path()
    );
    let alias = format!(
        "Cascade-deleted registration entry on attested node deletion \
         spiffe_id=\"spiffe://example.org/host\" parent_id=\"spiffe://example.org{}\"",
        offline.path()
    );
    for line in [
        "Periodic prune of expired nodes started retry_interval=\"100ms\" expired_for=\"1s\" include_tofu=true",
        "Pruned expired agents count=1",
        &banned,
        &alias,
    ] {
        node.logged(line).await?;
    }
    Ok(())
}
