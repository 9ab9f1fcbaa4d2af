//! Coordinates logins to a shared token: one node at a time tries a PIN, and none after a refusal,
//! because wrong PINs lock the token.
//!
//! Before a login a node claims it with a command, so that others wait for the result; a second
//! command records the result. The replicated state knows a token only by its serial number. PINs
//! are known only to a file on each machine (`chancery_hsm::pkcs11`).
//!
//! This process closes each of its claims when the login has a result. A claim that an earlier
//! start of this node left open is closed with the result in that file. If the file has no result, the
//! login was interrupted, and the cluster grants one repeat.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_cluster::ProposeError;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_hsm::pkcs11::{ClaimRefused, LoginCoordinator, LoginEnd};
use chancery_raft_store::command::{ClaimLogin, Command, LoginEnd as End, Refusal, SettleLogin};
use chancery_raft_store::model::{LoginAttempt, TokenLogin};
use chancery_raft_store::{Change, ChangeKind};
use tokio::runtime::Handle;
use tokio::sync::{broadcast, mpsc};
use tokio::time::Instant;

use super::feed::change;

/// How long a claim waits for another node's login.
const OTHERS_WAIT: Duration = Duration::from_secs(2);
/// Longest time for a claim, including elections.
const CLAIM_LIMIT: Duration = Duration::from_secs(3);
/// Another node may try its PIN if the claiming node has not answered for this long.
const UNREACHABLE_AFTER: Duration = TokenLogin::UNREACHABLE_AFTER;
/// Pause before a result is written again.
const RECORD_PAUSE: Duration = Duration::from_millis(200);
/// Results that may wait to be written. A process has one login at a time.
const PENDING_MAX: usize = 64;

/// Coordinates this node's logins with the nodes that share the token. Cheap to clone.
#[derive(Clone)]
pub struct Logins {
    inner: Arc<Inner>,
}

struct Inner {
    state: StateHandle,
    runtime: Handle,
    boot: u64,
    members: Members,
    started: Instant,
    /// The last claim, if it is or may be granted and has no result yet.
    granted: Mutex<Option<SettleLogin>>,
    /// The cluster's last refusal of a login, with the token's serial. It counts while no quorum
    /// answers, even if this node has not applied it yet.
    heard: Mutex<Option<(String, ClaimRefused)>>,
    pending: mpsc::Sender<PendingResult>,
}

/// Why this node claims a login.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// It is not logged in.
    Ordinary,
    /// The last login on this machine was interrupted.
    Repeat,
    /// An administrator ordered it.
    Ordered,
}

/// Waits to be written to the replicated state.
enum PendingResult {
    /// Result of a claimed login.
    Outcome(SettleLogin),
    /// Refusal of a PIN that was tried without a claim.
    Refusal {
        /// Serial number of the token.
        serial: String,
        /// The token's error.
        said: String,
    },
}

impl std::fmt::Debug for Logins {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Logins")
    }
}

impl Logins {
    /// Coordinates logins of this node's start number `boot`, on the current runtime.
    pub fn start(state: StateHandle, members: Members, boot: u64) -> Self {
        let (pending, waiting) = mpsc::channel(PENDING_MAX);
        let recorder = Recorder {
            state: state.clone(),
            boot,
        };
        tokio::spawn(recorder.run(waiting));
        Self {
            inner: Arc::new(Inner {
                state,
                runtime: Handle::current(),
                boot,
                members,
                started: Instant::now(),
                granted: Mutex::default(),
                heard: Mutex::default(),
                pending,
            }),
        }
    }
}

impl Logins {
    /// [`Inner::ask`] for a thread of the signer.
    fn ask(&self, serial: &str, purpose: Purpose) -> Result<(), ClaimRefused> {
        let inner = Arc::clone(&self.inner);
        let serial = serial.to_owned();
        self.wait(async move { inner.ask(&serial, purpose).await })
            .unwrap_or_else(|| {
                Err(ClaimRefused::Unasked {
                    why: "this server is stopping".to_owned(),
                })
            })
    }

    /// Runs a future on the runtime for a thread of the signer; `None` if the process is stopping.
    /// A timer that is polled outside of a runtime that is shutting down would panic.
    fn wait<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let (done, outcome) = std::sync::mpsc::sync_channel(1);
        self.inner.runtime.spawn(async move {
            // The thread waits for it.
            let _ = done.send(work.await);
        });
        outcome.recv().ok()
    }
}

