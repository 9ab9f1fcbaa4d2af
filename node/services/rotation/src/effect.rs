//! What `rotate -compromised` leaves trusted, and whom it interrupts.

use std::collections::BTreeSet;

use chancery_api::chancery::rotation::v1 as api;
use chancery_department::sight::Sight;
use chancery_inspect::{HolderNames, disruption, downstream_keys};
use chancery_raft_store::Directory;

/// Most servers that get a warning of their own.
const DESCRIBED_MAX: usize = 3;

/// What the thief may keep after the rotation.
pub(crate) fn warnings(
    directory: &Directory,
    request: &api::GetPlanRequest,
    now: i64,
) -> Vec<String> {
    let mut warnings = other_published_keys(directory, request);
    let names = HolderNames::new(directory);
    for id in &request.downstream_ids {
        let path = id.strip_prefix(&directory.spiffe_id("")).unwrap_or(id);
        let servers = downstream_keys::servers(directory, path).map(|agent| names.of(&agent.path));
        warnings.extend(disruption::list(servers).map(|servers| {
            format!("these servers of {id} get a CA under the new root: {servers}. If one is not a member of that cluster, lock it and rotate again")
        }));
    }
    let clusters: BTreeSet<_> = directory
        .children()
        .filter(|child| directory.downstream_entry(&child.path).is_some())
        .map(|child| names.of(&child.path))
        .collect();
    warnings.extend(disruption::list(clusters.into_iter()).map(|clusters| {
        format!("the thief may have changed downstream clusters too, and that lasts: {clusters}. Check their audit logs, sign-ins and invitations, and `chancery host list -offline`")
    }));
    // No names: a viewer may read this plan, but may not list sign-ins.
    let mut sign_ins = directory.access().sign_ins_after(&[]);
    if sign_ins.any(|sign_in| sign_in.is_valid(now)) {
        warnings.push("sign-ins outlast this rotation, and can use the new keys. Check `chancery signin list`. If one was on a stolen disk or is the thief's, first run `chancery lock -person NAME -reason TEXT`".to_owned());
    }
    warnings
}

/// The published keys that the request does not select.
fn other_published_keys(directory: &Directory, request: &api::GetPlanRequest) -> Vec<String> {
    let mut paths = downstream_keys::publishers(directory);
    paths.retain(|path| !request.downstream_ids.contains(&directory.spiffe_id(path)));
    let warning = |keys: &str, id: &str| {
        format!(
            "the {keys} stay trusted. If such a server is stolen, {}",
            downstream_keys::remedy(id)
        )
    };
    if paths.len() > DESCRIBED_MAX {
        let ids = crate::list(paths.iter().map(|path| directory.spiffe_id(path)));
        return vec![warning(
            &format!("token keys of the downstream servers ({ids})"),
            "SPIFFE_ID",
        )];
    }
    paths
        .iter()
        .filter_map(|path| {
            Some(warning(
                &downstream_keys::describe(directory, path)?,
                &directory.spiffe_id(path),
            ))
        })
        .collect()
}

pub(crate) fn disrupted(
    directory: &Directory,
    request: &api::GetPlanRequest,
    now: i64,
) -> Vec<String> {
    let groups = [
        disruption::spire_agents(
            directory,
            &Sight::default(),
            directory.agents_after(0).filter(|agent| !agent.can_reattest && agent.expires_at >= now),
            "They cannot attest again, so each needs a new join token if it exits or is offline when the X.509 authority is replaced.",
        ),
        disruption::running_swarms(
            directory,
            directory.swarms().all(),
            now,
            "They cannot renew once the WIT authority is tainted, so their minters must start them again.",
        ),
        disruption::platforms(
            directory.entries_after(0).map(|entry| entry.parent_path.as_str()),
            "If the X.509 authority is replaced, they refuse their peers until their next renewal; restart them then. With -force, their own SVIDs are refused too.",
        ),
        disruption::list(request.downstream_ids.iter().cloned()).map(|ids| {
            format!("Workloads of these downstream servers: {ids}. Their tokens are refused until they have new ones.")
        }),
    ];
    groups.into_iter().flatten().collect()
}
