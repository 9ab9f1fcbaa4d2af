//! Streams of messages, shared by workloads with the same selectors.
//!
//! A [`Topic`] encodes each message once for all its streams, and wakes them only if the message
//! changed. There is no queue: a slow client receives the latest message next. A topic remembers what
//! it has sent, so a new stream joins it only while it would begin with the same message.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::{environment, lock};
use chancery_identity::selector::SelectorSet;
use tokio::sync::watch;
use tonic::Status;

use super::attest::{Attestation, Attestors};
use super::grpc::EncodedMessage;
use super::index::{IdentityIndex, LatestIndex};
use super::lineup::{Next, line_up};
use super::messages::{Refusal, StreamKind};
use super::wit::{self, WitSvid, WitSvids};
use crate::snapshot::{Demand, DemandGuard, Identity};

/// Range of the pause before an incomplete attestation is repeated.
pub(super) const ATTEST_PAUSE: Duration = Duration::from_millis(200);
pub(super) const ATTEST_PAUSE_MAX: Duration = Duration::from_secs(1);

/// What all topics read.
pub(super) struct TopicSources {
    pub(super) latest: LatestIndex,
    pub(super) demand: Demand,
    pub(super) wit_svids: WitSvids,
    pub(super) attestors: Arc<Attestors>,
    /// Whether workloads without an identity receive the agent's own bundle.
    pub(super) allow_unauthenticated_verifiers: bool,
}

/// The messages of one kind for one attestation.
struct Topic {
    kind: StreamKind,
    sources: Arc<TopicSources>,
    /// `None` before the first message. An error ends the streams.
    message: watch::Sender<Option<Result<EncodedMessage, Refusal>>>,
    state: Mutex<TopicState>,
}

struct TopicState {
    attestation: Attestation,
    /// A task repeats the attestation.
    is_attesting: bool,
    /// Keeps the SVIDs current while there are subscribers.
    guard: DemandGuard,
    /// What the last update has read.
    index: Weak<IdentityIndex>,
    /// The identities of the last message.
    sent: Vec<Identity>,
    /// The WIT-SVIDs of the last message.
    sent_wit_svids: Vec<Arc<WitSvid>>,
    /// Unix second until which new streams may join.
    open_until: i64,
}

impl Topic {
    /// Publishes the message for the latest snapshot, if it is due.
    fn update(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        let Some(index) = self.sources.latest.get() else {
            return;
        };
        state.index = Arc::downgrade(&index);
        let now = environment::now();
        let lineup = line_up(&self.kind, &index, &state.attestation, &state.sent, now);
        if lineup.is_undecided && !std::mem::replace(&mut state.is_attesting, true) {
            tokio::spawn(Self::attest_again(Arc::downgrade(self)));
        }
        let identities = Vec::from_iter(&lineup.identities);
        let mut complete_until = lineup.complete_until;
        let (sources, snapshot) = (&self.sources, &index.snapshot);
        let mut wit_svids = Vec::new();
        let message = if self.kind.has_wit_svids() {
            let wanted = identities.iter().map(|identity| &identity.entry.id);
            state.hold(wanted, &sources.wit_svids.demand);
            let sent = &state.sent_wit_svids;
            let wit = wit::message(&sources.wit_svids, &lineup, sent, &snapshot.bundle);
            wit_svids = wit.svids;
            complete_until = complete_until.and(wit.complete_until);
            wit.message
        } else {
            state.hold(lineup.wanted.iter().map(|entry| &entry.id), &sources.demand);
            let is_allowed = sources.allow_unauthenticated_verifiers;
            self.kind.message(snapshot, &identities, is_allowed)
        };
        let has_begun = self.message.borrow().is_some();
        let next = match (message, lineup.for_open_streams) {
            // The workload may have the identity that it lacks now.
            (Err(_), _) if !has_begun && lineup.is_undecided => None,
            (Err(refusal), _) => Some(Err(refusal)),
            (Ok(message), _) if !has_begun => complete_until.and(message).map(Ok),
            (Ok(message), Next::Send) => message.map(Ok),
            (Ok(_), Next::Wait) => None,
            (Ok(_), Next::End(refusal)) => Some(Err(refusal)),
        };
        state.open_until = match &next {
            None if !has_begun => i64::MAX,
            Some(Ok(_)) => complete_until.unwrap_or(i64::MIN),
            _ => i64::MIN,
        };
        if let Some(next) = next {
            state.sent = lineup.identities;
            state.sent_wit_svids = wit_svids;
            self.message.send_if_modified(|message| {
                let is_new = message.as_ref() != Some(&next);
                *message = Some(next);
                is_new
            });
        }
    }

