//! `spire.api.server.entry.v1.Entry`: registration entries, and those that an agent is authorized
//! for.

mod batch;
pub mod convert;
pub mod details;
mod encoder;
mod filter;
mod hints;
pub(crate) mod recreated;
mod removals;
mod response_cache;
pub mod sync;
pub mod unmatched;

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_admission::call::{actor, calling_agent};
use chancery_admission::gate::CallAuthorization;
use chancery_api::spire::api::server::entry::v1 as api;
use chancery_api::spire::api::server::entry::v1::entry_server::Entry;
use chancery_api::spire::api::types;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::notice;
use chancery_common_services::page::{self, PageRequest, RESPONSE_BYTES_MAX};
use chancery_common_services::status::{self, Subject};
use chancery_common_services::{propagation, sight};
use chancery_department::sight::Sight;
use chancery_department::warnings;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::TrustDomain;
use chancery_identity::swarm::is_within;
use chancery_platform::Platforms;
use chancery_raft_store::model::{Entry as Record, Position};
use chancery_raft_store::view::Table;
use chancery_web::federation::Federation;
use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use self::details::Details;
use self::filter::Filter;
use self::recreated::Recreated;
use self::response_cache::ResponseCache;
use super::watch;
use crate::watch::Watches;

/// Metadata of `ListEntries`: lists only the entries with this SPIFFE path or one below it.
const PATH_PREFIX: &str = "chancery-path-prefix";
/// Metadata of `BatchCreateEntry` and `BatchUpdateEntry`: also writes entries that let one team reach another.
const FORCE: &str = "chancery-force";
/// Metadata of `BatchUpdateEntry`: the response has warnings about the values that the update has removed.
const REPORT_REMOVALS: &str = "chancery-report-removals";
/// Metadata of `BatchCreateEntry`: the entries are imported from SPIRE, and keep their order by ID.
const ORDER_BY_ID: &str = "chancery-order-by-id";

pub(crate) struct EntryService {
    state: StateHandle,
    trust_domain: TrustDomain,
    federation: Federation,
    platforms: Platforms,
    watches: Watches,
    response_cache: ResponseCache,
    recreated: Recreated,
    /// All new entries are ordered by ID.
    is_spire_server: bool,
}

impl EntryService {
    pub(super) fn new(
        state: StateHandle,
        trust_domain: TrustDomain,
        federation: Federation,
        platforms: Platforms,
        watches: Watches,
        recreated: Recreated,
        is_spire_server: bool,
    ) -> Self {
        Self {
            is_spire_server,
            recreated,
            state,
            trust_domain,
            federation,
            platforms,
            watches,
            response_cache: ResponseCache::default(),
        }
    }

    fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    fn message(
        &self,
        sight: &Sight,
        entry: &Record,
        mask: Option<&types::EntryMask>,
    ) -> types::Entry {
        let entry = sight.entry(&self.state, entry);
        convert::message(self.trust_domain(), &entry, mask)
    }

    /// Warnings for entries that were just written. Those about rights come first, because a response has only a few.
    fn of_written(&self, sight: &Sight, ids: &[String], of_update: Vec<String>) -> Vec<String> {
        let directory = self.state.local();
        let entries = || ids.iter().filter_map(|id| directory.entry(id));
        let unmatched: BTreeSet<_> = entries()
            .filter_map(|entry| unmatched::warning(&directory, &self.platforms, sight, entry))
            .collect();
        entries()
            .filter_map(|entry| warnings::of_entry(&directory, entry))
            .chain(of_update)
            .chain(hints::warnings(&directory, sight, entries()))
            .chain(unmatched.into_iter().map(|(_, text)| text))
            .collect()
    }

