//! Keeps the leader in the preferred region.
//!
//! Regions are configuration, which members report in their status. A leader outside the preferred
//! region hands over to a voter that is inside it *and prefers it too*. That voter has no reason to
//! hand leadership back, so members that disagree cannot pass it around.

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_base::environment::until_next;
use chancery_conditions::catalogue::members::{LEADER_OUTSIDE_REGION, LEADER_REGION_DIFFERS};
use chancery_telemetry::AUDIT_TARGET;

use super::member_conditions::{CLOCK_WITHIN_MS, CONFIRMED_WITHIN_MS, subject};
use super::status::{Members, SEEN_WITHIN, Seen};
use super::succession::is_much_slower;

/// How often the leader looks for a successor.
const INTERVAL: Duration = Duration::from_secs(1);
/// A successor must have been healthy for this long. It doubles with each hand-over, so that an
/// unstable region does not interrupt writes again and again.
const HEALTHY_FOR: Duration = Duration::from_secs(5);
const HEALTHY_FOR_MAX: Duration = Duration::from_secs(320);
/// After this time without a hand-over, it is [`HEALTHY_FOR`] again.
const HAND_OVERS_COUNT_FOR: Duration = Duration::from_secs(600);

/// The regions in the configuration of a node.
#[derive(Clone, Debug, Default)]
pub struct Regions {
    /// The region of this node.
    pub own: Option<String>,
    /// The preferred region of the leader.
    pub of_leader: Option<String>,
}

/// Decides when to hand over. All times are boot times.
#[derive(Debug, Default)]
struct Pace {
    /// The voters that could lead, and since when without a break.
    healthy_since: BTreeMap<u64, Duration>,
    /// Recent attempts to hand over, and the time of the last one.
    attempts: u32,
    last_attempt: Duration,
}

impl Pace {
    /// Records which voters could lead now. Returns one of them if a hand-over is due.
    fn successor(&mut self, healthy: &[u64], now: Duration) -> Option<u64> {
        if now.saturating_sub(self.last_attempt) >= HAND_OVERS_COUNT_FOR {
            self.attempts = 0;
        }
        self.healthy_since.retain(|id, _| healthy.contains(id));
        for id in healthy {
            self.healthy_since.entry(*id).or_insert(now);
        }
        let (&id, &since) = self.healthy_since.iter().min_by_key(|(_, at)| **at)?;
        if now.saturating_sub(since) < self.healthy_for() {
            return None;
        }
        self.healthy_since.remove(&id);
        (self.attempts, self.last_attempt) = (self.attempts.saturating_add(1), now);
        Some(id)
    }

    fn healthy_for(&self) -> Duration {
        let doubled = HEALTHY_FOR.saturating_mul(2_u32.saturating_pow(self.attempts));
        doubled.min(HEALTHY_FOR_MAX)
    }
}

impl Members {
    /// Hands leadership to the preferred region whenever this node leads outside of it, and reports
    /// what prevents that. Returns at once if no region is preferred.
    pub async fn keep_leader_in_region(self) {
        let consensus = &self.consensus;
        let Regions { own, of_leader } = &consensus.inner.regions;
        let Some(region) = of_leader else {
            return;
        };
        let mut pace = Pace::default();
        loop {
            tokio::time::sleep(until_next(&**consensus.clock(), INTERVAL)).await;
            self.report_other_preferences(region);
            if own == of_leader || !consensus.leads_a_quorum() {
                pace.healthy_since.clear();
                LEADER_OUTSIDE_REGION.clear("");
                continue;
            }
            let (healthy, obstacles) = self.voters_of(region);
            let successor = pace.successor(&healthy, consensus.clock().boottime());
            let why = if !healthy.is_empty() {
                // The first wait is no fault.
                (pace.attempts > 0 && successor.is_none()).then(|| {
                    let wait = pace.healthy_for().as_secs();
                    format!("after a recent hand-over, a voter there must be healthy for {wait} s")
                })
            } else if obstacles.is_empty() {
                Some("no voter is known to be there".to_owned())
            } else {
                Some(obstacles.join("; "))
            };
            let me = consensus.me();
            let cause = why.map(|why| format!("node {me} leads outside region {region:?}: {why}"));
            LEADER_OUTSIDE_REGION.set("", cause);
            if let Some(successor) = successor {
                self.move_leader(successor, region).await;
            }
        }
    }

    async fn move_leader(&self, to: u64, region: &str) {
        let result = self.consensus.hand_over(Some(to)).await;
        // Also after a timeout, because the voter may still take over.
        tracing::info!(
            target: AUDIT_TARGET,
            event = "leader_region_transfer",
            to,
            region,
            confirmed = result.is_ok()
        );
        if let Err(status) = result {
            let error = status.message();
            tracing::warn!(
                to,
                region,
                error,
                "cannot hand leadership to the preferred region"
            );
        }
    }

