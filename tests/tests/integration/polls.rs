//! SPIRE's agent polls the nodes in turn and believes each answer, so no node may send it older state.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::bundle::v1::{
    AppendBundleRequest, GetBundleRequest, GetFederatedBundleRequest,
};
use chancery_api::spire::api::server::entry::v1::GetAuthorizedEntriesRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types;
use chancery_tests::agent::{Agent, Svid};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually};
use chancery_tests::tls::{ClientIdentity, connect, connect_admin, connect_as_go};
use futures::future::try_join_all;
use tokio::net::TcpListener;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::bad_input::site::http_code;
use crate::disks::node::{leader_and_others, order, reports, write};

const ENTRY: &str = "downstream";

/// Three nodes, and an agent with one entry that is connected to a follower.
struct Scene {
    cluster: Cluster,
    leader: Node,
    follower: Node,
    third: Node,
    agent: Agent,
    channel: Channel,
}

impl Scene {
    async fn start(extra: &str) -> anyhow::Result<Self> {
        let cluster = Cluster::start(&Options {
            env: &[("CHANCERY_FAULT_POINTS", "1")],
            extra,
            ..Options::default()
        })?;
        let (leader, others) = leader_and_others(&cluster).await?;
        let follower = others[0].clone();
        let token = cluster.token(&leader).await?;
        let agent = Agent::attest(&leader.api, &cluster.trust()?, &token, None).await?;
        let entry = types::Entry {
            id: ENTRY.into(),
            downstream: true,
            ..cluster.entry(agent.path(), "/downstream")
        };
        cluster.create(&follower, vec![entry]).await?;
        let channel = agent.connect(&follower.api).await?;
        ensure!(agent.sync(channel.clone()).await?.len() == 1);
        Ok(Self {
            cluster,
            leader,
            follower,
            third: others[1].clone(),
            agent,
            channel,
        })
    }

    fn signal_peers(&self, signal: i32) -> anyhow::Result<()> {
        self.cluster.signal(&self.leader.id, signal)?;
        self.cluster.signal(&self.third.id, signal)
    }

    /// Calls each method that agents poll.
    async fn poll(&self, channel: &Channel) -> [Result<(), Status>; 3] {
        let mut client = EntryClient::new(channel.clone());
        let (synced, entries, bundle) = tokio::join!(
            self.agent.sync(channel.clone()),
            client.get_authorized_entries(GetAuthorizedEntriesRequest::default()),
            bundle(channel),
        );
        [synced.map(drop), entries.map(drop), bundle.map(drop)]
    }

    async fn ensure_polls_refused(&self, cause: &str) -> anyhow::Result<()> {
        for result in self.poll(&self.channel).await {
            ensure_refused(result, cause)?;
        }
        Ok(())
    }

    async fn until_polls_answered(&self) -> anyhow::Result<()> {
        eventually("answers to polls", LIMIT, || async {
            for result in self.poll(&self.channel).await {
                result?;
            }
            Ok(Some(()))
        })
        .await
    }

    async fn connect_as_go(&self) -> anyhow::Result<Channel> {
        connect_as_go(
            &self.follower.api,
            &self.agent.trust,
            &identity(&self.agent.svid),
        )
        .await
    }

    /// Waits until the follower has closed the connection of `channel`, and refused the next one.
    async fn until_sent_away(&self, channel: &Channel) -> anyhow::Result<()> {
        eventually("a refused connection", LIMIT, || async {
            // Another poll that overtakes the closing would count as a repetition, and keep the agent here.
            ensure!(federated_bundle(channel).await.is_err());
            let refused = self
                .follower
                .metric(|series| series.contains("reason=\"stale\""))?;
            Ok((refused > 0.0).then_some(()))
        })
        .await
    }

    async fn until_ready_is(&self, code: u16) -> anyhow::Result<()> {
        eventually(&format!("{code} from /ready"), LIMIT, || async {
            Ok((http_code(&self.follower.health, "/ready")? == code).then_some(()))
        })
        .await
    }

    async fn sign(&self, channel: &Channel) -> anyhow::Result<Svid> {
        let mut svids = self.agent.sign(channel.clone(), &[ENTRY.into()]).await?;
        svids
            .remove(0)
            .map_err(|status| anyhow::anyhow!("{status:?}"))
    }
}

