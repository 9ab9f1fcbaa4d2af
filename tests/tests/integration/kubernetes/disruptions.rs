//! Running pods keep or regain their identities after a typo, after their Node registers again, and while
//! another cluster is unreachable.

use anyhow::ensure;

use super::api_server::ApiServer;
use super::{
    agent, config_map, pod, psat, registrar, rule, start, uid, until_entries, until_output,
    until_patch,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrar_invalid_rule_keeps_entries_across_leader_change() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    api.state
        .send_modify(|state| state.has_old_definitions = true);
    api.send("clusterspiffeids", "ADDED", rule("agent", "1"));
    let cluster = start(3, &registrar(&api, "a"))?;
    let first = (&cluster, &cluster.nodes()[0]);
    let before = until_entries(first.1, &["/valid:1"]).await?;
    until_output(first, "cluster status", "status.lastValidSpec", true).await?;
    api.state
        .send_modify(|state| state.has_old_definitions = false);

    let mut typo = rule("agent", "2");
    typo["metadata"]["generation"] = 1.into();
    typo["spec"]["dnsNameTemplates"] = vec!["{{ .PodMeta.Name }.svc"].into();
    api.send("clusterspiffeids", "MODIFIED", typo.clone());
    let kept = "the last valid spec still applies";
    until_patch(&api, "rule/status", kept).await?;
    until_output(first, "cluster status", kept, true).await?;
    until_output(first, "cluster status", "status.lastValidSpec", false).await?;
    {
        let state = api.state.borrow();
        let [event] = &state.reported[..] else {
            anyhow::bail!("{:?}", state.reported)
        };
        ensure!(event["involvedObject"]["name"] == "rule", "{event}");
        ensure!(event["message"].to_string().contains(kept), "{event}");
        let written = state.patches.values().next();
        typo["status"] = written.map(|p| p["status"].clone()).unwrap_or_default();
    }
    api.send("clusterspiffeids", "MODIFIED", typo);

    let leader = cluster.leader(first.1).await?;
    cluster.signal(&leader, 9)?;
    let others: Vec<_> = cluster.nodes().iter().filter(|n| n.id != leader).collect();
    api.send("pods", "ADDED", pod(&api, "new"));
    let after = until_entries(others[0], &["/new:1", "/valid:1"]).await?;
    ensure!(after[1] == before[0], "the entry was written again");
    until_output((&cluster, others[0]), "k8s check chancery/new", kept, true).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrar_node_with_new_uid_makes_its_agent_attest_again() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    api.send("clusterspiffeids", "ADDED", rule("agent", ""));
    let cluster = start(1, &(psat(&api, "a", "") + &registrar(&api, "a")))?;
    let node = (&cluster, &cluster.nodes()[0]);
    let _host = agent(&cluster).await?;

    let mut object = api.recorded["node"].clone();
    api.send("nodes", "DELETED", object.clone());
    object["metadata"]["uid"] = "uid-again".into();
    api.send("nodes", "ADDED", object);
    until_output(node, "agent list", "k8s_psat/a/uid-again", true).await?;
    until_output(node, "agent list", uid(&api.recorded["node"]), false).await?;
    let identity = "SPIFFE ID: spiffe://example.org/valid";
    until_output(node, "k8s check chancery/valid", identity, true).await?;

    until_output(
        node,
        "lock -spiffeID spiffe://example.org/valid -reason test",
        "Locked",
        true,
    )
    .await?;
    until_output(node, "k8s check chancery/valid", "/valid is locked", true).await?;
    until_output(node, "k8s check chancery/valid", identity, false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrar_locked_node_with_new_uid_stays_locked() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    api.send("clusterspiffeids", "ADDED", rule("agent", ""));
    let cluster = start(1, &(psat(&api, "a", "") + &registrar(&api, "a")))?;
    let node = (&cluster, &cluster.nodes()[0]);
    let _host = agent(&cluster).await?;
    cluster.json(node.1, &["lock", "-host", "k8s:a/node2", "-reason", "test"])?;

    let mut object = api.recorded["node"].clone();
    api.send("nodes", "DELETED", object.clone());
    object["metadata"]["uid"] = "uid-again".into();
    api.send("nodes", "ADDED", object);
    // The registrar evicts agents before it moves their entries.
    until_output(node, "entry show", "k8s_psat/a/uid-again", true).await?;
    until_output(node, "k8s check chancery/valid", "is locked", true).await?;

    cluster.json(node.1, &["unlock", "-host", "k8s:a/node2"])?;
    until_output(node, "agent list", "k8s_psat/a/uid-again", true).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_server_that_never_answers_affects_only_its_cluster() -> anyhow::Result<()> {
    let (api, silent) = (ApiServer::start().await?, ApiServer::start().await?);
    silent.state.send_modify(|state| state.is_silent = true);
    api.send("clusterspiffeids", "ADDED", rule("agent", ""));
    let tables = |api, name| psat(api, name, "") + &registrar(api, name) + &config_map(api);
    let cluster = start(1, &(tables(&silent, "b") + &tables(&api, "a")))?;
    let node = (&cluster, &cluster.nodes()[0]);
    until_patch(&api, "configmaps/bundle", "BEGIN CERTIFICATE").await?;
    let _host = agent(&cluster).await?;
    until_output(
        node,
        "k8s check -cluster a chancery/valid",
        "SPIFFE ID: ",
        true,
    )
    .await?;

    // Both ConfigMaps have the same name, so the condition names the kubeconfig file.
    silent.state.send_modify(|state| {
        state.failing = "bundle";
        state.is_silent = false;
    });
    let subject = format!(
        "configmaps/bundle of {}",
        silent.kubeconfig.path().display()
    );
    until_output(node, "cluster status", &subject, true).await
}
