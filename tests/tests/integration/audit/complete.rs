//! Every change, credential and refusal has its event, and no event has a secret.

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::entry::v1::BatchDeleteEntryRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_tests::agent::{Agent, attest_call, key_and_csr, pem};
use chancery_tests::cluster::{Cluster, eventually, text};
use chancery_tests::tls::connect;
use serde_json::{Value, json};

use super::{LIMIT, call, lines, run, search, start};
use crate::disks::node::stop;

const TD: &str = "spiffe://example.org";

fn me() -> String {
    format!("uid:{}", rustix::process::geteuid().as_raw())
}

#[tokio::test]
async fn each_administrative_command_at_log_level_error_has_its_event() -> anyhow::Result<()> {
    let mut cluster = start(1, "", "")?;
    let node = &cluster.nodes()[0];
    let config = std::fs::read_to_string(&node.config)?
        .replace("log_level = \"info\"", "log_level = \"error\"");
    std::fs::write(&node.config, config)?;
    stop(&cluster, &node.id).await?;
    std::fs::write(&node.log, "")?;
    cluster.restart("all", &[])?;
    let node = &cluster.nodes()[0];
    let root = cluster.dir().join("root.pem");
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    std::fs::write(
        &root,
        params
            .self_signed(&rcgen::KeyPair::generate_for(
                &rcgen::PKCS_ECDSA_P256_SHA256,
            )?)?
            .pem(),
    )?;
    let root = root.display();
    let entry = format!("-entryID e1 -parentID {TD}/host -selector unix:uid:7");
    let agent = Agent::attest(
        &node.api,
        &cluster.trust()?,
        &cluster.token(node).await?,
        None,
    )
    .await?;
    let agent = &agent.svid.id;
    let old = cluster.json(node, &["localauthority", "jwt", "show"])?;
    let old = old["active"]["authority_id"]
        .as_str()
        .context("an authority")?;
    let next = cluster.authority(node, "jwt", "prepare", "")?;
    let partner = "-trustDomain b.org -bundleEndpointProfile https_web -bundleEndpointURL https://127.0.0.1:1";

    // A command, the object that it changes, and a value before and after.
    let cases = [
        (
            format!("entry create {entry} -spiffeID {TD}/ops -admin"),
            "entry",
            "admin",
            json!([null, true]),
        ),
        (
            format!("entry update {entry} -spiffeID {TD}/ops"),
            "entry",
            "admin",
            json!([true, false]),
        ),
        (
            "entry delete -entryID e1".into(),
            "entry",
            "spiffe_id",
            json!([format!("{TD}/ops"), null]),
        ),
        (
            format!("token generate -spiffeID {TD}/host"),
            "entry",
            "spiffe_id",
            json!([null, format!("{TD}/host")]),
        ),
        (
            format!("agent ban -spiffeID {agent}"),
            "agent",
            "banned",
            json!([false, true]),
        ),
        (
            format!("agent evict -spiffeID {agent}"),
            "agent",
            "attestor",
            json!(["join_token", null]),
        ),
        (
            format!("bundle append -path {root}"),
            "bundle_authority",
            "kind",
            json!([null, "x509"]),
        ),
        (
            format!("bundle set -id spiffe://c.org -path {root}"),
            "federated_bundle",
            "jwt_authorities",
            json!([null, []]),
        ),
        (
            "bundle delete -id spiffe://c.org".into(),
            "federated_bundle",
            "jwt_authorities",
            json!([[], null]),
        ),
        (
            format!("federation create {partner}/a"),
            "federation",
            "profile",
            json!([null, "https_web"]),
        ),
        (
            format!("federation update {partner}/b?key=hidden"),
            "federation",
            "endpoint_url",
            json!(["https://127.0.0.1:1/a", "https://127.0.0.1:1/b?REDACTED"]),
        ),
        (
            "federation delete -id spiffe://b.org".into(),
            "federation",
            "profile",
            json!(["https_web", null]),
        ),
        (
            format!("localauthority jwt activate -authorityID {next}"),
            "authority",
            "status",
            json!(["prepared", "active"]),
        ),
        (
            format!("localauthority jwt taint -authorityID {old}"),
            "authority",
            "tainted",
            json!([false, true]),
        ),
        (
            "swarm create research -kind x509".into(),
            "swarm",
            "revoked",
            json!([null, false]),
        ),
        (
            "swarm revoke research -all -yes".into(),
            "swarm",
            "revoked",
            json!([false, true]),
        ),
        (
            "issuance mode intermediate".into(),
            "cluster",
            "issuance_mode",
            json!(["direct", "intermediate"]),
        ),
        (
            "cluster token".into(),
            "node_token",
            "replaces",
            json!([null, 0]),
        ),
    ];
    let cursor = cluster.dir().join("cursor");
    let export = format!("audit export -cursor {}", cursor.display());
    run(&cluster, node, &export)?;
    for (line, object, field, values) in cases {
        run(&cluster, node, &line)?;
        let events = lines(&run(&cluster, node, &export)?)?;
        let is_wanted = |event: &&Value| {
            event["object"] == object
                && json!([event["before"][field], event["after"][field]]) == values
        };
        let event = events
            .iter()
            .find(is_wanted)
            .with_context(|| format!("{line}: {events:#?}"))?;
        ensure!(event["actor"] == me() && event["result"] == "OK", "{event}");
        ensure!(
            event["method"].is_string() && event["log_index"].is_u64(),
            "{event}"
        );
    }

    let backup = format!(
        "backup save -file {}",
        cluster.dir().join("backup").display()
    );
    for (line, expected) in [
        ("logger set -level fatal", "log_level_set"),
        (&backup, "backup"),
    ] {
        run(&cluster, node, line)?;
        let events = lines(&run(&cluster, node, &export)?)?;
        for name in [expected, "admin_call"] {
            let found = events
                .iter()
                .any(|e| e["event"] == name && e["actor"] == me());
            ensure!(found, "{line} has no {name}: {events:#?}");
        }
    }
    ensure!(!std::fs::read_to_string(&node.log)?.contains("chancery::audit"));
    Ok(())
}

