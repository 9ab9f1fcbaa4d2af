//! Reads the status of Chancery's nodes. SPIRE's servers have none.

use chancery_api::chancery::cluster::v1::StatusRequest;
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;

use super::{AdminChannel, Node, Target, within};

/// Versions of the members, if the server returns them.
pub(super) async fn version(admin: AdminChannel) -> Option<String> {
    let status = within(ClusterClient::new(admin).status(StatusRequest {})).await;
    let mut versions: Vec<_> = status
        .ok()?
        .into_inner()
        .members
        .into_iter()
        .map(|m| m.version)
        .collect();
    versions.retain(|version| !version.is_empty());
    versions.sort_unstable();
    versions.dedup();
    Some(format!("Chancery {}", versions.join(", ")))
}

/// Index of the leader, if the servers return it.
pub async fn leader(target: &Target) -> Option<usize> {
    for admin in &target.admins {
        let status =
            within(ClusterClient::new(admin.channel.clone()).status(StatusRequest {})).await;
        let Ok(status) = status.map(tonic::Response::into_inner) else {
            continue;
        };
        let leader = status
            .members
            .iter()
            .find(|member| Some(&member.id) == status.leader.as_ref());
        if let Some(leader) = leader {
            let is_it = |node: &Node| node.address.to_string() == leader.api;
            return target.nodes.iter().position(is_it);
        }
    }
    None
}

/// Whether a member has its keys in a PKCS#11 token, as far as the servers report it.
pub async fn uses_pkcs11(target: &Target) -> bool {
    for admin in &target.admins {
        let mut client = ClusterClient::new(admin.channel.clone());
        if let Ok(status) = within(client.status(StatusRequest {})).await {
            let members = status.into_inner().members;
            return members.iter().any(|member| member.key_backend == "pkcs11");
        }
    }
    false
}
