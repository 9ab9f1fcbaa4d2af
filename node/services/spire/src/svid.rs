//! `spire.api.server.svid.v1.SVID`: SVIDs for workloads.
//!
//! The node that receives a request signs from its local state, which must be younger than
//! the staleness limit, and no older than what the agent has seen. The registration entry decides
//! what is signed: of a request only the key is used (`x509`). Administrators need no entry
//! (`mint`). The CA certificate of a downstream server is recorded in the Raft log before
//! it is returned (`downstream`).

mod downstream;
mod mint;
mod wit;
mod x509;

use std::sync::Arc;
use std::time::Duration;

use chancery_admission::authz::CallDeadline;
use chancery_admission::call::{actor, allowance, calling_agent, deadline, permit};
use chancery_admission::pacing::{Admission, Class, Slots};
use chancery_admission::ratelimit::RateLimits;
use chancery_admission::signing_queues::SigningQueues;
use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::server::svid::v1::svid_server::Svid;
use chancery_api::spire::api::types;
use chancery_client::seen;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::cluster_id::cluster_of;
use chancery_common_services::wire;
use chancery_grpc_service::grpc_service;
use chancery_identity::entry::EntryId;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_issuance::authority::Issuer;
use chancery_issuance::authority::{IssueFailed, SignedToken, X509Svid};
use chancery_issuance::signing::Holder;
use chancery_issuance::signing::SvidSigner;
use chancery_raft_store::directory::Authorization;
use chancery_raft_store::model::{AuthorityKind, Entry};
use tonic::{Code, Request, Response, Status};

/// SVIDs of one call that are signed concurrently.
const SIGNING_MAX: usize = 32;
/// A cutoff is at most this far ahead of a clock that agrees with the others.
const CUTOFF_WAIT_MS_MAX: i64 = 12_000;
/// Longest audience of a JWT-SVID: the sum of all names, in bytes.
const AUDIENCE_BYTES_MAX: usize = 16 << 10;

/// The service.
pub(crate) struct SvidService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) signer: SvidSigner,
    pub(crate) queues: SigningQueues,
    pub(crate) limits: RateLimits,
    pub(crate) recreated: crate::entry::recreated::Recreated,
}

#[grpc_service]
impl Svid for SvidService {
    async fn mint_x509svid(
        &self,
        request: Request<api::MintX509svidRequest>,
    ) -> Result<Response<api::MintX509svidResponse>, Status> {
        let svid = mint::x509(self, permit(&request)?, request.get_ref()).await?;
        let svid = Some(svid);
        Ok(Response::new(api::MintX509svidResponse { svid }))
    }

    async fn mint_jwtsvid(
        &self,
        request: Request<api::MintJwtsvidRequest>,
    ) -> Result<Response<api::MintJwtsvidResponse>, Status> {
        let svid = mint::jwt(self, permit(&request)?, request.get_ref()).await?;
        let svid = Some(svid);
        Ok(Response::new(api::MintJwtsvidResponse { svid }))
    }

    async fn mint_witsvid(
        &self,
        request: Request<api::MintWitsvidRequest>,
    ) -> Result<Response<api::MintWitsvidResponse>, Status> {
        let svid = wit::mint(self, permit(&request)?, request.get_ref()).await?;
        let svid = Some(svid);
        Ok(Response::new(api::MintWitsvidResponse { svid }))
    }

    async fn batch_new_x509svid(
        &self,
        request: Request<api::BatchNewX509svidRequest>,
    ) -> Result<Response<api::BatchNewX509svidResponse>, Status> {
        let items = request.map(|batch| batch.params.into_iter().map(x509::Item::Csr).collect());
        self.sign_x509(items).await
    }

    async fn new_jwtsvid(
        &self,
        request: Request<api::NewJwtsvidRequest>,
    ) -> Result<Response<api::NewJwtsvidResponse>, Status> {
        let (agent, actor) = (calling_agent(&request)?.clone(), actor(&request)?);
        allowance(&self.limits, &request)?.take(1).await?;
        let deadline = deadline(&request)?;
        let seen = seen::index(request.metadata());
        let request = request.into_inner();
        check_enabled(&self.issuer, AuthorityKind::Jwt)?;
        let signing = self.signer.begin(&actor).await?;
        let mut entries = self
            .authorized_entries(&agent, seen, &[&request.entry_id])
            .await?;
        let entry = entries
            .pop()
            .ok_or_else(|| Status::internal("the entry was not looked up"))??;
        let trust_domain = self.issuer.trust_domain();
        let id = SpiffeId::new(trust_domain, &entry.spiffe_path)
            .map_err(|e| Status::invalid_argument(format!("invalid SPIFFE ID: {e}")))?;
        check_workload(trust_domain, &id)?;
        let audience = check_audience(request.audience)?;

        let queue = self.queues.of(AuthorityKind::Jwt);
        let admission =
            queue.admit_in(self.queues.lane(id.path()), Class::Workload, 1, deadline)?;
        let slot = admission.slot().await?;
        let svid = signing.workload_jwt(&id, entry, audience).await;
        drop(slot);
        drop(admission);
        let svid = svid.map_err(|e| signing_error("JWT-SVID", e))?;
        let svid = signing
            .finish(Holder::Workloads(&agent))
            .await?
            .token(svid)?;
        let svid = Some(jwt_message(trust_domain, svid));
        Ok(Response::new(api::NewJwtsvidResponse { svid }))
    }

