//! `k8s check` for proxies whose pods have an entry.

use anyhow::ensure;
use chancery_tests::cluster::{LIMIT, eventually, text};
use serde_json::json;

use super::super::{agent, psat, start};
use super::{CA_NAME, Mesh, NODE};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn k8s_check_fails_for_a_wrong_port_and_a_proxy_that_is_not_ready() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let service = json!({"metadata": {"name": "ca"}, "spec": {"ports": [{"port": 443}]}});
    mesh.api.send("services", "ADDED", service);
    let config = mesh.config("", "").replace(CA_NAME, "ca.chancery.svc");
    let cluster = start(1, &(config + &psat(&mesh.api, "a", "")))?;
    // The agent's identity for the pod must not hide a broken proxy.
    let _agent = agent(&cluster).await?;
    let check = async |pod: &str, is_ok: bool, expected: &str| {
        eventually(expected, LIMIT, || async {
            let output = cluster.cli(&cluster.nodes()[0], &["k8s", "check", pod])?;
            let said = text(&output);
            ensure!(said.contains("SPIFFE ID: "), "{said}");
            ensure!(said.contains(expected), "{said}");
            ensure!(output.status.success() == is_ok, "{said}");
            Ok(Some(()))
        })
        .await
    };

    let mut pod = mesh.add_pod("shop", "web", "web", NODE);
    for (port, is_ready, expected) in [
        (443, true, "its sidecar can get"),
        (15012, true, "that Service has the port 443"),
        (443, false, "the sidecar is not ready"),
    ] {
        pod["spec"]["containers"][0]["env"][0]["value"] = format!("ca.chancery.svc:{port}").into();
        pod["status"]["containerStatuses"][0]["ready"] = is_ready.into();
        mesh.api.send("pods", "MODIFIED", pod.clone());
        check("shop/web", port == 443 && is_ready, expected).await?;
    }

    pod["spec"]["containers"] = json!([{"name": "app"}]);
    pod["metadata"]["annotations"] = json!({"ambient.istio.io/redirection": "enabled"});
    mesh.api.send("pods", "MODIFIED", pod);
    check("shop/web", false, "no pod of node_proxies").await?;
    let mut ztunnel = mesh.add_pod("istio-system", "ztunnel", "ztunnel", NODE);
    for (port, expected) in [(15012, "set caAddress"), (443, "ztunnel can get")] {
        ztunnel["spec"]["containers"][0]["env"] =
            json!([{"name": "CA_ADDRESS", "value": format!("ca.chancery.svc:{port}")}]);
        mesh.api.send("pods", "MODIFIED", ztunnel.clone());
        check("shop/web", port == 443, expected).await?;
    }
    Ok(())
}
