//! Agents that act for users. The tests of the Python library use a real identity provider.

use chancery_tests::cluster::text;
use serde_json::json;

use super::access_tokens::{TOOL, all_tokens, part, with_tools};
use super::*;
use crate::departments::issuer::Issuer;

async fn scene(provider: &Issuer) -> anyhow::Result<Scene> {
    Scene::start_with("memory", Some(""), |template| {
        with_tools(template);
        template.users = Some(api::Users {
            claim: Default::default(),
            issuer: provider.url.clone(),
            audience: "agents".into(),
            scopes: vec!["publish".into()],
        });
    })
    .await
}

fn token(provider: &Issuer, user: &str, expires_at: i64) -> anyhow::Result<String> {
    provider.sign(json!({"iss": provider.url, "aud": "agents", "sub": user, "exp": expires_at, "jti": "j1", "scope": "openid read publish"}))
}

fn for_user(task: &str, subject_token: String) -> api::MintRequest {
    api::MintRequest {
        subject_token,
        ..all_tokens(task)
    }
}

#[tokio::test]
async fn mint_with_user_token_acts_for_user_with_its_rights() -> anyhow::Result<()> {
    let provider = Issuer::start()?;
    let (scene, end) = (scene(&provider).await?, now() + 200);
    let node = &scene.cluster.nodes()[0];
    let client = scene.client(node, Some(SUPERVISOR)).await?;
    let alice = token(&provider, "alice", end)?;
    let parent = mint(&client, 1, for_user("t", alice.clone()))
        .await?
        .remove(0);
    let child = eventually("a child", LIMIT, || async {
        let request = api::MintRequest {
            parent: parent.proof()?,
            ..all_tokens("")
        };
        Ok(mint(&client, 1, request).await?.pop())
    });
    let child = child.await?.identity;
    ensure!(parent.identity.ends_at == end && child.ends_at == end && child.expires_at <= end);
    let act = json!({"sub": child.spiffe_id, "act": {"sub": parent.identity.spiffe_id}});
    for token in [
        child.access_token.clone(),
        scene.exchange(1, &child.wag, TOOL)?,
    ] {
        let claims = part(&token, 1)?;
        ensure!(
            claims["sub"] == "alice"
                && claims["act"] == act
                && claims["client_id"] == child.spiffe_id,
            "{claims}"
        );
        ensure!(
            claims["scope"] == "read publish" && claims["sub_id"]["iss"] == provider.url,
            "{claims}"
        );
        ensure!(scene.introspect(2, &token)?.1["act"] == act);
        let trace = scene.cluster.json(node, &["audit", "trace", &token])?;
        let links = trace["chain"].as_array().context("links")?[1..5].iter();
        let links: Vec<_> = links
            .map(|link| json!([link["link"], link["name"]]))
            .collect();
        let expected = json!([
            ["agent", child.spiffe_id],
            ["parent", parent.identity.spiffe_id],
            ["task", "t"],
            ["user", "alice"]
        ]);
        ensure!(
            json!(links) == expected && trace["chain"][2]["events"][0]["caller"] == SUPERVISOR,
            "{trace}"
        );
    }
    scene.refuses(
        &child.wag,
        &format!("{TOOL}&scope=write"),
        "invalid_scope",
        "write",
    )?;
    let tree = text(&scene.cluster.cli(node, &["swarm", "tree", "s"])?);
    ensure!(
        tree.matches("for alice").count() == 2 && !tree.contains("not listed"),
        "{tree}"
    );

    let for_partner = api::MintRequest {
        token_audience: AUDIENCE.into(),
        ..for_user("t", alice.clone())
    };
    let wag = mint(&client, 1, for_partner).await?.remove(0).identity.wag;
    ensure!(!part(&wag, 1)?.to_string().contains("alice"));
    let alone = mint(&client, 1, all_tokens("t")).await?.remove(0).identity;
    ensure!(part(&alone.access_token, 1)?["scope"] == "read write");
    let signature = alice.rsplit('.').next().context("a token")?;
    ensure!(
        !scene.cluster.logs().contains(signature)
            && !part(&child.wit, 1)?.to_string().contains(signature)
    );

    let forger = Issuer::start()?;
    let forged = forger.sign(part(&alice, 1)?)?;
    for (token, why) in [
        (forged, "signature"),
        (token(&provider, "alice", now())?, "expired"),
        (child.access_token, "trusted key"),
        ("opaque".into(), "not a JWT"),
    ] {
        refused(
            mint(&client, 1, for_user("t", token)).await,
            Code::Unauthenticated,
            why,
        )?;
    }
    let with_parent = api::MintRequest {
        parent: parent.proof()?,
        ..for_user("", alice.clone())
    };
    refused(
        mint(&client, 1, with_parent).await,
        Code::PermissionDenied,
        "only a minter",
    )?;
    let stranger = scene
        .client(node, Some("spiffe://example.org/stranger"))
        .await?;
    refused(
        mint(&stranger, 1, for_user("t", alice)).await,
        Code::PermissionDenied,
        "not a minter",
    )
}