/// An agent with a join token, and its entry `web`.
async fn agent_with_entry(cluster: &Cluster) -> anyhow::Result<Agent> {
    let node = &cluster.nodes()[0];
    let token = cluster.token_for(node, Some("/host")).await?;
    let agent = Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    let entry =
        format!("-entryID web -parentID {TD}/host -spiffeID {TD}/shop/web -selector unix:uid:7");
    run(cluster, node, &format!("entry create {entry}"))?;
    run(cluster, node, &format!("entry update {entry} -hint second"))?;
    Ok(agent)
}

#[tokio::test]
async fn trace_and_search_lead_from_a_credential_to_who_allowed_it() -> anyhow::Result<()> {
    let cluster = start(1, "", "\n[audit]\nto_log = false\n")?;
    let node = &cluster.nodes()[0];
    let agent = agent_with_entry(&cluster).await?;
    let channel = agent.connect(&node.api).await?;
    let signed = agent.sign(channel.clone(), &["web".into()]).await?;
    let certificate = signed[0].as_ref().ok().context("an SVID")?.chain[0].clone();
    let token = agent.jwt(channel, "web", "db").await?;
    run(&cluster, node, "entry delete -entryID web")?;

    let file = cluster.dir().join("credential");
    let trace = format!("audit trace {}", file.display());
    let saved = format!(
        "\u{feff}subject=web\r\n{}",
        pem("CERTIFICATE", &certificate).replace('\n', "\r\n")
    );
    for bytes in [
        certificate.clone(),
        saved.into(),
        format!("Bearer {token}\n").into(),
    ] {
        std::fs::write(&file, bytes)?;
        let traced = &lines(&run(&cluster, node, &format!("{trace} -output json"))?)?[0];
        let chain = traced["chain"].as_array().context("a chain")?;
        let steps = |link: &Value| {
            let events = link["events"].as_array().into_iter().flatten();
            json!([
                link["link"],
                events.map(|event| &event["action"]).collect::<Vec<_>>()
            ])
        };
        let expected = json!([
            ["svid", [null]],
            ["agent", ["created"]],
            ["attestation", [null]],
            ["join_token", ["created", "deleted"]],
            ["entry", ["created", "updated", "deleted"]],
            ["authority", ["created", "updated"]],
        ]);
        ensure!(
            chain.iter().map(steps).collect::<Value>() == expected,
            "{traced:#}"
        );
        ensure!(chain[1]["name"] == agent.svid.id && chain[4]["in_force"]["hint"] == "second");
    }
    let page = run(&cluster, node, &trace)?;
    ensure!(
        page.contains(&format!(
            "created by {} (BatchCreateEntry, log index ",
            me()
        )),
        "{page}"
    );
    let mut forged = certificate.clone();
    *forged.last_mut().context("bytes")? ^= 1;
    std::fs::write(&file, forged)?;
    ensure!(text(&call(&cluster, node, &trace)?).contains("no node has an event"));

    let (_, parsed) = x509_parser::parse_x509_certificate(&certificate)?;
    let names = |flags: &str| -> anyhow::Result<String> {
        let events = search(&cluster, node, flags)?;
        let names = events
            .iter()
            .filter_map(|event| event["action"].as_str().or(event["event"].as_str()));
        Ok(names.collect::<Vec<_>>().join(" "))
    };
    let all = "created updated workload_x509_svid workload_jwt_svid deleted";
    let later =
        chancery_audit_log::Timestamp::from_seconds(chancery_base::environment::now() + 1_200);
    for (flags, expected) in [
        (format!("-spiffeID {TD}/shop/web"), all),
        (format!("-spiffeIDPrefix {TD}/shop"), all),
        (format!("-spiffeIDPrefix {TD}/sho"), ""),
        (format!("-serial {}", parsed.serial), "workload_x509_svid"),
        (
            format!("-serial {}", parsed.raw_serial_as_string().to_uppercase()),
            "workload_x509_svid",
        ),
        (
            format!("-entry web -actor {}", me()),
            "created updated deleted",
        ),
        (
            format!("-entry web -actor {}", agent.svid.id),
            "workload_x509_svid workload_jwt_svid",
        ),
        ("-entry web -until 1h".to_owned(), ""),
        // The JWT-SVID has expired by then.
        (format!("-entry web -since {later}"), "workload_x509_svid"),
    ] {
        let found = names(&flags)?;
        ensure!(found == expected, "{flags}: {found}");
    }
    ensure!(!std::fs::read_to_string(&node.log)?.contains("chancery::audit"));
    Ok(())
}

