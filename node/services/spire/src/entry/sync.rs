//! SyncAuthorizedEntries: the entries that an agent is authorized for, without sending unchanged
//! ones.
//!
//! If they fit in one response, it has all entries, and the stream ends. Otherwise the server sends
//! only their revision numbers, in pages, and the agent requests the entries that it does not have.
//! The agent uses the length of the first page for its own requests.
//!
//! The stream serves one snapshot of the state; the agent's next sync has later changes. Before
//! each page of requested entries the agent is authorized again, so a ban ends the stream.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chancery_admission::gate::CallAuthorization;
use chancery_api::chancery::watch::v1::ServerTime;
use chancery_api::spire::api::server::entry::v1 as api;
use chancery_api::spire::api::types;
use chancery_common_services::page::PAGE_BYTES_MAX;
use chancery_identity::id::TrustDomain;
use chancery_raft_store::model::Entry;
use futures::Stream;
use tonic::{Code, Status, Streaming};

use super::details::{DETAILS_BYTES_MAX, Details};
use super::encoder::EntryEncoder;

/// Entries or revision numbers in one response.
pub(super) const PAGE_SIZE: usize = 500;
/// Initial buffer size per entry: more than most entries need.
const ENTRY_BYTES_EXPECTED: usize = 256;
/// Time to wait for a request. Agents limit the whole sync to 30 seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The entries that an agent is authorized for, at one log index.
pub struct Snapshot {
    /// The cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// Sorted by ID.
    pub entries: Vec<Arc<Entry>>,
    /// Fields in the response; all fields without a mask.
    pub mask: Option<types::EntryMask>,
    /// Only for Chancery's agent.
    pub details: Option<Details>,
    /// Only for Chancery's agent.
    pub server_time: Option<ServerTime>,
}

/// What the stream sends or reads next.
enum Step {
    /// Send the revision numbers after this ID.
    Revisions(Option<String>),
    /// Read a request for entries.
    AwaitRequest,
    /// Send these requested entries.
    Entries(VecDeque<Arc<Entry>>),
    /// End the stream.
    Done,
}

struct SyncStream {
    snapshot: Snapshot,
    authorization: CallAuthorization,
    requests: Streaming<api::SyncAuthorizedEntriesRequest>,
    step: Step,
}

/// The next request; `None` if the agent has closed its side of the stream or has disconnected.
pub(super) async fn next_request(
    requests: &mut Streaming<api::SyncAuthorizedEntriesRequest>,
) -> Result<Option<api::SyncAuthorizedEntriesRequest>, Status> {
    match tokio::time::timeout(REQUEST_TIMEOUT, requests.message()).await {
        Ok(Ok(request)) => Ok(request),
        Ok(Err(status)) if status.code() == Code::Cancelled => Ok(None),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no request within {REQUEST_TIMEOUT:?}"
        ))),
    }
}

/// Validates the first request and returns its mask.
pub(super) fn first_mask(
    request: api::SyncAuthorizedEntriesRequest,
) -> Result<Option<types::EntryMask>, Status> {
    if !request.ids.is_empty() {
        return Err(Status::invalid_argument(
            "specifying IDs on initial request is not supported",
        ));
    }
    // Without revision numbers the agent could not detect changed entries.
    if request
        .output_mask
        .is_some_and(|mask| !mask.revision_number)
    {
        return Err(Status::invalid_argument("revision number cannot be masked"));
    }
    Ok(request.output_mask)
}

/// The responses after the first request, if one response cannot hold [all
/// entries](Snapshot::whole).
pub(super) fn responses(
    snapshot: Snapshot,
    authorization: CallAuthorization,
    requests: Streaming<api::SyncAuthorizedEntriesRequest>,
) -> impl Stream<Item = Result<api::SyncAuthorizedEntriesResponse, Status>> + Send + 'static {
    let stream = SyncStream {
        snapshot,
        authorization,
        requests,
        step: Step::Revisions(None),
    };
    futures::stream::try_unfold(stream, |mut stream| async {
        let response = stream.next().await?;
        Ok(response.map(|response| (response, stream)))
    })
}

