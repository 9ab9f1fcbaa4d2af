//! Which nodes of downstream clusters may return after their SVID has expired.

use std::time::Duration;

use chancery_api::chancery::department::v1::{Membership, ServerVerdict};
use chancery_base::duration::format_duration;
use chancery_raft_store::Directory;
use chancery_raft_store::command::NoteDownstreamMember;
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus, DownstreamMember};

/// Seconds for the nodes of a new enrolment.
pub(crate) const WINDOW_DEFAULT: u32 = 7 * 86_400;
const WINDOW_MAX: u32 = 365 * 86_400;

/// Checks a window, in seconds.
///
/// # Errors
/// It is too long.
pub fn check_window(seconds: u32) -> Result<u32, String> {
    match seconds <= WINDOW_MAX {
        true => Ok(seconds),
        false => Err(format!(
            "the time for a return must be at most {}h",
            WINDOW_MAX / 3_600
        )),
    }
}

/// Warns if this cluster's own roots rotate too fast for a window, in seconds. The next root enters the
/// bundle when half of the active one's lifetime is left.
pub fn window_warning(directory: &Directory, seconds: u32) -> Option<String> {
    let needed = 2 * i64::from(seconds);
    directory
        .authorities_of(AuthorityKind::X509)
        .filter(|root| root.status() == AuthorityStatus::Active && !root.has_upstream_root())
        .any(|root| root.expires_at - root.issued_at < needed)
        .then(|| {
            format!(
                "a node may return for {} after an outage, but by then it may know no valid root; set issuance.ca_ttl \
                 of this cluster to at least twice that time, or pass a shorter -returnWithin",
                format_duration(Duration::from_secs(seconds.into()))
            )
        })
}

/// Whether any enrolled node has a window.
pub fn has_enrolled_window(directory: &Directory) -> bool {
    directory
        .departments()
        .all()
        .flat_map(|department| &department.enrolled)
        .filter_map(|id| directory.agent(&directory.entry(id)?.parent_path))
        .any(|agent| agent.return_window(0) > 0)
}

/// The members of this cluster, for its parent.
pub(crate) fn membership(directory: &Directory) -> Membership {
    let cluster = directory.cluster();
    // A thief with the PIN could use the next CA's key, so the parent must not count the removal yet.
    let owed = directory
        .rotations()
        .owed
        .iter()
        .filter(|owed| owed.awaits_pin);
    let with_pin = owed.flat_map(|owed| &owed.node_ids);
    Membership {
        cluster_id: cluster.id.clone(),
        node_ids: directory
            .members()
            .map(|member| member.node_id)
            .chain(with_pin.copied())
            .collect(),
        last_node_id: cluster.last_node_id,
        past_cluster_ids: cluster
            .past_epochs
            .iter()
            .map(|past| past.cluster_id.clone())
            .collect(),
    }
}

/// What a downstream cluster with this path must know of its servers after a theft.
pub(crate) fn verdicts(directory: &Directory, path: &str) -> Vec<ServerVerdict> {
    let servers: Vec<_> = directory
        .entries_named(path)
        .filter(|entry| entry.downstream)
        .filter_map(|entry| directory.agent(&entry.parent_path))
        .filter_map(|agent| Some((agent, agent.member.as_deref()?)))
        .collect();
    if !servers.iter().any(|(_, member)| member.is_stolen) {
        return Vec::new();
    }
    let verdicts = servers.iter().map(|(agent, member)| ServerVerdict {
        cluster_id: member.cluster_id.clone(),
        node_id: member.node_id,
        is_stolen: member.is_stolen,
        force_after_seconds: member.force_after,
        is_confirmed: !(agent.is_banned() || member.is_stolen || member.is_unconfirmed),
    });
    verdicts.collect()
}

/// The next node of the downstream cluster that calls with `path` to record as removed, or as a member again. Only agents
/// that can get this path are considered, so that a cluster cannot remove its sibling's nodes.
pub fn next_change(
    directory: &Directory,
    path: &str,
    reported: &Membership,
) -> Option<NoteDownstreamMember> {
    let is_gone = |member: &DownstreamMember| match member.cluster_id == reported.cluster_id {
        true => {
            member.node_id <= reported.last_node_id && !reported.node_ids.contains(&member.node_id)
        }
        // After a drill, the original cluster still counts.
        false => {
            reported.past_cluster_ids.contains(&member.cluster_id)
                && directory
                    .child(path, &member.cluster_id)
                    .is_none_or(|past| !past.is_current())
                && crate::clusters::counts(directory, path, &reported.cluster_id)
        }
    };
    // A successor had taken over, and no longer counts. A node that has left meanwhile is removed by the next change.
    let counts_again = |member: &DownstreamMember| {
        !member.refused
            && member.cluster_id == reported.cluster_id
            && directory.cluster().is_upgraded()
            && directory
                .entry(&member.entry_id)
                .and_then(|entry| directory.child(&entry.spiffe_path, &member.cluster_id))
                .is_some_and(|own| own.is_current())
    };
    let has_changed = |member: &&DownstreamMember| match member.removed {
        true => counts_again(member),
        false => is_gone(member),
    };
    directory
        .entries_named(path)
        .filter(|entry| entry.downstream)
        .flat_map(|entry| directory.above(entry).paths)
        .find_map(|path| {
            let member = directory
                .agent(&path)?
                .member
                .as_deref()
                .filter(has_changed)?;
            let removed = !member.removed;
            Some(NoteDownstreamMember {
                path,
                past_cluster_ids: Vec::new(),
                member: DownstreamMember {
                    removed,
                    refused: removed && member.cluster_id == reported.cluster_id,
                    ..member.clone()
                },
            })
        })
}
