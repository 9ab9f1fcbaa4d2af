//! The revoked identities of swarms.
//!
//! [`follow`] receives them from a node and adds them to the [`list`]. The Workload API reads it.
//! [`mod@file`] keeps the list across restarts.
//!
//! Promises: a revocation is kept until it ends or is withdrawn, whatever happens to the servers.
//! Readers wake as soon as it arrives.

mod file;
mod follow;
mod list;

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::swarm::v1::WatchRevocationsResponse;
use chancery_base::environment::{self, Clock as _, SystemClock};
use chancery_client::servers::Servers;
use chancery_conditions::catalogue::revocations::REVOCATIONS_NOT_RECEIVED;
use chancery_identity::swarm::is_segment;
use tokio::sync::watch;

use list::{Record, RevocationList};

/// Revocations in one message to a workload. Few, since a slow reader leaves it in memory.
const PAGE_MAX: usize = 250;
/// How long after its start the agent waits for the list before it answers without one.
const FIRST_LIST_WAIT: Duration = Duration::from_secs(3);

/// The revocations that the agent knows. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Revocations(watch::Sender<State>);

#[derive(Default)]
struct State {
    list: RevocationList,
    /// How often a node has said that the list is complete.
    confirmations: u64,
    /// A stream is open and has sent the complete list.
    is_watching: bool,
    /// Whether the cluster has swarms; `None` if its servers do not say that.
    has_swarms: Option<bool>,
    /// The agent is about to serve workloads.
    is_awaited: bool,
    /// A workload has asked for the list.
    has_readers: bool,
    /// A stream has failed since the agent started, or the first one is late.
    has_failed: bool,
    /// The stored list was damaged, and no server has replaced it yet.
    is_damaged: bool,
    /// From the last message of a node.
    issuer_prefix: String,
    /// Notified when the file must be written.
    unsaved: watch::Sender<()>,
}

impl State {
    /// Whether the first stream has sent the complete list or has failed, or none is needed.
    fn has_first_result(&self) -> bool {
        self.confirmations > 0 || self.has_failed || self.has_swarms == Some(false)
    }

    /// Replaces a damaged file, now that the list is known to be complete.
    fn repair(&mut self) {
        if std::mem::take(&mut self.is_damaged) {
            self.unsaved.send_replace(());
        }
    }
}

impl Revocations {
    /// Receives revocations from `servers` until the future is dropped. A cluster without swarms costs no stream.
    pub(crate) async fn follow(self, servers: Arc<Servers>) {
        let is_needed = |state: &State| {
            state.has_swarms == Some(true)
                || state.has_readers
                || state.is_awaited && state.has_swarms.is_none()
        };
        // `self` is a sender, so this cannot fail.
        let _ = self.0.subscribe().wait_for(is_needed).await;
        follow::run(&self, &servers).await;
    }

    pub(crate) fn set_has_swarms(&self, has_swarms: bool) {
        self.0.send_modify(|state| {
            state.has_swarms = Some(has_swarms);
            if !has_swarms {
                state.repair();
            }
        });
    }

    /// Makes [`Self::is_in_doubt`] wait for the first list, until the future has ended. Call it when the agent
    /// has its entries, and with them knows whether the cluster has swarms.
    pub(crate) fn await_first_list(&self) -> impl Future<Output = ()> {
        self.0.send_modify(|state| state.is_awaited = true);
        async {
            tokio::time::sleep(FIRST_LIST_WAIT).await;
            self.0.send_modify(|state| state.has_failed = true);
        }
    }

    /// Whether this may be the ID of an AI agent whose revocation has not arrived, because no list has.
    /// Right after the agent's start, it waits for the list.
    pub(crate) async fn is_in_doubt(&self, id: &str) -> bool {
        if !id.rsplit('/').next().is_some_and(is_segment) {
            return false;
        }
        let is_decided = |state: &State| !state.is_awaited || state.has_first_result();
        // `self` is a sender, so this cannot fail.
        let _ = self.0.subscribe().wait_for(is_decided).await;
        let state = self.0.borrow();
        state.confirmations == 0 && (state.has_swarms == Some(true) || state.is_damaged)
    }

    /// Whether a SPIFFE ID, or one that it is within, is revoked.
    pub(crate) fn is_revoked(&self, id: &str) -> bool {
        self.0.borrow().list.is_revoked(id, environment::now())
    }

    /// Number of revocations that are in force.
    pub(crate) fn count(&self) -> usize {
        self.0.borrow().list.count(environment::now())
    }

    /// Whether new revocations arrive now.
    pub(crate) fn is_watching(&self) -> bool {
        self.0.borrow().is_watching
    }

    /// A reader that starts with all revocations.
    pub(crate) fn reader(&self) -> Reader {
        self.0
            .send_if_modified(|state| !std::mem::replace(&mut state.has_readers, true));
        Reader {
            states: self.0.subscribe(),
            position: 0,
            confirmations: 0,
        }
    }

