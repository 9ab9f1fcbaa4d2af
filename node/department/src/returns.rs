//! Which nodes of downstream clusters may return after their SVID has expired.

use std::time::Duration;

use chancery_api::chancery::department::v1::Membership;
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
    Membership {
        cluster_id: cluster.id.clone(),
        node_ids: directory.members().map(|member| member.node_id).collect(),
        last_node_id: cluster.last_node_id,
        past_cluster_ids: cluster
            .past_epochs
            .iter()
            .map(|past| past.cluster_id.clone())
            .collect(),
    }
}

/// The next removal to record for the downstream cluster that calls with `path`. Only agents that can
/// get this path are considered, so that a cluster cannot remove its sibling's nodes.
pub fn next_removal(
    directory: &Directory,
    path: &str,
    reported: &Membership,
) -> Option<NoteDownstreamMember> {
    let is_gone = |member: &DownstreamMember| match member.cluster_id == reported.cluster_id {
        true => {
            member.node_id <= reported.last_node_id && !reported.node_ids.contains(&member.node_id)
        }
        false => reported.past_cluster_ids.contains(&member.cluster_id),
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
                .filter(|member| !member.removed && is_gone(member))?;
            Some(NoteDownstreamMember {
                path,
                member: DownstreamMember {
                    removed: true,
                    refused: member.cluster_id == reported.cluster_id,
                    ..member.clone()
                },
            })
        })
}
