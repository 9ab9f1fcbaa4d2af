//! The legitimate users that a lock, a rekey or a rotation interrupts. Each function returns a sentence, if it finds any.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_department::sight::Sight;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Agent, Swarm};

use crate::host_names::host_name;

/// The parent IDs of the entries of platforms begin with this path.
pub const PLATFORMS_PATH: &str = "/spire/platform/";
/// Most names in one sentence.
const NAMED_MAX: usize = 10;

/// Names those of `agents` that run SPIRE's agent.
pub fn spire_agents<'a>(
    directory: &Directory,
    sight: &Sight,
    agents: impl Iterator<Item = &'a Arc<Agent>>,
    consequence: &str,
) -> Option<String> {
    // Older versions of SPIRE report no version, and neither do the servers of downstream clusters.
    let names = agents
        .filter(|agent| !agent.agent_version.starts_with("chancery-") && !agent.is_banned())
        .filter(|agent| {
            !directory
                .direct_entries(agent)
                .any(|entry| directory.is_attached_server(entry))
        })
        .filter(|agent| sight.has_agent(directory, agent))
        .map(|agent| host_name(directory, sight, &agent.path));
    Some(format!(
        "Hosts with SPIRE's agent: {}. {consequence}",
        list(names)?
    ))
}

/// Names those of `swarms` that may have running agents.
pub fn running_swarms<'a>(
    directory: &Directory,
    swarms: impl Iterator<Item = &'a Arc<Swarm>>,
    now: i64,
    consequence: &str,
) -> Option<String> {
    let names = swarms
        .filter(|swarm| {
            let quota = directory.swarms().quota(&swarm.name);
            !swarm.revoked
                && quota.is_some_and(|quota| {
                    quota
                        .shares
                        .iter()
                        .any(|share| share.live > 0 && share.until > now)
                })
        })
        .map(|swarm| swarm.name.clone());
    Some(format!(
        "Running AI agents of these swarms: {}. {consequence}",
        list(names)?
    ))
}

/// The only way to give Istio's proxies new certificates and roots before they renew.
pub const RESTART_PROXIES: &str = "run `kubectl rollout restart deployment,statefulset,daemonset -n NAMESPACE` for each namespace of the mesh, also that of ztunnel and the gateways";

/// Names the platforms among these parent paths.
pub fn platforms<'a>(paths: impl Iterator<Item = &'a str>, consequence: &str) -> Option<String> {
    let names = BTreeSet::from_iter(paths.filter_map(|path| path.strip_prefix(PLATFORMS_PATH)));
    Some(format!(
        "Jobs and functions of these platforms: {}. {consequence}",
        list(names.into_iter().map(str::to_owned))?
    ))
}

/// The first names, and the number of the others; `None` if there is none.
pub fn list(names: impl Iterator<Item = String>) -> Option<String> {
    list_by(names, |name| name)
}

/// The same, but `name` is called only for those that are shown.
pub fn list_by<T>(
    mut names: impl Iterator<Item = T>,
    name: impl Fn(T) -> String,
) -> Option<String> {
    let first = Vec::from_iter(names.by_ref().take(NAMED_MAX).map(name)).join(", ");
    match names.count() {
        0 => Some(first).filter(|text| !text.is_empty()),
        more => Some(format!("{first} and {more} more")),
    }
}
