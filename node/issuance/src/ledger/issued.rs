//! Remembers in memory for which agents this process signed SVIDs that have not expired.
//!
//! The log has one row for all agents. So after a restart their names are lost, but not the expiry.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_raft_store::model::{Agent, AuthorityKind};
use tokio::time::Instant;

use super::tracker::TrackedSvid;

/// Most agents per authority that are remembered by name. Further ones are counted as unknown.
const AGENTS_MAX: usize = 1_000_000;
/// Own SVIDs of an agent that may be in use: the current one, and those that wait for their first
/// use.
const OWN_MAX: usize = Agent::PENDING_MAX + 1;
/// How often it checks whether calls have ended.
const LOOK: Duration = Duration::from_millis(10);

/// The SVIDs that an agent received from this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Signed {
    /// Unix second when its workloads' last SVID has expired by every clock.
    until: i64,
    /// The agent's own SVIDs, newest last: serial number and expiry.
    own: Vec<(String, i64)>,
    /// When the last of all these SVIDs was signed.
    pub(super) at: Instant,
}

impl Signed {
    /// Unix second when the last of them has expired. Of the agent's own SVIDs only those count
    /// that `is_recorded` confirms.
    pub(super) fn until(&self, is_recorded: impl Fn(&str) -> bool) -> i64 {
        let own = self.own.iter().filter(|(serial, _)| is_recorded(serial));
        own.map(|(_, until)| *until).fold(self.until, i64::max)
    }

    fn expired_everywhere_at(&self) -> i64 {
        self.until(|_| true)
    }
}

type Agents = HashMap<Arc<str>, Signed>;

/// For which agents this process signed. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Issued {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Number of the next call.
    next: u64,
    under_way: BTreeSet<u64>,
    /// By authority, then by path of the agent's SPIFFE ID.
    agents: BTreeMap<(AuthorityKind, String), Agents>,
    /// X.509-SVIDs by the minute when half of their lifetime has passed and agents renew them.
    fresh: BTreeMap<i64, usize>,
}

/// A call that may sign something. Requests for holders wait until it is dropped.
pub(crate) struct SigningCall {
    issued: Issued,
    number: u64,
}

impl Drop for SigningCall {
    fn drop(&mut self) {
        self.issued.state().under_way.remove(&self.number);
    }
}

impl SigningCall {
    /// Remembers that the agent receives these SVIDs for its workloads.
    pub(super) fn returned_workload_svids(self, now: i64, agent: &str, svids: &[TrackedSvid<'_>]) {
        let mut state = self.issued.state();
        for svid in svids {
            let signed = state.signed(now, agent, svid);
            signed.until = signed.until.max(svid.expired_everywhere_at());
        }
    }

    /// Remembers that the agent receives its own SVID with this serial number.
    pub(super) fn returned_agent_svid(
        self,
        now: i64,
        agent: &str,
        svid: &TrackedSvid<'_>,
        serial: &str,
    ) {
        let mut state = self.issued.state();
        let signed = state.signed(now, agent, svid);
        if signed.own.len() >= OWN_MAX {
            signed.own.remove(0);
        }
        signed
            .own
            .push((serial.to_owned(), svid.expired_everywhere_at()));
    }
}

impl State {
    /// The agent's record for the SVID's authority, to which the caller adds the SVID.
    fn signed(&mut self, now: i64, agent: &str, svid: &TrackedSvid<'_>) -> &mut Signed {
        if svid.kind == AuthorityKind::X509 {
            let due = now + (svid.expires_at - now) / 2;
            *self.fresh.entry(due.div_euclid(60)).or_default() += 1;
        }
        let name = (svid.kind, svid.authority_id.to_owned());
        let agents = self.agents.entry(name).or_default();
        let path = match agents.len() < AGENTS_MAX || agents.contains_key(agent) {
            true => agent,
            false => "",
        };
        let signed = agents.entry(path.into()).or_insert_with(|| Signed {
            until: 0,
            own: Vec::new(),
            at: Instant::now(),
        });
        signed.at = Instant::now();
        signed
    }
}

impl Issued {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a call that may sign something. Call it before the authority is chosen.
    pub(super) fn begin(&self) -> SigningCall {
        let mut state = self.state();
        let number = state.next;
        state.next += 1;
        state.under_way.insert(number);
        drop(state);
        SigningCall {
            issued: self.clone(),
            number,
        }
    }

