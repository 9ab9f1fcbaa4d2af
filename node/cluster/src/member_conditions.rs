//! Derives this node's conditions about the members and the quorum from its view of the cluster.

use chancery_api::chancery::cluster::v1 as api;
use chancery_conditions::catalogue::members::{
    CLOCK_WRONG, CLOCKS_TIED, CLUSTER_CLOCK_AHEAD, MEMBER_DOWN, MEMBER_SLOW, MEMBERSHIP_CHANGING,
    NO_LEADER, QUORUM_LOST, STATE_STALE, VOTER_MISSING,
};

use super::report::Answers;

/// A clock that is further off is a condition.
pub(super) const CLOCK_WITHIN_MS: u64 = 1_000;
/// The same for the cluster's time, which the clock of any leader may have set.
const CLUSTER_CLOCK_WITHIN_MS: i64 = 5_000;
/// A quorum confirms the state every second. After this time it is a condition.
pub(super) const CONFIRMED_WITHIN_MS: u64 = 3_000;

/// What this node knows.
pub(super) struct View<'a> {
    pub(super) report: &'a api::StatusResponse,
    pub(super) answers: &'a Answers,
    /// The report names no leader if that has no quorum.
    pub(super) believes_to_lead: bool,
    /// Length of the peer list with which the cluster was founded.
    pub(super) founding_peers: usize,
    pub(super) are_clocks_tied: bool,
    pub(super) now_ms: i64,
}

/// Raises and clears the conditions.
pub(super) fn update(view: &View<'_>) {
    let report = view.report;
    let down = report.members.iter().filter(|member| !member.reachable);
    MEMBER_DOWN.replace(down.map(|member| (subject(&member.id), does_not_answer(member))));
    MEMBER_SLOW.replace(view.answers.iter().filter_map(|(id, seen)| {
        let (now, usual) = seen.round_trips.slowdown()?;
        let (me, now, usual) = (&report.node_id, now.as_millis(), usual.as_millis());
        let cause = format!("node {id} answers node {me} in {now} ms, usually in {usual} ms");
        Some((subject(&id.to_string()), cause))
    }));
    MEMBERSHIP_CHANGING.replace(changes(&report.members));
    update_quorum(view);
    update_clocks(view);
}

/// The subject of a condition about a member.
pub(super) fn subject(id: &str) -> String {
    format!("node {id}")
}

pub(super) fn does_not_answer(member: &api::Member) -> String {
    format!("node {} ({}) does not answer", member.id, member.peer)
}

fn update_quorum(view: &View<'_>) {
    let (report, me) = (view.report, &view.report.node_id);
    let voters = report.members.iter().filter(|m| votes(&m.role));
    let (all, answering) = (
        voters.clone().count(),
        voters.filter(|m| m.reachable).count(),
    );
    let has_majority = answering * 2 > all;
    let has_leader = report.leader.is_some() || view.believes_to_lead;
    let is_confirmed = report
        .freshness_ms
        .is_some_and(|ms| ms <= CONFIRMED_WITHIN_MS);
    let issues_for = report.outage_budget_seconds;
    // A node that reaches only the leader still has a quorum through it.
    let is_lost = !(has_majority || report.leader.is_some() && is_confirmed);
    QUORUM_LOST.set(
        "",
        is_lost.then(|| {
            format!(
                "node {me} has lost the quorum, {answering} of {all} voters answer: nothing can be \
             written there, and it issues for {issues_for} s more"
            )
        }),
    );
    let is_electing = has_majority && !has_leader;
    NO_LEADER.set(
        "",
        is_electing.then_some("no leader is known: writes wait for the election"),
    );
    let is_stale = !is_lost && has_leader && !is_confirmed;
    STATE_STALE.set("", is_stale.then(|| {
        let since = report.freshness_ms.map_or_else(
            || "since it started".to_owned(),
            |ms| format!("for {} s", ms / 1_000),
        );
        format!(
            "node {me} knows a leader, but no quorum has confirmed its state {since}: nothing can \
             be written there, and it issues for {issues_for} s more"
        )
    }));
    let listed = view.founding_peers;
    VOTER_MISSING.set("", (all < listed).then(|| {
        format!(
            "the cluster is not complete: {all} of {listed} listed peers vote, so a write is on \
             fewer disks than intended"
        )
    }));
}

