//! `k8s_psat` and the registrar, with real servers and agents and recorded responses of Kubernetes.

mod api_server;
mod departments;
mod disruptions;
mod istio;
mod kubelets;
mod svid_values;

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types::{Entry, Selector};
use chancery_client::attest::k8s_psat::K8sPsat;
use chancery_client::attest::{AttestError, Proof, converse};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, each_page, eventually, root, text};
use chancery_tests::host::{Host, Setup};
use serde_json::{Value, json};

use self::api_server::ApiServer;

fn uid(object: &Value) -> &str {
    object["metadata"]["uid"].as_str().unwrap_or_default()
}

fn psat(api: &ApiServer, name: &str, more: &str) -> String {
    format!(
        "[[node_attestors.k8s_psat.clusters]]\nname = '{name}'\nservice_account_allow_list = ['chancery:chancery-agent']\n{}\n{more}\n",
        api.config_line()
    )
}

fn start(nodes: usize, extra: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys: "memory",
        extra,
        // Loopback addresses are exempt.
        env: &[("HTTPS_PROXY", "http://127.0.0.1:1")],
        ..Options::default()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attest_by_k8s_psat_returns_spires_ids_selectors_and_errors() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    let config = psat(
        &api,
        "a",
        "allowed_node_label_keys = ['zone']\nallowed_pod_label_keys = ['app']",
    ) + &psat(&api, "b", "use_pod_uid_for_agent_id = true")
        + &psat(&api, "c", "audience = ['another']")
        + "[ratelimit]\nattestation = false";
    let cluster = start(1, &config)?;
    let node = &cluster.nodes()[0];
    let channel = chancery_tests::tls::connect(&node.api, &cluster.trust()?, None, None).await?;
    let attest = async |cluster: &str, token: &str, expected: &str| {
        let proof = Proof::Attestor(Box::new(K8sPsat {
            cluster: cluster.into(),
            token: token.to_owned().into(),
        }));
        let csr = chancery_client::credentials::generate()?.csr;
        let outcome = match converse(channel.clone(), &proof, csr, LIMIT).await {
            Ok(result) => result.svid.and_then(|svid| svid.id).context("no ID")?.path,
            Err(status) if status.code() == tonic::Code::Unavailable => {
                let pause = AttestError::Call(status.clone()).retry_after();
                format!("{}, retry after {pause:?}", status.message())
            }
            Err(status) => format!("{:?} {}", status.code(), status.message()),
        };
        ensure!(outcome.contains(expected), "{cluster}, {token}: {outcome}");
        Ok(())
    };
    let (pod_uid, node_uid) = (uid(&api.recorded["pod"]), uid(&api.recorded["node"]));
    let path = format!("/spire/agent/k8s_psat/a/{node_uid}");
    for (name, token, expected) in [
        ("a", "valid", path.as_str()),
        (
            "b",
            "valid",
            &format!("/spire/agent/k8s_psat/b/pod/{pod_uid}"),
        ),
        ("c", "valid", "did not validate audience"),
        (
            "d",
            "valid",
            "InvalidArgument nodeattestor(k8s_psat): not configured for cluster \"d\"",
        ),
        ("a", "audience", "is invalid for the target audiences"),
        ("a", "expired", "token has expired"),
        ("a", "deleted", "token has been invalidated"),
        ("a", "unbound", "missing pod name"),
        ("a", "throttled", "(HTTP 429), retry after Some(7s)"),
        (
            "a",
            "account",
            "PermissionDenied nodeattestor(k8s_psat): \"chancery:default\" is not an allowed service account",
        ),
    ] {
        attest(name, token, expected).await?;
    }
    let shown = text(&cluster.cli(
        node,
        &[
            "agent",
            "show",
            "-spiffeID",
            &format!("spiffe://example.org{path}"),
        ],
    )?);
    let mut selectors: Vec<_> = shown
        .lines()
        .filter_map(|line| line.split("k8s_psat:").nth(1))
        .collect();
    selectors.sort_unstable();
    let expected = format!(
        "agent_node_ip: agent_node_label:zone:b agent_node_name:node2 agent_node_uid:{node_uid} agent_ns:chancery \
         agent_pod_label:app:agent agent_pod_name:valid agent_pod_uid:{pod_uid} agent_sa:chancery-agent cluster:a"
    );
    ensure!(selectors.join(" ") == expected, "{shown}");

    api.rotate_token("second")?;
    // It may fail once with the old credentials.
    let _ = attest("a", "valid", &path).await;
    attest("a", "valid", &path).await?;

    // A locked node registers again, and so gets another UID.
    let name = format!("k8s:a/node2@{}", &node_uid[..8]);
    ensure!(text(&cluster.cli(node, &["host", "list"])?).contains(&name));
    cluster.json(node, &["lock", "-host", &name, "-reason", "stolen"])?;
    let mut registered = api.recorded["node"].clone();
    registered["metadata"]["uid"] = "another".into();
    api.send("nodes", "MODIFIED", registered);
    attest("a", "valid", "node name a/node2 admits no new hosts").await?;
    cluster.json(node, &["unlock", "-host", &name])?;
    attest("a", "valid", "/spire/agent/k8s_psat/a/another").await?;

    api.send("pods", "MODIFIED", pod(&api, "valid"));
    attest("a", "valid", "pod UID mismatch").await?;
    api.state
        .send_modify(|state| state.failing = "tokenreviews");
    attest(
        "a",
        "valid",
        "unable to validate token with TokenReview API for cluster \"a\": failed (HTTP 503)",
    )
    .await
}

