//! Accepts a proof token once in the whole cluster: the leader decides.
//!
//! The leader keeps in memory the proofs that expire within [`TTL_SECONDS`], the usual lifetime. The
//! next leader does not know them, so it refuses all that expire within that time from the start of
//! its term. A proof does not say when it was signed, so that rule would miss those that live longer.
//! The leader writes them to the log.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::chancery::peer::v1::Target;
use chancery_api::chancery::swarm::v1 as api;
use chancery_api::chancery::swarm::v1::swarm_peer_client::SwarmPeerClient;
use chancery_cluster::Leadership;
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::wpt::TTL_SECONDS;
use chancery_raft_store::command::UseProof;
use chancery_raft_store::{Actor, Command, Refusal};
use chancery_transport::pushback;
use chancery_web::federation::MemberLink;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Most proofs in the leader's memory. Beyond that it refuses the oldest, and forgets them.
const IN_MEMORY_MAX: usize = 200_000;

/// Most proofs in the replicated state.
const RECORDED_MAX: usize = 100_000;

/// Seconds by which the last leader's clock may have been ahead: nodes beyond that do not sign.
const CLOCK_AHEAD_MAX: i64 = 10;

/// Time limit of the check.
const LIMIT: Duration = Duration::from_secs(3);

/// When a client should try again with a new proof.
const RETRY_AFTER: Duration = Duration::from_millis(500);

pub(super) struct SingleUse {
    state: StateHandle,
    members: MemberLink,
    /// The last term in which this node led.
    term: Mutex<Option<Term>>,
    /// The connection to the last leader that was asked.
    connection: Mutex<Option<(Peer, Channel)>>,
}

/// Address and pinned key of a member.
type Peer = (String, [u8; 32]);

impl SingleUse {
    pub(super) fn new(state: StateHandle, members: MemberLink) -> Self {
        Self {
            state,
            members,
            term: Mutex::default(),
            connection: Mutex::default(),
        }
    }

    /// Notes when each term of this node begins. Never returns.
    pub(super) async fn run(&self) {
        let consensus = self.state.consensus();
        let begin = || async {
            let (leadership, now) = (consensus.leadership(), self.now());
            let last_write = self.state.local().cluster().clock_ms.div_euclid(1_000);
            let began = last_write.clamp(now, now + CLOCK_AHEAD_MAX);
            *self.term() = Some(Term::new(leadership, began));
        };
        consensus.clone().while_leader(begin).await;
    }

    /// Uses a proof up.
    ///
    /// # Errors
    /// UNAUTHENTICATED if it was used before; UNAVAILABLE if that is not known.
    pub(super) async fn check(&self, proof: UseProof) -> Result<(), Status> {
        let answer = tokio::time::timeout(LIMIT, self.ask_leader(proof)).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::unavailable("it did not answer")));
        answer.map_err(|status| match status.code() {
            Code::AlreadyExists => used_before(),
            _ => {
                let text = format!(
                    "the leader cannot confirm that the proof token is new: {}; try again with a new one",
                    status.message()
                );
                pushback::with_pause(Status::unavailable(text), RETRY_AFTER)
            }
        })
    }

    /// The leader's side of [`Self::check`]. ALREADY_EXISTS if the proof was used before.
    pub(super) async fn decide(&self, proof: UseProof) -> Result<(), Status> {
        let (consensus, now) = (self.state.consensus(), self.now());
        let digest = proof.digest.as_slice().try_into();
        let digest = digest.map_err(|_| Status::invalid_argument("digest must have 16 bytes"))?;
        let (key, leadership) = ((proof.expires_at, digest), consensus.leadership());
        self.in_term(leadership, |term| term.insert(key, now))??;
        if proof.expires_at > now + TTL_SECONDS {
            // Until the log has it, the copy in memory refuses it.
            let recorded = self.record(proof, now).await;
            self.in_term(leadership, |term| term.seen.remove(&key))?;
            return recorded;
        }
        // Without a quorum, another node may lead by now and accept the proof too.
        let barrier = self.state.barrier(LIMIT).await;
        barrier.map_err(|_| Status::unavailable("it has no quorum"))?;
        if consensus.leadership() != leadership {
            return Err(leader_changed());
        }
        match self.state.local().swarms().is_proof_used(&proof) {
            true => Err(known()),
            false => Ok(()),
        }
    }

    async fn record(&self, proof: UseProof, now: i64) -> Result<(), Status> {
        {
            let directory = self.state.local();
            let swarms = directory.swarms();
            if swarms.is_proof_used(&proof) {
                return Err(known());
            }
            if swarms.used_proof_count() >= RECORDED_MAX && !swarms.has_ended_proof(now) {
                return Err(too_many_long_lived());
            }
        }
        match self
            .state
            .write(&Actor::automatic(), Command::UseProof(proof))
            .await?
            .refusal()
        {
            Refusal::None => Ok(()),
            Refusal::AlreadyExists => Err(known()),
            refusal => Err(Status::unavailable(format!(
                "its write was refused ({refusal:?})"
            ))),
        }
    }

    async fn ask_leader(&self, proof: UseProof) -> Result<(), Status> {
        let consensus = self.state.consensus();
        let no_leader = || Status::unavailable("no leader is known");
        let leader = consensus.leadership().leader.ok_or_else(no_leader)?;
        if leader == consensus.me() {
            return self.decide(proof).await;
        }
        let channel = self.channel(self.members.keys.find(leader).ok_or_else(no_leader)?);
        let request = api::UseProofRequest {
            target: Some(Target {
                cluster_id: consensus.cluster_id().to_owned(),
                to: leader,
                from: consensus.me(),
                ..Target::default()
            }),
            digest: proof.digest,
            expires_at: proof.expires_at,
        };
        match SwarmPeerClient::new(channel).use_proof(request).await {
            Ok(_) => Ok(()),
            // The caller must not learn the details of the connection between the nodes.
            Err(status) if std::error::Error::source(&status).is_some() => {
                Err(Status::unavailable("it is unreachable"))
            }
            Err(status) => Err(status),
        }
    }

    fn channel(&self, peer: Peer) -> Channel {
        let mut cached = self
            .connection
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        cached.take_if(|(known, _)| *known != peer);
        let connect = || (peer.clone(), self.members.tls.channel(&peer.0, peer.1));
        cached.get_or_insert_with(connect).1.clone()
    }

    /// Runs `action` if this node is the leader of `leadership`.
    fn in_term<T>(
        &self,
        leadership: Leadership,
        action: impl FnOnce(&mut Term) -> T,
    ) -> Result<T, Status> {
        let leads = leadership.leader == Some(self.state.consensus().me());
        let mut term = self.term();
        let term = term
            .as_mut()
            .filter(|t| leads && t.leadership == leadership);
        term.map(action).ok_or_else(leader_changed)
    }

    fn term(&self) -> MutexGuard<'_, Option<Term>> {
        self.term.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> i64 {
        let clock = self.state.consensus().clock();
        clock.now_unix_ms().div_euclid(1_000)
    }
}

