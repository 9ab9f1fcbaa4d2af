//! Rate limits and connection limits, by client address and behind a proxy.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::chancery::inspect::v1::GetActivityRequest;
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::spire::api::server::agent::v1 as agent_api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::bundle::v1::{GetBundleRequest, PublishJwtAuthorityRequest};
use chancery_api::spire::api::server::entry::v1::GetAuthorizedEntriesRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::server::svid::v1 as svid_api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_tests::agent::attest_call;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, pace};
use chancery_tests::tls::{connect, connect_behind};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::running::Running;
use super::site::refusal;

const PROXY: &str = "proxy_protocol_trusted_cidrs = [\"127.0.0.8/30\"]";

fn loopback(last: u8) -> Option<IpAddr> {
    Some(Ipv4Addr::new(127, 0, 0, last).into())
}

/// Sends an attestation without a token; it fails for that reason or for a rate limit.
async fn attest(channel: Channel, deadline: Duration) -> Status {
    let mut request = Request::new(tokio_stream::iter([
        agent_api::AttestAgentRequest::default(),
    ]));
    request.set_timeout(deadline);
    let answer = AgentClient::new(channel).attest_agent(request).await;
    answer.err().unwrap_or_else(|| Status::ok("attested"))
}

/// A deadline that ends before the next turn at one call a second. Half of that second is left for the distance
/// between two calls, and half for the answer.
const HASTY: Duration = Duration::from_millis(500);
const MALFORMED: &str = "malformed param: missing params";
const TOO_LATE: &str = "rejecting request due to attest agent rate limiting: \
                        rate: Wait(n=1) would exceed context deadline";

#[tokio::test]
async fn attest_agent_is_limited_to_one_per_second_per_address() -> anyhow::Result<()> {
    let node = Running::start("", "", "").await?;
    let api = node.api();
    let from = |source| connect(&api, &node.trust, None, source);
    let channel = from(loopback(2)).await?;
    let watch = Instant::now();
    let first = attest(channel.clone(), LIMIT).await;
    assert_eq!(first.message(), MALFORMED);
    // The next attestation is allowed a second later, after this call's deadline: it fails at once.
    // Had it waited, the client would have ended the call with another status.
    let second = attest(channel.clone(), HASTY).await;
    assert_eq!(
        (second.code(), second.message()),
        (Code::ResourceExhausted, TOO_LATE)
    );
    let other = attest(from(loopback(3)).await?, HASTY).await;
    assert_eq!(other.message(), MALFORMED, "another address");
    // A new connection from the first address waits for the rate limit and succeeds.
    let waited = attest(from(loopback(2)).await?, LIMIT).await;
    assert_eq!(waited.message(), MALFORMED);
    ensure!(
        watch.elapsed() > Duration::from_millis(500),
        "it waited only {:?}",
        watch.elapsed()
    );
    // The admin socket has no limit.
    for _ in 0..3 {
        let status = attest(node.admin().await?, HASTY).await;
        assert_eq!(status.message(), MALFORMED);
    }
    Ok(())
}

#[tokio::test]
async fn attest_agent_behind_trusted_proxy_is_limited_per_client() -> anyhow::Result<()> {
    const ONE: &[u8] = b"PROXY TCP4 198.51.100.1 192.0.2.1 1024 8081\r\n";
    // The same client with version 2 of the PROXY protocol.
    const ONE_V2: &[u8] =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc6\x33\x64\x01\xc0\0\x02\x01\x04\0\x1f\x91";
    const TWO: &[u8] = b"PROXY TCP4 198.51.100.2 192.0.2.1 1024 8081\r\n";
    let node = Running::start("", PROXY, "").await?;
    let api = node.api();
    let by = |source, header| connect_behind(&api, &node.trust, None, source, header);
    let (proxy, other_proxy, stranger) = (loopback(9), loopback(10), loopback(2));
    let answers = [
        (proxy, ONE, MALFORMED),
        (proxy, TWO, MALFORMED),
        (other_proxy, ONE_V2, TOO_LATE),
        // The proxy itself, without a PROXY header.
        (proxy, b"".as_slice(), MALFORMED),
    ];
    // Connect first, so that the calls follow each other closely.
    let channels = answers.map(|(source, header, _)| by(source, header));
    let channels = futures::future::try_join_all(channels).await?;
    for (channel, (_, header, wanted)) in channels.into_iter().zip(answers) {
        let status = attest(channel, HASTY).await;
        assert_eq!(status.message(), wanted, "{}", header.escape_ascii());
    }
    // An address that is not a trusted proxy may not send a header, but may connect as itself.
    ensure!(
        by(stranger, ONE).await.is_err(),
        "a header of an untrusted address was accepted"
    );
    let status = attest(by(stranger, b"").await?, HASTY).await;
    assert_eq!(status.message(), MALFORMED);
    let metrics = node.metrics()?;
    let refused = "chancery_connections_refused_total{port=\"agent\",reason=\"proxy\"}";
    ensure!(metrics.contains(refused), "{metrics}");
    Ok(())
}

