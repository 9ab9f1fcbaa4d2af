//! The status of this node, and what it knows of the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_api::chancery::cluster::v1::Condition;
use chancery_api::chancery::peer::v1 as wire;
use chancery_base::environment::{until_next, with_clock_drift};
use chancery_raft_store::runtime;
use chancery_raft_store::snapshot::SnapshotFile;
use chancery_raft_store::store::StoreError;
use chancery_raft_store::types::{SnapshotMeta, Types};
use chancery_raft_store::{Checkpoint, codec};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Consensus;
use super::agreement::{Agreement, judge};
use super::clock_vote::Reading;
use super::peer_keys::PeerKeys;
use super::peers::PeerError;
use super::round_trips::RoundTrips;
use super::time::{ClockError, SIGNS_WITHIN_MS};

/// A member that answered within this time is reachable.
pub(super) const SEEN_WITHIN: Duration = Duration::from_secs(2);
/// In strict mode the barrier of a request counts for this long; see `StateHandle`.
const STRICT_LIMIT: Duration = Duration::from_secs(1);
/// Values of `key_backend` of members that can share keys: in a token, or through a plugin.
pub const SHARED_BACKENDS: [&str; 2] = ["pkcs11", "shared-plugin"];
/// Interval of status requests while all members answer.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// The same interval while a member does not answer.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// A removal records when it was proposed. The removed member may get a barrier until it is committed.
const COMMITTED_WITHIN: Duration = Duration::from_secs(60);
/// Time limit of a status request.
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// The status of this node.
pub trait SelfStatus: Send + Sync + 'static {
    /// The status that peers receive.
    fn node_status(&self) -> wire::NodeStatusResponse;
    /// What stops this node's issuance if everything else fails now, each with the seconds until
    /// then, soonest first.
    fn outage_parts(&self) -> Vec<(&'static str, i64)>;
    /// Age of the state at which this node stops issuing.
    fn stale_limit(&self) -> Duration;
    /// Its conditions, brought up to date; `None` if it keeps no list.
    fn conditions(&self) -> Option<Vec<Condition>> {
        None
    }
}

/// Latest status of a member.
#[derive(Clone)]
pub(super) struct Seen {
    at: Duration,
    pub(super) status: wire::NodeStatusResponse,
    pub(super) skew_ms: i64,
    clocks: Reading,
    /// A later request has failed.
    pub(super) is_outdated: bool,
    pub(super) round_trips: RoundTrips,
}

/// Whether every member has applied a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holds {
    /// Every member has applied it.
    pub everywhere: bool,
    /// Members that may not have applied it.
    pub missing: Vec<u64>,
}

impl Holds {
    /// How long the missing members may still act on their old state.
    pub fn after(&self, stale_limit: Duration) -> Duration {
        if self.everywhere {
            return Duration::ZERO;
        }
        // A node that has not applied it asked for its last confirmation before now.
        with_clock_drift(stale_limit.max(STRICT_LIMIT))
    }
}

/// The status of all members, updated continuously. Cheap to clone.
#[derive(Clone)]
pub struct Members {
    pub(super) consensus: Consensus,
    pub(super) pins: PeerKeys,
    seen: Arc<Mutex<BTreeMap<u64, Seen>>>,
    /// Removed members, with the boot time at which this process noticed it.
    left: Arc<Mutex<BTreeMap<u64, Duration>>>,
    removed: watch::Sender<Option<String>>,
    agreement: watch::Sender<Agreement>,
}

impl Members {
    /// Starts the status requests on the current runtime. Members that others report go into
    /// `pins`.
    pub fn start(consensus: Consensus, pins: PeerKeys) -> Self {
        let members = Self {
            consensus,
            pins,
            seen: Arc::default(),
            left: Arc::default(),
            removed: watch::Sender::new(None),
            agreement: watch::Sender::new(Agreement::None),
        };
        runtime::spawn(members.clone().run());
        runtime::spawn(members.clone().yield_to_healthier_voters());
        members
    }

    pub(super) fn others(&self) -> Vec<u64> {
        let registry = self.consensus.registry().read();
        registry
            .members()
            .map(|m| m.node_id)
            .filter(|id| *id != self.consensus.me())
            .collect()
    }

