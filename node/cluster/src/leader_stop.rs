//! Replaces a leader whose process has ended, without waiting for the election timeout.
//!
//! The evidence is that the leader's stream to this node was closed, and that its port then refuses a
//! connection. A leader that is slow, suspended or far away gives no such evidence, and neither does a
//! machine without power. A firewall can imitate it. So a voter gives up only its own lease, and an
//! election still needs the pre-votes of a majority, each of which has given up its lease too.
//!
//! The lease only prevents needless elections, and nothing that is read or written depends on it: a read
//! barrier needs acknowledgements of a heartbeat that was sent after it began, and a voter that has voted
//! in a later term sends none.
//!
//! openraft does not renew a lease in the term in which it was given up. If the leader is heard again, this
//! module keeps the lease in its place.

use std::sync::Mutex;
use std::time::Duration;

use chancery_base::lock;
use chancery_raft_store::Types;
use chancery_raft_store::types::Vote;
use openraft::error::Fatal;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::Consensus;

/// Pauses before the attempts to connect. A process that ends may close its port after its connections.
const PROBE_PAUSES_MS: [u64; 3] = [0, 10, 40];
/// The voters ask for pre-votes in turns, so that they do not compete. This many turns take as long as the
/// interval of heartbeats.
const TURNS_PER_HEARTBEAT: u32 = 3;

/// What this node knows about the end of a leader's process.
#[derive(Default)]
pub(super) struct LeaderStop {
    /// The latest stream of a leader that was closed.
    closed: watch::Sender<Option<Closed>>,
    /// The latest one for which this node gave up its lease.
    given_up: Mutex<Option<Closed>>,
}

/// The end of a stream from the leader with this `vote`.
#[derive(Clone, Copy)]
struct Closed {
    vote: Vote,
    at: Instant,
}

impl Consensus {
    /// Records that a stream from `node` to this node has ended.
    pub(super) fn stream_closed(&self, node: u64) {
        let (vote, at) = (self.stored_vote(), Instant::now());
        if vote.committed && vote.leader_id.node_id == node && node != self.me() {
            let stop = &self.inner.leader_stop;
            stop.closed.send_replace(Some(Closed { vote, at }));
        }
    }

    /// Whether this node must refuse a vote to `candidate`, because it has heard from the leader again after
    /// it gave up the lease. As in openraft, a lease does not hold against the leader itself.
    pub(super) fn has_renewed_lease(&self, candidate: u64) -> bool {
        let Some(Closed { vote, at }) = *lock(&self.inner.leader_stop.given_up) else {
            return false;
        };
        let timers = &self.inner.timers;
        let heard = timers.heard_after(at);
        heard.is_some_and(|heard| Instant::now() <= heard + timers.lease())
            && vote == self.stored_vote()
            && vote.leader_id.node_id != candidate
    }

    /// Acts on the closed streams of leaders, until the Raft core ends.
    pub(super) async fn watch_leader_stop(self) {
        let mut streams = self.inner.leader_stop.closed.subscribe();
        let watch = async {
            while streams.changed().await.is_ok() {
                let closed = *streams.borrow_and_update();
                if let Some(closed) = closed
                    && self.has_stopped(closed).await
                    && self.replace_leader(closed).await.is_err()
                {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = watch => {}
            () = self.core_ended() => {}
        }
    }

    /// Whether there is new evidence that the leader's process has ended.
    async fn has_stopped(&self, closed: Closed) -> bool {
        // A leader has several streams.
        let given_up = *lock(&self.inner.leader_stop.given_up);
        if given_up.is_some_and(|before| before.vote == closed.vote && self.is_silent(before)) {
            return false;
        }
        for pause in PROBE_PAUSES_MS {
            sleep(Duration::from_millis(pause)).await;
            if !self.is_silent(closed) {
                return false;
            }
            if self.is_refused(closed).await {
                return self.is_silent(closed);
            }
        }
        false
    }

    /// Whether this node still follows that leader, and has not heard from it since.
    fn is_silent(&self, closed: Closed) -> bool {
        self.stored_vote() == closed.vote && self.inner.timers.heard_after(closed.at).is_none()
    }

    async fn is_refused(&self, closed: Closed) -> bool {
        let (leader, limit) = (closed.vote.leader_id.node_id, self.inner.timers.lease());
        let peers = &self.inner.network.peers;
        peers.refuses_connection(leader, limit).await
    }

    /// Gives up the lease, and asks for pre-votes in this node's turns until the election timeout is near.
    async fn replace_leader(&self, closed: Closed) -> Result<(), Fatal<Types>> {
        let (raft, timers) = (&self.inner.raft, &self.inner.timers);
        let leader = closed.vote.leader_id.node_id;
        *lock(&self.inner.leader_stop.given_up) = Some(closed);
        // A transfer to any other node than this one only ends the lease, and only that of this vote.
        let end_lease = TransferLeaderRequest::<Types>::new(closed.vote, leader, None);
        let _ = raft.handle_transfer_leader(end_lease).await?;
        tracing::info!(
            leader,
            "the leader has closed its connection and refuses new ones; not waiting for the election timeout"
        );
        let (mut voters, _) = self.voters_and_learners();
        voters.retain(|id| *id != leader);
        let (first, round) = turns(self.me(), &voters);
        let (began, turn) = (Instant::now(), self.heartbeat() / TURNS_PER_HEARTBEAT);
        // A voter with a slow disk lets the others go first.
        let mut due = began + first * turn + self.inner.writes.expected();
        while due < began + timers.lease() {
            sleep_until(due).await;
            // A firewall may have rejected everybody for a moment.
            if !self.is_refused(closed).await {
                break;
            }
            // The stored vote does not show an election until it is on disk.
            let vote = raft.with_raft_state(|state| *state.vote_ref()).await?;
            if vote != closed.vote || !self.is_silent(closed) {
                break;
            }
            if timers.is_candidate() {
                raft.trigger().elect(true).await?;
            }
            due = Instant::now() + round * turn;
        }
        Ok(())
    }
}

/// The first turn of `me` among the remaining `voters`, from 1, and the number of turns until its next.
/// Nobody has turn 0, in which the others find their own evidence. The highest id goes first, because it wins
/// among the candidates of one term.
fn turns(me: u64, voters: &[u64]) -> (u32, u32) {
    let count = |voters: usize| u32::try_from(voters).unwrap_or(u32::MAX);
    let ahead = voters.iter().filter(|id| **id > me).count();
    (count(ahead + 1), count(voters.len().max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_of_voters_never_coincide() {
        let voters = [2, 3, 7, 9];
        let all = voters.map(|me| turns(me, &voters));
        assert_eq!(all, [(4, 4), (3, 4), (2, 4), (1, 4)]);
    }
}