    /// Adds a message from a node.
    pub(crate) fn apply(&self, message: WatchRevocationsResponse) {
        if message.current {
            REVOCATIONS_NOT_RECEIVED.clear("");
        }
        let withdrawn = message.withdrawals.into_iter().map(Record::Withdrawn);
        let revoked = message.revocations.into_iter().map(Record::Revoked);
        self.0.send_modify(|state| {
            let before = state.list.version();
            state
                .list
                .extend(withdrawn.chain(revoked), environment::now());
            state
                .list
                .forget_ended(environment::now(), SystemClock.boottime());
            if state.list.version() != before {
                state.unsaved.send_replace(());
            }
            if message.current {
                state.repair();
            }
            state.issuer_prefix = message.issuer_prefix;
            state.confirmations += u64::from(message.current);
            state.is_watching |= message.current;
        });
    }

    /// Records the end of a stream. Returns whether it had sent the complete list.
    fn stop_watching(&self) -> bool {
        let mut was_watching = false;
        self.0.send_modify(|state| {
            was_watching = std::mem::take(&mut state.is_watching);
            state.has_failed = true;
        });
        was_watching
    }
}

/// A position in the list. It has no queue, so a slow reader takes no memory.
pub(crate) struct Reader {
    states: watch::Receiver<State>,
    position: u64,
    /// [`State::confirmations`] at the last message that was `current`.
    confirmations: u64,
}

impl Reader {
    /// Waits for revocations that this reader has not returned, or for a node to confirm the list.
    /// `None` if the agent is stopping. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<WatchRevocationsResponse> {
        loop {
            if let Some(message) = self.read() {
                return Some(message);
            }
            self.states.changed().await.ok()?;
        }
    }

    fn read(&mut self) -> Option<WatchRevocationsResponse> {
        let state = self.states.borrow_and_update();
        let mut rest = state.list.after(self.position, environment::now());
        let (mut revocations, mut withdrawals) = (Vec::new(), Vec::new());
        for (position, record) in rest.by_ref().take(PAGE_MAX) {
            self.position = position;
            match record {
                Record::Revoked(revocation) => revocations.push(revocation.clone()),
                Record::Withdrawn(withdrawal) => withdrawals.push(withdrawal.clone()),
            }
        }
        if revocations.is_empty()
            && withdrawals.is_empty()
            && self.confirmations == state.confirmations
        {
            return None;
        }
        let current = state.confirmations > 0 && rest.next().is_none();
        if current {
            self.confirmations = state.confirmations;
        }
        Some(WatchRevocationsResponse {
            revocations,
            withdrawals,
            current,
            stale: !state.is_watching,
            issuer_prefix: state.issuer_prefix.clone(),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use chancery_api::chancery::swarm::v1::Revocation;
    use futures::FutureExt as _;

    use super::*;

    /// A node's message that revokes these paths for an hour.
    pub(crate) fn message(paths: &[&str], current: bool) -> WatchRevocationsResponse {
        let revocations = paths.iter().map(|path| Revocation {
            id: format!("spiffe://example.org/{path}"),
            revoked_at: 1,
            until: environment::now() + 3_600,
        });
        WatchRevocationsResponse {
            revocations: revocations.collect(),
            current,
            ..WatchRevocationsResponse::default()
        }
    }

    /// Size and `current` of each message that is ready.
    fn drain(reader: &mut Reader) -> Vec<(usize, bool)> {
        let messages = std::iter::from_fn(|| reader.next().now_or_never().flatten());
        messages.map(|m| (m.revocations.len(), m.current)).collect()
    }

    #[test]
    fn next_before_the_first_complete_list_is_not_current() {
        let revocations = Revocations::default();
        let mut reader = revocations.reader();
        assert_eq!(drain(&mut reader), []);
        revocations.apply(message(&["a"], false));
        assert_eq!(drain(&mut reader), [(1, false)]);
        revocations.apply(message(&[], true));
        assert_eq!(drain(&mut reader), [(0, true)]);
        assert!(revocations.stop_watching() && !revocations.is_watching());
        assert_eq!(drain(&mut reader), []);
        assert_eq!(drain(&mut revocations.reader()), [(1, true)]);
        assert!(revocations.reader().read().is_some_and(|first| first.stale));
    }

    /// The ID of an AI agent.
    pub(super) fn minted_id() -> String {
        format!("spiffe://example.org/swarm/{}", "a".repeat(26))
    }

    #[tokio::test(start_paused = true)]
    async fn is_in_doubt_at_the_start_waits_for_the_list_for_a_limited_time() {
        let revocations = Revocations::default();
        revocations.set_has_swarms(true);
        let waiting = revocations.await_first_list();
        let id = minted_id();
        assert_eq!(revocations.is_in_doubt(&id).now_or_never(), None);
        let service = revocations.is_in_doubt("spiffe://example.org/web");
        assert_eq!(service.now_or_never(), Some(false));
        assert_eq!(
            tokio::join!(revocations.is_in_doubt(&id), waiting),
            (true, ())
        );
        revocations.apply(message(&[], true));
        assert!(!revocations.is_in_doubt(&id).await);
    }

    #[test]
    fn next_of_a_slow_reader_returns_each_revocation_once_in_pages() {
        let revocations = Revocations::default();
        let mut reader = revocations.reader();
        for number in 0..=2 * PAGE_MAX {
            revocations.apply(message(&[&number.to_string()], true));
        }
        let pages = [(PAGE_MAX, false), (PAGE_MAX, false), (1, true)];
        assert_eq!(drain(&mut reader), pages);
    }
}