/// Writes results one after the other, each until it is written or obsolete.
struct Recorder {
    state: StateHandle,
    boot: u64,
}

impl Recorder {
    async fn run(self, mut waiting: mpsc::Receiver<PendingResult>) {
        while let Some(pending) = waiting.recv().await {
            match pending {
                PendingResult::Outcome(outcome) => self.record(outcome).await,
                PendingResult::Refusal { serial, said } => self.record_refusal(serial, said).await,
            }
        }
    }

    async fn record(&self, outcome: SettleLogin) {
        loop {
            let command = Command::SettleLogin(outcome.clone());
            match self
                .state
                .propose(command)
                .await
                .map(|o| o.accepted().map(drop))
            {
                // The same command would be refused again.
                Ok(Ok(()) | Err(Refusal::NotFound | Refusal::Conflict | Refusal::Malformed)) => {
                    return;
                }
                Ok(Err(refusal)) => {
                    tracing::debug!(?refusal, "the result of a login is not recorded yet");
                }
                Err(error) => tracing::debug!(%error, "the result of a login is not recorded yet"),
            }
            tokio::time::sleep(RECORD_PAUSE).await;
        }
    }

    /// Records a refusal by a claim that is settled at once. If another refusal is already
    /// recorded, that is enough.
    async fn record_refusal(&self, serial: String, said: String) {
        loop {
            let claim = ClaimLogin {
                serial: serial.clone(),
                node_id: self.state.consensus().me(),
                boot: self.boot,
                sequence: self.state.consensus().next_number(),
                ordered: false,
                holder_unreachable: false,
                repeats: false,
            };
            let settle = SettleLogin {
                serial: serial.clone(),
                node_id: claim.node_id,
                boot: claim.boot,
                sequence: claim.sequence,
                end: End::Refused.into(),
                why: said.clone(),
            };
            match self.state.propose(Command::ClaimLogin(claim)).await {
                Ok(outcome) => match outcome.accepted() {
                    Ok(_) => return self.record(settle).await,
                    Err(Refusal::LoginRefused | Refusal::NotFound | Refusal::Malformed) => return,
                    Err(refusal) => {
                        tracing::debug!(?refusal, "the refusal of a PIN is not recorded yet")
                    }
                },
                Err(error) => tracing::debug!(%error, "the refusal of a PIN is not recorded yet"),
            }
            tokio::time::sleep(RECORD_PAUSE).await;
        }
    }
}

impl Inner {
    fn known(&self, serial: &str) -> Option<TokenLogin> {
        self.state.local().token_login(serial).cloned()
    }

    /// The login that an earlier start of this node left open.
    fn left_open(&self, serial: &str) -> Option<LoginAttempt> {
        let open = self.known(serial)?.attempt?;
        (open.node_id == self.state.consensus().me() && open.boot < self.boot).then_some(open)
    }

    fn close(&self, serial: &str, open: LoginAttempt, end: End, why: &str) -> Command {
        Command::SettleLogin(SettleLogin {
            serial: serial.to_owned(),
            node_id: open.node_id,
            boot: open.boot,
            sequence: open.sequence,
            end: end.into(),
            why: why.to_owned(),
        })
    }

