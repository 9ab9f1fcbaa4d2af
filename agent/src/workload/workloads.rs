//! What all services need to serve a workload: attestation, its identities, streams and JWT-SVIDs.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment::{self, Stopwatch};
use chancery_identity::id::SpiffeId;
use chancery_identity::jwt_svid::AUDIENCES_MAX;
use chancery_identity::selector::SelectorSet;
use futures::{StreamExt as _, stream};
use tonic::Status;
use tonic::body::Body;

use super::Settings;
use super::attest::{Attestation, Attestors, Caller};
use super::connection_slots::ConnectionSlot;
use super::connections::Connection;
use super::grpc;
use super::index::{IdentityIndex, LatestIndex};
use super::jwt_svids::{JwtSvid, JwtSvids};
use super::lineup::{comes_first, undecided};
use super::messages::{Refusal, StreamKind};
use super::rate_limiter::RateLimiter;
use super::topics::{ATTEST_PAUSE, ATTEST_PAUSE_MAX, TopicSources, Topics};
use super::unregistered::UnregisteredLog;
use super::wit::{WitRenewer, WitSvids};
use crate::entry::Entry;
use crate::locks::Locks;
use crate::refusals::is_definite;
use crate::revocations::Revocations;
use crate::snapshot::{Demand, Identity, Snapshots};

/// Largest audience of a JWT-SVID, all values together. The servers have the same limit.
const AUDIENCE_BYTES_MAX: usize = 16 << 10;

/// How often a call for JWT-SVIDs starts again, because its entries or keys changed while it waited.
const JWT_RETRIES_MAX: usize = 2;

/// How long a call for one response waits for missing selectors.
const ATTEST_WAIT: Duration = Duration::from_secs(30);

const SECURITY_HEADER: &str = "workload.spiffe.io";

/// Shared by the Workload API, SDS, the Delegated Identity API and the Broker API.
pub(crate) struct Workloads {
    pub(super) latest: LatestIndex,
    pub(super) topics: Topics,
    pub(super) attestors: Arc<Attestors>,
    pub(super) rate_limiter: RateLimiter,
    pub(super) unregistered: UnregisteredLog,
    pub(super) settings: Settings,
    pub(super) wit_svids: WitSvids,
    /// `None` if WIT-SVIDs are disabled.
    pub(super) wit_renewer: Option<WitRenewer>,
    /// `None` unless the agent watches them.
    pub(crate) revocations: Revocations,
    pub(super) locks: Locks,
    pub(super) agent_id: AgentId,
    pub(super) jwt_svids: JwtSvids,
}

/// Returns the SPIFFE ID of the agent, which can change when it attests again.
type AgentId = Box<dyn Fn() -> String + Send + Sync>;

/// Where the data comes from that is not in snapshots.
pub(super) struct Sources {
    pub(super) jwt_svids: JwtSvids,
    pub(super) wit_renewer: Option<WitRenewer>,
    pub(super) revocations: Revocations,
    pub(super) locks: Locks,
    pub(super) agent_id: AgentId,
}

/// An attested caller.
pub(super) struct Workload {
    pub(super) caller: Arc<Caller>,
    pub(super) slot: Arc<ConnectionSlot>,
    pub(super) attestation: Attestation,
}

impl Workload {
    /// Checks that an attested process still runs. Otherwise another process may have its
    /// connection now.
    pub(super) fn check(caller: &Caller) -> Result<(), Status> {
        caller.check_alive().map_err(|_| attestation_failed())
    }
}

/// SPIRE's error for a caller without selectors.
pub(super) fn attestation_failed() -> Status {
    Status::unavailable("workload attestation failed")
}

/// Checks the SPIFFE ID in a request, which may be empty.
pub(super) fn check_requested_id(spiffe_id: &str) -> Result<(), Status> {
    if !spiffe_id.is_empty() {
        SpiffeId::parse(spiffe_id).map_err(|error| {
            Status::invalid_argument(format!("invalid requested SPIFFE ID: {error}"))
        })?;
    }
    Ok(())
}

/// A valid request for JWT-SVIDs.
pub(super) struct JwtRequest {
    audience: Vec<String>,
    /// Empty for all identities.
    spiffe_id: String,
}