#[tokio::test]
async fn refusals_have_events_within_their_limit_and_no_event_has_a_secret() -> anyhow::Result<()> {
    let cluster = start(1, "", "")?;
    let node = &cluster.nodes()[0];
    let agent = agent_with_entry(&cluster).await?;
    let ids = vec!["web".to_owned()];
    let mut client = EntryClient::new(agent.connect(&node.api).await?);
    ensure!(
        client
            .batch_delete_entry(BatchDeleteEntryRequest { ids })
            .await
            .is_err()
    );

    let unused = cluster.token_for(node, Some("/later")).await?;
    let entry = format!(
        "entry create -parentID {TD}/spire/agent/join_token/{unused} -spiffeID {TD}/twice -selector a:b"
    );
    run(&cluster, node, &entry)?;
    ensure!(!call(&cluster, node, &entry)?.status.success());
    ensure!(
        !call(
            &cluster,
            node,
            &format!("agent ban -spiffeID {TD}/spire/agent/join_token/{unused}")
        )?
        .status
        .success()
    );
    let refused = search(&cluster, node, "-event call_refused")?;
    let [denied, twice, unknown] = &refused[..] else {
        anyhow::bail!("{refused:#?}");
    };
    ensure!(
        denied["actor"] == agent.svid.id && denied["result"] == "PermissionDenied",
        "{denied}"
    );
    ensure!(denied["request"]["ids"] == json!(["web"]), "{denied}");
    ensure!(
        twice["items"][0]["item"]["spiffe_id"] == format!("{TD}/twice"),
        "{twice}"
    );
    ensure!(twice["result"] == "AlreadyExists" && unknown["result"] == "NotFound");

    let channel = connect(&node.api, &cluster.trust()?, None, None).await?;
    let csr = key_and_csr()?.1;
    for _ in 0..100 {
        ensure!(
            attest_call(channel.clone(), "guessed-token", csr.clone())
                .await
                .is_err()
        );
    }
    let recorded = eventually("the count of refusals", LIMIT, || async {
        let recorded = search(&cluster, node, "-event attestation_refused")?.len();
        let counts = search(&cluster, node, "-event refusals_suppressed")?;
        let suppressed: u64 = counts
            .iter()
            .filter_map(|event| event["anonymous"].as_u64())
            .sum();
        Ok((recorded as u64 + suppressed == 100).then_some(recorded))
    });
    ensure!((20..=60).contains(&recorded.await?));

    let jwt = cluster.json(
        node,
        &[
            "jwt",
            "mint",
            "-spiffeID",
            &format!("{TD}/a"),
            "-audience",
            "db",
        ],
    )?;
    let jwt = jwt["svid"]["token"].as_str().context("a token")?;
    let node_token = run(&cluster, node, "cluster token")?;
    let node_token = node_token.split_whitespace().max_by_key(|word| word.len());
    node.logged("state_changed").await?;
    let log = node.logged("call_refused").await?;
    let copies: String = log
        .lines()
        .filter(|line| line.contains("chancery::audit"))
        .collect();
    ensure!(copies.contains("state_changed") && copies.contains("call_refused"));
    let events = run(&cluster, node, "audit export")?;
    for secret in [
        &unused,
        "guessed-token",
        jwt,
        node_token.context("a token")?,
    ] {
        let end = &secret[secret.len() - 13..];
        ensure!(
            !events.contains(end) && !copies.contains(end),
            "an event has {secret}"
        );
    }
    Ok(())
}