    async fn batch_new_witsvid(
        &self,
        request: Request<api::BatchNewWitsvidRequest>,
    ) -> Result<Response<api::BatchNewWitsvidResponse>, Status> {
        let (agent, actor) = (calling_agent(&request)?.clone(), actor(&request)?);
        let allowance = allowance(&self.limits, &request)?;
        let deadline = deadline(&request)?;
        let seen = seen::index(request.metadata());
        let items = request.into_inner().params;
        if items.is_empty() {
            return Err(Status::invalid_argument("missing parameters"));
        }
        allowance.take(items.len()).await?;
        let signing = self.signer.begin(&actor).await?;
        let ids: Vec<&str> = items.iter().map(|item| item.entry_id.as_str()).collect();
        let entries = self.authorized_entries(&agent, seen, &ids).await?;
        let items = items.into_iter().zip(entries).collect();
        let results = wit::batch(self, signing, &agent, items, deadline).await?;
        Ok(Response::new(api::BatchNewWitsvidResponse { results }))
    }

    async fn new_downstream_x509ca(
        &self,
        request: Request<api::NewDownstreamX509caRequest>,
    ) -> Result<Response<api::NewDownstreamX509caResponse>, Status> {
        allowance(&self.limits, &request)?.take(1).await?;
        let cluster_id = cluster_of(&self.state.local(), request.metadata())?;
        let permit = permit(&request)?;
        let answer = downstream::sign(self, permit, cluster_id, request.get_ref()).await?;
        Ok(Response::new(answer))
    }
}

impl SvidService {
    /// The entries with these IDs, if the agent is authorized for them. An entry that this
    /// node lacks may have been created on another node a moment ago, so NOT_FOUND needs a
    /// read-index barrier: one for the whole call.
    ///
    /// The agent gives an SVID to the processes that its own version of the entry selects. So the
    /// entries must be no older than the log index that it has `seen`.
    async fn authorized_entries(
        &self,
        agent: &SpiffeId,
        seen: Option<u64>,
        ids: &[&str],
    ) -> Result<Vec<Result<Arc<Entry>, Status>>, Status> {
        self.state.ensure_seen(seen.unwrap_or(0)).await?;
        let look_up = || {
            let now = self.state.cluster_time().unix_seconds();
            let directory = self.state.local();
            let mut authorization = directory.authorization(agent.path());
            ids.iter()
                .map(|id| look_up_entry(&mut authorization, id, now))
                .collect::<Vec<_>>()
        };
        let local = look_up();
        let needs_barrier = local.iter().any(|entry| matches!(entry, Lookup::Missing));
        let newer = if needs_barrier {
            Some(self.state.ensure_latest().await.map(|()| look_up()))
        } else {
            None
        };
        let is_server =
            |entry: &Entry| entry.downstream && self.state.local().is_attached_server(entry);
        let take = |entry: Arc<Entry>| match is_server(&entry) {
            true => Ok(entry),
            false => self
                .queues
                .take_signatures(&entry.spiffe_path, 1)
                .map(|()| entry),
        };
        let entries = merge_lookups(local, newer).into_iter();
        let entries: Vec<_> = entries.map(|entry| entry.and_then(take)).collect();
        self.wait_for_rekeys(&entries).await;
        Ok(entries)
    }

    /// The cutoff of a new rekey is a moment ahead. Verifiers would refuse an SVID that is signed before it.
    async fn wait_for_rekeys(&self, entries: &[Result<Arc<Entry>, Status>]) {
        let cutoff = {
            let directory = self.state.local();
            let paths = entries.iter().flatten().map(|entry| &entry.spiffe_path);
            paths.map(|path| directory.rekeyed_at(path)).max()
        };
        let now_ms = self.state.consensus().clock().now_unix_ms();
        let left_ms = cutoff.unwrap_or(0).saturating_mul(1_000) - now_ms;
        if (1..=CUTOFF_WAIT_MS_MAX).contains(&left_ms) {
            tokio::time::sleep(Duration::from_millis(left_ms.unsigned_abs() + 1)).await;
        }
    }
}

