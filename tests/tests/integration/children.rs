//! Downstream clusters: they receive the bundle, administrators can list them, and a retired one
//! leaves no keys behind.

mod checkpoints;
mod health;
mod many_keys;
mod rebalance;
mod stolen;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use chancery_api::chancery::nested::v1::nested_client::NestedClient;
use chancery_api::chancery::nested::v1::{AttachRequest, AttachResponse};
use chancery_api::spire::api::server::bundle::v1 as bundle_api;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::svid::v1 as svid_api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::types;
use chancery_tests::agent::{Agent, key_and_csr};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually, text};
use chancery_tests::tls::connect_admin;
use rcgen::{KeyPair, PublicKeyData as _};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

const DEPARTMENT: &str = "5f0f1a52-5d6e-4d7a-9b0a-0d3b1c1e2f30";

/// Starts a cluster of one node, and attests an agent.
async fn parent_with_agent() -> anyhow::Result<(Cluster, Agent)> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let token = cluster.token(node).await?;
    let agent = Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    Ok((cluster, agent))
}

/// Creates an entry; returns its ID and a caller with the SVID that `agent` receives for it.
async fn workload(
    cluster: &Cluster,
    agent: &Agent,
    draft: types::Entry,
) -> anyhow::Result<(String, Agent)> {
    let node = &cluster.nodes()[0];
    let (status, created) = cluster.create(node, vec![draft]).await?.remove(0);
    let entry_id = created.context(status.message)?.id;
    let channel = agent.connect(&node.api).await?;
    let svid = agent.sign(channel, std::slice::from_ref(&entry_id)).await?;
    let svid = svid.into_iter().next().context("no answer")?;
    let svid = svid.map_err(|status| anyhow::anyhow!(status.message))?;
    let caller = Agent {
        svid,
        ..agent.clone()
    };
    Ok((entry_id, caller))
}

/// A downstream server, as the parent cluster sees it.
struct Child {
    caller: Agent,
    entry_id: String,
    /// ID of its cluster; empty for a SPIRE server.
    cluster_id: &'static str,
}

impl Child {
    /// A downstream server that runs as a workload of `agent`.
    async fn below(
        cluster: &Cluster,
        agent: &Agent,
        path: &str,
        cluster_id: &'static str,
    ) -> anyhow::Result<Self> {
        let draft = types::Entry {
            downstream: !path.ends_with("plain"),
            ..cluster.entry(agent.path(), path)
        };
        let (entry_id, caller) = workload(cluster, agent, draft).await?;
        Ok(Self {
            caller,
            entry_id,
            cluster_id,
        })
    }

    fn request<T>(&self, message: T) -> anyhow::Result<Request<T>> {
        let mut request = Request::new(message);
        if !self.cluster_id.is_empty() {
            let metadata = request.metadata_mut();
            metadata.insert("chancery-cluster", self.cluster_id.parse()?);
        }
        Ok(request)
    }

    async fn publish(&self, node: &Node, key_id: &str) -> anyhow::Result<()> {
        let jwt_authority = Some(jwt_key(key_id)?);
        let request = bundle_api::PublishJwtAuthorityRequest { jwt_authority };
        let mut client = BundleClient::new(self.caller.connect(&node.api).await?);
        client.publish_jwt_authority(self.request(request)?).await?;
        Ok(())
    }

    /// Requests a CA certificate; returns the key in PKCS#8 and the chain.
    async fn request_ca(&self, node: &Node) -> anyhow::Result<(Vec<u8>, Vec<Vec<u8>>)> {
        let (key, csr) = key_and_csr()?;
        let request = svid_api::NewDownstreamX509caRequest {
            csr,
            preferred_ttl: 3600,
        };
        let mut client = SvidClient::new(self.caller.connect(&node.api).await?);
        let answer = client.new_downstream_x509ca(self.request(request)?).await?;
        Ok((key, answer.into_inner().ca_cert_chain))
    }

    async fn attach(&self, node: &Node, keys: &[&str]) -> anyhow::Result<Result<Attached, Status>> {
        self.attach_with(node, attach_request(keys)).await
    }

