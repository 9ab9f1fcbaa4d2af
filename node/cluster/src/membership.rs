//! Membership changes: the leader changes Raft's membership until it matches the members' records.
//!
//! [`plan`] is a pure function that compares both and returns the next step. The leader carries it
//! out. If it loses leadership, the next leader plans again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_base::environment::until_next;
use chancery_raft_store::apply::member::VOTERS_MAX;
use chancery_raft_store::command::{ChangeMembers, Command, Proposal, RemoveMember};
use chancery_raft_store::model::MemberRole;
use chancery_raft_store::types::PeerNode;
use chancery_raft_store::{Change, ChangeKind, migrate};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use super::Consensus;
use super::status::Members;

/// Planning interval while Raft's membership differs from the records.
const INTERVAL: Duration = Duration::from_millis(200);
/// Planning interval otherwise. Changes of records trigger it as well.
const SETTLED_INTERVAL: Duration = Duration::from_secs(1);
/// A learner at most this many log entries behind has caught up.
const CAUGHT_UP: u64 = 100;
/// Time limit of a step; then it is planned again. A proposal from an earlier term of this leader
/// may never get an answer.
const STEP_LIMIT: Duration = Duration::from_secs(5);
/// How long membership changes wait for a new member's snapshot.
const SNAPSHOT_LIMIT: Duration = Duration::from_secs(60);
/// A new member applies a shorter log in about a second, so no snapshot is taken for it.
const LOG_BYTES_MIN: u64 = 4 << 20;

/// Input of [`plan`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanInput {
    /// This node, which leads.
    pub me: u64,
    /// Members by their records.
    pub members: BTreeMap<u64, MemberRecord>,
    /// Addresses in the founding list; empty after the first change of members.
    pub founding: BTreeSet<String>,
    /// Raft's voters.
    pub voters: BTreeSet<u64>,
    /// Raft's learners.
    pub learners: BTreeSet<u64>,
    /// Target of a joint change under way; empty if there is none.
    pub joint_target: BTreeSet<u64>,
    /// Members that have caught up with the leader.
    pub caught_up: BTreeSet<u64>,
    /// Reachable members, and this node.
    pub reachable: BTreeSet<u64>,
}

/// A member's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRecord {
    /// host:port for peers.
    pub address: String,
    /// Intended role.
    pub role: MemberRole,
    /// Becomes a voter automatically.
    pub auto_promote: bool,
    /// Id of the member that it replaces; 0 if none.
    pub replaces: u64,
}

/// A step towards the intended membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start replication to an admitted node.
    AddLearner(u64, String),
    /// Make these the voters, by a joint change unless all old and new majorities overlap.
    Vote(BTreeSet<u64>),
    /// Hand leadership to one of these voters: this node will not be a voter.
    HandOver(BTreeSet<u64>),
    /// Stop replication to a leaving node.
    DropLearner(u64),
    /// Record an automatic change of roles.
    Change(ChangeMembers),
    /// Delete the record of a node that has left.
    Forget(u64),
}

impl PlanInput {
    /// Whether Raft's membership matches the records and no learner waits for promotion.
    fn is_settled(&self) -> bool {
        let is_settled = |(id, member): (&u64, &MemberRecord)| match member.role {
            MemberRole::Learner => self.learners.contains(id) && !member.auto_promote,
            MemberRole::Leaving => false,
            _ => self.voters.contains(id),
        };
        let in_raft = self.voters.len() + self.learners.len();
        self.joint_target.is_empty()
            && in_raft == self.members.len()
            && self.members.iter().all(is_settled)
    }
}

