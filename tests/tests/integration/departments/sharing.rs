//! Departments that share hosts and the audit log.

use std::os::unix::net::UnixStream;

use anyhow::ensure;
use chancery_api::workload::JwtsvidRequest;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, Options, eventually, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::workload::{client, request};

use super::issuer::Issuer;
use super::{LIMIT, Laptop, Terminal as _};

/// One node with the departments `a` and `b`, and an editor of `a`.
fn start(flags: &str, config: &str) -> anyhow::Result<(Cluster, Laptop, Issuer)> {
    let issuer = Issuer::start()?;
    let extra = &format!("{config}{}", issuer.config(&["a"]));
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        extra,
        ..Options::default()
    })?;
    for name in ["a", "b"] {
        cluster.ok(&format!("department create {name} {flags}"))?;
    }
    let editor = issuer.job(&cluster, "a", "editor -department a")?;
    Ok((cluster, editor, issuer))
}

/// Returns the SPIFFE ID of a new agent with this alias.
async fn attest(cluster: &Cluster, alias: &str) -> anyhow::Result<String> {
    let token = cluster.join_token(alias)?;
    Agent::attest(&cluster.nodes()[0].api, &cluster.trust()?, &token, None).await?;
    Ok(format!(
        "spiffe://example.org/spire/agent/join_token/{token}"
    ))
}

#[test]
fn entry_create_on_shared_hosts_needs_a_selector_at_any_depth() -> anyhow::Result<()> {
    let (cluster, editor, _) = start("-allowParent /hosts -anyProcess", "")?;
    let entry = |id: &str, parent: &str, namespace: &str| {
        format!(
            "entry create -entryID a.{id} -spiffeID @/a/{id} -parentID @{parent} -selector k8s:ns:{namespace}"
        )
    };
    editor.ok(&entry("old", "/hosts/1", "b"))?;
    cluster.refused(
        "department create c -allowParent /hosts",
        "-requireSelector",
    )?;
    cluster.refused("department update a -anyProcess=false", "-requireSelector")?;
    cluster.says(
        "department update a -anyProcess=false -requireSelector k8s:ns:a -requireSelector k8s:ns:a2",
        "stay in force: a.old",
    )?;

    let needs = "k8s:ns:a or k8s:ns:a2";
    editor.refused(&entry("web", "/hosts/1", "b"), needs)?;
    editor.ok(&entry("web", "/hosts/1", "a2"))?;
    editor.refused(
        &entry("web", "/hosts/1", "b").replace("create", "update"),
        needs,
    )?;
    editor.refused(&entry("below", "/a/web", "b"), needs)?;
    // The same chain, built from its end.
    editor.ok(&entry("leaf", "/a/link", "b"))?;
    editor.refused(&entry("link", "/hosts/1", "a"), "/a/leaf")?;
    editor.ok("entry delete -entryID a.old")?;

    cluster.ok("department update a -maxTokenTTL 1h")?;
    editor.refused(
        "token generate -spiffeID @/a/host -ttl 3601",
        "at most 3600 s",
    )?;
    cluster.says("department show a", needs).map(drop)
}

#[tokio::test]
async fn entry_below_own_id_on_another_teams_host_is_refused_or_reported() -> anyhow::Result<()> {
    let (cluster, editor, _) = start("", "")?;
    let host = attest(&cluster, "@/b/host").await?;
    editor.register("-entryID a.early -parentID @/a/api -spiffeID @/a/early")?;
    let create = format!("entry create -parentID {host} -spiffeID @/a/api -selector unix:uid:7");
    cluster.refused(&create, "its entries below /a/api: a.early")?;
    cluster.ok(&format!("{create} -force"))?;
    let said = editor.refused(
        "entry create -parentID @/a/api -spiffeID @/a/late -selector unix:uid:8",
        "reach hosts that department a may not use",
    )?;
    ensure!(!said.contains("join_token"), "{said}");
    let condition = cluster
        .condition(&cluster.nodes()[0], "entry_reaches_other_hosts")
        .await?;
    ensure!(condition.to_string().contains("a.early"), "{condition}");

    // A host that got its name before its department existed is no other team's.
    attest(&cluster, "@/c/host").await?;
    cluster.ok("department create c")?;
    cluster.ok("role bind editor -department c -job a")?;
    editor
        .register("-parentID @/c/host -spiffeID @/c/web")
        .map(drop)
}

