//! An operator who changes members during faults: adds nodes with tokens, promotes, demotes,
//! removes and replaces members, including dead ones. Changes go into the members' records; the
//! nodes' own membership driver carries them out.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chancery_cluster::ProposeError;
use chancery_raft_store::command::{AdmitMember, ChangeMembers, CreateNodeToken, Outcome, Refusal};
use chancery_raft_store::model::NodeToken;
use chancery_raft_store::{Command, Proposal};
use tokio::time::sleep;

use crate::random::Random;
use crate::reference::key_of;
use crate::world::World;

/// Most members.
const MEMBERS_MAX: usize = 5;
/// Longest time between two changes, milliseconds.
const PAUSE_MS: u64 = 600;
/// Time within which a command must succeed.
const TAKEN_WITHIN: Duration = Duration::from_secs(25);

/// Result of one attempt.
enum Attempt {
    Done(Box<Outcome>),
    /// Not in the log.
    NotWritten,
    /// It may be in the log now or later.
    Unknown,
}

/// The operator of a run.
pub struct Operator {
    world: Arc<World>,
    random: Random,
    /// Fewest voters that must remain, whatever the result of pending changes.
    voters_min: usize,
    tokens: u64,
    /// Changes that were requested, by [`key_of`]. None is requested twice.
    issued: BTreeSet<Vec<u8>>,
    /// Changes with an unknown result.
    doubtful: Vec<(Vec<u8>, ChangeMembers)>,
}

impl Operator {
    /// Keeps three voters if a disk `may_break`, so that a quorum remains, otherwise one.
    pub fn new(world: Arc<World>, random: Random, may_break: bool) -> Self {
        Self {
            world,
            random,
            voters_min: if may_break { 3 } else { 1 },
            tokens: 0,
            issued: BTreeSet::new(),
            doubtful: Vec::new(),
        }
    }

    /// Changes members until `until` and completes what was begun. Counts as a client.
    pub async fn work(mut self, until: Duration) {
        loop {
            sleep(Duration::from_millis(self.random.between(50, PAUSE_MS))).await;
            if self.is_over() || self.world.executor().now() >= until {
                break;
            }
            self.change_something().await;
        }
        self.world.caller_ended();
    }

    fn is_over(&self) -> bool {
        self.world.observer().violation().is_some()
    }

    async fn change_something(&mut self) {
        let facts = self.world.observer().facts(|facts| {
            let declared = facts.reference.declared();
            declared.map(|declared| (declared, facts.reference.members()))
        });
        // A member is leaving.
        let Some((declared, members)) = facts else {
            return;
        };
        self.doubtful.retain(|(key, _)| {
            let observer = self.world.observer();
            observer.facts(|facts| facts.reference.placed(key).is_none())
        });
        let learners: Vec<u64> = declared.learners.iter().copied().collect();
        let mut voters: Vec<u64> = declared.voters.iter().flatten().copied().collect();
        let lost = members.iter().map(|member| member.node_id).find(|id| {
            let machines = self.world.machines();
            machines.get(id).is_some_and(|machine| machine.lost)
        });
        let doubted: BTreeSet<u64> = self
            .doubtful
            .iter()
            .flat_map(|(_, change)| change.demote.iter().chain(&change.remove).copied())
            .collect();
        let sure = voters.iter().filter(|id| !doubted.contains(id)).count();
        let may_lose_one = sure > self.voters_min;
        // Removing a member whose status is unknown does not reduce the certain voters.
        voters.retain(|id| may_lose_one || doubted.contains(id));
        let learner = self.random.pick(&learners).copied();
        let voter = self.random.pick(&voters).copied();
        let (mut promote, mut demote, mut remove) = (Vec::new(), Vec::new(), Vec::new());
        match self.random.below(100) {
            0..25 if members.len() < MEMBERS_MAX => {
                let auto_promote = self.random.chance(500);
                return self.join(auto_promote, 0).await;
            }
            25..50 => {
                let ids: Vec<u64> = members
                    .iter()
                    .map(|member| member.node_id)
                    .filter(|id| !members.iter().any(|member| member.replaces == *id))
                    .collect();
                let some = self.random.pick(&ids).copied();
                if let Some(id) = lost.filter(|id| ids.contains(id)).or(some) {
                    self.join(true, id).await;
                }
                return;
            }
            50..62 => promote.extend(learner),
            62..72 => demote.extend(voter),
            72..80 if members.len() > 3 => remove.extend(voter),
            80..88 if members.len() > 3 => remove.extend(learner),
            // One replaces the other.
            88..94 => {
                promote.extend(learner);
                demote.extend(voter.filter(|_| learner.is_some()));
            }
            _ => {
                promote.extend(learner);
                remove.extend(voter.filter(|_| learner.is_some()));
            }
        }
        if promote.len() + demote.len() + remove.len() == 0 {
            return;
        }
        self.declare(ChangeMembers {
            promote,
            demote,
            remove,
            allow_even: true,
        })
        .await;
    }

