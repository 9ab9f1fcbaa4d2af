//! Claims this node's shares of the swarms' limits, and returns them. The rules are in
//! [`chancery_raft_store::quota`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::Command;
use chancery_raft_store::command::{Actor, ClaimQuota, Exceeded, Grant};
use chancery_raft_store::model::Swarm;
use chancery_raft_store::quota::{self, Demand, LEASE, LocalQuota, Now};
use chancery_transport::pushback;
use tokio::sync::Notify;
use tonic::Status;

/// Claims of one call at most. Other calls may use up a grant while it is under way.
const CLAIMS_MAX: usize = 4;

/// Interval at which shares are renewed or returned if that is due.
const TICK: Duration = Duration::from_millis(250);

/// Shortest interval between two claims that no call waits for.
const CLAIMS_APART: Duration = Duration::from_millis(20);

/// Longest delay of a stop.
const RELEASE_LIMIT: Duration = Duration::from_secs(1);

/// This node's shares. Cheap to clone.
#[derive(Clone)]
pub struct Quotas {
    inner: Arc<Inner>,
}

struct Inner {
    state: StateHandle,
    holder: u64,
    /// By instance of the swarm.
    held: Mutex<BTreeMap<u64, Arc<Held>>>,
    /// A claim may be due.
    wake: Notify,
}

/// The share of one swarm.
struct Held {
    name: String,
    local: Mutex<LocalQuota>,
    /// Locked while a claim is under way.
    claiming: tokio::sync::Mutex<()>,
}