/// The recorded pod with another name and UID.
fn pod(api: &ApiServer, name: &str) -> Value {
    let mut pod = api.recorded["pod"].clone();
    pod["metadata"]["name"] = name.into();
    pod["metadata"]["uid"] = format!("uid-{name}").into();
    pod
}

fn rule(app: &str, hint: &str) -> Value {
    json!({"metadata": {"name": "rule"}, "spec": {
        "spiffeIDTemplate": "spiffe://{{ .TrustDomain }}/{{ .PodMeta.Name }}",
        "podSelector": {"matchLabels": {"app": app}},
        "hint": hint,
    }})
}

/// Waits until the entries are these, each as `PATH:HINT`.
async fn until_entries(node: &Node, expected: &[&str]) -> anyhow::Result<Vec<Entry>> {
    eventually(&format!("{expected:?}"), LIMIT, || async {
        let mut found = BTreeMap::new();
        let name = |entry: &Entry| {
            format!(
                "{}:{}",
                entry.spiffe_id.clone().unwrap_or_default().path,
                entry.hint
            )
        };
        each_page(node, |page| {
            found.extend(page.into_iter().map(|entry| (name(&entry), entry)))
        })
        .await?;
        ensure!(found.keys().eq(expected), "{:?}", found.keys());
        Ok(Some(found.into_values().collect()))
    })
    .await
}

async fn until_patch(api: &ApiServer, object: &str, text: &str) -> anyhow::Result<()> {
    eventually(text, LIMIT, || async {
        let patches = &api.state.borrow().patches;
        let is_there = patches
            .iter()
            .any(|(path, patch)| path.ends_with(object) && patch.to_string().contains(text));
        ensure!(is_there, "{patches:?}");
        Ok(Some(()))
    })
    .await
}

/// Waits until the output of a command has `expected`, or no longer has it.
async fn until_output(
    (cluster, node): (&Cluster, &Node),
    command: &str,
    expected: &str,
    is_there: bool,
) -> anyhow::Result<()> {
    let words: Vec<_> = command.split(' ').collect();
    eventually(expected, LIMIT, || async {
        let output = text(&cluster.cli(node, &words)?);
        ensure!(output.contains(expected) == is_there, "{output}");
        Ok(Some(()))
    })
    .await
}

/// Starts the agent of the recorded node in the Kubernetes cluster `a`.
async fn agent(cluster: &Cluster) -> anyhow::Result<Host> {
    let token = cluster.dir().join("psat");
    std::fs::write(&token, "valid")?;
    let more = format!(
        "[node_attestor.k8s_psat]\ncluster = 'a'\ntoken_path = '{}'",
        token.display()
    );
    let host = Host::with(Setup {
        more: &more,
        ..Setup::of(cluster)
    })?;
    host.serves().await?;
    Ok(host)
}

fn config_map(api: &ApiServer) -> String {
    format!(
        "[[kubernetes.bundle_config_maps]]\nname = 'chancery/bundle'\n{}\n",
        api.config_line()
    )
}