/// The next step, if one is due.
pub fn plan(input: &PlanInput) -> Option<Step> {
    // A leader failed during a joint change. Until it is complete, majorities of both sets of
    // voters must agree to everything.
    if !input.joint_target.is_empty() {
        return Some(Step::Vote(input.joint_target.clone()));
    }
    let in_raft = |id: &u64| input.voters.contains(id) || input.learners.contains(id);
    for (id, member) in &input.members {
        if member.role != MemberRole::Leaving && !in_raft(id) {
            return Some(Step::AddLearner(*id, member.address.clone()));
        }
    }
    if let Some(step) = change_of_voters(input) {
        return Some(step);
    }
    for (id, member) in &input.members {
        if member.role != MemberRole::Leaving || input.voters.contains(id) {
            continue;
        }
        if input.learners.contains(id) {
            return Some(Step::DropLearner(*id));
        }
        // A leader outside of Raft's membership leads for another moment and steps down. Its
        // successor deletes the record.
        if *id != input.me {
            return Some(Step::Forget(*id));
        }
    }
    // One change at a time: a recorded change goes first. It can never complete if it waits for a
    // dead member, or would leave too few reachable voters, unless a replacement takes over.
    let change = match target(input).filter(|target| *target != input.voters) {
        None => auto_promotion(input),
        Some(target) => replacement(input, |id| {
            let takes_part = input.voters.contains(id) && input.reachable.contains(id);
            target.contains(id) && !takes_part
        }),
    };
    change.map(Step::Change)
}

/// The intended voters.
///
/// The founding list becomes voters all at once, when it is complete and has caught up: two voters
/// are less available than one.
fn target(input: &PlanInput) -> Option<BTreeSet<u64>> {
    let of_role = |role| {
        let members = input.members.iter();
        members
            .filter(move |(_, m)| m.role == role)
            .map(|(id, m)| (*id, &m.address))
    };
    let founders: BTreeMap<&String, u64> = of_role(MemberRole::Founding)
        .filter(|(_, address)| input.founding.contains(*address))
        .map(|(id, address)| (address, id))
        .collect();
    if input.founding.is_empty() {
        return Some(of_role(MemberRole::Voter).map(|(id, _)| id).collect());
    }
    let list: BTreeSet<u64> = founders.into_values().collect();
    let complete = list.len() == input.founding.len();
    let founding_phase = input.voters.len() == 1 && input.voters.is_subset(&list);
    (complete && founding_phase).then_some(list)
}

fn change_of_voters(input: &PlanInput) -> Option<Step> {
    let target = target(input).filter(|t| !t.is_empty() && *t != input.voters)?;
    let new = target.difference(&input.voters);
    let ready = new.into_iter().all(|id| input.caught_up.contains(id));
    // Without a majority of the new voters, the joint change would stay incomplete and block all
    // writes.
    let answer = target.intersection(&input.reachable).count();
    if !ready || answer * 2 <= target.len() {
        return None;
    }
    if target.contains(&input.me) {
        return Some(Step::Vote(target));
    }
    let heirs: BTreeSet<u64> = target
        .intersection(&input.voters)
        .filter(|id| input.reachable.contains(id) && input.caught_up.contains(id))
        .copied()
        .collect();
    // None of the new voters votes yet: the change makes them voters, and then this node steps
    // down.
    Some(if heirs.is_empty() {
        Step::Vote(target)
    } else {
        Step::HandOver(heirs)
    })
}

/// Learners that are ready for automatic promotion.
fn due(input: &PlanInput) -> impl Iterator<Item = (u64, &MemberRecord)> {
    let learners = input.members.iter().filter(|(id, m)| {
        m.auto_promote
            && m.role == MemberRole::Learner
            && input.caught_up.contains(id)
            && input.reachable.contains(id)
    });
    learners.map(|(id, m)| (*id, m))
}

/// A replacement that is ready. `may_be` filters by the replaced member.
fn replacement(input: &PlanInput, may_be: impl Fn(&u64) -> bool) -> Option<ChangeMembers> {
    let (id, (replaced, record)) = due(input).find_map(|(id, m)| {
        let replaced = input.members.get_key_value(&m.replaces)?;
        may_be(replaced.0).then_some((id, replaced))
    })?;
    let votes = input.voters.contains(replaced) || record.role == MemberRole::Voter;
    Some(ChangeMembers {
        // The replacement of a learner stays a learner.
        promote: if votes { vec![id] } else { Vec::new() },
        demote: if votes { Vec::new() } else { vec![id] },
        remove: vec![*replaced],
        allow_even: true,
    })
}

