//! A minter extends its agents with a fresh token of their user.

use chancery_identity::swarm::RENEW_METHOD;
use chancery_tests::cluster::text;
use serde_json::json;

use super::access_tokens::part;
use super::*;
use crate::departments::issuer::Issuer;

const OTHER: &str = "spiffe://example.org/other";

/// The swarm `s` with two minters, and users who can also sign in.
async fn scene(provider: &Issuer) -> anyhow::Result<Scene> {
    let url = &provider.url;
    let people =
        format!("[[sign_in.people]]\nname = 'corp'\nissuer = '{url}'\nclient_id = 'agents'");
    Scene::start_with("memory", Some(&people), |template| {
        template.minters.push(OTHER.into());
        template.users = Some(api::Users {
            issuer: url.clone(),
            audience: "agents".into(),
            ..api::Users::default()
        });
    })
    .await
}

fn token(provider: &Issuer, user: &str, scope: &str, expires_at: i64) -> anyhow::Result<String> {
    provider.sign(json!({"iss": provider.url, "aud": "agents", "sub": user, "iat": now(), "exp": expires_at, "scope": scope}))
}

async fn mint_for(
    client: &MinterClient<Channel>,
    task: &str,
    subject_token: String,
) -> anyhow::Result<Agent> {
    let request = api::MintRequest {
        subject_token,
        ..request(task)
    };
    Ok(mint(client, 1, request).await?.remove(0))
}

/// Stores the agent's new credentials, and returns its scopes.
async fn extend(
    client: &MinterClient<Channel>,
    agent: &mut Agent,
    token: &str,
) -> Result<Vec<String>, Status> {
    let mut renewal = api::RenewRequest {
        kinds: vec![api::Kind::Wit.into()],
        ..api::RenewRequest::default()
    };
    let proof = agent.bound_proof(RENEW_METHOD, &renewal);
    renewal.proof = proof.map_err(|error| Status::internal(error.to_string()))?;
    let request = api::ExtendRequest {
        renewal: Some(renewal),
        subject_token: token.to_owned(),
    };
    let mut response = client.clone().extend(request).await?.into_inner();
    agent.identity = response.identities.remove(0);
    Ok(response.scopes)
}

