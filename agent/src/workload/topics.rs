//! Streams of messages, shared by workloads with the same selectors.
//!
//! Workloads with the same selectors receive the same messages. A [`Topic`] encodes each message
//! once for all of them, and wakes them only if the message changed. There is no queue: a slow
//! client receives the latest message next.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use chancery_base::environment;
use chancery_identity::selector::SelectorSet;
use tokio::sync::watch;
use tonic::Status;

use super::grpc::EncodedMessage;
use super::index::{IdentityIndex, LatestIndex};
use super::messages::{Refusal, StreamKind};
use super::wit::{self, WitSvids};
use crate::snapshot::{Demand, DemandGuard, Identity, Snapshot};

#[derive(Debug, Clone, PartialEq, Eq)]
enum TopicState {
    /// No SVID is signed yet.
    Pending,
    /// For example because no entry matches.
    Refused(Refusal),
    Message {
        message: EncodedMessage,
        /// No SVID is missing, except those that cannot be signed soon. The first message of a
        /// stream waits for this. Later ones do not, so that an entry that cannot be signed never
        /// delays a renewal.
        is_complete: bool,
    },
}

impl TopicState {
    /// Whether subscribers that received `previous`, or wait behind it, must wake.
    fn must_notify(&self, previous: &Self) -> bool {
        match (self, previous) {
            (Self::Pending, _) => false,
            (
                Self::Message {
                    message,
                    is_complete,
                },
                Self::Message {
                    message: previous_message,
                    is_complete: was_complete,
                },
            ) => message != previous_message || (*is_complete && !was_complete),
            _ => self != previous,
        }
    }
}

type Key = (StreamKind, SelectorSet);

/// The messages of one kind for one set of selectors.
pub(super) struct Topic {
    kind: StreamKind,
    selectors: SelectorSet,
    /// Whether workloads without an identity receive the agent's own bundle.
    allows_unauthenticated: bool,
    state: watch::Sender<TopicState>,
    topic_demand: Mutex<TopicDemand>,
}

struct TopicDemand {
    /// Keeps the SVIDs current while there are subscribers.
    guard: DemandGuard,
    /// Unix second at which the first SVID of the message expires; in the past while one is
    /// missing.
    complete_until: i64,
}

impl Topic {
    fn update(&self, index: &IdentityIndex, topics: &Topics) {
        let identities = self.kind.identities(index, &self.selectors);
        let snapshot = &index.snapshot;
        let (message, complete_until) = if self.has_wit_svids() {
            self.hold(&identities, &topics.wit_svids.demand);
            let wit = wit::message(&topics.wit_svids, &identities, &snapshot.bundle);
            (wit.message, wit.complete_until)
        } else {
            let with_svid = self.kind.with_svid(&identities);
            self.hold(&with_svid, &topics.demand);
            let complete_until = x509_complete_until(&with_svid, snapshot);
            let message = self
                .kind
                .message(snapshot, &identities, self.allows_unauthenticated);
            (message, complete_until)
        };
        self.topic_demand().complete_until = complete_until.unwrap_or(i64::MIN);
        let is_complete = complete_until.is_some();
        let next = match message {
            Ok(Some(message)) => TopicState::Message {
                message,
                is_complete,
            },
            Ok(None) => TopicState::Pending,
            Err(refusal) => TopicState::Refused(refusal),
        };
        self.state.send_if_modified(|state| {
            let must_notify = next.must_notify(state);
            *state = next;
            must_notify
        });
    }

    fn has_wit_svids(&self) -> bool {
        matches!(self.kind, StreamKind::WitSvids(_))
    }

    /// Keeps the SVIDs of these identities current.
    fn hold(&self, identities: &[&Identity], demand: &Demand) {
        let ids: BTreeSet<_> = identities.iter().map(|i| i.entry.id.clone()).collect();
        let mut topic_demand = self.topic_demand();
        if *topic_demand.guard.ids() != ids {
            topic_demand.guard = demand.hold(ids);
        }
    }

    fn topic_demand(&self) -> MutexGuard<'_, TopicDemand> {
        self.topic_demand
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Unix second at which the first X.509-SVID of these identities expires. `None` while one is
/// missing that can be signed soon.
fn x509_complete_until(identities: &[&Identity], snapshot: &Snapshot) -> Option<i64> {
    let now = environment::now();
    let mut identities = identities.iter();
    identities.try_fold(i64::MAX, |until, identity| match identity.valid_svid(now) {
        Some(svid) => Some(until.min(svid.expires_at)),
        None => snapshot.is_delayed(identity).then_some(until),
    })
}

/// All topics with subscribers.
pub(super) struct Topics {
    latest: LatestIndex,
    demand: Demand,
    wit_svids: WitSvids,
    all: Mutex<HashMap<Key, Weak<Topic>>>,
    allow_unauthenticated_verifiers: bool,
}

impl Topics {
    pub(super) fn new(
        latest: LatestIndex,
        demand: Demand,
        wit_svids: WitSvids,
        allow_unauthenticated_verifiers: bool,
    ) -> Self {
        Self {
            latest,
            demand,
            wit_svids,
            all: Mutex::default(),
            allow_unauthenticated_verifiers,
        }
    }

