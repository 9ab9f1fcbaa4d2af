//! Manual and automatic rotation of authorities on clusters of real processes, with keys in
//! SoftHSM.

mod agent_port;
pub(crate) mod conditions;
mod outages;
mod restarts;
mod rotation;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::localauthority::v1 as api;
use chancery_api::spire::api::server::localauthority::v1::local_authority_client::LocalAuthorityClient;
use chancery_api::spire::api::types;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, count, pace};
use chancery_tests::documents;
use chancery_tests::tls::{Trust, connect, connect_admin};
use tonic::transport::Channel;
use tonic::{Code, Status};

const KINDS: [&str; 2] = ["x509", "jwt"];
const STOP: i32 = 19;
const CONTINUE: i32 = 18;

async fn client(node: &Node) -> anyhow::Result<LocalAuthorityClient<Channel>> {
    Ok(LocalAuthorityClient::new(
        connect_admin(&node.admin_socket).await?,
    ))
}

async fn bundle(node: &Node) -> anyhow::Result<types::Bundle> {
    documents::bundle(&node.admin_socket).await
}

/// IDs of the active, the prepared and the old X.509 authority.
async fn show(node: &Node) -> anyhow::Result<[Option<String>; 3]> {
    let request = api::GetX509AuthorityStateRequest {};
    let state = client(node)
        .await?
        .get_x509_authority_state(request)
        .await?
        .into_inner();
    Ok([state.active, state.prepared, state.old].map(|s| s.map(|s| s.authority_id)))
}

async fn prepare(node: &Node) -> anyhow::Result<String> {
    let answer = client(node)
        .await?
        .prepare_x509_authority(api::PrepareX509AuthorityRequest {})
        .await?;
    let state = answer.into_inner().prepared_authority.context("a state")?;
    ensure!(state.expires_at > 0, "no expiry: {state:?}");
    Ok(state.authority_id)
}

async fn activate(node: &Node, id: &str) -> anyhow::Result<Result<(), Status>> {
    let request = api::ActivateX509AuthorityRequest {
        authority_id: id.into(),
    };
    Ok(client(node)
        .await?
        .activate_x509_authority(request)
        .await
        .map(drop))
}

async fn taint(node: &Node, id: &str) -> anyhow::Result<Result<(), Status>> {
    let request = api::TaintX509AuthorityRequest {
        authority_id: id.into(),
    };
    Ok(client(node)
        .await?
        .taint_x509_authority(request)
        .await
        .map(drop))
}

async fn revoke(node: &Node, id: &str) -> anyhow::Result<Result<(), Status>> {
    let request = api::RevokeX509AuthorityRequest {
        authority_id: id.into(),
    };
    Ok(client(node)
        .await?
        .revoke_x509_authority(request)
        .await
        .map(drop))
}

/// Connects to each node in turn and refreshes the bundle as a SPIRE agent does: every five
/// seconds, over a trusted connection. It fails if a server presents an SVID of a root that is not
/// in the bundle yet.
struct Learner {
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<anyhow::Result<usize>>,
}

impl Learner {
    fn start(mut trust: Trust, addresses: Vec<String>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut learned = Instant::now();
            let mut connections = 0;
            while !stopped.load(Ordering::Relaxed) {
                let address = &addresses[connections % addresses.len()];
                let channel = connect(address, &trust, None, None)
                    .await
                    .with_context(|| format!("connection {connections} to {address}"))?;
                connections += 1;
                pace().await;
                if learned.elapsed() >= Duration::from_secs(5) {
                    let request = GetBundleRequest { output_mask: None };
                    let bundle = BundleClient::new(channel).get_bundle(request).await?;
                    trust.roots = bundle
                        .into_inner()
                        .x509_authorities
                        .into_iter()
                        .map(|a| a.asn1)
                        .collect();
                    learned = Instant::now();
                }
            }
            Ok(connections)
        });
        Self { stop, task }
    }

    async fn end(self) -> anyhow::Result<usize> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

