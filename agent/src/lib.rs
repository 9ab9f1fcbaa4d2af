//! The Chancery agent: attests its host to the cluster, keeps the SVIDs of the host's workloads
//! current, and serves them through the SPIFFE Workload API.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`cli`], `config`, `log` | the commands, the configuration file and the log |
//! | `checks` | checks the host before the agent starts |
//! | `attest` | node attestation, and the trust bundle of the first connection |
//! | `folders` | creates folders in which no other user can replace files |
//! | `lock` | lets only one agent use a `data_dir` |
//! | `log_fields` | writes fields of the log without control characters |
//! | `log_spire` | writes the log in the format of SPIRE's agent |
//! | `refusals` | distinguishes a server's refusal from an outage |
//! | `acceptance` | checks each new SVID, and asks another node if it is unusable |
//! | `clock` | detects steps of the host's clock |
//! | `clones` | detects that the state was copied from another machine |
//! | `earlier_roots` | keeps roots that a restored cluster may have lost |
//! | `entry` | registration entries |
//! | `manager` | follows the registry, renews SVIDs and publishes snapshots |
//! | `snapshot` | what the manager publishes, and which SVIDs workloads want |
//! | `revocations` | follows the revoked identities of swarms |
//! | `locks` | the locked and rekeyed SPIFFE IDs, and their file |
//! | `list_file` | writes the files of locks and revocations in the background |
//! | `workload` | workload attestation, the Workload API, SDS, and the APIs for delegates and brokers |
//! | `svid_store` | writes SVIDs to files, Kubernetes Secrets or Vault |
//! | `admin`, `telemetry`, `running` | the Debug and Logger APIs, metrics and health, and what they show |
//! | `conditions` | what is wrong, for `healthcheck` and the metrics |
//! | `files`, `generations` | write SVIDs to files |
//! | `http_pages` | pages for orchestrators |
//!
//! `chancery-client` has the connections to nodes, their messages, and the state on disk.
//! `chancery-identity` has the rules for SVIDs.
//!
//! Invariants:
//!
//! - Settings flow from `config` to the modules that declare their types; those never import
//!   `config`. Data flows from the manager to the services and SVID stores in immutable snapshots.
//!   They only report back which SVIDs they need.
//! - The agent checks each SVID against its own entry and bundle, because the state of the node
//!   that signed it can be newer.
//! - An agent explains only with its own entries. Other users than root and its own learn only about
//!   their own processes, and the entries that match those.
//! - Delegates and brokers receive only entries that a server has marked as neither `admin` nor
//!   `downstream`.

mod acceptance;
mod admin;
mod attest;
mod cache_exposure;
mod checks;
pub mod cli;
mod clock;
mod clones;
mod conditions;
mod config;
mod diagnostics;
mod earlier_roots;
mod entry;
mod files;
mod generations;
mod http_pages;
mod list_file;
mod lock;
mod locks;
mod log;
mod log_fields;

mod manager;
pub mod parsers;
mod plugins;
mod refusals;
#[doc(hidden)]
pub mod requests;
mod revocations;
mod running;
mod snapshot;
mod stop_notice;
mod svid_store;
mod telemetry;
pub mod workload;

use chancery_base::folders;
