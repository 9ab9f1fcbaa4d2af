//! A root cluster with departments and their simulated agents, all on this machine.
//!
//! | module | what it does |
//! | --- | --- |
//! | `resources` | checks memory, disk space and open files |
//! | `root` | the root cluster: its rotation, and the calls that it receives |
//! | `agent`, `follow` | a simulated agent: its workloads, and its stream of changes |
//! | `phases` | runs one step on all agents, with progress lines and resource usage |
//! | `report` | the conditions and the tables |

mod agent;
mod follow;
mod phases;
mod report;
mod resources;
mod root;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Context as _;
use chancery_base::environment;
use chancery_load::fleet::Fleet;
use chancery_load::process::Meter;
use chancery_load::report::Servers;
use chancery_load::run::Outcome;
use chancery_load::scenario::{Api, Operation, Scenario};
use chancery_load::target::{Target, TargetConfig};
use futures::future::try_join_all;
use tokio::sync::Semaphore;

use self::agent::{Agent, BATCH, Department};
use self::phases::{Phase, Phases, say};
pub use self::report::report;
pub use self::resources::check_resources;
use self::root::Root;
use crate::cluster::{Cluster, Options};
use crate::nested::department;

/// Each node has 1 GiB of audit files. The empty section keeps the default rate limits.
const SETTINGS: &str = "
[audit]
to_log = false
reserve_mib = 0
admin.max_size_mib = 256
issuance.max_size_mib = 640
refusals.max_size_mib = 64
checkpoints.max_size_mib = 64

[ratelimit]
";

/// The size of an estate.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// Departments, of one node each.
    pub departments: usize,
    /// Agents of each department.
    pub agents_each: usize,
    /// Workloads of each agent.
    pub workloads_each: usize,
    /// Calls that the agents of a department have in progress at most.
    pub in_flight: usize,
}

/// What was measured in an estate.
pub struct Measurement {
    size: Size,
    registration: Phase,
    synchronization: Phase,
    issuance: Phase,
    /// From the kill of the root's leader until the last SVID was replaced.
    replacement: Phase,
    /// Seconds that an SVID had left when it was replaced, or at the end; the least of all.
    lifetime_left: i64,
    /// SVIDs that a department signed under the tainted root, and that were requested again.
    signed_again: u64,
    /// Calls to the root by method.
    root_calls: BTreeMap<String, u64>,
    /// Bytes of the departments on disk at the end: all, and audit files.
    disk: (u64, u64),
    servers: Servers,
    outcome: Outcome,
}

impl Size {
    /// The same departments with a tenth of the agents.
    #[must_use]
    pub fn tenth(self) -> Self {
        Self {
            agents_each: self.agents_each.div_ceil(10),
            ..self
        }
    }

    fn agents(self) -> usize {
        self.departments * self.agents_each
    }

    fn workloads(self) -> u64 {
        (self.agents() * self.workloads_each) as u64
    }

    /// The settings in the report. They describe one department.
    fn scenario(self) -> Scenario {
        Scenario {
            about: format!(
                "{} workloads in {} departments get SVIDs, and new ones after the root is tainted",
                report::grouped(self.workloads()),
                self.departments
            ),
            operation: Operation::Rekey,
            agents: self.agents_each,
            workloads: self.workloads_each,
            batch: BATCH,
            api: Api::Chancery,
            watch: true,
            warmup: Duration::ZERO,
            timeout: agent::TIMEOUT,
            in_flight: self.in_flight,
            ..Scenario::default()
        }
    }
}

