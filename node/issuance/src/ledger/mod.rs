//! The ledger: which agents and downstream servers may still hold SVIDs of an authority.
//! Administrators need this before they revoke an authority.
//!
//! The answer is an upper bound for the whole cluster, also after crashes. A node returns an SVID
//! only after the log records until when SVIDs of its authority are in use; without a quorum, after
//! this node's disk does ([`unrecorded`]). For agents the log has one row per authority and start
//! of a node. It is written ahead, so issuance waits only for the first write. The names of these
//! agents are in memory (`issued`), and watching agents report which authorities their SVIDs come
//! from (`reports`). When an administrator asks, nodes ask each other (`survey`). Minted SVIDs
//! are recorded by their SPIFFE ID.
//!
//! [`crate::signing`] runs these steps for each call:
//!
//! 1. `begin_signing`, then it signs.
//! 2. `record_…` waits until the holder is recorded. If it fails, the SVID must not be returned.
//! 3. `returned…`, only for agents, right before the response.

mod issued;
mod reports;
mod survey;
mod tracker;
pub mod unrecorded;

#[cfg(test)]
mod model;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_audit::Audit;
use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_conditions::catalogue::authorities::LEDGER_FAILING;
use chancery_identity::id::SpiffeId;
use chancery_raft_store::Refusal;
use chancery_raft_store::command::{AuthorityName, Command, NoteHolders};
use chancery_raft_store::model::{AuthorityKind, AuthorityStatus, Holder};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tonic::Status;

use self::issued::Issued;
pub(crate) use self::issued::SigningCall;
pub use self::reports::ReportStream;
use self::reports::Reports;
pub use self::survey::{Holders, Survey};
use self::tracker::{Batch, NoteStatus, TrackedSvid, Tracker};
use self::unrecorded::Unrecorded;
use crate::authority::{SignedToken, X509Svid};

/// Longest time that an SVID waits for the log.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Longest wait for the other members.
const MEMBERS_WAIT: Duration = Duration::from_secs(1);
/// Interval of writes that no SVID waits for.
const TICK: Duration = Duration::from_secs(1);
/// Number of these intervals between two searches for expired SVIDs.
const SWEEP_EVERY: u32 = 60;

/// Knows the holders of SVIDs. Cheap to clone.
#[derive(Clone)]
pub struct Ledger {
    inner: Arc<Inner>,
}

struct Inner {
    state: StateHandle,
    boot: u64,
    started: Instant,
    tracker: Mutex<Tracker>,
    issued: Issued,
    reports: Reports,
    unrecorded: Unrecorded,
    owes: Arc<AtomicBool>,
    /// An SVID waits for the log.
    wake: Notify,
    /// Changes after each write.
    writes: watch::Sender<u64>,
    /// Whether the last write succeeded.
    writable: AtomicBool,
}