fn registrar(api: &ApiServer, name: &str) -> String {
    format!(
        "[[kubernetes.registrars]]\nname = '{name}'\n{}\n",
        api.config_line()
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrar_follows_pods_and_changes_only_its_own_entries() -> anyhow::Result<()> {
    let (api, other) = (ApiServer::start().await?, ApiServer::start().await?);
    let entry = json!({"spiffeID": "spiffe://example.org/other", "parentID": "spiffe://example.org/host", "selectors": ["unix:uid:1"]});
    other.send(
        "clusterstaticentries",
        "ADDED",
        json!({"metadata": {"name": "vm"}, "spec": entry}),
    );
    let cluster = start(
        1,
        &[
            psat(&api, "a", ""),
            registrar(&api, "a"),
            registrar(&other, "a.b"),
            config_map(&api),
        ]
        .concat(),
    )?;
    let node = &cluster.nodes()[0];
    until_patch(&api, "configmaps/bundle", "BEGIN CERTIFICATE").await?;
    let check = |code, expected: &str| {
        let output = cluster.cli(node, &["k8s", "check", "-cluster", "a", "chancery/valid"])?;
        ensure!(
            output.status.code() == Some(code) && text(&output).contains(expected),
            "{}",
            text(&output)
        );
        Ok(())
    };

    api.send("clusterspiffeids", "ADDED", rule("agent", "1"));
    until_entries(node, &["/other:", "/valid:1"]).await?;
    check(1, "Node node2 has no attested agent")?;
    let token = cluster.dir().join("psat");
    std::fs::write(&token, "valid\n")?;
    let more = format!(
        "[node_attestor.k8s_psat]\ncluster = 'a'\ntoken_path = '{}'",
        token.display()
    );
    Host::with(Setup {
        more: &more,
        ..Setup::of(&cluster)
    })?
    .serves()
    .await?;
    check(0, "SPIFFE ID: spiffe://example.org/valid")?;

    // A similar entry of an administrator stays, and is replaced when it is deleted.
    let parent = format!("/spire/agent/k8s_psat/a/{}", uid(&api.recorded["node"]));
    let selectors = vec![Selector {
        r#type: "k8s".into(),
        value: "pod-uid:uid-web".into(),
    }];
    cluster
        .create(
            node,
            vec![
                Entry {
                    selectors,
                    ..cluster.entry(&parent, "/web")
                },
                cluster.entry(&parent, "/manual"),
            ],
        )
        .await?;
    api.send("pods", "ADDED", pod(&api, "web"));
    api.send("clusterspiffeids", "MODIFIED", rule("agent", "2"));
    until_patch(&api, "rule/status", "pod chancery/web: the similar entry").await?;
    for entry in &until_entries(node, &["/manual:", "/other:", "/valid:2", "/web:"]).await?[1..] {
        cluster.json(node, &["entry", "delete", "-entryID", &entry.id])?;
    }
    until_entries(node, &["/manual:", "/other:", "/valid:2", "/web:2"]).await?;
    until_patch(&api, "rule/status", "\"error\":null").await?;

    api.send("pods", "DELETED", pod(&api, "web"));
    until_entries(node, &["/manual:", "/other:", "/valid:2"]).await?;
    api.send("clusterspiffeids", "MODIFIED", rule("db", "2"));
    until_entries(node, &["/manual:", "/other:"]).await?;
    ensure!(api.state.borrow().pod_lists == 1);
    check(
        1,
        "ClusterSPIFFEID rule: podSelector (app=db) does not match",
    )
}

/// Only the leader knows the resources, and a set's relationship overrides theirs.
async fn no_node_prunes_a_declared_partner(
    api: &ApiServer,
    cluster: &Cluster,
) -> anyhow::Result<()> {
    let first = &cluster.nodes()[0];
    let url = format!("https://{}", first.api);
    let spec = json!({"trustDomain": "b.test", "bundleEndpointURL": url, "bundleEndpointProfile": {"type": "https_web"}});
    let resource = json!({"metadata": {"name": "b"}, "spec": spec});
    api.send("clusterfederatedtrustdomains", "ADDED", resource);
    until_output((cluster, first), "federation list -status", "b.test", true).await?;

    let partner = json!({"trust_domain": "b.test", "bundle_endpoint_url": url, "bundle_endpoint_profile": "https_web"});
    let file = cluster.dir().join("set.json");
    std::fs::write(
        &file,
        json!({"set": "b", "federations": [partner]}).to_string(),
    )?;
    cluster.json(first, &["apply", &file.display().to_string(), "-yes"])?;
    for node in cluster.nodes() {
        let said = text(&cluster.cli(node, &["apply", "-pruneSet", "b", "-yes"])?);
        ensure!(said.contains("also names b.test"), "{said}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrar_of_new_leader_keeps_entries_until_it_has_listed_all_pods() -> anyhow::Result<()>
{
    let api = ApiServer::start().await?;
    api.send("clusterspiffeids", "ADDED", rule("agent", ""));
    api.send("pods", "ADDED", pod(&api, "gone"));
    let cluster = start(3, &registrar(&api, "a"))?;
    let before = until_entries(&cluster.nodes()[0], &["/gone:", "/valid:"]).await?;
    no_node_prunes_a_declared_partner(&api, &cluster).await?;

    api.state.send_modify(|state| state.failing = "pods");
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    cluster.signal(&leader, 9)?;
    let others: Vec<_> = cluster
        .nodes()
        .iter()
        .filter(|node| node.id != leader)
        .collect();
    eventually("two failed lists", LIMIT, || async {
        let errors = |node: &&Node| {
            node.metric(|name| name.starts_with("chancery_registrar_watch_errors_total"))
        };
        Ok(others
            .iter()
            .flat_map(errors)
            .any(|count| count >= 2.0)
            .then_some(()))
    })
    .await?;
    api.send("pods", "DELETED", pod(&api, "gone"));
    api.send("pods", "ADDED", pod(&api, "new"));
    ensure!(until_entries(others[0], &["/gone:", "/valid:"]).await? == before);

    api.state.send_modify(|state| state.failing = "");
    let after = until_entries(others[0], &["/new:", "/valid:"]).await?;
    ensure!(after[1] == before[1], "the entry was written again");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrar_entry_beyond_limits_is_refused_unless_enforcement_is_off() -> anyhow::Result<()>
{
    let (lax, strict) = (ApiServer::start().await?, ApiServer::start().await?);
    let config = registrar(&strict, "strict") + &registrar(&lax, "lax");
    let cluster = start(1, &(config + "enforce_departments = false\n"))?;
    let node = &cluster.nodes()[0];
    cluster.json(node, &["department", "create", "pay"])?;
    let declare = |api: &ApiServer, event, name: &str, parent: &str| {
        let object = json!({"metadata": {"name": name}, "spec": {
            "spiffeID": format!("spiffe://example.org/pay/{name}"),
            "parentID": format!("spiffe://example.org{parent}"),
            "selectors": ["unix:uid:1"],
        }});
        api.send("clusterstaticentries", event, object);
    };

    declare(&lax, "ADDED", "lax", "/foreign");
    cluster.condition(node, "registrar_exceeds_limits").await?;
    declare(&strict, "ADDED", "strict", "/foreign");
    until_patch(&strict, "strict/status", "/foreign").await?;
    until_entries(node, &["/pay/lax:"]).await?;

    declare(&strict, "MODIFIED", "strict", "/pay/host");
    until_entries(node, &["/pay/lax:", "/pay/strict:"]).await?;
    Ok(())
}

#[test]
fn chart_names_existing_metrics_runbooks_and_version() -> anyhow::Result<()> {
    let read = |path: &str| std::fs::read_to_string(root().join(path));
    let chart = |file: &str| read(&format!("deploy/helm/chancery/{file}"));
    ensure!(chart("Chart.yaml")?.contains(concat!("appVersion: ", env!("CARGO_PKG_VERSION"))));
    let alerts = chart("files/alerts.yaml")?;
    let metrics = |program| crate::manual::reference(program, "metrics");
    let documented = metrics("chancery")? + &metrics("chancery-agent")?;
    let queries = chart("files/dashboard.json")? + &alerts;
    for word in queries
        .split(|c: char| !c.is_ascii_lowercase() && c != '_')
        .filter(|word| word.starts_with("chancery_"))
    {
        ensure!(
            documented.contains(&format!("| `{}` |", word.trim_end_matches("_bucket"))),
            "{word}"
        );
    }
    for alert in alerts.split("- alert: ").skip(1) {
        let link = alert.split("runbook_url: ").nth(1);
        let link = link.and_then(|rest| rest.lines().next());
        let link = link.context(alert.to_owned())?;
        let (page, anchor) = link.split_once('#').unwrap_or((link, ""));
        // Anchors leave out punctuation.
        let page = read(page)?
            .to_lowercase()
            .replace(['\'', ',', '`', ':', '.'], "");
        ensure!(
            page.replace(' ', "-").contains(&format!("#-{anchor}")),
            "{link}"
        );
    }
    Ok(())
}
