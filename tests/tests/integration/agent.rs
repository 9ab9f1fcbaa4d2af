//! Chancery's agent as a process: it attests with a join token and serves the Workload API.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, ensure};
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_api::workload::{
    JwtsvidRequest, ValidateJwtsvidRequest, X509svidRequest, X509svidResponse,
};
use chancery_identity::bundle::split_certificates;
use chancery_identity::id::TrustDomain;
use chancery_identity::x509_svid::{Purpose, verify_chain};
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually};
use chancery_tests::host::Host;
use chancery_tests::workload::request;
use rustls::pki_types::CertificateDer;
use tonic::Code;

/// Checks that each SVID verifies under the bundle in the same response; returns the SPIFFE IDs.
fn verified(answer: &X509svidResponse) -> anyhow::Result<Vec<String>> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let now = i64::try_from(now.as_secs())?;
    let mut ids = Vec::new();
    for svid in &answer.svids {
        let chain = split_certificates(&svid.x509_svid)?;
        let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
        let roots = split_certificates(&svid.bundle)?;
        let domain = TrustDomain::parse("example.org")?;
        let facts = verify_chain(&chain, &domain, &roots, Purpose::Client, now)?;
        ensure!(facts.id.as_str() == svid.spiffe_id, "{}", svid.spiffe_id);
        rcgen::KeyPair::try_from(svid.x509_svid_key.as_slice())?;
        ids.push(svid.spiffe_id.clone());
    }
    Ok(ids)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_api_fetch_returns_only_entries_matching_selectors() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let mut host = Host::start(&cluster).await?;
    let uid = rustix::process::geteuid().as_raw();
    let mine = host.entry(&cluster, "/mine", uid);
    let others = host.entry(&cluster, "/others", uid + 1);
    let made = cluster.create(node, vec![mine, others]).await?;
    ensure!(made.iter().all(|(status, _)| status.code == 0), "{made:?}");
    let mut client = SpiffeWorkloadApiClient::new(host.serves().await?);

    let mut answers = client.fetch_x509svid(request(X509svidRequest {})).await?;
    let first = answers.get_mut().message().await?.context("an answer")?;
    ensure!(verified(&first)? == ["spiffe://example.org/mine"]);

    // A call without the security header is refused.
    let naked = client.fetch_x509svid(X509svidRequest {}).await;
    let status = naked
        .err()
        .context("a call without the security header was accepted")?;
    ensure!(status.code() == Code::InvalidArgument, "{status:?}");

    let asked = JwtsvidRequest {
        audience: vec!["db".into()],
        spiffe_id: String::new(),
    };
    let tokens = client.fetch_jwtsvid(request(asked.clone())).await?;
    let tokens = tokens.into_inner();
    ensure!(tokens.svids.len() == 1, "{tokens:?}");
    let svid = tokens.svids[0].svid.clone();
    let again = client.fetch_jwtsvid(request(asked)).await?.into_inner();
    ensure!(
        again.svids[0].svid == svid,
        "the agent signed a new SVID instead of the cached one"
    );
    for (audience, good) in [("db", true), ("web", false)] {
        let asked = ValidateJwtsvidRequest {
            audience: audience.into(),
            svid: svid.clone(),
        };
        let judged = client.validate_jwtsvid(request(asked)).await;
        ensure!(judged.is_ok() == good, "{audience}: {judged:?}");
    }

    // A new entry arrives over the open stream.
    let more = host.entry(&cluster, "/more", uid);
    cluster.create(node, vec![more]).await?;
    let next = tokio::time::timeout(LIMIT, answers.get_mut().message()).await;
    let next = next.context("an update")??.context("the stream ended")?;
    ensure!(verified(&next)?.len() == 2, "{:?}", verified(&next)?);

    // The agent restarts from its own state, without a token.
    let mode = std::fs::metadata(host.state())?.permissions().mode();
    ensure!(mode & 0o777 == 0o600, "{mode:o}");
    host.kill()?;
    std::fs::remove_file(host.dir().join("token"))?;
    host.run_agent(&[])?;
    let fetched = || async { Ok(host.run(&["api", "fetch", "x509"]).ok()) };
    let fetched = eventually("an answer after a restart", LIMIT, fetched).await?;
    ensure!(fetched.contains("Received 2 svids"), "{fetched}");
    Ok(())
}
