//! One module for each noun of the command line.

pub(crate) mod agent;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod bundle;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod debug;
pub(crate) mod dev;
pub(crate) mod entry;
pub(crate) mod federation;
pub(crate) mod healthcheck;
pub(crate) mod hsm;
pub(crate) mod issuance;
pub(crate) mod k8s;
pub(crate) mod localauthority;
pub(crate) mod logger;
pub(crate) mod man;
pub(crate) mod migrate;
pub(crate) mod mint;
pub(crate) mod oidc;
pub(crate) mod server;
pub(crate) mod swarm;
pub(crate) mod token;
pub(crate) mod upstreamauthority;
