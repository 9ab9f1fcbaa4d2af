//! What to measure, from a small TOML file.

mod load;
mod span;
mod swarm;
mod validate;

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use load::ScenarioError;
pub use validate::Stream;

/// Names and texts of the built-in scenarios.
pub const BUILT_IN: [(&str, &str); 16] = [
    ("hosts", include_str!("../../scenarios/hosts.toml")),
    ("sign", include_str!("../../scenarios/sign.toml")),
    ("jwt", include_str!("../../scenarios/jwt.toml")),
    ("attest", include_str!("../../scenarios/attest.toml")),
    ("renew", include_str!("../../scenarios/renew.toml")),
    ("sync", include_str!("../../scenarios/sync.toml")),
    ("register", include_str!("../../scenarios/register.toml")),
    ("propagate", include_str!("../../scenarios/propagate.toml")),
    ("steady", include_str!("../../scenarios/steady.toml")),
    ("herd", include_str!("../../scenarios/herd.toml")),
    ("rotate", include_str!("../../scenarios/rotate.toml")),
    ("churn", include_str!("../../scenarios/churn.toml")),
    ("failover", include_str!("../../scenarios/failover.toml")),
    ("rollout", include_str!("../../scenarios/rollout.toml")),
    ("swarm", include_str!("../../scenarios/swarm.toml")),
    ("workload", include_str!("../../scenarios/workload.toml")),
];

/// The streams of [`Operation::Hosts`].
pub const HOST_OPERATIONS: [Operation; 3] = [Operation::Sign, Operation::Renew, Operation::Sync];

/// The operation of the agents; `hosts`, `steady`, `rollout` and `workload` are mixes of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Requests X.509-SVIDs.
    Sign,
    /// Requests a JWT-SVID.
    Jwt,
    /// Attests a new host, over a new connection.
    Attest,
    /// Renews the agent's own SVID.
    Renew,
    /// `attest` for `hosts` hosts as fast as possible, and meanwhile `sign` at the rate.
    Rollout,
    /// Requests the agent's entries, or opens a stream and waits for the first update.
    Sync,
    /// Creates entries.
    Register,
    /// Creates an entry and waits until the agent has its SVID.
    Propagate,
    /// As `propagate`, and deletes the entry after `life`.
    Churn,
    /// Reconnects, requests all entries and an SVID for each.
    Return,
    /// Replaces all SVIDs after their authority was tainted.
    Rekey,
    /// The normal load of an idle fleet of SPIRE's agents.
    Steady,
    /// The same of `chancery-agent`s, each on its own schedule.
    Hosts,
    /// Mints X.509 identities of a swarm. `run` adds the other [phases](Scenario::phases).
    Swarm,
    /// Mints X.509 identities of a swarm as fast as possible.
    MintX509,
    /// The same with WIT-SVIDs.
    MintWit,
    /// The same with WAGs.
    MintWag,
    /// Revokes an identity of a swarm.
    Revoke,
    /// `fetch-x509` and `fetch-jwt`, each at half of the rate.
    Workload,
    /// Connects to an agent's Workload API and waits for the first response of `FetchX509SVID`.
    FetchX509,
    /// Connects to an agent's Workload API and calls `FetchJWTSVID`.
    FetchJwt,
}

impl Operation {
    /// Name in scenario files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sign => "sign",
            Self::Jwt => "jwt",
            Self::Attest => "attest",
            Self::Renew => "renew",
            Self::Rollout => "rollout",
            Self::Sync => "sync",
            Self::Register => "register",
            Self::Propagate => "propagate",
            Self::Churn => "churn",
            Self::Return => "return",
            Self::Rekey => "rekey",
            Self::Steady => "steady",
            Self::Hosts => "hosts",
            Self::Swarm => "swarm",
            Self::MintX509 => "mint-x509",
            Self::MintWit => "mint-wit",
            Self::MintWag => "mint-wag",
            Self::Revoke => "revoke",
            Self::Workload => "workload",
            Self::FetchX509 => "fetch-x509",
            Self::FetchJwt => "fetch-jwt",
        }
    }
}

/// Distribution of the operations over time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Arrivals {
    /// At equal distances.
    Constant,
    /// At random, like independent hosts.
    Poisson,
}

/// Source addresses of the agents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Sources {
    /// If the servers are on loopback, each agent has its own address; otherwise all use that of
    /// this machine.
    Auto,
    /// One address for all agents.
    One,
}

/// How agents request SVIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Api {
    /// `BatchNewX509SVID` with certificate requests, as SPIRE's agent.
    Spire,
    /// `BatchSignX509SVID` with public keys, as `chancery-agent`. Only Chancery has it. All calls for
    /// SVIDs carry a log index, so they need no read barrier.
    Chancery,
}

/// How new hosts attest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attestor {
    /// Each with a join token.
    JoinToken,
    /// Each with a certificate that this program signs as the CA of `ca_cert_path`.
    X509pop,
}

/// Key type of the workloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyType {
    /// ECDSA on P-256.
    #[serde(rename = "ec-p256")]
    EcP256,
    /// ECDSA on P-384.
    #[serde(rename = "ec-p384")]
    EcP384,
    /// RSA, 2048 bits.
    #[serde(rename = "rsa-2048")]
    Rsa2048,
}

