//! Checks that the servers' audit logs have room for the events of a run.
//!
//! Promises: the estimate assumes that one server signs everything, and errs on the large side.

use std::time::Duration;

use chancery_api::chancery::inspect::v1::NodeReport;
use chancery_base::environment;
use tonic::{Code, Status};

use crate::members;
use crate::scenario::{Operation, Scenario, Stream};
use crate::target::Target;

/// Disk space of an event, with a margin. That of an entry takes about 950 bytes, that of an SVID 500 to 600.
const ADMIN_EVENT_BYTES: f64 = 1280.0;
const ISSUANCE_EVENT_BYTES: f64 = 768.0;
/// The creation and deletion of a host's join token and of its agent.
const CHANGES_PER_HOST: f64 = 4.0;
/// More than a server signs in a second with one core.
const SVIDS_PER_CORE_MAX: f64 = 50_000.0;
/// Seconds between the renewals of an agent's own SVID, whose lifetime a run does not know in advance.
const AGENT_RENEWAL_INTERVAL: f64 = 300.0;
/// Smallest part of its lifetime after which a host renews an SVID.
const RENEWED_AFTER_MIN: f64 = 0.4;
/// A server knows the size of its logs so many seconds after its start.
const MEASURED_AFTER: u64 = 30;
const PAUSE: Duration = Duration::from_millis(500);

/// Why a run may displace audit events.
#[derive(Debug, thiserror::Error)]
pub enum AuditRisk {
    /// A log would reach its size limit.
    #[error(
        "this run may write {needed_mib:.0} MiB to the {log} audit log of node {node}, which has \
         room for {room_mib} MiB, so the server would delete its oldest events; use a shorter or \
         smaller run, or raise audit.{log}.max_size_mib"
    )]
    Full {
        /// The node.
        node: u64,
        /// Name of the log.
        log: &'static str,
        /// The estimate for the run.
        needed_mib: f64,
        /// How much the log can grow.
        room_mib: u64,
    },
    /// A server does not report its room.
    #[error(
        "this run may displace older audit events: the servers do not report the room in their \
         audit logs, because one is older than 0.6.0 or cannot write its log"
    )]
    NotReported,
    /// The servers of an agent would sign a token for each call.
    #[error(
        "this run may displace older audit events: with `audiences = 0` the servers record every \
         token, and an agent cannot report the room in their audit logs"
    )]
    BehindAgent,
    /// The call failed.
    #[error(
        "this run may displace older audit events: cannot read the room in the servers' audit logs: {} ({:?})",
        .0.message(), .0.code()
    )]
    Unreadable(Status),
}

/// The number of events that a run writes on one server.
#[derive(Debug, Default, PartialEq)]
struct Events {
    admin: f64,
    issuance: f64,
}