    /// Warnings for entries that files declare.
    fn of_sets(&self, sight: &Sight, ids: &[String]) -> Vec<String> {
        let directory = self.state.local();
        let warning = |id: &String| {
            directory
                .entry(id)
                .filter(|entry| sight.has_path(&entry.spiffe_path))?;
            let set = match sight
                .set_of(&directory, &Table::Entries.key(id.as_bytes()))
                .as_str()
            {
                "" => return None,
                "*" => "a set outside your departments".to_owned(),
                name => format!("set {name}"),
            };
            Some(format!(
                "{set} owns entry {id}; change its file too, or the next `chancery apply` undoes this"
            ))
        };
        ids.iter().filter_map(warning).collect()
    }

    /// Reads entries after a sequence number that may match the filter, up to a limit.
    fn records(&self, filter: &Filter) -> impl Fn(u64, usize) -> Vec<Arc<Record>> {
        |after, limit| filter.candidates(&self.state.local(), after, limit)
    }
}

type SyncResponses = BoxStream<'static, Result<api::SyncAuthorizedEntriesResponse, Status>>;

fn has_flag<T>(request: &Request<T>, name: &str) -> bool {
    let value = request.metadata().get(name);
    value.is_some_and(|value| value == "true")
}

/// A stream of one response.
fn single(response: api::SyncAuthorizedEntriesResponse) -> SyncResponses {
    Box::pin(futures::stream::iter([Ok(response)]))
}

/// An administrator may create an entry right after the relationship that it needs.
async fn wait_for_first_bundles(federation: &Federation, entries: &[types::Entry]) {
    let names = entries.iter().flat_map(|entry| &entry.federates_with);
    let names: Vec<&str> = names.map(String::as_str).collect();
    federation.wait_for_first_bundles(&names).await;
}

#[grpc_service]
impl Entry for EntryService {
    type SyncAuthorizedEntriesStream = SyncResponses;

    async fn count_entries(
        &self,
        request: Request<api::CountEntriesRequest>,
    ) -> Result<Response<api::CountEntriesResponse>, Status> {
        let sight = sight(&self.state, &request)?;
        let filter = match request.into_inner().filter {
            Some(filter) => Filter::parse(self.trust_domain(), filter::of_count(filter))
                .map_err(status::logged)?,
            None => Filter::default(),
        };
        let freshness = self.state.linearizable().await;
        let count = if filter == Filter::default() && sight.is_whole() {
            i32::try_from(self.state.local().entry_count()).unwrap_or(i32::MAX)
        } else {
            let is_counted = |e: &Arc<Record>| sight.has_path(&e.spiffe_path) && filter.matches(e);
            page::count(self.records(&filter), |e| e.sequence, is_counted).await
        };
        Ok(freshness.mark(notice::within(&sight, api::CountEntriesResponse { count })))
    }

    async fn list_entries(
        &self,
        request: Request<api::ListEntriesRequest>,
    ) -> Result<Response<api::ListEntriesResponse>, Status> {
        let sight = sight(&self.state, &request)?;
        let prefix = request.metadata().get(PATH_PREFIX);
        let prefix = prefix
            .and_then(|value| value.to_str().ok())
            .map(str::to_owned);
        let request = request.into_inner();
        let filter = match request.filter {
            Some(filter) => Filter::parse(self.trust_domain(), filter).map_err(status::logged)?,
            None => Filter::default(),
        };
        let pages = PageRequest::of_caller(
            &sight,
            "failed to list entries",
            request.page_size,
            &request.page_token,
        )
        .map_err(status::logged)?;
        let freshness = self.state.linearizable().await;
        let mask = request.output_mask.as_ref();
        let convert = |e: &Arc<Record>| {
            let is_below = prefix
                .as_ref()
                .is_none_or(|prefix| is_within(&e.spiffe_path, prefix));
            (is_below && sight.has_path(&e.spiffe_path) && filter.matches(e))
                .then(|| self.message(&sight, e, mask))
        };
        let page = pages
            .collect(self.records(&filter), |e| e.sequence, convert)
            .await?;
        let response = api::ListEntriesResponse {
            entries: page.items,
            next_page_token: sight.seal_page_token(page.next),
        };
        Ok(freshness.mark(notice::within(&sight, response)))
    }

