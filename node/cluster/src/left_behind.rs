//! Detects that the cluster was restored or recovered without this node.
//!
//! A restore or a recovery starts a new epoch of a cluster, with another cluster id and other keys.
//! To a node of the old epoch this looks like a lost quorum. So while it reaches no quorum, it asks
//! the peers of its configured list and the addresses of the other members which cluster they belong
//! to. While there is a quorum, nobody is asked.
//!
//! Listed peers prove the shared secret. The others have new keys, and cannot prove anything. A false
//! answer only stops a node that has no quorum, and changes none of its data.

use std::time::Duration;

use chancery_base::environment::until_next;
use chancery_raft_store::model::Member;
use chancery_transport::PeerTls;

use super::formation::{Plan, running_cluster, say_hello};
use super::{Barriers, Consensus};

/// Interval of these requests while there is no quorum.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// The requests begin after this time without a quorum.
const UNHEARD: Duration = Duration::from_secs(3);

/// The cluster continues without this node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node belongs to cluster {ours}, which was restored or recovered as cluster {theirs}; {peer} is a member of \
     the new cluster. If chancery status confirms that there, the node cannot return with this data \
     directory: run chancery cluster rejoin -yes and let the node join again under a new id"
)]
pub struct LeftBehind {
    /// Cluster id of this node.
    pub ours: String,
    /// Address of the peer that reported it.
    pub peer: String,
    /// Cluster id of that peer.
    pub theirs: String,
}

/// Returns when this node was left behind. It must then stop, because it misses the locks of the new cluster.
pub async fn left_behind(
    consensus: Consensus,
    barriers: Barriers,
    plan: Plan,
    tls: PeerTls,
) -> LeftBehind {
    loop {
        tokio::time::sleep(until_next(&**consensus.clock(), ASK_EVERY)).await;
        // Only a barrier proves a quorum: a restarted leader believes at first that it leads.
        if barriers.age().is_some_and(|age| age <= UNHEARD) {
            continue;
        }
        for peer in plan.peers.iter().filter(|p| **p != plan.own) {
            if let Some(found) = ask(&consensus, &plan, &tls, peer).await {
                return found;
            }
        }
        if let Some(found) = ask_unlisted(&consensus, &plan, &tls).await {
            return found;
        }
    }
}

/// Asks the members that have joined with an invitation or a token.
async fn ask_unlisted(consensus: &Consensus, plan: &Plan, tls: &PeerTls) -> Option<LeftBehind> {
    let members = {
        let state = consensus.registry().read();
        let is_asked =
            |node: u64| node != consensus.me() && !state.rotations().stolen_nodes.contains(&node);
        Vec::from_iter(
            state
                .members()
                .filter(|member| is_asked(member.node_id))
                .map(|member| Member::clone(member)),
        )
    };
    let ours = consensus.cluster_id();
    let running = running_cluster(tls, ours, &members, &plan.peers).await?;
    (running.id != ours).then(|| LeftBehind {
        ours: ours.to_owned(),
        peer: running.address,
        theirs: format!("{:.64}", chancery_base::printable(&running.id)),
    })
}

async fn ask(consensus: &Consensus, plan: &Plan, tls: &PeerTls, peer: &str) -> Option<LeftBehind> {
    let answer = say_hello(plan, tls, peer).await.ok()?;
    let ours = consensus.cluster_id();
    let follows = answer.past_cluster_ids.iter().any(|past| past == ours);
    (follows && answer.cluster_id != ours).then(|| LeftBehind {
        ours: ours.to_owned(),
        peer: peer.to_owned(),
        theirs: answer.cluster_id,
    })
}
