//! Reads the registry from a server in the way of SPIRE's agent. Chancery's nodes add the details of
//! the entries, so that identities have the same order as with a stream.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_api::chancery::watch::v1::{EntryDetails, ServerTime, Update};
use chancery_api::spire::api::server::bundle::v1::GetFederatedBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::entry::v1 as api;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types;
use chancery_client::attest::get_bundle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::MESSAGE_BYTES_MAX;
use super::agent::{Agent, ClusterError, SYNC_FAILED, call_failed};
use super::registry::{Registry, RegistryBuilder};
use crate::entry::Entry;

/// Entries to request in one message, if the server does not show its own limit.
const PAGE_SIZE: usize = 500;

/// Changes of the agent's entries.
#[derive(Default)]
struct EntryChanges {
    entries: Vec<types::Entry>,
    details: Vec<EntryDetails>,
    server_time: Option<ServerTime>,
    /// Ids of all entries; `None` if `entries` is complete.
    ids: Option<BTreeSet<String>>,
}

/// Reads the registry. Entries in `known` are transferred only if they changed.
pub(super) async fn fetch(
    agent: &Agent,
    known: Option<&Registry>,
) -> Result<Registry, ClusterError> {
    let empty = BTreeMap::new();
    let entries = known.map_or(&empty, |known| &known.entries);
    let changes = agent.call(|channel| sync(channel, entries));
    let changes = changes.await.map_err(call_failed(SYNC_FAILED))?;
    let mut builder = RegistryBuilder::default();
    let mut update = Update {
        anew: true,
        more: true,
        entries: changes.entries,
        entry_details: changes.details,
        server_time: changes.server_time,
        has_rights: true,
        ..Update::default()
    };
    if let (Some(ids), Some(known)) = (changes.ids, known) {
        builder = RegistryBuilder::of(known);
        update.anew = false;
        let before = known.entries.keys().chain(known.expired.keys());
        let removed = before
            .chain(known.skipped.keys())
            .filter(|id| !ids.contains(*id));
        update.removed_entries = removed.cloned().collect();
    }
    builder.apply(update).map_err(ClusterError::Response)?;
    let bundle = agent
        .call(get_bundle)
        .await
        .map_err(call_failed("fetching the bundle"))?;
    let mut update = Update {
        bundles: vec![bundle],
        ..Update::default()
    };
    for name in builder.federates_with() {
        let fetched = agent.call(|channel| {
            let request = GetFederatedBundleRequest {
                trust_domain: name.clone(),
                output_mask: None,
            };
            let mut client =
                BundleClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            async move { client.get_federated_bundle(request).await }
        });
        match fetched.await {
            Ok(bundle) => update.bundles.push(bundle.into_inner()),
            Err(status) if status.code() == Code::NotFound => update.removed_bundles.push(name),
            Err(status) => return Err(ClusterError::Call("fetching a federated bundle", status)),
        }
    }
    builder.apply(update).map_err(ClusterError::Response)?;
    let trust_domain = &agent.config().trust_domain;
    builder
        .finish(0, trust_domain)
        .map_err(ClusterError::Response)
}

/// Runs SyncAuthorizedEntries. Servers send few entries completely. Of many they send the
/// revisions, and the agent requests the new ones.
async fn sync(
    channel: Channel,
    known: &BTreeMap<String, Arc<Entry>>,
) -> Result<EntryChanges, Status> {
    let (requests, outgoing) = mpsc::channel(1);
    let ended_early = || Status::unavailable("the sync ended early");
    let first = api::SyncAuthorizedEntriesRequest {
        output_mask: Some(chancery_api::AGENT_ENTRY_MASK),
        ids: Vec::new(),
    };
    requests.send(first).await.map_err(|_| ended_early())?;
    let mut client = EntryClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut request = Request::new(ReceiverStream::new(outgoing));
    request.metadata_mut().insert(
        api::SyncAuthorizedEntriesResponse::DETAILS_METADATA,
        MetadataValue::from_static("true"),
    );
    let mut responses = client.sync_authorized_entries(request).await?.into_inner();
    let mut page = responses.message().await?.ok_or_else(ended_early)?;
    let server_time = page.server_time;
    if page.entry_revisions.is_empty() {
        return Ok(EntryChanges {
            entries: page.entries,
            details: page.entry_details,
            server_time,
            ids: None,
        });
    }
    let page_size = page.entry_revisions.len().min(PAGE_SIZE);
    let (mut ids, mut requested) = (BTreeSet::new(), Vec::new());
    loop {
        for revision in page.entry_revisions {
            let is_unchanged = known.get(&revision.id).is_some_and(|entry| {
                (entry.revision, entry.created_at)
                    == (revision.revision_number, revision.created_at)
            });
            if !is_unchanged {
                requested.push(revision.id.clone());
            }
            ids.insert(revision.id);
        }
        if !page.more {
            break;
        }
        page = responses.message().await?.ok_or_else(ended_early)?;
    }
    requested.sort_unstable();
    let mut entries = Vec::new();
    let mut details = Vec::new();
    for some in requested.chunks(page_size) {
        let request = api::SyncAuthorizedEntriesRequest {
            output_mask: None,
            ids: some.to_vec(),
        };
        requests.send(request).await.map_err(|_| ended_early())?;
        loop {
            let page = responses.message().await?.ok_or_else(ended_early)?;
            entries.extend(page.entries);
            details.extend(page.entry_details);
            if !page.more {
                break;
            }
        }
    }
    Ok(EntryChanges {
        entries,
        details,
        server_time,
        ids: Some(ids),
    })
}
