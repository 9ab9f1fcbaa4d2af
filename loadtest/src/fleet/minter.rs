//! Creates a swarm, and connects its minter to every node.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::swarm::v1::minter_client::MinterClient;
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::chancery::swarm::v1::{CreateSwarmRequest, Kind, MintRequest, Template};
use chancery_api::spire::api::server::svid::v1::MintX509svidRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_base::environment::{self, Stopwatch};
use chancery_client::credentials::Svid;
use chancery_client::wire;
use futures::future::try_join_all;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PublicKeyData as _, SanType};
use tonic::{Code, Status};

use super::requests::{algorithm, no_key};
use super::setup::within;
use super::{AgentConnection, Cleanup, Names};
use crate::scenario::{KeyType, Scenario};
use crate::target::Target;

/// The largest limits of a template, so that they do not decide the result.
const LIVE_MAX: u32 = 100_000_000;
const RATE_MAX: u32 = 10_000_000;
/// Rights of the identities. No program connects to these URLs.
const AUDIENCE: &str = "https://authorization.example";
const RESOURCE: &str = "https://tools.example";
const SCOPE: &str = "tools:call";
/// Size of the pool of keys, except for RSA keys, which take long to generate.
const KEYS: usize = 1000;
/// How long a node may take to learn of the swarm, and the pause between two tries.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);
/// The minter's SVID is not renewed. It lasts this much longer than all phases, which also covers
/// the many measurements of `capacity`.
const SVID_MARGIN: Duration = Duration::from_secs(3600);

/// The swarm of a measurement.
pub struct Swarm {
    /// Its name.
    pub name: String,
    /// Credentials that the servers issue.
    pub kinds: Vec<Kind>,
    /// PKIX DER; at least as many as one call needs.
    keys: Vec<Vec<u8>>,
}

impl Swarm {
    /// Creates the swarm and the connections of its minter. Returns when every node mints.
    pub(super) async fn set_up(
        target: &Arc<Target>,
        scenario: &Scenario,
        names: &Names,
        cleanup: &Arc<Cleanup>,
    ) -> Result<(Self, Vec<Arc<AgentConnection>>), Status> {
        let keys = public_keys(scenario).map_err(|e| no_key(&e))?;
        let path = format!("/load/{:08x}", names.run);
        let minter = format!("spiffe://{}{path}/minter", names.trust_domain);
        let template = Template {
            name: format!("load-{:08x}", names.run),
            prefix: format!("{path}/swarm"),
            minters: vec![minter.clone()],
            ttl: names.ttl_seconds.unsigned_abs(),
            max_live: LIVE_MAX,
            rate: RATE_MAX,
            audiences: vec![AUDIENCE.into()],
            resources: vec![RESOURCE.into()],
            scopes: vec![SCOPE.into()],
            ..Template::default()
        };
        let template = within(create(target, cleanup, template)).await?;
        let swarm = Self {
            kinds: template.kinds().collect(),
            name: template.name,
            keys,
        };
        let svid = within(minter_svid(target, scenario, &minter)).await?;
        let nodes = target.nodes.len();
        let connections = (0..scenario.agents.max(nodes)).map(|number| {
            let (node, source) = (number % nodes, names.source(number));
            AgentConnection::new(Arc::clone(target), node, source, svid.clone()).map(Arc::new)
        });
        let connections: Vec<_> = connections.collect::<Result<_, _>>()?;
        let waits = connections.iter().map(|to| within(swarm.wait_for(to)));
        try_join_all(waits).await?;
        Ok((swarm, connections))
    }

    /// The request with this number, for `count` identities with different keys.
    pub fn request(&self, task: &str, kind: Kind, number: usize, count: usize) -> MintRequest {
        let keys = (0..count).map(|at| self.key(number, count, at).to_vec());
        MintRequest {
            swarm: self.name.clone(),
            task: task.into(),
            public_keys: keys.collect(),
            kinds: vec![kind.into()],
            ..MintRequest::default()
        }
    }

    /// The key at position `at` of that request.
    pub fn key(&self, number: usize, count: usize, at: usize) -> &[u8] {
        &self.keys[(number % self.keys.len() * count + at) % self.keys.len()]
    }