#[tokio::test]
async fn swarm_revoke_user_ends_its_agents_in_all_tasks_and_swarms() -> anyhow::Result<()> {
    let provider = Issuer::start()?;
    let scene = scene(&provider).await?;
    let node = &scene.cluster.nodes()[0];
    let cli = |line: &str| {
        scene
            .cluster
            .cli(node, &line.split(' ').collect::<Vec<_>>())
            .map(|output| text(&output))
    };
    let client = scene.client(node, Some(SUPERVISOR)).await?;
    let [alice, bob] = ["alice", "bob"].map(|user| token(&provider, user, now() + 600));
    let (alice, bob) = (alice?, bob?);
    let mut agents = Vec::new();
    for (task, token) in [
        ("t", &alice),
        ("u", &alice),
        ("t", &bob),
        ("t", &String::new()),
    ] {
        agents.extend(mint(&client, 1, for_user(task, token.clone())).await?);
    }
    cli(&format!(
        "swarm create second -resource {TOOL} -scope read -userIssuer {} -userAudience agents",
        provider.url
    ))?;
    // As a provider answers, and as PowerShell saves it.
    let answer = format!(
        "\u{feff}{}\r\n",
        json!({"id_token": bob, "access_token": alice})
    );
    let file = scene.sockets.path().join("token");
    std::fs::write(
        &file,
        answer
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect::<Vec<_>>(),
    )?;
    let minted = cli(&format!(
        "swarm mint second -task t -kind access -userTokenFile {} -output json",
        file.display()
    ))?;
    let minted: Value = serde_json::from_str(&minted).context(minted)?;
    ensure!(
        minted["user"] == "alice" && minted["scopes"] == json!(["read"]),
        "{minted}"
    );
    let mut tokens: Vec<_> = agents
        .iter()
        .map(|agent| agent.identity.access_token.as_str())
        .collect();
    tokens.push(
        minted["identities"][0]["access_token"]
            .as_str()
            .context("a token")?,
    );
    let active = || {
        tokens
            .iter()
            .map(|token| Ok(scene.introspect(1, token)?.1["active"] == true))
            .collect::<anyhow::Result<Vec<_>>>()
    };

    let done = cli("swarm revoke -user alice")?;
    ensure!(
        done.matches("Revoked all agents of user alice").count() == 2 && !done.contains("warning"),
        "{done}"
    );
    ensure!(active()? == [false, false, true, true, false]);
    ensure!(scene.introspect(2, &agents[0].identity.wit)?.1["active"] == false);
    scene.refuses(&agents[1].identity.wag, TOOL, "invalid_grant", "the user")?;
    refused(
        mint(&client, 1, for_user("v", alice)).await,
        Code::PermissionDenied,
        "issued before a revocation of the user",
    )?;
    ensure!(cli("swarm revoke s -user alicia -unknown")?.contains("Revoked all agents"));
    cli("swarm unrevoke s -user alice")?;
    ensure!(active()? == [true, true, true, true, false]);
    client.clone().revoke(revoke_task("t")).await?;
    ensure!(active()? == [false, true, false, false, false]);

    // The update of an older client keeps the reserved scopes.
    let mut admin = admin(node).await?;
    let swarm = admin
        .get_swarm(api::GetSwarmRequest { name: "s".into() })
        .await?
        .into_inner();
    let template = swarm.template.clone().map(|template| api::Template {
        users: None,
        ..template
    });
    let updated = admin
        .update_swarm(api::UpdateSwarmRequest {
            template,
            revision: swarm.revision,
        })
        .await?;
    ensure!(updated.into_inner().template == swarm.template);

    cli(&format!(
        "swarm update second -userIssuer {}/moved",
        provider.url
    ))?;
    let condition = scene.cluster.condition(node, "user_issuer_failing").await?;
    ensure!(
        condition.to_string().contains("names the issuer"),
        "{condition}"
    );
    ensure!(cli("swarm revoke -user bob")?.contains("choose one with -userIssuer"));
    scene
        .cluster
        .json(node, &["swarm", "update", "second", "-userIssuer", ""])?;
    // Her agents are still live in the swarm that has no provider now.
    cli("swarm unrevoke second -user alice")?;
    ensure!(cli("swarm revoke -user alice")?.contains("in swarm second"));
    scene.cluster.until_well(node).await
}