#[tokio::test]
async fn id_with_another_teams_namespace_is_refused_or_reported() -> anyhow::Result<()> {
    let (cluster, editor, _) = start("", "")?;
    let flags =
        "-entryID a.web -parentID @/a/host -spiffeID @/a/ns/prod/sa/web -selector unix:uid:7";
    let why = "for the namespace prod";
    editor.refused(&format!("entry create {flags} -force"), why)?;
    editor.refused("swarm create a.bots -prefix /a/ns/prod -minter @/a/m", why)?;
    cluster.refused(&format!("entry create {flags}"), why)?;
    cluster.refused("swarm create bots -prefix /a/ns/prod", why)?;
    let file = cluster.dir().join("bots.yaml");
    std::fs::write(
        &file,
        "set: bots\nswarms: [{name: bots, prefix: /a/ns/prod/bots}]",
    )?;
    let apply = format!("apply {} -yes", file.display());
    cluster.refused(&apply, why)?;
    cluster.ok("department update a -allowNamespace prod")?;
    cluster.ok(&apply)?;
    cluster.ok("swarm delete bots -yes")?;
    editor.ok(&format!("entry create {flags}"))?;

    cluster.ok("department update a -allowNamespace test")?;
    editor.ok(&format!("entry update {flags} -hint kept"))?;
    let node = &cluster.nodes()[0];
    let condition = cluster.condition(node, "id_names_other_namespace").await?;
    ensure!(condition.to_string().contains("entry a.web"), "{condition}");
    Ok(())
}

#[test]
fn audit_search_in_a_department_with_a_deleted_ones_name_lacks_its_events() -> anyhow::Result<()> {
    let (cluster, editor, _) = start("", "")?;
    editor.register("-entryID a.former -parentID @/a/host -spiffeID @/a/former")?;
    editor.says("audit search -log admin", "a.former")?;
    cluster.ok("department retire a -yes")?;
    cluster.ok("department create a")?;
    cluster.ok("role bind editor -department a -job a")?;
    editor.register("-entryID a.later -parentID @/a/host -spiffeID @/a/later")?;
    let events = editor.says("audit search -log admin", "a.later")?;
    ensure!(!events.contains("a.former"), "{events}");
    Ok(())
}

#[tokio::test]
async fn explain_id_with_a_role_names_its_rights() -> anyhow::Result<()> {
    let (cluster, _, _) = start("", "")?;
    attest(&cluster, "@/host").await?;
    cluster.ok("entry create -parentID @/host -spiffeID @/a/deploy -selector unix:uid:7")?;
    cluster.ok("role bind administrator -department a -spiffeID @/a/deploy")?;
    cluster
        .says(
            "explain -agent @/host -selector unix:uid:7",
            "the role administrator; delegates and brokers do not receive it",
        )
        .map(drop)
}

#[tokio::test]
async fn agent_ban_by_editor_works_for_assigned_hosts_and_not_for_shared_ones() -> anyhow::Result<()>
{
    let (cluster, editor, _) = start("-allowParent /hosts -anyProcess", "")?;
    let (shared, assigned) = (
        attest(&cluster, "@/hosts/1").await?,
        attest(&cluster, "@/elsewhere").await?,
    );
    let listed = editor.says("agent list", "only your departments")?;
    ensure!(
        listed.contains(&shared) && !listed.contains(&assigned),
        "{listed}"
    );
    editor.refused(&format!("agent ban -spiffeID {shared}"), "shared host")?;
    editor.refused(&format!("agent ban -spiffeID {assigned}"), "not found")?;

    cluster.ok(&format!("department update a -agents {assigned}"))?;
    editor.register(&format!("-parentID {assigned} -spiffeID @/a/web"))?;
    cluster.says(
        &format!("department update b -agents {assigned}"),
        "neither owns",
    )?;
    editor.refused(&format!("agent ban -spiffeID {assigned}"), "shared host")?;
    cluster.ok("department update b -agents /spire/agent")?;
    editor.ok(&format!("agent ban -spiffeID {assigned}"))?;
    editor
        .refused(&format!("agent evict -spiffeID {assigned}"), "lift its ban")
        .map(drop)
}