fn expect(answer: Result<(), Status>, code: Code, text: &str) -> anyhow::Result<()> {
    let status = answer.err().context("the call succeeded")?;
    ensure!(
        status.code() == code && status.message() == text,
        "{status:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn x509_authority_manual_rotation_through_any_node_needs_no_waiting() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let nodes = cluster.nodes().to_vec();
    let token = cluster.token(&nodes[0]).await?;
    let agent = Agent::attest(&nodes[0].api, &cluster.trust()?, &token, None).await?;
    let entry = cluster.entry(agent.path(), "/rotated");
    cluster.create(&nodes[1], vec![entry]).await?;
    let addresses: Vec<String> = nodes.iter().map(|n| n.api.clone()).collect();
    let learner = Learner::start(cluster.trust()?, addresses);

    // A connection that stays open after the authority that signed its client SVID is revoked.
    let open = agent.connect(&nodes[1].api).await?;
    agent.sync(open.clone()).await?;

    let mut active = show(&nodes[0]).await?[0].clone().context("an authority")?;
    let first = active.clone();
    let rounds = count(2, 20);
    let mut worst = Duration::ZERO;
    for round in 0..rounds {
        let node = |step: usize| &nodes[(round + step) % nodes.len()];
        let begun = Instant::now();
        let next = prepare(node(0)).await?;
        ensure!(
            show(node(1)).await? == [Some(active.clone()), Some(next.clone()), None],
            "the nodes show different prepared authorities"
        );
        activate(node(1), &next).await??;
        ensure!(
            show(node(2)).await? == [Some(next.clone()), None, Some(active.clone())],
            "the nodes show different active authorities"
        );
        expect(
            revoke(node(2), &active).await?,
            Code::Internal,
            "failed to revoke X.509 authority: it is not possible to revoke an untainted root CA",
        )?;
        taint(node(2), &active).await??;
        let published = bundle(node(0)).await?;
        ensure!(
            published
                .x509_authorities
                .iter()
                .filter(|a| a.tainted)
                .count()
                == 1,
            "the tainted root is not marked"
        );
        revoke(node(0), &active).await??;
        worst = worst.max(begun.elapsed());
        active = next;
        if round == 0 {
            // An agent can still renew over its open connection.
            agent.renew(open.clone()).await?;
            // New connections with an SVID of the revoked authority are refused.
            ensure!(
                agent.round(&nodes[1].api).await.is_err(),
                "a new connection with an SVID of a revoked authority was accepted"
            );
        }
        for node in &nodes {
            let roots = bundle(node).await?.x509_authorities.len();
            ensure!(roots == 1, "node {} has {roots} roots", node.id);
        }
    }
    println!(
        "manual rotations: {rounds}, worst {worst:?}; connections that met an unknown root: 0 of {}",
        learner.end().await?
    );

    // Every node serves a newly attested agent that has the current bundle.
    let roots = bundle(&nodes[0]).await?.x509_authorities;
    let trust = Trust {
        roots: roots.into_iter().map(|a| a.asn1).collect(),
        ..cluster.trust()?
    };
    let token = cluster.token(&nodes[1]).await?;
    // The rate limit is one attestation per second and address.
    let source = Some("127.9.9.9".parse()?);
    let agent = Agent::attest(&nodes[1].api, &trust, &token, source).await?;
    let entry = cluster.entry(agent.path(), "/after");
    cluster.create(&nodes[2], vec![entry]).await?;
    for node in &nodes {
        ensure!(!agent.round(&node.api).await?.is_empty(), "nothing signed");
    }

    expect(
        taint(&nodes[1], &active).await?,
        Code::InvalidArgument,
        "unable to taint current local authority",
    )?;
    expect(
        activate(&nodes[1], &first).await?,
        Code::InvalidArgument,
        "unexpected authority ID",
    )?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn x509_authority_activate_before_recent_members_have_key_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let nodes = cluster.nodes().to_vec();
    let leader = cluster.leader(&nodes[0]).await?;
    let paused = nodes
        .iter()
        .find(|n| n.id != leader)
        .context("a follower")?;
    let here = nodes
        .iter()
        .find(|n| n.id != leader && n.id != paused.id)
        .context("another one")?;
    cluster.signal(&paused.id, STOP)?;
    // Continue the stopped node even if a check fails, so that it can be shut down.
    let outcome = async {
        let next = prepare(here).await?;
        let refused = tokio::time::timeout(LIMIT, activate(here, &next)).await;
        expect(
            refused.context("the activation waits for the stopped node")??,
            Code::FailedPrecondition,
            &format!(
                "failed to activate X.509 authority: node {} has not signed with its key yet",
                paused.id
            ),
        )?;
        anyhow::Ok(next)
    }
    .await;
    cluster.signal(&paused.id, CONTINUE)?;
    let next = outcome?;
    activate(here, &next).await??;
    ensure!(
        show(paused).await?[0].as_ref() == Some(&next),
        "the continued node does not show the new authority"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jwt_authority_manual_rotation_through_any_node_succeeds() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let nodes = cluster.nodes().to_vec();
    let token = cluster.token(&nodes[0]).await?;
    let agent = Agent::attest(&nodes[0].api, &cluster.trust()?, &token, None).await?;
    let entry = cluster.entry(agent.path(), "/jwt");
    let created = cluster.create(&nodes[1], vec![entry]).await?;
    let entry_id = created[0].1.clone().context("an entry")?.id;
    let kid = |token: &str| -> anyhow::Result<String> {
        use base64::Engine as _;
        let header = token.split('.').next().unwrap_or_default();
        let header = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(header)?;
        let header: serde_json::Value = serde_json::from_slice(&header)?;
        Ok(header["kid"].as_str().context("a kid")?.to_owned())
    };

    let state = client(&nodes[0])
        .await?
        .get_jwt_authority_state(api::GetJwtAuthorityStateRequest {})
        .await?
        .into_inner();
    let active = state.active.context("an authority")?.authority_id;
    let prepared = client(&nodes[1])
        .await?
        .prepare_jwt_authority(api::PrepareJwtAuthorityRequest {})
        .await?
        .into_inner()
        .prepared_authority
        .context("a state")?
        .authority_id;
    // A second prepare replaces the prepared authority.
    let next = client(&nodes[2])
        .await?
        .prepare_jwt_authority(api::PrepareJwtAuthorityRequest {})
        .await?
        .into_inner()
        .prepared_authority
        .context("a state")?
        .authority_id;
    let kids = |bundle: types::Bundle| {
        let mut kids: Vec<_> = bundle
            .jwt_authorities
            .into_iter()
            .map(|a| a.key_id)
            .collect();
        kids.sort();
        kids
    };
    let mut both = vec![active.clone(), next.clone()];
    both.sort();
    ensure!(kids(bundle(&nodes[0]).await?) == both);
    let superseded = client(&nodes[0])
        .await?
        .activate_jwt_authority(api::ActivateJwtAuthorityRequest {
            authority_id: prepared,
        })
        .await;
    expect(
        superseded.map(drop),
        Code::InvalidArgument,
        "unexpected authority ID",
    )?;
    client(&nodes[2])
        .await?
        .activate_jwt_authority(api::ActivateJwtAuthorityRequest {
            authority_id: next.clone(),
        })
        .await?;
    for node in &nodes {
        // Each node applies the change before it answers an administrator.
        client(node)
            .await?
            .get_jwt_authority_state(api::GetJwtAuthorityStateRequest {})
            .await?;
        let channel = agent.connect(&node.api).await?;
        let token = agent.jwt(channel, &entry_id, "someone").await?;
        ensure!(
            kid(&token)? == next,
            "node {} signs with another key",
            node.id
        );
    }
    let tainted = client(&nodes[0])
        .await?
        .taint_jwt_authority(api::TaintJwtAuthorityRequest {
            authority_id: active.clone(),
        })
        .await?
        .into_inner()
        .tainted_authority
        .context("a state")?;
    ensure!(tainted.expires_at == 0, "{tainted:?}");
    client(&nodes[1])
        .await?
        .revoke_jwt_authority(api::RevokeJwtAuthorityRequest {
            authority_id: active,
        })
        .await?;
    for node in &nodes {
        ensure!(kids(bundle(node).await?) == [next.as_str()]);
    }
    Ok(())
}