#[tokio::test]
async fn mint_with_user_claim_names_the_user_by_it() -> anyhow::Result<()> {
    let provider = Issuer::start()?;
    let scene = scene(&provider).await?;
    let node = &scene.cluster.nodes()[0];
    scene
        .cluster
        .json(node, &["swarm", "update", "s", "-userClaim", "oid"])?;
    let token = provider.sign(json!({"iss": provider.url, "aud": "agents", "sub": "pairwise", "oid": "alice", "exp": now() + 200, "scp": "read"}))?;
    let client = scene.client(node, Some(SUPERVISOR)).await?;
    let agent = mint(&client, 1, for_user("t", token)).await?.remove(0);
    assert_eq!(part(&agent.identity.access_token, 1)?["sub"], "alice");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mint_after_a_change_to_email_refuses_unverified_and_revoked_users() -> anyhow::Result<()> {
    let provider = Issuer::start()?;
    let scene = scene(&provider).await?;
    let (cluster, issued_at) = (&scene.cluster, now());
    let node = &cluster.nodes()[0];
    cluster.json(
        node,
        &["swarm", "revoke", "s", "-user", "pairwise", "-unknown"],
    )?;
    cluster.json(node, &["swarm", "update", "s", "-userClaim", "email"])?;
    let client = scene.client(node, Some(SUPERVISOR)).await?;
    for (is_verified, code, why) in [
        (false, Code::Unauthenticated, "not verified"),
        (true, Code::PermissionDenied, "issued before a revocation"),
    ] {
        let token = provider.sign(json!({
            "iss": provider.url, "aud": "agents", "sub": "pairwise", "email": "alice@example.org", "email_verified": is_verified,
            "iat": issued_at, "exp": now() + 200, "scp": "read",
        }))?;
        refused(mint(&client, 1, for_user("t", token)).await, code, why)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_person_revokes_the_agents_or_prints_the_command() -> anyhow::Result<()> {
    let provider = Issuer::start()?;
    let url = &provider.url;
    let people =
        format!("[[sign_in.people]]\nname = 'corp'\nissuer = '{url}'\nclient_id = 'agents'");
    let scene = Scene::start_with("memory", Some(&people), with_tools).await?;
    let node = &scene.cluster.nodes()[0];
    let cli = |line: &str| {
        let output = scene.cluster.cli(node, &Vec::from_iter(line.split(' ')))?;
        ensure!(output.status.success(), "{line}: {}", text(&output));
        Ok(text(&output))
    };
    let users = format!("-userIssuer {url} -userAudience agents");
    cli(&format!("swarm update s {users}"))?;
    cli(&format!(
        "swarm create by-oid -resource {TOOL} -scope read {users} -userClaim oid"
    ))?;
    let client = scene.client(node, Some(SUPERVISOR)).await?;
    let request = |user| token(&provider, user, now() + 600).map(|token| for_user("t", token));
    let alice = mint(&client, 1, request("alice")?)
        .await?
        .remove(0)
        .identity
        .access_token;
    let bob = mint(&client, 1, request("bob")?)
        .await?
        .remove(0)
        .identity
        .access_token;
    let is_active = |token: &str| anyhow::Ok(scene.introspect(1, token)?.1["active"] == true);

    cli("lock -person alice -reason test -dryRun")?;
    ensure!(is_active(&alice)?);
    let printed = cli("lock -person alice -reason test")?;
    ensure!(
        printed.contains("swarm revoke by-oid -user") && !printed.contains("swarm revoke s "),
        "{printed}"
    );
    ensure!(!is_active(&alice)? && is_active(&bob)?);

    cli("swarm unrevoke s -user alice")?;
    refused(
        mint(&client, 1, request("alice")?).await,
        Code::PermissionDenied,
        "user:corp:alice is locked",
    )?;
    eventually("the leader's revocation", LIMIT, || async {
        Ok((!is_active(&alice)?).then_some(()))
    })
    .await?;

    cli("unlock -person alice")?;
    ensure!(!is_active(&alice)?);
    cli("swarm unrevoke s -user alice")?;
    mint(&client, 1, request("alice")?).await?;
    Ok(())
}

/// The access tokens of AD FS name another issuer than its ID tokens.
#[tokio::test]
async fn mint_with_access_token_issuer_of_discovery_accepts_no_third_issuer() -> anyhow::Result<()>
{
    let second = "http://adfs.example.org/adfs/services/trust";
    let provider = Issuer::with_discovery(json!({"access_token_issuer": second}))?;
    let scene = scene(&provider).await?;
    let client = scene
        .client(&scene.cluster.nodes()[0], Some(SUPERVISOR))
        .await?;
    let request = |issuer: &str| {
        let claims = json!({"iss": issuer, "aud": "agents", "sub": "alice", "exp": now() + 600, "scp": "read"});
        provider.sign(claims).map(|token| for_user("t", token))
    };
    for issuer in [second, provider.url.as_str()] {
        let agent = mint(&client, 1, request(issuer)?).await?.remove(0);
        let claims = part(&agent.identity.access_token, 1)?;
        ensure!(
            claims["sub"] == "alice" && claims["sub_id"]["iss"] == provider.url,
            "{claims}"
        );
    }
    let third = request(&format!("{second}/other"))?;
    refused(
        mint(&client, 1, third).await,
        Code::Unauthenticated,
        "`iss`",
    )
}
