//! Shared code of the cluster tests and the demo: a client that speaks the agent protocol, a handle
//! for a cluster of real processes, and the fault harness.

pub mod agent;
pub mod bench;
pub mod cluster;
pub mod compare;
pub mod conditions;
pub mod cpu;
pub mod documents;
pub mod estate;
pub mod example;
pub mod faults;
pub mod figures;
pub mod go;
pub mod host;
pub mod library;
pub mod load;
pub mod names;
pub mod nested;
pub mod notify;
pub mod pages;
pub mod planted;
pub mod plugins;
pub mod ratios;
pub mod secrets;
pub mod servers;
pub mod softhsm_file;
pub mod steered;
pub mod tls;
pub mod token_server;
pub mod workload;
pub mod x509pop;
