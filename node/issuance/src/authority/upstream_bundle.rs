//! Keeps this cluster's trust bundle equal to the upstream's while this node leads.
//!
//! Changes of the upstream's bundle are written to the log at once, and the bundle again every five
//! minutes, so that all nodes know its age. JWT keys of this cluster and of downstream clusters
//! that the upstream has lost are published again, unless the upstream tainted them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment::next_tick;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_conditions::catalogue::authorities::{
    KEY_REVOKED_UPSTREAM, UPSTREAM_BUNDLE_INCOMPLETE,
};
use chancery_identity::bundle::{Bundle, JwtAuthority};
use chancery_raft_store::command::{BeginRotation, Command};
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, Child};
use chancery_raft_store::{ChangeKind, Directory};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::Instant;

use super::commands::jwt_key_id;
use super::feed::change;
use super::plan::slot;
use super::upstream_tasks::{UpstreamTaskError, UpstreamTasks};
use crate::ledger::Ledger;
use crate::upstream::{KeysInUse, UpstreamError};

/// A leader with an older state has lost its quorum. Another node may speak for the cluster.
const LEADS_WITHIN: Duration = Duration::from_secs(5);
/// Shortest interval between two records of the bundle.
const RECORDED_APART: Duration = Duration::from_secs(1);
/// How often it checks whether this node leads and whether the upstream lacks a key.
const INTERVAL: Duration = Duration::from_secs(1);
/// An unchanged bundle is recorded again after this time.
const RECORDED_EVERY: Duration = Duration::from_secs(5 * 60);
/// The same while the log has a newer bundle.
const DOUBTED_EVERY: Duration = Duration::from_secs(30);
/// How often it checks whether old authorities still have holders.
const SETTLED_EVERY: Duration = Duration::from_secs(5);
/// Shortest interval between two publications of missing keys.
const PUBLISHED_EVERY: Duration = Duration::from_secs(10);
/// First pause after the connection to the upstream is lost. Each further loss doubles it.
const PAUSE: Duration = Duration::from_millis(500);
/// Longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Follows the upstream's trust bundle while this node leads. Never returns.
pub async fn keep_upstream_bundle(
    state: StateHandle,
    upstream_tasks: UpstreamTasks,
    ledger: Ledger,
    members: Members,
) {
    let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);
    let mut logged = String::new();
    loop {
        if !speaks(&state) {
            next_tick(INTERVAL).await;
            continue;
        }
        let (reported, keys_in_use) =
            watch::channel(keys_in_use_of(&state.local(), &upstream_tasks, None));
        // A bundle that is not recorded yet must not be lost, so the upstream waits.
        let (bundles, received) = mpsc::channel(1);
        let began = Instant::now();
        let follower = BundleFollower {
            state: &state,
            upstream_tasks: &upstream_tasks,
            ledger: &ledger,
            members: &members,
            reported,
        };
        let lost = tokio::select! {
            lost = upstream_tasks.upstream().follow(keys_in_use, bundles) => lost,
            () = follower.run(received) => continue,
        };
        upstream_tasks.lost(&lost);
        let why = lost.to_string();
        if why != logged {
            tracing::warn!(error = %why, "cannot follow the upstream's trust bundle; retrying");
            logged = why;
        }
        if began.elapsed() > PAUSE_MAX {
            backoff.reset();
            logged.clear();
        }
        tokio::time::sleep(backoff.next(1.0)).await;
    }
}

/// Whether this node leads a founded cluster with a quorum.
fn speaks(state: &StateHandle) -> bool {
    state.consensus().is_leader()
        && state.age().is_some_and(|age| age < LEADS_WITHIN)
        && !state.local().cluster().id.is_empty()
}

struct BundleFollower<'a> {
    state: &'a StateHandle,
    upstream_tasks: &'a UpstreamTasks,
    ledger: &'a Ledger,
    members: &'a Members,
    reported: watch::Sender<KeysInUse>,
}