/// The settings of a measurement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scenario {
    /// Description in one line.
    pub about: String,
    /// The operation of the agents.
    pub operation: Operation,
    /// Operations a second of all agents together; 0 for `steady` calculates the rate from the
    /// other settings.
    pub rate: f64,
    /// Distribution of the operations over time.
    pub arrivals: Arrivals,
    /// Length of the measured period.
    #[serde(with = "span")]
    pub duration: Duration,
    /// Length of the warm-up before it.
    #[serde(with = "span")]
    pub warmup: Duration,
    /// Number of agents.
    pub agents: usize,
    /// Registration entries per agent.
    pub workloads: usize,
    /// Number of new hosts in `rollout`.
    pub hosts: usize,
    /// How the new hosts of `attest` and `rollout` attest.
    pub attestor: Attestor,
    /// For `x509pop`: PEM file with the certificate of a CA that the servers trust.
    pub ca_cert_path: PathBuf,
    /// For `x509pop`: PEM file with the private key of that CA.
    pub ca_key_path: PathBuf,
    /// Number of identities and connections that the agents share; 0 for one each.
    pub connections: usize,
    /// Source addresses of the agents.
    pub sources: Sources,
    /// SVIDs or entries per call.
    pub batch: usize,
    /// Key type of the workloads.
    pub key_type: KeyType,
    /// How agents request SVIDs.
    pub api: Api,
    /// Whether keys and certificate requests are created in each operation, so that their cost is
    /// measured.
    pub client_cryptography: bool,
    /// Whether agents receive changes by a stream (`chancery.watch.v1`) instead of polling.
    pub watch: bool,
    /// Polling interval.
    #[serde(with = "span")]
    pub poll: Duration,
    /// Lifetime of the SVIDs; 0s for the server's default.
    #[serde(with = "span")]
    pub ttl: Duration,
    /// Lifetime of the JWT-SVIDs of entries; 0s for that of `ttl`.
    #[serde(with = "span")]
    pub jwt_ttl: Duration,
    /// Lifetime of an entry in `churn`.
    #[serde(with = "span")]
    pub life: Duration,
    /// Period in which all agents of `return` reconnect.
    #[serde(with = "span")]
    pub within: Duration,
    /// Whether operations move to another node if one is unavailable, as agents do.
    pub retry: bool,
    /// How long a node may take to answer before `retry` uses the next one.
    #[serde(with = "span")]
    pub patience: Duration,
    /// Whether the scenario needs a command (`--exec`).
    pub needs_event: bool,
    /// Timeout of an operation.
    #[serde(with = "span")]
    pub timeout: Duration,
    /// Largest number of operations in progress; those beyond it do not start. If the servers
    /// cannot complete so many within `timeout`, operations fail, and each failure adds to the
    /// load.
    pub in_flight: usize,
    /// How long `swarm` measures the signature limit.
    #[serde(with = "span")]
    pub limit_duration: Duration,
    /// How long `swarm` mints X.509-SVIDs as fast as possible; 0s skips the phase.
    #[serde(with = "span")]
    pub x509_duration: Duration,
    /// The same for WIT-SVIDs.
    #[serde(with = "span")]
    pub wit_duration: Duration,
    /// The same for WAGs.
    #[serde(with = "span")]
    pub wag_duration: Duration,
    /// Identities per call in these three phases.
    pub bulk_batch: usize,
    /// How long `swarm` revokes identities; 0s skips the phase.
    #[serde(with = "span")]
    pub revoke_duration: Duration,
    /// Revocations a second in that phase.
    pub revoke_rate: f64,
    /// Number of audiences that `fetch-jwt` requests in turn; 0 for a new one in each call, so that
    /// the agent cannot answer from its cache.
    pub audiences: usize,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            about: String::new(),
            operation: Operation::Sign,
            rate: 0.0,
            arrivals: Arrivals::Poisson,
            duration: Duration::from_secs(20),
            warmup: Duration::from_secs(3),
            agents: 20,
            workloads: 5,
            hosts: 1000,
            attestor: Attestor::JoinToken,
            ca_cert_path: PathBuf::new(),
            ca_key_path: PathBuf::new(),
            connections: 0,
            sources: Sources::Auto,
            batch: 1,
            key_type: KeyType::EcP256,
            api: Api::Spire,
            client_cryptography: false,
            watch: false,
            poll: Duration::from_secs(5),
            ttl: Duration::ZERO,
            jwt_ttl: Duration::ZERO,
            life: Duration::from_secs(5),
            within: Duration::from_secs(1),
            retry: false,
            patience: Duration::from_secs(1),
            needs_event: false,
            timeout: Duration::from_secs(10),
            in_flight: 500,
            limit_duration: Duration::from_secs(2),
            x509_duration: Duration::from_secs(10),
            wit_duration: Duration::from_secs(10),
            wag_duration: Duration::from_secs(10),
            bulk_batch: 100,
            revoke_duration: Duration::from_secs(10),
            revoke_rate: 30.0,
            audiences: 1,
        }
    }
}

#[cfg(test)]
mod tests;
