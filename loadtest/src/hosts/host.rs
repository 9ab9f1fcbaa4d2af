//! One host. It watches its entries, and renews the SVIDs of its workloads and its own.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_api::chancery::watch::v1::{HeldAuthorities, SubscribeRequest, Update};
use chancery_api::spire::api::server::agent::v1 as api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_base::backoff::Backoff;
use chancery_base::{environment, lock};
use chancery_client::bundle_change::ReceivedBundles;
use chancery_client::credentials::{self, Svid};
use chancery_client::lasting_key::read_window;
use chancery_client::proxy::Proxy;
use chancery_client::renewal::Term;
use chancery_client::servers::{self, Servers, is_temporary};
use chancery_client::tls::{ClientIdentity, Trust};
use chancery_client::watch::{Reconnection, WatchStream};
use chancery_client::wire;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::records::Records;
use crate::fleet::requests::no_key;
use crate::fleet::{Agent, Batch, CertificateRequests};
use crate::scenario::{Api, Operation, Scenario};
use crate::target::Target;

/// Time limit for the first SVIDs.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// An agent measures the distances of near servers this often.
const LOCATE_PERIOD: Duration = Duration::from_hours(6);
/// Most SVIDs that an agent renews in one call.
const BATCH_MAX: usize = 100;
/// Range of the pause after a failed renewal.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);

/// What the hosts of a cluster share.
pub(super) struct Shared {
    target: Arc<Target>,
    keys: CertificateRequests,
    timeout: Duration,
    /// For each host that opens a stream. Real hosts have their own processors, but here the handshakes of
    /// thousands would delay the heartbeats of all others, until those connect again too.
    connecting: Semaphore,
    pub(super) records: Records,
}

impl Shared {
    pub(super) fn new(target: Arc<Target>, scenario: &Scenario) -> Result<Self, Status> {
        Ok(Self {
            target,
            keys: CertificateRequests::new(scenario.key_type, scenario.client_cryptography)?,
            timeout: scenario.timeout,
            connecting: Semaphore::new(scenario.in_flight),
            records: Records::default(),
        })
    }
}

pub(super) struct Host {
    shared: Arc<Shared>,
    number: usize,
    servers: Servers,
    /// IDs of its entries.
    entries: Vec<String>,
    identity: Mutex<Identity>,
    /// Index of the node that it watches, which also receives its calls.
    node: AtomicUsize,
    /// Whether it has received its entries.
    has_entries: watch::Sender<bool>,
    /// The issuers of its workloads' SVIDs; empty before the first.
    issuers: watch::Sender<BTreeSet<String>>,
    /// Success once all workloads have SVIDs, and until then the last error.
    start: watch::Sender<Result<(), Status>>,
}

struct Identity {
    svid: Svid,
    trust: Trust,
}

/// What a host keeps from one stream to the next.
#[derive(Default)]
struct Position {
    resume: SubscribeRequest,
    bundles: ReceivedBundles,
}