/// Fails if the rate limit metric has no count for `method`. Unimplemented methods have no
/// limit.
fn check_limit_counted<T>(
    node: &Running,
    method: &str,
    answer: Result<T, Status>,
) -> anyhow::Result<()> {
    if answer.is_err_and(|status| status.code() == Code::Unimplemented) {
        return Ok(());
    }
    let metrics = node.metrics()?;
    let wanted = format!("chancery_rate_limit_total{{method=\"{method}\"");
    ensure!(
        metrics.contains(&wanted),
        "{method} does not count against its rate limit"
    );
    Ok(())
}

#[tokio::test]
async fn every_limited_method_counts_against_its_limit() -> anyhow::Result<()> {
    const AGENT: &str = "/spire.api.server.agent.v1.Agent";
    const BUNDLE: &str = "/spire.api.server.bundle.v1.Bundle";
    const SVID: &str = "/spire.api.server.svid.v1.SVID";
    let node = Running::start("", "", "").await?;
    let agent = node.agent().await?;
    check_limit_counted(&node, &format!("{AGENT}/AttestAgent"), Ok(()))?;
    let server = node
        .workload(&agent, "/server", |e| e.downstream = true)
        .await?;
    let (child, channel) = (
        node.caller(&server).await?,
        agent.connect(&node.api()).await?,
    );

    let renewed = agent.renew(channel.clone()).await;
    check_limit_counted(&node, &format!("{AGENT}/RenewAgent"), renewed)?;
    let posted = agent.post_status(channel.clone()).await;
    check_limit_counted(&node, &format!("{AGENT}/PostStatus"), posted)?;
    let signed = agent.sign(channel.clone(), &["x".to_owned()]).await;
    check_limit_counted(&node, &format!("{SVID}/BatchNewX509SVID"), signed)?;
    let keys = [(&"x".to_owned(), &vec![0])];
    let signed = chancery_tests::agent::sign_keys(channel.clone(), &keys).await;
    check_limit_counted(
        &node,
        "/chancery.signing.v1.Signing/BatchSignX509SVID",
        signed,
    )?;
    let signed = agent.jwt(channel.clone(), "x", "y").await;
    check_limit_counted(&node, &format!("{SVID}/NewJWTSVID"), signed)?;
    let params = vec![svid_api::NewWitsvidParams::default()];
    let request = svid_api::BatchNewWitsvidRequest { params };
    let signed = SvidClient::new(channel).batch_new_witsvid(request).await;
    check_limit_counted(&node, &format!("{SVID}/BatchNewWITSVID"), signed)?;
    let request = svid_api::NewDownstreamX509caRequest::default();
    let signed = SvidClient::new(child.clone())
        .new_downstream_x509ca(request)
        .await;
    check_limit_counted(&node, &format!("{SVID}/NewDownstreamX509CA"), signed)?;
    let request = PublishJwtAuthorityRequest::default();
    let published = BundleClient::new(child)
        .publish_jwt_authority(request)
        .await;
    check_limit_counted(&node, &format!("{BUNDLE}/PublishJWTAuthority"), published)?;

    // SPIRE's metric names exist too, gauges after their next update. Methods without a limit
    // have no metric.
    let spire_names = || async {
        let metrics = node.metrics()?;
        for name in [
            "spire_server_rateLimit_agent_v1_agent_attest_agent{",
            "spire_server_rpc_svid_v1_svid_batch_new_x509svid{",
            "spire_server_rpc_agent_v1_agent_post_status_elapsed_time_count{",
            "spire_server_server_ca_sign_x509_svid{",
            "spire_server_started{",
            "spire_server_uptime_in_ms{",
            "spire_server_node_agents_by_id_cache_count{",
            "spire_server_manager_x509_ca_rotate_ttl{",
        ] {
            ensure!(metrics.contains(name), "{name} is missing in\n{metrics}");
        }
        Ok(Some(metrics))
    };
    let metrics = eventually("SPIRE's names", LIMIT, spire_names).await?;
    ensure!(
        !metrics.contains("rate_limit_total{method=\"/spire.api.server.entry."),
        "{metrics}"
    );
    Ok(())
}

