//! What minters and agents receive, and what they are refused.

use std::collections::BTreeSet;

use chancery_identity::bundle::Bundle;
use chancery_identity::id::TrustDomain;
use chancery_identity::jws::Unverified;
use chancery_identity::key::PublicKey;
use chancery_identity::wag;
use serde_json::json;

use super::*;

const KINDS: [api::Kind; 4] = [
    api::Kind::X509,
    api::Kind::Jwt,
    api::Kind::Wit,
    api::Kind::Wag,
];

/// The key of a token in a published key set.
fn key_of(token: &Unverified<'_>, keys: &Value) -> anyhow::Result<Option<PublicKey>> {
    let mut keys = keys["keys"].as_array().context("keys")?.iter();
    let Some(mut key) = keys.find(|key| key["kid"] == token.kid()).cloned() else {
        return Ok(None);
    };
    // SPIFFE's parser for the same form of key.
    key["use"] = "jwt-svid".into();
    let bundle = json!({ "keys": [key] }).to_string();
    let trust_domain = TrustDomain::parse("example.org")?;
    let (bundle, _) = Bundle::parse_spiffe_json(trust_domain, bundle.as_bytes())?;
    Ok(Some(bundle.jwt_authorities[0].public_key().clone()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mint_on_each_node_returns_credentials_that_others_verify() -> anyhow::Result<()> {
    let scene = Scene::start("softhsm", |_| {}).await?;
    let nodes = scene.cluster.nodes();
    let (_, discovery) =
        scene.http(0, "/tenant/swarms/s/.well-known/openid-configuration", None)?;
    let issuer = format!("{ISSUER}/swarms/s");
    ensure!(discovery["issuer"] == issuer && discovery["jwks_uri"] == format!("{issuer}/keys"));
    ensure!(discovery["introspection_endpoint"] == format!("{ISSUER}/introspect"));
    ensure!(scene.http(0, "/tenant/swarms/other/keys", None)?.0 == 404);

    let mut ids = BTreeSet::new();
    for (at, node) in nodes.iter().enumerate() {
        let all_kinds = api::MintRequest {
            kinds: KINDS.map(i32::from).into(),
            ..request("t1")
        };
        let supervisor = scene.client(node, Some(SUPERVISOR)).await?;
        let agents = eventually("this node has tried its keys", LIMIT, || async {
            Ok(Some(mint(&supervisor, 20, all_kinds.clone()).await?))
        });
        let agents = agents.await?;
        ids.extend(agents.iter().map(|agent| agent.identity.spiffe_id.clone()));
        let Agent { identity, key } = &agents[0];
        ensure!(
            identity
                .spiffe_id
                .starts_with("spiffe://example.org/swarm/s/t1/")
        );
        ensure!(
            identity.ends_at - identity.expires_at == 300,
            "{identity:?}"
        );

        let other = (at + 1) % nodes.len();
        for token in [&identity.jwt, &identity.wit, &identity.wag] {
            let (_, answer) = scene.introspect(other, token)?;
            ensure!(
                answer["active"] == true && answer["sub"] == identity.spiffe_id,
                "{answer}"
            );
            ensure!(answer["task"] == "t1" && answer["swarm"] == "s", "{answer}");
            let forged = format!("{}AAAA", &token[..token.len() - 4]);
            ensure!(scene.introspect(other, &forged)?.1 == json!({"active": false}));
            // The audit log leads from the token to its minter and key.
            let jti = answer["jti"].as_str().context("a jti")?;
            let log = node.logged(jti).await?;
            let event = log
                .lines()
                .find(|line| line.contains(jti))
                .context("an event")?;
            let kid = Unverified::parse(token)?.kid().to_owned();
            ensure!(
                event.contains(SUPERVISOR) && event.contains(&kid),
                "{event}"
            );
            ensure!(!log.contains(token.as_str()));
        }
        let (_, keys) = scene.http(other, "/tenant/swarms/s/keys", None)?;
        let grant = Unverified::parse(&identity.wag)?;
        let claims = wag::validate(&grant, &key_of(&grant, &keys)?.context("its key")?, now())?;
        ensure!(
            (claims.iss, &*claims.aud, &*claims.scope) == (issuer.clone(), AUDIENCE, "read write")
        );
        for token in [&identity.jwt, &identity.wit] {
            ensure!(
                key_of(&Unverified::parse(token)?, &keys)?.is_none(),
                "only WAG keys"
            );
        }

        // Mutual TLS accepts the X.509-SVID, which does not make its holder a minter.
        let own = ClientIdentity {
            chain: identity.x509_chain.clone(),
            key: key.to_pkcs8()?.to_vec(),
        };
        let channel = connect(&node.api, &scene.cluster.trust()?, Some(&own), None).await?;
        let minted = mint(&MinterClient::new(channel), 1, request("t1")).await;
        refused(minted, Code::PermissionDenied, &identity.spiffe_id)?;
    }
    ensure!(ids.len() == 60);

    let (mut listed, mut page_token) = (Vec::new(), String::new());
    while listed.is_empty() || !page_token.is_empty() {
        let request = api::ListIdentitiesRequest {
            swarm: "s".into(),
            page_size: 25,
            page_token,
            ..Default::default()
        };
        let page = admin(&nodes[1])
            .await?
            .list_identities(request)
            .await?
            .into_inner();
        ensure!(page.incomplete_nodes.is_empty() && !page.identities.is_empty());
        listed.extend(page.identities.into_iter().map(|live| live.spiffe_id));
        page_token = page.next_page_token;
    }
    ensure!(listed.iter().eq(&ids), "{listed:?}");

    // Identities are not replicated: the log has only a few claims.
    let supervisor = scene.client(&nodes[0], Some(SUPERVISOR)).await?;
    let is_claim =
        |series: &str| series.contains("seconds_count") && series.contains("claim_quota");
    let before = nodes[0].metric(is_claim)?;
    for _ in 0..100 {
        mint(&supervisor, 1, request("t2")).await?;
    }
    let claims = nodes[0].metric(is_claim)? - before;
    ensure!(
        before > 0.0 && claims <= 25.0,
        "{claims} claims after {before}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mint_children_have_at_most_their_parents_rights_until_revoked() -> anyhow::Result<()> {
    let scene = Scene::start("memory", |_| {}).await?;
    let nodes = scene.cluster.nodes();
    let mut supervisor = scene.client(&nodes[0], Some(SUPERVISOR)).await?;
    let mut anybody = scene.client(&nodes[1], None).await?;
    refused(
        mint(&anybody, 1, request("t")).await,
        Code::Unauthenticated,
        "neither",
    )?;
    refused(
        mint(&supervisor, 501, request("t")).await,
        Code::InvalidArgument,
        "1 to 500",
    )?;
    refused(
        mint(&supervisor, 1, request("a/b")).await,
        Code::InvalidArgument,
        "task",
    )?;

    let scopes = |scope: &str| {
        Some(api::Names {
            values: vec![scope.into()],
        })
    };
    let readers = api::MintRequest {
        scopes: scopes("read"),
        ..request("t")
    };
    let agents = mint(&supervisor, 2, readers).await?;
    let (parent, sibling) = (&agents[0], &agents[1]);
    sibling.renew_unbound(&anybody, 60).await?;
    let once = parent.children()?;
    let children = mint(&anybody, 500, once.clone()).await?;
    let child = &children[0];
    ensure!(
        child
            .identity
            .spiffe_id
            .starts_with(&format!("{}/", parent.identity.spiffe_id))
    );
    ensure!(child.identity.ends_at == parent.identity.ends_at);
    let (_, seen) = scene.introspect(2, &child.identity.wit)?;
    ensure!(
        seen["scope"] == "read" && seen["minter"] == SUPERVISOR,
        "{seen}"
    );

    refused(
        mint(&anybody, 1, once).await,
        Code::Unauthenticated,
        "used before",
    )?;
    let writers = api::MintRequest {
        scopes: scopes("write"),
        ..parent.children()?
    };
    refused(
        mint(&anybody, 1, writers).await,
        Code::PermissionDenied,
        "scope \"write\"",
    )?;
    refused(
        mint(&anybody, 1, child.children()?).await,
        Code::PermissionDenied,
        "children",
    )?;
    let stolen = Agent {
        identity: parent.identity.clone(),
        key: WitKey::generate(WitKeyType::EcP256)?,
    };
    refused(
        mint(&anybody, 1, stolen.children()?).await,
        Code::Unauthenticated,
        "signature",
    )?;

    let renewal = |agent: &Agent| -> anyhow::Result<_> {
        Ok(api::RenewRequest {
            proof: agent.proof()?,
            kinds: vec![api::Kind::Wit.into(), api::Kind::X509.into()],
            ..Default::default()
        })
    };
    let renewed = anybody
        .renew(renewal(child)?)
        .await?
        .into_inner()
        .identities;
    ensure!(
        renewed[0].spiffe_id == child.identity.spiffe_id && renewed[0].wit != child.identity.wit
    );
    ensure!(renewed[0].ends_at == child.identity.ends_at && !renewed[0].x509_chain.is_empty());

    // An agent is revoked with its children, on every node when the call returns.
    let agent = api::RevokeRequest {
        agent: parent.identity.spiffe_id.clone(),
        ..revoke_task("")
    };
    refused(
        anybody.revoke(agent.clone()).await,
        Code::Unauthenticated,
        "neither",
    )?;
    ensure!(
        supervisor
            .revoke(agent)
            .await?
            .into_inner()
            .unreachable_nodes
            .is_empty()
    );
    for at in 0..nodes.len() {
        let is_active =
            |agent: &Agent| Ok(scene.introspect(at, &agent.identity.wit)?.1["active"] == true);
        let active: anyhow::Result<Vec<_>> = [parent, child, sibling]
            .into_iter()
            .map(is_active)
            .collect();
        ensure!(active? == [false, false, true]);
    }
    refused(
        anybody.renew(renewal(child)?).await,
        Code::PermissionDenied,
        "is revoked",
    )?;
    refused(
        mint(&anybody, 1, parent.children()?).await,
        Code::PermissionDenied,
        "is revoked",
    )?;
    mint(&anybody, 1, sibling.children()?).await?;

    // Without their minter, agents get nothing more.
    let mut admin = admin(&nodes[2]).await?;
    let swarm = admin
        .get_swarm(api::GetSwarmRequest { name: "s".into() })
        .await?
        .into_inner();
    let template = swarm.template.map(|t| api::Template {
        minters: Vec::new(),
        ..t
    });
    admin
        .update_swarm(api::UpdateSwarmRequest {
            template,
            revision: swarm.revision,
        })
        .await?;
    refused(
        anybody.renew(renewal(sibling)?).await,
        Code::PermissionDenied,
        "not a minter",
    )?;

    // A new swarm of the same name does not bring them back.
    admin
        .delete_swarm(api::DeleteSwarmRequest { name: "s".into() })
        .await?;
    let template = Some(api::Template {
        name: "s".into(),
        ..Default::default()
    });
    let again = admin
        .create_swarm(api::CreateSwarmRequest { template })
        .await?
        .into_inner();
    ensure!(
        again
            .revocations
            .iter()
            .any(|r| r.id == "spiffe://example.org/swarm/s")
    );
    ensure!(scene.introspect(0, &sibling.identity.wit)?.1["active"] == false);
    Ok(())
}
