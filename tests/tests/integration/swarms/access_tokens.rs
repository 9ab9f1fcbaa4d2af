//! Access tokens from `Mint`, `Renew` and the token endpoint.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_web::swarms::GRANT_TYPE;
use serde_json::json;

use super::*;

pub(super) const OAUTH: &str = "https://oidc.test/tenant/oauth/s";
pub(super) const TOOL: &str = "https://tool.example/mcp";
const OTHER_TOOL: &str = "https://other.example";

pub(super) fn with_tools(template: &mut api::Template) {
    template.resources = vec![TOOL.into(), OTHER_TOOL.into()];
}

/// A request for a WIT-SVID, a WAG for the token endpoint and an access token.
pub(super) fn all_tokens(task: &str) -> api::MintRequest {
    api::MintRequest {
        kinds: [api::Kind::Wit, api::Kind::Wag, api::Kind::Access]
            .map(i32::from)
            .into(),
        token_audience: OAUTH.into(),
        token_resource: TOOL.into(),
        ..request(task)
    }
}

/// The header (0) or the claims (1) of a token.
pub(super) fn part(token: &str, at: usize) -> anyhow::Result<Value> {
    let part = token.split('.').nth(at).context("a token")?;
    Ok(serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part)?)?)
}

impl Scene {
    /// Posts to the token endpoint of a swarm. `more` follows the resource in the form.
    fn post(&self, at: usize, swarm: &str, wag: &str, more: &str) -> anyhow::Result<(u16, Value)> {
        let form = format!("grant_type={GRANT_TYPE}&client_id=any&assertion={wag}&resource={more}");
        self.http(at, &format!("/tenant/oauth/{swarm}/token"), Some(&form))
    }

    /// The access token for a WAG.
    pub(super) fn exchange(&self, at: usize, wag: &str, more: &str) -> anyhow::Result<String> {
        let (status, answer) = self.post(at, "s", wag, more)?;
        ensure!(
            status == 200 && answer["token_type"] == "Bearer" && answer["refresh_token"].is_null(),
            "{answer}"
        );
        let token = answer["access_token"].as_str().context("a token")?;
        let claims = part(token, 1)?;
        let seconds = claims["exp"]
            .as_i64()
            .zip(claims["iat"].as_i64())
            .map(|(exp, iat)| exp - iat);
        ensure!(
            answer["scope"] == claims["scope"] && answer["expires_in"].as_i64() == seconds,
            "{answer}"
        );
        Ok(token.to_owned())
    }

    pub(super) fn refuses(
        &self,
        wag: &str,
        more: &str,
        error: &str,
        text: &str,
    ) -> anyhow::Result<()> {
        let (status, answer) = self.post(0, "s", wag, more)?;
        let has_text = answer["error_description"].to_string().contains(text);
        ensure!(
            status == 400 && answer["error"] == error && has_text,
            "{status} {answer}"
        );
        Ok(())
    }
}

#[tokio::test]
async fn mint_access_token_has_own_issuer_and_keys_and_one_resource() -> anyhow::Result<()> {
    let scene = Scene::start_with("memory", Some(""), with_tools).await?;
    let node = &scene.cluster.nodes()[0];
    let client = scene.client(node, Some(SUPERVISOR)).await?;
    let agent = mint(&client, 1, all_tokens("t")).await?.remove(0);
    let (id, token) = (&agent.identity.spiffe_id, &agent.identity.access_token);
    let (header, claims) = (part(token, 0)?, part(token, 1)?);
    let expected = json!({
        "iss": OAUTH, "sub": id, "client_id": id, "aud": TOOL, "scope": "read write",
        "iat": claims["iat"], "exp": claims["exp"], "jti": claims["jti"],
    });
    ensure!(
        header["typ"] == "at+jwt" && claims == expected,
        "{header} {claims}"
    );

    let (_, metadata) = scene.http(
        1,
        "/.well-known/oauth-authorization-server/tenant/oauth/s",
        None,
    )?;
    ensure!(
        metadata["issuer"] == OAUTH && metadata["token_endpoint"] == format!("{OAUTH}/token"),
        "{metadata}"
    );
    ensure!(
        scene
            .http(1, "/tenant/oauth/s/.well-known/openid-configuration", None)?
            .1
            == metadata
    );
    let algorithms = metadata["id_token_signing_alg_values_supported"].as_array();
    ensure!(algorithms.is_some_and(|all| all.contains(&header["alg"])));
    ensure!(scene.http(1, "/tenant/oauth/s/authorize", None)?.0 == 400);
    ensure!(scene.http(1, "/tenant/oauth/missing/keys", None)?.0 == 404);
    let has_key = |path: &str, token: &str| {
        anyhow::Ok(
            scene
                .http(0, path, None)?
                .1
                .to_string()
                .contains(&part(token, 0)?["kid"].to_string()),
        )
    };
    ensure!(has_key("/tenant/oauth/s/keys", token)?);
    for other in [&agent.identity.wag, &agent.identity.wit] {
        ensure!(!has_key("/tenant/oauth/s/keys", other)?);
    }
    for other in [
        "/tenant/keys",
        "/tenant/swarms/s/keys",
        "/tenant/swarms/s/wit-keys",
    ] {
        ensure!(!has_key(other, token)?, "{other}");
    }
    let bundle = scene.cluster.json(node, &["bundle", "show"])?.to_string();
    ensure!(!bundle.contains(&header["kid"].to_string()));

    let with = |resource: &str| api::MintRequest {
        token_resource: resource.into(),
        ..all_tokens("t")
    };
    refused(
        mint(&client, 1, with("")).await,
        Code::InvalidArgument,
        "several resources",
    )?;
    refused(
        mint(&client, 1, with("https://third.example")).await,
        Code::PermissionDenied,
        "resource",
    )?;
    let without_scopes = api::MintRequest {
        kinds: vec![api::Kind::Access.into()],
        scopes: Some(api::Names::default()),
        ..with(TOOL)
    };
    refused(
        mint(&client, 1, without_scopes).await,
        Code::PermissionDenied,
        "without scopes",
    )?;

    let renewed = eventually("a renewal", LIMIT, || async {
        let request = api::RenewRequest {
            proof: agent.proof()?,
            kinds: vec![api::Kind::Access.into()],
            token_resource: format!("{OTHER_TOOL}/"),
            ..api::RenewRequest::default()
        };
        Ok(client
            .clone()
            .renew(request)
            .await?
            .into_inner()
            .identities
            .pop())
    });
    let (_, answer) = scene.introspect(0, &renewed.await?.access_token)?;
    ensure!(
        answer["active"] == true && answer["kind"] == "access" && answer["aud"] == OTHER_TOOL,
        "{answer}"
    );
    Ok(())
}