fn identity(svid: &Svid) -> ClientIdentity {
    ClientIdentity {
        chain: svid.chain.clone(),
        key: svid.key.clone(),
    }
}

async fn bundle(channel: &Channel) -> Result<types::Bundle, Status> {
    let mut client = BundleClient::new(channel.clone());
    Ok(client
        .get_bundle(GetBundleRequest::default())
        .await?
        .into_inner())
}

async fn federated_bundle(channel: &Channel) -> Result<(), Status> {
    let request = GetFederatedBundleRequest {
        trust_domain: "other.test".into(),
        output_mask: None,
    };
    let mut client = BundleClient::new(channel.clone());
    client.get_federated_bundle(request).await.map(drop)
}

/// Go's library repeats a call at the next node after this reset.
fn ensure_reset<T>(result: Result<T, Status>) -> anyhow::Result<()> {
    let status = format!("{:?}", result.err().context("the node answered")?);
    ensure!(status.contains("REFUSED_STREAM"), "{status}");
    Ok(())
}

fn ensure_refused<T>(result: Result<T, Status>, cause: &str) -> anyhow::Result<()> {
    let status = result.err().context("the node answered")?;
    ensure!(
        status.code() == Code::Unavailable
            && status.message().contains(cause)
            && status.metadata().contains_key("chancery-try-another-node"),
        "{status:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn get_bundle_at_lagging_follower_returns_no_older_bundle() -> anyhow::Result<()> {
    let mut scene = Scene::start("").await?;
    let downstream = scene.sign(&scene.channel).await?;
    let lag = [("CHANCERY_FAULT_HOLD_APPLY_MS", "500")];
    scene.cluster.restart(&scene.follower.id, &lag)?;
    let mut callers = Vec::new();
    for svid in [&scene.agent.svid, &downstream] {
        let identity = identity(svid);
        callers.push(
            connect(
                &scene.follower.api,
                &scene.agent.trust,
                Some(&identity),
                None,
            )
            .await?,
        );
    }
    let leader = scene.agent.connect(&scene.leader.api).await?;

    let root = rcgen::generate_simple_self_signed(Vec::new())?.cert;
    let request = AppendBundleRequest {
        x509_authorities: vec![types::X509Certificate {
            asn1: root.der().to_vec(),
            tainted: false,
        }],
        ..AppendBundleRequest::default()
    };
    BundleClient::new(connect_admin(&scene.leader.admin_socket).await?)
        .append_bundle(request)
        .await?;
    let seen = bundle(&leader).await?.sequence_number;
    let bundles = try_join_all(callers.iter().map(bundle)).await?;
    let received = Vec::from_iter(bundles.iter().map(|bundle| bundle.sequence_number));
    ensure!(received == [seen; 2], "{received:?} after {seen}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poll_at_follower_that_is_behind_is_refused_at_once_until_it_catches_up()
-> anyhow::Result<()> {
    let scene = Scene::start("").await?;
    let hold = order(&scene.follower, "apply.before", "hold")?;
    write(&scene.cluster, &scene.leader, "/missed").await?;
    // The node finds out without any call.
    scene.until_ready_is(500).await?;

    let began = Instant::now();
    scene.ensure_polls_refused("not caught up").await?;
    let token = scene.agent.jwt(scene.channel.clone(), ENTRY, "a").await;
    ensure_refused(token, "not caught up")?;
    // A single call that waits for its barrier takes this long.
    ensure!(began.elapsed() < Duration::from_secs(5));
    reports(&scene.leader, "state_behind").await?;
    let go = scene.connect_as_go().await?;
    ensure_reset(bundle(&go).await)?;
    scene.until_sent_away(&go).await?;

    std::fs::remove_file(hold)?;
    scene.until_ready_is(200).await?;
    scene.until_polls_answered().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poll_at_node_with_silent_peers_is_refused_while_it_signs() -> anyhow::Result<()> {
    let scene = Scene::start("").await?;
    scene.signal_peers(libc::SIGSTOP)?;
    // This call waits until the node knows that it has no quorum.
    scene.sign(&scene.channel).await?;
    scene.ensure_polls_refused("may be running").await?;
    reports(&scene.follower, "polls_refused").await?;

    let go = scene.connect_as_go().await?;
    for result in scene.poll(&go).await {
        ensure_reset(result)?;
    }
    scene.sign(&go).await?;
    // A repeated refusal shows that the agent has no other node, so it may connect again.
    for _ in 0..2 {
        ensure_reset(scene.agent.sync(go.clone()).await)?;
    }
    scene.sign(&scene.connect_as_go().await?).await?;
    scene.agent.jwt(go.clone(), ENTRY, "a").await?;

    // An agent that asks for a federated bundle has another node, which has answered its poll.
    ensure_reset(federated_bundle(&go).await)?;
    scene.until_sent_away(&go).await?;

    scene.signal_peers(libc::SIGCONT)?;
    scene.until_polls_answered().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poll_at_node_with_killed_peers_is_answered_only_if_both_ports_are_closed()
-> anyhow::Result<()> {
    let scene = Scene::start("").await?;
    scene.signal_peers(libc::SIGKILL)?;
    let mut agent_ports = Vec::new();
    for peer in [&scene.leader, &scene.third] {
        // One stopped peer is enough: the other one alone is no majority.
        scene.until_polls_answered().await?;
        let listen = || async { Ok(Some(TcpListener::bind(&peer.api).await?)) };
        agent_ports.push(eventually("a free port", LIMIT, listen).await?);
    }
    // The peers now look as if they ran behind a firewall that rejects only the peer port.
    eventually("refused polls", LIMIT, || async {
        scene.ensure_polls_refused("may be running").await.map(Some)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poll_after_peers_were_silent_and_then_stopped_stays_refused() -> anyhow::Result<()> {
    let scene = Scene::start("").await?;
    scene.signal_peers(libc::SIGSTOP)?;
    scene.sign(&scene.channel).await?;
    scene.ensure_polls_refused("may be running").await?;
    eventually("old state", LIMIT, || async {
        let age = scene
            .follower
            .metric(|series| series == "chancery_freshness_seconds")?;
        Ok((age > 15.0).then_some(()))
    })
    .await?;
    // The condition stays without further polls.
    reports(&scene.follower, "polls_refused").await?;
    scene.signal_peers(libc::SIGKILL)?;
    eventually("refused polls", LIMIT, || async {
        scene
            .ensure_polls_refused("before they stopped")
            .await
            .map(Some)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poll_with_always_answer_polls_and_silent_peers_is_answered() -> anyhow::Result<()> {
    let scene = Scene::start("[issuance]\nalways_answer_polls = true\n").await?;
    scene.signal_peers(libc::SIGSTOP)?;
    scene.sign(&scene.channel).await?;
    let results = scene.poll(&scene.channel).await;
    ensure!(results.iter().all(Result::is_ok), "{results:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polls_at_a_steady_rate_cause_ten_barriers_a_second() -> anyhow::Result<()> {
    let scene = &Scene::start("").await?;
    let name = "chancery_quorum_round_trip_seconds_count";
    let barriers = || scene.follower.metric(|series| series == name);
    let began = Instant::now();
    let before = barriers()?;
    // Polls that arrive at the same moment would share a barrier in any case.
    let polls = (0..100).map(|number| async move {
        tokio::time::sleep(Duration::from_millis(10) * number).await;
        scene.agent.sync(scene.channel.clone()).await?;
        bundle(&scene.channel).await
    });
    try_join_all(polls).await?;
    let sent = barriers()? - before;
    // Background tasks send a few too.
    let allowed = 10.0 * began.elapsed().as_secs_f64() + 5.0;
    ensure!(
        (1.0..=allowed).contains(&sent),
        "{sent} barriers, {allowed:.0} allowed"
    );
    Ok(())
}

#[tokio::test]
async fn sign_at_node_without_an_audit_log_is_reset_and_polls_are_answered() -> anyhow::Result<()> {
    let scene = Scene::start("").await?;
    // A file in place of its folder keeps the log from being created.
    std::fs::write(scene.follower.data_dir.join("audit/issuance"), "")?;
    let as_go = scene.connect_as_go().await?;
    let refused = scene.sign(&as_go).await.err().context("the node signed")?;
    ensure!(
        format!("{refused:?}").contains("REFUSED_STREAM"),
        "{refused:?}"
    );
    let refused = scene
        .sign(&scene.channel)
        .await
        .err()
        .context("it signed")?;
    ensure!(format!("{refused:?}").contains("audit log"), "{refused:?}");
    scene.until_polls_answered().await?;
    scene.until_ready_is(200).await?;
    scene
        .sign(&scene.agent.connect(&scene.leader.api).await?)
        .await?;
    Ok(())
}
