//! CredentialComposer plugins.

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, Node, Options, text};
use chancery_tests::plugins::TestPlugin;
use serde_json::Value;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::upstream::Upstream;
use super::{FAULTS, refuses_svids, restarted, restarts, running, signs};

const WEB: &str = "spiffe://example.org/web";
const POLICIES: &str = "2.5.29.32";
const CA_EXTENSION: &str = "1.3.6.1.4.1.32473.1";

fn start(extra: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra,
        ..Options::default()
    })
}

/// Subject, DNS names and identifiers of extensions.
fn describe(der: &[u8]) -> anyhow::Result<String> {
    let (_, certificate) = X509Certificate::from_der(der)?;
    let mut parts = vec![certificate.subject().to_string()];
    let names = certificate.subject_alternative_name()?.context("names")?;
    for name in &names.value.general_names {
        if let GeneralName::DNSName(name) = name {
            parts.push(format!("DNS:{name}"));
        }
    }
    parts.extend(certificate.extensions().iter().map(|e| e.oid.to_string()));
    Ok(parts.join("; "))
}

fn has(der: &[u8], wanted: &[&str]) -> anyhow::Result<()> {
    let found = describe(der)?;
    ensure!(wanted.iter().all(|part| found.contains(part)), "{found}");
    Ok(())
}

fn mint_jwt(cluster: &Cluster, node: &Node) -> anyhow::Result<Value> {
    let output = cluster.cli(node, &["jwt", "mint", "-spiffeID", WEB, "-audience", "db"])?;
    ensure!(output.status.success(), "{}", text(&output));
    let token = String::from_utf8(output.stdout)?;
    let claims = token.split('.').nth(1).context("a token")?;
    Ok(serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn composers_change_each_kind_of_credential_in_order() -> anyhow::Result<()> {
    let first = TestPlugin::new("server/CredentialComposer", "first")?;
    let second = TestPlugin::new("server/CredentialComposer", "second")?;
    let cluster = start(&format!("{}{}", first.table(), second.table()))?;
    let node = &cluster.nodes()[0];
    let [root, _] = signs(node, 1).await?;
    has(
        &hex::decode(root)?,
        &["OU=ca + OU=ca", POLICIES, CA_EXTENSION],
    )?;

    let server = cluster.json(node, &["debug", "getinfo"])?.to_string();
    ensure!(server.contains("OU=server+OU=server"), "{server}");
    let (trust, token) = (cluster.trust_of(node)?, cluster.token(node).await?);
    let agent = Agent::attest(&node.api, &trust, &token, None).await?;
    has(&agent.svid.chain[0], &["OU=agent", "DNS:agent.example.org"])?;
    agent.round(&node.api).await?;

    let minted = cluster.cli(node, &["x509", "mint", "-spiffeID", WEB, "-dns", "web"])?;
    let chain = chancery_identity::pem::certificates(&minted.stdout)?;
    let subject = format!("C=US, O=SPIRE, OU=workload + OU=workload, CN={WEB}; DNS:workload.");
    has(&chain.first().context("an SVID")?.der, &[&subject])?;
    let claims = mint_jwt(&cluster, node)?;
    ensure!(
        claims["composers"] == 2 && claims["exp"].is_i64(),
        "{claims}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn composer_with_upstream_ca_changes_the_request() -> anyhow::Result<()> {
    let composer = TestPlugin::new("server/CredentialComposer", "own")?;
    let (upstream, _) = Upstream::new()?;
    let cluster = start(&format!("{}{}", upstream.config(), composer.table()))?;
    let minted = cluster.cli(&cluster.nodes()[0], &["x509", "mint", "-spiffeID", WEB])?;
    let chain = chancery_identity::pem::certificates(&minted.stdout)?;
    has(&chain.get(1).context("a CA")?.der, &["OU=ca", CA_EXTENSION])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn composer_fault_stops_signing_until_restart() -> anyhow::Result<()> {
    let plugin = TestPlugin::new("server/CredentialComposer", "own")?;
    let cluster = start(plugin.table())?;
    let node = &cluster.nodes()[0];
    let refused = |wanted: &str| {
        let error = mint_jwt(&cluster, node).err().context("it signed")?;
        ensure!(error.to_string().contains(wanted), "{error}");
        Ok(())
    };
    plugin.set_fault("error")?;
    refused("credentialcomposer(own): the test says no")?;
    ensure!(restarts(node)? == 0.0, "an error is a valid answer");
    plugin.set_fault("invalid")?;
    refused("sub is not the expected SPIFFE ID")?;
    restarted(node, 0.0).await?;
    for fault in FAULTS {
        plugin.set_fault("")?;
        running(node, 1.0).await?;
        signs(node, 1).await?;
        let before = restarts(node)?;
        plugin.set_fault(fault)?;
        refuses_svids(&cluster, node, fault).await?;
        restarted(node, before).await?;
    }
    plugin.set_fault("")?;
    signs(node, 1).await.map(drop)
}
