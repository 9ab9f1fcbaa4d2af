//! Lists the objects of a set, or of no set.

use std::collections::BTreeSet;

use chancery_api::chancery::set::v1::{self as api, Kind};
use chancery_common_services::batch::ResponseBudget;
use chancery_department::sight::has_unused_token;
use chancery_raft_store::Directory;
use chancery_raft_store::command::SetObject;
use chancery_raft_store::model::{Entry, Position};
use chancery_raft_store::view::Table;
use tonic::Status;

use super::Call;
use super::objects::{manager, row_key, table_of};

const PAGE_SIZE: usize = 5_000;
/// Entries that are read while the directory is locked.
const CHUNK: usize = 8_192;

impl Call<'_> {
    pub(super) async fn list(
        &self,
        request: &api::ListObjectsRequest,
    ) -> Result<api::ListObjectsResponse, Status> {
        let (kind, set) = (request.kind(), request.set.as_str());
        let table = table_of(kind)?;
        let after = match request.after.as_str() {
            "" => table.key(&[]),
            name => row_key(kind, name)?,
        };
        // A plan needs only the names of a set's entries, and each of its pages would read all of them.
        let is_ordered = kind == Kind::Entry && (set.is_empty() || !request.names_only);
        let mut selected = Vec::new();
        if is_ordered {
            selected = self.entries_in_order(set, &request.after).await?;
        }

        let directory = self.service.state.local();
        if !is_ordered && set.is_empty() {
            selected = without_set(&directory, table, &after);
        }
        let members = directory.sets().members_after(set, &after);
        let members = members.take_while(|key| !is_ordered && key.first() == after.first());
        let keys = members.chain(selected.iter().map(Vec::as_slice));
        let mut response = api::ListObjectsResponse {
            revision: directory.sets().revision(set),
            ..api::ListObjectsResponse::default()
        };
        let mut budget = ResponseBudget::default();
        for object in keys
            .filter_map(|key| self.stored(&directory, key))
            .take(PAGE_SIZE)
        {
            let Some(name) = budget.take(object.name()) else {
                break;
            };
            if !request.names_only {
                let Some(message) = budget.take(self.shown(&directory, &object)) else {
                    break;
                };
                response.objects.push(message);
            }
            response.names.push(name);
        }
        Ok(response)
    }

    /// The row keys of the next entries in the order of identities, so that a cluster which creates
    /// them from an export gives each process the same first identity.
    async fn entries_in_order(&self, set: &str, after: &str) -> Result<Vec<Vec<u8>>, Status> {
        let state = &self.service.state;
        let last = self.stored(&state.local(), &Table::Entries.key(after.as_bytes()));
        let after = match last {
            Some(SetObject::Entry(last)) => Some(Place::of(&last)),
            _ if after.is_empty() => None,
            _ => {
                return Err(Status::aborted(
                    "an entry was deleted while the entries were listed; try again",
                ));
            }
        };
        let mut page = FirstEntries {
            after,
            places: BTreeSet::new(),
        };
        match set {
            "" => self.offer_entries_without_set(&mut page).await,
            set => self.offer_members(set, &mut page).await,
        }
        let places = page.places.into_iter();
        Ok(places.map(|place| Table::Entries.key(&place.id)).collect())
    }

    async fn offer_entries_without_set(&self, page: &mut FirstEntries) {
        let mut sequence = 0;
        loop {
            let before = sequence;
            {
                let directory = self.service.state.local();
                for entry in directory.entries_after(before).take(CHUNK) {
                    sequence = entry.sequence;
                    page.offer(entry, || {
                        let row_key = Table::Entries.key(entry.id.as_bytes());
                        self.sight.has_path(&entry.spiffe_path)
                            && directory.sets().of(&row_key).is_none()
                            && manager(&directory, entry).is_none()
                            && !has_unused_token(&directory, entry)
                    });
                }
            }
            if sequence == before {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    async fn offer_members(&self, set: &str, page: &mut FirstEntries) {
        let table = Table::Entries.key(&[]);
        let mut after = table.clone();
        loop {
            let last = {
                let directory = self.service.state.local();
                let members = directory.sets().members_after(set, &after);
                let ids = members.map_while(|key| key.strip_prefix(table.as_slice()));
                let mut last = None;
                for id in ids.take(CHUNK) {
                    last = Some(id);
                    if let Some(entry) = str::from_utf8(id).ok().and_then(|id| directory.entry(id))
                    {
                        page.offer(entry, || self.sight.has_path(&entry.spiffe_path));
                    }
                }
                last.map(|id| Table::Entries.key(id))
            };
            let Some(last) = last else { return };
            after = last;
            tokio::task::yield_now().await;
        }
    }
}

/// Where an entry stands among the identities of a process.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    position: Position,
    id: Vec<u8>,
}

impl Place {
    fn of(entry: &Entry) -> Self {
        Self {
            position: entry.position(),
            id: entry.id.as_bytes().to_vec(),
        }
    }

    fn is_before(&self, entry: &Entry) -> bool {
        (self.position, self.id.as_slice()) < (entry.position(), entry.id.as_bytes())
    }
}

/// Selects one page of entries from all that it is offered, in any order.
struct FirstEntries {
    /// The last entry of the previous page.
    after: Option<Place>,
    places: BTreeSet<Place>,
}

impl FirstEntries {
    /// Calls `is_wanted` only if the entry would be on the page.
    fn offer(&mut self, entry: &Entry, is_wanted: impl FnOnce() -> bool) {
        let is_new = self.after.as_ref().is_none_or(|last| last.is_before(entry));
        let is_too_late = self.places.len() == PAGE_SIZE
            && self.places.last().is_some_and(|last| last.is_before(entry));
        if is_new && !is_too_late && is_wanted() {
            self.places.insert(Place::of(entry));
            if self.places.len() > PAGE_SIZE {
                self.places.pop_last();
            }
        }
    }
}

/// The sorted row keys after `after`, of a table with few rows.
fn without_set(directory: &Directory, table: Table, after: &[u8]) -> Vec<Vec<u8>> {
    let key = |name: &str| table.key(name.as_bytes());
    let mut keys: Vec<_> = match table {
        Table::Departments => directory
            .departments()
            .all()
            .map(|d| key(&d.name))
            .collect(),
        Table::Swarms => directory
            .swarms()
            .all()
            .map(|swarm| key(&swarm.name))
            .collect(),
        Table::Bindings => directory
            .access()
            .bindings()
            .map(|b| table.key(&b.row_key()))
            .collect(),
        _ => directory
            .federation()
            .relationships_after(0)
            .map(|r| key(&r.trust_domain))
            .collect(),
    };
    keys.retain(|key| key.as_slice() > after && directory.sets().of(key).is_none());
    keys.sort_unstable();
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offer_page_by_page_returns_each_entry_once_and_in_order() {
        let count = 2 * PAGE_SIZE as u64 + 7;
        // Three entries share each position, and the first ones keep SPIRE's order by ID.
        let entries = Vec::from_iter((0..count).map(|number| Entry {
            id: format!("e{:05}", count - number).as_str().into(),
            position: (number >= 9).then(|| Position::from(number / 3)),
            ..Entry::default()
        }));
        let mut listed = Vec::<Place>::new();
        for expected in [PAGE_SIZE, PAGE_SIZE, 7, 0] {
            let mut page = FirstEntries {
                after: listed.last().map(|last| Place {
                    position: last.position,
                    id: last.id.clone(),
                }),
                places: BTreeSet::new(),
            };
            for entry in entries.iter().rev() {
                page.offer(entry, || true);
            }
            assert_eq!(page.places.len(), expected);
            listed.extend(page.places);
        }
        assert!(listed.is_sorted_by(|a, b| a < b));
    }
}
