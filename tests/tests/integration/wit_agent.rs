//! WIT-SVIDs, proof tokens and revocations at a real agent of a real cluster.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::Context as _;
use chancery_api::chancery::swarm::v1 as swarm;
use chancery_api::chancery::swarm::v1::minter_client::MinterClient;
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::chancery::workload::v1::CreateProofTokenRequest;
use chancery_api::chancery::workload::v1::proof_tokens_client::ProofTokensClient;
use chancery_api::chancery::workload::v1::revocations_client::RevocationsClient;
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::workload as api;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_base::environment;
use chancery_identity::jws::Unverified;
use chancery_identity::{wit_svid, wpt};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, Ports, eventually, metric, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::tls::connect_admin;
use chancery_tests::workload::request;
use serde_json::Value;
use tonic::{Code, Request, Streaming};

const SERVER: &str = "[issuance]\nenable_wit_svids = true\n";
const AGENT: &str = "enable_wit_svids = true\nenable_proof_tokens = true\n";
const ID: &str = "spiffe://example.org/a";
const URL: &str = "https://tool.example.org/search";

#[tokio::test]
async fn fetch_wit_and_wpt_return_tokens_that_validate() -> anyhow::Result<()> {
    let (cluster, host, _) = start(1, SERVER, AGENT).await?;
    let node = &cluster.nodes()[0];
    let output = host.run(&["api", "fetch", "wit", "-output", "json", "-timeout", "30s"])?;
    let output: Value = serde_json::from_str(&output)?;
    let field = |name: &str| output[0]["svids"][0][name].as_str().context("a field");
    let wit = field("wit_svid")?;
    let claims = validate(node, wit).await?;
    assert_eq!((claims.subject.as_str(), field("spiffe_id")?), (ID, ID));
    let key: Value = serde_json::from_str(field("wit_svid_key")?)?;
    assert_eq!(key["x"], claims.confirmation_json()["jwk"]["x"]);
    assert!(key["d"].is_string());
    let bundle = output[1]["bundles"]["spiffe://example.org"].as_str();
    assert!(bundle.context("a bundle")?.contains(&authority(wit)?));

    let dir = host.dir().display().to_string();
    let plain = host.run(&["api", "fetch", "wit", "-write", &dir, "-timeout", "30s"])?;
    assert!(plain.starts_with(&format!("token({ID}):\n\t{wit}\n")));
    let written = std::fs::read_to_string(host.dir().join("svid.0.jwk"))?;
    assert_eq!(written, field("wit_svid_key")?);

    let headers = host.run(&["api", "fetch", "wpt", "-audience", URL, "-timeout", "30s"])?;
    let before = format!("Workload-Identity-Token: {wit}\nAuthorization: WPT ");
    let proof = headers.strip_prefix(&before).context("two headers")?.trim();
    let check = |url| wpt::validate(proof, wit, &claims.confirmation, url, environment::now());
    check(URL)?;
    assert!(check("https://tool.example.org/other").is_err());
    Ok(())
}

#[tokio::test]
async fn fetch_wit_svid_streams_a_new_one_after_taint_ttl_change_and_half_life()
-> anyhow::Result<()> {
    let (cluster, host, entry_id) = start(1, SERVER, AGENT).await?;
    let node = &cluster.nodes()[0];
    let mut stream = wit_svids(&host).await?;
    let first = next(&mut stream).await?.svids.remove(0);
    let old = authority(&first.wit_svid)?;

    let new = cluster.authority(node, "wit", "prepare", "")?;
    cluster.authority(node, "wit", "activate", &new)?;
    cluster.authority(node, "wit", "taint", &old)?;
    let second = next(&mut stream).await?.svids.remove(0);
    assert_eq!(authority(&second.wit_svid)?, new);
    assert_ne!(second.wit_svid_key, first.wit_svid_key);

    let parent = format!("spiffe://example.org{}", host.parent());
    let selector = format!("unix:uid:{}", rustix::process::geteuid());
    let update = format!(
        "entry update -entryID {entry_id} -parentID {parent} -spiffeID {ID} -selector {selector} -witSVIDTTL 8"
    );
    cluster.json(node, &update.split(' ').collect::<Vec<_>>())?;
    let third = validate(node, &next(&mut stream).await?.svids[0].wit_svid).await?;
    assert_eq!(third.expires_at - third.issued_at, 8);
    let fourth = validate(node, &next(&mut stream).await?.svids[0].wit_svid).await?;
    assert!(fourth.expires_at > third.expires_at);
    Ok(())
}