#[tokio::test]
async fn token_endpoint_gives_no_more_than_the_wag_has() -> anyhow::Result<()> {
    let scene = Scene::start_with("softhsm", Some(""), with_tools).await?;
    let node = &scene.cluster.nodes()[0];
    let client = scene.client(node, Some(SUPERVISOR)).await?;
    let one = async |request| anyhow::Ok(mint(&client, 1, request).await?.remove(0).identity);
    let agent = one(api::MintRequest {
        ttl: 100,
        ..all_tokens("t")
    })
    .await?;
    for at in 0..3 {
        let claims = part(
            &scene.exchange(at, &agent.wag, &format!("{TOOL}&scope=read"))?,
            1,
        )?;
        ensure!(
            claims["scope"] == "read" && claims["aud"] == TOOL && claims["sub"] == agent.spiffe_id,
            "{claims}"
        );
        ensure!(claims["exp"].as_i64() <= part(&agent.wag, 1)?["exp"].as_i64());
    }
    let token = scene.exchange(1, &agent.wag, TOOL)?;

    scene.refuses(
        &agent.wag,
        "https://third.example",
        "invalid_target",
        "third.example",
    )?;
    scene.refuses(
        &agent.wag,
        &format!("{TOOL}&scope=read+admin"),
        "invalid_scope",
        "admin",
    )?;
    scene.refuses(&agent.wit, TOOL, "invalid_grant", "not a valid WAG")?;
    scene.refuses(&token, TOOL, "invalid_grant", "not a valid WAG")?;
    let for_partner = one(api::MintRequest {
        token_audience: AUDIENCE.into(),
        ..all_tokens("t")
    })
    .await?;
    ensure!(part(&for_partner.wag, 1)?["chancery_swarm"].is_null());
    scene.refuses(
        &for_partner.wag,
        TOOL,
        "invalid_grant",
        "not for this endpoint",
    )?;
    let (input, _) = agent.wag.rsplit_once('.').context("a token")?;
    let (_, signature) = for_partner.wag.rsplit_once('.').context("a token")?;
    scene.refuses(
        &format!("{input}.{signature}"),
        TOOL,
        "invalid_grant",
        "signature",
    )?;
    // Another swarm may name this issuer as a partner, but its agents get no token of this swarm.
    scene.cluster.json(
        node,
        &[
            "swarm",
            "create",
            "other",
            "-minter",
            SUPERVISOR,
            "-audience",
            OAUTH,
            "-resource",
            TOOL,
        ],
    )?;
    let foreign = one(api::MintRequest {
        swarm: "other".into(),
        ..all_tokens("t")
    })
    .await?;
    scene.refuses(&foreign.wag, TOOL, "invalid_grant", "not for this endpoint")?;
    ensure!(scene.post(0, "other", &agent.wag, TOOL)?.1["error"] == "invalid_grant");

    scene
        .cluster
        .json(node, &["swarm", "update", "s", "-scope", "read"])?;
    ensure!(part(&scene.exchange(0, &agent.wag, TOOL)?, 1)?["scope"] == "read");
    client.clone().revoke(revoke_task("t")).await?;
    scene.refuses(&agent.wag, TOOL, "invalid_grant", "is revoked")?;
    ensure!(scene.introspect(2, &token)?.1 == json!({"active": false}));
    let jti = part(&token, 1)?["jti"]
        .as_str()
        .context("a jti")?
        .to_owned();
    let trace = scene
        .cluster
        .json(node, &["audit", "trace", "-jti", &jti])?;
    let event = &trace["chain"][0]["events"][0];
    ensure!(
        event["how"] == "exchanged" && event["grant"] == part(&agent.wag, 1)?["jti"],
        "{trace}"
    );

    let other = one(all_tokens("u")).await?;
    for id in ["2", "3"] {
        scene.cluster.signal(id, libc::SIGKILL)?;
    }
    eventually("status 503", LIMIT, || async {
        Ok((scene.post(0, "s", &other.wag, TOOL)?.0 == 503).then_some(()))
    })
    .await
}

