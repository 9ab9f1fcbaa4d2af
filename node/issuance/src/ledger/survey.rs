//! Finds the possible holders of an authority's SVIDs. It combines the replicated state, what every
//! node has signed since it started, and the agents' reports.
//!
//! The answer is an upper bound. An agent is left out only if it reported that it holds no SVID of
//! the authority, after the last one was signed for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_cluster::status::Members;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind};
use tokio::time::Instant;
use tonic::Status;

use super::Ledger;

/// Most authorities in one request.
const AUTHORITIES_MAX: usize = 1_000;
/// Longest wait for calls that are signing.
const SETTLE_LIMIT: Duration = Duration::from_secs(1);
/// Members that answered within this time are asked.
const SEEN_WITHIN: Duration = Duration::from_secs(2);
/// Longest wait for a member's answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// An SVID that was signed this long ago has reached its agent and been reported, or never will.
const REPORTED_AFTER: Duration = Duration::from_secs(60);
/// A report counts if it arrived at least this long after the SVID was signed, plus the duration of
/// the request.
const SURELY_LATER: Duration = Duration::from_millis(200);
/// Records that are read under one lock.
const LOOKED_UP: usize = 4_096;

/// Holders of one authority's SVIDs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Holders {
    /// Paths of their SPIFFE IDs, with the Unix second when the last SVID has expired.
    pub named: BTreeMap<String, i64>,
    /// Number of other holders without a known name.
    pub others: u64,
    /// There may be further holders, whose number is unknown.
    pub unnamed: bool,
    /// Unix second when the last SVID has expired; 0 if there is none.
    pub until: i64,
}

impl Holders {
    /// Number of known holders, with and without a name.
    pub fn count(&self) -> u64 {
        self.others.saturating_add(self.named.len() as u64)
    }

    /// Whether there is no holder.
    pub fn is_none(&self) -> bool {
        self.count() == 0 && !self.unnamed
    }

    fn name(&mut self, path: &str, until: i64) {
        match self.named.get_mut(path) {
            Some(known) => *known = until.max(*known),
            None => {
                self.named.insert(path.to_owned(), until);
            }
        }
    }
}

/// Answers of the members about the authorities of one kind.
pub struct Survey {
    /// By node id.
    answers: BTreeMap<u64, wire::HoldersResponse>,
    /// In the order of the answers.
    authority_ids: Vec<String>,
    took: Duration,
    /// Nodes that may have issued SVIDs which are not counted.
    pub unheard: BTreeSet<u64>,
}

impl Ledger {
    /// Asks every member about the authorities of a kind.
    pub async fn survey(&self, members: &Members, kind: AuthorityKind) -> Survey {
        let mut unheard = self.unheard(members).await;
        let authority_ids = {
            let directory = self.inner.state.local();
            let authorities = directory.authorities(kind).into_iter();
            authorities
                .map(|a| a.id.clone())
                .take(AUTHORITIES_MAX)
                .collect()
        };
        let request = wire::HoldersRequest {
            target: None,
            kind: kind.as_str().into(),
            authority_ids,
        };
        let began = Instant::now();
        let mut answers = BTreeMap::new();
        for (id, answer) in self.answers(members, &request).await {
            match answer {
                Some(answer) => drop(answers.insert(id, answer)),
                None => drop(unheard.insert(id)),
            }
        }
        Survey {
            answers,
            authority_ids: request.authority_ids,
            took: began.elapsed(),
            unheard,
        }
    }

    /// Answers of this node and of the recently seen members, by node id.
    async fn answers(
        &self,
        members: &Members,
        request: &wire::HoldersRequest,
    ) -> Vec<(u64, Option<wire::HoldersResponse>)> {
        let consensus = self.inner.state.consensus();
        let asked = members.seen_within(SEEN_WITHIN).into_iter();
        let answers = asked.map(|id| async move {
            let answer = match id == consensus.me() {
                true => self.holders_here(request).await.ok(),
                false => {
                    let request = request.clone();
                    consensus.holders(id, request, ANSWER_LIMIT).await
                }
            };
            (id, answer)
        });
        futures::future::join_all(answers).await
    }