    /// Asks the missing sources of selectors, until no entry depends on them or the topic is gone.
    async fn attest_again(topic: Weak<Self>) {
        let mut backoff = Backoff::new(ATTEST_PAUSE, ATTEST_PAUSE_MAX);
        while let Some(topic) = topic.upgrade() {
            let (mut attestation, needed) = {
                let mut state = lock(&topic.state);
                let index = topic.sources.latest.get();
                let needed = index.map(|index| index.by_source.needed(&state.attestation));
                let Some(needed) = needed.filter(|needed| !needed.is_empty()) else {
                    state.is_attesting = false;
                    return;
                };
                (state.attestation.clone(), needed)
            };
            let attestors = &topic.sources.attestors;
            attestors.complete(&mut attestation, &needed).await;
            lock(&topic.state).attestation = attestation;
            topic.update();
            drop(topic);
            tokio::time::sleep(backoff.next(environment::fraction())).await;
        }
    }

    /// Whether a new stream with this attestation would begin with the topic's message.
    fn admits(self: &Arc<Self>, attestation: &Attestation) -> bool {
        let latest = self.sources.latest.get();
        let state = lock(&self.state);
        if !state.attestation.is_same_as(attestation) {
            return false;
        }
        let is_behind = latest.is_some_and(|index| state.index.as_ptr() != Arc::as_ptr(&index));
        drop(state);
        if is_behind {
            self.update();
        }
        environment::now() < lock(&self.state).open_until
    }
}

impl TopicState {
    /// Keeps the SVIDs of these entries current.
    fn hold<'a>(&mut self, ids: impl Iterator<Item = &'a String>, demand: &Demand) {
        let ids: BTreeSet<_> = ids.cloned().collect();
        if *self.guard.ids() != ids {
            self.guard = demand.hold(ids);
        }
    }
}

/// The topics of each kind of stream and the selectors with which they began.
type TopicsByKey = HashMap<(StreamKind, SelectorSet), Vec<Weak<Topic>>>;

/// All topics with subscribers.
pub(super) struct Topics {
    sources: Arc<TopicSources>,
    all: Mutex<TopicsByKey>,
}

impl Topics {
    pub(super) fn new(sources: TopicSources) -> Self {
        Self {
            sources: Arc::new(sources),
            all: Mutex::default(),
        }
    }

    /// Updates the topics with each snapshot and each new WIT-SVID, until the manager stops publishing.
    pub(super) async fn run(&self) {
        let mut snapshots = self.sources.latest.snapshots();
        snapshots.mark_changed();
        let mut wit_changes = self.sources.wit_svids.changes();
        loop {
            let is_wit_only = tokio::select! {
                changed = snapshots.changed() => match changed {
                    Ok(()) => false,
                    Err(_) => return,
                },
                Ok(()) = wit_changes.changed() => true,
            };
            let mut all = lock(&self.all);
            forget_ended(&mut all);
            for topic in all.values().flatten().filter_map(Weak::upgrade) {
                if !is_wit_only || topic.kind.has_wit_svids() {
                    topic.update();
                }
            }
        }
    }

    /// Subscribes to the messages for a workload.
    ///
    /// # Errors
    /// The workload may not receive them, for example because no entry matches.
    pub(super) fn subscribe(
        &self,
        kind: StreamKind,
        attestation: Attestation,
    ) -> Result<Subscription, Status> {
        let key = (kind, attestation.selectors.clone());
        // Locked until the topic is listed, so that it misses no snapshot.
        let mut all = lock(&self.all);
        let known = all.get(&key).into_iter().flatten().rev();
        let known = known
            .filter_map(Weak::upgrade)
            .find(|topic| topic.admits(&attestation));
        let topic = match known {
            Some(topic) => topic,
            None => {
                let topic = self.new_topic(key.0.clone(), attestation);
                topic.update();
                if let Some(Err(refusal)) = &*topic.message.borrow() {
                    return Err(refusal.clone().into());
                }
                forget_ended(&mut all);
                all.entry(key).or_default().push(Arc::downgrade(&topic));
                topic
            }
        };
        let mut messages = topic.message.subscribe();
        messages.mark_changed();
        Ok(Subscription {
            messages,
            _topic: topic,
        })
    }

