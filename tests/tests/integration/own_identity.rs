//! After a change of an entry, a follower that lags gives no workload the entry's earlier identity.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_api::workload::{JwtsvidRequest, X509svidRequest};
use chancery_client::seen::{self, EntryVersion};
use chancery_client::wire;
use chancery_tests::agent::{Agent, key_and_csr, sign_keys};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually};
use chancery_tests::host::Host;
use chancery_tests::workload::request;
use rcgen::PublicKeyData as _;
use tonic::transport::Channel;
use tonic::{Code, Request};

const ENTRY: &str = "moving";

/// A cluster with a follower that applies each change late, and an agent that is connected to it.
struct Lagging {
    cluster: Cluster,
    leader: Node,
    agent: Agent,
    follower: Channel,
}

impl Lagging {
    async fn start() -> anyhow::Result<Self> {
        let mut cluster = Cluster::start(&Options {
            extra: "[issuance]\nenable_wit_svids = true\n",
            ..Options::default()
        })?;
        let leader = cluster
            .node(&cluster.leader(&cluster.nodes()[0]).await?)?
            .clone();
        let slow = cluster
            .nodes()
            .iter()
            .find(|node| node.id != leader.id)
            .context("a follower")?
            .clone();
        let token = cluster.token(&leader).await?;
        let agent = Agent::attest(&leader.api, &cluster.trust()?, &token, None).await?;
        cluster.restart(&slow.id, &[("CHANCERY_FAULT_HOLD_APPLY_MS", "700")])?;
        Ok(Self {
            follower: agent.connect(&slow.api).await?,
            cluster,
            leader,
            agent,
        })
    }

    /// Creates or updates the entry at the leader, and returns its SPIFFE ID.
    fn write(&self, verb: &str, parent: &str, name: &str, uid: u32) -> anyhow::Result<String> {
        let id = format!("spiffe://example.org/{name}");
        let line = format!(
            "entry {verb} -entryID {ENTRY} -parentID spiffe://example.org{parent} -spiffeID {id} -selector unix:uid:{uid}"
        );
        self.cluster
            .json(&self.leader, &Vec::from_iter(line.split(' ')))?;
        Ok(id)
    }

    /// The SPIFFE ID that the follower returns for the entry by a method.
    async fn id_by(&self, method: &str) -> anyhow::Result<String> {
        let (channel, entry_id) = (self.follower.clone(), ENTRY.to_owned());
        let public_key =
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.subject_public_key_info();
        let refused = |status| anyhow::anyhow!("{status:?}");
        Ok(match method {
            "csr" => {
                self.agent
                    .sign(channel, &[entry_id])
                    .await?
                    .remove(0)
                    .map_err(refused)?
                    .id
            }
            "key" => {
                let svid = sign_keys(channel, &[(&entry_id, &public_key)])
                    .await?
                    .remove(0);
                wire::id(svid.map_err(refused)?.id.as_ref())
            }
            "jwt" => subject(&self.agent.jwt(channel, ENTRY, "audience").await?)?,
            "wit" => {
                let params = vec![api::NewWitsvidParams {
                    entry_id,
                    public_key,
                    signing_algorithm: "ES256".into(),
                }];
                let response = SvidClient::new(channel)
                    .batch_new_witsvid(api::BatchNewWitsvidRequest { params })
                    .await?;
                subject(
                    &response
                        .into_inner()
                        .results
                        .remove(0)
                        .svid
                        .context("a WIT-SVID")?
                        .token,
                )?
            }
            _ => wire::id(self.agent.sync(channel).await?[0].spiffe_id.as_ref()),
        })
    }

    /// Requests an X.509-SVID at the follower as `chancery-agent` does. Returns its ID and the entry's version.
    async fn sign_having_seen(&self, index: u64) -> anyhow::Result<(String, Vec<EntryVersion>)> {
        let params = vec![api::NewX509svidParams {
            entry_id: ENTRY.into(),
            csr: key_and_csr()?.1,
        }];
        let request =
            seen::with_index(Request::new(api::BatchNewX509svidRequest { params }), index);
        let response = SvidClient::new(self.follower.clone())
            .batch_new_x509svid(request)
            .await?;
        let svid = response.get_ref().results[0]
            .svid
            .as_ref()
            .context("an SVID")?;
        Ok((
            wire::id(svid.id.as_ref()),
            seen::versions(response.metadata()),
        ))
    }
}