    async fn get_entry(
        &self,
        request: Request<api::GetEntryRequest>,
    ) -> Result<Response<types::Entry>, Status> {
        let sight = sight(&self.state, &request)?;
        let request = request.into_inner();
        if request.id.is_empty() {
            return Err(status::logged(Status::invalid_argument("missing ID")));
        }
        let freshness = self.state.linearizable().await;
        let entry = self.state.local().entry(&request.id).cloned();
        let entry = entry.filter(|entry| sight.has_path(&entry.spiffe_path));
        let entry = entry.ok_or_else(|| {
            let status = Status::not_found("entry not found");
            let subject = Subject {
                entry_id: Some(&request.id),
                ..Subject::default()
            };
            status::log(&status, subject);
            freshness.mark_error(status)
        })?;
        let message = self.message(&sight, &entry, request.output_mask.as_ref());
        Ok(freshness.mark(Response::new(message)))
    }

    async fn batch_create_entry(
        &self,
        request: Request<api::BatchCreateEntryRequest>,
    ) -> Result<Response<api::BatchCreateEntryResponse>, Status> {
        let actor = actor(&request)?;
        let sight = sight(&self.state, &request)?;
        let wait = watch::requested_wait(request.metadata())?;
        let author = batch::Author {
            actor: &actor,
            sight: &sight,
            is_forced: has_flag(&request, FORCE),
        };
        let is_by_id = self.is_spire_server || has_flag(&request, ORDER_BY_ID);
        let request = request.into_inner();
        batch::check_size(&request.entries)?;
        wait_for_first_bundles(&self.federation, &request.entries).await;
        let mask = request.output_mask.as_ref();
        let results = batch::create(
            &self.state,
            &author,
            self.trust_domain(),
            request.entries,
            is_by_id.then_some(Position::BY_ID),
            mask,
        )
        .await?;
        let ok = status::item_ok();
        let created: Vec<_> = results
            .iter()
            .filter(|result| result.status == ok)
            .filter_map(|result| Some(result.entry.as_ref()?.id.to_string()))
            .collect();
        let response = notice::warn(
            Response::new(api::BatchCreateEntryResponse { results }),
            self.of_written(&sight, &created, Vec::new()),
        );
        Ok(match wait {
            Some(limit) if !created.is_empty() => {
                watch::wait_for_agents(&self.state, &self.watches, created, limit, response).await
            }
            _ => response,
        })
    }

    async fn batch_update_entry(
        &self,
        request: Request<api::BatchUpdateEntryRequest>,
    ) -> Result<Response<api::BatchUpdateEntryResponse>, Status> {
        let actor = actor(&request)?;
        let sight = sight(&self.state, &request)?;
        let author = batch::Author {
            actor: &actor,
            sight: &sight,
            is_forced: has_flag(&request, FORCE),
        };
        let reports_removals = has_flag(&request, REPORT_REMOVALS);
        let request = request.into_inner();
        wait_for_first_bundles(&self.federation, &request.entries).await;
        let before = match reports_removals {
            true => removals::Before::of(&self.state.local(), &request.entries),
            false => removals::Before::default(),
        };
        let results = batch::update(
            &self.state,
            &author,
            self.trust_domain(),
            request.entries,
            request.input_mask.as_ref(),
            request.output_mask.as_ref(),
        )
        .await?;
        let updated: Vec<_> = results
            .iter()
            .filter_map(|result| Some(result.entry.as_ref()?.id.to_string()))
            .collect();
        let mut of_update = self.of_sets(&sight, &updated);
        of_update.splice(..0, before.warnings(&self.state.local(), &updated));
        let warnings = self.of_written(&sight, &updated, of_update);
        Ok(notice::warn(
            Response::new(api::BatchUpdateEntryResponse { results }),
            warnings,
        ))
    }