    async fn claim(&self, serial: &str, purpose: Purpose) -> Result<(), ClaimRefused> {
        // A node that has just started has an old state or none. A repeat must know the open login.
        if purpose == Purpose::Repeat || !self.is_founded() {
            self.catch_up().await?;
        }
        let until = Instant::now() + OTHERS_WAIT;
        loop {
            let mut feed = self.state.registry().subscribe_to_cluster();
            // An ordered or repeated login replaces the open one.
            if let Some(open) = self
                .left_open(serial)
                .filter(|_| purpose == Purpose::Ordinary)
            {
                // The file of this machine has no refusal, so that login never began or succeeded.
                let close = self.close(serial, open, End::NotTried, "");
                self.state.propose(close).await.map_err(unasked)?;
            }
            // The signer retries five times a second. Refusals that local state predicts are not
            // written to the log.
            if let Some(predicted) = self.predicted_refusal(serial, purpose) {
                if predicted == Refusal::LoginUnderWay && Instant::now() < until {
                    self.login_changed(&mut feed, serial, until).await;
                    continue;
                }
                return Err(self.refused(serial, predicted));
            }
            let claim = ClaimLogin {
                serial: serial.to_owned(),
                node_id: self.state.consensus().me(),
                boot: self.boot,
                sequence: self.state.consensus().next_number(),
                ordered: purpose == Purpose::Ordered,
                holder_unreachable: self.holder_is_lost(serial),
                repeats: purpose == Purpose::Repeat,
            };
            let settle = SettleLogin {
                serial: claim.serial.clone(),
                node_id: claim.node_id,
                boot: claim.boot,
                sequence: claim.sequence,
                end: End::NotTried.into(),
                why: String::new(),
            };
            // The claim may be granted even if the proposal fails.
            *self.granted() = Some(settle);
            // A node that applies slowly must get its token nevertheless.
            let ruling = match self
                .state
                .propose_until_committed(Command::ClaimLogin(claim))
                .await
            {
                Ok(outcome) => outcome.accepted().map(drop),
                // There is no claim to close. The signer retries five times a second, and results
                // for all those attempts would delay or displace that of its real login.
                Err(
                    error @ (ProposeError::NoLeader | ProposeError::Busy | ProposeError::NoRoom(_)),
                ) => {
                    self.granted().take();
                    return Err(unasked(error));
                }
                Err(error) => return Err(unasked(error)),
            };
            if ruling.is_err() {
                self.granted().take();
            }
            let refusal = match ruling {
                Ok(()) => {
                    self.heard().take();
                    return Ok(());
                }
                Err(refusal) => refusal,
            };
            let refused = self.refused(serial, refusal);
            *self.heard() = Some((serial.to_owned(), refused.clone()));
            if refusal == Refusal::LoginUnderWay && Instant::now() < until {
                self.login_changed(&mut feed, serial, until).await;
                continue;
            }
            return Err(refused);
        }
    }

    fn is_founded(&self) -> bool {
        !self.state.local().cluster().id.is_empty()
    }

    /// Waits until this node has the current state of a founded cluster.
    async fn catch_up(&self) -> Result<(), ClaimRefused> {
        let unasked = |why: String| ClaimRefused::Unasked { why };
        let current = self.state.barrier(CLAIM_LIMIT).await;
        current.map_err(|error| unasked(error.to_string()))?;
        match self.is_founded() {
            true => Ok(()),
            false => Err(unasked("the cluster is not founded yet".to_owned())),
        }
    }

    /// The refusal that this node's state predicts for a claim that no operator ordered.
    fn predicted_refusal(&self, serial: &str, purpose: Purpose) -> Option<Refusal> {
        let login = self.known(serial).filter(|_| purpose != Purpose::Ordered)?;
        let me = (self.state.consensus().me(), self.boot);
        if login.refusal.is_some() {
            return Some(Refusal::LoginRefused);
        }
        let open = login.attempt?;
        let is_repeated = purpose == Purpose::Repeat && self.left_open(serial).is_some();
        if is_repeated || self.is_lost(&open) {
            return (login.lost + 1 >= TokenLogin::LOST_MAX).then_some(Refusal::LoginRefused);
        }
        ((open.node_id, open.boot) != me).then_some(Refusal::LoginUnderWay)
    }

    /// Whether the node that claimed the login will never report its result.
    fn holder_is_lost(&self, serial: &str) -> bool {
        let open = self.known(serial).and_then(|login| login.attempt);
        open.is_some_and(|open| self.is_lost(&open))
    }

    fn is_lost(&self, open: &LoginAttempt) -> bool {
        let is_member = self.state.local().member(open.node_id).is_some();
        let away = || {
            self.started.elapsed() >= UNREACHABLE_AFTER
                && !self
                    .members
                    .seen_within(UNREACHABLE_AFTER)
                    .contains(&open.node_id)
        };
        open.node_id != self.state.consensus().me() && (!is_member || away())
    }

    /// Waits until the state of the token's login changes, at most `until`.
    async fn login_changed(
        &self,
        feed: &mut broadcast::Receiver<Change>,
        serial: &str,
        until: Instant,
    ) {
        let ended = change(
            feed,
            |kind| matches!(kind, ChangeKind::TokenLoginChanged(of) if of == serial),
        );
        // After a timeout it asks again.
        let _ = tokio::time::timeout_at(until, ended).await;
    }