    async fn run(self) {
        loop {
            let began = Instant::now();
            let others = self.others();
            // A node that has just joined has no state and may not know the leader. The members
            // that it received when it joined do.
            let mut asked: BTreeSet<u64> = others.iter().copied().collect();
            asked.extend(self.pins.reported());
            asked.remove(&self.consensus.me());
            self.consensus.inner.network.health.retain(&asked);
            let answers = asked.iter().map(|id| self.ask_and_keep_open(*id));
            let answers = futures::future::join_all(answers).await;
            let reachable = others
                .iter()
                .filter(|id| self.seen_lately(**id).is_some())
                .count()
                + 1;
            self.compare();
            // Called often, so that removals are noticed early.
            self.left_within(Duration::ZERO);
            self.consensus.note_clocks(self.clocks(&others));
            let level = |id: &u64| Some((*id, self.seen_lately(*id)?.status.feature_level));
            self.consensus
                .note_supported_levels(others.iter().filter_map(level).collect());
            if let Some(offset) = self.consensus.clock_offset_ms() {
                chancery_telemetry::clock_offset(offset);
            }
            chancery_telemetry::members(reachable, others.len() + 1);
            chancery_telemetry::voters(self.voters());
            chancery_telemetry::leader(self.consensus.leads_a_quorum());
            chancery_telemetry::apply_lag(self.consensus.apply_lag());
            if !answers.is_empty() && answers.iter().all(Option::is_some) {
                let pause = until_next(&**self.consensus.clock(), ASK_INTERVAL);
                tokio::time::sleep(pause).await;
            } else {
                tokio::time::sleep_until(began + ASK_AGAIN).await;
            }
        }
    }

    /// A member that is down gets no further connections.
    async fn ask_and_keep_open(&self, id: u64) -> Option<()> {
        self.ask(id, false).await?;
        self.consensus.inner.network.peers.keep_open(id);
        Some(())
    }

    /// Requests the status of a member; `None` if it did not answer.
    pub(super) async fn ask(&self, id: u64, with_conditions: bool) -> Option<Seen> {
        let network = &self.consensus.inner.network;
        let clock = self.consensus.clock();
        let request = wire::NodeStatusRequest {
            target: Some(network.target(id)),
            peer_address: self.pins.own_address(),
            with_conditions,
        };
        let (sent, sent_wall) = (clock.boottime(), clock.now_unix_ms());
        let answer = network.peers.node_status(id, request, ASK_LIMIT).await;
        let status = match answer.map_err(|e| network.rollback.inspect(e)) {
            Ok(status) => status,
            Err(error) => {
                network.health.failed(id);
                if let PeerError::Removed { why, .. } = error {
                    self.removed.send_replace(Some(why));
                }
                let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(seen) = seen.get_mut(&id) {
                    seen.is_outdated |= seen.at <= sent;
                }
                return None;
            }
        };
        network.health.answered(id, status.write_ms);
        self.consensus.note_contact(id);
        self.pins.learn(id, &status.members);
        self.pins.learn_addresses(&status.addresses);
        let at = clock.boottime();
        let half_trip = i64::try_from(at.saturating_sub(sent).as_millis() / 2).unwrap_or(i64::MAX);
        let skew_ms = status
            .clock_unix_ms
            .saturating_sub(sent_wall.saturating_add(half_trip));
        let at_ms = i64::try_from(at.as_millis()).unwrap_or(i64::MAX);
        let told_at = at_ms.saturating_sub(half_trip);
        let mut all = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let mut round_trips = all
            .get(&id)
            .map_or_else(RoundTrips::default, |s| s.round_trips);
        round_trips.record(at.saturating_sub(sent), at);
        let seen = Seen {
            at,
            clocks: Reading {
                clock: status.clock_unix_ms.saturating_sub(told_at),
                agreed: status.agreed_unix_ms.map(|ms| ms.saturating_sub(told_at)),
            },
            status,
            skew_ms,
            is_outdated: false,
            round_trips,
        };
        all.insert(id, seen.clone());
        Some(seen)
    }

    /// Clocks of reachable members.
    fn clocks(&self, others: &[u64]) -> BTreeMap<u64, Reading> {
        let lately = others.iter();
        lately
            .filter_map(|id| Some((*id, self.seen_lately(*id)?.clocks)))
            .collect()
    }

    /// Why this node must not sign although it has keys and a fresh state: its clock or its state
    /// is wrong.
    pub fn integrity_error(&self) -> Option<String> {
        if let Err(wrong @ ClockError::Wrong { .. }) = self.consensus.checked_now_ms() {
            return Some(wrong.to_string());
        }
        match self.agreement() {
            Agreement::None => None,
            Agreement::Differs { node, index } => Some(format!(
                "its state is another one than node {node}'s at log entry {index}, and no majority says which is \
                 right: bring the other voters back"
            )),
            Agreement::Wrong { index } => Some(format!(
                "its state is another one than that of the majority at log entry {index}: let it join under a new id \
                 (chancery cluster rejoin -yes)"
            )),
        }
    }