    /// Waits until all calls that have begun by now are over; false after the time limit.
    pub(super) async fn settled(&self, limit: Duration) -> bool {
        let until = Instant::now() + limit;
        let next = self.state().next;
        loop {
            if self.state().under_way.first().is_none_or(|n| *n >= next) {
                return true;
            }
            if Instant::now() >= until {
                return false;
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Agents that may hold SVIDs of an authority at this Unix second. An empty path stands for
    /// agents without a known name.
    pub(super) fn agents(
        &self,
        kind: AuthorityKind,
        authority_id: &str,
        now: i64,
    ) -> Vec<(Arc<str>, Signed)> {
        let state = self.state();
        let agents = state.agents.get(&(kind, authority_id.to_owned()));
        let holding = agents.into_iter().flatten();
        let holding = holding.filter(|(_, signed)| signed.expired_everywhere_at() > now);
        holding
            .map(|(path, signed)| (Arc::clone(path), signed.clone()))
            .collect()
    }

    /// Removes expired entries.
    pub(super) fn sweep(&self, now: i64) {
        let mut state = self.state();
        state.agents.retain(|_, agents| {
            agents.retain(|_, signed| signed.expired_everywhere_at() > now);
            !agents.is_empty()
        });
        state.fresh = state.fresh.split_off(&now.div_euclid(60));
    }

    /// X.509-SVIDs that agents received from this process and need not renew yet.
    pub(super) fn unrenewed(&self) -> usize {
        self.state().fresh.values().sum()
    }

    /// Number of pairs of an agent and an authority.
    pub(super) fn len(&self) -> usize {
        self.state().agents.values().map(HashMap::len).sum()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::ledger::tracker::CLOCKS_APART;

    const X509: AuthorityKind = AuthorityKind::X509;
    const NOW: i64 = 1_800_000_000;

    fn svid(authority_id: &str, expires_at: i64) -> TrackedSvid<'_> {
        TrackedSvid {
            kind: X509,
            authority_id,
            expires_at,
        }
    }

    fn holders(issued: &Issued, authority_id: &str, now: i64) -> Vec<(String, i64)> {
        let agents = issued.agents(X509, authority_id, now).into_iter();
        let mut agents: Vec<_> = agents
            .map(|(path, signed)| {
                (
                    path.to_string(),
                    signed.expired_everywhere_at() - NOW - CLOCKS_APART,
                )
            })
            .collect();
        agents.sort();
        agents
    }

    #[tokio::test]
    async fn agents_until_last_svid_expires() {
        let issued = Issued::default();
        issued.begin().returned_workload_svids(
            NOW,
            "/a",
            &[svid("x", NOW + 100), svid("x", NOW + 50)],
        );
        issued
            .begin()
            .returned_workload_svids(NOW, "/b", &[svid("x", NOW + 60)]);
        issued
            .begin()
            .returned_workload_svids(NOW, "/b", &[svid("y", NOW + 70)]);
        let both = [("/a".to_owned(), 100), ("/b".to_owned(), 60)];
        assert_eq!(holders(&issued, "x", NOW), both);
        assert_eq!(holders(&issued, "x", NOW + 60 + CLOCKS_APART), both[..1]);
        assert_eq!(holders(&issued, "y", NOW), [("/b".to_owned(), 70)]);
        assert_eq!((issued.len(), issued.unrenewed()), (3, 4));
        issued.sweep(NOW + 70 + CLOCKS_APART);
        assert_eq!((issued.len(), issued.unrenewed()), (1, 0));
    }

    #[tokio::test]
    async fn until_own_svid_counts_while_recorded() {
        let issued = Issued::default();
        issued
            .begin()
            .returned_workload_svids(NOW, "/a", &[svid("x", NOW + 50)]);
        for serial in 0..=OWN_MAX {
            let expires_at = NOW + 100 + i64::try_from(serial).unwrap();
            let serial = serial.to_string();
            issued
                .begin()
                .returned_agent_svid(NOW, "/a", &svid("x", expires_at), &serial);
        }
        let (_, signed) = issued.agents(X509, "x", NOW).remove(0);
        let until = |serial: &str| signed.until(|recorded| recorded == serial) - NOW - CLOCKS_APART;
        // The oldest cannot be in use any more.
        assert_eq!([until("1"), until("0"), until("")], [101, 50, 50]);
    }

    #[tokio::test(start_paused = true)]
    async fn settled_waits_for_earlier_calls() {
        let issued = Issued::default();
        assert!(issued.settled(Duration::ZERO).await);
        let call = issued.begin();
        assert!(!issued.settled(Duration::from_secs(1)).await);
        let (settled, later) = tokio::join!(issued.settled(Duration::from_secs(1)), async {
            let later = issued.begin();
            call.returned_workload_svids(NOW, "/a", &[svid("x", NOW + 9)]);
            later
        });
        assert!(settled);
        drop(later);
        assert!(issued.state().under_way.is_empty());
    }
}
