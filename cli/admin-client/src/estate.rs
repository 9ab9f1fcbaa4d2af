//! Departments and nested clusters, for both the command line and the console.

use chancery_api::chancery::cluster::v1::ClusterReport;
use chancery_api::chancery::department::v1::departments_client::DepartmentsClient;
use chancery_api::chancery::department::v1::{
    Department, DepartmentName, Limits, ListDepartmentsRequest,
};

use crate::error::CliError;
use crate::session::{ANSWER_BYTES_MAX, Session, request};

/// Most reports of one list that are shown. A cluster sends no more.
const REPORTS_MAX: usize = 256;

/// Reads one department.
pub async fn department(session: &mut Session<'_, '_>, name: &str) -> Result<Department, CliError> {
    let mut client = DepartmentsClient::new(session.channel().await?)
        .max_decoding_message_size(ANSWER_BYTES_MAX);
    let name = name.to_owned();
    session
        .call(client.get_department(request(DepartmentName { name })))
        .await
}

/// The departments that the caller sees.
pub async fn departments(session: &mut Session<'_, '_>) -> Result<Vec<Department>, CliError> {
    let mut client = DepartmentsClient::new(session.channel().await?)
        .max_decoding_message_size(ANSWER_BYTES_MAX);
    Ok(session
        .call(client.list_departments(request(ListDepartmentsRequest {})))
        .await?
        .departments)
}

/// Their clusters.
pub async fn clusters(session: &mut Session<'_, '_>) -> Result<Vec<ClusterReport>, CliError> {
    Ok(departments(session)
        .await?
        .into_iter()
        .filter_map(|d| d.usage)
        .flat_map(|usage| usage.clusters)
        .collect())
}

/// Labels and texts for those values of a department's policy that are set.
#[must_use]
pub fn policy_fields(limits: &Limits) -> Vec<(&'static str, String)> {
    let policy = limits.policy.clone().unwrap_or_default();
    let (token_ttl, changes) = (policy.max_token_ttl, policy.max_changes_per_hour);
    [
        (!policy.required_selectors.is_empty())
            .then(|| ("Needs selector", policy.required_selectors.join(" or "))),
        policy
            .any_process
            .then(|| ("Any process", "allowed".to_owned())),
        (!policy.allowed_namespaces.is_empty())
            .then(|| ("Namespaces", policy.allowed_namespaces.join(", "))),
        (!policy.allowed_claims.is_empty()).then(|| ("Claims", policy.allowed_claims.join(", "))),
        (!policy.allowed_subject_fields.is_empty())
            .then(|| ("Subject fields", policy.allowed_subject_fields.join(", "))),
        (!policy.allowed_ip_ranges.is_empty())
            .then(|| ("IP addresses", policy.allowed_ip_ranges.join(", "))),
        (!policy.agents.is_empty()).then(|| ("Owns agents", policy.agents.join(", "))),
        (token_ttl > 0).then(|| {
            (
                "Join tokens",
                format!("at most {}", crate::text::duration(token_ttl.into())),
            )
        }),
        (changes > 0).then(|| ("Changes", format!("at most {changes} per hour per server"))),
        policy
            .allows_downstream
            .then(|| ("Further CAs", "allowed".to_owned())),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Each report once, with its depth, and after that of its parent. A report whose parent is missing
/// or part of a cycle begins a tree of its own.
#[must_use]
pub fn in_tree_order(reports: &[ClusterReport]) -> Vec<(usize, &ClusterReport)> {
    let mut left: Vec<_> = reports.iter().take(REPORTS_MAX).collect();
    let mut ordered = Vec::new();
    while !left.is_empty() {
        let is_root = |report: &&ClusterReport| {
            !left
                .iter()
                .any(|other| other.cluster_id == report.parent_cluster_id)
        };
        let root = left.iter().position(is_root).unwrap_or(0);
        let mut stack = vec![(0, left.remove(root))];
        while let Some((depth, report)) = stack.pop() {
            ordered.push((depth, report));
            let children: Vec<_> = left
                .extract_if(.., |child| child.parent_cluster_id == report.cluster_id)
                .collect();
            stack.extend(children.into_iter().rev().map(|child| (depth + 1, child)));
        }
    }
    ordered
}