impl BundleFollower<'_> {
    /// Returns when this node no longer leads.
    async fn run(&self, mut received: mpsc::Receiver<Bundle>) {
        let mut feed = self.state.registry().subscribe_to_cluster();
        let mut latest: Option<Bundle> = None;
        let (mut record_at, mut publish_at) = (Instant::now(), Instant::now());
        let (mut done_with, mut look_at) = (None, Instant::now());
        let mut recorded_at: Option<Instant> = None;
        let mut is_first = true;
        let mut in_use = roots_in_use(&self.state.local());
        let mut tainted = tainted_roots(&self.state.local());
        let mut was_upgraded = self.state.local().cluster().is_upgraded();
        while speaks(self.state) {
            tokio::select! {
                bundle = received.recv() => {
                    // Closed: the follower returns the reason in a moment.
                    let Some(bundle) = bundle else { return std::future::pending().await };
                    self.upstream_tasks.heard();
                    latest = Some(bundle);
                    let spaced = recorded_at.map(|at| at + RECORDED_APART);
                    record_at = spaced.map_or_else(Instant::now, |at| at.max(Instant::now()));
                }
                () = tokio::time::sleep_until(record_at), if latest.is_some() => {}
                () = key_changed(&mut feed) => {}
                () = next_tick(INTERVAL) => {}
            }
            if Instant::now() >= look_at {
                self.look_at_holders(&mut done_with).await;
                look_at = Instant::now() + SETTLED_EVERY;
            }
            let keys_in_use =
                keys_in_use_of(&self.state.local(), self.upstream_tasks, done_with.as_ref());
            self.reported.send_if_modified(|last| {
                let differs = *last != keys_in_use;
                *last = keys_in_use;
                differs
            });
            // Until an upgrade is finished, a revoked root stays for as long as an active authority needs it.
            let is_upgraded = self.state.local().cluster().is_upgraded();
            let has_risen = std::mem::replace(&mut was_upgraded, is_upgraded) != is_upgraded;
            let before = std::mem::replace(&mut in_use, roots_in_use(&self.state.local()));
            if has_risen || !before.is_subset(&in_use) {
                record_at = Instant::now();
            }
            // Recording the bundle marks all authorities below a root that was tainted here.
            let before = std::mem::replace(&mut tainted, tainted_roots(&self.state.local()));
            if !tainted.is_subset(&before) {
                record_at = Instant::now();
            }
            let Some(bundle) = &latest else { continue };
            if Instant::now() >= record_at {
                record_at = Instant::now() + self.record(bundle).await;
                recorded_at = Some(Instant::now());
            }
            if Instant::now() >= publish_at {
                // The first time all keys: after a restore the upstream may know them under the
                // cluster's earlier id.
                self.publish_lost(if is_first { None } else { Some(bundle) })
                    .await;
                is_first = false;
                publish_at = Instant::now() + PUBLISHED_EVERY;
            }
        }
    }

    /// Records which old X.509 authorities have no holders on any node. They never get new ones.
    async fn look_at_holders(&self, done_with: &mut Option<BTreeSet<String>>) {
        let old = |directory: &Directory| {
            let mut authorities = directory.authorities(AuthorityKind::X509);
            authorities.retain(|a| a.status() == AuthorityStatus::Old);
            authorities
        };
        let before = old(&self.state.local());
        let is_known = |a: &Arc<Authority>| done_with.as_ref().is_some_and(|d| d.contains(&a.id));
        if done_with.is_some() && before.iter().all(is_known) {
            return;
        }
        let survey = self.ledger.survey(self.members, AuthorityKind::X509).await;
        if !survey.unheard.is_empty() {
            return;
        }
        let now = self.state.settled_clock();
        let directory = self.state.local();
        let settled = old(&directory).into_iter().filter(|authority| {
            let was_old = before.iter().any(|before| before.id == authority.id);
            was_old && survey.holders(&directory, authority, now).is_none()
        });
        let known = done_with.get_or_insert_default();
        known.retain(|id| before.iter().any(|authority| authority.id == *id));
        known.extend(settled.map(|authority| authority.id.clone()));
    }

    /// Records the bundle and returns the time until the next record.
    async fn record(&self, bundle: &Bundle) -> Duration {
        if let Err(error) = self.upstream_tasks.record_bundle(self.state, bundle).await {
            let why = chancery_base::errors::chain(&error);
            tracing::warn!(error = %why, "the upstream's trust bundle is not recorded yet");
            // A lost quorum has its own condition.
            if !matches!(error, UpstreamTaskError::Write(_)) {
                UPSTREAM_BUNDLE_INCOMPLETE.note_for(INTERVAL * 5, "record", why);
            }
            return INTERVAL;
        }
        let seen = self.state.local().cluster().upstream;
        if seen.is_some_and(|seen| seen.sequence > bundle.sequence) {
            DOUBTED_EVERY
        } else {
            RECORDED_EVERY
        }
    }

    /// Begins a rotation for an active key that the parent has revoked while this cluster was away.
    async fn replace_revoked(&self, kind: AuthorityKind, id: &str) {
        let signs = |a: &Arc<Authority>| {
            a.id == id && a.status() == AuthorityStatus::Active && !a.is_to_be_replaced()
        };
        if !self.state.local().authorities_of(kind).any(signs) {
            return;
        }
        let begin = BeginRotation {
            retires: true,
            kinds: vec![kind.into()],
            ..BeginRotation::default()
        };
        if let Err(error) = self.state.propose(Command::BeginRotation(begin)).await {
            tracing::debug!(%error, "the revoked key is not replaced yet");
        }
    }

    /// Publishes keys that the upstream has lost, for example after it was restored. Without a
    /// bundle, publishes all.
    async fn publish_lost(&self, bundle: Option<&Bundle>) {
        let known = bundle.into_iter();
        let known = known.flat_map(|b| b.jwt_authorities.iter().chain(&b.wit_authorities));
        let known: BTreeSet<_> = known.map(JwtAuthority::kid).collect();
        for kind in AuthorityKind::BUNDLE_KEYS {
            let lost = own_keys(&self.state.local(), kind);
            for key in lost.iter().filter(|key| !known.contains(key.kid())) {
                if let Err(error) = self.upstream_tasks.publish(kind, key).await {
                    tracing::debug!(%error, key_id = key.kid(), "a {} key is not published upstream yet", kind.title());
                    match error {
                        UpstreamError::Unreachable(_) => return,
                        UpstreamError::KeyRevoked => {
                            let cause = format!("the parent has revoked the key {}", key.kid());
                            KEY_REVOKED_UPSTREAM.note_for(
                                PUBLISHED_EVERY * 3,
                                kind.as_str(),
                                cause,
                            );
                            self.replace_revoked(kind, key.kid()).await;
                        }
                        _ => {}
                    }
                }
            }
        }
    }
}