    /// Compares this node's state digests with those of the others.
    fn compare(&self) {
        let own = self.consensus.registry().checkpoints();
        let reported = {
            let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
            let reported = seen.iter().map(|(id, seen)| {
                let checkpoints = seen.status.checkpoints.iter();
                let checkpoints = checkpoints.filter(|c| self.consensus.has_same_log(c));
                let checkpoints = checkpoints.map(|c| Checkpoint {
                    index: c.index,
                    digest: c.digest.clone(),
                });
                (*id, checkpoints.collect())
            });
            reported.collect()
        };
        let (voters, _) = self.consensus.voters_and_learners();
        let judged = judge(self.consensus.me(), &own, &reported, &voters);
        self.agreement.send_if_modified(|held| {
            // A wrong state stays wrong: the digest covers everything before it.
            let news = *held != judged && !matches!(held, Agreement::Wrong { .. });
            if news {
                if judged != Agreement::None {
                    tracing::error!(?judged, "replicated state differs between nodes");
                }
                *held = judged;
            }
            news
        });
    }

    /// Result of the last comparison of state digests.
    pub fn agreement(&self) -> Agreement {
        self.agreement.borrow().clone()
    }

    /// Returns when a majority of the voters has a different state than this node, with the log
    /// index. This node must then neither serve its state nor vote.
    pub async fn is_wrong(&self) -> u64 {
        let mut agreement = self.agreement.subscribe();
        let wrong = agreement.wait_for(|a| matches!(a, Agreement::Wrong { .. }));
        let wrong = wrong.await.map(|wrong| wrong.clone());
        match wrong {
            Ok(Agreement::Wrong { index }) => index,
            _ => std::future::pending().await,
        }
    }

    pub(super) fn seen_lately(&self, id: u64) -> Option<Seen> {
        let now = self.consensus.clock().boottime();
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.get(&id)
            .filter(|s| now.saturating_sub(s.at) <= SEEN_WITHIN)
            .cloned()
    }

    /// Whether the latest status of any member says that it cannot call this node.
    pub(super) fn is_reported_unreachable(&self) -> bool {
        let me = self.consensus.me();
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.values().any(|s| s.status.unreachable.contains(&me))
    }

    /// The region that a member reported last; empty if it has none or has not answered yet.
    pub(super) fn region_of(&self, id: u64) -> String {
        if id == self.consensus.me() {
            return self.consensus.inner.regions.own.clone().unwrap_or_default();
        }
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.get(&id)
            .map_or_else(String::new, |s| s.status.region.clone())
    }

    /// Members that answered within `limit`, and this node.
    pub fn seen_within(&self, limit: Duration) -> Vec<u64> {
        let now = self.consensus.clock().boottime();
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let mut ids: Vec<u64> = seen
            .iter()
            .filter(|(_, s)| now.saturating_sub(s.at) <= limit)
            .map(|(id, _)| *id)
            .collect();
        ids.push(self.consensus.me());
        ids
    }

    /// Members that answered since this process started, with the time since then, and this node.
    pub fn seen_ago(&self) -> BTreeMap<u64, Duration> {
        let now = self.consensus.clock().boottime();
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let others = seen.iter().map(|(id, s)| (*id, now.saturating_sub(s.at)));
        let me = (self.consensus.me(), Duration::ZERO);
        others.chain([me]).collect()
    }

    /// Members that answered since this process started and whose keys are not in a token. `own` is
    /// this node's key backend.
    pub fn without_token(&self, own: &str) -> BTreeSet<u64> {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let others = seen.iter().map(|(id, s)| (*id, &*s.status.key_backend));
        others
            .chain([(self.consensus.me(), own)])
            .filter(|(_, backend)| !backend.is_empty() && !SHARED_BACKENDS.contains(backend))
            .map(|(id, _)| id)
            .collect()
    }

    /// Other reachable members that have a token and can issue.
    pub fn with_token(&self) -> Vec<u64> {
        let others = self.others().into_iter();
        others
            .filter(|id| {
                let seen = self.seen_lately(*id);
                seen.is_some_and(|s| {
                    SHARED_BACKENDS.contains(&&*s.status.key_backend)
                        && s.status.not_ready.is_empty()
                })
            })
            .collect()
    }

    /// Voters with enough free disk space. Unreachable ones count as such; `own` is the answer for
    /// this node.
    pub fn voters_with_room(&self, own: bool) -> Vec<u64> {
        let (mut voters, _) = self.consensus.voters_and_learners();
        voters.retain(|id| {
            if *id == self.consensus.me() {
                return own;
            }
            self.seen_lately(*id)
                .is_none_or(|seen| seen.status.no_room.is_empty())
        });
        voters
    }