#[tokio::test]
async fn fetch_with_features_disabled_names_the_setting() -> anyhow::Result<()> {
    let (cluster, host, _) = start(1, "", AGENT).await?;
    let plain = Host::start(&cluster).await?;
    plain.serves().await?;
    let wpt = format!("api fetch wpt -timeout 30s -audience {URL}");
    for (host, command, setting) in [
        (
            &host,
            "api fetch wit -timeout 30s",
            "issuance.enable_wit_svids",
        ),
        (&host, &wpt, "issuance.enable_wit_svids"),
        (&plain, "api fetch wit -timeout 30s", "set enable_wit_svids"),
        (&plain, &wpt, "set enable_proof_tokens"),
    ] {
        let args: Vec<_> = command.split(' ').collect();
        let output = host.command(&args)?.output()?;
        assert_eq!(output.status.code(), Some(1));
        assert!(text(&output).contains(setting), "{}", text(&output));
    }
    Ok(())
}

#[tokio::test]
async fn calls_above_their_configured_rate_fail_as_unavailable() -> anyhow::Result<()> {
    let rates =
        "fetch_wit_svid = 1\nfetch_wit_bundles = 1\ncreate_proof_token = 1\nwatch_revocations = 1";
    let agent = format!("{AGENT}[limits.calls_per_second]\n{rates}\n");
    let (_cluster, host, _) = start(1, SERVER, &agent).await?;
    let channel = host.serves().await?;
    let call = async |method| {
        let mut client = SpiffeWorkloadApiClient::new(channel.clone());
        match method {
            "FetchWITSVID" => client.fetch_witsvid(empty()).await.map(drop),
            "FetchWITBundles" => client.fetch_wit_bundles(empty()).await.map(drop),
            "CreateProofToken" => {
                let message = request(CreateProofTokenRequest {
                    audience: URL.into(),
                    ..CreateProofTokenRequest::default()
                });
                let mut client = ProofTokensClient::new(channel.clone());
                client.create_proof_token(message).await.map(drop)
            }
            _ => {
                let mut client = RevocationsClient::new(channel.clone());
                client.watch(empty()).await.map(drop)
            }
        }
    };
    for method in [
        "FetchWITSVID",
        "FetchWITBundles",
        "CreateProofToken",
        "Watch",
    ] {
        // Each method has a limit of its own.
        call(method).await.context(method)?;
        let status = eventually(method, LIMIT, || async { Ok(call(method).await.err()) }).await?;
        assert_eq!(status.code(), Code::Unavailable);
        let limited = status.message().strip_prefix("rate limit exceeded for /");
        assert!(
            limited.is_some_and(|path| path.ends_with(method)),
            "{status}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn fetch_wit_bundles_after_bundle_set_has_the_federated_keys() -> anyhow::Result<()> {
    let (cluster, host, _) = start(1, SERVER, AGENT).await?;
    let other = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        trust_domain: "other.test",
        extra: SERVER,
        ..Options::default()
    })?;
    let (node, other_node) = (&cluster.nodes()[0], &other.nodes()[0]);
    let key_id = eventually("a WIT authority", LIMIT, || async {
        let shown = other.json(other_node, &["localauthority", "wit", "show"])?;
        Ok(shown["active"]["authority_id"].as_str().map(str::to_owned))
    })
    .await?;
    let bundle = other.cli(other_node, &["bundle", "show", "-format", "spiffe"])?;
    let path = host.dir().join("other.json").display().to_string();
    std::fs::write(&path, bundle.stdout)?;
    let set = ["bundle", "set", "-format", "spiffe", "-path", &path];
    cluster.json(node, &[&set[..], &["-id", "spiffe://other.test"]].concat())?;

    let mut client = SpiffeWorkloadApiClient::new(host.serves().await?);
    let mut stream = client.fetch_wit_bundles(empty()).await?.into_inner();
    assert_eq!(next(&mut stream).await?.bundles.len(), 1);
    let mut entry = host.entry(&cluster, "/b", rustix::process::geteuid().as_raw());
    entry.federates_with = vec!["other.test".into()];
    cluster.create(node, vec![entry]).await?;
    let bundles = next(&mut stream).await?.bundles;
    let keys = bundles.get("spiffe://other.test").context("its bundle")?;
    let keys: Value = serde_json::from_str(keys)?;
    assert_eq!(keys["keys"].as_array().map(Vec::len), Some(1), "{keys}");
    assert_eq!(keys["keys"][0]["kid"], key_id);
    Ok(())
}