    async fn attach_with(
        &self,
        node: &Node,
        request: AttachRequest,
    ) -> anyhow::Result<Result<Attached, Status>> {
        let (says, said) = mpsc::channel(4);
        says.send(request).await?;
        let mut client = NestedClient::new(self.caller.connect(&node.api).await?);
        let answers = client.attach(ReceiverStream::new(said)).await;
        Ok(answers.map(|answers| Attached {
            says,
            answers: answers.into_inner(),
        }))
    }
}

fn attach_request(keys: &[&str]) -> AttachRequest {
    AttachRequest {
        cluster_id: DEPARTMENT.into(),
        name: "payments".into(),
        version: "9.9".into(),
        jwt_key_ids: keys.iter().map(|key| (*key).into()).collect(),
        ..AttachRequest::default()
    }
}

fn jwt_key(key_id: &str) -> anyhow::Result<types::JwtKey> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    Ok(types::JwtKey {
        public_key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?
            .subject_public_key_info(),
        key_id: key_id.into(),
        expires_at: i64::try_from(now)? + 7200,
        tainted: false,
    })
}

struct Attached {
    says: mpsc::Sender<AttachRequest>,
    answers: Streaming<AttachResponse>,
}

impl Attached {
    /// IDs of the JWT keys in the next bundle on the stream.
    async fn keys(&mut self) -> anyhow::Result<Vec<String>> {
        let answer = timeout(LIMIT, self.answers.message()).await??;
        let bundle = answer.context("the stream ended")?.bundle;
        let bundle = bundle.context("no bundle")?;
        ensure!(!bundle.x509_authorities.is_empty(), "{bundle:?}");
        Ok(bundle
            .jwt_authorities
            .into_iter()
            .map(|key| key.key_id)
            .collect())
    }

    /// The status that ends the stream; skips earlier messages.
    async fn end(&mut self) -> anyhow::Result<Option<Status>> {
        let end = async {
            loop {
                match self.answers.message().await {
                    Ok(Some(_)) => {}
                    Ok(None) => return None,
                    Err(status) => return Some(status),
                }
            }
        };
        Ok(timeout(LIMIT, end).await?)
    }
}

fn has(keys: &[String], id: &str) -> bool {
    keys.iter().any(|key| key == id)
}