fn cli(scene: &Scene, line: &str) -> anyhow::Result<String> {
    let words = Vec::from_iter(line.split(' '));
    let output = scene.cluster.cli(&scene.cluster.nodes()[0], &words)?;
    ensure!(output.status.success(), "{line}: {}", text(&output));
    Ok(text(&output))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extend_by_own_minter_moves_the_end_and_keeps_the_scopes() -> anyhow::Result<()> {
    let provider = Issuer::start()?;
    let scene = scene(&provider).await?;
    let nodes = scene.cluster.nodes();
    let first = scene.client(&nodes[0], Some(SUPERVISOR)).await?;
    let second = scene.client(&nodes[1], Some(SUPERVISOR)).await?;
    let short = token(&provider, "alice", "read write", now() + 120)?;
    let mut agent = mint_for(&first, "t", short.clone()).await?;
    let minted_at = part(&agent.identity.wit, 1)?["iat"].as_i64();
    let minted_at = minted_at.context("iat")?;
    let (id, end) = (agent.identity.spiffe_id.clone(), minted_at + 400);
    let fresh = token(&provider, "alice", "read write", end)?;

    let other = scene.client(&nodes[0], Some(OTHER)).await?;
    let anonymous = scene.client(&nodes[0], None).await?;
    let of_bob = token(&provider, "bob", "read", end)?;
    let forged = Issuer::start()?.sign(part(&fresh, 1)?)?;
    let narrower = token(&provider, "alice", "read", end)?;
    for (client, token, code, why) in [
        (&other, &fresh, Code::PermissionDenied, "another minter"),
        (&anonymous, &fresh, Code::Unauthenticated, "X.509-SVID"),
        (&first, &of_bob, Code::PermissionDenied, "not of the user"),
        (&first, &forged, Code::Unauthenticated, "signature"),
        (&first, &narrower, Code::PermissionDenied, "scope \"write\""),
    ] {
        refused(extend(client, &mut agent, token).await, code, why)?;
    }
    let mut without_key = Agent {
        identity: agent.identity.clone(),
        key: WitKey::generate(WitKeyType::EcP256)?,
    };
    let unproved = extend(&first, &mut without_key, &fresh).await;
    refused(unproved, Code::Unauthenticated, "proof token")?;

    ensure!(extend(&second, &mut agent, &fresh).await? == ["read", "write"]);
    ensure!(agent.identity.spiffe_id == id && agent.identity.ends_at == end);
    // The TTL is the template's again, although the first token had shortened it.
    ensure!(agent.identity.expires_at >= minted_at + 290);
    extend(&first, &mut agent, &short).await?;
    ensure!(
        agent.identity.ends_at == end,
        "an older token has shortened its life"
    );
    let list = api::ListIdentitiesRequest {
        swarm: "s".into(),
        ..api::ListIdentitiesRequest::default()
    };
    let listed = first.clone().list_identities(list.clone()).await?;
    let listed = listed.into_inner().identities;
    ensure!(listed.len() == 1 && listed[0].ends_at == end, "{listed:?}");
    let foreign = other.clone().list_identities(list).await?.into_inner();
    ensure!(foreign == api::ListIdentitiesResponse::default());

    let long = token(&provider, "alice", "read write", now() + 3_600)?;
    ensure!(extend(&first, &mut agent, &long).await? == ["read", "write"]);
    ensure!(agent.identity.ends_at == minted_at + 600);
    let at_limit = extend(&first, &mut agent, &long).await;
    refused(at_limit, Code::PermissionDenied, "swarm update s -lifetime")?;
    let trace = cli(
        &scene,
        &format!("audit trace {} -output json", agent.identity.wit),
    )?;
    ensure!(
        trace.contains("extended") && trace.contains(SUPERVISOR),
        "{trace}"
    );
    let signature = long.rsplit('.').next().context("a token")?;
    ensure!(!scene.cluster.logs().contains(signature) && !trace.contains(signature));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extend_in_a_full_swarm_succeeds_at_every_node_and_frees_no_room() -> anyhow::Result<()> {
    let provider = Issuer::start()?;
    let scene = scene(&provider).await?;
    cli(&scene, "swarm update s -live 1")?;
    let nodes = scene.cluster.nodes();
    let first = scene.client(&nodes[0], Some(SUPERVISOR)).await?;
    let fresh = |end| token(&provider, "alice", "read", end);
    let mut agent = mint_for(&first, "t", fresh(now() + 200)?).await?;
    for node in nodes {
        let client = scene.client(node, Some(SUPERVISOR)).await?;
        let end = agent.identity.ends_at + 100;
        let token = fresh(end)?;
        // The node may not have applied the first one's claim yet, or a slow one may answer too late.
        let shared = tokio::sync::Mutex::new(&mut agent);
        eventually("an extension", LIMIT, || async {
            let mut agent = shared.lock().await;
            Ok(extend(&client, &mut agent, &token).await.ok())
        })
        .await?;
        ensure!(agent.identity.ends_at == end);
    }
    let another = api::MintRequest {
        subject_token: fresh(now() + 200)?,
        ..request("t")
    };
    let minted = mint(&first, 1, another).await;
    refused(minted, Code::ResourceExhausted, "1 live identities")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extend_after_any_revocation_or_lock_is_refused() -> anyhow::Result<()> {
    let provider = Issuer::start()?;
    let scene = scene(&provider).await?;
    let client = scene
        .client(&scene.cluster.nodes()[0], Some(SUPERVISOR))
        .await?;
    let lock = "lock -unknown -reason test";
    for (number, (line, why)) in [
        ("swarm revoke s -agent AGENT".to_owned(), "revoked"),
        ("swarm revoke s -task NAME".to_owned(), "revoked"),
        ("swarm revoke s -user NAME".to_owned(), "revo"),
        (format!("{lock} -spiffeID AGENT"), "locked"),
        (
            format!("{lock} -spiffeID spiffe://example.org/swarm/s/NAME"),
            "locked",
        ),
        (format!("{lock} -person NAME"), "locked"),
        (format!("{lock} -spiffeID {SUPERVISOR}"), "locked"),
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("case-{number}");
        let fresh = |seconds: i64| token(&provider, &name, "read", now() + seconds);
        let mut agent = mint_for(&client, &name, fresh(200)?).await?;
        extend(&client, &mut agent, &fresh(300)?).await?;
        let line = line.replace("NAME", &name);
        cli(&scene, &line.replace("AGENT", &agent.identity.spiffe_id))?;
        let extended = extend(&client, &mut agent, &fresh(400)?).await;
        refused(extended, Code::PermissionDenied, why).context(line)?;
    }
    Ok(())
}