/// What a leader remembers.
struct Term {
    leadership: Leadership,
    /// A proof that expires by this Unix second may have been used, even if `seen` lacks it.
    unknown_until: i64,
    /// Expiry and digest.
    seen: BTreeSet<(i64, [u8; 16])>,
}

impl Term {
    /// A term that began at the Unix second `began`.
    fn new(leadership: Leadership, began: i64) -> Self {
        Self {
            leadership,
            unknown_until: began + TTL_SECONDS,
            seen: BTreeSet::new(),
        }
    }

    fn insert(&mut self, proof: (i64, [u8; 16]), now: i64) -> Result<(), Status> {
        while let Some(&(expires_at, _)) = self.seen.first()
            && (expires_at <= now || self.seen.len() >= IN_MEMORY_MAX)
        {
            self.seen.pop_first();
            self.unknown_until = self.unknown_until.max(expires_at);
        }
        // Long-lived proofs are forgotten last, so they must not push out all others.
        if proof.0 > now + TTL_SECONDS && self.seen.len() >= IN_MEMORY_MAX / 2 {
            return Err(too_many_long_lived());
        }
        if proof.0 <= self.unknown_until.max(now) {
            return Err(Status::unavailable(
                "the proof may have been used before this leader began to record proofs",
            ));
        }
        self.seen.insert(proof).then_some(()).ok_or_else(known)
    }
}

/// The error for the second use of a proof.
pub(super) fn used_before() -> Status {
    Status::unauthenticated("invalid proof token: it was used before; sign a new one for each call")
}

fn too_many_long_lived() -> Status {
    Status::unavailable(format!(
        "it has no room for long-lived proofs; let them expire after {TTL_SECONDS} s, and check the \
         client's clock"
    ))
}

fn known() -> Status {
    Status::already_exists("the proof token was used before")
}

fn leader_changed() -> Status {
    Status::unavailable("it has changed")
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGAN: i64 = 1_000;

    fn term() -> Term {
        let leader = Some(1);
        Term::new(Leadership { term: 1, leader }, BEGAN)
    }

    fn insert(term: &mut Term, signed_at: i64, number: usize, now: i64) -> Code {
        let proof = (signed_at + TTL_SECONDS, (number as u128).to_be_bytes());
        term.insert(proof, now)
            .map_or_else(|e| e.code(), |()| Code::Ok)
    }

    #[test]
    fn insert_proof_of_an_earlier_term_or_a_second_time_is_refused() {
        let term = &mut term();
        assert_eq!(insert(term, BEGAN, 0, BEGAN + 1), Code::Unavailable);
        assert_eq!(insert(term, BEGAN + 1, 0, BEGAN + 1), Code::Ok);
        assert_eq!(insert(term, BEGAN + 1, 0, BEGAN + 2), Code::AlreadyExists);
        assert_eq!(insert(term, BEGAN + 61, 1, BEGAN + 61), Code::Ok);
        assert_eq!(term.seen.len(), 1, "the first has expired");
        // The clock steps back.
        assert_eq!(insert(term, BEGAN + 1, 0, BEGAN + 2), Code::Unavailable);
    }

    #[test]
    fn insert_after_a_flood_refuses_the_proofs_that_it_forgot() {
        let (term, now) = (&mut term(), BEGAN + 2);
        assert_eq!(insert(term, BEGAN + 1, 0, now), Code::Ok);
        for number in 1..=IN_MEMORY_MAX {
            assert_eq!(insert(term, now, number, now), Code::Ok);
        }
        assert_eq!(term.seen.len(), IN_MEMORY_MAX);
        assert_eq!(insert(term, BEGAN + 1, 0, now), Code::Unavailable);
        assert_eq!(insert(term, now + 200, 0, now), Code::Unavailable);
        assert_eq!(insert(term, now + 1, 0, now + 1), Code::Ok);
    }
}