#[tokio::test]
async fn rate_limits_when_disabled_do_not_apply() -> anyhow::Result<()> {
    let off = "[ratelimit]\nattestation = false\nsigning = false\n\
        [[ratelimit.rules]]\nmethods = ['GetAuthorizedEntries']\nper_second = 1\n";
    let node = Running::start("", "", off).await?;
    for _ in 0..3 {
        let status = attest(node.anonymous().await?, Duration::from_millis(500)).await;
        assert_eq!(status.message(), MALFORMED);
    }
    let agent = node.agent().await?;
    let channel = agent.connect(&node.api()).await?;
    // More items than the burst size: each item gets its own answer.
    let params = vec![svid_api::NewX509svidParams::default(); 501];
    let request = svid_api::BatchNewX509svidRequest { params };
    let mut client = SvidClient::new(channel.clone());
    let results = client
        .batch_new_x509svid(request)
        .await?
        .into_inner()
        .results;
    ensure!(results.len() == 501, "{} results", results.len());
    // A method whose only limit is the configured rule.
    let ask = || async {
        let mut request = Request::new(GetAuthorizedEntriesRequest::default());
        request.set_timeout(Duration::from_millis(500));
        let mut client = EntryClient::new(channel.clone());
        client.get_authorized_entries(request).await
    };
    ask().await?;
    let refused = ask()
        .await
        .err()
        .context("two calls within a second succeeded")?;
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
    // The PostStatus limit cannot be disabled: forty calls at once take three seconds.
    let posts = (0..40).map(|_| {
        let channel = channel.clone();
        async move {
            let mut request = Request::new(agent_api::PostStatusRequest::default());
            request.set_timeout(Duration::from_millis(500));
            AgentClient::new(channel).post_status(request).await
        }
    });
    let posted = futures::future::join_all(posts).await;
    // On a slow machine some calls may time out instead.
    let limited = |status: &Status| {
        let why = "rejecting request due to post status rate limiting: ";
        status.message().starts_with(why)
    };
    ensure!(
        posted.iter().filter_map(|p| p.as_ref().err()).any(limited),
        "{posted:?}"
    );
    // An attestation with an unknown token still fails.
    let (_, csr) = chancery_tests::agent::key_and_csr()?;
    refusal(
        "a token",
        attest_call(node.anonymous().await?, "unknown", csr).await,
    )?;
    Ok(())
}

/// Makes a call that every caller may make, and returns the connection.
async fn served(channel: Channel) -> Result<Channel, Status> {
    let request = GetBundleRequest { output_mask: None };
    BundleClient::new(channel.clone())
        .get_bundle(request)
        .await?;
    Ok(channel)
}