fn update_clocks(view: &View<'_>) {
    CLOCKS_TIED.set(
        "",
        view.are_clocks_tied.then(|| {
            let others = view
                .answers
                .iter()
                .map(|(id, seen)| format!("node {id} by {:+} s", seen.skew_ms / 1_000));
            format!(
                "no majority agrees on the time; other clocks differ from that of node {}: {}",
                view.report.node_id,
                Vec::from_iter(others).join(", ")
            )
        }),
    );
    let offset_ms = view.report.clock_offset_ms.unwrap_or(0);
    CLOCK_WRONG.set(
        "",
        (offset_ms.unsigned_abs() > CLOCK_WITHIN_MS).then(|| {
            let side = if offset_ms > 0 { "behind" } else { "ahead of" };
            format!(
                "the clock of node {} is {} ms {side} those of the majority",
                view.report.node_id,
                offset_ms.unsigned_abs()
            )
        }),
    );
    let majority_ms = view.now_ms.saturating_add(offset_ms);
    let ahead_ms = view.report.cluster_clock_ms.saturating_sub(majority_ms);
    CLUSTER_CLOCK_AHEAD.set(
        "",
        (ahead_ms > CLUSTER_CLOCK_WITHIN_MS && !view.are_clocks_tied).then(|| {
            format!(
                "the cluster's time is {} s ahead of its members' clocks: correct them if they are \
                 wrong; if they are right, `chancery cluster clock set -yes` sets it",
                ahead_ms / 1_000
            )
        }),
    );
}

pub(super) fn votes(role: &str) -> bool {
    role == "voter" || role == "leader"
}

/// Changes of members that are recorded but not complete.
fn changes(members: &[api::Member]) -> impl Iterator<Item = (String, String)> {
    let last = members.iter().map(|m| m.applied_index).max().unwrap_or(0);
    let is_late = |m: &&api::Member| votes(&m.wanted) != votes(&m.role) || m.wanted == "leaving";
    members.iter().filter(is_late).map(move |m| {
        let waits = match () {
            () if !m.reachable => "it does not answer".to_owned(),
            () if m.wanted == "voter" => {
                format!("it has applied log entry {} of {last}", m.applied_index)
            }
            () => "a majority of the voters that stay must answer".to_owned(),
        };
        let wanted = match &*m.wanted {
            "leaving" => "removed".to_owned(),
            wanted => format!("a {wanted}"),
        };
        let cause = format!(
            "node {} is a {} and is to be {wanted}: {waits}",
            m.id, m.role
        );
        (subject(&m.id), cause)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The conditions of node 1 of three, of which the first `answering` answer.
    fn listed(answering: u64, leader: Option<&str>, leads: bool, age_ms: u64) -> String {
        let member = |id: u64| api::Member {
            id: id.to_string(),
            role: "voter".into(),
            wanted: "voter".into(),
            reachable: id <= answering,
            ..api::Member::default()
        };
        let report = api::StatusResponse {
            node_id: "1".into(),
            leader: leader.map(Into::into),
            freshness_ms: Some(age_ms),
            members: (1..=3).map(member).collect(),
            ..api::StatusResponse::default()
        };
        update(&View {
            report: &report,
            answers: &Answers::new(),
            believes_to_lead: leads,
            founding_peers: 3,
            are_clocks_tied: false,
            now_ms: 0,
        });
        let kinds = [&QUORUM_LOST, &NO_LEADER, &STATE_STALE, &MEMBER_DOWN].map(|kind| kind.name);
        let names = chancery_conditions::current()
            .into_iter()
            .map(|c| c.kind.name);
        Vec::from_iter(names.filter(|name| kinds.contains(name))).join(" ")
    }

    #[test]
    fn update_distinguishes_election_lost_quorum_and_leader_without_quorum() {
        assert_eq!(listed(3, None, false, 900), "no_leader");
        assert_eq!(listed(3, Some("2"), false, 9_000), "state_stale");
        assert_eq!(listed(3, None, true, 9_000), "state_stale");
        assert_eq!(listed(2, Some("2"), false, 900), "member_down");
        assert_eq!(
            listed(1, None, true, 9_000),
            "quorum_lost member_down member_down"
        );
        assert_eq!(listed(3, Some("2"), false, 900), "");
    }
}
