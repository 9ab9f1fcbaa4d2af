//! Changes between shared authorities and per-node authorities, on clusters of real processes.

use std::collections::BTreeSet;

use chancery_tests::token_server::TokenServer;
use serde_json::Value;

use super::*;

const KILL: i32 = 9;
/// Both kinds of authority.
const KINDS: [&str; 2] = ["x509", "jwt"];

/// Changes the authority scope and waits until the change is done.
fn migrate(cluster: &Cluster, node: &Node, words: &[&str]) -> anyhow::Result<String> {
    // By default it waits for longer than a test may run.
    let wait: &[&str] = match words.contains(&"-wait") {
        true => &[],
        false => &["-wait", "180"],
    };
    let output = cluster.cli(
        node,
        &[&["localauthority", "migrate"], words, wait].concat(),
    )?;
    ensure!(
        output.status.success(),
        "{}\n{}",
        text(&output),
        cluster.logs()
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Owners of the authorities of a kind and status; empty for shared ones.
fn owners(status: &Value, kind: &str, is: &str) -> anyhow::Result<Vec<String>> {
    let all = status["authorities"].as_array().context("authorities")?;
    let mut owners: Vec<_> = all
        .iter()
        .filter(|a| a["kind"] == kind && a["status"] == is)
        .map(|a| a["node_id"].as_str().unwrap_or_default().to_owned())
        .collect();
    owners.sort();
    Ok(owners)
}

/// The authority that signs at a node, as the node reports it.
fn active(cluster: &Cluster, node: &Node, kind: &str) -> anyhow::Result<String> {
    let words = ["localauthority", kind, "show", "-output", "json"];
    let shown = cluster.cli(node, &words)?;
    ensure!(shown.status.success(), "{}", text(&shown));
    let shown: Value = serde_json::from_slice(&shown.stdout)?;
    let id = shown["active"]["authority_id"].as_str();
    Ok(id.context("an active authority")?.to_owned())
}

/// Replaces a node's `[keys]` section, up to the line of the key `last`.
fn set_keys(node: &Node, last: &str, keys: &str) -> anyhow::Result<()> {
    let config = std::fs::read_to_string(&node.config)?;
    let (before, had) = config.split_once("[keys]").context("[keys]")?;
    let (_, after) = had.split_once(last).context("the last key")?;
    let (_, after) = after.split_once('\n').context("the end of its line")?;
    Ok(std::fs::write(
        &node.config,
        format!("{before}{keys}{after}"),
    )?)
}

/// The agent with an up-to-date bundle.
async fn with_current_bundle(
    agent: &Agent,
    cluster: &Cluster,
    node: &Node,
) -> anyhow::Result<Agent> {
    let mut agent = agent.clone();
    let channel = connect(&node.api, &cluster.trust_of(node)?, None, None).await?;
    agent.follow_bundle(channel).await?;
    Ok(agent)
}

/// Checks that the nodes report `count` distinct active authorities of each kind.
fn check_active(cluster: &Cluster, count: usize) -> anyhow::Result<()> {
    for kind in KINDS {
        let reported: anyhow::Result<BTreeSet<_>> = cluster
            .nodes()
            .iter()
            .map(|node| active(cluster, node, kind))
            .collect();
        let reported = reported?;
        ensure!(reported.len() == count, "{kind}: {reported:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authority_scope_change_and_back_fails_no_call() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let nodes = cluster.nodes().to_vec();
    ensure!(migrate(&cluster, &nodes[0], &[])? == "Authorities are shared.\n");
    check_active(&cluster, 1)?;
    let first = active(&cluster, &nodes[0], "x509")?;
    let (agent, entry) = agent_with_entry(&cluster).await?;

    let load = Load::start(agent, nodes.clone(), entry);
    let said = migrate(&cluster, &nodes[1], &["per-node"])?;
    ensure!(
        said.starts_with("Authorities were shared and are to be per-node.\n")
            && said.contains("Done: every node signs with authorities of its own.\n"),
        "{said}"
    );
    check_active(&cluster, 3)?;
    for node in &nodes {
        let status = cluster.status(node)?;
        for kind in KINDS {
            ensure!(
                owners(&status, kind, "active")? == ["1", "2", "3"],
                "{status}"
            );
            ensure!(owners(&status, kind, "old")? == [""], "{status}");
        }
    }
    let [handshakes, svids, _] = load.end().await?;
    println!("shared to per-node: {handshakes} handshakes, {svids} SVIDs, 0 failed");
    // Any node can revoke a shared authority, once no node presents it.
    for step in ["taint", "revoke"] {
        let force: &[&str] = if step == "revoke" { &["-force"] } else { &[] };
        let words = ["localauthority", "x509", step, "-authorityID", &first];
        let done = cluster.cli(&nodes[2], &[&words, force].concat())?;
        ensure!(done.status.success(), "{}", text(&done));
    }

    // Back to shared; the leader is killed during the change.
    let led = cluster.leader(&nodes[0]).await?;
    let others: Vec<_> = nodes.iter().filter(|n| n.id != led).cloned().collect();
    // The revoked authority had signed the first agent's SVID.
    let (agent, entry) = agent_with_entry_of(&cluster, &others[0]).await?;
    for node in &others {
        await_entry(&agent, node, &entry).await?;
    }
    let load = Load::start(agent, others.clone(), entry);
    let said = migrate(&cluster, &others[0], &["shared", "-wait", "0"])?;
    ensure!(!said.contains("Done"), "{said}");
    cluster.signal(&led, KILL)?;
    cluster.restart(&led, &[])?;
    let said = migrate(&cluster, &others[1], &["shared"])?;
    ensure!(
        said.starts_with("Authorities are to be shared already.\n")
            && said.contains("Done: every node signs with the shared authorities.\n"),
        "{said}"
    );
    check_active(&cluster, 1)?;
    let status = cluster.status(&others[0])?;
    for kind in KINDS {
        ensure!(owners(&status, kind, "active")? == [""], "{status}");
        ensure!(owners(&status, kind, "prepared")?.is_empty(), "{status}");
    }
    let [handshakes, svids, _] = load.end().await?;
    println!("per-node to shared, leader killed: {handshakes} handshakes, {svids} SVIDs, 0 failed");
    nodes[1].logged("authority_scope_set").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_moved_from_disk_to_token_become_shared() -> anyhow::Result<()> {
    let token = TokenServer::start()?;
    let mut cluster = Cluster::start(&Options {
        keys: "disk",
        extra: "\n[issuance]\nauthority_scope = \"per-node\"\n",
        ..Options::default()
    })?;
    let nodes = cluster.nodes().to_vec();
    check_active(&cluster, 3)?;

    let (variable, address) = token.environment();
    for node in &nodes {
        set_keys(node, "passphrase_file", &token.keys()?)?;
        cluster.restart(&node.id, &[(variable, &address)])?;
        // Mixed: some nodes have their keys on disk and some in the token, and all sign.
        check_active(&cluster, 3)?;
        if node.id == nodes[0].id {
            let refused = cluster.cli(node, &["localauthority", "migrate", "shared"])?;
            let why = text(&refused);
            ensure!(!refused.status.success(), "{why}");
            ensure!(
                why.contains("node 2 has them in its data directory") && why.contains("[keys]"),
                "{why}"
            );
        }
        let (agent, entry) = agent_with_entry_of(&cluster, node).await?;
        for node in &nodes {
            eventually("an SVID of every node", LIMIT, || async {
                let agent = with_current_bundle(&agent, &cluster, node).await?;
                issue(&agent, node, &entry).await.map(Some)
            })
            .await?;
        }
    }
    let said = migrate(&cluster, &nodes[0], &["shared"])?;
    ensure!(
        said.contains("Done: every node signs with the shared"),
        "{said}"
    );
    check_active(&cluster, 1)?;
    let status = cluster.status(&nodes[0])?;
    for kind in KINDS {
        ensure!(owners(&status, kind, "active")? == [""], "{status}");
        // The three of the token stay. Those from files leave once nobody needs them.
        ensure!(
            (3..=6).contains(&owners(&status, kind, "old")?.len()),
            "{status}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_per_node_scope_with_token_signs() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        extra: "\n[issuance]\nauthority_scope = \"per-node\"\n",
        ..Options::default()
    })?;
    check_active(&cluster, 3)?;
    let node = &cluster.nodes()[0];
    let status = cluster.status(node)?;
    ensure!(status["authority_scope"] == "per-node", "{status}");
    ensure!(
        owners(&status, "x509", "active")? == ["1", "2", "3"],
        "{status}"
    );
    let reported = text(&cluster.cli(node, &["cluster", "status"])?);
    ensure!(
        reported.contains("Authorities   : per-node: each node has its own"),
        "{reported}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_without_token_signs_with_certified_intermediate() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        extra: "\n[issuance]\nintermediate_key_type = \"ec-p384\"\n",
        ..Options::default()
    })?;
    let id = cluster.add(&["--learner"])?;
    let learner = cluster.node(&id)?.clone();
    set_keys(&learner, "pin_file", "[keys]\nbackend = \"memory\"\n")?;
    cluster.restart(&id, &[])?;
    let (agent, entry) = agent_with_entry(&cluster).await?;
    let svid = issue(&agent, &learner, &entry).await?;
    ensure!(svid.chain.len() == 2, "{}", svid.chain.len());
    check_intermediate(&svid.chain[1])?;
    let (_, intermediate) = x509_parser::parse_x509_certificate(&svid.chain[1])?;
    ensure!(intermediate.public_key().parsed()?.key_size() == 384);
    ensure!(
        issue(&agent, &cluster.nodes()[0], &entry)
            .await?
            .chain
            .len()
            == 1
    );

    // Operations that need the key itself fail, with an error.
    let channel = agent.connect(&learner.api).await?;
    let jwt = agent.jwt(channel, &entry, "someone").await;
    let refused = jwt.expect_err("a JWT-SVID was signed without the token");
    ensure!(refused.code() == tonic::Code::Unavailable, "{refused}");
    let first = cluster.nodes()[0].clone();
    eventually(
        "the other nodes report the missing token",
        LIMIT,
        || async {
            let reported = text(&cluster.cli(&first, &["cluster", "status"])?);
            Ok(reported
                .contains("it has no token: JWT-SVIDs")
                .then_some(()))
        },
    )
    .await?;

    // A rotation waits for the node's intermediate of the next authority, not for a JWT key of its
    // own.
    let mut load = Load::start_x509(agent.clone(), vec![learner.clone()], entry.clone());
    for kind in KINDS {
        let prepared = cluster.cli(
            &first,
            &["localauthority", kind, "prepare", "-output", "json"],
        )?;
        ensure!(prepared.status.success(), "{}", text(&prepared));
        let prepared: Value = serde_json::from_slice(&prepared.stdout)?;
        let next = prepared["prepared_authority"]["authority_id"].as_str();
        let next = next.context("an id")?;
        // `activate` does not wait for verifiers.
        load.until_trusting(2).await;
        let words = ["localauthority", kind, "activate", "-authorityID", next];
        let activated = cluster.cli(&first, &words)?;
        ensure!(activated.status.success(), "{}", text(&activated));
        let status = cluster.status(&first)?;
        let all = status["authorities"].as_array().context("authorities")?;
        let active = all
            .iter()
            .any(|a| a["authority_id"] == next && a["status"] == "active");
        ensure!(active, "{status}");
    }
    let root = |svid: &Svid| -> anyhow::Result<Vec<u8>> {
        let der = svid.chain.last().context("a chain")?;
        let (_, certificate) = X509Certificate::from_der(der)?;
        Ok(certificate.issuer().as_raw().to_vec())
    };
    let before = root(&svid)?;
    eventually("it signs under the next one", LIMIT, || async {
        let agent = with_current_bundle(&agent, &cluster, &learner).await?;
        let svid = issue(&agent, &learner, &entry).await?;
        Ok((root(&svid)? != before).then_some(()))
    })
    .await?;
    let [_, _, by_intermediates] = load.end().await?;
    ensure!(by_intermediates > 0);

    // The node that certified an intermediate logs it.
    let of_learner = format!("node={id} ");
    eventually("two audit events about the learner", LIMIT, || async {
        let mut audited = 0;
        for node in &cluster.nodes()[..3] {
            let log = std::fs::read_to_string(&node.log)?;
            let reported = log.lines().filter(|l| l.contains("intermediate_certified"));
            audited += reported.filter(|line| line.contains(&of_learner)).count();
        }
        Ok((audited >= 2).then_some(()))
    })
    .await
}