    /// Returns the message when a member reports that this node was removed. That is reliable: the
    /// connection has the member's key, and ids are never reused.
    pub async fn removed(&self) -> String {
        let mut removed = self.removed.subscribe();
        let reported = removed.wait_for(Option::is_some).await;
        let reported = reported.map(|why| why.clone());
        match reported {
            Ok(why) => why.unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }

    /// Members that were removed within `limit` and are not known to have stopped. A removal counts from
    /// when this process noticed it, or from its recorded time if that was long before.
    fn left_within(&self, limit: Duration) -> Vec<u64> {
        let now = self.consensus.clock().boottime();
        let directory = self.consensus.registry().read();
        let running = self.consensus.cluster_time(directory.cluster()).running();
        // Nothing depends on what a stolen server does.
        let stolen = &directory.rotations().stolen_nodes;
        let removed = Vec::from_iter(
            directory
                .removed_members()
                .filter(|id| !stolen.contains(id)),
        );
        let mut left = self.left.lock().unwrap_or_else(PoisonError::into_inner);
        left.retain(|id, _| removed.contains(id));
        let found = removed.into_iter().map(|id| {
            let noticed = now.saturating_sub(*left.entry(id).or_insert(now));
            let since = match directory
                .rotations()
                .removed
                .iter()
                .find(|s| s.node_id == id)
            {
                Some(server) if server.has_stopped => Duration::MAX,
                Some(server) => {
                    let proposed = Duration::from_millis(
                        u64::try_from(running.0 - server.running_ms).unwrap_or(0),
                    );
                    noticed.max(proposed.saturating_sub(COMMITTED_WITHIN))
                }
                None => noticed,
            };
            (id, since)
        });
        found
            .filter(|(_, since)| *since <= limit)
            .map(|(id, _)| id)
            .collect()
    }

    /// The latest status of the other members that answer.
    pub fn statuses(&self) -> BTreeMap<u64, wire::NodeStatusResponse> {
        self.latest_answers()
            .into_iter()
            .map(|(id, seen)| (id, seen.status))
            .collect()
    }

    /// Other reachable members with holders that the log does not have yet.
    pub fn owing(&self) -> Vec<u64> {
        let mut owing = self.others();
        owing.retain(|id| self.seen_lately(*id).is_some_and(|s| s.status.owes_ledger));
        owing
    }

    /// Whether another member is reachable, but does not sign because its clock is wrong.
    pub fn has_wrong_clock(&self, id: u64) -> bool {
        let clocks = self.seen_lately(id).zip(self.consensus.clock_offset_ms());
        !self.consensus.are_clocks_tied()
            && clocks.is_some_and(|(seen, median)| seen.skew_ms.abs_diff(median) > SIGNS_WITHIN_MS)
    }

    /// The most advanced clock among the other reachable members; `None` if there is none.
    pub fn latest_other_clock_ms(&self) -> Option<i64> {
        let others = self.others();
        let skews = others.iter().filter_map(|id| self.seen_lately(*id));
        let ahead = skews.map(|seen| seen.skew_ms).max()?;
        Some(self.consensus.clock().now_unix_ms().saturating_add(ahead))
    }

    /// Waits, at most `limit`, until every reachable member has applied the log entry at `index`.
    /// Unreachable members are reported as missing. So are removed ones that may not know it yet:
    /// for `stale_limit` they act on their old state.
    pub async fn applied_everywhere(
        &self,
        index: u64,
        limit: Duration,
        stale_limit: Duration,
    ) -> Holds {
        let others = self.others();
        let wait = async {
            loop {
                let behind: Vec<u64> = others
                    .iter()
                    .copied()
                    .filter(|id| {
                        self.seen_lately(*id)
                            .is_some_and(|s| s.status.applied_index < index)
                    })
                    .collect();
                if behind.is_empty() {
                    return;
                }
                futures::future::join_all(behind.iter().map(|id| self.ask(*id, false))).await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        // The members that are still behind are listed below.
        let _ = tokio::time::timeout(limit, wait).await;
        let mut missing: Vec<u64> = others
            .into_iter()
            .filter(|id| {
                self.seen_lately(*id)
                    .is_none_or(|s| s.status.applied_index < index)
            })
            .collect();
        let acts_for = with_clock_drift(stale_limit.max(STRICT_LIMIT));
        missing.extend(self.may_still_act(self.left_within(acts_for), acts_for));
        Holds {
            everywhere: missing.is_empty(),
            missing,
        }
    }
}

/// Checks a received snapshot file and reads its header.
pub(super) fn snapshot_of(
    file: SnapshotFile,
) -> Result<openraft::type_config::alias::SnapshotOf<Types, SnapshotFile>, StoreError> {
    let header = file.read(|_, _| Ok(()))?;
    let meta = SnapshotMeta {
        last_log_id: Some(codec::decode_log_id(&header.applied)?),
        last_membership: codec::decode_membership(&header.membership)?,
    };
    Ok(
        openraft::type_config::alias::SnapshotOf::<Types, SnapshotFile> {
            meta,
            snapshot: file,
        },
    )
}