#[tokio::test]
async fn revoke_reaches_watchers_and_validation_refuses_the_task() -> anyhow::Result<()> {
    let ports = Ports::reserve()?;
    let metrics = format!("127.0.0.1:{}", ports.first());
    let agent = format!("{AGENT}[metrics]\naddress = '{metrics}'\n");
    let (cluster, host, _) = start(1, SERVER, &agent).await?;
    let node = &cluster.nodes()[0];
    create_swarm(node).await?;
    let (revoked, kept) = (mint(node, "t1").await?, mint(node, "t10").await?);
    let check = |jwt: &str| {
        let args = ["api", "validate", "jwt", "-timeout", "30s"];
        host.run(&[&args[..], &["-audience", URL, "-svid", jwt]].concat())
    };
    check(&revoked)?;
    let mut stream = revocations(&host).await?;
    let list = next(&mut stream).await?;
    assert!(list.current && list.revocations.is_empty());

    let revocation = revoke(node, "t1").await?;
    assert_eq!(next_revocation(&mut stream).await?, revocation);
    let error = check(&revoked).expect_err("is revoked").to_string();
    assert!(error.contains(" is revoked"), "{error}");
    check(&kept)?;
    for name in ["revocations", "revocations_stream_up"] {
        let is_chosen = |series: &str| series.strip_prefix("chancery_agent_") == Some(name);
        assert_eq!(metric(&metrics, is_chosen)?, 1.0, "{name}");
    }

    let mut command = host.command(&["api", "watch", "revocations", "-output", "json"])?;
    let mut watcher = command.stdout(Stdio::piped()).spawn()?;
    let mut line = String::new();
    BufReader::new(watcher.stdout.take().context("a pipe")?).read_line(&mut line)?;
    watcher.kill()?;
    watcher.wait()?;
    assert_eq!(serde_json::from_str::<Value>(&line)?["id"], revocation.id);

    cluster.json(node, &["swarm", "unrevoke", "research", "-task", "t1"])?;
    let withdrawn = async {
        loop {
            if let Some(withdrawal) = next(&mut stream).await?.withdrawals.pop() {
                return anyhow::Ok(withdrawal.id);
            }
        }
    };
    assert_eq!(
        tokio::time::timeout(LIMIT, withdrawn).await??,
        revocation.id
    );
    check(&revoked)?;
    // A workload that was not connected may still have the revocation.
    let list = next(&mut revocations(&host).await?).await?;
    assert!(list.revocations.is_empty() && list.withdrawals.len() == 1 && !list.stale);
    Ok(())
}

#[tokio::test]
async fn agent_survives_a_hanging_node_and_the_loss_of_the_quorum() -> anyhow::Result<()> {
    let (cluster, mut host, _) = start(3, SERVER, AGENT).await?;
    create_swarm(&cluster.nodes()[0]).await?;
    let wit = next(&mut wit_svids(&host).await?).await?;
    let mut stream = revocations(&host).await?;
    next(&mut stream).await?;
    let log = host.logged("watching revocations").await?;
    let line = log.lines().rfind(|l| l.contains("watching revocations"));
    let line = line.context("the agent logs its node")?;
    let (watched, others): (Vec<_>, Vec<_>) =
        cluster.nodes().iter().partition(|n| line.contains(&n.api));

    cluster.signal(&watched[0].id, 19)?;
    let revoked = || async { Ok(Some(revoke(others[0], "t1").await?)) };
    let revocation = eventually("a new leader", LIMIT, revoked).await?;
    assert_eq!(next_revocation(&mut stream).await?.id, revocation.id);

    cluster.signal(&watched[0].id, 9)?;
    cluster.signal(&others[0].id, 9)?;
    assert_eq!(next(&mut wit_svids(&host).await?).await?, wit);
    let list = next(&mut revocations(&host).await?).await?;
    assert!(list.current && list.revocations[0].id == revocation.id);

    // Without a quorum, an agent that starts polls the registry.
    host.kill()?;
    host.run_agent(&[])?;
    let mut client = SpiffeWorkloadApiClient::new(host.serves().await?);
    let bundles = client.fetch_wit_bundles(empty());
    let bundles = next(&mut bundles.await?.into_inner()).await?.bundles;
    assert!(bundles["spiffe://example.org"].contains(&authority(&wit.svids[0].wit_svid)?));
    Ok(())
}