/// Starts an estate, issues all SVIDs, rotates the root, and removes the estate.
///
/// # Errors
/// A server does not start, refuses a call, or makes no progress.
pub async fn measure(size: Size) -> anyhow::Result<Measurement> {
    let workloads = report::grouped(size.workloads());
    say(&format!(
        "{workloads} workloads: starting the root and {} departments",
        size.departments
    ));
    let mut root = Root::start()?;
    let mut clusters = Vec::new();
    for number in 0..size.departments {
        let options = Options {
            nodes: 1,
            keys: "memory",
            extra: SETTINGS,
            ..Options::default()
        };
        clusters.push(department(root.cluster(), &name(number), options).await?);
    }
    let root_target = target("root", root.cluster()).await?;
    root.start_counting()?;

    say(&format!("attesting {} agents", size.agents()));
    let departments = clusters.iter().enumerate();
    let departments = departments.map(|(number, cluster)| attest(size, number, cluster));
    let departments = try_join_all(departments).await?;
    let mut meters = Vec::new();
    for department in &departments {
        meters.extend(Meter::servers(&department.fleet.target).await);
    }
    let mut phases = Phases::new(size, meters, Meter::servers(&root_target).await);
    let agents = departments.iter().flat_map(|department| {
        let tally = phases.tally();
        (0..size.agents_each).map(move |at| Arc::new(Agent::new(department, at, tally)))
    });
    let agents: Vec<_> = agents.collect();

    let (all, each) = (size.workloads(), agents.len() as u64);
    let registration = phases
        .run("entries created", all, &agents, Agent::register)
        .await?;
    let synchronization = phases
        .run("entries received", all, &agents, Agent::follow)
        .await?;
    let issuance = phases
        .run("SVIDs issued", all, &agents, Agent::issue)
        .await?;

    let rotation = Arc::new(root.prepare()?);
    let trust = |agent: Arc<Agent>| agent.wait_for_root(Arc::clone(&rotation));
    phases
        .run("agents trust the new root", each, &agents, trust)
        .await?;
    root.activate(&rotation).await?;
    let leader = root.kill_leader().await?;
    let killed_at = phases.note(&format!(
        "the leader (root node {leader}) is killed, the root tainted"
    ));
    root.taint(&rotation).await?;
    say("the other nodes have accepted the taint");
    let replace = |agent: Arc<Agent>| agent.replace(Arc::clone(&rotation));
    let mut replacement = phases.run("SVIDs replaced", all, &agents, replace).await?;
    replacement.period.start = killed_at;

    let first_expiry = agents.iter().map(|agent| agent.expires_at()).min();
    let left_now = first_expiry.context("there are no agents")? - environment::now();
    let tally = phases.tally();
    let nodes = departments.iter().flat_map(|of| &of.fleet.target.nodes);
    let measurement = Measurement {
        size,
        registration,
        synchronization,
        issuance,
        replacement,
        lifetime_left: tally.lifetime_left.load(Relaxed).min(left_now),
        signed_again: tally.signed_again.load(Relaxed),
        root_calls: root.calls()?,
        disk: resources::disk_usage(&clusters),
        servers: Servers {
            svid_lifetime_s: None,
            version: root_target.version.clone(),
            absent: Vec::new(),
            members: Vec::new(),
            limits_met: Vec::new(),
        },
        outcome: phases.outcome(nodes.map(|node| node.name.clone()).collect()),
    };
    say("stopping the servers and deleting their data");
    Ok(measurement)
}

fn name(department: usize) -> String {
    format!("department-{}", department + 1)
}

async fn target(name: &str, cluster: &Cluster) -> anyhow::Result<Arc<Target>> {
    let config = TargetConfig::from_file(&cluster.dir().join("cluster.json"))?;
    Ok(Target::find(&config.in_cluster(name)).await?)
}

/// Attests the agents of a department. They have no entries yet.
async fn attest(size: Size, number: usize, cluster: &Cluster) -> anyhow::Result<Arc<Department>> {
    let scenario = Scenario {
        workloads: 0,
        ..size.scenario()
    };
    let target = target(&name(number), cluster).await?;
    let fleet = Fleet::set_up(&target, &scenario, &Arc::default(), &|_, _, _| {}).await;
    Ok(Arc::new(Department {
        number,
        size,
        fleet: fleet.with_context(|| cluster.logs())?,
        calls: Semaphore::new(size.in_flight),
    }))
}