/// Checks the logs of all members that answer, for so many instances of a scenario.
///
/// # Errors
/// A log lacks the room, or its room is unknown.
pub async fn check_room(
    target: &Target,
    scenario: &Scenario,
    instances: usize,
) -> Result<(), AuditRisk> {
    loop {
        let nodes = match members::ask(target).await {
            Ok(nodes) => nodes,
            Err(status) if status.code() != Code::Unimplemented => {
                return Err(AuditRisk::Unreadable(status));
            }
            // SPIRE writes audit events to its ordinary log, and deletes none.
            Err(_) if !target.is_chancery() => return Ok(()),
            Err(_) => Vec::new(),
        };
        // Releases that report no connections never report the room.
        let is_starting = |node: &NodeReport| {
            node.connections.is_some()
                && node.usage.as_ref().is_some_and(|usage| {
                    usage.started_at.abs_diff(environment::now()) < MEASURED_AFTER
                })
        };
        match compare(&nodes, scenario, instances) {
            Err(AuditRisk::NotReported) if nodes.iter().any(is_starting) => {
                tokio::time::sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}

fn compare(nodes: &[NodeReport], scenario: &Scenario, instances: usize) -> Result<(), AuditRisk> {
    let mut is_known = !nodes.is_empty();
    for node in nodes {
        let usage = node.usage.clone().unwrap_or_default();
        let events = Events::of(scenario, SVIDS_PER_CORE_MAX * usage.cores as f64);
        for (log, bytes) in [
            ("admin", events.admin * ADMIN_EVENT_BYTES),
            ("issuance", events.issuance * ISSUANCE_EVENT_BYTES),
        ] {
            let needed = bytes * instances as f64;
            match usage.audit_room_bytes.get(log) {
                Some(&room) if needed > room as f64 => {
                    return Err(AuditRisk::Full {
                        node: node.node_id,
                        log,
                        needed_mib: (needed / f64::from(1 << 20)).ceil(),
                        room_mib: room >> 20,
                    });
                }
                Some(_) => {}
                None => is_known = false,
            }
        }
    }
    is_known.then_some(()).ok_or(AuditRisk::NotReported)
}

impl Events {
    /// With the set-up and the removal. The server signs at most `svid_rate_max` SVIDs a second.
    fn of(scenario: &Scenario, svid_rate_max: f64) -> Self {
        let agents = scenario.agents as f64;
        let workloads = scenario.workloads as f64;
        let mut events = Self {
            admin: agents * (CHANGES_PER_HOST + 2.0 * workloads),
            issuance: agents,
        };
        let phases = match scenario.operation {
            Operation::Swarm => scenario.phases(),
            _ => vec![scenario.clone()],
        };
        for phase in &phases {
            let seconds = (phase.warmup + phase.duration).as_secs_f64();
            events.issuance += agents * seconds / AGENT_RENEWAL_INTERVAL;
            for stream in phase.streams() {
                let each = Self::of_operation(stream.operation(), phase);
                let most = svid_rate_max * seconds / each.issuance.max(1.0);
                let count = match stream {
                    Stream::Rate(_, rate) => most.min(rate * seconds),
                    Stream::Wave(..) => agents,
                    Stream::ClosedLoop(Operation::Attest) => phase.hosts as f64,
                    Stream::ClosedLoop(_) => most,
                    Stream::OfHosts(_) => {
                        agents * (2.0 + seconds / (RENEWED_AFTER_MIN * phase.ttl.as_secs_f64()))
                    }
                };
                events.admin += count * each.admin;
                events.issuance += count * each.issuance;
            }
        }
        events
    }

    fn of_operation(operation: Operation, scenario: &Scenario) -> Self {
        let batch = scenario.batch as f64;
        let workloads = scenario.workloads as f64;
        let (admin, issuance) = match operation {
            Operation::Sign if scenario.has_hosts() => (0.0, workloads),
            Operation::Sign | Operation::Swarm => (0.0, batch),
            Operation::MintX509 | Operation::MintWit | Operation::MintWag => (0.0, batch),
            Operation::Jwt | Operation::Renew => (0.0, 1.0),
            Operation::Attest => (CHANGES_PER_HOST, 1.0),
            Operation::Register => (2.0 * batch, 0.0),
            Operation::Propagate | Operation::Churn => (2.0, 1.0),
            Operation::Return | Operation::Rekey => (0.0, workloads + 1.0),
            Operation::Revoke => (3.0, 1.0),
            // These issue nothing, are mixes of others, or call an agent.
            Operation::Sync
            | Operation::Hosts
            | Operation::Rollout
            | Operation::Steady
            | Operation::Workload
            | Operation::FetchX509
            | Operation::FetchJwt => (0.0, 0.0),
        };
        Self { admin, issuance }
    }
}

#[cfg(test)]
mod tests {
    use chancery_api::chancery::inspect::v1::Usage;

    use super::*;

    fn scenario(name: &str, changes: &[&str]) -> Scenario {
        let changes: Vec<_> = changes.iter().map(|change| (*change).to_owned()).collect();
        Scenario::load(name, &changes).unwrap()
    }

    fn node(node_id: u64, room_mib: &[(&str, u64)]) -> NodeReport {
        let room = room_mib.iter().map(|(log, mib)| ((*log).into(), mib << 20));
        NodeReport {
            node_id,
            usage: Some(Usage {
                cores: 2,
                audit_room_bytes: room.collect(),
                ..Usage::default()
            }),
            ..NodeReport::default()
        }
    }

    #[test]
    fn events_count_batches_and_removals_up_to_the_highest_rate() {
        let events = |name, change| {
            let changes = ["agents=3", "warmup=0s", "duration=100s", "batch=50", change];
            let events = Events::of(&scenario(name, &changes), 1000.0);
            (events.admin, events.issuance)
        };
        assert_eq!(events("sign", "rate=10"), (42.0, 50_004.0));
        assert_eq!(events("sign", "rate=10000"), (42.0, 100_004.0));
        assert_eq!(events("register", "rate=10"), (100_012.0, 4.0));
        assert!(events("hosts", "ttl=25s").1 > 3.0 * 15.0 * 11.0);
        assert!(events("swarm", "rate=1").1 > 30_000.0);
    }

    #[test]
    fn compare_names_the_log_without_room_and_counts_all_instances() {
        // 23,000 SVIDs, estimated at 17 MiB.
        let sign = scenario("sign", &["rate=1000"]);
        let nodes = [
            node(1, &[("admin", 100), ("issuance", 100)]),
            node(2, &[("admin", 100), ("issuance", 20)]),
        ];
        assert!(compare(&nodes, &sign, 1).is_ok());
        let error = compare(&nodes, &sign, 2).unwrap_err().to_string();
        assert!(
            error.contains("34 MiB to the issuance audit log of node 2, which has room for 20 MiB"),
            "{error}"
        );
    }

    #[test]
    fn compare_without_the_room_of_every_node_refuses() {
        let known = node(1, &[("admin", 100), ("issuance", 100)]);
        for nodes in [vec![], vec![known, node(2, &[])]] {
            let result = compare(&nodes, &scenario("sign", &[]), 1);
            assert!(matches!(result, Err(AuditRisk::NotReported)), "{result:?}");
        }
    }
}
