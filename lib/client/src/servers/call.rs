//! Sends one call to nodes until one answers.

use std::error::Error;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt as _;

use super::balancer::{CallTicket, Outcome};
use super::cluster::OtherCluster;
use super::stolen::StolenServer;
use super::{Address, Servers, Shared, lock};
use crate::tls::{has_cause, is_stranger};
use crate::wire;

/// Time limit for a call, over all nodes.
pub(crate) const CALL: Duration = Duration::from_secs(20);
/// How long a node may take before the call is also sent to another one.
pub(super) const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// The same for a node that failed before.
const PROBE_HEDGE_DELAY: Duration = Duration::from_millis(250);
/// Round trips that a node gets in addition: for TCP, for TLS and for the call.
const ROUND_TRIPS: u32 = 3;
/// The hedge delay of a slow call. Three nodes can still receive it within [`CALL`].
pub(super) const SLOW_HEDGE_DELAY: Duration = Duration::from_secs(6);
/// How often a call may try all nodes.
pub(super) const ROUNDS: usize = 3;
/// Range of the pause after the first round.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// The error of a call that has reached [`CALL`] without any other.
const NO_ANSWER: &str = "no server answered in time";

/// A request for [`Servers::call`], with its deadline.
pub fn request<T>(message: T) -> Request<T> {
    wire::request(message, CALL)
}

/// What to do when a node refuses a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RefusalPolicy {
    /// Return the error.
    Final,
    /// Wait for the other nodes that received the call: one of them may succeed.
    AskOthers,
    /// Return the error. For a stream, a node that answers with a temporary error is not excluded
    /// from other calls.
    FinalForStream,
}

/// A call and its state.
pub(super) struct Call<'a> {
    servers: &'a Servers,
    policy: RefusalPolicy,
    is_slow: bool,
    /// Nodes tried in this round.
    asked: Vec<Address>,
    /// Nodes that have not answered, and when they count as failed.
    unanswered: Vec<(Address, Instant)>,
    /// The most specific error so far.
    last: Option<Status>,
}

impl<'a> Call<'a> {
    pub(super) fn new(servers: &'a Servers, policy: RefusalPolicy) -> Self {
        Self {
            servers,
            policy,
            is_slow: false,
            asked: Vec::new(),
            unanswered: Vec::new(),
            last: None,
        }
    }

    /// Gives each node [`SLOW_HEDGE_DELAY`].
    pub(super) fn slow(mut self) -> Self {
        self.is_slow = true;
        self
    }

    /// Returns the first response, and the node that sent it.
    pub(super) async fn answer<T, F>(
        mut self,
        ask: impl FnMut(Channel) -> F,
    ) -> Result<(T, Address), Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let answer = tokio::time::timeout(CALL, self.run(ask)).await;
        // Nodes that did not answer in time are excluded.
        self.exclude_unanswered();
        let timed_out = || Err(Status::deadline_exceeded(NO_ANSWER));
        answer.unwrap_or_else(|_| self.last.take().map_or_else(timed_out, Err))
    }

    async fn run<T, F>(&mut self, mut ask: impl FnMut(Channel) -> F) -> Result<(T, Address), Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let shared = &*self.servers.shared;
        if lock(&shared.nodes).is_empty() {
            shared.look_up().await;
        }
        let deadline = Instant::now() + CALL;
        shared.wait_for_locations().await;
        let mut backoff = Backoff::new(ROUND_PAUSE, ROUND_PAUSE * 4);
        let mut rounds = 1;
        let mut in_flight = FuturesUnordered::new();
        let mut ask_another = true;
        let mut hedge_delay = HEDGE_DELAY;
        loop {
            if ask_another {
                match shared.pick(&self.asked) {
                    Some(address) => {
                        let channel = lock(&self.servers.connections).to(&address);
                        let call = NodeCall::new(shared, address.clone());
                        self.asked.push(address.clone());
                        let travel = lock(&shared.nodes).distance(&address) * ROUND_TRIPS;
                        hedge_delay = match call.ticket.is_probe {
                            _ if self.is_slow => SLOW_HEDGE_DELAY,
                            true => PROBE_HEDGE_DELAY + travel,
                            false => HEDGE_DELAY + travel,
                        };
                        self.unanswered
                            .push((address, Instant::now() + hedge_delay));
                        let answer = ask(channel);
                        in_flight.push(async move { (call, answer.await) });
                    }
                    None if !in_flight.is_empty() => {}
                    None if rounds < ROUNDS && !lock(&shared.nodes).is_empty() => {
                        rounds += 1;
                        self.asked.clear();
                        let next_available_at =
                            lock(&shared.nodes).next_available_at(Instant::now());
                        let until = next_available_at + backoff.next(environment::fraction());
                        if until >= deadline {
                            rounds = ROUNDS;
                        } else {
                            tokio::time::sleep_until(until).await;
                        }
                        continue;
                    }
                    None => return Err(self.last.take().unwrap_or_else(|| no_server(shared))),
                }
            }
            let ended = tokio::time::timeout(hedge_delay, in_flight.next()).await;
            let Ok(Some((call, answer))) = ended else {
                // Another connection would wait for the same answers, and its handshake would delay them.
                if shared.thefts.is_asking() {
                    ask_another = false;
                    continue;
                }
                let unanswered = self.unanswered.iter();
                let unanswered: Vec<_> = unanswered.map(|(address, _)| address.clone()).collect();
                if shared.pick(&self.asked).is_some() {
                    ask_another = lock(&shared.nodes).may_hedge(&unanswered);
                    continue;
                }
                // The nodes that failed get their next round while another one hangs.
                let is_temporary = |last: &Status| outcome_of(last) != Outcome::Answered;
                ask_another = rounds < ROUNDS
                    && self.last.as_ref().is_some_and(is_temporary)
                    && shared.pick(&unanswered).is_some();
                if ask_another {
                    rounds += 1;
                    self.asked = unanswered;
                }
                continue;
            };
            let address = call.address();
            if let Some(at) = self.unanswered.iter().position(|(to, _)| *to == address) {
                self.unanswered.remove(at);
                // Nodes that were asked later are not slower. If they counted as failed, each call to
                // them would be sent twice, whatever the budget.
                if answer.is_ok() {
                    self.unanswered.truncate(at);
                }
            }
            let status = match answer {
                Ok(answer) => {
                    call.end(Outcome::Answered);
                    return Ok((answer, address));
                }
                Err(status) => status,
            };
            let outcome = match outcome_of(&status) {
                Outcome::Failed
                    if self.policy == RefusalPolicy::FinalForStream && is_from_server(&status) =>
                {
                    Outcome::Abandoned
                }
                outcome => outcome,
            };
            if matches!(outcome, Outcome::Busy(_)) {
                status.message().clone_into(&mut lock(&shared.pause_reason));
            }
            call.end(outcome);
            if outcome == Outcome::Answered {
                if self.policy != RefusalPolicy::AskOthers || in_flight.is_empty() {
                    return Err(status);
                }
                // Other nodes would refuse it too.
                ask_another = false;
                self.last = Some(status);
                continue;
            }
            tracing::debug!(%address, %status, "asking the next server");
            // A busy node keeps its connection; a new one would add to its load.
            if outcome == Outcome::Failed {
                lock(&self.servers.connections).remove(&address);
            }
            if is_stranger(&status) {
                shared.unknown_root_seen.store(true, Ordering::Relaxed);
            }
            self.keep_error(status);
            ask_another = true;
        }
    }

    /// Keeps the more specific error: refusals first, and an untrusted certificate only if there is
    /// nothing else. Stolen servers and those of other clusters count even less, or they would prevent a rebootstrap.
    fn keep_error(&mut self, status: Status) {
        let is_unwanted =
            |status: &Status| has_cause(status, &OtherCluster) || has_cause(status, &StolenServer);
        let rank = |status: &Status| (!is_unwanted(status), !is_stranger(status));
        let is_more_specific = self.last.as_ref().is_none_or(|last| {
            outcome_of(last) != Outcome::Answered && rank(&status) >= rank(last)
        });
        if is_more_specific {
            self.last = Some(status);
        }
    }

    fn exclude_unanswered(&mut self) {
        for (address, until) in self.unanswered.drain(..) {
            if until <= Instant::now() {
                tracing::debug!(%address, "does not answer");
                self.servers.avoid(&address);
            }
        }
    }
}