    /// This node's answer, for itself and for other members.
    ///
    /// # Errors
    /// `InvalidArgument`; UNAVAILABLE while a call is signing something that is not counted yet.
    pub async fn holders_here(
        &self,
        request: &wire::HoldersRequest,
    ) -> Result<wire::HoldersResponse, Status> {
        let kind = AuthorityKind::from_name(&request.kind);
        let kind = kind.ok_or_else(|| Status::invalid_argument("unknown kind of authority"))?;
        if request.authority_ids.len() > AUTHORITIES_MAX {
            let most = format!("more than {AUTHORITIES_MAX} authorities");
            return Err(Status::invalid_argument(most));
        }
        if !self.inner.issued.settled(SETTLE_LIMIT).await {
            return Err(Status::unavailable("this node is busy signing; try again"));
        }
        let ids = request.authority_ids.iter();
        Ok(wire::HoldersResponse {
            authorities: ids.map(|id| self.of_authority(kind, id)).collect(),
            boot: self.inner.boot,
            up_ms: milliseconds(self.inner.started.elapsed()),
        })
    }

    fn of_authority(&self, kind: AuthorityKind, id: &str) -> wire::AuthorityHolders {
        let state = &self.inner.state;
        let mut found = wire::AuthorityHolders::default();
        // By its own clock, a node that is ahead would leave out holders that no other node knows.
        let now = state.settled_clock();
        for some in self.inner.issued.agents(kind, id, now).chunks(LOOKED_UP) {
            let directory = state.local();
            let signed = some.iter().map(|(path, signed)| {
                let agent = directory.agent(path);
                let is_recorded = |serial: &str| agent.is_some_and(|agent| agent.may_use(serial));
                wire::SignedFor {
                    agent: agent.map_or(0, |agent| agent.sequence),
                    path: agent.map_or_else(|| path.to_string(), |_| String::new()),
                    until: signed.until(is_recorded),
                    age_ms: milliseconds(signed.at.elapsed()),
                }
            });
            found
                .signed
                .extend(signed.filter(|signed| signed.until > now));
        }
        if kind != AuthorityKind::X509 {
            // Tokens cannot be replaced before they expire, so reports do not matter.
            return found;
        }
        for some in self.inner.reports.of(id).chunks(LOOKED_UP) {
            let directory = state.local();
            found.reports.extend(some.iter().filter_map(|said| {
                Some(wire::AgentReport {
                    agent: directory.agent(&said.agent)?.sequence,
                    holds: said.holds,
                    age_ms: milliseconds(said.at.elapsed()),
                })
            }));
        }
        found
    }
}

impl Survey {
    /// Holders of an authority's SVIDs at this Unix second.
    pub fn holders(&self, directory: &Directory, authority: &Authority, now: i64) -> Holders {
        let (kind, id) = (authority.kind(), &*authority.id);
        let nameless = directory.unknown_holders(authority, now);
        let mut found = Holders {
            named: BTreeMap::new(),
            others: nameless.count,
            unnamed: nameless.unnamed,
            until: nameless.until,
        };
        for (path, until) in directory.holders_after(kind, id, "", now) {
            found.name(path, until);
        }
        let at = self.authority_ids.iter().position(|asked| asked == id);
        let answers = |node: &u64| self.answers.get(node);
        // If a start of a node is gone or does not answer, any agent may hold what it signed.
        let starts = directory.ledger().signed_for_agents(kind, id, now);
        let lost = starts.iter().filter(|start| {
            let answer = answers(&start.node_id).filter(|answer| answer.boot == start.boot);
            at.is_none() || answer.is_none()
        });
        if let Some(until) = lost.map(|start| start.until).max() {
            for agent in directory.agents_after(0) {
                found.name(&agent.path, until);
            }
        }
        if let Some(at) = at {
            let answers = self.answers.values();
            let answered = answers.filter_map(|answer| answer.authorities.get(at));
            for signed in answered.flat_map(|found| &found.signed) {
                let (agent, until) = (directory.agent_by_sequence(signed.agent), signed.until);
                match agent.map_or(&*signed.path, |agent| &*agent.path) {
                    _ if until <= now => {}
                    "" => {
                        // The agents are unknown, or one attested after this state was read.
                        found.unnamed |= signed.agent == 0;
                        found.others += u64::from(signed.agent != 0);
                        found.until = found.until.max(until);
                    }
                    path => found.name(path, until),
                }
            }
            let replaced = self.replaced(at);
            found.named.retain(|path, _| {
                let agent = directory.agent(path);
                !agent.is_some_and(|agent| replaced.contains(&agent.sequence))
            });
        }
        let last = found.named.values().copied().max().unwrap_or(0);
        found.until = found.until.max(last);
        found
    }