    fn refused(&self, serial: &str, refusal: Refusal) -> ClaimRefused {
        let login = self.known(serial).unwrap_or_default();
        match (refusal, login.attempt, login.refusal) {
            (Refusal::LoginRefused, _, Some(refused)) => ClaimRefused::Refused {
                by: format!("node {}", refused.node_id),
                said: refused.why,
            },
            (Refusal::LoginRefused, Some(open), None) => {
                ClaimRefused::interrupted(&format!("node {}", open.node_id))
            }
            (Refusal::LoginRefused, None, None) => ClaimRefused::Refused {
                by: "another node".to_owned(),
                said: "this node does not know the reason yet".to_owned(),
            },
            (Refusal::LoginUnderWay, Some(open), _) => ClaimRefused::UnderWay {
                by: format!("node {}", open.node_id),
            },
            // That login has ended, or is not in this node's state yet.
            (Refusal::LoginUnderWay, None, _) => ClaimRefused::UnderWay {
                by: "another node".to_owned(),
            },
            (refusal, ..) => ClaimRefused::Denied {
                why: format!("{refusal:?}"),
            },
        }
    }

    /// [`Inner::claim`] with a time limit.
    async fn ask(&self, serial: &str, purpose: Purpose) -> Result<(), ClaimRefused> {
        // Another node's login that was running then may have ended.
        let passed =
            |heard: &mut (String, ClaimRefused)| !matches!(heard.1, ClaimRefused::Refused { .. });
        self.heard().take_if(passed);
        let claimed = tokio::time::timeout(CLAIM_LIMIT, self.claim(serial, purpose)).await;
        let claimed = claimed.unwrap_or_else(|_| {
            Err(ClaimRefused::Unasked {
                why: format!("no answer within {CLAIM_LIMIT:?}"),
            })
        });
        let claimed = claimed.map_err(|refused| match (&refused, &*self.heard()) {
            (ClaimRefused::Unasked { .. }, Some((of, heard)))
                if of == serial && purpose != Purpose::Ordered =>
            {
                heard.clone()
            }
            _ => refused,
        });
        if claimed.is_err()
            && let Some(perhaps) = self.granted().take()
        {
            self.settle(perhaps);
        }
        claimed
    }

    fn heard(&self) -> std::sync::MutexGuard<'_, Option<(String, ClaimRefused)>> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn granted(&self) -> std::sync::MutexGuard<'_, Option<SettleLogin>> {
        self.granted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn settle(&self, outcome: SettleLogin) {
        if self
            .pending
            .try_send(PendingResult::Outcome(outcome))
            .is_err()
        {
            tracing::error!(
                "the result of a login cannot be recorded; other nodes wait for it until you run `chancery hsm retry`"
            );
        }
    }
}

fn unasked(error: ProposeError) -> ClaimRefused {
    ClaimRefused::Unasked {
        why: error.to_string(),
    }
}

impl LoginCoordinator for Logins {
    fn claim(&self, serial: &str, ordered: bool) -> Result<(), ClaimRefused> {
        match ordered {
            true => self.ask(serial, Purpose::Ordered),
            false => self.ask(serial, Purpose::Ordinary),
        }
    }

    fn claim_repeat(&self, serial: &str) -> Result<(), ClaimRefused> {
        self.ask(serial, Purpose::Repeat)
    }

    fn settle(&self, _: &str, end: LoginEnd) {
        let Some(mut outcome) = self.inner.granted().take() else {
            return;
        };
        let (end, why) = match end {
            LoginEnd::Accepted => (End::Accepted, String::new()),
            LoginEnd::Refused(why) => (End::Refused, why),
            LoginEnd::NotTried => (End::NotTried, String::new()),
        };
        outcome.end = end.into();
        outcome.why = why;
        self.inner.settle(outcome);
    }

    fn report_unclaimed_refusal(&self, serial: &str, said: &str) {
        let refusal = PendingResult::Refusal {
            serial: serial.to_owned(),
            said: said.to_owned(),
        };
        if self.inner.pending.try_send(refusal).is_err() {
            tracing::error!("the refusal of a PIN cannot be recorded; other nodes may try theirs");
        }
    }

    fn is_refused(&self, serial: &str) -> bool {
        self.inner.predicted_refusal(serial, Purpose::Ordinary) == Some(Refusal::LoginRefused)
    }

    fn tried(&self, serial: &str, said: &str) {
        let inner = &self.inner;
        let Some(open) = inner.left_open(serial) else {
            return;
        };
        let close = inner.close(serial, open, End::Refused, said);
        let state = inner.state.clone();
        let closed = self.wait(async move { state.propose(close).await });
        if let Some(Err(error)) = closed {
            tracing::debug!(%error, "an earlier start's login is not settled yet");
        }
    }
}
