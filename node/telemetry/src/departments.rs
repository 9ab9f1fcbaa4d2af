//! Metrics of departments and of downstream clusters. A gauge of one that is gone is NaN.

use metrics::{counter, gauge};

use crate::{approximate, names};

const RESOURCES: [&str; 3] = ["entries", "agents", "signatures_per_second"];
const COUNTED: [&str; 5] = ["nodes", "ready_nodes", "entries", "agents", "conditions"];

/// Counts signatures that a department's quota has allowed or refused.
pub fn department_signatures(name: &str, count: u32, is_allowed: bool) {
    let result = if is_allowed { "allowed" } else { "refused" };
    counter!(names::DEPARTMENT_SIGNATURES, "department" => name.to_owned(), "result" => result)
        .increment(count.into());
}

/// The gauges of a department.
#[derive(Clone, Copy, Debug)]
pub struct DepartmentGauges {
    /// Use and quota of entries, of agents, and of signatures per second.
    pub quotas: [(u64, u64); 3],
    /// Whether it is suspended.
    pub is_suspended: bool,
}

/// Sets the gauges of a department; `None` if it is gone.
pub fn department(name: &str, values: Option<DepartmentGauges>) {
    for (at, resource) in RESOURCES.into_iter().enumerate() {
        let labels = [
            ("department", name.to_owned()),
            ("resource", resource.to_owned()),
        ];
        gauge!(names::DEPARTMENT_USED, &labels).set(or_nan(values.map(|v| v.quotas[at].0)));
        gauge!(names::DEPARTMENT_QUOTA, &labels).set(or_nan(values.map(|v| v.quotas[at].1)));
    }
    gauge!(names::DEPARTMENT_SUSPENDED, "department" => name.to_owned())
        .set(or_nan(values.map(|v| v.is_suspended.into())));
}

/// The gauges of a downstream cluster.
#[derive(Clone, Copy, Debug)]
pub struct ChildGauges {
    /// 0 healthy, 1 warning, 2 critical, 3 unknown.
    pub health: u64,
    /// Its nodes, ready nodes, entries, agents and conditions.
    pub counts: [u64; 5],
}

/// Sets the gauges of the downstream cluster with this id, name and department; `None` if it is gone.
pub fn child([id, name, department]: &[String; 3], values: Option<ChildGauges>) {
    let labels = [
        ("cluster_id", id.clone()),
        ("name", name.clone()),
        ("department", department.clone()),
    ];
    gauge!(names::CHILD_HEALTH, &labels).set(or_nan(values.map(|v| v.health)));
    for (at, what) in COUNTED.into_iter().enumerate() {
        let labels = [labels.as_slice(), &[("kind", what.to_owned())]].concat();
        gauge!(names::CHILD_OBJECTS, &labels).set(or_nan(values.map(|v| v.counts[at])));
    }
}

fn or_nan(value: Option<u64>) -> f64 {
    value.map_or(f64::NAN, approximate)
}