/// A cluster, a host on which this process has the identity [`ID`], and the id of that entry.
async fn start(nodes: usize, server: &str, agent: &str) -> anyhow::Result<(Cluster, Host, String)> {
    let cluster = Cluster::start(&Options {
        nodes,
        keys: if nodes == 1 { "memory" } else { "softhsm" },
        extra: server,
        ..Options::default()
    })?;
    let setup = Setup {
        more: agent,
        ..Setup::of(&cluster)
    };
    let host = Host::join(&cluster, setup).await?;
    let entry = host.entry(&cluster, "/a", rustix::process::geteuid().as_raw());
    let mut created = cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    let entry = created.remove(0).1.context("the entry was not created")?;
    let fetched = || async { Ok(Some(host.run(&["api", "fetch", "x509"])?)) };
    let fetched = eventually("an identity", LIMIT, fetched).await;
    fetched.with_context(|| host.log())?;
    Ok((cluster, host, entry.id))
}

/// A request without arguments.
fn empty<T: Default>() -> Request<T> {
    request(T::default())
}

async fn next<T>(stream: &mut Streaming<T>) -> anyhow::Result<T> {
    let message = tokio::time::timeout(LIMIT, stream.message()).await??;
    message.context("the stream ended")
}

async fn wit_svids(host: &Host) -> anyhow::Result<Streaming<api::WitsvidResponse>> {
    let mut client = SpiffeWorkloadApiClient::new(host.serves().await?);
    let stream = client.fetch_witsvid(empty());
    Ok(stream.await?.into_inner())
}

/// The id of the authority that signed a token.
fn authority(token: &str) -> anyhow::Result<String> {
    Ok(Unverified::parse(token)?.kid().to_owned())
}

/// Validates a WIT-SVID with a node's bundle.
async fn validate(node: &Node, token: &str) -> anyhow::Result<wit_svid::Claims> {
    let mut client = BundleClient::new(connect_admin(&node.admin_socket).await?);
    let bundle = client.get_bundle(GetBundleRequest::default()).await?;
    let bundle = chancery_client::wire::bundle(bundle.get_ref()).map_err(anyhow::Error::msg)?;
    let token = Unverified::parse(token)?;
    let mut keys = bundle.wit_authorities.iter();
    let key = keys.find(|key| key.kid() == token.kid()).context("a key")?;
    let (domain, now) = (&bundle.trust_domain, environment::now());
    Ok(wit_svid::validate(&token, key.public_key(), domain, now)?)
}

async fn create_swarm(node: &Node) -> anyhow::Result<()> {
    let template = swarm::Template {
        name: "research".into(),
        audiences: vec![URL.into()],
        ..swarm::Template::default()
    };
    let request = swarm::CreateSwarmRequest {
        template: Some(template),
    };
    let mut client = SwarmsClient::new(connect_admin(&node.admin_socket).await?);
    client.create_swarm(request).await?;
    Ok(())
}

/// The JWT-SVID of a new agent of a task.
async fn mint(node: &Node, task: &str) -> anyhow::Result<String> {
    let request = swarm::MintRequest {
        swarm: "research".into(),
        task: task.into(),
        public_keys: vec![Vec::new()],
        kinds: vec![swarm::Kind::Jwt.into()],
        ..swarm::MintRequest::default()
    };
    let mut client = MinterClient::new(connect_admin(&node.admin_socket).await?);
    let minted = client.mint(request).await?;
    Ok(minted.into_inner().identities.remove(0).jwt)
}

async fn revoke(node: &Node, task: &str) -> anyhow::Result<swarm::Revocation> {
    let request = swarm::RevokeRequest {
        swarm: "research".into(),
        task: task.into(),
        ..swarm::RevokeRequest::default()
    };
    let mut client = SwarmsClient::new(connect_admin(&node.admin_socket).await?);
    let response = client.revoke(request).await?.into_inner();
    response.revocation.context("a revocation")
}

type RevocationStream = Streaming<swarm::WatchRevocationsResponse>;

async fn revocations(host: &Host) -> anyhow::Result<RevocationStream> {
    let mut client = RevocationsClient::new(host.serves().await?);
    let stream = client.watch(empty());
    Ok(stream.await?.into_inner())
}

/// Skips the empty messages that confirm the list.
async fn next_revocation(stream: &mut RevocationStream) -> anyhow::Result<swarm::Revocation> {
    let revocation = async {
        loop {
            if let Some(revocation) = next(stream).await?.revocations.pop() {
                return Ok(revocation);
            }
        }
    };
    tokio::time::timeout(LIMIT, revocation).await?
}
