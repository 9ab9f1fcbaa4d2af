//! Who gets which certificate, and the limits of callers.

use anyhow::ensure;
use chancery_tests::cluster::{LIMIT, eventually};
use futures::future::try_join_all;
use serde_json::json;

use super::super::{agent, psat, start, until_output};
use super::{Ask, DB, Mesh, NODE, WEB, bundle, run, until_issued, until_refused};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_certificate_follows_the_entries_of_the_pod_or_of_the_node() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    mesh.set_rule(json!({"ttl": "30m", "dnsNameTemplates": ["web.test"]}));
    mesh.add_pod("istio-system", "ztunnel", "ztunnel", NODE);
    let cluster = mesh.start(1, "max_ttl = '20m'")?;
    let (node, proxy) = (&cluster.nodes()[0], mesh.proxy(&cluster, 0)?);
    let sidecar = Ask::sidecar("web", WEB);

    let answer = until_issued(&proxy, &sidecar).await?;
    ensure!(answer.roots == bundle(&cluster, node)? && answer.has_dns_name("web.test")?);
    ensure!((600..=1_200).contains(&answer.lifetime()));
    let short = Ask {
        seconds: 300,
        cluster_id: "",
        ..sidecar
    };
    ensure!((100..=300).contains(&proxy.ask(&short).await?.lifetime()));
    let shared = proxy.ask(&Ask::ztunnel("ztunnel", WEB)).await?;
    ensure!(!shared.has_dns_name("web.test")?);

    let search = "audit search -log issuance -event workload_x509_svid -output json";
    for expected in ["/spire/istio/a/pod/shop/web", "uid-ztunnel", NODE] {
        until_output((&cluster, node), search, expected, true).await?;
    }
    until_output(
        (&cluster, node),
        "k8s check shop/web",
        "Istio: its sidecar can get",
        true,
    )
    .await?;
    let checked = run(&cluster, "k8s check shop/web")?;
    ensure!(checked.contains("selects the pod; entry"), "{checked}");

    // A second pod of the ID keeps the identity on the node when the first is deleted.
    mesh.add_pod("shop", "web-2", "web", NODE);
    until_issued(&proxy, &Ask::sidecar("web-2", WEB)).await?;
    let first = json!({"metadata": {"name": "web", "namespace": "shop"}});
    mesh.api.send("pods", "DELETED", first);
    until_output((&cluster, node), "entry show", "pod-uid:uid-web\n", false).await?;
    ensure!(proxy.ask(&sidecar).await.is_err());
    proxy.ask(&Ask::ztunnel("ztunnel", WEB)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_certificate_refuses_with_the_reason() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let other = json!({"metadata": {"name": "other", "uid": "other-uid"}});
    mesh.api.send("nodes", "ADDED", other);
    mesh.add_pod("shop", "db", "db", "other");
    mesh.add_pod("istio-system", "ztunnel", "ztunnel", NODE);
    let mut replaced = mesh.add_pod("shop", "replaced", "web", NODE);
    replaced["metadata"]["uid"] = "another".into();
    mesh.api.send("pods", "MODIFIED", replaced);
    let mut failed = mesh.add_pod("istio-system", "failed", "ztunnel", NODE);
    failed["status"] = json!({"phase": "Failed"});
    mesh.api.send("pods", "MODIFIED", failed);
    mesh.api.state.send_modify(|state| {
        let mut unbound = state.reviews["web"].clone();
        unbound["user"]["extra"] = json!({});
        state.reviews.insert("unbound".into(), unbound);
        state.reviews.insert("unknown".into(), json!({}));
    });
    let cluster = mesh.start(1, "")?;
    let (node, proxy) = (&cluster.nodes()[0], mesh.proxy(&cluster, 0)?);
    let web = Ask::sidecar("web", WEB);
    until_issued(&proxy, &web).await?;
    until_issued(&proxy, &Ask::sidecar("db", DB)).await?;

    let foreign = "spiffe://cluster.local/ns/shop/sa/web";
    let with_token = |token| Ask::sidecar(token, WEB);
    #[rustfmt::skip]
    let cases = [
        (with_token(""), "Unauthenticated no bearer token"),
        (with_token("unknown"), "Unauthenticated not authenticated"),
        (with_token("audience"), "Unauthenticated invalid for the target audiences"),
        // The API server's answer names only the audience of agents.
        (with_token("valid"), "Unauthenticated did not validate audience"),
        (with_token("expired"), "Unauthenticated has expired"),
        (with_token("deleted"), "Unauthenticated has been invalidated"),
        (with_token("unbound"), "Unauthenticated not bound to a pod"),
        (with_token("replaced"), "Unauthenticated its pod was replaced"),
        (Ask::ztunnel("failed", WEB), "Unauthenticated its pod has terminated"),
        (Ask { cluster_id: "other", ..web }, "InvalidArgument clusterid"),
        (Ask { lacks_key: true, ..web }, "InvalidArgument invalid CSR signature"),
        (Ask { metadata: ("CertSigner", "other"), ..web }, "InvalidArgument CertSigner"),
        (Ask::sidecar("web", foreign), "InvalidArgument set meshConfig.trustDomain to example.org"),
        (Ask::ztunnel("ztunnel", foreign), "InvalidArgument is not of the trust domain"),
        (Ask { id: DB, ..Ask::ztunnel("ztunnel", WEB) }, "InvalidArgument is not the URI"),
        (Ask::ztunnel("web", WEB), "PermissionDenied shop:web is not in node_proxies"),
        (Ask::sidecar("web", DB), "Unavailable the pod shop/web has no entry"),
        (Ask::sidecar("ztunnel", WEB), "Unavailable the pod istio-system/ztunnel has no entry"),
        (Ask::ztunnel("ztunnel", DB), "Unavailable the node node2 has no entry"),
    ];
    let refusals = (1..).zip(&cases).map(|(host, (ask, expected))| {
        let proxy = proxy.at(host);
        async move {
            let error = proxy.ask(ask).await.err().map(|error| error.to_string());
            let (code, why) = expected.split_once(' ').unwrap_or_default();
            let is_right = |error: &String| error.starts_with(code) && error.contains(why);
            ensure!(
                error.as_ref().is_some_and(is_right),
                "{expected}: {error:?}"
            );
            Ok(())
        }
    });
    try_join_all(refusals).await?;
    let search = "audit search -log refusals -event istio_refused -output json";
    for expected in ["is not in node_proxies", "has expired"] {
        until_output((&cluster, node), search, expected, true).await?;
    }

    // Only an agent could check another selector.
    mesh.set_rule(json!({"workloadSelectorTemplates": ["k8s:container-name:app"]}));
    for ask in [web, Ask::ztunnel("ztunnel", WEB)] {
        until_refused(&proxy, &ask, "PermissionDenied has more selectors").await?;
    }
    let check = "k8s check shop/web";
    until_output(
        (&cluster, node),
        check,
        "remove workloadSelectorTemplates",
        true,
    )
    .await?;
    mesh.set_rule(json!({}));
    until_issued(&proxy, &web).await?;

    // Every SVID of an ID has the rights that another entry gives it.
    let parent = "spiffe://example.org/host";
    run(
        &cluster,
        &format!("entry create -spiffeID {DB} -parentID {parent} -selector unix:uid:0 -admin"),
    )?;
    let db = Ask::sidecar("db", DB);
    until_refused(&proxy, &db, "PermissionDenied is an administrator").await?;

    let mut unmoved = mesh.add_pod("shop", "unmoved", "web", NODE);
    unmoved["spec"]["containers"][0]["env"] = json!([
        {"name": "CA_ADDR", "value": "istiod.istio-system.svc:15012"},
        {"name": "TRUST_DOMAIN", "value": "cluster.local"},
    ]);
    mesh.api.send("pods", "MODIFIED", unmoved);
    for expected in [
        "set global.caAddress",
        "trust domain is cluster.local",
        "has no identity",
    ] {
        until_output((&cluster, node), "k8s check shop/unmoved", expected, true).await?;
    }

    mesh.api
        .state
        .send_modify(|state| state.failing = "tokenreviews");
    let uncached = Ask::sidecar("unmoved", WEB);
    eventually("the condition", LIMIT, || async {
        until_refused(&proxy, &uncached, "Unavailable cannot verify tokens").await?;
        let status = cluster.status(node)?.to_string();
        Ok(status.contains("istio_failing").then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_certificate_obeys_locks_and_departments() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    mesh.add_pod("istio-system", "ztunnel", "ztunnel", NODE);
    let cluster = start(1, &(mesh.config("", "") + &psat(&mesh.api, "a", "")))?;
    let (node, proxy) = (&cluster.nodes()[0], mesh.proxy(&cluster, 0)?);
    let asks = [Ask::sidecar("web", WEB), Ask::ztunnel("ztunnel", WEB)];
    let stops = async |stop: &str, expected: &str, resume: &str| {
        for ask in &asks {
            until_issued(&proxy, ask).await?;
        }
        let said = run(&cluster, stop)?;
        for ask in &asks {
            ensure!(proxy.ask(ask).await.is_err(), "{stop}");
            until_refused(&proxy, ask, &format!("PermissionDenied {expected}")).await?;
        }
        until_output((&cluster, node), "k8s check shop/web", expected, true).await?;
        run(&cluster, resume)?;
        anyhow::Ok(said)
    };
    let lock = |target: &str| {
        (
            format!("lock {target} -reason stolen"),
            format!("unlock {target}"),
        )
    };

    let (stop, resume) = lock(&format!("-spiffeID {WEB}"));
    let said = stops(&stop, "locked", &resume).await?;
    ensure!(
        said.contains("whose policy denies it") && said.contains("kubectl delete pod"),
        "{said}"
    );

    // Without an agent, the error names the other way.
    let of_node = format!("-spiffeID spiffe://example.org/spire/istio/a/node/{NODE}");
    let by_name = format!("lock -host k8s:a/{NODE} -reason stolen");
    until_output((&cluster, node), &by_name, &of_node, true).await?;
    let (stop, resume) = lock(&of_node);
    stops(&stop, "the node node2 is locked", &resume).await?;

    drop(agent(&cluster).await?);
    let uid = super::super::uid(&mesh.api.recorded["node"]);
    let (stop, resume) = lock(&format!("-host k8s:a/{NODE}@{}", &uid[..8]));
    stops(&stop, "the node node2 is locked", &resume).await?;

    run(
        &cluster,
        "department create shop -prefix /ns/shop -allowParent /spire/agent/k8s_psat/a -anyProcess -maxTTL 10m -maxSignatures 1",
    )?;
    stops(
        "department suspend shop",
        "suspended",
        "department resume shop",
    )
    .await?;
    ensure!(until_issued(&proxy, &asks[1]).await?.lifetime() <= 600);
    until_refused(&proxy, &asks[1], "ResourceExhausted shop").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_certificate_limits_each_source_and_pod_but_serves_a_burst() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let cluster = mesh.start(1, "")?;
    let proxy = mesh.proxy(&cluster, 0)?;
    let web = Ask::sidecar("web", WEB);
    until_issued(&proxy, &web).await?;
    let review_count = || mesh.api.state.borrow().review_count;
    let exhausts = async |from: u8, ask: Ask<'static>, expected: &str| {
        eventually(expected, LIMIT, || async {
            let channel = proxy.at(from).connect().await?;
            let calls = (0..100).map(|_| proxy.ask_on(channel.clone(), &ask));
            let results = futures::future::join_all(calls).await;
            let errors = results.into_iter().filter_map(Result::err);
            let count = errors
                .filter(|error| error.to_string().contains(expected))
                .count();
            Ok((count > 0).then_some(count))
        })
        .await
    };

    exhausts(
        1,
        Ask::sidecar("expired", WEB),
        "too many tokens from this address",
    )
    .await?;
    let before = review_count();
    exhausts(2, web, "this pod sends more than 5 requests").await?;
    ensure!(review_count() - before < 50, "the review was not cached");

    // The proxies call as soon as their pods exist, and from one address.
    let names = Vec::from_iter((0..100).map(|number| format!("burst-{number}")));
    for name in &names {
        mesh.add_pod("shop", name, "web", NODE);
    }
    let calls = names.iter().map(|name| {
        let (proxy, ask) = (proxy.at(3), Ask::sidecar(name, WEB));
        async move {
            // pilot-agent repeats a call that has timed out on a busy machine.
            match proxy.ask(&ask).await {
                Err(error) if error.to_string().starts_with("Resource") => Err(error),
                Err(_) => until_issued(&proxy, &ask).await,
                answer => answer,
            }
        }
    });
    try_join_all(calls).await.map(drop)
}
