//! Ends a server that calls in its PKCS#11 module keep from signing. Only a new process gets rid of such calls.
//!
//! The fault may be the HSM's, and then all servers have it. So they take turns, and none exits while another
//! is unreachable. A server whose first login hangs has no hanging session, and does not exit again.

use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_cluster::status::Members;

use super::issuer::Issuer;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long the module has to recover by itself.
const EXIT_AFTER: Duration = Duration::from_secs(300);
/// Seconds of each member's turn. That is enough to stop, and for the others to notice it.
const TURN: i64 = 60;
/// Seconds at the start of its turn in which a member may decide to exit.
const DECIDES_WITHIN: i64 = 10;
/// A member that has answered within this time is reachable.
const SEEN_WITHIN: Duration = Duration::from_secs(3);

/// Why the server exits.
#[derive(Debug, thiserror::Error)]
#[error(
    "calls have not returned from the PKCS#11 module for {} s, so this server cannot sign; it exits to load the module again. \
     Start it if no service manager does, and check the HSM",
    EXIT_AFTER.as_secs()
)]
pub struct StuckModule;

impl StuckModule {
    /// Waits until this server should exit.
    pub async fn detected(issuer: &Issuer, members: &Members) -> Self {
        let state = issuer.state();
        let clock = state.consensus().clock();
        let mut stuck_since = None;
        loop {
            next_tick(INTERVAL).await;
            let health = issuer.ca_keys().signer().health();
            if health.usable || health.hanging.is_none() {
                stuck_since = None;
                continue;
            }
            let now = clock.boottime();
            let (voters, learners) = state.consensus().voters_and_learners();
            let situation = Situation {
                stuck_for: now.saturating_sub(*stuck_since.get_or_insert(now)),
                has_intermediate: issuer.ca_keys().signing_intermediate(state).is_some(),
                me: state.consensus().me(),
                voters,
                learners,
                reachable: members.seen_within(SEEN_WITHIN),
            };
            if situation.should_exit(issuer.now()) {
                return Self;
            }
        }
    }
}

#[derive(Clone)]
struct Situation {
    stuck_for: Duration,
    /// It still signs X.509-SVIDs, with a CA that a restart would lose.
    has_intermediate: bool,
    me: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
    reachable: Vec<u64>,
}

impl Situation {
    /// `now` is in Unix seconds.
    fn should_exit(&self, now: i64) -> bool {
        let members = || self.voters.iter().chain(&self.learners);
        let seconds_of = |turns: usize| TURN * i64::try_from(turns).unwrap_or_default();
        let round = seconds_of(members().count().max(1));
        let own_turn = seconds_of(members().filter(|id| **id < self.me).count());
        let costs_quorum = self.voters.len() == 2 && self.voters.contains(&self.me);
        self.stuck_for >= EXIT_AFTER
            && !self.has_intermediate
            && !costs_quorum
            && members().all(|id| self.reachable.contains(id))
            && (now - own_turn).rem_euclid(round) < DECIDES_WITHIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stuck(me: u64) -> Situation {
        Situation {
            stuck_for: EXIT_AFTER,
            has_intermediate: false,
            me,
            voters: vec![1, 4, 7],
            learners: vec![2],
            reachable: vec![1, 2, 4, 7],
        }
    }

    fn first_exit(situation: &Situation) -> Option<i64> {
        (0..1_000).find(|now| situation.should_exit(*now))
    }

    #[test]
    fn should_exit_all_stuck_members_take_turns() {
        let turns = [1, 2, 4, 7].map(|me| first_exit(&stuck(me)));
        assert_eq!(turns, [0, 60, 120, 180].map(Some));
        assert!(!(DECIDES_WITHIN..240).any(|now| stuck(1).should_exit(now)));
    }

    #[test]
    fn should_exit_is_false_if_it_is_early_or_would_do_harm() {
        let changes: [fn(&mut Situation); 4] = [
            |s| s.stuck_for -= INTERVAL,
            |s| s.has_intermediate = true,
            |s| s.reachable = vec![1, 2, 4],
            |s| s.voters = vec![1, 4],
        ];
        for change in changes {
            let mut situation = stuck(1);
            change(&mut situation);
            assert_eq!(first_exit(&situation), None);
        }
    }
}