#[tokio::test]
async fn fetch_jwt_svid_with_another_department_suspended_returns_the_own_token()
-> anyhow::Result<()> {
    let (cluster, editor, _) = start("-allowParent /hosts -anyProcess", "")?;
    let token = cluster.join_token("@/hosts/1")?;
    cluster.register("-entryID a.web -parentID @/hosts/1 -spiffeID @/a/web")?;
    cluster.register("-entryID b.db -parentID @/hosts/1 -spiffeID @/b/db")?;
    let host = Host::with(Setup {
        token: Some(&token),
        ..Setup::of(&cluster)
    })?;
    host.serves().await?;
    let explain = format!(
        "explain -agent @/hosts/1 -selector unix:uid:{}",
        rustix::process::geteuid().as_raw()
    );
    cluster.says(
        &explain,
        "entry a.web of department a matches this process too, and is served before entry b.db",
    )?;
    ensure!(
        !editor
            .says(&explain, "an entry of another department")?
            .contains("b.db")
    );

    cluster.ok("department suspend a")?;
    let wanted = JwtsvidRequest {
        audience: vec!["x".into()],
        ..Default::default()
    };
    let response = client(UnixStream::connect(host.socket())?)
        .await?
        .fetch_jwtsvid(request(wanted))
        .await?;
    let ids: Vec<_> = response
        .into_inner()
        .svids
        .into_iter()
        .map(|svid| svid.spiffe_id)
        .collect();
    assert_eq!(ids, ["spiffe://example.org/b/db"]);
    Ok(())
}

#[tokio::test]
async fn entry_with_admin_or_downstream_in_a_department_needs_force_and_obeys_a_suspension()
-> anyhow::Result<()> {
    let (cluster, editor, _) = start("", "")?;
    editor.register("-entryID a.test -parentID @/a/laptop -spiffeID @/a/deploy")?;
    let flags = "-entryID tool -parentID @/runner -spiffeID @/a/deploy -selector unix:uid:7";
    cluster.refused(&format!("entry create -admin {flags}"), "a.test")?;
    cluster.ok(&format!("entry create {flags}"))?;
    cluster.refused(&format!("entry update -admin {flags}"), "a.test")?;
    cluster.ok(&format!("entry update -admin {flags} -force"))?;
    cluster.ok(&format!("entry update -admin {flags} -hint kept"))?;
    let node = &cluster.nodes()[0];
    cluster.condition(node, "admin_id_shared").await?;

    let agent = Agent::attest(
        &node.api,
        &cluster.trust()?,
        &cluster.join_token("@/host")?,
        None,
    )
    .await?;
    let entry = cluster.register("-downstream -parentID @/host -spiffeID @/a/server")?;
    cluster.ok("department suspend a")?;
    let signed = agent
        .sign(agent.connect(&node.api).await?, &[entry])
        .await?;
    ensure!(
        signed[0]
            .as_ref()
            .is_err_and(|status| status.message.contains("suspended"))
    );
    Ok(())
}

