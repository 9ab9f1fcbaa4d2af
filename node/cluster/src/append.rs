//! The leader's side of a write: checks proposals, sets their time, and appends them to the log.

use chancery_api::chancery::peer::v1 as wire;
use chancery_raft_store::codec;
use chancery_raft_store::command::{AttestAgent, Command, Proposal, RenewAgent, VoterClock};
use futures::StreamExt as _;
use openraft::error::{ClientWriteError, Fatal};
use openraft::raft::WriteOption;
use tokio::sync::{Semaphore, oneshot};

use super::group_commit::{Grouping, Queue, is_of_host};
use super::propose::{Attempt, ProposeError};
use super::{Consensus, fatal, time};

/// A proposal that waits for its group.
pub(super) struct Append {
    proposal: Proposal,
    answer: oneshot::Sender<Result<Attempt, ProposeError>>,
}

impl Consensus {
    /// Writes through this node's Raft, if it leads.
    pub(super) async fn write_here(&self, proposal: Proposal) -> Result<Attempt, ProposeError> {
        let (answer, wait) = oneshot::channel();
        self.inner.appends.send(Append { proposal, answer }).await;
        let stopped = |_| Err(ProposeError::Stopped("its Raft core has ended".into()));
        wait.await.unwrap_or_else(stopped)
    }

    /// Writes a batch that another node forwarded. What this node cannot write itself is refused,
    /// never forwarded again.
    pub(super) async fn write_forwarded(
        &self,
        from: u64,
        proposals: Vec<Vec<u8>>,
    ) -> wire::ForwardResponse {
        use wire::forward_result::Result as Answer;
        let one = |bytes: Vec<u8>| async move {
            let proposal = match codec::decode_proposal(&bytes) {
                // A node may report only about itself.
                Ok(proposal) if reports_about_another(&proposal, from) => {
                    return (
                        Answer::Refused("the command reports about another node".into()),
                        0,
                    );
                }
                Ok(proposal) if proposal.request.is_some_and(|r| r.node == from) => proposal,
                Ok(_) => return (Answer::Refused("request id of another node".into()), 0),
                Err(error) => return (Answer::Refused(error.to_string()), 0),
            };
            match self.write_here(proposal).await {
                Ok(Attempt::Done(outcome, index)) => {
                    (Answer::Outcome(codec::encode_outcome(&outcome)), index)
                }
                Ok(Attempt::Refused) => (Answer::Refused("this node does not lead".into()), 0),
                Ok(Attempt::NoRoom(why)) => (Answer::NoRoom(why), 0),
                Ok(Attempt::Unknown) => (Answer::Unknown("leadership changed".into()), 0),
                Err(error) => (Answer::Unknown(error.to_string()), 0),
            }
        };
        let answers = futures::future::join_all(proposals.into_iter().map(one)).await;
        wire::ForwardResponse {
            results: answers
                .into_iter()
                .map(|(result, log_index)| wire::ForwardResult {
                    result: Some(result),
                    log_index,
                })
                .collect(),
            leader_hint: self.leadership().leader,
        }
    }

    /// Appends the proposals of [`Consensus::write_here`] in groups, until the Raft core ends.
    pub(super) async fn run_appends(self, queue: Queue<Append>) {
        let grouping = Grouping {
            // The callers, who wait for their answers, limit them.
            groups_max: Semaphore::MAX_PERMITS,
            is_leader: true,
            // openraft splits a group into messages.
            bytes: |_| 0,
            is_of_host: |append: &Append| is_of_host(&append.proposal),
        };
        let append = grouping.run(queue, |group| Box::pin(self.clone().append(group)));
        tokio::select! {
            biased;
            () = append => {}
            () = self.core_ended() => {}
        }
    }