    fn all(&self) -> MutexGuard<'_, HashMap<Key, Weak<Topic>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the topics with each snapshot and each new WIT-SVID, until the manager stops publishing.
    pub(super) async fn run(&self) {
        let mut snapshots = self.latest.snapshots();
        snapshots.mark_changed();
        let mut wit_changes = self.wit_svids.changes();
        loop {
            let is_wit_only = tokio::select! {
                changed = snapshots.changed() => match changed {
                    Ok(()) => false,
                    Err(_) => return,
                },
                Ok(()) = wit_changes.changed() => true,
            };
            // Locked during the whole update: new subscribers start with this snapshot.
            let mut all = self.all();
            let Some(index) = self.latest.get() else {
                continue;
            };
            all.retain(|_, topic| {
                let topic = topic.upgrade();
                if let Some(topic) = &topic
                    && (!is_wit_only || topic.has_wit_svids())
                {
                    topic.update(&index, self);
                }
                topic.is_some()
            });
        }
    }

    /// Subscribes to the messages for these selectors.
    ///
    /// # Errors
    /// The workload may not receive them, for example because no entry matches.
    pub(super) fn subscribe(
        &self,
        kind: StreamKind,
        selectors: SelectorSet,
    ) -> Result<Subscription, Status> {
        let key = (kind, selectors);
        let mut all = self.all();
        let known = all.get(&key).and_then(Weak::upgrade);
        // An SVID of the last message may have expired.
        let is_current = |topic: &Topic| environment::now() < topic.topic_demand().complete_until;
        let topic = known.clone().unwrap_or_else(|| self.new_topic(key.clone()));
        if (known.is_none() || !is_current(&topic))
            && let Some(index) = self.latest.get()
        {
            topic.update(&index, self);
        }
        let mut states = topic.state.subscribe();
        if let TopicState::Refused(refusal) = &*states.borrow() {
            return Err(refusal.clone().into());
        }
        if known.is_none() {
            all.retain(|_, topic| topic.strong_count() > 0);
            all.insert(key, Arc::downgrade(&topic));
        }
        drop(all);
        states.mark_changed();
        Ok(Subscription {
            states,
            has_sent: false,
            _topic: topic,
        })
    }

    fn new_topic(&self, (kind, selectors): Key) -> Arc<Topic> {
        Arc::new(Topic {
            kind,
            selectors,
            allows_unauthenticated: self.allow_unauthenticated_verifiers,
            state: watch::Sender::new(TopicState::Pending),
            topic_demand: Mutex::new(TopicDemand {
                guard: self.demand.hold(BTreeSet::new()),
                complete_until: i64::MAX,
            }),
        })
    }
}

/// A subscriber of a topic.
pub(super) struct Subscription {
    states: watch::Receiver<TopicState>,
    has_sent: bool,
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
            if self.states.changed().await.is_err() {
                return Err(Status::unavailable("the agent is stopping"));
            }
            match &*self.states.borrow_and_update() {
                TopicState::Refused(refusal) => return Err(refusal.clone().into()),
                TopicState::Message {
                    message,
                    is_complete,
                } if *is_complete || self.has_sent => {
                    self.has_sent = true;
                    return Ok(message.clone());
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_api::workload::X509svidResponse;
    use futures::FutureExt as _;

    use super::*;
    use crate::workload::testing::{Host, selectors};

    #[tokio::test]
    async fn update_encodes_once_and_wakes_only_affected_subscribers() {
        let host = Host::default()
            .entry("a", &["unix:uid:1"], "")
            .entry("b", &["unix:uid:2"], "");
        let published = watch::Sender::new(Some(host.snapshot()));
        let topics = Topics::new(
            LatestIndex::of(published.subscribe()),
            Demand::default(),
            WitSvids::default(),
            false,
        );
        let subscribe = |uid: &str| topics.subscribe(StreamKind::X509Svids, selectors(&[uid]));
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
        assert_eq!(topics.all().len(), 1, "who nobody listens to is forgotten");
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
        let topics = Topics::new(
            LatestIndex::of(published.subscribe()),
            Demand::default(),
            WitSvids::default(),
            false,
        );
        let subscribe = || topics.subscribe(StreamKind::X509Svids, selectors(&["unix:uid:1"]));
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
            .expired("a");
        let published = watch::Sender::new(Some(host.snapshot()));
        let topics = Topics::new(
            LatestIndex::of(published.subscribe()),
            Demand::default(),
            WitSvids::default(),
            false,
        );
        let subscribe = || topics.subscribe(StreamKind::X509Svids, selectors(&["unix:uid:1"]));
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
        assert_eq!(updates, ["spiffe://example.org/b"]);
        let late = subscribe().expect("has an identity").next().await;
        assert_eq!(ids(late.expect("a message")), ["spiffe://example.org/b"]);
    }

    #[tokio::test]
    async fn subscribe_after_an_svid_expired_waits_for_a_new_one() {
        let host = Host::default().entry("a", &["unix:uid:1"], "");
        let published = watch::Sender::new(Some(host.snapshot()));
        let topics = Topics::new(
            LatestIndex::of(published.subscribe()),
            Demand::default(),
            WitSvids::default(),
            false,
        );
        let subscribe = || topics.subscribe(StreamKind::X509Svids, selectors(&["unix:uid:1"]));
        let mut early = subscribe().expect("has an identity");
        early.next().await.expect("a message");
        published.send_replace(Some(host.expired("a").snapshot()));
        early._topic.topic_demand().complete_until = 0;
        let mut late = subscribe().expect("has an identity");
        assert!(
            late.next().now_or_never().is_none(),
            "it waits for a new one"
        );
    }
}
