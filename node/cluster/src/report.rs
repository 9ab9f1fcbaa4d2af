//! The answer to `chancery cluster status`: the members, what is wrong, and what to do about it.

use std::collections::BTreeMap;

use chancery_api::chancery::cluster::v1 as api;
use chancery_api::chancery::peer::v1 as wire;
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus, Member, MemberRole};
use chancery_telemetry::Voters;
use futures::future::join_all;

use super::status::{Members, Seen, SelfStatus};
use super::{Leadership, conditions, member_conditions};

/// The status of the other members that answer.
pub(super) type Answers = BTreeMap<u64, Seen>;

impl Members {
    /// Numbers of voters, for the metrics.
    pub(super) fn voters(&self) -> Voters {
        let (voters, _) = self.consensus.voters_and_learners();
        let answers = |id: &&u64| **id == self.consensus.me() || self.seen_lately(**id).is_some();
        let reachable = voters.iter().filter(answers).count();
        let state = self.consensus.registry().read();
        let founding = &state.cluster().founding_peers;
        let intended = state.members().filter(|m| m.should_vote(founding)).count();
        Voters {
            now: voters.len(),
            // Some of the founding list may not have joined yet.
            expected: intended.max(founding.len()),
            reachable,
        }
    }

    /// Term and leader. The leader counts only if it answers: openraft names the last leader until
    /// there is another.
    fn leadership(&self, own: &wire::NodeStatusResponse, answers: &Answers) -> Leadership {
        let mut leadership = self.consensus.leadership();
        let present = |id: u64| {
            if id == self.consensus.me() {
                own.freshness_ms
                    .is_some_and(|age| age <= member_conditions::CONFIRMED_WITHIN_MS)
            } else {
                answers.contains_key(&id)
            }
        };
        leadership.leader = leadership.leader.filter(|id| present(*id));
        leadership
    }

    /// Asks every member now, and returns the state of the cluster with the conditions of all. It
    /// works without a quorum.
    pub async fn survey(&self, this: &dyn SelfStatus) -> api::StatusResponse {
        let ask = async |id| Some((id, self.ask(id, true).await?));
        let answers = join_all(self.others().into_iter().map(ask)).await;
        let answers: Answers = answers.into_iter().flatten().collect();
        let mut report = self.report_with(this, &answers);
        let own = this.conditions().unwrap_or_default();
        let now_ms = self.consensus.clock().now_unix_ms();
        report.conditions = conditions::of_cluster(own, &report, &answers, now_ms);
        report.advice = conditions::advice(&report);
        report
    }

    /// The state of the cluster by the latest answers of the members, without conditions.
    pub fn report(&self, this: &dyn SelfStatus) -> api::StatusResponse {
        self.report_with(this, &self.latest_answers())
    }

    /// Updates this node's conditions about the members and the quorum.
    pub fn update_conditions(&self, this: &dyn SelfStatus) {
        let answers = self.latest_answers();
        let report = self.report_with(this, &answers);
        chancery_telemetry::failure_tolerance(report.failure_tolerance());
        let founding_peers = {
            let registry = self.consensus.registry().read();
            registry.cluster().founding_peers.len()
        };
        member_conditions::update(&member_conditions::View {
            report: &report,
            answers: &answers,
            believes_to_lead: self.consensus.is_leader(),
            founding_peers,
            are_clocks_tied: self.consensus.are_clocks_tied(),
            now_ms: self.consensus.clock().now_unix_ms(),
        });
    }

    /// This node, and the members that status shows as reachable.
    pub fn answering(&self) -> Vec<u64> {
        let others = self.latest_answers().into_keys();
        others.chain([self.consensus.me()]).collect()
    }

    /// Milliseconds since the start of each other member that answers, by node id.
    pub fn uptimes_ms(&self) -> Vec<(u64, u64)> {
        let own_contact = |(id, seen): (u64, Seen)| {
            let mut contacts = seen.status.contacts.iter();
            Some((
                id,
                contacts.find(|contact| contact.node_id == id)?.silent_ms,
            ))
        };
        self.latest_answers()
            .into_iter()
            .filter_map(own_contact)
            .collect()
    }

    pub(super) fn latest_answers(&self) -> Answers {
        let others = self.others().into_iter();
        let seen = others.filter_map(|id| Some((id, self.seen_lately(id)?)));
        seen.filter(|(_, seen)| !seen.is_outdated).collect()
    }

