//! New hosts that attest, with a join token or a certificate.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chancery_base::secret_file::SecretFile;
use chancery_client::attest::x509pop::Holder;
use chancery_client::attest::{Proof, get_bundle};
use chancery_client::servers::is_temporary;
use chancery_identity::pem;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair, KeyUsagePurpose};
use rustls::pki_types::PrivateKeyDer;
use tonic::Status;

use super::Context;
use crate::fleet::failover::{RETRY_PAUSE, within_patience};
use crate::fleet::{Credential, become_agent, dial, tokens};
use crate::scenario::{Attestor, Scenario};

/// Concurrent requests for join tokens.
const TOKEN_REQUESTS_MAX: usize = 16;
/// Pause after all nodes have failed, as in Chancery's agent.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Files with a key or a certificate are far smaller.
const FILE_BYTES_MAX: usize = 1 << 20;

/// Creates the credentials of `count` hosts.
pub(super) async fn credentials(
    context: &Context,
    count: usize,
) -> Result<Vec<Arc<Credential>>, Status> {
    let fleet = &context.fleet;
    if context.scenario.attestor == Attestor::JoinToken {
        let (planned, _) = tokens::plan(&fleet.target, &fleet.names, &fleet.cleanup, count).await?;
        return stream::iter(planned)
            .enumerate()
            .map(|(number, token)| tokens::create(&fleet.target, &fleet.cleanup, number, token))
            .buffered(TOKEN_REQUESTS_MAX)
            .map_ok(|token| Arc::new(Credential::JoinToken(token)))
            .try_collect()
            .await;
    }
    let ca = read_ca(&context.scenario)?;
    let mut credentials = Vec::with_capacity(count);
    for number in 0..count {
        let name = fleet.names.host(&number.to_string());
        let proof = Proof::Attestor(Box::new(certify(&ca, name)?));
        credentials.push(Arc::new(Credential::Attestor(proof)));
        // Lets Ctrl-C end the preparation.
        tokio::task::yield_now().await;
    }
    Ok(credentials)
}

/// Attests a host and requests the trust bundle, over a new connection from its own address.
///
/// With `retry`, a temporary error leads to the next node. Like Chancery's agent, the host sends the
/// same key again, so that the cluster accepts a join token whose first response was lost.
pub(super) async fn attest(
    context: &Context,
    credentials: &[Arc<Credential>],
    number: usize,
) -> (usize, Result<(), Status>) {
    let fleet = &context.fleet;
    let nodes = &fleet.target.nodes;
    let source = fleet.names.source(fleet.connections.len() + number);
    let mut node = node_of(number, 0, nodes.len());
    let attested = async {
        let credential = credentials.get(number);
        let credential = credential.ok_or_else(|| Status::internal("no credential is left"))?;
        let csr = fleet.requests.take()?;
        let (mut tries, mut is_agent) = (0, false);
        loop {
            let to = dial::unauthenticated(nodes[node].address, source, &fleet.target.trust)?;
            let calls = async {
                if !is_agent {
                    let call = become_agent(
                        to.channel.clone(),
                        Arc::clone(credential),
                        csr.clone(),
                        context.scenario.timeout,
                        Arc::clone(&fleet.cleanup),
                    );
                    match context.patience() {
                        None => fleet.cleanup.run_to_end(call).await?,
                        // SPIRE accepts a token once, so an abandoned call must not continue.
                        Some(_) => call.await?,
                    };
                    is_agent = true;
                }
                get_bundle(to.channel.clone()).await.map(drop)
            };
            let outcome = within_patience(context.patience(), calls).await;
            if !context.scenario.retry || !outcome.as_ref().is_err_and(is_temporary) {
                return outcome;
            }
            drop(to);
            tries += 1;
            node = node_of(number, tries, nodes.len());
            let is_new_round = tries % nodes.len() == 0;
            tokio::time::sleep(if is_new_round {
                ROUND_PAUSE
            } else {
                RETRY_PAUSE
            })
            .await;
        }
    };
    let attested = attested.await;
    (node, attested)
}

/// The node that a host calls after so many failed tries. The hosts of a failed node spread evenly
/// over the others.
fn node_of(host: usize, tries: usize, nodes: usize) -> usize {
    match tries % nodes {
        0 => host % nodes,
        tries => (host + 1 + (host / nodes + tries) % (nodes - 1)) % nodes,
    }
}

fn read_ca(scenario: &Scenario) -> Result<Issuer<'static, KeyPair>, Status> {
    let wrong = |setting: &str, path: &Path, why: &dyn std::fmt::Display| {
        Status::invalid_argument(format!("`{setting}` {}: {why}", path.display()))
    };
    let (cert_path, key_path) = (&scenario.ca_cert_path, &scenario.ca_key_path);
    let wrong_key = |why: &dyn std::fmt::Display| wrong("ca_key_path", key_path, why);
    let wrong_cert = |why: &dyn std::fmt::Display| wrong("ca_cert_path", cert_path, why);
    let key = SecretFile::document(key_path, FILE_BYTES_MAX).read();
    let key = key.map_err(|e| Status::invalid_argument(format!("`ca_key_path`: {e}")))?;
    let key = pem::private_key(&key).map_err(|e| wrong_key(&e))?;
    let key = KeyPair::try_from(&key).map_err(|e| wrong_key(&e))?;
    let certificate = std::fs::read_to_string(cert_path).map_err(|e| wrong_cert(&e))?;
    Issuer::from_ca_cert_pem(&certificate, key).map_err(|e| wrong_cert(&e))
}

/// A new P-256 key with a certificate of `ca`. Neither leaves this process's memory.
fn certify(ca: &Issuer<'_, KeyPair>, name: String) -> Result<Holder, Status> {
    let failed = |why: &dyn std::fmt::Display| {
        Status::internal(format!("cannot create the certificate of a host: {why}"))
    };
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|e| failed(&e))?;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let certificate = params.signed_by(&key, ca).map_err(|e| failed(&e))?;
    let key = PrivateKeyDer::Pkcs8(key.serialized_der().into());
    Holder::new(certificate.der().to_vec(), &key).ok_or_else(|| failed(&"its key is unusable"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_of_tries_every_node_in_each_round() {
        for (nodes, host) in (1..6).flat_map(|nodes| (0..30).map(move |host| (nodes, host))) {
            let round = (nodes..2 * nodes).map(|tries| node_of(host, tries, nodes));
            let mut round: Vec<_> = round.collect();
            round.sort_unstable();
            assert_eq!(round, Vec::from_iter(0..nodes));
        }
    }

    #[test]
    fn node_of_spreads_the_hosts_of_a_failed_node_evenly() {
        let mut hosts = [0; 3];
        for host in (1..600).step_by(3) {
            hosts[node_of(host, 1, 3)] += 1;
        }
        assert_eq!(hosts, [100, 0, 100]);
    }
}