#[tokio::test]
async fn connections_over_memory_limit_are_refused_and_open_ones_kept() -> anyhow::Result<()> {
    // Less memory than the node needs without any connection.
    let node = Running::start("", "max_memory_mib = 1", "").await?;
    let (agent, api) = (node.agent().await?, node.api());
    let mut open = Vec::new();
    let refused = loop {
        match served(agent.connect(&api).await?).await {
            Ok(channel) => open.push(channel),
            Err(status) => break status,
        }
        ensure!(open.len() < 500, "no connection was refused");
    };
    // Connections from the start of the node may still have been open.
    ensure!(
        (50..=64).contains(&open.len()),
        "{} connections were accepted",
        open.len()
    );
    ensure!(
        refused.message().contains("api.max_memory_mib"),
        "{refused:?}"
    );
    let metrics = node.metrics()?;
    ensure!(metrics.contains("reason=\"memory\""), "{metrics}");
    for channel in &open {
        served(channel.clone()).await?;
    }
    // A closed connection makes room for a new one.
    open.truncate(1);
    let room = || async { Ok(Some(served(agent.connect(&api).await?).await?)) };
    eventually("room for another one", LIMIT, room).await?;
    Ok(())
}

#[tokio::test]
async fn full_port_serves_administrators_and_downstream_servers_only() -> anyhow::Result<()> {
    const MAX: usize = 20;
    let node = Running::start("", &format!("max_connections = {MAX}"), "").await?;
    let api = node.api();
    let (host, host_of_server) = (node.agent().await?, node.agent().await?);
    let workload = node.workload(&host, "/workload", |_| ()).await?;
    let admin = node.workload(&host, "/admin", |e| e.admin = true).await?;
    let server = node
        .workload(&host_of_server, "/server", |e| e.downstream = true)
        .await?;
    let mut open = Vec::new();
    let watch = Instant::now();
    while open.len() < MAX {
        match served(host.connect(&api).await?).await {
            Ok(channel) => open.push(channel),
            // The connections above count until the node has noticed their end.
            Err(_) if watch.elapsed() < LIMIT => pace().await,
            Err(status) => return Err(status.into()),
        }
    }

    let cause = "its limit of 20 connections, set by api.max_connections";
    for channel in [host.connect(&api).await?, node.caller(&workload).await?] {
        let refused = served(channel).await.err().context("it was served")?;
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
        ensure!(refused.message().contains(cause), "{refused:?}");
    }
    served(node.caller(&server).await?).await?;
    served(host_of_server.connect(&api).await?).await?;
    let activity = InspectClient::new(node.caller(&admin).await?)
        .get_activity(GetActivityRequest::default())
        .await?
        .into_inner();
    let report = activity.nodes[0].connections.clone().context("no report")?;
    assert_eq!((report.open, report.limit), (20, 20));
    assert_eq!(report.limited_by, "api.max_connections");
    ensure!(report.refused["api.max_connections"] >= 2, "{report:?}");

    let warning = || async {
        let metrics = node.metrics()?;
        let mut lines = metrics.lines();
        let is_raised =
            lines.any(|line| line.contains("\"connections_near_limit\"") && line.ends_with(" 1"));
        Ok(is_raised.then_some(()))
    };
    eventually("the warning", LIMIT, warning).await
}

#[tokio::test]
async fn config_reload_changed_rate_limit_applies_to_an_open_connection() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: "[[ratelimit.rules]]\nmethods = ['attestation']\nper_second = 1000\n",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let channel = connect(&node.api, &cluster.trust()?, None, None).await?;
    let config = std::fs::read_to_string(&node.config)?;
    for (rate, expected) in [(1, TOO_LATE), (1000, MALFORMED)] {
        let changed = config.replace("per_second = 1000\n", &format!("per_second = {rate}\n"));
        std::fs::write(&node.config, changed)?;
        cluster.json(node, &["config", "reload"])?;
        // At one call a second, at most two of these get their turn before the deadline.
        eventually(expected, LIMIT, || async {
            let calls = (0..5).map(|_| attest(channel.clone(), Duration::from_millis(900)));
            let answers = futures::future::join_all(calls).await;
            let count = answers.iter().filter(|s| s.message() == expected).count();
            ensure!(count >= 3, "{answers:?}");
            Ok(Some(()))
        })
        .await?;
    }
    Ok(())
}