    fn report_with(&self, this: &dyn SelfStatus, answers: &Answers) -> api::StatusResponse {
        let consensus = &self.consensus;
        let own = this.node_status();
        // Called before the lock below is taken: it reads the registry too, and a second read
        // behind a waiting writer would deadlock.
        let outage_parts = this.outage_parts();
        let outage_budget_seconds = outage_parts.first().map_or(0, |(_, seconds)| *seconds);
        let leadership = self.leadership(&own, answers);
        let (voters, _) = consensus.voters_and_learners();
        let registry = consensus.registry().read();
        let mut members = Vec::new();
        for member in registry.members() {
            let id = member.node_id;
            let me = id == consensus.me();
            let seen = answers.get(&id);
            let status = if me {
                Some(&own)
            } else {
                seen.map(|s| &s.status)
            };
            let role = match () {
                () if leadership.leader == Some(id) => "leader",
                () if voters.contains(&id) => "voter",
                () => "learner",
            };
            members.push(api::Member {
                id: id.to_string(),
                role: role.into(),
                api: member.api_address.clone(),
                peer: member.peer_address.clone(),
                reachable: status.is_some(),
                applied_index: status.map_or(0, |s| s.applied_index),
                state_digest: status.map_or_else(String::new, |s| s.state_digest.clone()),
                version: status.map_or_else(|| member.version.clone(), |s| s.version.clone()),
                clock_skew_ms: seen.map(|s| s.skew_ms),
                not_ready: status.map_or_else(String::new, |s| s.not_ready.clone()),
                wanted: wanted(member, &registry.cluster().founding_peers).into(),
                auto_promote: member.auto_promote,
                replaces: if member.replaces == 0 {
                    String::new()
                } else {
                    member.replaces.to_string()
                },
                boot: member.boot,
                shortfall: status.map_or_else(String::new, |s| s.shortfall.clone()),
                backup: status.and_then(|s| s.backup.clone()),
                key_backend: status.map_or_else(String::new, |s| s.key_backend.clone()),
                region: self.region_of(id),
            });
        }
        let authorities = AuthorityKind::ALL
            .into_iter()
            .flat_map(|kind| registry.authorities(kind))
            .map(|a| api::Authority {
                kind: a.kind().as_str().into(),
                authority_id: a.id.clone(),
                status: match a.status() {
                    AuthorityStatus::Revoked => "revoked",
                    _ if a.tainted => "tainted",
                    AuthorityStatus::Prepared => "prepared",
                    AuthorityStatus::Active => "active",
                    AuthorityStatus::Old => "old",
                    AuthorityStatus::Unspecified => "unknown",
                }
                .into(),
                expires_at: a.expires_at,
                backend: a.backend.clone(),
                node_id: if a.node_id == 0 {
                    String::new()
                } else {
                    a.node_id.to_string()
                },
            })
            .collect();
        api::StatusResponse {
            wrappable_keys: false,
            failure_tolerance: Some(failure_tolerance(&members, leadership.leader.is_some())),
            hsm_keys_without_backup: u32::try_from(
                registry.authorities_without_hsm_backup().count(),
            )
            .unwrap_or(u32::MAX),
            cluster_id: consensus.cluster_id().to_owned(),
            trust_domain: registry.cluster().trust_domain.clone(),
            node_id: consensus.me().to_string(),
            leader: leadership.leader.map(|l| l.to_string()),
            term: leadership.term,
            freshness_ms: own.freshness_ms,
            stale_issuance_limit_ms: u64::try_from(this.stale_limit().as_millis())
                .unwrap_or(u64::MAX),
            members,
            authorities,
            advice: Vec::new(),
            ready: own.not_ready.is_empty(),
            outage_budget_seconds,
            outage_parts: outage_parts
                .into_iter()
                .map(|(part, seconds)| api::OutagePart {
                    part: part.to_owned(),
                    seconds,
                })
                .collect(),
            feature_level: registry.cluster().feature_level,
            cluster_clock_ms: registry.cluster().clock_ms,
            clock_offset_ms: consensus.clock_offset_ms(),
            issuance_mode: registry.cluster().issuance_mode().as_str().to_owned(),
            authority_scope: registry.cluster().authority_scope().as_str().to_owned(),
            scope_left: Vec::new(),
            rotation_waits: Vec::new(),
            weak_defaults: Vec::new(),
            upgrade_actions: Vec::new(),
            upstream: None,
            conditions: Vec::new(),
            leader_region: consensus
                .inner
                .regions
                .of_leader
                .clone()
                .unwrap_or_default(),
        }
    }
}

/// How many more servers may fail, whichever they are, while a majority of the voters answers and a server issues.
fn failure_tolerance(members: &[api::Member], has_leader: bool) -> u32 {
    let voters = members.iter().filter(|m| member_conditions::votes(&m.role));
    let majority = voters.clone().count() / 2 + 1;
    let answering = voters.filter(|m| m.reachable).count();
    let issuing = members
        .iter()
        .filter(|m| m.reachable && m.not_ready.is_empty())
        .count();
    let spare = answering
        .saturating_sub(majority)
        .min(issuing.saturating_sub(1));
    match has_leader {
        true => u32::try_from(spare).unwrap_or(u32::MAX),
        false => 0,
    }
}

fn wanted(member: &Member, founding_peers: &[String]) -> &'static str {
    match member.wanted() {
        MemberRole::Leaving => "leaving",
        _ if member.should_vote(founding_peers) => "voter",
        _ => "learner",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `v` is a voter, `d` one that is down, `n` one that does not issue, and `l` a learner.
    fn tolerance(members: &str) -> u32 {
        let member = |kind| api::Member {
            role: if kind == 'l' { "learner" } else { "voter" }.into(),
            reachable: kind != 'd',
            not_ready: if kind == 'n' { "no key" } else { "" }.into(),
            ..api::Member::default()
        };
        failure_tolerance(&Vec::from_iter(members.chars().map(member)), true)
    }

    #[test]
    fn failure_tolerance_needs_a_majority_and_a_server_that_issues() {
        for (members, expected) in [
            ("v", 0),
            ("vvl", 0),
            ("vvv", 1),
            ("vvdl", 0),
            ("vdd", 0),
            ("vvn", 1),
            ("vnn", 0),
            ("vvvv", 1),
            ("vvvvv", 2),
            ("vvvvd", 1),
        ] {
            assert_eq!(tolerance(members), expected, "{members}");
        }
    }
}