impl SyncStream {
    async fn next(&mut self) -> Result<Option<api::SyncAuthorizedEntriesResponse>, Status> {
        loop {
            match std::mem::replace(&mut self.step, Step::Done) {
                Step::Revisions(after) => {
                    let page = self.snapshot.revision_page(after.as_deref());
                    let last = page.entry_revisions.last().map(|r| r.id.clone());
                    self.step = if page.more {
                        Step::Revisions(last)
                    } else {
                        Step::AwaitRequest
                    };
                    return Ok(Some(page));
                }
                Step::AwaitRequest => match next_request(&mut self.requests).await? {
                    Some(request) => {
                        self.authorization.read(|_| ()).await?;
                        self.step = Step::Entries(self.snapshot.requested(request.ids));
                    }
                    None => return Ok(None),
                },
                Step::Entries(mut entries) => {
                    let (page, taken) = self.snapshot.entry_page(entries.iter());
                    entries.drain(..taken);
                    self.step = if page.more {
                        Step::Entries(entries)
                    } else {
                        Step::AwaitRequest
                    };
                    return Ok(Some(page));
                }
                Step::Done => return Ok(None),
            }
        }
    }
}

impl Snapshot {
    /// All entries in one response, if they fit.
    pub fn whole(&self) -> Option<api::SyncAuthorizedEntriesResponse> {
        if self.entries.len() > PAGE_SIZE {
            return None;
        }
        let (page, _) = self.entry_page(self.entries.iter());
        (!page.more).then_some(page)
    }

    /// A page of revision numbers of the entries after an ID.
    fn revision_page(&self, after: Option<&str>) -> api::SyncAuthorizedEntriesResponse {
        let seen = |entry: &Arc<Entry>| after.is_some_and(|after| entry.id.as_str() <= after);
        let mut rest = self.entries.iter().skip(self.entries.partition_point(seen));
        let one = |entry: &Arc<Entry>| api::EntryRevision {
            id: entry.id.as_str().into(),
            revision_number: entry.revision_number,
            created_at: entry.created_at,
        };
        let entry_revisions = rest.by_ref().take(PAGE_SIZE).map(one).collect();
        api::SyncAuthorizedEntriesResponse {
            entry_revisions,
            more: rest.next().is_some(),
            server_time: self.server_time,
            ..Default::default()
        }
    }

    /// The entries with these IDs, in order and without duplicates. Unknown IDs are skipped.
    fn requested(&self, ids: Vec<String>) -> VecDeque<Arc<Entry>> {
        let ids = BTreeSet::from_iter(ids);
        let named = |id: &String| {
            let index = self
                .entries
                .binary_search_by(|entry| entry.id.as_bytes().cmp(id.as_bytes()));
            index.ok().and_then(|index| self.entries.get(index))
        };
        ids.iter().filter_map(named).cloned().collect()
    }

