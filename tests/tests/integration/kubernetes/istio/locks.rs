//! The AuthorizationPolicy by which locks end the open connections of a mesh.

use anyhow::{Context as _, ensure};
use chancery_base::environment::now;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, text};
use serde_json::{Value, json};

use super::super::{start, until_output};
use super::{Ask, DB, Mesh, NODE, WEB, bundle, run, until_issued};

const POLICIES: &str = "authorizationpolicies";
const NAME: &str = "chancery-locks";
const STATUS: &str = "cluster status -output json";

impl Mesh {
    fn policy(&self, name: &str) -> Value {
        let state = self.api.state.borrow();
        let found = state.objects(POLICIES).remove(&Some(name));
        found.cloned().unwrap_or_default()
    }

    /// `None` if there is no policy.
    fn denied(&self) -> Option<Vec<String>> {
        let policy = self.policy(NAME);
        let principals = &policy["spec"]["rules"][0]["from"][0]["source"]["principals"];
        serde_json::from_value(principals.clone()).ok()
    }

    /// Returns when the leader writes to the mesh.
    async fn start_publishing(&self, config: &str) -> anyhow::Result<Cluster> {
        let cluster = start(1, config)?;
        let roots = bundle(&cluster, &cluster.nodes()[0])?;
        self.until_roots("shop", &roots).await?;
        until_issued(&self.proxy(&cluster, 0)?, &Ask::sidecar("web", WEB)).await?;
        Ok(cluster)
    }
}

fn principals(ids: &[&str]) -> Option<Vec<String>> {
    Some(ids.iter().map(|id| id.replace("spiffe://", "")).collect())
}

/// The output of a lock of `WEB` that fails.
fn incomplete_lock(cluster: &Cluster) -> anyhow::Result<String> {
    let words = ["lock", "-spiffeID", WEB, "-reason", "stolen"];
    let output = cluster.cli(&cluster.nodes()[0], &words)?;
    let said = text(&output);
    ensure!(
        !output.status.success() && said.contains("not complete"),
        "{said}"
    );
    ensure!(!said.contains("whose policy denies it"), "{said}");
    Ok(said)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_and_unlock_return_when_the_policy_has_changed() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let cluster = mesh.start_publishing(&mesh.config("", "")).await?;
    let lock = |id: &str| run(&cluster, &format!("lock -spiffeID {id} -reason x -unknown"));

    let plan = run(&cluster, &format!("lock -spiffeID {WEB} -reason x -dryRun"))?;
    ensure!(plan.contains("All TCP connections"), "{plan}");
    // Istio would read this trust domain as the mesh's own, and a node has no principal.
    lock("spiffe://cluster.local/ns/shop/sa/db")?;
    lock(&format!("spiffe://example.org/spire/istio/a/node/{NODE}"))?;
    ensure!(mesh.denied().is_none());

    let said = lock(WEB)?;
    ensure!(said.contains("whose policy denies it: a"), "{said}");
    ensure!(mesh.denied() == principals(&[WEB]));
    let (policy, of_waypoints) = (mesh.policy(NAME), mesh.policy("chancery-locks-waypoints"));
    ensure!(policy["spec"]["action"] == "DENY");
    ensure!(policy["metadata"]["namespace"] == "istio-system");
    ensure!(of_waypoints["spec"]["rules"] == policy["spec"]["rules"]);
    ensure!(of_waypoints["spec"]["targetRefs"][0]["name"] == "istio-waypoint");

    // With a selector, it would apply to only some pods.
    let mut narrowed = policy;
    narrowed["spec"]["selector"] = json!({"matchLabels": {"app": "none"}});
    mesh.api.send(POLICIES, "MODIFIED", narrowed);
    lock(DB)?;
    ensure!(mesh.denied() == principals(&[DB, WEB]));
    ensure!(mesh.policy(NAME)["spec"]["selector"].is_null());

    run(&cluster, &format!("unlock -spiffeID {WEB}"))?;
    ensure!(mesh.denied() == principals(&[DB]));
    run(&cluster, &format!("unlock -spiffeID {DB}"))?;
    ensure!(mesh.api.state.borrow().objects(POLICIES).is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_fails_while_the_mesh_lacks_the_policy() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let cluster = mesh.start_publishing(&mesh.config("", "")).await?;
    let (first, condition) = ((&cluster, &cluster.nodes()[0]), "istio_locks_not_enforced");

    mesh.api.state.send_modify(|state| state.failing = NAME);
    let said = incomplete_lock(&cluster)?;
    ensure!(said.contains("istio-system/chancery-locks"), "{said}");
    until_output(first, STATUS, condition, true).await?;
    mesh.api.state.send_modify(|state| state.failing = "");
    until_output(first, STATUS, condition, false).await?;
    ensure!(mesh.denied() == principals(&[WEB]));

    let config =
        json!({"metadata": {"name": "istio"}, "data": {"mesh": "rootNamespace: elsewhere\n"}});
    mesh.api.send("meshconfigs", "ADDED", config);
    let said = incomplete_lock(&cluster)?;
    ensure!(said.contains("root namespace is elsewhere"), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_fails_if_the_servers_do_not_publish() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let cluster = start(1, &mesh.config("", "publish = false"))?;
    let said = incomplete_lock(&cluster)?;
    ensure!(said.contains("publish is false"), "{said}");
    ensure!(mesh.denied().is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_of_a_node_changes_the_policy_when_its_certificates_have_expired() -> anyhow::Result<()>
{
    let mesh = Mesh::new().await?;
    let config = mesh.config("max_ttl = '15s'", "") + "[issuance]\nstale_issuance_limit = '2s'\n";
    let cluster = mesh.start_publishing(&config).await?;
    let last = until_issued(&mesh.proxy(&cluster, 0)?, &Ask::sidecar("web", WEB)).await?;
    let node = format!("spiffe://example.org/spire/istio/a/node/{NODE}");
    run(&cluster, &format!("lock -spiffeID {node} -reason stolen"))?;
    let denied = eventually("a policy", LIMIT, || async { Ok(mesh.denied()) }).await?;
    ensure!(now() > last.facts.not_after);
    let is_nobody = |one: &String| one.starts_with("example.org/spire/istio/a/expired/");
    ensure!(matches!(&denied[..], [one] if is_nobody(one)), "{denied:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mesh_that_leaves_the_configuration_is_reported() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let config = mesh.config("", "");
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        extra: &config,
        ..Options::default()
    })?;
    let node = cluster.nodes()[0].clone();
    until_issued(&mesh.proxy(&cluster, 0)?, &Ask::sidecar("web", WEB)).await?;
    ensure!(!run(&cluster, STATUS)?.contains("istio_turned_off"));

    let written = std::fs::read_to_string(&node.config)?;
    let section = &config[config.find("[istio]").context("no [istio]")?..];
    let without = written.replace(&section.replace("@NODE@", "1"), "");
    ensure!(!without.contains("[istio]"), "{without}");
    std::fs::write(&node.config, without)?;
    cluster.signal(&node.id, 9)?;
    cluster.restart(&node.id, &[])?;
    until_output((&cluster, &node), STATUS, "istio_turned_off", true).await
}