    /// Requests a change of members once.
    async fn declare(&mut self, change: ChangeMembers) {
        let command = Command::ChangeMembers(change.clone());
        let key = key_of(&Proposal::new(None, command.clone()));
        if !self.issued.insert(key.clone()) {
            return;
        }
        match self.attempt(command).await {
            Attempt::Done(_) => {}
            Attempt::NotWritten => {
                self.issued.remove(&key);
            }
            Attempt::Unknown => self.doubtful.push((key, change)),
        }
    }

    /// Creates a token, has a new node admitted with it, and starts the node. It `replaces` another
    /// member, or 0 for none.
    pub async fn join(&mut self, auto_promote: bool, replaces: u64) {
        self.tokens += 1;
        let mut sha256 = vec![1; 24];
        sha256.extend_from_slice(&self.tokens.to_be_bytes());
        let create = CreateNodeToken {
            token: Some(NodeToken {
                sha256: sha256.clone(),
                auto_promote,
                replaces,
                ..NodeToken::default()
            }),
            // Long enough, because clocks may jump by a year.
            ttl: i64::from(i32::MAX),
        };
        let Some(made) = self.insist(Command::CreateNodeToken(create)).await else {
            return;
        };
        // The answer of an earlier try was lost, or there is nobody to replace any more.
        if !matches!(made.refusal(), Refusal::None | Refusal::AlreadyExists) {
            return;
        }
        let id = self.world.next_id();
        let admit = AdmitMember {
            token_sha256: sha256,
            ..World::admission(id)
        };
        let Some(admitted) = self.insist(Command::AdmitMember(admit)).await else {
            return;
        };
        if admitted.node_id != id {
            let what = format!("node {id} was admitted as {admitted:?}");
            return self.world.observer().violated(&what);
        }
        self.world.joined(id).await;
    }

    /// Repeats a command until it gets an answer.
    async fn insist(&mut self, command: Command) -> Option<Outcome> {
        let name = command.name();
        let began = self.world.executor().now();
        while !self.is_over() {
            match self.attempt(command.clone()).await {
                // Refused until a majority of the clocks agrees.
                Attempt::Done(outcome) if outcome.refusal() == Refusal::ClockStep => {}
                Attempt::Done(outcome) => return Some(*outcome),
                Attempt::NotWritten | Attempt::Unknown => {}
            }
            // The faults have ended by then.
            if self.world.executor().now() > began + TAKEN_WITHIN {
                let what = format!("{name} is not acknowledged within {TAKEN_WITHIN:?}");
                self.world.observer().violated(&what);
            }
            sleep(Duration::from_millis(self.random.between(20, 200))).await;
        }
        None
    }

    async fn attempt(&mut self, command: Command) -> Attempt {
        let Some((_, running)) = self.world.any_running(&mut self.random) else {
            return Attempt::NotWritten;
        };
        let limit = Duration::from_millis(self.random.between(500, 3_000));
        let proposed = self
            .world
            .within(running.group, async move {
                running.proposer.propose(command, limit).await
            })
            .await;
        match proposed {
            Some(Ok(outcome)) => Attempt::Done(Box::new(outcome)),
            Some(Err(
                ProposeError::NoLeader
                | ProposeError::Busy
                | ProposeError::NoRoom(_)
                | ProposeError::Level(_),
            )) => Attempt::NotWritten,
            Some(Err(ProposeError::Unknown | ProposeError::Stopped(_))) | None => Attempt::Unknown,
        }
    }
}
