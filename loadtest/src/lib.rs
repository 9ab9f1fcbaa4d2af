//! Load generator for servers with SPIRE's server API. One process acts as many agents.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`cli`] | arguments, progress, exit codes |
//! | [`scenario`] | what to measure, from a small file |
//! | [`target`], [`process`], [`members`] | the servers, their trust bundle and resource usage |
//! | [`fleet`] | the agents: attested identities, connections, registration entries |
//! | [`hosts`] | agents that use the client and the schedule of `chancery-agent` |
//! | [`audit`], [`connections`] | check that a run displaces no audit events and no real hosts |
//! | [`pace`] | starts operations on schedule, however slow the servers are |
//! | [`operation`] | the operations of agents and workloads |
//! | [`subject`] | assigns the operations to clusters, or to an agent |
//! | [`measure`] | records results by time, operation, node and agent |
//! | [`run`], [`event`] | runs a measurement, and commands during it |
//! | [`limit`] | the machine's signature limit, which scales the targets for swarms |
//! | [`verdict`], [`report`] | problems by severity; table, web page and JSON |
//! | [`objective`] | objectives for latency and errors |
//! | [`merge`] | one report from the histograms of several instances |
//! | [`compare`], [`capacity`] | compares reports; finds the highest rate that meets an objective |
//!
//! Promises: latency counts from the moment at which an operation was *due*. Everything that a
//! measurement creates on the servers is removed. Nothing depends on Chancery's server, so a SPIRE
//! server is measured in the same way, except for watches, hosts and swarms, which it lacks.

pub mod audit;
pub mod capacity;
pub mod cli;
pub mod compare;
pub mod connections;
pub mod event;
pub mod fault;
pub mod fleet;
pub mod hosts;
pub mod limit;
pub mod measure;
pub mod members;
pub mod merge;
pub mod objective;
pub mod operation;
pub mod pace;
pub mod process;
pub mod report;
pub mod run;
pub mod scenario;
pub mod subject;
pub mod target;
pub mod verdict;