/// Admits the items of a batch that have an entry, in the lane of the first.
fn admit<'a, 'e>(
    service: &SvidService,
    queue: &'a Slots,
    entries: impl IntoIterator<Item = &'e Result<Arc<Entry>, Status>>,
    deadline: CallDeadline,
) -> Result<Admission<'a>, Status> {
    let mut found = entries.into_iter().flatten().peekable();
    let lane = found
        .peek()
        .map(|entry| service.queues.lane(&entry.spiffe_path));
    queue.admit_in(
        lane.unwrap_or_default(),
        Class::Workload,
        found.count(),
        deadline,
    )
}

/// What the local state says about an entry ID that an agent sent.
enum Lookup {
    Authorized(Arc<Entry>),
    /// The agent has no such entry in this state, but may have it in a newer one.
    Missing,
    /// No entry can have this ID.
    Invalid,
}

/// An entry that has expired at `now` (Unix seconds) counts as missing: a newer state may extend it.
fn look_up_entry(authorization: &mut Authorization<'_>, id: &str, now: i64) -> Lookup {
    if EntryId::parse(id).is_err() {
        return Lookup::Invalid;
    }
    authorization
        .entry(id)
        .filter(|entry| !entry.has_expired(now))
        .map_or(Lookup::Missing, Lookup::Authorized)
}

/// Replaces what is missing in `local` by what the state after a barrier has. `newer` is
/// `None` if no barrier was needed, and an error if there was no quorum for it.
fn merge_lookups(
    local: Vec<Lookup>,
    newer: Option<Result<Vec<Lookup>, Status>>,
) -> Vec<Result<Arc<Entry>, Status>> {
    let not_found = || Err(Status::not_found("entry not found or not authorized"));
    let after_barrier = |index: usize| match &newer {
        Some(Ok(newer)) => match newer.get(index) {
            Some(Lookup::Authorized(entry)) => Ok(Arc::clone(entry)),
            _ => not_found(),
        },
        Some(Err(status)) => Err(status.clone()),
        None => not_found(),
    };
    let merge = |(index, lookup)| match lookup {
        Lookup::Authorized(entry) => Ok(entry),
        Lookup::Missing => after_barrier(index),
        Lookup::Invalid => not_found(),
    };
    local.into_iter().enumerate().map(merge).collect()
}

/// The error for the whole call, if nothing was signed and another node may be able to:
/// agents try the next node after a failed call, but not after failed items.
fn error_of_call<T>(items: &[Result<T, Status>]) -> Option<Status> {
    if items.iter().any(Result::is_ok) {
        return None;
    }
    let is_temporary =
        |status: &&Status| matches!(status.code(), Code::Unavailable | Code::ResourceExhausted);
    items
        .iter()
        .filter_map(|item| item.as_ref().err())
        .find(is_temporary)
        .cloned()
}

/// The code says whether another node may be able to sign, the metadata when this one will
/// be.
fn signing_error(what: &str, failed: IssueFailed) -> Status {
    let status = Status::from(failed);
    let text = format!("failed to sign {what}: {}", status.message());
    Status::with_metadata(status.code(), text, status.metadata().clone())
}

/// An error if this server issues no credentials of this kind.
pub(super) fn check_enabled(issuer: &Issuer, kind: AuthorityKind) -> Result<(), Status> {
    let disabled = || Status::unimplemented(format!("{} functionality is disabled", kind.title()));
    issuer.issues(kind).then_some(()).ok_or_else(disabled)
}

/// A token is for a workload, whatever path an entry has.
fn check_workload(trust_domain: &TrustDomain, id: &SpiffeId) -> Result<(), Status> {
    id.require_workload(trust_domain)
        .map_err(|e| Status::invalid_argument(format!("invalid SPIFFE ID: {e}")))
}

/// The names of an audience. SPIRE has different errors for an empty list and for a list of
/// empty names.
fn check_audience(mut audience: Vec<String>) -> Result<Vec<String>, Status> {
    if audience.is_empty() {
        return Err(Status::invalid_argument(
            "at least one audience is required",
        ));
    }
    audience.retain(|name| !name.is_empty());
    if audience.is_empty() {
        return Err(Status::internal(
            "failed to sign JWT-SVID: invalid JWT-SVID audience: cannot be empty",
        ));
    }
    if audience.iter().map(String::len).sum::<usize>() > AUDIENCE_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "the audience is longer than {AUDIENCE_BYTES_MAX} bytes"
        )));
    }
    Ok(audience)
}

fn x509_message(trust_domain: &TrustDomain, svid: X509Svid) -> types::X509svid {
    types::X509svid {
        id: Some(wire::id_message(trust_domain, svid.id.path())),
        cert_chain: svid.chain,
        expires_at: svid.expires_at,
        hint: String::new(),
    }
}

fn jwt_message(trust_domain: &TrustDomain, svid: SignedToken) -> types::Jwtsvid {
    types::Jwtsvid {
        id: Some(wire::id_message(trust_domain, svid.id.path())),
        token: svid.token,
        expires_at: svid.expires_at,
        issued_at: svid.issued_at,
        hint: String::new(),
    }
}

#[cfg(test)]
mod tests;