impl JwtRequest {
    pub(super) fn new(mut audience: Vec<String>, spiffe_id: String) -> Result<Self, Status> {
        // The servers ignore empty values too.
        audience.retain(|audience| !audience.is_empty());
        if audience.is_empty() {
            return Err(Status::invalid_argument("audience must be specified"));
        }
        if audience.len() > AUDIENCES_MAX
            || audience.iter().map(String::len).sum::<usize>() > AUDIENCE_BYTES_MAX
        {
            return Err(Status::invalid_argument(format!(
                "the audience has more than {AUDIENCES_MAX} values or {AUDIENCE_BYTES_MAX} bytes"
            )));
        }
        check_requested_id(&spiffe_id)?;
        Ok(Self {
            audience,
            spiffe_id,
        })
    }
}

impl Workloads {
    pub(super) fn with_sources(
        snapshots: Snapshots,
        demand: Demand,
        sources: Sources,
        settings: Settings,
    ) -> Arc<Self> {
        let latest = LatestIndex::of(snapshots);
        let wit_svids = WitSvids::default();
        let attestors = Arc::new(Attestors::new(settings.attestors.clone()));
        Arc::new(Self {
            topics: Topics::new(TopicSources {
                latest: latest.clone(),
                demand,
                wit_svids: wit_svids.clone(),
                attestors: Arc::clone(&attestors),
                allow_unauthenticated_verifiers: settings.allow_unauthenticated_verifiers,
            }),
            latest,
            attestors,
            rate_limiter: RateLimiter::new(),
            unregistered: UnregisteredLog::new(),
            settings,
            wit_svids,
            wit_renewer: sources.wit_renewer,
            revocations: sources.revocations,
            locks: sources.locks,
            agent_id: sources.agent_id,
            jwt_svids: sources.jwt_svids,
        })
    }

    /// Number of cached JWT-SVIDs.
    pub(crate) fn cached_jwt_svids(&self) -> usize {
        self.jwt_svids.count()
    }

    /// Number of cached WIT-SVIDs.
    pub(crate) fn cached_wit_svids(&self) -> usize {
        self.wit_svids.count()
    }

    /// Reads a request to the Workload API, checks its security header and attests the caller.
    pub(super) async fn read<M>(
        &self,
        request: http::Request<Body>,
    ) -> Result<(Workload, M), Status>
    where
        M: prost::Message + Default + 'static,
    {
        let (metadata, extensions, message) = grpc::decode(request).await?.into_parts();
        grpc::check_security_header(metadata.as_ref(), SECURITY_HEADER)?;
        Ok((self.attest_caller(&extensions).await?, message))
    }

    /// Attests the process that sent a request over a Unix socket.
    pub(super) async fn attest_caller(
        &self,
        request: &http::Extensions,
    ) -> Result<Workload, Status> {
        let connection = request.get::<Connection>().cloned();
        let Connection { caller, slot } = connection.ok_or_else(attestation_failed)?;
        let caller = caller.ok_or_else(attestation_failed)?;
        let needed = |known: &Attestation| {
            let index = self.latest.get();
            index.map_or_else(Vec::new, |index| index.by_source.needed(known))
        };
        match self.attestors.attest(&caller, needed).await {
            Ok(attestation) => Ok(Workload {
                caller,
                slot,
                attestation,
            }),
            Err(error) => {
                tracing::warn!(%error, "workload attestation failed");
                Err(attestation_failed())
            }
        }
    }

    pub(super) fn index(&self) -> Result<Arc<IdentityIndex>, Status> {
        let latest = self.latest.get();
        latest.ok_or_else(|| Status::unavailable("the agent has not synced yet"))
    }

    /// The selectors for one response about `spiffe_id`, or about all identities if that is empty. Waits
    /// while missing selectors decide which identity is the first.
    pub(super) async fn settled_selectors(
        &self,
        kind: &StreamKind,
        mut attestation: Attestation,
        spiffe_id: &str,
    ) -> Result<SelectorSet, Status> {
        let is_requested = |i: &&Identity| spiffe_id.is_empty() || i.entry.spiffe_id == spiffe_id;
        let began = Stopwatch::start();
        let mut backoff = Backoff::new(ATTEST_PAUSE, ATTEST_PAUSE_MAX);
        loop {
            let index = self.index()?;
            let undecided = undecided(kind, &index, &attestation).filter(is_requested);
            let undecided: Vec<_> = undecided.collect();
            let mut known = kind.identities(&index, &attestation.selectors);
            known.retain(is_requested);
            if !comes_first(&undecided, &known) {
                return Ok(attestation.selectors);
            }
            if began.elapsed() >= ATTEST_WAIT {
                return Err(attestation_failed());
            }
            tokio::time::sleep(backoff.next(environment::fraction())).await;
            let needed = index.by_source.needed(&attestation);
            self.attestors.complete(&mut attestation, &needed).await;
        }
    }