/// The error of a call that was sent to no node.
fn no_server(shared: &Shared) -> Status {
    if lock(&shared.nodes).is_empty() {
        return Status::unavailable(
            "no server's address is known; check the configured servers, and that their names resolve",
        );
    }
    let reason = lock(&shared.pause_reason);
    Status::unavailable(format!("all servers are busy; the last one said: {reason}"))
}

/// A call to one node. Dropping it records the result.
struct NodeCall<'a> {
    shared: &'a Shared,
    ticket: CallTicket,
    outcome: Outcome,
}

impl<'a> NodeCall<'a> {
    fn new(shared: &'a Shared, address: Address) -> Self {
        Self {
            shared,
            ticket: shared.begin(address),
            outcome: Outcome::Abandoned,
        }
    }

    fn address(&self) -> Address {
        self.ticket.address.clone()
    }

    fn end(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for NodeCall<'_> {
    fn drop(&mut self) {
        self.shared.end(&self.ticket, self.outcome);
    }
}

/// Whether the node sent this status, and not the connection.
pub fn is_from_server(status: &Status) -> bool {
    status.source().is_none()
}

/// Whether nothing has answered at the server's address.
pub fn is_unreachable(status: &Status) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    let kinds = [
        ConnectionRefused,
        HostUnreachable,
        NetworkUnreachable,
        TimedOut,
    ];
    status.message() == NO_ANSWER
        || std::iter::successors(status.source(), |&error| error.source())
            .filter_map(|error| error.downcast_ref::<io::Error>())
            .any(|error| kinds.contains(&error.kind()))
}

/// Metadata of an error that is about one department.
pub(crate) const DEPARTMENT_LIMIT: &str = "chancery-department-limit";

/// Whether the error is about the quota or the suspension of one department.
pub fn is_of_department(status: &Status) -> bool {
    status.metadata().contains_key(DEPARTMENT_LIMIT)
}

/// Whether the same call may succeed later, or at another node.
pub fn is_temporary(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable
            | Code::ResourceExhausted
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::Aborted
    )
}

/// What an error says about the node.
pub(super) fn outcome_of(status: &Status) -> Outcome {
    match retry_delay(status) {
        _ if !is_temporary(status) => Outcome::Answered,
        // All nodes share the quota of an outside service, so the caller must wait.
        Some(_) if status.get_details_quota_failure().is_some() => Outcome::Answered,
        // The node still serves the other departments of this host.
        Some(_) if is_of_department(status) => Outcome::Abandoned,
        Some(pause) => Outcome::Busy(pause),
        None => Outcome::Failed,
    }
}

/// The pause that a node requests: by `google.rpc.RetryInfo`, or by the trailer of gRFC A6.
fn retry_delay(status: &Status) -> Option<Duration> {
    let details = status.get_details_retry_info();
    details.and_then(|info| info.retry_delay).or_else(|| {
        let trailer = status.metadata().get("grpc-retry-pushback-ms")?;
        let ms = trailer.to_str().ok()?.parse().ok()?;
        Some(Duration::from_millis(ms))
    })
}
