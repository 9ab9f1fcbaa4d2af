//! The nodes of a cluster that is to be replaced agree on when one of them recovers or restores it.
//!
//! A node of that cluster does not start consensus: it stands by. One node is named. It begins the
//! new cluster after every other node has answered that it is new, or stands by for the same
//! recovery. So no part of the old cluster still serves, and no second node begins a cluster. The
//! others keep their data until the new cluster answers.

use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::hello_response::State;
use chancery_transport::{PeerTls, TcpPort};

use super::admission::NonMember;
use super::{FormationError, Plan, Problem, ROUND_PAUSE, TELL_EVERY, answering, say_hello};
use crate::progress::{Progress, Waiting, list};

/// The recovery that a node stands by for.
#[derive(Clone, Debug)]
pub struct Standby {
    /// The cluster to replace. This node belongs to it, or has no data.
    pub cluster_id: String,
    /// Peer address of the node that begins the new cluster.
    pub node: String,
    /// Peer addresses of all nodes.
    pub peers: Vec<String>,
    /// This node has no data, so it joins any other cluster that its peers have.
    pub is_empty: bool,
}

/// What a node that stood by does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// It begins the new cluster.
    Begin,
    /// It sets its data aside and joins the new cluster.
    Join,
}

/// Answers the other nodes on `port`, and asks them until this node can continue. `missing` returns
/// what the named node lacks to begin the new cluster.
///
/// # Errors
/// No retry can succeed.
pub async fn stand_by(
    plan: &Plan,
    tls: &PeerTls,
    port: TcpPort,
    standby: &Standby,
    missing: impl Fn() -> Option<String>,
    progress: &Progress,
) -> Result<Next, FormationError> {
    let service = NonMember {
        plan: plan.clone(),
        standby: Some(standby.clone()),
    };
    let wait = async {
        let mut round = 0u32;
        loop {
            let mut waiting_for = Vec::new();
            for peer in standby.peers.iter().filter(|peer| **peer != plan.own) {
                let why = match say_hello(plan, tls, peer).await {
                    Ok(answer) if standby.is_replaced(peer, &answer) => return Ok(Next::Join),
                    Ok(answer) => standby.obstacle(peer, &answer),
                    Err(Problem::Passing(why)) => Some(why),
                    Err(Problem::Final(error)) => return Err(error),
                };
                let peer = peer.clone();
                waiting_for.extend(why.map(|why| Waiting { peer, why }));
            }
            if plan.own == standby.node {
                let peer = plan.own.clone();
                waiting_for.extend(missing().map(|why| Waiting { peer, why }));
                if waiting_for.is_empty() {
                    return Ok(Next::Begin);
                }
            }
            progress.note(&waiting_for);
            if round % TELL_EVERY == TELL_EVERY - 1 {
                tracing::info!(peers = list(&waiting_for), "waiting for the recovery");
            }
            round = round.wrapping_add(1);
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    };
    answering(service, tls, port, wait).await
}

impl Standby {
    /// Whether `peer` is a member of the cluster that replaces the old one.
    fn is_replaced(&self, peer: &str, answer: &wire::HelloResponse) -> bool {
        let past = &answer.past_cluster_ids;
        // A backup may be of any cluster, so a restored cluster need not know the one it replaces.
        let follows = self.is_empty
            || past.contains(&self.cluster_id)
            || peer == self.node && !past.is_empty();
        answer.state() == State::Member && answer.cluster_id != self.cluster_id && follows
    }

    /// Why this node has to wait for `peer`.
    fn obstacle(&self, peer: &str, answer: &wire::HelloResponse) -> Option<String> {
        let cluster = &answer.cluster_id;
        let is_same = *cluster == self.cluster_id && answer.recovery_node == self.node;
        Some(match answer.state() {
            State::Pristine if peer == self.node => {
                "recovery.node names it, but it has no data; name another node".to_owned()
            }
            State::StandingBy if is_same && peer == self.node => {
                "it has not begun the new cluster yet".to_owned()
            }
            State::Pristine => return None,
            State::StandingBy if is_same => return None,
            State::StandingBy => "its [recovery] differs; restart it with the same one".to_owned(),
            State::Member if *cluster == self.cluster_id => {
                "it still runs the old cluster; restart it with [recovery]".to_owned()
            }
            State::Member => format!(
                "it is a member of cluster {cluster}; remove the data of the cluster that you give up"
            ),
            State::Unspecified => "it did not report its state".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standby() -> Standby {
        Standby {
            cluster_id: "old".into(),
            node: "a:1".into(),
            peers: Vec::new(),
            is_empty: false,
        }
    }

    fn answer(state: State, cluster: &str, past: &[&str], node: &str) -> wire::HelloResponse {
        wire::HelloResponse {
            state: state.into(),
            cluster_id: cluster.into(),
            past_cluster_ids: past.iter().map(|id| (*id).to_owned()).collect(),
            recovery_node: node.into(),
            ..wire::HelloResponse::default()
        }
    }

    #[test]
    fn obstacle_is_none_only_for_new_nodes_and_the_same_recovery() {
        for (answer, may_begin) in [
            (answer(State::Pristine, "", &[], ""), true),
            (answer(State::StandingBy, "old", &[], "a:1"), true),
            (answer(State::StandingBy, "old", &[], "b:1"), false),
            (answer(State::StandingBy, "other", &[], "a:1"), false),
            (answer(State::Member, "old", &[], ""), false),
            (answer(State::Member, "other", &["older"], ""), false),
            (answer(State::Unspecified, "", &[], ""), false),
        ] {
            let obstacle = standby().obstacle("b:1", &answer);
            assert_eq!(obstacle.is_none(), may_begin, "{answer:?}");
        }
    }

    #[test]
    fn is_replaced_needs_a_successor_or_the_restored_named_node() {
        for (peer, cluster, past, is_replaced) in [
            ("b:1", "new", &["old"][..], true),
            ("a:1", "new", &["saved"], true),
            ("b:1", "new", &["saved"], false),
            ("a:1", "other", &[], false),
            ("a:1", "old", &["older"], false),
        ] {
            let answer = answer(State::Member, cluster, past, "");
            let found = standby().is_replaced(peer, &answer);
            assert_eq!(found, is_replaced, "{peer}: {answer:?}");
        }
    }
}