    /// Returns `refusal`, or an error that callers retry if missing selectors may give the workload
    /// further identities.
    pub(super) fn refuse(&self, workload: &Workload, refusal: impl Into<Status>) -> Status {
        let is_undecided = |index: Arc<IdentityIndex>| {
            let mut undecided = index.by_source.undecided(&workload.attestation);
            undecided.next().is_some()
        };
        match self.latest.get().is_some_and(is_undecided) {
            true => attestation_failed(),
            false => refusal.into(),
        }
    }

    /// Streams the current message for a workload and each later one. `check` runs before each
    /// message; its error ends the stream.
    pub(super) fn stream<F: Future<Output = Result<(), Status>> + Send + 'static>(
        &self,
        kind: StreamKind,
        attestation: Attestation,
        slot: &Arc<ConnectionSlot>,
        check: impl Fn() -> F + Send + 'static,
    ) -> Result<http::Response<Body>, Status> {
        let subscription = self.topics.subscribe(kind, attestation)?;
        // A connection with a stream is never evicted.
        let state = (subscription, check, slot.open_stream());
        let messages = stream::unfold(state, |(mut subscription, check, guard)| async move {
            let message = subscription.next().await;
            let checked = check();
            Some((checked.await.and(message), (subscription, check, guard)))
        });
        Ok(grpc::streaming_response(messages.boxed()))
    }

    /// JWT-SVIDs for the requested ones of the identities that a stream of this kind has. Each agrees with
    /// the entries and the bundle at the end of the call.
    pub(super) async fn jwt_svids(
        &self,
        kind: StreamKind,
        attestation: &Attestation,
        request: JwtRequest,
    ) -> Result<Vec<(Arc<Entry>, JwtSvid)>, Status> {
        let selectors = self.settled_selectors(&kind, attestation.clone(), &request.spiffe_id);
        let selectors = &selectors.await?;
        let entries_in = |index: &IdentityIndex| -> Vec<Arc<Entry>> {
            let identities = kind.identities(index, selectors).into_iter();
            identities
                .filter(|i| request.spiffe_id.is_empty() || i.entry.spiffe_id == request.spiffe_id)
                .map(|i| Arc::clone(&i.entry))
                .collect()
        };
        let mut retries = 0..JWT_RETRIES_MAX;
        loop {
            let index = self.index()?;
            let entries = entries_in(&index);
            if entries.is_empty() {
                return Err(Refusal::no_identity().into());
            }
            let (audience, bundle) = (request.audience.clone(), &index.snapshot.bundle);
            let result = self
                .jwt_svids
                .get_all(entries.clone(), audience, bundle)
                .await;
            let latest = self.index()?;
            if Arc::ptr_eq(&index, &latest) {
                return result.map_err(jwt_error);
            }
            let current = entries_in(&latest);
            let holds = |(entry, token): &(Arc<Entry>, JwtSvid)| {
                current.iter().any(|now| now.spiffe_id == entry.spiffe_id)
                    && token.verifies_with(&latest.snapshot.bundle)
            };
            let is_complete = result.as_ref().is_ok_and(|t| t.len() == entries.len());
            if result.iter().flatten().all(holds) && (is_complete || current == entries) {
                return result.map_err(jwt_error);
            }
            if retries.next().is_none() {
                let tokens: Vec<_> = result.into_iter().flatten().filter(holds).collect();
                let changed = || {
                    jwt_error(Status::aborted(
                        "the entry or the key changed during the request",
                    ))
                };
                return (!tokens.is_empty()).then_some(tokens).ok_or_else(changed);
            }
        }
    }

    /// Removes the JWT-SVIDs of tainted authorities from the cache, until the manager stops
    /// publishing snapshots.
    pub(super) async fn remove_tainted_jwt_svids(&self) {
        let mut snapshots = self.latest.snapshots();
        while snapshots.changed().await.is_ok() {
            let snapshot = snapshots.borrow_and_update().clone();
            if let Some(snapshot) = snapshot {
                self.jwt_svids.remove_tainted(&snapshot.bundle);
            }
        }
    }
}

/// The error for a workload whose JWT-SVIDs were not signed.
fn jwt_error(status: Status) -> Status {
    let why = status.message();
    match is_definite(&status) {
        true => Status::new(status.code(), why),
        false => Status::unavailable(format!("could not fetch JWT-SVID: {why}")),
    }
}