impl Host {
    /// Starts the host of an attested agent, and waits for the SVIDs of its workloads.
    pub(super) async fn start(
        shared: Arc<Shared>,
        number: usize,
        agent: &Agent,
        source: Option<IpAddr>,
    ) -> Result<AbortOnDropHandle<()>, Status> {
        let identity = Identity {
            svid: agent.connection.svid(),
            trust: shared.target.trust.clone(),
        };
        let addresses = shared.target.nodes.iter();
        let addresses = addresses.map(|node| node.address.to_string()).collect();
        let servers = Servers::new(addresses, Some(identity.trust.clone()), Proxy::default());
        let mut servers = servers.map_err(unusable)?.with_late_pings();
        if let Some(source) = source {
            servers = servers.with_source(source);
        }
        servers.avoid_stolen_servers(Vec::new());
        servers.assume_no_stolen_servers();
        identity.introduce(&servers)?;
        let silent = Status::deadline_exceeded("a host did not receive its SVIDs in time");
        let (start, mut started) = watch::channel(Err(silent));
        let host = Self {
            shared,
            number,
            servers,
            entries: agent.entries.clone(),
            identity: Mutex::new(identity),
            node: AtomicUsize::new(0),
            has_entries: watch::Sender::new(false),
            issuers: watch::Sender::default(),
            start,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let (workloads, agent) = (host.renew_workloads(), host.renew_agent());
            tokio::join!(host.follow(), workloads, agent, host.locate_servers());
        }));
        // A full server is temporary too: hosts that have just started close their spare connections.
        let is_decided = |start: &Result<(), Status>| !start.as_ref().is_err_and(is_temporary);
        // After a timeout, the result is the last error.
        let _ = timeout(START_TIMEOUT, started.wait_for(is_decided)).await;
        let result = started.borrow().clone();
        result.map(|()| task)
    }

    /// Keeps a stream open. Never returns.
    async fn follow(&self) {
        if let Err(status) = Box::pin(self.post_status()).await {
            self.note_failure(&status);
        }
        let mut position = Position::default();
        let mut reconnection = Reconnection::default();
        let mut due = Instant::now();
        loop {
            let ended = self.watch(&mut position, due).await;
            due = Instant::now() + reconnection.pause(due.elapsed(), ended.is_err());
            sleep_until(due).await;
        }
    }

    /// Begins to measure the distances of the servers, at a random point of that period.
    async fn locate_servers(&self) {
        sleep(LOCATE_PERIOD.mul_f64(environment::fraction())).await;
        self.servers.prefer_near(None);
    }

    async fn post_status(&self) -> Result<(), Status> {
        let posted = self.servers.call(|channel| async {
            let request = api::PostStatusRequest {
                agent_version: format!("chancery-{}", env!("CARGO_PKG_VERSION")),
                ..api::PostStatusRequest::default()
            };
            AgentClient::new(channel).post_status(request).await
        });
        posted.await.map(drop)
    }

    /// Follows one stream until it ends.
    async fn watch(&self, position: &mut Position, due: Instant) -> Result<(), Status> {
        let first = SubscribeRequest {
            accepts_bundle_changes: true,
            accepts_locks: true,
            ..position.resume.clone()
        };
        let open = Box::pin(async {
            let _turn = self.shared.connecting.acquire().await;
            let stream = WatchStream::open(&self.servers, first).await?;
            let mut nodes = self.shared.target.nodes.iter();
            let node = nodes.position(|node| *stream.address() == node.address.into());
            self.node.store(node.unwrap_or_default(), Relaxed);
            Ok(stream)
        });
        let mut stream = self.perform(Operation::Sync, due, open).await?;
        let mut issuers = self.issuers.subscribe();
        let mut reported = None;
        loop {
            tokio::select! {
                biased;
                update = stream.next() => match update {
                    Ok(Some(update)) => self.apply(position, update)?,
                    Err(status) if !stream.has_old_identity() => return Err(status),
                    Ok(None) | Err(_) => return Ok(()),
                },
                _ = issuers.changed() => {}
            }
            let report = self.report(position.resume.feed_index);
            if report != reported
                && let Some(report) = report.clone()
                && !stream.report(report).await
            {
                return Ok(());
            }
            reported = report;
        }
    }

    fn apply(&self, position: &mut Position, mut update: Update) -> Result<(), Status> {
        let bundles = &mut position.bundles;
        if let Err(why) = bundles.receive(&mut update.bundles, update.bundle_changes) {
            position.resume.holds.clear();
            return Err(Status::internal(why));
        }
        let domain = self.shared.target.trust_domain().as_str();
        if let Some(own) = update
            .bundles
            .into_iter()
            .find(|b| b.trust_domain == domain)
        {
            let roots = own.x509_authorities.into_iter().map(|root| root.asn1);
            lock(&self.identity).set_roots(roots.collect(), &self.servers)?;
        }
        if !update.more {
            position.resume.feed_index = update.feed_index;
            position.resume.holds = update.holds;
            self.has_entries
                .send_if_modified(|has_entries| !std::mem::replace(has_entries, true));
        }
        Ok(())
    }

    /// What the host confirms to its node; nothing before its workloads are served.
    fn report(&self, feed_index: u64) -> Option<SubscribeRequest> {
        let mut issuers = self.issuers.borrow().clone();
        if issuers.is_empty() {
            return None;
        }
        issuers.extend(lock(&self.identity).svid.issuers());
        Some(SubscribeRequest {
            feed_index,
            held: Some(HeldAuthorities {
                key_ids: issuers.into_iter().collect(),
            }),
            ..SubscribeRequest::default()
        })
    }

    /// Never returns.
    async fn renew_workloads(&self) {
        // The host owns the sender.
        let _ = self.has_entries.subscribe().wait_for(|has| *has).await;
        let spread = environment::fraction();
        let phase = environment::fraction();
        let mut terms: Vec<Option<Term>> = vec![None; self.entries.len()];
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        loop {
            let next = terms.iter().flatten().min_by_key(|term| term.renew_at);
            let next = next.copied().filter(|_| !terms.contains(&None));
            let due = match next {
                Some(term) => {
                    self.start.send_modify(|start| *start = Ok(()));
                    sleep_until_due(term).await
                }
                None => Instant::now(),
            };
            let now = environment::now();
            let is_chosen = |at: &usize| match (terms[*at], next) {
                (Some(term), Some(next)) => {
                    term == next || term.is_due(now) || term.joins(next, now)
                }
                (term, _) => term.is_none(),
            };
            let chosen: Vec<_> = (0..terms.len()).filter(is_chosen).take(BATCH_MAX).collect();
            let sign = Box::pin(self.sign(&chosen));
            let Ok(svid) = self.perform(Operation::Sign, due, sign).await else {
                sleep(backoff.next(environment::fraction())).await;
                continue;
            };
            backoff.reset();
            let term = Term::new(svid.issued_at, svid.expires_at, spread);
            for at in chosen {
                terms[at] = Some(terms[at].map_or(aged(term, phase), |_| term));
            }
            let issuers = svid.issuers().collect();
            self.issuers.send_if_modified(|known| {
                let before = std::mem::replace(known, issuers);
                before != *known
            });
        }
    }

    /// Requests the SVIDs of the entries with these indexes. Returns the first, without its key.
    async fn sign(&self, chosen: &[usize]) -> Result<Svid, Status> {
        let entries = chosen.iter().map(|at| &self.entries[*at]);
        let batch = Batch::new(Api::Chancery, &self.shared.keys, entries)?;
        let send = |channel| batch.send(channel, self.shared.timeout);
        let first = self.servers.call(send).await?.into_iter().next();
        let first = first.ok_or_else(|| Status::internal("the response has no SVID"))?;
        Ok(wire::svid(first, Vec::new().into(), environment::now()))
    }

    /// Never returns.
    async fn renew_agent(&self) {
        // The host owns the sender.
        let _ = self.start.subscribe().wait_for(Result::is_ok).await;
        let spread = environment::fraction();
        let mut phase = environment::fraction();
        loop {
            let (id, term) = {
                let svid = &lock(&self.identity).svid;
                let term = Term::new(svid.issued_at, svid.expires_at, spread);
                (svid.id.clone(), term)
            };
            // The host never returns after an expiry, so it needs no answer.
            let _ = Box::pin(read_window(&self.servers, None, &id)).await;
            // A large fleet attests minutes before it starts. Those renewals must not come in a burst.
            let early = Some(aged(term, std::mem::take(&mut phase)));
            let early = early.filter(|early| !early.is_due(environment::now()));
            let mut due = sleep_until_due(early.unwrap_or(term)).await;
            let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
            while self
                .perform(Operation::Renew, due, Box::pin(self.renew()))
                .await
                .is_err()
            {
                due = Instant::now() + backoff.next(environment::fraction());
                sleep_until(due).await;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn renew(&self) -> Result<(), Status> {
        let key = credentials::generate().map_err(|error| no_key(&error))?;
        let renewed = self.servers.call(|channel| {
            let csr = key.csr.clone();
            let params = Some(api::AgentX509svidParams { csr });
            let request = servers::request(api::RenewAgentRequest { params });
            async move { AgentClient::new(channel).renew_agent(request).await }
        });
        let svid = renewed.await?.into_inner().svid;
        let svid =
            svid.ok_or_else(|| Status::internal("the response to the renewal has no SVID"))?;
        let mut identity = lock(&self.identity);
        identity.svid = wire::svid(svid, key.key, environment::now());
        identity.introduce(&self.servers)
    }

    /// Callers box `call`: it is large, and most of the time a host has none.
    async fn perform<T>(
        &self,
        operation: Operation,
        due: Instant,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let node = || self.node.load(Relaxed);
        let records = &self.shared.records;
        let result = records.perform(self.number, operation, due, call, node);
        result.await.inspect_err(|status| self.note_failure(status))
    }

    fn note_failure(&self, status: &Status) {
        self.start.send_modify(|start| {
            if let Err(last) = start {
                last.clone_from(status);
            }
        });
    }
}

impl Identity {
    /// Makes `servers` use this SVID, which ends the stream.
    fn introduce(&self, servers: &Servers) -> Result<(), Status> {
        servers
            .become_known(self.trust.clone(), &self.credential())
            .map_err(unusable)
    }

    fn set_roots(&mut self, roots: Vec<Vec<u8>>, servers: &Servers) -> Result<(), Status> {
        if self.trust.roots == roots {
            return Ok(());
        }
        self.trust.roots = roots;
        servers
            .trust(self.trust.clone(), &self.credential())
            .map_err(unusable)
    }

    fn credential(&self) -> ClientIdentity {
        ClientIdentity {
            chain: self.svid.chain.clone(),
            key: self.svid.key.to_vec(),
        }
    }
}

/// The term of an SVID that arrived so much earlier that the part `phase` of it has passed.
fn aged(term: Term, phase: f64) -> Term {
    let age = ((term.renew_at - term.issued_at) as f64 * phase) as i64;
    Term {
        issued_at: term.issued_at - age,
        renew_at: term.renew_at - age,
    }
}

/// Sleeps for whole seconds, as the agent does, so that hosts do not all wake when a second begins.
/// Returns the moment at which it was to wake.
async fn sleep_until_due(term: Term) -> Instant {
    let seconds = u64::try_from(term.renew_at - environment::now()).unwrap_or(0);
    let due = Instant::now() + Duration::from_secs(seconds);
    sleep_until(due).await;
    due
}

fn unusable(error: rustls::Error) -> Status {
    Status::internal(format!("the SVID cannot be used: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aged_spreads_the_first_renewals_over_one_term() {
        let term = Term::new(1_000, 2_000, 0.0);
        let aged = [0.0, 0.25, 0.999].map(|phase| aged(term, phase));
        assert_eq!(aged.map(|term| term.renew_at), [1_400, 1_300, 1_001]);
        assert!(aged.iter().all(|t| t.renew_at - t.issued_at == 400));
    }
}