/// Automatic promotions: a replacement together with the removal, or as many learners as keep the
/// number of voters odd.
fn auto_promotion(input: &PlanInput) -> Option<ChangeMembers> {
    if let Some(change) = replacement(input, |_| true) {
        return Some(change);
    }
    let mut promote: Vec<u64> = due(input).map(|(id, _)| id).collect();
    // The change also promotes the founders that wait for the rest of their list. After a restore, that
    // list can name a node that was replaced.
    let waiting = input.members.iter().filter(|(id, m)| {
        m.role == MemberRole::Founding
            && input.founding.contains(&m.address)
            && !input.voters.contains(id)
    });
    let voters = input.voters.len() + waiting.count();
    promote.truncate(VOTERS_MAX.saturating_sub(voters));
    if (voters + promote.len()).is_multiple_of(2) {
        promote.pop();
    }
    (!promote.is_empty()).then(|| ChangeMembers {
        promote,
        ..ChangeMembers::default()
    })
}

impl Consensus {
    /// Drives the membership while this node leads. Never returns.
    pub async fn drive_membership(self, members: Members) {
        let mut offered_since = None;
        loop {
            if !self.is_leader() {
                offered_since = None;
                self.until_leader().await;
            }
            let mut changes = self.registry().subscribe_to_cluster();
            self.yield_to_a_better_clock().await;
            self.raise_feature_level(&mut offered_since).await;
            let input = self.plan_input(&members);
            let Some(step) = plan(&input) else {
                if input.is_settled() {
                    let pause = until_next(&**self.clock(), SETTLED_INTERVAL);
                    let _ = tokio::time::timeout(pause, member_changed(&mut changes)).await;
                } else {
                    tokio::time::sleep(INTERVAL).await;
                }
                continue;
            };
            if matches!(step, Step::AddLearner(..)) {
                let taken = tokio::time::timeout(SNAPSHOT_LIMIT, self.snapshot_for_new_member());
                if let Err(error) = taken.await.unwrap_or_else(|late| Err(late.into())) {
                    tracing::warn!(%error, "no snapshot was taken for the new member; it will take longer to catch up");
                }
                // The member may have been removed in the meantime.
                if plan(&self.plan_input(&members)).as_ref() != Some(&step) {
                    continue;
                }
            }
            if matches!(step, Step::DropLearner(_)) {
                // A server deletes its CA keys only if it has applied its own removal.
                members
                    .applied_everywhere(
                        self.registry().applied_index(),
                        SETTLED_INTERVAL,
                        Duration::ZERO,
                    )
                    .await;
            }
            let carried_out = tokio::time::timeout(STEP_LIMIT, self.carry_out(&step)).await;
            match carried_out.unwrap_or_else(|_| Err("no answer in time".into())) {
                Ok(()) => tracing::info!(?step, "membership changed"),
                Err(error) => tracing::debug!(?step, %error, "membership not changed"),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Takes a snapshot if the log since the last one is large, which would be slow to apply, or if the new
    /// member would receive something from a feature level that it cannot apply.
    async fn snapshot_for_new_member(&self) -> Result<(), Box<dyn std::error::Error>> {
        let raft = &self.inner.raft;
        let covered = || raft.metrics().borrow_watched().snapshot;
        let before = covered();
        let from = before.map_or(0, |id| id.index + 1);
        let registry = self.registry().clone();
        let snapshots = self.inner.snapshots.clone();
        let is_needed = super::server::beside("log-size", move || -> std::io::Result<bool> {
            let file = snapshots.current()?.map(|file| file.path().metadata());
            let bytes = file.transpose()?.map_or(0, |file| file.len());
            // A byte of the log takes about as long to apply as 8 of a snapshot take to write.
            Ok(registry.log_exceeds(from, LOG_BYTES_MIN.max(bytes / 8))?
                || migrate::sends_older_history(&registry, &snapshots)?)
        });
        if !is_needed.await?? {
            return Ok(());
        }
        tracing::info!("taking a snapshot for a new member");
        raft.trigger().snapshot().await?;
        while covered() == before && self.is_leader() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        // Raft sends the log as long as it has its beginning. Slow followers still need the rest.
        Ok(raft.trigger().purge_log(1).await?)
    }

    async fn carry_out(&self, step: &Step) -> Result<(), String> {
        let raft = &self.inner.raft;
        let changed = match step {
            Step::AddLearner(id, address) => {
                let node = PeerNode {
                    address: address.clone(),
                };
                raft.add_learner(*id, node, false).await
            }
            Step::Vote(voters) => raft.change_membership(voters.clone(), true).await,
            Step::DropLearner(id) => {
                let gone = openraft::ChangeMembers::RemoveNodes(BTreeSet::from([*id]));
                raft.change_membership(gone, true).await
            }
            Step::HandOver(heirs) => {
                self.hand_over_to_any(heirs).await;
                return match self.is_leader() {
                    true => Err("no other voter has taken over".into()),
                    false => Ok(()),
                };
            }
            Step::Change(change) => {
                return self.record(Command::ChangeMembers(change.clone())).await;
            }
            Step::Forget(node_id) => {
                let remove = RemoveMember { node_id: *node_id };
                return self.record(Command::RemoveMember(remove)).await;
            }
        };
        changed.map(drop).map_err(|e| e.to_string())
    }

    /// Writes a decision of the leader. If the write is lost, the decision is planned again.
    pub(super) async fn record(&self, command: Command) -> Result<(), String> {
        let proposal = Proposal::new(Some(self.next_request()), command);
        let outcome = self.write_here(proposal).await;
        match outcome.map_err(|e| e.to_string())? {
            super::propose::Attempt::Done(outcome, _) => outcome
                .accepted()
                .map(drop)
                .map_err(|refusal| format!("refused: {refusal:?}")),
            _ => Err("leadership moved".into()),
        }
    }

    /// The members whose log is close to that of this node, if it leads.
    pub(super) fn caught_up(&self) -> BTreeSet<u64> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let members = metrics.replication.iter().flatten();
        members
            .filter(|(_, matched)| matched.is_some_and(|id| id.index + CAUGHT_UP >= last))
            .map(|(id, _)| *id)
            .collect()
    }

    fn plan_input(&self, members: &Members) -> PlanInput {
        let (wanted, founding) = {
            let registry = self.registry().read();
            let wanted = registry.members().map(|m| {
                let wanted = MemberRecord {
                    address: m.peer_address.clone(),
                    role: m.wanted(),
                    auto_promote: m.auto_promote,
                    replaces: m.replaces,
                };
                (m.node_id, wanted)
            });
            (
                wanted.collect(),
                registry.cluster().founding_peers.iter().cloned().collect(),
            )
        };
        let reachable = members.seen_within(super::status::SEEN_WITHIN);
        let caught_up = self.caught_up();
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        PlanInput {
            me: self.me(),
            members: wanted,
            founding,
            voters: membership.voter_ids().collect(),
            joint_target: match membership.get_joint_config().as_slice() {
                [_, .., target] => target.clone(),
                _ => BTreeSet::new(),
            },
            learners: membership.non_write_voter_ids().collect(),
            caught_up,
            reachable: reachable.into_iter().collect(),
        }
    }
}

/// Returns when a member's record may have changed.
async fn member_changed(changes: &mut broadcast::Receiver<Change>) {
    loop {
        match changes.recv().await {
            Ok(change) => match change.kind {
                ChangeKind::MemberSet(_)
                | ChangeKind::MemberRemoved(_)
                | ChangeKind::StateReplaced => return,
                _ => {}
            },
            Err(RecvError::Lagged(_)) => return,
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests;
