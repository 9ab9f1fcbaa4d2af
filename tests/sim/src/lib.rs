//! Deterministic simulation of a whole cluster in one process, controlled by one seed.
//!
//! The nodes run the server's own consensus code: log, state machine, snapshots, openraft,
//! proposer, barriers, membership driver and peer server. Clock, network, disk, tasks and random
//! numbers are simulated. A run forms a cluster, injects faults while clients write and read, heals
//! the cluster and compares the nodes. [`invariants`] holds the properties that must always be
//! true, one per file. The same seed gives the same run, step by step.

pub mod changes;
pub mod clock;
pub mod copies;
pub mod coverage;
pub mod disk;
pub mod executor;
pub mod failover;
pub mod fork;
pub mod invariants;
pub mod machine;
pub mod nemesis;
pub mod network;
pub mod observer;
pub mod operator;
pub mod quotas;
pub mod random;
pub mod reference;
pub mod run;
pub mod standstill;
pub mod workload;
pub mod world;