fn tainted_roots(directory: &Directory) -> BTreeSet<String> {
    let roots = directory.federation().authorities_of(AuthorityKind::X509);
    let tainted = roots.iter().filter(|root| root.upstream && root.tainted);
    tainted.map(|root| root.id.clone()).collect()
}

/// Ids of the upstream's roots below which an authority signs.
fn roots_in_use(directory: &Directory) -> BTreeSet<String> {
    let authorities = directory.authorities_of(AuthorityKind::X509);
    let active = authorities.filter(|a| a.status() == AuthorityStatus::Active);
    active.map(|a| a.upstream_root.clone()).collect()
}

async fn key_changed(feed: &mut broadcast::Receiver<chancery_raft_store::Change>) {
    let matters = |kind: &ChangeKind| {
        matches!(
            kind,
            ChangeKind::BundleChanged | ChangeKind::IntentChanged(_) | ChangeKind::AuthoritySet(_)
        )
    };
    change(feed, matters).await;
}

/// The keys that this cluster vouches for: its own JWT and WIT keys, those about to be published, and those
/// of downstream clusters; and its CAs, except those that are `done_with`, once these are known.
fn keys_in_use_of(
    directory: &Directory,
    tasks: &UpstreamTasks,
    done_with: Option<&BTreeSet<String>>,
) -> KeysInUse {
    let mut ids = BTreeSet::new();
    for kind in AuthorityKind::BUNDLE_KEYS {
        let own = directory.authorities_of(kind).filter(|a| a.is_in_bundle());
        ids.extend(own.map(|a| a.id.clone()));
        let first = slot(kind, None);
        let begun = directory.intents();
        let begun = begun.filter(|intent| intent.node_id != 0 && intent.slot.starts_with(&first));
        ids.extend(begun.map(jwt_key_id));
        let below = directory.federation().authorities_of(kind);
        let below = below.iter().filter(|key| !key.publisher.is_empty());
        ids.extend(below.map(|key| key.id.clone()));
    }
    let cas = done_with.map(|done_with| {
        let own = directory.authorities(AuthorityKind::X509).into_iter();
        let own = own.filter(|a| a.status() != AuthorityStatus::Revoked);
        let needed = own.filter(|a| !done_with.contains(&a.id));
        needed.map(|a| a.id.clone()).collect()
    });
    let retired = done_with.into_iter().flatten().take(Child::KEYS_MAX);
    let roots = directory.federation().authorities_of(AuthorityKind::X509);
    let roots = roots.iter().filter(|root| root.upstream);
    let root_ids: Vec<_> = roots.map(|root| root.id.clone()).collect();
    let now = directory.settled_time().unix_seconds();
    let mut trusted = directory.roots_trusted_downstream(now);
    trusted.extend(directory.roots_trusted_by_hosts(now).cloned());
    trusted.extend(root_ids.iter().cloned());
    KeysInUse {
        // The hosts of the clusters below do not report here.
        bundle_sequence: directory
            .children()
            .next()
            .is_none()
            .then(|| tasks.confirmed_bundle()),
        root_ids,
        trusted_root_ids: trusted.into_iter().collect(),
        jwt_key_ids: ids.into_iter().collect(),
        x509_key_ids: cas.unwrap_or_default(),
        retired_x509_key_ids: retired.cloned().collect(),
    }
}

/// The keys of a kind that the upstream should have.
fn own_keys(directory: &Directory, kind: AuthorityKind) -> Vec<JwtAuthority> {
    let now = directory.cluster().clock_ms.div_euclid(1000);
    let own = directory.authorities(kind);
    let own = own
        .iter()
        .filter(|a| a.is_in_bundle() && !a.tainted && !a.upstream_tainted)
        .map(|a| (&a.public_key, &a.id, a.expires_at));
    let below = directory.federation().authorities_of(kind);
    let below = below
        .iter()
        .filter(|key| !key.publisher.is_empty() && !key.tainted)
        .map(|key| (&key.der, &key.id, key.expires_at));
    own.chain(below)
        .filter(|(_, _, end)| *end > now)
        .filter_map(|(der, id, end)| JwtAuthority::new(der, id.clone(), end, false).ok())
        .collect()
}
