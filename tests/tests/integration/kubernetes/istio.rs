//! Chancery as the CA of a mesh, with the requests of sidecars and of ztunnel. `tests/parts/istio` runs real Istio.

mod check;
mod locks;
mod proxy;
mod publishing;
mod requests;
mod restores;
mod rotation;

use anyhow::{Context as _, ensure};
use chancery_identity::pem;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Ports, eventually, text};
use serde_json::{Value, json};

use self::proxy::{Answer, Ask, Proxy};
use super::api_server::ApiServer;
use super::{registrar, start};

const WEB: &str = "spiffe://example.org/ns/shop/sa/web";
const DB: &str = "spiffe://example.org/ns/shop/sa/db";
const CA_NAME: &str = "ca.mesh.test";
/// The recorded node.
const NODE: &str = "node2";

/// A Kubernetes cluster with the pod `shop/web`, and a rule that gives Istio's IDs to all pods.
struct Mesh {
    api: ApiServer,
    ports: Ports,
}

impl Mesh {
    async fn new() -> anyhow::Result<Self> {
        let mesh = Self {
            api: ApiServer::start().await?,
            ports: Ports::reserve()?,
        };
        mesh.add_namespace("shop");
        mesh.set_rule(json!({}));
        mesh.add_pod("shop", "web", "web", NODE);
        Ok(mesh)
    }

    /// The servers' configuration, with further keys of `[istio]` and of its cluster. Node N listens on 127.0.0.N.
    fn config(&self, istio: &str, cluster: &str) -> String {
        format!(
            "[kubernetes]\nbundle_sync_time = '0s'\n{}[istio]\naddress = '127.0.0.@NODE@:{}'\ndns_names = ['{CA_NAME}']\n{istio}\n\
             [[istio.clusters]]\nregistrar = 'a'\nnode_proxies = ['istio-system:ztunnel']\n{cluster}\n",
            registrar(&self.api, "a"),
            self.ports.first(),
        )
    }

    fn start(&self, nodes: usize, istio: &str) -> anyhow::Result<Cluster> {
        start(nodes, &self.config(istio, ""))
    }

    fn add_namespace(&self, name: &str) {
        let namespace = json!({"metadata": {"name": name, "uid": name}});
        self.api.send("namespaces", "ADDED", namespace);
    }

    fn set_rule(&self, mut spec: Value) {
        spec["spiffeIDTemplate"] =
            "spiffe://{{ .TrustDomain }}/ns/{{ .PodMeta.Namespace }}/sa/{{ .PodSpec.ServiceAccountName }}".into();
        let rule = json!({"metadata": {"name": "mesh"}, "spec": spec});
        self.api.send("clusterspiffeids", "MODIFIED", rule);
    }

    /// Creates a pod with a sidecar. Its token is its name.
    fn add_pod(&self, namespace: &str, name: &str, account: &str, node: &str) -> Value {
        let uid = format!("uid-{name}");
        let review = json!({"authenticated": true, "audiences": ["istio-ca"], "user": {
            "username": format!("system:serviceaccount:{namespace}:{account}"),
            "extra": {"authentication.kubernetes.io/pod-name": [name], "authentication.kubernetes.io/pod-uid": [uid]},
        }});
        let env = json!([{"name": "CA_ADDR", "value": format!("{CA_NAME}:443")}]);
        let pod = json!({
            "metadata": {"name": name, "namespace": namespace, "uid": uid},
            "spec": {"nodeName": node, "serviceAccountName": account, "containers": [{"name": "istio-proxy", "env": env}]},
            "status": {"containerStatuses": [{"name": "istio-proxy", "ready": true}]},
        });
        self.api
            .state
            .send_modify(|state| drop(state.reviews.insert(name.to_owned(), review)));
        self.api.send("pods", "ADDED", pod.clone());
        pod
    }

    /// A client of the server with this index.
    fn proxy(&self, cluster: &Cluster, index: usize) -> anyhow::Result<Proxy> {
        let address = format!("127.0.0.{}:{}", index + 1, self.ports.first());
        Proxy::new(address.parse()?, &bundle(cluster, &cluster.nodes()[index])?)
    }
}

/// The roots in the trust bundle, as DER.
fn bundle(cluster: &Cluster, node: &Node) -> anyhow::Result<Vec<Vec<u8>>> {
    let shown = cluster.cli(node, &["bundle", "show"])?;
    ensure!(shown.status.success(), "{}", text(&shown));
    certificates(&shown.stdout)
}

fn certificates(text: &[u8]) -> anyhow::Result<Vec<Vec<u8>>> {
    let all = pem::certificates(text)?.into_iter();
    Ok(all.map(|one| one.der).collect())
}

/// Repeats a request until it succeeds.
async fn until_issued(proxy: &Proxy, ask: &Ask<'_>) -> anyhow::Result<Answer> {
    eventually("a certificate", LIMIT, || async {
        Ok(Some(proxy.ask(ask).await?))
    })
    .await
}

/// Repeats a request until its error has this text, which begins with the code. A limit or a late entry may come first.
async fn until_refused(proxy: &Proxy, ask: &Ask<'_>, expected: &str) -> anyhow::Result<()> {
    let (code, why) = expected.split_once(' ').context("no code")?;
    eventually(expected, LIMIT, || async {
        let error = proxy.ask(ask).await.err().context("it was issued")?;
        let error = error.to_string();
        ensure!(error.starts_with(code) && error.contains(why), "{error}");
        Ok(Some(()))
    })
    .await
}

/// The output of a command for the first node, whose words have no spaces.
fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let words = Vec::from_iter(line.split(' '));
    let output = cluster.cli(&cluster.nodes()[0], &words)?;
    ensure!(output.status.success(), "{line}: {}", text(&output));
    Ok(text(&output))
}
