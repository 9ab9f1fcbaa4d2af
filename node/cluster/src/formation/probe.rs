//! Asks the members of a cluster that is to be restored or recovered whether it still runs.

use std::time::Duration;

use chancery_api::chancery::peer::v1::ProbeRequest;
use chancery_raft_store::model::{Member, MemberRole};
use chancery_transport::PeerTls;
use futures::future::join_all;
use tonic::Code;

use super::connect;

/// Time limit for a member to answer. It may wait for an election.
const LIMIT: Duration = Duration::from_secs(5);

/// A cluster that has a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningCluster {
    /// Its ID. It differs from the one asked about if that was restored or recovered.
    pub id: String,
    /// Peer address of a member.
    pub address: String,
}

enum Answer {
    Runs(String),
    /// It has the member's key, and is of a release that cannot tell.
    Unknown,
    No,
}

/// Asks `members`, except those at the addresses `skipped`.
pub async fn running_cluster(
    tls: &PeerTls,
    cluster_id: &str,
    members: &[Member],
    skipped: &[String],
) -> Option<RunningCluster> {
    let asked = Vec::from_iter(
        members
            .iter()
            .filter(|member| !skipped.contains(&member.peer_address)),
    );
    let answers = join_all(asked.iter().map(|member| async move {
        let answer = tokio::time::timeout(LIMIT, ask(tls, cluster_id, member)).await;
        (member, answer.unwrap_or(Answer::No))
    }))
    .await;
    let votes =
        |member: &Member| !matches!(member.wanted(), MemberRole::Learner | MemberRole::Leaving);
    let (voters, mut unknown) = (members.iter().filter(|member| votes(member)).count(), 0);
    for (member, answer) in answers {
        let id = match answer {
            Answer::Runs(id) => id,
            Answer::Unknown if votes(member) && 2 * (unknown + 1) > voters => cluster_id.to_owned(),
            Answer::Unknown => {
                unknown += usize::from(votes(member));
                continue;
            }
            Answer::No => continue,
        };
        return Some(RunningCluster {
            id,
            address: member.peer_address.clone(),
        });
    }
    None
}

async fn ask(tls: &PeerTls, cluster_id: &str, member: &Member) -> Answer {
    let Ok((mut client, connection)) = connect(tls, &member.peer_address).await else {
        return Answer::No;
    };
    let is_member = connection.remote_spki_sha256().as_slice() == member.spki_sha256;
    match client
        .probe(ProbeRequest {
            cluster_id: cluster_id.to_owned(),
        })
        .await
    {
        Ok(answer) if !answer.get_ref().running_cluster_id.is_empty() => {
            Answer::Runs(answer.into_inner().running_cluster_id)
        }
        Err(status) if status.code() == Code::Unimplemented && is_member => Answer::Unknown,
        _ => Answer::No,
    }
}