    fn new_topic(&self, kind: StreamKind, attestation: Attestation) -> Arc<Topic> {
        Arc::new(Topic {
            kind,
            sources: Arc::clone(&self.sources),
            message: watch::Sender::new(None),
            state: Mutex::new(TopicState {
                attestation,
                is_attesting: false,
                guard: self.sources.demand.hold(BTreeSet::new()),
                index: Weak::new(),
                sent: Vec::new(),
                sent_wit_svids: Vec::new(),
                open_until: i64::MAX,
            }),
        })
    }
}

fn forget_ended(all: &mut TopicsByKey) {
    all.retain(|_, topics| {
        topics.retain(|topic| topic.strong_count() > 0);
        !topics.is_empty()
    });
}

/// A subscriber of a topic.
pub(super) struct Subscription {
    messages: watch::Receiver<Option<Result<EncodedMessage, Refusal>>>,
    /// Keeps the topic alive.
    _topic: Arc<Topic>,
}

impl Subscription {
    /// Waits for a message that this subscriber has not received, and returns the latest.
    ///
    /// # Errors
    /// No entry matches any more, or the agent is stopping.
    pub(super) async fn next(&mut self) -> Result<EncodedMessage, Status> {
        loop {
            if self.messages.changed().await.is_err() {
                return Err(Status::unavailable("the agent is stopping"));
            }
            if let Some(message) = self.messages.borrow_and_update().clone() {
                return Ok(message?);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_api::workload::X509svidResponse;
    use futures::FutureExt as _;

    use super::*;
    use crate::snapshot::Snapshot;
    use crate::workload::testing::{Host, selectors};

    fn topics(published: &watch::Sender<Option<Arc<Snapshot>>>) -> Topics {
        Topics::new(TopicSources {
            latest: LatestIndex::of(published.subscribe()),
            demand: Demand::default(),
            wit_svids: WitSvids::default(),
            attestors: Arc::new(Attestors::new(Vec::new())),
            allow_unauthenticated_verifiers: false,
        })
    }

    #[tokio::test]
    async fn update_to_the_name_of_a_user_replaces_the_svid_without_a_gap() {
        let host = Host::default()
            .entry("a", &["unix:uid:0"], "")
            .entry("b", &["unix:uid:0"], "");
        let published = watch::Sender::new(Some(host.snapshot()));
        let topics = topics(&published);
        let mut attestation = Attestation::from(selectors(&["unix:uid:0"]));
        attestation.missing.push("unix:user");
        let stream = topics.subscribe(StreamKind::X509Svids, attestation);
        let mut stream = stream.expect("has an identity");
        let first: X509svidResponse = stream.next().await.expect("a message").decode();

        published.send_replace(Some(host.entry("a", &["unix:user:root"], "").snapshot()));
        let replaced = async {
            let next: X509svidResponse = stream.next().await.expect("a message").decode();
            assert_eq!(next.svids[0].spiffe_id, "spiffe://example.org/a");
            assert_ne!(next.svids[0], first.svids[0]);
            assert_eq!(next.svids[1], first.svids[1]);
        };
        while_running(&topics, replaced).await;
    }

    #[tokio::test]
    async fn update_encodes_once_and_wakes_only_affected_subscribers() {
        let host = Host::default()
            .entry("a", &["unix:uid:1"], "")
            .entry("b", &["unix:uid:2"], "");
        let published = watch::Sender::new(Some(host.snapshot()));
        let topics = topics(&published);
        let subscribe =
            |uid: &str| topics.subscribe(StreamKind::X509Svids, selectors(&[uid]).into());
        let mut first = subscribe("unix:uid:1").expect("has an identity");
        let mut second = subscribe("unix:uid:1").expect("has an identity");
        let mut other = subscribe("unix:uid:2").expect("has an identity");
        assert!(subscribe("unix:uid:3").is_err());
        for subscription in [&mut first, &mut second, &mut other] {
            subscription.next().await.expect("a message");
        }
        published.send_replace(Some(host.signed("a").snapshot()));
        let updates = async {
            let (first, second) = tokio::join!(first.next(), second.next());
            let (first, second) = (first.expect("a message"), second.expect("a message"));
            assert!(first.shares_bytes_with(&second));
            assert!(other.next().now_or_never().is_none(), "is not woken");
        };
        while_running(&topics, updates).await;
        drop((first, second, other));
        subscribe("unix:uid:1").expect("has an identity");
        assert_eq!(
            lock(&topics.all).len(),
            1,
            "who nobody listens to is forgotten"
        );
    }

    /// Updates the topics while `updates` runs.
    async fn while_running(topics: &Topics, updates: impl Future<Output = ()>) {
        tokio::select! {
            () = topics.run() => unreachable!("the publisher is there"),
            () = updates => {}
        }
    }

    #[tokio::test]
    async fn renewal_reaches_subscribers_while_a_new_entry_is_unsigned() {
        let host = Host::default().entry("a", &["unix:uid:1"], "");
        let published = watch::Sender::new(Some(host.snapshot()));
        let topics = topics(&published);
        let subscribe =
            || topics.subscribe(StreamKind::X509Svids, selectors(&["unix:uid:1"]).into());
        let mut early = subscribe().expect("has an identity");
        let first = early.next().await.expect("a message");

        let host = host.unsigned("b", &["unix:uid:1"], "").signed("a");
        published.send_replace(Some(host.snapshot()));
        let mut late = subscribe().expect("has an identity");
        let renewed = async {
            assert_ne!(early.next().await.expect("a message"), first);
            assert!(late.next().now_or_never().is_none(), "waits for the other");
        };
        while_running(&topics, renewed).await;

        published.send_replace(Some(host.signed("b").snapshot()));
        let whole = async {
            let whole = early.next().await.expect("a message");
            assert_eq!(whole, late.next().await.expect("a message"));
        };
        while_running(&topics, whole).await;
    }

    #[tokio::test]
    async fn subscribe_while_signing_fails_returns_the_valid_svids() {
        let host = Host::default()
            .entry("a", &["unix:uid:1"], "")
            .entry("b", &["unix:uid:1"], "")
            .expired("b");
        let published = watch::Sender::new(Some(host.snapshot()));
        let topics = topics(&published);
        let subscribe =
            || topics.subscribe(StreamKind::X509Svids, selectors(&["unix:uid:1"]).into());
        let mut waiting = subscribe().expect("has an identity");
        let early = waiting.next().now_or_never();
        assert!(early.is_none(), "a new SVID may come soon");

        let host = host.signing_fails(true);
        published.send_replace(Some(host.snapshot()));
        let ids = |message: EncodedMessage| {
            let state: X509svidResponse = message.decode();
            let ids = state.svids.into_iter().map(|svid| svid.spiffe_id);
            ids.collect::<Vec<_>>()
        };
        let updates = async { ids(waiting.next().await.expect("a message")) };
        let updates = tokio::select! {
            () = topics.run() => unreachable!("the publisher is there"),
            updates = updates => updates,
        };
        assert_eq!(updates, ["spiffe://example.org/a"]);
        let late = subscribe().expect("has an identity").next().await;
        assert_eq!(ids(late.expect("a message")), ["spiffe://example.org/a"]);
    }

    #[tokio::test]
    async fn subscribe_after_an_svid_expired_waits_for_a_new_one() {
        let host = Host::default().entry("a", &["unix:uid:1"], "");
        let published = watch::Sender::new(Some(host.snapshot()));
        let topics = topics(&published);
        let subscribe =
            || topics.subscribe(StreamKind::X509Svids, selectors(&["unix:uid:1"]).into());
        let mut early = subscribe().expect("has an identity");
        early.next().await.expect("a message");
        published.send_replace(Some(host.expired("a").snapshot()));
        let mut late = subscribe().expect("has an identity");
        assert!(
            late.next().now_or_never().is_none(),
            "it waits for a new one"
        );
    }
}
