//! Discovery documents and claims in the shapes that hosted issuers publish, for SVIDs and sign-ins.

use std::fmt::Write as _;

use anyhow::{Context as _, ensure};
use chancery_base::environment;
use chancery_tests::cluster::text;
use serde_json::{Map, Value, json};

use super::super::{Laptop, Terminal as _};
use super::{Issuer, JWT, Scene};

fn sign_in(name: &str, issuer: &Issuer, claims: &str) -> String {
    let url = &issuer.url;
    format!(
        "[[sign_in.jobs]]\nname = '{name}'\nissuer = '{url}'\naudience = 'login'\nclaims = {{ {claims} }}\n"
    )
}

fn groups(count: usize) -> Value {
    (0..count).map(|n| format!("acme/{n:0>95}")).collect()
}

fn token_of(issuer: &Issuer, shape: &Value, audience: &str) -> anyhow::Result<String> {
    let issued_at = environment::now() - shape["age"].as_i64().context("age")?;
    let mut claims = shape["claims"].clone();
    claims["iss"] = issuer.url.as_str().into();
    claims["iat"] = issued_at.into();
    claims["exp"] = (issued_at + shape["lifetime"].as_i64().context("lifetime")?).into();
    if claims["aud"].is_null() {
        claims["aud"] = audience.into();
    }
    if let Some(list) = claims.get_mut("groups_direct") {
        *list = groups(200);
    }
    issuer.sign(claims)
}

#[test]
fn token_of_each_issuer_gets_an_svid_and_signs_in() -> anyhow::Result<()> {
    let shapes: Map<String, Value> = serde_json::from_str(include_str!("issuers.json"))?;
    let mut config = String::new();
    let mut issuers = Vec::new();
    for (name, shape) in &shapes {
        let issuer = Issuer::with_discovery(shape["discovery"].clone())?;
        let keys = shape["config"].as_str().context("config")?;
        writeln!(
            config,
            "[[platforms]]\nname = '{name}'\nissuer = '{}'\naudience = 'svids'\n{keys}",
            issuer.url
        )?;
        config += &sign_in(name, &issuer, shape["sign_in"].as_str().context("sign_in")?);
        issuers.push(issuer);
    }
    let scene = Scene::start(1, Issuer::start()?, &config)?;
    let laptop = Laptop::new(&scene.cluster)?;

    for ((name, shape), issuer) in shapes.iter().zip(&issuers) {
        let selectors = shape["selectors"]
            .as_str()
            .context("selectors")?
            .replace(' ', " -selector token:");
        scene.cluster.ok(&format!("entry create -parentID @/spire/platform/{name} -spiffeID @/{name} -selector token:{selectors}"))?;
        let token = token_of(issuer, shape, "svids")?;
        let (status, body) = scene.post((1, name), &token, &[JWT])?;
        ensure!(status == 200, "{name}: {body}");
        let output = laptop.login(name, &token_of(issuer, shape, "login")?)?;
        ensure!(output.status.success(), "{name}: {}", text(&output));
        // Another platform names the token's issuer.
        scene.refused(&token, &[JWT], 401, &issuer.url)?;
    }
    let said = text(&laptop.login("aws", &scene.token(json!({}))?)?);
    ensure!(said.contains(&scene.issuer.url), "{said}");

    let long = scene.token(json!({"groups_direct": groups(300)}))?;
    std::fs::write(scene.folder.path().join("token"), long)?;
    let said = text(&scene.exec("gitlab", "-tokenFile token -- true")?.output()?);
    ensure!(said.matches("larger than 32 KiB").count() == 1, "{said}");
    Ok(())
}

#[test]
fn token_of_a_forks_event_matches_only_rules_that_name_it() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let config = sign_in("deploy", &issuer, "repository_id = '7', ref = 'main'")
        + &sign_in(
            "preview",
            &issuer,
            "repository_id = '7', ref = 'main', event_name = 'workflow_run'",
        );
    let scene = Scene::start(1, issuer, &config)?;
    let laptop = Laptop::new(&scene.cluster)?;
    let main = "-selector token:repository_id:7 -selector token:ref:main";
    scene.register("/deploy", main)?;
    scene.register(
        "/preview",
        &format!("{main} -selector token:event_name:workflow_run"),
    )?;

    for (event, granted) in [
        ("push", Some("deploy")),
        ("workflow_dispatch", Some("deploy")),
        ("workflow_run", Some("preview")),
        ("pull_request_target", None),
        ("deployment_status", None),
        ("future_event", None),
    ] {
        let token = scene.token(json!({"event_name": event}))?;
        for name in ["deploy", "preview"] {
            let id = format!("spiffe_id=spiffe://example.org/{name}");
            let (status, body) = scene.post((1, "github"), &token, &[JWT, &id])?;
            let is_granted = granted == Some(name);
            ensure!((status == 200) == is_granted, "{event} {name}: {body}");
            let output = laptop.login(
                name,
                &scene.token(json!({"event_name": event, "aud": "login", "jti": name}))?,
            )?;
            ensure!(
                output.status.success() == is_granted,
                "{event} {name}: {}",
                text(&output)
            );
        }
        if granted.is_none() {
            let rule = format!("only entries with token:event_name:{event}");
            scene.refused(&token, &[JWT], 403, &rule)?;
            scene.cluster.says(
                &format!("explain -platform github {main} -selector token:event_name:{event}"),
                &rule,
            )?;
        }
    }
    Ok(())
}

#[test]
fn token_of_a_gitlab_fork_fails_rules_that_name_a_ref() -> anyhow::Result<()> {
    let issuer = Issuer::start()?;
    let rule = "project_id = '20', ref_path = 'refs/heads/main'";
    let config = format!(
        "{}[[platforms]]\nname = 'gitlab'\npreset = 'gitlab'\nissuer = '{}'\naudience = 'svids'\nclaims.namespace_id = '72'\n",
        sign_in("deploy", &issuer, rule),
        issuer.url
    );
    let scene = Scene::start(1, issuer, &config)?;
    let laptop = Laptop::new(&scene.cluster)?;
    scene.cluster.ok(
        "entry create -parentID @/spire/platform/gitlab -spiffeID @/deploy -selector token:project_id:20 \
         -selector token:ref_path:refs/heads/main",
    )?;
    for (source, is_own) in [("merge_request_event", false), ("push", true)] {
        let token = |audience: &str| {
            scene.token(json!({
                "aud": audience, "namespace_id": "72", "project_id": "20", "ref_path": "refs/heads/main",
                "pipeline_source": source, "ref_protected": is_own.to_string(),
            }))
        };
        let (status, body) = scene.post((1, "gitlab"), &token("svids")?, &[JWT])?;
        ensure!((status == 200) == is_own, "{source}: {body}");
        let output = laptop.login("deploy", &token("login")?)?;
        ensure!(output.status.success() == is_own, "{}", text(&output));
        ensure!(
            is_own
                || (body.to_string() + &text(&output))
                    .matches("may be a fork's")
                    .count()
                    == 2
        );
    }
    let explain = "explain -platform gitlab -selector token:project_id:20 -selector token:ref_path:refs/heads/main \
                   -selector token:pipeline_source:merge_request_event";
    scene.cluster.says(explain, "may be a fork's").map(drop)
}