fn children(cluster: &Cluster, node: &Node) -> anyhow::Result<Vec<Value>> {
    let list = cluster.json(node, &["cluster", "children"])?;
    Ok(list.as_array().context("a list")?.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downstream_cluster_attach_then_retire_updates_cluster_list() -> anyhow::Result<()> {
    let clocks = tempfile::tempdir()?;
    let cluster = Cluster::start(&Options {
        keys: "memory",
        env: &[
            ("CHANCERY_FAULT_PRUNE_EVERY_MS", "300"),
            (
                "CHANCERY_FAULT_CLOCK_DIR",
                &clocks.path().display().to_string(),
            ),
        ],
        ..Options::default()
    })?;
    let [first, second, third] = [0, 1, 2].map(|n| &cluster.nodes()[n]);
    let token = cluster.token(first).await?;
    let agent = Agent::attest(&first.api, &cluster.trust()?, &token, None).await?;
    let department = Child::below(&cluster, &agent, "/payments", DEPARTMENT).await?;
    let server = Child::below(&cluster, &agent, "/billing", "").await?;
    let stranger = Child::below(&cluster, &agent, "/plain", "").await?;

    let refused = stranger.attach(second, &[]).await?.err();
    let refused = refused.context("a server without a downstream entry was attached")?;
    ensure!(refused.code() == Code::PermissionDenied, "{refused:?}");
    ensure!(children(&cluster, first)?.is_empty());

    // The first answer is the bundle; a change on another node is pushed.
    for key in ["kept", "given-up"] {
        department.publish(first, key).await?;
    }
    server.publish(third, "of-billing").await?;
    let mut attached = department.attach(second, &["kept", "given-up"]).await??;
    let keys = attached.keys().await?;
    ensure!(has(&keys, "kept") && has(&keys, "given-up"), "{keys:?}");
    let mut admin = BundleClient::new(connect_admin(&third.admin_socket).await?);
    // The stream's periodic check, every 5 s, could not deliver this many in time.
    let push_limit = Duration::from_secs(30);
    let changes = async {
        for key in (0..12).map(|n| format!("appended-{n}")) {
            let request = bundle_api::AppendBundleRequest {
                jwt_authorities: vec![jwt_key(&key)?],
                ..Default::default()
            };
            admin.append_bundle(request).await?;
            while !has(&attached.keys().await?, &key) {}
        }
        anyhow::Ok(())
    };
    let pushed = timeout(push_limit, changes).await;
    pushed.context("changes of the bundle are not pushed")??;

    // Every node lists the cluster with its CA certificates and keys.
    department.request_ca(first).await?;
    department.request_ca(third).await?;
    let known = eventually("the department's record", LIMIT, || async {
        let mut all = children(&cluster, third)?.into_iter();
        Ok(all.find(|child| child["name"] == "payments"))
    });
    let known = known.await?;
    assert_eq!(known["spiffe_id"], "spiffe://example.org/payments");
    assert_eq!(
        (&known["cluster_id"], &known["ca_count"]),
        (&DEPARTMENT.into(), &2.into())
    );
    assert_eq!(known["jwt_key_ids"].as_array().map(Vec::len), Some(2));
    assert_eq!(known["node_id"], second.id.as_str());
    let unnamed = children(&cluster, first)?;
    let unnamed = unnamed
        .iter()
        .find(|c| c["spiffe_id"] == "spiffe://example.org/billing");
    ensure!(
        unnamed.is_some_and(|c| c["cluster_id"].is_null()),
        "{unnamed:?}"
    );

    // After a minute the node removes keys that the downstream cluster no longer reports.
    std::fs::write(clocks.path().join("new"), "61000")?;
    std::fs::rename(clocks.path().join("new"), clocks.path().join("all"))?;
    attached.says.send(attach_request(&["kept"])).await?;
    // Keys of a publisher without a CA certificate are removed as well.
    let keys = loop {
        let keys = attached.keys().await?;
        if !has(&keys, "given-up") && !has(&keys, "of-billing") {
            break keys;
        }
    };
    ensure!(has(&keys, "kept"), "{keys:?}");

    // The only cluster of its entry cannot be retired while it runs.
    let retire = ["cluster", "retire-child", DEPARTMENT];
    let early = text(&cluster.cli(first, &retire)?);
    ensure!(early.contains("is running"), "{early}");
    let deleted = cluster.cli(
        third,
        &["entry", "delete", "-entryID", &department.entry_id],
    )?;
    ensure!(deleted.status.success(), "{}", text(&deleted));
    let end = attached
        .end()
        .await?
        .context("the stream ended without a status")?;
    ensure!(end.code() == Code::Unavailable, "{end:?}");
    let refused = department.attach(second, &["kept"]).await?.err();
    let refused = refused.context("attached without an entry")?;
    ensure!(refused.code() == Code::PermissionDenied, "{refused:?}");

    // Its CA certificates are still valid, so its keys stay until an administrator retires it.
    let left = children(&cluster, second)?;
    ensure!(left.len() == 1 && left[0]["has_entry"] == false, "{left:?}");
    let retired = cluster.json(second, &retire)?;
    assert_eq!(retired["jwt_key_ids"], serde_json::json!(["kept"]));
    ensure!(retired["ca_until"].as_i64().is_some(), "{retired}");
    for node in cluster.nodes() {
        ensure!(children(&cluster, node)?.is_empty());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downstream_cluster_attached_during_leader_change_receives_bundle() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let first = &cluster.nodes()[0];
    let token = cluster.token(first).await?;
    let agent = Agent::attest(&first.api, &cluster.trust()?, &token, None).await?;
    let department = Child::below(&cluster, &agent, "/payments", DEPARTMENT).await?;
    let leader = cluster.leader(first).await?;
    let others: Vec<&Node> = cluster.nodes().iter().filter(|n| n.id != leader).collect();
    let mut attached = department.attach(others[0], &[]).await??;
    attached.keys().await?;
    cluster.signal(&leader, 9)?;
    eventually("a write without the old leader", LIMIT, || async {
        Ok(department.publish(others[1], "after").await.ok())
    })
    .await?;
    while !has(&attached.keys().await?, "after") {}
    Ok(())
}