#[tokio::test]
async fn audit_search_after_an_editors_flood_has_the_administrators_change() -> anyhow::Result<()> {
    let (cluster, editor, _) = start("", "[audit]\nto_log = false\nadmin.max_size_mib = 1\n")?;
    cluster.register("-entryID ops -admin -parentID @/host -spiffeID @/ops")?;
    editor.register("-entryID a.first -parentID @/a/host -spiffeID @/a/first")?;
    let selectors: String = (0..60)
        .map(|n| format!(" -selector k8s:pod-label:{n}:{}", "x".repeat(220)))
        .collect();
    let large = format!("-entryID a.large -parentID @/a/host -spiffeID @/a/large{selectors}");
    editor.ok(&format!("entry create {large}"))?;
    for round in 0..45 {
        editor.ok(&format!("entry update {large} -hint {round}"))?;
    }
    let is_evicted = || async {
        // Retention never deletes the newest segment.
        editor.register(&format!(
            "-parentID @/a/host -spiffeID @/a/{}",
            chancery_base::environment::uuid_v4()
        ))?;
        Ok(cluster
            .ok("audit search -entry a.first")?
            .is_empty()
            .then_some(()))
    };
    eventually("the eviction", LIMIT, is_evicted).await?;
    cluster
        .condition(&cluster.nodes()[0], "audit_log_too_small")
        .await?;
    cluster.says(
        "audit search -entry ops -log admin",
        "entry ops created by uid:",
    )?;

    cluster.ok("department update a -maxChanges 40")?;
    editor.ok(&format!("entry update {large} -hint last"))?;
    editor.refused(&format!("entry update {large}"), "40 changes per hour")?;
    editor.ok("entry delete -entryID a.large").map(drop)
}

#[tokio::test]
async fn housekeeping_full_department_loses_its_expired_agents() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: "[issuance]\nagent_ttl = \"10s\"\n",
        ..Options::default()
    })?;
    cluster.ok("department create a -maxAgents 1")?;
    let (other, own) = (
        attest(&cluster, "@/host").await?,
        attest(&cluster, "@/a/host").await?,
    );
    let is_pruned =
        || async { Ok(Some(cluster.ok("agent list")?).filter(|listed| !listed.contains(&own))) };
    ensure!(
        eventually("room in the quota", LIMIT, is_pruned)
            .await?
            .contains(&other)
    );
    Ok(())
}

#[tokio::test]
async fn backup_restore_lists_what_it_undoes_and_refuses_earlier_job_tokens() -> anyhow::Result<()>
{
    let (mut cluster, _, issuer) = start("", "")?;
    let agent = attest(&cluster, "@/host").await?;
    let backup = cluster.dir().join("backup");
    cluster.ok(&format!("backup save -file {}", backup.display()))?;
    let now = chancery_base::environment::now();
    let used = issuer.sign(serde_json::json!({"iss": issuer.url, "aud": "chancery", "sub": "s", "job": "a", "iat": now - 1, "exp": now + 600}))?;
    ensure!(Laptop::new(&cluster)?.login("a", &used)?.status.success());
    let later = [
        "department suspend a",
        &format!("agent ban -spiffeID {agent}"),
        "role unbind editor -job a -department a",
    ];
    for line in
        later
            .into_iter()
            .chain(["department suspend b", "department resume b", "audit tail"])
    {
        cluster.ok(line)?;
    }
    cluster.signal("1", libc::SIGTERM)?;
    let config = cluster.nodes()[0].config.display().to_string();
    eventually("the node's end", LIMIT, || async {
        Ok(cluster
            .ok(&format!("cluster rejoin -yes -config {config}"))
            .ok())
    })
    .await?;
    let restored = cluster.value(&format!(
        "backup restore -config {config} -file {}",
        backup.display()
    ))?;
    assert_eq!(restored["commands_to_repeat"], serde_json::json!([]));
    let banned = agent.replace("spiffe://example.org", "banned ");
    assert_eq!(
        restored["replay"]["applied"],
        serde_json::json!([
            "suspended a",
            banned,
            "deleted the role editor of job:a",
            "suspended b",
            "resumed b"
        ])
    );

    cluster.restart("1", &[])?;
    let said = text(&Laptop::new(&cluster)?.login("a", &used)?);
    ensure!(said.contains("older than the restore"), "{said}");
    ensure!(
        Laptop::new(&cluster)?
            .login("a", &issuer.token("a")?)?
            .status
            .success()
    );
    Ok(())
}

#[test]
fn server_run_without_a_provider_ends_its_sign_ins() -> anyhow::Result<()> {
    let (mut cluster, editor, issuer) = start("", "")?;
    let config = cluster.nodes()[0].config.clone();
    std::fs::write(
        &config,
        std::fs::read_to_string(&config)?.replace(issuer.config(&["a"]).trim(), ""),
    )?;
    cluster.restart("1", &[])?;
    editor.refused("entry show", "chancery login").map(drop)
}