    async fn batch_delete_entry(
        &self,
        request: Request<api::BatchDeleteEntryRequest>,
    ) -> Result<Response<api::BatchDeleteEntryResponse>, Status> {
        let actor = actor(&request)?;
        let warnings = self.of_sets(&sight(&self.state, &request)?, &request.get_ref().ids);
        let results = batch::delete(&self.state, &actor, request.into_inner().ids).await?;
        let any = batch::any_deleted(&results);
        let response = Response::new(api::BatchDeleteEntryResponse { results });
        Ok(if any {
            propagation::wait(&self.state, notice::warn(response, warnings)).await
        } else {
            response
        })
    }

    async fn get_authorized_entries(
        &self,
        request: Request<api::GetAuthorizedEntriesRequest>,
    ) -> Result<Response<api::GetAuthorizedEntriesResponse>, Status> {
        let caller = calling_agent(&request)?.clone();
        let authorization = CallAuthorization::of(&self.state, &self.trust_domain, &request)?;
        let mask = request.into_inner().output_mask;
        self.state.ensure_current().await?;
        let mut authorized = authorization
            .read(|directory| directory.served_entries(caller.path()))
            .await?;
        self.watches.admin_paths().mark(&mut authorized);
        self.recreated
            .revise(&mut authorized, self.state.own_clock());
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in &authorized {
            let message = convert::message(self.trust_domain(), entry, mask.as_ref());
            bytes += page::field_bytes(&message);
            if bytes > RESPONSE_BYTES_MAX {
                return Err(Status::resource_exhausted(format!(
                    "the response is larger than {RESPONSE_BYTES_MAX} bytes; use SyncAuthorizedEntries"
                )));
            }
            entries.push(message);
        }
        Ok(Response::new(api::GetAuthorizedEntriesResponse { entries }))
    }

    async fn sync_authorized_entries(
        &self,
        request: Request<Streaming<api::SyncAuthorizedEntriesRequest>>,
    ) -> Result<Response<Self::SyncAuthorizedEntriesStream>, Status> {
        let caller = calling_agent(&request)?.clone();
        let authorization = CallAuthorization::of(&self.state, &self.trust_domain, &request)?;
        let wants_details = has_flag(
            &request,
            api::SyncAuthorizedEntriesResponse::DETAILS_METADATA,
        );
        let mut requests = request.into_inner();
        let Some(first) = sync::next_request(&mut requests).await? else {
            return Ok(Response::new(Box::pin(futures::stream::empty())));
        };
        let mask = sync::first_mask(first)?;
        self.state.ensure_current().await?;
        let path = caller.path();
        let admins = self.watches.admin_paths();
        // Authorization, cache and entries are read from the same state.
        let cached = authorization
            .read(|directory| {
                let cached = self.response_cache.get(directory, path, mask, &admins);
                cached.filter(|_| !wants_details).ok_or_else(|| {
                    let (entries, basis) = directory.authorized_entries_with_basis(path);
                    let details = wants_details.then(|| Details::new(directory, &entries));
                    (entries, basis, details)
                })
            })
            .await?;
        let (mut entries, basis, details) = match cached {
            Ok(response) => return Ok(Response::new(single(response))),
            Err(entries) => entries,
        };
        admins.mark(&mut entries);
        let is_final = self.recreated.revise(&mut entries, self.state.own_clock());
        let snapshot = sync::Snapshot {
            trust_domain: self.trust_domain().clone(),
            entries,
            mask,
            details,
            server_time: wants_details.then(|| details::server_time(&self.state)),
        };
        if let Some(response) = snapshot.whole() {
            if is_final {
                self.response_cache
                    .insert(path, mask, admins, basis, &response);
            }
            return Ok(Response::new(single(response)));
        }
        let responses = sync::responses(snapshot, authorization, requests);
        Ok(Response::new(Box::pin(responses)))
    }
}