fn subject(token: &str) -> anyhow::Result<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).context("claims")?)?;
    let claims: serde_json::Value = serde_json::from_slice(&claims)?;
    Ok(claims["sub"].as_str().context("a subject")?.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_follower_after_an_update_returns_only_the_new_id() -> anyhow::Result<()> {
    let lagging = Lagging::start().await?;
    let write = |verb, name| lagging.write(verb, lagging.agent.path(), name, 1);
    ensure!(write("create", "first")? == lagging.id_by("csr").await?);
    for method in ["sync", "csr", "key", "jwt", "wit"] {
        let (new, returned) = (write("update", method)?, lagging.id_by(method).await?);
        ensure!(
            returned == new,
            "{method}: the follower returned the old ID {returned}"
        );
    }

    // An index that the log never reaches, as after a restore, delays the call but does not fail it.
    let new = write("update", "restored")?;
    let entry = &lagging
        .agent
        .sync(lagging.agent.connect(&lagging.leader.api).await?)
        .await?[0];
    let expected = (
        new,
        vec![EntryVersion::new(entry.created_at, entry.revision_number)],
    );
    ensure!(lagging.sign_having_seen(u64::MAX).await? == expected);

    // SPIRE's agent compares only the revision numbers.
    let mut revisions = vec![0];
    for name in ["second", "third"] {
        lagging
            .cluster
            .json(&lagging.leader, &["entry", "delete", "-entryID", ENTRY])?;
        ensure!(write("create", name)? == lagging.id_by("csr").await?);
        let revision = lagging.agent.sync(lagging.follower.clone()).await?[0].revision_number;
        ensure!(!revisions.contains(&revision), "{revision} again");
        revisions.push(revision);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_entry_moves_to_another_user_serves_only_the_new_id() -> anyhow::Result<()> {
    let lagging = Lagging::start().await?;
    let host = Host::start(&lagging.cluster).await?;
    let mut client = SpiffeWorkloadApiClient::new(host.serves().await?);
    let me = rustix::process::geteuid().as_raw();
    lagging.write("create", host.parent(), "other", me + 1)?;
    for round in 0..4 {
        // After these reads, every node has the other user's version.
        for node in lagging.cluster.nodes() {
            lagging.cluster.json(node, &["entry", "count"])?;
        }
        let own = lagging.write("update", host.parent(), &format!("own-{round}"), me)?;
        let svids = eventually("the new identity", LIMIT, || async {
            let stream = client
                .clone()
                .fetch_x509svid(request(X509svidRequest {}))
                .await?;
            Ok(stream.into_inner().message().await?)
        });
        let chain = svids.await?.svids.remove(0).x509_svid;
        let (_, leaf) = x509_parser::parse_x509_certificate(&chain)?;
        let names = format!("{:?}", leaf.subject_alternative_name()?);
        ensure!(names.contains(&own), "{own} is served as {names}");

        // The node that signs can be behind the agent, and after the next update ahead of it.
        let began = Instant::now();
        for call in 0.. {
            if call == 10 {
                lagging.write("update", host.parent(), "other", me + 1)?;
            }
            ensure!(began.elapsed() < LIMIT, "{own} is still served");
            let message = JwtsvidRequest {
                audience: vec![format!("audience-{call}")],
                spiffe_id: String::new(),
            };
            match client.fetch_jwtsvid(request(message)).await {
                Ok(response) => ensure!(subject(&response.get_ref().svids[0].svid)? == own),
                Err(status) if status.code() == Code::PermissionDenied && call >= 10 => break,
                Err(status) => ensure!(status.code() == Code::Unavailable, "{status}"),
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn batch_new_x509svid_csr_with_another_id_fails_only_for_changed_entry() -> anyhow::Result<()>
{
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let token = cluster.token(node).await?;
    let agent = Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    let write = |verb: &str, entry: &str, name: &str| {
        let parent = &agent.svid.id;
        let line = format!(
            "entry {verb} -entryID {entry} -parentID {parent} -spiffeID spiffe://example.org/{name} -selector unix:user:{entry}"
        );
        cluster.json(node, &Vec::from_iter(line.split(' ')))
    };
    write("create", "recreated", "old")?;
    cluster.json(node, &["entry", "delete", "-entryID", "recreated"])?;
    write("create", "recreated", "new")?;
    write("create", "updated", "old")?;
    write("update", "updated", "new")?;
    write("create", "unchanged", "new")?;

    let old = "spiffe://example.org/old";
    let new = "spiffe://example.org/new";
    let refused = Code::FailedPrecondition;
    let cases = [
        ("unchanged", Some(old), Code::Ok),
        ("updated", Some(old), refused),
        ("updated", Some("spiffe://other.test/new"), refused),
        ("updated", Some(new), Code::Ok),
        ("updated", Some("https://example.org/old"), Code::Ok),
        // `chancery-agent`, downstream clusters and `chancery-load` send no names.
        ("updated", None, Code::Ok),
        ("recreated", Some(old), refused),
        ("recreated", Some(new), Code::Ok),
        ("recreated", None, Code::Ok),
    ];
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = Vec::new();
    for (entry, uri, _) in cases {
        let mut csr = rcgen::CertificateParams::default();
        if let Some(uri) = uri {
            csr.subject_alt_names = vec![rcgen::SanType::URI(uri.try_into()?)];
        }
        params.push(api::NewX509svidParams {
            entry_id: entry.into(),
            csr: csr.serialize_request(&key)?.der().to_vec(),
        });
    }
    let results = SvidClient::new(agent.connect(&node.api).await?)
        .batch_new_x509svid(api::BatchNewX509svidRequest { params })
        .await?
        .into_inner()
        .results;
    ensure!(results.len() == cases.len());
    for (result, (entry, uri, code)) in results.into_iter().zip(cases) {
        let status = result.status.context("a status")?;
        ensure!(status.code == code as i32, "{entry}, {uri:?}: {status:?}");
        let signed = result.svid.map(|svid| wire::id(svid.id.as_ref()));
        ensure!(signed.as_deref() == (code == Code::Ok).then_some(new));
    }
    Ok(())
}