impl Held {
    fn local(&self) -> MutexGuard<'_, LocalQuota> {
        self.local.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a call has taken from the quota. Dropping it frees the identities.
#[must_use = "dropping it frees the identities"]
pub struct Taken {
    held: Arc<Held>,
    demand: Demand,
    lease_end: Duration,
}

impl Taken {
    /// Keeps the identities, right before they are returned.
    ///
    /// # Errors
    /// UNAVAILABLE if the lease has ended meanwhile: a revocation no longer waits for this node.
    pub fn keep(mut self, state: &StateHandle) -> Result<(), Status> {
        if state.consensus().clock().boottime() >= self.lease_end {
            return Err(Status::unavailable(
                "this node's quota expired while it was signing; try again",
            ));
        }
        self.demand.identities = 0;
        Ok(())
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        if self.demand.identities > 0 {
            self.held.local().give_back(self.demand);
        }
    }
}

impl Quotas {
    pub(super) fn new(state: StateHandle) -> Self {
        let inner = Inner {
            state,
            holder: u64::from_le_bytes(environment::random()),
            held: Mutex::default(),
            wake: Notify::new(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// The number that marks the shares of this process.
    pub(super) fn holder(&self) -> u64 {
        self.inner.holder
    }

    /// Takes what a call needs from this node's share, and claims more if necessary.
    ///
    /// # Errors
    /// RESOURCE_EXHAUSTED at a limit of the template; UNAVAILABLE without a quorum.
    pub async fn take(&self, swarm: &Swarm, demand: Demand) -> Result<Taken, Status> {
        let held = self.held(swarm);
        let take = || {
            let (now, mut local) = (self.now(), held.local());
            let lease_end = local.take(swarm, demand, now)?;
            if local.is_claim_due(now) {
                self.inner.wake.notify_one();
            }
            let held = Arc::clone(&held);
            Some(Taken {
                held,
                demand,
                lease_end,
            })
        };
        if let Some(taken) = take() {
            return Ok(taken);
        }
        let _claiming = held.claiming.lock().await;
        for _ in 0..CLAIMS_MAX {
            if let Some(taken) = take() {
                return Ok(taken);
            }
            let claim = held.local().claim(swarm, Some(demand), self.now());
            self.check_locally(swarm, &claim)?;
            check(swarm, &self.propose(&held, claim).await?)?;
        }
        take().ok_or_else(|| exhausted(swarm, Exceeded::Rate, CLAIMS_APART))
    }

    /// Makes this node's share last until `end` if it can, and calls `change` before another claim shortens it again.
    pub(super) async fn with_share_until(
        &self,
        swarm: &Swarm,
        end: i64,
        change: impl FnOnce(&mut LocalQuota) -> bool,
    ) -> Result<bool, Status> {
        let held = self.held(swarm);
        let _claiming = held.claiming.lock().await;
        if !held.local().covers(end) {
            let mut claim = held.local().claim(swarm, None, self.now());
            claim.until = claim.until.max(end);
            self.check_locally(swarm, &claim)?;
            check(swarm, &self.propose(&held, claim).await?)?;
        }
        Ok(change(&mut held.local()))
    }

    /// Returns what this node has not used, when it stops. Otherwise that stays reserved for the lifetime of an identity.
    pub async fn release(&self) {
        let all = std::mem::take(&mut *self.all());
        let releases = all.iter().map(async |(instance, held)| {
            let _claiming = held.claiming.lock().await;
            let swarm = self.inner.state.local().swarms().get(&held.name).cloned();
            let swarm = swarm.filter(|s| s.instance == *instance && !held.local().is_empty())?;
            let claim = held.local().claim(&swarm, None, self.now());
            let only_live = ClaimQuota {
                keep_live: claim.need_live,
                keep_permits: 0,
                reserve: 0,
                ..claim
            };
            self.propose(held, only_live).await.ok()
        });
        // Without a quorum, the shares stay reserved as after a crash.
        let _ = tokio::time::timeout(RELEASE_LIMIT, futures::future::join_all(releases)).await;
    }

    /// Renews and returns shares. Never returns.
    pub(super) async fn run(&self) {
        loop {
            let due = self.due();
            let claims = due.iter().map(|(swarm, held)| self.refresh(swarm, held));
            futures::future::join_all(claims).await;
            tokio::time::sleep(CLAIMS_APART).await;
            let woken = self.inner.wake.notified();
            if self.all().values().all(|held| held.local().is_empty()) {
                woken.await;
            } else {
                // After the timeout it checks again too.
                let _ = tokio::time::timeout(TICK, woken).await;
            }
        }
    }

    /// The shares for which a claim is due. Forgets those of deleted swarms.
    fn due(&self) -> Vec<(Arc<Swarm>, Arc<Held>)> {
        let (now, mut due) = (self.now(), Vec::new());
        let mut all = self.all();
        let directory = self.inner.state.local();
        all.retain(|instance, held| {
            let swarm = directory.swarms().get(&held.name);
            let Some(swarm) = swarm.filter(|swarm| swarm.instance == *instance) else {
                return false;
            };
            if held.local().is_claim_due(now) {
                due.push((Arc::clone(swarm), Arc::clone(held)));
            }
            true
        });
        due
    }

    async fn refresh(&self, swarm: &Swarm, held: &Held) {
        // A call that is claiming does the same.
        let Ok(_claiming) = held.claiming.try_lock() else {
            return;
        };
        let claim = held.local().claim(swarm, None, self.now());
        if let Err(status) = self.propose(held, claim).await {
            let error = status.message();
            tracing::debug!(swarm = swarm.name, error, "the quota was not renewed");
        }
    }

    /// Refuses a claim that this node's state already refuses, so that callers at a limit write no
    /// log entries.
    fn check_locally(&self, swarm: &Swarm, claim: &ClaimQuota) -> Result<(), Status> {
        let state = &self.inner.state;
        if state.age().is_some_and(|age| age >= LEASE) {
            return Err(Status::unavailable(format!(
                "this node has had no quorum for {LEASE:?} and does not mint for swarms; try another node"
            )));
        }
        let (stored, clock_ms) = {
            let directory = state.local();
            let stored = directory.swarms().quota(&swarm.name).cloned();
            (stored, directory.cluster().clock_ms)
        };
        let now_ms = clock_ms.max(state.consensus().clock().now_unix_ms());
        let grant = quota::grant(&mut stored.unwrap_or_default(), swarm, claim, now_ms);
        grant.map_or(Ok(()), |grant| check(swarm, &grant))
    }

    /// The caller must hold `held.claiming`, and must have made the claim under it.
    async fn propose(&self, held: &Held, claim: ClaimQuota) -> Result<Grant, Status> {
        let claim = held.local().sending(claim, self.now());
        self.inner.wake.notify_one();
        let actor = Actor::automatic();
        let outcome = self
            .inner
            .state
            .write(&actor, Command::ClaimQuota(claim.clone()));
        let grant = outcome.await?.grant.ok_or_else(changed)?;
        held.local().granted(&claim, grant);
        Ok(grant)
    }

    fn held(&self, swarm: &Swarm) -> Arc<Held> {
        let new = || {
            let local = LocalQuota::new(self.inner.state.consensus().me(), self.inner.holder);
            Arc::new(Held {
                name: swarm.name.clone(),
                local: Mutex::new(local),
                claiming: tokio::sync::Mutex::new(()),
            })
        };
        Arc::clone(self.all().entry(swarm.instance).or_insert_with(new))
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Held>>> {
        let held = self.inner.held.lock();
        held.unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Now {
        let state = &self.inner.state;
        let clock = state.consensus().clock();
        // The leader's clock when it last answered: since then only this node's clock has counted.
        let unconfirmed = state
            .age()
            .map_or(i64::MAX, |age| age.as_secs().cast_signed());
        Now {
            boot: clock.boottime(),
            own: clock.now_unix_ms().div_euclid(1000),
            reached: state.earlier_clock().saturating_sub(unconfirmed),
        }
    }
}

fn check(swarm: &Swarm, grant: &Grant) -> Result<(), Status> {
    let retry_after = Duration::from_millis(grant.retry_after_ms.into());
    match grant.exceeded() {
        _ if grant.revision != swarm.revision => Err(changed()),
        Exceeded::None => Ok(()),
        limit => Err(exhausted(swarm, limit, retry_after)),
    }
}

fn changed() -> Status {
    Status::unavailable("the swarm changed during the call; try again")
}

fn exhausted(swarm: &Swarm, limit: Exceeded, retry_after: Duration) -> Status {
    let name = &swarm.name;
    let (flag, what) = match limit {
        Exceeded::Live => ("live", format!("{} live identities", swarm.max_live)),
        _ => ("rate", format!("{} identities a second", swarm.rate)),
    };
    chancery_telemetry::swarm_refused(name, flag);
    let text = format!(
        "swarm {name:?} would exceed its limit of {what}; retry later, or raise the limit with \
         `chancery swarm update {name} -{flag} N`"
    );
    pushback::exhausted(text, retry_after)
}