    /// The voters of `region` that could lead, and why each of the others cannot.
    fn voters_of(&self, region: &str) -> (Vec<u64>, Vec<String>) {
        let (voters, _) = self.consensus.voters_and_learners();
        let caught_up = self.consensus.caught_up();
        let own_write = self.consensus.inner.writes.expected();
        let (mut healthy, mut obstacles) = (Vec::new(), Vec::new());
        for &id in voters.iter().filter(|id| self.region_of(**id) == region) {
            let obstacle = match self.seen_lately(id).filter(|seen| !seen.is_outdated) {
                None => Some("does not answer"),
                Some(_) if !self.stays_voter(id) => Some("is about to lose its vote"),
                Some(_) if self.is_unconfirmed(id) => Some("is not confirmed after a theft"),
                Some(_) if !caught_up.contains(&id) => Some("has not caught up"),
                Some(seen)
                    if is_much_slower(Duration::from_millis(seen.status.write_ms), own_write) =>
                {
                    Some("has a slow disk")
                }
                Some(Seen {
                    status, skew_ms, ..
                }) => obstacle(id, &status, skew_ms, &voters),
            };
            match obstacle {
                None => healthy.push(id),
                Some(obstacle) => obstacles.push(format!("node {id} {obstacle}")),
            }
        }
        (healthy, obstacles)
    }

    pub(super) fn stays_voter(&self, id: u64) -> bool {
        let state = self.consensus.registry().read();
        let founding = &state.cluster().founding_peers;
        state.member(id).is_some_and(|m| m.should_vote(founding))
    }

    fn report_other_preferences(&self, region: &str) {
        let (voters, _) = self.consensus.voters_and_learners();
        let me = self.consensus.me();
        LEADER_REGION_DIFFERS.replace(voters.into_iter().filter_map(|id| {
            let theirs = match self.seen_lately(id)?.status.leader_region {
                theirs if theirs == region => return None,
                theirs if theirs.is_empty() => "not set".to_owned(),
                theirs => format!("{theirs:?}"),
            };
            let cause = format!(
                "cluster.leader_region is {theirs} on node {id}, but {region:?} on node {me}"
            );
            Some((subject(&id.to_string()), cause))
        }));
    }
}

/// Why the voter `id` should not take over, according to its status.
fn obstacle(
    id: u64,
    status: &wire::NodeStatusResponse,
    skew_ms: i64,
    voters: &[u64],
) -> Option<&'static str> {
    let is_recent =
        |contact: &wire::Contact| Duration::from_millis(contact.silent_ms) <= SEEN_WITHIN;
    let reaches = |voter: &&u64| {
        let mut contacts = status.contacts.iter();
        **voter == id || contacts.any(|contact| contact.node_id == **voter && is_recent(contact))
    };
    let is_fresh = status
        .freshness_ms
        .is_some_and(|ms| ms <= CONFIRMED_WITHIN_MS);
    Some(match () {
        () if status.leader_region != status.region => "has another cluster.leader_region",
        () if !is_fresh => "has not caught up",
        () if !status.not_ready.is_empty() => "cannot issue",
        () if !status.shortfall.is_empty() => "cannot sign everything",
        () if !status.no_room.is_empty() => "has too little disk space",
        () if status.disk_stalled => "has a stalled disk",
        () if skew_ms.unsigned_abs() > CLOCK_WITHIN_MS => "has another time than the leader",
        () if voters.iter().filter(reaches).count() * 2 <= voters.len() => {
            "does not reach a majority of the voters"
        }
        () => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which a hand-over begins, if voter 2 is healthy whenever `is_healthy` says so.
    fn hand_overs(seconds: u64, is_healthy: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut pace = Pace::default();
        let is_due = |second: &u64| {
            let healthy: &[u64] = if is_healthy(*second) { &[2] } else { &[] };
            pace.successor(healthy, Duration::from_secs(*second)) == Some(2)
        };
        (0..seconds).filter(is_due).collect()
    }

    #[test]
    fn successor_that_is_healthy_only_briefly_is_never_chosen() {
        assert!(hand_overs(100, |second| second % 5 != 0).is_empty());
    }

    #[test]
    fn successor_after_each_attempt_waits_twice_as_long_up_to_a_limit() {
        let attempts = hand_overs(1_000, |_| true);
        assert_eq!(attempts, [5, 16, 37, 78, 159, 320, 641, 962]);
    }

    #[test]
    fn successor_after_a_quiet_period_is_chosen_as_quickly_as_at_first() {
        let attempts = hand_overs(720, |second| !(20..700).contains(&second));
        assert_eq!(attempts, [5, 16, 705, 716]);
    }

    #[test]
    fn obstacle_names_each_reason_not_to_lead() {
        type Change = fn(&mut wire::NodeStatusResponse);
        let with = |change: Change, skew_ms| {
            let contact = |node_id| wire::Contact {
                node_id,
                ..wire::Contact::default()
            };
            let mut status = wire::NodeStatusResponse {
                region: "eu".into(),
                leader_region: "eu".into(),
                freshness_ms: Some(900),
                contacts: vec![contact(1), contact(3), contact(9)],
                ..wire::NodeStatusResponse::default()
            };
            change(&mut status);
            obstacle(2, &status, skew_ms, &[1, 2, 3, 4, 5]).unwrap_or_default()
        };
        assert_eq!(with(|_| {}, 0), "");
        assert!(with(|_| {}, -2_000).contains("time"));
        let cases: [(Change, &str); 8] = [
            (|s| s.leader_region = "us".into(), "leader_region"),
            (|s| s.leader_region.clear(), "leader_region"),
            (|s| s.freshness_ms = Some(4_000), "caught up"),
            (|s| s.not_ready = "no key".into(), "cannot issue"),
            (|s| s.shortfall = "no token".into(), "cannot sign"),
            (|s| s.no_room = "full".into(), "disk space"),
            (|s| s.disk_stalled = true, "stalled"),
            (|s| s.contacts[1].silent_ms = 5_000, "majority"),
        ];
        for (change, reason) in cases {
            assert!(with(change, 0).contains(reason), "{reason}");
        }
    }
}
