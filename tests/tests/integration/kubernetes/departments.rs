//! Pods keep their identities after an edit that their department refuses, and `k8s check` reports refusals.

use anyhow::ensure;
use chancery_tests::cluster::{Cluster, Options, text};
use chancery_tests::nested::department;
use serde_json::{Value, json};

use super::api_server::ApiServer;
use super::{agent, pod, psat, registrar, rule, start, until_entries, until_output, until_patch};

fn rule_below(prefix: &str) -> Value {
    let mut rule = rule("agent", "");
    rule["spec"]["spiffeIDTemplate"] =
        format!("spiffe://example.org{prefix}/{{{{ .PodMeta.Name }}}}").into();
    rule
}

fn check(cluster: &Cluster, code: i32, expected: &str) -> anyhow::Result<()> {
    let output = cluster.cli(&cluster.nodes()[0], &["k8s", "check", "chancery/valid"])?;
    let text = text(&output);
    ensure!(
        output.status.code() == Some(code) && text.contains(expected),
        "{text}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrar_refused_edit_applies_earlier_spec_until_it_is_allowed() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    let cluster = start(1, &registrar(&api, "a"))?;
    let node = &cluster.nodes()[0];
    cluster.json(
        node,
        &[
            "department",
            "create",
            "pay",
            "-allowParent",
            "/spire/agent/k8s_psat/a",
            "-anyProcess",
            "-dnsSuffix",
            "pay.test",
        ],
    )?;
    let mut allowed = rule_below("/pay");
    allowed["spec"]["dnsNameTemplates"] = json!(["removed.pay.test"]);
    api.send("clusterspiffeids", "ADDED", allowed);
    until_entries(node, &["/pay/valid:"]).await?;

    let mut refused = rule_below("/pay/v2");
    refused["spec"]["dnsNameTemplates"] = json!(["web.bank.test"]);
    api.send("clusterspiffeids", "MODIFIED", refused);
    until_patch(&api, "rule/status", "the last valid spec still applies").await?;
    until_entries(node, &["/pay/valid:"]).await?;
    // As in a StatefulSet, the only pod ends before its replacement exists.
    api.send("pods", "DELETED", pod(&api, "valid"));
    until_entries(node, &[]).await?;
    api.send("pods", "ADDED", pod(&api, "new"));
    let entries = until_entries(node, &["/pay/new:"]).await?;
    ensure!(entries[0].dns_names.is_empty(), "{entries:?}");

    cluster.json(
        node,
        &["department", "update", "pay", "-dnsSuffix", "bank.test"],
    )?;
    until_entries(node, &["/pay/v2/new:"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrar_admin_rule_works_only_if_an_older_release_applied_it() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    let cluster = start(1, &registrar(&api, "a"))?;
    let node = &cluster.nodes()[0];
    let set_admin_ids = |ids: &str| {
        let config = std::fs::read_to_string(&node.config)?;
        let others = config.lines().filter(|line| !line.starts_with("admin_ids"));
        let others = Vec::from_iter(others).join("\n");
        std::fs::write(&node.config, format!("admin_ids = [{ids}]\n{others}\n"))?;
        cluster.json(node, &["config", "reload"])
    };
    let id = "spiffe://example.org/boss/valid";
    set_admin_ids(&format!("'{id}'"))?;
    api.send("clusterspiffeids", "ADDED", rule_below("/boss"));
    until_patch(&api, "rule/status", "/boss/valid has the rights").await?;
    check(&cluster, 1, "/boss/valid has the rights")?;
    let create = format!(
        "entry create -entryID boss -admin -spiffeID {id} -parentID {id}/host -selector a:b"
    );
    cluster.json(node, &Vec::from_iter(create.split(' ')))?;
    set_admin_ids("")?;
    check(&cluster, 1, "/boss/valid has the rights")?;
    cluster.json(node, &["entry", "delete", "-entryID", "boss"])?;
    until_entries(node, &["/boss/valid:"]).await?;
    api.send("clusterspiffeids", "DELETED", rule_below("/boss"));

    let mut admin = rule_below("/ops");
    admin["spec"]["admin"] = true.into();
    api.send("clusterspiffeids", "ADDED", admin.clone());
    until_patch(&api, "rule/status", "remove the field, or add the ID").await?;
    until_entries(node, &[]).await?;
    api.send("clusterspiffeids", "DELETED", admin.clone());

    admin["metadata"]["generation"] = 1.into();
    admin["status"] = json!({"observedGeneration": 1, "lastValidSpec": admin["spec"].to_string()});
    api.send("clusterspiffeids", "ADDED", admin);
    api.send("pods", "ADDED", pod(&api, "new"));
    let entries = until_entries(node, &["/ops/new:", "/ops/valid:"]).await?;
    ensure!(entries.iter().all(|entry| entry.admin), "{entries:?}");
    let condition = cluster
        .condition(node, "exempt_resource_exceeds_limits")
        .await?
        .to_string();
    ensure!(condition.contains("clusterspiffeids/rule"), "{condition}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_id_outside_prefix_locked_or_suspended_fails() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    let parent = start(1, "")?;
    let (top, prefix) = (&parent.nodes()[0], "/department/pay");
    parent.json(top, &["department", "create", "pay", "-prefix", prefix])?;
    let options = Options {
        nodes: 1,
        keys: "memory",
        extra: &(psat(&api, "a", "") + &registrar(&api, "a")),
        ..Options::default()
    };
    let cluster = department(&parent, "pay", options).await?;
    let node = &cluster.nodes()[0];
    until_output((&cluster, node), "department list", prefix, true).await?;
    let _host = agent(&cluster).await?;

    api.send("clusterspiffeids", "ADDED", rule_below("/ns"));
    until_patch(&api, "rule/status", "is not below").await?;
    until_patch(&api, "rule/status", "\"entriesToSet\":0").await?;
    check(
        &cluster,
        1,
        "its entry is refused: path /ns/valid is not below",
    )?;

    api.send("clusterspiffeids", "MODIFIED", rule_below(prefix));
    until_entries(node, &["/department/pay/valid:"]).await?;
    let id = "spiffe://example.org/department/pay/valid";
    check(&cluster, 0, id)?;
    cluster.json(node, &["lock", "-spiffeID", id, "-reason", "test"])?;
    check(&cluster, 1, "is locked")?;
    cluster.json(node, &["unlock", "-spiffeID", id])?;
    parent.json(top, &["department", "suspend", "pay"])?;
    until_output(
        (&cluster, node),
        "k8s check chancery/valid",
        "suspended",
        true,
    )
    .await?;
    check(&cluster, 1, "suspended")
}