    /// Agents that have replaced all SVIDs of the authority at index `at` of the answers, by the
    /// sequence numbers of their records.
    fn replaced(&self, at: usize) -> BTreeSet<u64> {
        let answers = || self.answers.values();
        let authorities = || answers().filter_map(|answer| answer.authorities.get(at));
        let reports = || authorities().flat_map(|found| &found.reports);
        let holding: BTreeSet<u64> = reports().filter(|r| r.holds).map(|r| r.agent).collect();
        let mut signed: BTreeMap<u64, u64> = BTreeMap::new();
        for one in authorities().flat_map(|found| &found.signed) {
            let age = signed.entry(one.agent).or_insert(one.age_ms);
            *age = one.age_ms.min(*age);
        }
        // A node does not know what it signed just before its last start.
        let started = answers().map(|answer| answer.up_ms).min();
        let started = started.unwrap_or(0);
        let margin = milliseconds(self.took + SURELY_LATER);
        let is_later = |report: u64, signed: u64| {
            signed >= milliseconds(REPORTED_AFTER) || signed >= report.saturating_add(margin)
        };
        let counts = |report: &&wire::AgentReport| {
            let signed = signed.get(&report.agent).copied().unwrap_or(u64::MAX);
            !holding.contains(&report.agent) && is_later(report.age_ms, signed.min(started))
        };
        reports().filter(counts).map(|r| r.agent).collect()
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::Command;
    use chancery_raft_store::command::{AttestAgent, AuthorityName, HolderNote, NoteHolders};
    use chancery_raft_store::model::Holder;

    use super::super::model::{START, World};
    use super::*;

    const AGENTS: [&str; 2] = ["/spire/agent/a", "/spire/agent/b"];
    const END: i64 = START + 3_600;

    /// Two agents and an authority; the log says that nodes 1 and 2 signed something for agents.
    fn world() -> World {
        let mut world = World::new(1);
        for path in AGENTS {
            world.apply(Command::AttestAgent(AttestAgent {
                path: path.into(),
                serial: "1".into(),
                expires_at: END,
                ..AttestAgent::default()
            }));
        }
        for node_id in 1..=2 {
            wait_until_recorded(&mut world, node_id, Holder::AGENTS);
        }
        world
    }

    fn wait_until_recorded(world: &mut World, node_id: u64, path: &str) {
        let authority = world.directory.authorities(AuthorityKind::X509).remove(0);
        let note = HolderNote {
            authority: Some(AuthorityName {
                kind: authority.kind,
                id: authority.id.clone(),
            }),
            path: path.into(),
            until: END,
        };
        world.apply(Command::NoteHolders(NoteHolders {
            node_id,
            boot: 1,
            number: 1,
            notes: vec![note],
        }));
    }

    fn sequence(world: &World, path: &str) -> u64 {
        world.directory.agent(path).unwrap().sequence
    }

    /// Both nodes answer. Node 1 signed for the first agent this many milliseconds ago.
    fn survey(world: &World, signed_ms_ago: u64) -> Survey {
        let authority = world.directory.authorities(AuthorityKind::X509).remove(0);
        let answer = |signed: Vec<wire::SignedFor>| wire::HoldersResponse {
            authorities: vec![wire::AuthorityHolders {
                signed,
                reports: Vec::new(),
            }],
            boot: 1,
            up_ms: 3_600_000,
        };
        let signed = wire::SignedFor {
            agent: sequence(world, AGENTS[0]),
            path: String::new(),
            until: END,
            age_ms: signed_ms_ago,
        };
        Survey {
            answers: [(1, answer(vec![signed])), (2, answer(Vec::new()))].into(),
            authority_ids: vec![authority.id.clone()],
            took: Duration::from_millis(100),
            unheard: BTreeSet::new(),
        }
    }

    fn report(world: &World, survey: &mut Survey, node: u64, holds: bool, age_ms: u64) {
        let report = wire::AgentReport {
            agent: sequence(world, AGENTS[0]),
            holds,
            age_ms,
        };
        let answer = survey.answers.get_mut(&node).unwrap();
        answer.authorities[0].reports.push(report);
    }

    fn found(world: &World, survey: &Survey, now: i64) -> Holders {
        let authority = world.directory.authorities(AuthorityKind::X509).remove(0);
        survey.holders(&world.directory, &authority, now)
    }

    fn named(world: &World, survey: &Survey) -> Vec<String> {
        let found = found(world, survey, START);
        assert!(!found.unnamed && found.others == 0);
        found.named.into_keys().collect()
    }

    #[test]
    fn holders_signed_agent_counts_until_expiry() {
        let world = world();
        let survey = survey(&world, 5_000);
        assert_eq!(named(&world, &survey), AGENTS[..1]);
        assert_eq!(found(&world, &survey, START).until, END);
        assert!(found(&world, &survey, END).is_none());
    }

    #[test]
    fn holders_agent_reported_nothing_is_left_out() {
        let world = world();
        let mut survey = survey(&world, 5_000);
        report(&world, &mut survey, 2, false, 1_000);
        assert!(found(&world, &survey, START).is_none());
        // Another process of the same agent may still hold one.
        report(&world, &mut survey, 1, true, 50_000);
        assert_eq!(named(&world, &survey), AGENTS[..1]);
    }

    #[test]
    fn holders_early_report_does_not_count() {
        let world = world();
        for (signed, reported, counts) in [
            (5_000, 4_600, true),
            (5_000, 4_800, false),
            (5_000, 50_000, false),
            // The agent would have reported it by now.
            (60_000, 3_000_000, true),
        ] {
            let mut survey = survey(&world, signed);
            report(&world, &mut survey, 2, false, reported);
            let found = found(&world, &survey, START);
            assert_eq!(found.is_none(), counts, "{signed} {reported}");
        }
        // Node 2 may have signed something before it started.
        let mut survey = survey(&world, 100_000);
        report(&world, &mut survey, 2, false, 30_000);
        survey.answers.get_mut(&2).unwrap().up_ms = 10_000;
        assert_eq!(named(&world, &survey), AGENTS[..1]);
    }

    #[test]
    fn holders_lost_start_includes_every_agent() {
        let world = world();
        let mut away = survey(&world, 5_000);
        away.answers.remove(&2);
        let mut restarted = survey(&world, 5_000);
        restarted.answers.get_mut(&2).unwrap().boot = 2;
        for survey in [&mut away, &mut restarted] {
            assert_eq!(named(&world, survey), AGENTS);
            report(&world, survey, 1, false, 1_000);
            assert_eq!(named(&world, survey), AGENTS[1..]);
        }
    }

    #[test]
    fn holders_minted_and_deleted_are_named() {
        let mut world = world();
        wait_until_recorded(&mut world, 3, "/minted");
        let mut known = survey(&world, 5_000);
        let answer = known.answers.get_mut(&2).unwrap();
        let gone = wire::SignedFor {
            agent: 0,
            path: "/spire/agent/gone".into(),
            until: END,
            age_ms: 0,
        };
        answer.authorities[0].signed.push(gone.clone());
        let names = ["/minted", AGENTS[0], "/spire/agent/gone"];
        assert_eq!(named(&world, &known), names);
        let answer = known.answers.get_mut(&2).unwrap();
        let path = String::new();
        answer.authorities[0]
            .signed
            .push(wire::SignedFor { path, ..gone });
        let all = found(&world, &known, START);
        assert!(all.unnamed && all.count() == 3 && !all.is_none());

        // An agent that attested after this node's state was read.
        let mut ahead = survey(&world, 5_000);
        let answer = ahead.answers.get_mut(&1).unwrap();
        answer.authorities[0].signed[0].agent = 1_000_000;
        let all = found(&world, &ahead, START);
        assert!(!all.unnamed && all.count() == 2 && all.until == END);
    }
}
