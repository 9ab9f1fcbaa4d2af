//! The use of departments, and the metrics and conditions about them and about downstream clusters.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use chancery_api::chancery::department::v1 as api;
use chancery_base::environment::next_tick;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::departments::{
    ADMIN_ID_SHARED, DEPARTMENT_FULL, DEPARTMENT_MEMBER_WAITING, DEPARTMENT_SUSPENDED,
    DEPARTMENT_UNHEALTHY,
};
use chancery_conditions::catalogue::server::DEPARTMENT_WITHOUT_SERVERS;
use chancery_raft_store::Directory;
use chancery_raft_store::model::Department;
use chancery_raft_store::view::Table;
use chancery_telemetry::departments::{self as gauges, ChildGauges, DepartmentGauges};

use crate::clusters::how_to_reconnect;
use crate::health::{self, HEALTH};
use crate::meter::Meter;

const INTERVAL: Duration = Duration::from_secs(1);
/// Most downstream clusters that get metrics until the process ends: they choose their labels.
const LABELLED_MAX: usize = 4_096;

/// What a department uses here, without its own clusters. `is_own` selects that of the whole cluster.
pub fn usage(
    directory: &Directory,
    meter: &Meter,
    department: &Department,
    is_own: bool,
    now: Duration,
) -> api::Usage {
    let count = |table| {
        directory
            .count(table, (!is_own).then_some(department))
            .unwrap_or(0) as u64
    };
    api::Usage {
        entries: count(Table::Entries),
        agents: count(Table::Agents),
        join_tokens: count(Table::JoinTokens),
        signatures_per_second: meter.rate(is_own, &department.name, now),
        clusters: Vec::new(),
        has_cluster: false,
    }
}

/// Keeps the metrics and the conditions current. Never returns.
pub async fn run(state: StateHandle, meter: Meter) {
    tokio::join!(each_second(&state, meter), crate::reach::run(&state));
}

async fn each_second(state: &StateHandle, meter: Meter) {
    let mut observer = Observer::default();
    loop {
        let (boottime, now) = (state.consensus().clock().boottime(), state.earlier_clock());
        meter.prune(boottime);
        observer.departments(&state.local(), &meter, boottime);
        observer.children(&state.local(), now);
        ADMIN_ID_SHARED.replace(promotions(&state.local()));
        DEPARTMENT_WITHOUT_SERVERS.replace(without_servers(&state.local()));
        next_tick(INTERVAL).await;
    }
}

/// By the name of the department.
fn without_servers(directory: &Directory) -> Vec<(String, String)> {
    directory
        .departments()
        .all()
        .filter(|department| directory.lacks_servers(department))
        .map(|department| (department.name.clone(), how_to_reconnect(department)))
        .collect()
}

/// By the ID of the entry that gives the rights.
fn promotions(directory: &Directory) -> Vec<(String, String)> {
    directory
        .privileged_entries()
        .filter_map(|entry| {
            Some((
                entry.id.to_string(),
                crate::separation::shared_rights(directory, entry)?,
            ))
        })
        .collect()
}

/// The labels that have metrics.
#[derive(Default)]
struct Observer {
    departments: BTreeSet<String>,
    /// Cluster id, name and department.
    children: BTreeSet<[String; 3]>,
    ever_labelled: BTreeSet<[String; 3]>,
}

impl Observer {
    fn departments(&mut self, directory: &Directory, meter: &Meter, now: Duration) {
        let mut gone = std::mem::take(&mut self.departments);
        let (mut suspended, mut full) = (Vec::new(), Vec::new());
        let own = directory.departments().own().map(|own| (own, true));
        for (department, is_own) in directory.departments().all().map(|d| (d, false)).chain(own) {
            let (name, limits) = (&department.name, &department.limits);
            let used = usage(directory, meter, department, is_own, now);
            let quotas = [
                ("entries", used.entries, limits.max_entries.into()),
                (
                    "agents",
                    used.agents + used.join_tokens,
                    limits.max_agents.into(),
                ),
                (
                    "signatures_per_second",
                    used.signatures_per_second,
                    limits.max_signatures_per_second.into(),
                ),
            ];
            for (what, used, quota) in quotas
                .into_iter()
                .take(2)
                .filter(|(_, used, quota)| used >= quota)
            {
                let cause =
                    format!("department {name} has {used} {what}, and its quota is {quota}");
                full.push((format!("{name} {what}"), cause));
            }
            if department.suspended {
                suspended.push((
                    name.clone(),
                    format!("department {name} is suspended and issues nothing"),
                ));
            }
            let is_suspended = department.suspended;
            let quotas = quotas.map(|(_, used, quota)| (used, quota));
            gauges::department(
                name,
                Some(DepartmentGauges {
                    quotas,
                    is_suspended,
                }),
            );
            gone.remove(name);
            self.departments.insert(name.clone());
        }
        gone.iter().for_each(|name| gauges::department(name, None));
        DEPARTMENT_SUSPENDED.replace(suspended);
        DEPARTMENT_FULL.replace(full);
    }

    fn children(&mut self, directory: &Directory, now: i64) {
        let mut gone = std::mem::take(&mut self.children);
        let (mut unhealthy, mut waiting) = (Vec::new(), Vec::new());
        let mut reports = health::all(directory, now);
        reports.sort_by_key(|report| Reverse(health::precedence(report)));
        for report in reports {
            let cause = crate::new_members::waiting(directory, &report);
            waiting.extend(cause.map(|cause| (report.cluster_id.clone(), cause)));
            let worst = report.conditions.first();
            if let Some(worst) =
                worst.filter(|_| report.health == HEALTH[2] && !report.department.is_empty())
            {
                let cause = format!(
                    "the cluster of department {} reports: {}",
                    report.department, worst.cause
                );
                unhealthy.push((report.cluster_id.clone(), cause));
            }
            let values = ChildGauges {
                health: HEALTH
                    .iter()
                    .position(|known| *known == report.health)
                    .unwrap_or(3) as u64,
                counts: [
                    report.nodes.into(),
                    report.ready_nodes.into(),
                    report.entries,
                    report.agents,
                    report.conditions.len() as u64,
                ],
            };
            let labels = [report.cluster_id, report.name, report.department];
            if self.children.contains(&labels) {
                continue;
            }
            if self.ever_labelled.len() < LABELLED_MAX || self.ever_labelled.contains(&labels) {
                gauges::child(&labels, Some(values));
                gone.remove(&labels);
                self.ever_labelled.insert(labels.clone());
                self.children.insert(labels);
            }
        }
        gone.iter().for_each(|labels| gauges::child(labels, None));
        DEPARTMENT_UNHEALTHY.replace(unhealthy);
        DEPARTMENT_MEMBER_WAITING.replace(waiting);
    }
}
