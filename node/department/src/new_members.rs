//! Finds the members of a department's cluster that this cluster has not admitted.

use chancery_api::chancery::cluster::v1::ClusterReport;
use chancery_conditions::catalogue::authorities::PARENT_LOCKED_OUT;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Agent, DownstreamMember};

/// The enrolled servers of a department that its cluster has not removed.
fn enrolled<'a>(directory: &'a Directory, name: &str) -> Vec<(&'a Agent, &'a DownstreamMember)> {
    let department = directory.departments().get(name).into_iter();
    department
        .flat_map(|department| directory.enrolled_servers(department))
        .filter_map(|agent| Some((&**agent, agent.member.as_deref().filter(|m| !m.removed)?)))
        .collect()
}

/// Warns if a locked or banned server is still a member, because it may be able to read a new enrolment.
pub fn locked_warning(directory: &Directory, name: &str) -> Option<String> {
    let mut servers = enrolled(directory, name).into_iter();
    let id = servers.find(|(agent, _)| agent.is_banned())?.1.node_id;
    Some(format!(
        "node {id} of department {name} is locked or banned, but still a member; if it may be stolen, remove it \
         before the department gets a new enrolment, which it could use"
    ))
}

/// The cause of `department_member_waiting`. An administrator will run the command in it, so it
/// takes only numbers from the report.
pub(crate) fn waiting(directory: &Directory, report: &ClusterReport) -> Option<String> {
    let mut conditions = report.conditions.iter();
    conditions.find(|c| report.parent_cluster_id.is_empty() && c.name == PARENT_LOCKED_OUT.name)?;
    let name = &report.department;
    let admitted: Vec<_> = enrolled(directory, name)
        .into_iter()
        .filter(|(_, member)| member.cluster_id == report.cluster_id)
        .map(|(_, member)| member.node_id)
        .collect();
    let ids = report.members.iter().filter_map(|m| m.id.parse().ok());
    let ids = ids.filter(|id: &u64| !admitted.contains(id));
    let ids = Vec::from_iter(ids.map(|id| id.to_string())).join(",");
    // A cluster without any enrolled member was attached by hand.
    if ids.is_empty() || admitted.is_empty() {
        return None;
    }
    let is_suspended = directory
        .departments()
        .get(name)
        .is_some_and(|department| department.suspended);
    let suspension = is_suspended
        .then(|| "its members can vouch for it after `chancery department resume`".to_owned());
    let step = locked_warning(directory, name)
        .or(suspension)
        .unwrap_or_else(|| {
            format!("run `chancery invite department {name} -member {ids} -write -`")
        });
    Some(format!(
        "department {name} waits for the admission of node {ids}: {step}"
    ))
}