    /// Largest number of identities in a request.
    pub fn batch_max(&self) -> usize {
        self.keys.len().min(chancery_identity::swarm::BATCH_MAX)
    }

    /// Waits until the node of a connection mints for this swarm.
    async fn wait_for(&self, connection: &AgentConnection) -> Result<(), Status> {
        let clock = Stopwatch::start();
        loop {
            // Not `call`, which would move the connection to another node.
            let mut client = MinterClient::new(connection.channel());
            let minted = client.mint(self.request("setup", Kind::X509, 0, 1)).await;
            let is_early = |status: &Status| {
                matches!(
                    status.code(),
                    Code::NotFound
                        | Code::PermissionDenied
                        | Code::Unavailable
                        | Code::ResourceExhausted
                )
            };
            match minted {
                Err(status) if is_early(&status) && clock.elapsed() < PATIENCE => {
                    tokio::time::sleep(PAUSE).await;
                }
                minted => return minted.map(drop),
            }
        }
    }
}

/// Creates the swarm, and returns its template with the server's defaults.
async fn create(
    target: &Target,
    cleanup: &Arc<Cleanup>,
    template: Template,
) -> Result<Template, Status> {
    let mut client = SwarmsClient::new(target.admin(0).channel.clone());
    // Before the call, whose response may be lost.
    cleanup.track_swarm(template.name.clone());
    let template = Some(template);
    let call = async move { client.create_swarm(CreateSwarmRequest { template }).await };
    match cleanup.run_to_end(call).await {
        Ok(created) => {
            let template = created.into_inner().template;
            template.ok_or_else(|| Status::internal("the response has no template"))
        }
        Err(status) if status.code() == Code::Unimplemented => Err(Status::unimplemented(
            "the server has no swarms; this scenario needs a version of Chancery that has them",
        )),
        Err(status) => Err(status),
    }
}

/// Requests the minter's X.509-SVID as an administrator. The servers keep no record of it.
async fn minter_svid(target: &Target, scenario: &Scenario, id: &str) -> Result<Svid, Status> {
    let request = || {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name = DistinguishedName::new();
        params.subject_alt_names = vec![SanType::URI(id.try_into()?)];
        let csr = params.serialize_request(&key)?.der().to_vec();
        Ok::<_, rcgen::Error>((key.serialize_der(), csr))
    };
    let (key, csr) = request().map_err(|e| no_key(&e))?;
    let phases = scenario.phases();
    let lengths = phases.iter().map(|phase| phase.warmup + phase.duration);
    let ttl = lengths.sum::<Duration>() + SVID_MARGIN;
    let ttl = i32::try_from(ttl.as_secs()).unwrap_or(i32::MAX);
    let mut client = SvidClient::new(target.admin(0).channel.clone());
    let minted = client.mint_x509svid(MintX509svidRequest { csr, ttl });
    let svid = minted.await?.into_inner().svid;
    let svid = svid.ok_or_else(|| Status::internal("the response has no X.509-SVID"))?;
    Ok(wire::svid(svid, key.into(), environment::now()))
}

fn public_keys(scenario: &Scenario) -> Result<Vec<Vec<u8>>, rcgen::Error> {
    let count = match scenario.key_type {
        KeyType::Rsa2048 => scenario.batch.max(scenario.bulk_batch),
        KeyType::EcP256 | KeyType::EcP384 => KEYS,
    };
    let generate = |_| KeyPair::generate_for(algorithm(scenario.key_type));
    let keys = (0..count).map(generate);
    keys.map(|key| Ok(key?.subject_public_key_info())).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn request_with_any_number_has_different_keys() {
        let swarm = Swarm {
            name: "trial".into(),
            kinds: Vec::new(),
            keys: (0..7).map(|key| vec![key]).collect(),
        };
        for number in [0, 1, 6, 7, usize::MAX] {
            for count in 1..=swarm.batch_max() {
                let keys = swarm.request("task", Kind::Wit, number, count).public_keys;
                assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), count);
                assert_eq!(keys[count - 1], swarm.key(number, count, count - 1));
            }
        }
    }
}
