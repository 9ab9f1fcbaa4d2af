//! The node attestors for clouds, TPMs, SSH certificates and HTTP, with real servers and agents.

mod clouds;
mod first_use;
mod hosts;
mod quotas;
mod stand_in;

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use chancery_client::attest::{AttestorError, NodeAttestor, Proof, Session, converse};
use chancery_tests::cluster::{Cluster, LIMIT, Options, text};
use chancery_tests::host::{Host, Setup};
use serde_json::Value;

const USED: &str = "attestation data has already been used to attest an agent";

/// Runs a script in a folder, and returns its output.
fn shell(dir: &Path, script: &str) -> anyhow::Result<String> {
    let output = Command::new("bash")
        .args(["-euc", &format!("umask 077; {script}")])
        .current_dir(dir)
        .output()?;
    ensure!(output.status.success(), "{script}: {}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

fn start(nodes: usize, config: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys: "memory",
        extra: &format!("{config}\n[ratelimit]\nattestation = false"),
        // Nothing may reach a cloud. Loopback addresses are exempt from the proxy.
        env: &[
            ("HTTPS_PROXY", "http://127.0.0.1:1"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ],
        ..Options::default()
    })
}

/// Attests at one node. Returns the agent's path, or the code and text of the error.
async fn attest(
    cluster: &Cluster,
    node: usize,
    attestor: impl NodeAttestor + 'static,
) -> anyhow::Result<String> {
    let address = &cluster.nodes()[node].api;
    let channel = chancery_tests::tls::connect(address, &cluster.trust()?, None, None).await?;
    let csr = chancery_client::credentials::generate()?.csr;
    Ok(
        match converse(channel, &Proof::Attestor(Box::new(attestor)), csr, LIMIT).await {
            Ok(result) => result.svid.and_then(|svid| svid.id).context("no ID")?.path,
            Err(status) => format!("{:?} {}", status.code(), status.message()),
        },
    )
}

async fn expect(
    cluster: &Cluster,
    attestor: impl NodeAttestor + 'static,
    expected: &str,
) -> anyhow::Result<()> {
    let outcome = attest(cluster, 0, attestor).await?;
    ensure!(
        outcome.contains(expected),
        "expected {expected:?}, got {outcome:?}"
    );
    Ok(())
}

/// Starts `chancery-agent` with this section, and waits until it has attested.
async fn run_agent(cluster: &Cluster, section: &str) -> anyhow::Result<Host> {
    let host = Host::with(Setup {
        more: section,
        ..Setup::of(cluster)
    })?;
    host.serves().await?;
    Ok(host)
}

/// The values of an agent's selectors, sorted and joined by spaces.
fn selectors(cluster: &Cluster, path: &str) -> anyhow::Result<String> {
    let id = format!("spiffe://example.org/spire/agent{path}");
    let agent = cluster.json(&cluster.nodes()[0], &["agent", "show", "-spiffeID", &id])?;
    let all = agent["selectors"].as_array().into_iter().flatten();
    let mut values: Vec<_> = all
        .filter_map(|selector| selector["value"].as_str())
        .collect();
    values.sort_unstable();
    Ok(values.join(" "))
}

/// An attestor whose JSON payload and answers are changed on their way.
struct Altered<A>(A, Box<dyn Fn(&mut Value) + Send + Sync>);

fn altered<A>(attestor: A, change: impl Fn(&mut Value) + Send + Sync + 'static) -> Altered<A> {
    Altered(attestor, Box::new(change))
}

impl<A> Altered<A> {
    fn apply(&self, message: Vec<u8>) -> Vec<u8> {
        let Ok(mut json) = serde_json::from_slice(&message) else {
            return message;
        };
        self.1(&mut json);
        json.to_string().into_bytes()
    }
}

struct AlteredSession<'a, A>(&'a Altered<A>, Box<dyn Session + 'a>);

#[async_trait]
impl<A: NodeAttestor> NodeAttestor for Altered<A> {
    fn name(&self) -> &str {
        self.0.name()
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        let (payload, session) = self.0.begin().await?;
        Ok((self.apply(payload), Box::new(AlteredSession(self, session))))
    }
}

#[async_trait]
impl<A: NodeAttestor> Session for AlteredSession<'_, A> {
    async fn answer(&mut self, challenge: &[u8]) -> Result<Vec<u8>, AttestorError> {
        Ok(self.0.apply(self.1.answer(challenge).await?))
    }
}