    /// Answers the proposals that the leader's disk cannot take, and returns the others.
    fn check_disk(&self, group: Vec<Append>) -> Vec<Append> {
        if !self.is_leader() {
            return group;
        }
        let disk = &self.inner.disk;
        let (no_room, is_stalled) = (disk.no_room(), disk.is_stalled());
        let check = |append: Append| {
            let short = match &append.proposal.command {
                Some(command) if command.is_vital() => disk.no_room_at_all(),
                _ => no_room.clone(),
            };
            let attempt = match short {
                Some(why) => Attempt::NoRoom(format!("node {}: {why}", self.me())),
                None if is_stalled => Attempt::Refused,
                None => return Some(append),
            };
            // The caller may have stopped waiting.
            let _ = append.answer.send(Ok(attempt));
            None
        };
        group.into_iter().filter_map(check).collect()
    }

    async fn append(self, group: Vec<Append>) {
        let group = self.check_disk(group);
        let (time_ms, clocks) = self.stamp().await;
        let running = self.running_time(self.registry().read().cluster());
        let stamped = |append: Append| {
            let proposal = Proposal {
                time_ms,
                running_ms: running.0,
                clocks: clocks.clone(),
                ..append.proposal
            };
            (proposal, append.answer)
        };
        let awaited = group.into_iter().filter(|one| !one.answer.is_closed());
        let (proposals, answers): (Vec<_>, Vec<_>) = awaited.map(stamped).unzip();
        if proposals.is_empty() {
            return;
        }
        let raft = &self.inner.raft;
        let mut results = raft
            .client_write_many(proposals, WriteOption::default())
            .await;
        for answer in answers {
            let result = match &mut results {
                Ok(results) => results.next().await.unwrap_or(Err(Fatal::Stopped)),
                Err(error) => Err(error.clone()),
            };
            let attempt = match result {
                Ok(Ok(done)) => Ok(Attempt::Done(Box::new(done.response), done.log_id.index)),
                Ok(Err(ClientWriteError::ForwardToLeader(_))) => Ok(Attempt::Refused),
                Ok(Err(_)) => Ok(Attempt::Unknown),
                Err(error) => {
                    let cause = fatal::cause(&error);
                    results = Err(error);
                    Err(ProposeError::Stopped(cause))
                }
            };
            // The caller may have stopped waiting.
            let _ = answer.send(attempt);
        }
    }

    /// The time of proposals, and the evidence for a large step: this node's clock if it agrees with
    /// the voters' clocks. With the time 0, a command gets the time of the one before it.
    async fn stamp(&self) -> (i64, Vec<VoterClock>) {
        if !self.inner.voter_time.agrees(&**self.clock()).await {
            return (0, Vec::new());
        }
        let now = self.clock().now_unix_ms();
        let (is_founded, before) = {
            let state = self.registry().read();
            (state.cluster().is_founded(), state.cluster().clock_ms)
        };
        if !is_founded || before <= 0 {
            return (now, Vec::new());
        }
        let clocks = time::clock_evidence(now.saturating_sub(before), || {
            let boot_ms = time::boot_ms(&**self.clock());
            let told = |(id, less_boot): (&u64, &i64)| VoterClock {
                node_id: *id,
                clock_ms: less_boot.saturating_add(boot_ms),
            };
            self.voters_clocks().iter().map(told).collect()
        });
        (now, clocks)
    }
}

/// Whether a forwarded command reports about a node other than its sender.
fn reports_about_another(proposal: &Proposal, from: u64) -> bool {
    let node = match &proposal.command {
        Some(Command::AnnounceMember(c)) => c.node_id,
        Some(Command::RecordServerSvid(c)) => c.node_id,
        Some(Command::RecordCheckpoints(c)) => c.node_id,
        Some(Command::ProveAuthority(c)) => c.node_id,
        Some(Command::BeginKey(c)) => c.node_id,
        Some(Command::ClaimLogin(c)) => c.node_id,
        Some(Command::SettleLogin(c)) => c.node_id,
        Some(Command::NoteHolders(c)) => c.node_id,
        Some(Command::ClaimQuota(c)) => c.node_id,
        Some(
            Command::AttestAgent(AttestAgent {
                holder: Some(c), ..
            })
            | Command::AttestNewAgent(AttestAgent {
                holder: Some(c), ..
            }),
        ) => c.node_id,
        Some(Command::RenewAgent(RenewAgent {
            holder: Some(c), ..
        })) => c.node_id,
        _ => from,
    };
    node != from
}