    /// A page with the first of these entries, and their number.
    fn entry_page<'a>(
        &self,
        entries: impl ExactSizeIterator<Item = &'a Arc<Entry>>,
    ) -> (api::SyncAuthorizedEntriesResponse, usize) {
        let (total, mut taken) = (entries.len(), 0);
        let mut encoder = EntryEncoder::new(&self.trust_domain, self.mask);
        let mut fields = Vec::with_capacity(total.min(PAGE_SIZE) * ENTRY_BYTES_EXPECTED);
        let mut entry_details = Vec::new();
        for entry in entries.take(PAGE_SIZE) {
            let before = fields.len();
            encoder.append(entry, &mut fields);
            if fields.len() + entry_details.len() * DETAILS_BYTES_MAX > PAGE_BYTES_MAX && taken > 0
            {
                fields.truncate(before);
                break;
            }
            entry_details.extend(self.details.as_ref().map(|details| details.of(entry)));
            taken += 1;
        }
        let page = api::SyncAuthorizedEntriesResponse {
            encoded_entries: fields.into(),
            more: taken < total,
            entry_details,
            server_time: self.server_time,
            ..Default::default()
        };
        (page, taken)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn snapshot(count: usize, hint_bytes: usize) -> Snapshot {
        let entry = |n: usize| {
            let entry = Entry {
                id: format!("e{n:05}").into(),
                spiffe_path: "/w".into(),
                parent_path: "/p".into(),
                revision_number: i64::try_from(n).unwrap(),
                created_at: 5,
                hint: "x".repeat(hint_bytes).into(),
                ..Entry::default()
            };
            Arc::new(entry)
        };
        Snapshot {
            trust_domain: TrustDomain::parse("example.org").unwrap(),
            entries: (0..count).map(entry).collect(),
            mask: None,
            details: None,
            server_time: None,
        }
    }

    /// Decodes a page as the agent does.
    fn read(page: &api::SyncAuthorizedEntriesResponse) -> api::SyncAuthorizedEntriesResponse {
        api::SyncAuthorizedEntriesResponse::decode(page.encode_to_vec().as_slice()).unwrap()
    }

    fn request(mask: Option<types::EntryMask>, ids: &[&str]) -> api::SyncAuthorizedEntriesRequest {
        let ids = ids.iter().map(|id| (*id).to_owned()).collect();
        api::SyncAuthorizedEntriesRequest {
            output_mask: mask,
            ids,
        }
    }

    #[test]
    fn first_mask_invalid_request_returns_spire_message() {
        let text = |r| first_mask(r).unwrap_err().message().to_owned();
        assert_eq!(
            text(request(None, &["e"])),
            "specifying IDs on initial request is not supported"
        );
        let without = types::EntryMask {
            spiffe_id: true,
            ..Default::default()
        };
        assert_eq!(
            text(request(Some(without), &[])),
            "revision number cannot be masked"
        );
        let with = types::EntryMask {
            revision_number: true,
            ..without
        };
        assert_eq!(first_mask(request(Some(with), &[])).unwrap(), Some(with));
        assert_eq!(first_mask(request(None, &[])).unwrap(), None);
    }

    #[test]
    fn whole_up_to_page_size_has_all_entries() {
        for count in [0, 1, PAGE_SIZE] {
            let whole = read(&snapshot(count, 1).whole().unwrap());
            assert_eq!((whole.entries.len(), whole.more), (count, false));
            assert!(whole.entry_revisions.is_empty());
        }
        assert!(snapshot(PAGE_SIZE + 1, 1).whole().is_none());
    }

    #[test]
    fn whole_too_many_bytes_returns_none() {
        assert!(snapshot(4, 1 << 20).whole().is_none());
        assert!(snapshot(3, 1 << 20).whole().is_some());
    }

    #[test]
    fn revision_page_lists_every_entry_once_in_full_pages() {
        for (count, pages) in [(501, 2), (1000, 2), (1001, 3)] {
            let snapshot = snapshot(count, 1);
            let mut after: Option<String> = None;
            let mut seen = Vec::new();
            let mut number = 0;
            loop {
                let page = snapshot.revision_page(after.as_deref());
                assert!(page.entries.is_empty());
                number += 1;
                assert_eq!(
                    page.more,
                    page.entry_revisions.len() == PAGE_SIZE && number < pages
                );
                seen.extend(page.entry_revisions.iter().map(|r| r.id.clone()));
                after = seen.last().cloned();
                if !page.more {
                    break;
                }
            }
            assert_eq!((number, seen.len()), (pages, count));
            assert!(
                seen.iter()
                    .eq(snapshot.entries.iter().map(|entry| &entry.id))
            );
        }
    }

    #[test]
    fn revision_page_has_revision_number_and_creation_time() {
        let page = snapshot(3, 1).revision_page(Some("e00001"));
        let expected = api::EntryRevision {
            id: "e00002".into(),
            revision_number: 2,
            created_at: 5,
        };
        assert_eq!(page.entry_revisions, [expected]);
    }

    #[test]
    fn requested_unknown_and_repeated_ids_are_skipped() {
        let snapshot = snapshot(3, 1);
        let ids = ["e00002", "nobody", "e00000", "e00002"]
            .map(String::from)
            .to_vec();
        let page = read(&snapshot.entry_page(snapshot.requested(ids).iter()).0);
        let ids: Vec<_> = page.entries.iter().map(|e| e.id.as_str()).collect();
        assert_eq!((ids, page.more), (vec!["e00000", "e00002"], false));
    }

    #[test]
    fn entry_page_without_entries_is_empty() {
        let snapshot = snapshot(3, 1);
        let (page, _) = snapshot.entry_page(snapshot.requested(vec!["nobody".into()]).iter());
        assert_eq!(page, api::SyncAuthorizedEntriesResponse::default());
    }

    #[test]
    fn entry_page_splits_many_entries() {
        let snapshot = snapshot(1001, 1);
        let mut requested = snapshot.requested(
            snapshot
                .entries
                .iter()
                .map(|entry| entry.id.to_string())
                .collect(),
        );
        let sizes = [(); 3].map(|()| {
            let (page, taken) = snapshot.entry_page(requested.iter());
            requested.drain(..taken);
            assert_eq!(read(&page).entries.len(), taken);
            (taken, page.more)
        });
        assert_eq!(sizes, [(500, true), (500, true), (1, false)]);
    }

    #[test]
    fn entry_page_applies_mask() {
        let mut snapshot = snapshot(1, 1);
        snapshot.mask = Some(types::EntryMask {
            revision_number: true,
            ..Default::default()
        });
        let whole = read(&snapshot.whole().unwrap());
        assert_eq!(whole.entries[0].hint, "");
        assert_eq!(whole.entries[0].spiffe_id, None);
        assert_eq!(whole.entries[0].id, "e00000");
    }
}