#[tokio::test]
async fn token_endpoint_over_limit_of_agent_refuses_only_that_agent() -> anyhow::Result<()> {
    let scene = Scene::start_with("memory", Some("token_rate_per_agent = 1"), with_tools).await?;
    let node = &scene.cluster.nodes()[0];
    let agents = mint(
        &scene.client(node, Some(SUPERVISOR)).await?,
        2,
        all_tokens("t"),
    )
    .await?;
    let limited = || async {
        Ok((scene.post(0, "s", &agents[0].identity.wag, TOOL)?.0 == 429).then_some(()))
    };
    eventually("status 429", LIMIT, limited).await?;
    scene.exchange(0, &agents[1].identity.wag, TOOL)?;
    let condition = scene
        .cluster
        .condition(node, "token_requests_limited")
        .await?;
    ensure!(
        condition.to_string().contains("oidc.token_rate_per_agent"),
        "{condition}"
    );
    Ok(())
}

#[tokio::test]
async fn introspect_at_issuer_of_access_tokens_accepts_only_those() -> anyhow::Result<()> {
    let scene = Scene::start_with("memory", Some(""), with_tools).await?;
    let node = &scene.cluster.nodes()[0];
    let client = scene.client(node, Some(SUPERVISOR)).await?;
    let agent = mint(&client, 1, all_tokens("t")).await?.remove(0).identity;
    scene.cluster.json(node, &["swarm", "create", "other"])?;
    let (_, metadata) = scene.http(0, "/tenant/oauth/s/.well-known/openid-configuration", None)?;
    ensure!(
        metadata["introspection_endpoint"] == format!("{OAUTH}/introspect"),
        "{metadata}"
    );

    for (swarm, token, active) in [
        ("s", &agent.access_token, true),
        ("s", &agent.wit, false),
        ("s", &agent.wag, false),
        ("other", &agent.access_token, false),
    ] {
        let path = format!("/tenant/oauth/{swarm}/introspect");
        let (_, answer) = scene.http(0, &path, Some(&format!("token={token}")))?;
        ensure!(answer["active"] == active, "{swarm}: {answer}");
    }
    Ok(())
}

#[tokio::test]
async fn introspect_with_callers_needs_their_jwt_svid() -> anyhow::Result<()> {
    let callers = "introspection_callers = [\"spiffe://example.org/tools\"]";
    let scene = Scene::start_with("memory", Some(callers), with_tools).await?;
    let node = &scene.cluster.nodes()[0];
    let agent = mint(
        &scene.client(node, Some(SUPERVISOR)).await?,
        1,
        all_tokens("t"),
    )
    .await?
    .remove(0)
    .identity;
    let form = format!("token={}", agent.access_token);
    let with = |bearer: &str| {
        scene.http_with(
            0,
            "/tenant/introspect",
            &format!("authorization: Bearer {bearer}\r\n"),
            Some(&form),
        )
    };
    let url = format!("{ISSUER}/introspect");
    for (path, audience, status) in [
        ("tools", &*url, 200),
        ("tools/search", &url, 200),
        ("tools2", &url, 401),
        ("tools", TOOL, 401),
    ] {
        let id = format!("spiffe://example.org/{path}");
        let svid = scene.cluster.json(
            node,
            &["jwt", "mint", "-spiffeID", &id, "-audience", audience],
        )?;
        let (found, answer) = with(svid["svid"]["token"].as_str().context("a token")?)?;
        ensure!(
            found == status && (answer["active"] == true) == (status == 200),
            "{path}: {answer}"
        );
    }
    ensure!(
        with(&agent.access_token)?.0 == 401 && scene.introspect(0, &agent.access_token)?.0 == 401
    );
    Ok(())
}

#[tokio::test]
async fn token_endpoint_by_default_is_not_served() -> anyhow::Result<()> {
    let scene = Scene::start("memory", with_tools).await?;
    ensure!(scene.post(0, "s", "a.b.c", TOOL)?.0 == 405);
    ensure!(
        scene
            .http(
                0,
                "/.well-known/oauth-authorization-server/tenant/oauth/s",
                None
            )?
            .0
            == 404
    );
    let client = scene
        .client(&scene.cluster.nodes()[0], Some(SUPERVISOR))
        .await?;
    refused(
        mint(&client, 1, all_tokens("t")).await,
        Code::PermissionDenied,
        "set issuance.enable_access_tokens",
    )
}