impl Ledger {
    /// The ledger for this start of the node, with the SVIDs that an earlier start could not record
    /// in the log.
    ///
    /// # Errors
    /// The file that lists them cannot be used.
    pub fn open(
        state: StateHandle,
        boot: u64,
        data_dir: &Path,
        audit: Audit,
    ) -> Result<Self, String> {
        let (unrecorded, left) = Unrecorded::open(data_dir, audit, || all_signers(&state))?;
        let mut tracker = Tracker::default();
        for note in left {
            let authority = note.authority.unwrap_or_default();
            let Ok(kind) = AuthorityKind::try_from(authority.kind) else {
                continue;
            };
            let svid = TrackedSvid {
                kind,
                authority_id: &authority.id,
                expires_at: note.until,
            };
            tracker.issue("", &[svid]);
        }
        let inner = Inner {
            state,
            boot,
            started: Instant::now(),
            tracker: Mutex::new(tracker),
            issued: Issued::default(),
            reports: Reports::default(),
            owes: unrecorded.flag(),
            unrecorded,
            wake: Notify::new(),
            writes: watch::Sender::new(0),
            writable: AtomicBool::new(true),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Starts a call that signs. Call it before an authority is chosen, and keep the result until
    /// the response: a survey waits for it.
    pub(crate) fn begin_signing(&self) -> SigningCall {
        self.inner.issued.begin()
    }

    /// Opens a stream on which an agent may report what it holds.
    pub fn reporting(&self, agent_path: &str) -> ReportStream {
        self.inner.reports.open(agent_path)
    }

    /// Records the holder of an agent's own SVID, if necessary, while `write` writes what makes the
    /// SVID valid.
    ///
    /// # Errors
    /// Those of `write`; UNAVAILABLE. The agent must not receive the SVID.
    pub(crate) async fn record_agent_svids(
        &self,
        own: &[&X509Svid],
        write: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Status> {
        let svids = tracked(own, &[]);
        let (written, status) =
            tokio::join!(write, self.wait_until_recorded(Holder::AGENTS, &svids));
        // If `write` failed, the SVID is not returned, and nothing needs to be recorded.
        written?;
        self.ensure_recorded(status, &svids).await
    }

    /// Records that an agent holds SVIDs for its workloads.
    ///
    /// # Errors
    /// UNAVAILABLE: the agent must not receive them.
    pub(crate) async fn record_workloads(
        &self,
        certificates: &[&X509Svid],
        tokens: &[&SignedToken],
    ) -> Result<(), Status> {
        let svids = tracked(certificates, tokens);
        let status = self.wait_until_recorded(Holder::AGENTS, &svids).await;
        self.ensure_recorded(status, &svids).await
    }

    /// Call it right before an agent receives its own SVID.
    pub(crate) fn returned_agent_svid(&self, signing: SigningCall, svid: &X509Svid) {
        let at = now(&self.inner.state);
        signing.returned_agent_svid(at, svid.id.path(), &x509(svid), &svid.serial);
    }

    /// Call it right before an agent receives SVIDs for its workloads.
    pub(crate) fn returned(
        &self,
        signing: SigningCall,
        agent: &SpiffeId,
        certificates: &[&X509Svid],
        tokens: &[&SignedToken],
    ) {
        let svids = tracked(certificates, tokens);
        signing.returned_workload_svids(now(&self.inner.state), agent.path(), &svids);
    }

    /// Records the holder of credentials that were minted without a registration entry, by the path
    /// of its SPIFFE ID. A whole swarm is one holder, with its prefix. CA certificates of downstream
    /// servers have records of their own.
    ///
    /// # Errors
    /// UNAVAILABLE: they must not be returned.
    pub(crate) async fn record_minted(
        &self,
        holder: &str,
        certificates: &[&X509Svid],
        tokens: &[&SignedToken],
    ) -> Result<(), Status> {
        let mut svids = tracked(certificates, tokens);
        // Most credentials of a call have the same authority and expiry.
        svids.sort_unstable();
        svids.dedup();
        let status = self.wait_until_recorded(holder, &svids).await;
        self.ensure_recorded(status, &svids).await
    }

    /// X.509-SVIDs that agents received from this process and need not renew yet.
    pub fn unrenewed_svids(&self) -> usize {
        self.inner.issued.unrenewed()
    }

    /// Whether the log may lack holders of SVIDs that this node returned.
    pub fn has_unrecorded(&self) -> bool {
        self.inner.owes.load(Ordering::SeqCst)
    }

    /// Nodes that may have issued SVIDs whose holders the log lacks. All others have applied
    /// everything that this node has, and owed nothing afterwards.
    async fn unheard(&self, members: &Members) -> BTreeSet<u64> {
        let state = &self.inner.state;
        let index = state.registry().applied_index();
        let holds = members.applied_everywhere(index, MEMBERS_WAIT, state.stale_limit());
        let mut unheard: BTreeSet<_> = holds.await.missing.into_iter().collect();
        unheard.extend(members.owing());
        if self.has_unrecorded() {
            unheard.insert(state.consensus().me());
        }
        unheard
    }

    fn tracker(&self) -> MutexGuard<'_, Tracker> {
        self.inner
            .tracker
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits briefly until the log has the holder of the SVIDs.
    async fn wait_until_recorded(&self, holder: &str, svids: &[TrackedSvid<'_>]) -> NoteStatus {
        if svids.is_empty() {
            return NoteStatus::Covered;
        }
        let mut status = self.tracker().issue(holder, svids);
        if status != NoteStatus::Waiting {
            return status;
        }
        let mut writes = self.inner.writes.subscribe();
        // The write may have ended before the subscription.
        status = self.tracker().status(holder, svids);
        let until = Instant::now() + WAIT_MAX;
        while status == NoteStatus::Waiting {
            // A failed write is repeated in the background.
            if !self.inner.writable.load(Ordering::SeqCst) {
                break;
            }
            self.inner.wake.notify_one();
            if tokio::time::timeout_at(until, writes.changed())
                .await
                .is_err()
            {
                // Later SVIDs need not wait for the same write.
                self.inner.writable.store(false, Ordering::SeqCst);
                break;
            }
            status = self.tracker().status(holder, svids);
        }
        status
    }

    /// Checks that SVIDs with this status may be returned. If the log does not have their holders
    /// yet, it records them on disk.
    async fn ensure_recorded(
        &self,
        status: NoteStatus,
        svids: &[TrackedSvid<'_>],
    ) -> Result<(), Status> {
        match status {
            NoteStatus::Covered => Ok(()),
            NoteStatus::Refused => Err(authority_gone()),
            NoteStatus::Waiting => self.record_on_disk(svids).await,
        }
    }

    /// Records SVIDs on disk: without a quorum workloads still get theirs.
    async fn record_on_disk(&self, svids: &[TrackedSvid<'_>]) -> Result<(), Status> {
        for svid in svids {
            let authority = AuthorityName {
                kind: svid.kind.into(),
                id: svid.authority_id.to_owned(),
            };
            let owed = self.inner.unrecorded.add(authority, svid.expires_at).await;
            owed.map_err(|error| {
                tracing::error!(%error, "cannot record on disk which SVIDs are issued without a quorum");
                LEDGER_FAILING.note("", format!("holders cannot be recorded on disk: {error}"));
                Status::unavailable("this node cannot record who holds its SVIDs; try another node")
            })?;
        }
        Ok(())
    }

    /// Writes to the log and exports metrics. Never returns.
    pub async fn run(self, members: Members) {
        let measure = self.clone().measure(members);
        tokio::join!(self.write(), measure);
    }

    async fn write(self) {
        let mut ticks = environment::ticks(&**self.inner.state.consensus().clock(), TICK);
        let mut signing = BTreeSet::new();
        let mut to_sweep = SWEEP_EVERY;
        loop {
            if to_sweep == 0 {
                to_sweep = SWEEP_EVERY;
                let at = self.inner.state.settled_clock();
                self.tracker().sweep(at);
                self.inner.issued.sweep(at);
            }
            let active = self.active();
            if active != signing {
                let gone = |kind, id: &str| !active.contains(&(kind, id.to_owned()));
                self.tracker().recheck(gone);
                signing = active;
            }
            let is_founded = !self.inner.state.local().cluster().id.is_empty();
            if is_founded {
                self.flush(&signing).await;
            }
            let writable = self.inner.writable.load(Ordering::SeqCst);
            tokio::select! {
                () = self.inner.wake.notified(), if writable => {}
                _ = ticks.tick() => to_sweep -= 1,
            }
        }
    }

    /// The active authorities.
    fn active(&self) -> BTreeSet<(AuthorityKind, String)> {
        let directory = self.inner.state.local();
        let kinds = AuthorityKind::ALL;
        let active = kinds.into_iter().flat_map(|kind| {
            let all = directory.authorities(kind).into_iter();
            all.filter(|a| a.status() == AuthorityStatus::Active)
                .map(move |a| (kind, a.id.clone()))
        });
        active.collect()
    }

    /// Writes what the log lacks, and wakes the SVIDs that wait for it.
    async fn flush(&self, signing: &BTreeSet<(AuthorityKind, String)>) {
        loop {
            let signs = |kind, id: &str| signing.contains(&(kind, id.to_owned()));
            let settled = self.inner.state.settled_clock();
            let batch = self.tracker().take(settled, signs);
            let Some(batch) = batch else { break };
            let command = Command::NoteHolders(self.note(&batch));
            let outcome = self.inner.state.propose(command).await;
            let ruled: Option<Vec<Refusal>> = match outcome.map(|o| o.accepted()) {
                Ok(Ok(outcome)) => Some(outcome.holders().collect()),
                Ok(Err(refusal)) => {
                    tracing::warn!(?refusal, "the log refused to record holders of SVIDs");
                    LEDGER_FAILING.note("", format!("the log refused holders: {refusal:?}"));
                    None
                }
                Err(error) => {
                    tracing::debug!(%error, "holders of SVIDs are not recorded in the log yet");
                    None
                }
            };
            let went_well = ruled.is_some();
            self.tracker().done(batch, ruled.as_deref());
            self.inner.writable.store(went_well, Ordering::SeqCst);
            self.inner.writes.send_modify(|turn| *turn += 1);
            if !went_well {
                return;
            }
        }
        let paid = self
            .inner
            .unrecorded
            .clear_if(|| self.tracker().is_quiet())
            .await;
        if let Err(error) = paid {
            tracing::warn!(%error, "cannot remove the file with unrecorded holders");
            let cause = format!("the file with unrecorded holders cannot be removed: {error}");
            LEDGER_FAILING.note("", cause);
        }
    }

    fn note(&self, batch: &Batch) -> NoteHolders {
        NoteHolders {
            node_id: self.inner.state.consensus().me(),
            boot: self.inner.boot,
            number: batch.number,
            notes: batch.notes.clone(),
        }
    }

    async fn measure(self, members: Members) {
        let mut ticks = tokio::time::interval(TICK * SWEEP_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let rows = self.inner.state.local().ledger().len();
            let pairs = self.tracker().len() + self.inner.issued.len();
            chancery_telemetry::ledger(rows, pairs);
            for kind in AuthorityKind::ALL {
                let left = self.left_of_old(&members, kind).await;
                chancery_telemetry::old_authority_holders(kind.as_str(), left);
            }
        }
    }

    /// Largest number of holders of an authority that no longer signs.
    async fn left_of_old(&self, members: &Members, kind: AuthorityKind) -> u64 {
        // A survey reads a record for each agent on each node, and an old authority has no holders most of its time.
        let old = || {
            let (now, directory) = (self.inner.state.earlier_clock(), self.inner.state.local());
            let mut authorities = directory.authorities(kind);
            authorities.retain(|a| {
                a.status() == AuthorityStatus::Old && directory.may_have_holders(a, now)
            });
            authorities
        };
        if old().is_empty() {
            return 0;
        }
        let survey = self.survey(members, kind).await;
        let (old, at) = (old(), self.inner.state.earlier_clock());
        let directory = self.inner.state.local();
        let left = old
            .iter()
            .map(|a| survey.holders(&directory, a, at).count());
        left.max().unwrap_or(0)
    }
}

/// Whatever a revoked authority signed is useless.
pub fn authority_gone() -> Status {
    Status::unavailable("the signing authority was revoked during the call; try again")
}

fn now(state: &StateHandle) -> i64 {
    state.own_clock()
}

fn tracked<'a>(certificates: &[&'a X509Svid], tokens: &[&'a SignedToken]) -> Vec<TrackedSvid<'a>> {
    let certificates = certificates.iter().copied().map(x509);
    certificates
        .chain(tokens.iter().copied().map(token))
        .collect()
}

fn x509(svid: &X509Svid) -> TrackedSvid<'_> {
    TrackedSvid {
        kind: AuthorityKind::X509,
        authority_id: &svid.authority_id,
        expires_at: svid.expires_at,
    }
}

fn token(svid: &SignedToken) -> TrackedSvid<'_> {
    TrackedSvid {
        kind: svid.kind,
        authority_id: &svid.authority_id,
        expires_at: svid.expires_at,
    }
}

/// The authorities that may have signed, each with its expiry, which none of its SVIDs outlives.
fn all_signers(state: &StateHandle) -> BTreeMap<AuthorityName, i64> {
    let directory = state.local();
    AuthorityKind::ALL
        .into_iter()
        .flat_map(|kind| directory.authorities(kind))
        .filter(|authority| authority.status() != AuthorityStatus::Prepared)
        .map(|authority| {
            let name = AuthorityName {
                kind: authority.kind,
                id: authority.id.clone(),
            };
            (name, authority.expires_at)
        })
        .collect()
}
