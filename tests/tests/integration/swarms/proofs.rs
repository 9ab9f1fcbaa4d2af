//! Proof tokens that somebody has recorded and sends again.

use chancery_identity::swarm::{MINT_METHOD, RENEW_METHOD};
use chancery_identity::wpt::request_hash;
use prost::Message;
use rustix::process::Signal;

use super::*;

impl Agent {
    pub(super) fn bound_proof(
        &self,
        method: &str,
        request: &impl Message,
    ) -> anyhow::Result<Option<api::Proof>> {
        let (wit, hash) = (
            self.identity.wit.clone(),
            request_hash(method, &request.encode_to_vec()),
        );
        let wpt = self.key.prove_request(&wit, SERVER, now() + 60, hash)?;
        Ok(Some(api::Proof { wit, wpt }))
    }

    /// Renews with a bound proof, and returns the request that has succeeded.
    async fn renew_bound(
        &self,
        client: &MinterClient<Channel>,
        kind: api::Kind,
    ) -> anyhow::Result<api::RenewRequest> {
        eventually("a renewal", LIMIT, || async {
            let mut request = api::RenewRequest {
                kinds: vec![kind.into()],
                ..api::RenewRequest::default()
            };
            request.proof = self.bound_proof(RENEW_METHOD, &request)?;
            client.clone().renew(request.clone()).await?;
            Ok(Some(request))
        })
        .await
    }
}

/// The request with a key of somebody else.
fn with_other_key(request: &api::RenewRequest) -> anyhow::Result<api::RenewRequest> {
    let key = WitKey::generate(WitKeyType::EcP256)?;
    Ok(api::RenewRequest {
        public_key: key.public_key().spki_der().to_vec(),
        ..request.clone()
    })
}

/// A scene, an agent, and a client without a certificate for each node, the leader first.
async fn start() -> anyhow::Result<(Scene, Agent, Vec<MinterClient<Channel>>)> {
    let scene = Scene::start("memory", |_| {}).await?;
    let mut nodes = scene.cluster.nodes().to_vec();
    let leader = scene.cluster.leader(&nodes[0]).await?;
    nodes.sort_by_key(|node| node.id != leader);
    let supervisor = scene.client(&nodes[0], Some(SUPERVISOR)).await?;
    let agent = mint(&supervisor, 1, request("t")).await?.remove(0);
    let mut clients = Vec::new();
    for node in &nodes {
        clients.push(scene.client(node, None).await?);
    }
    Ok((scene, agent, clients))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renew_bound_proof_on_another_node_gains_nothing() -> anyhow::Result<()> {
    let (scene, agent, mut clients) = start().await?;
    let recorded = agent.renew_bound(&clients[1], api::Kind::Wit).await?;
    let other_kind = api::RenewRequest {
        kinds: vec![api::Kind::Wag.into()],
        ..recorded.clone()
    };
    for changed in [with_other_key(&recorded)?, other_kind] {
        refused(
            clients[2].renew(changed).await,
            Code::Unauthenticated,
            "another request",
        )?;
    }
    let as_parent = api::MintRequest {
        parent: recorded.proof,
        ..request("")
    };
    refused(
        mint(&clients[2], 1, as_parent).await,
        Code::Unauthenticated,
        "another request",
    )?;
    // An exact copy would return a bearer token.
    let recorded = agent.renew_bound(&clients[1], api::Kind::Wag).await?;
    refused(
        clients[2].renew(recorded).await,
        Code::Unauthenticated,
        "used before",
    )?;

    let (cluster, node) = (&scene.cluster, &scene.cluster.nodes()[0]);
    let shown = cluster.json(node, &["swarm", "update", "s", "-requireBoundProofs"])?;
    // An older client does not know the field.
    let mut admin = admin(node).await?;
    let swarm = admin
        .get_swarm(api::GetSwarmRequest { name: "s".into() })
        .await?
        .into_inner();
    let template = swarm.template.map(|template| api::Template {
        require_bound_proofs: None,
        ..template
    });
    let revision = swarm.revision;
    admin
        .update_swarm(api::UpdateSwarmRequest { template, revision })
        .await?;
    ensure!(shown["template"]["require_bound_proofs"] == true, "{shown}");
    refused(
        mint(&clients[1], 1, agent.children()?).await,
        Code::PermissionDenied,
        "requires proof tokens",
    )?;
    let key = WitKey::generate(WitKeyType::EcP256)?;
    let mut children = api::MintRequest {
        public_keys: vec![key.public_key().spki_der().to_vec()],
        ..request("")
    };
    children.parent = agent.bound_proof(MINT_METHOD, &children)?;
    clients[1].mint(children).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renew_unbound_proof_works_once_even_if_the_leader_dies() -> anyhow::Result<()> {
    let (scene, agent, mut clients) = start().await?;
    for seconds in [60, 300] {
        let recorded = agent.renew_unbound(&clients[1], seconds).await?;
        for at in [0, 2] {
            let replayed = clients[at].renew(with_other_key(&recorded)?).await;
            refused(replayed, Code::Unauthenticated, "used before")?;
        }
    }

    let usual = agent.renew_unbound(&clients[0], 60).await?;
    let long_lived = agent.renew_unbound(&clients[0], 300).await?;
    let leader = scene.cluster.leader(&scene.cluster.nodes()[0]).await?;
    scene.cluster.signal(&leader, Signal::KILL.as_raw())?;
    agent.renew_unbound(&clients[1], 60).await?;
    let replayed = clients[1].renew(with_other_key(&usual)?).await;
    refused(replayed, Code::Unavailable, "used before this leader began")?;
    let replayed = clients[2].renew(with_other_key(&long_lived)?).await;
    refused(replayed, Code::Unauthenticated, "used before")
}
