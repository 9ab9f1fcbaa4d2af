//! Lists the objects of a set or of no set, or the entries of some parents.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::chancery::set::v1::{self as api, Kind};
use chancery_common_services::batch::ResponseBudget;
use chancery_department::sight::has_unused_token;
use chancery_inspect::search::scan_entries;
use chancery_raft_store::Directory;
use chancery_raft_store::command::SetObject;
use chancery_raft_store::model::Entry;
use chancery_raft_store::view::Table;
use tonic::Status;

use super::Call;
use super::objects::{manager, row_key, table_of};

const PAGE_SIZE: usize = 5_000;
const PARENTS_MAX: usize = 1_000;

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
        let loose_entries = match (set, kind) {
            ("", Kind::Entry) if request.parent_paths.is_empty() => {
                self.entries_without_set(&request.after).await?
            }
            ("", Kind::Entry) => self.entries_of_parents(&request.parent_paths, &request.after)?,
            _ => Vec::new(),
        };

        let directory = self.service.state.local();
        let loose = match (set, kind) {
            ("", Kind::Entry) => loose_entries,
            ("", _) => without_set(&directory, table, &after),
            _ => Vec::new(),
        };
        let members = directory.sets().members_after(set, &after);
        let members = members.take_while(|key| key.first() == after.first());
        let keys = members.chain(loose.iter().map(Vec::as_slice));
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
                if let SetObject::Entry(entry) = &object {
                    let Some(position) = budget.take(u64::from(entry.position())) else {
                        break;
                    };
                    response.positions.push(position);
                }
                response.objects.push(message);
            }
            response.names.push(name);
        }
        Ok(response)
    }

    /// Row keys, in the order in which the entries were created.
    async fn entries_without_set(&self, after: &str) -> Result<Vec<Vec<u8>>, Status> {
        let state = &self.service.state;
        let row_key = |entry: &Entry| Table::Entries.key(entry.id.as_bytes());
        let after = self.last_entry(after)?.map_or(0, |last| last.sequence);
        let is_wanted = |directory: &Directory, entry: &Entry| {
            self.sight.has_path(&entry.spiffe_path)
                && directory.sets().of(&row_key(entry)).is_none()
                && manager(directory, entry).is_none()
                && !has_unused_token(directory, entry)
        };
        let entries = scan_entries(state, after, PAGE_SIZE, is_wanted).await;
        Ok(entries.iter().map(|entry| row_key(entry)).collect())
    }

    /// Row keys, sorted by parent, and then in the order in which the entries were created.
    fn entries_of_parents(&self, parents: &[String], after: &str) -> Result<Vec<Vec<u8>>, Status> {
        if parents.len() > PARENTS_MAX {
            return Err(Status::invalid_argument(format!(
                "there are more than {PARENTS_MAX} parents"
            )));
        }
        let last = self.last_entry(after)?;
        let (first, sequence) = last
            .as_ref()
            .map_or(("", 0), |last| (last.parent_path.as_str(), last.sequence));
        let directory = self.service.state.local();
        let parents = BTreeSet::from_iter(parents.iter().map(String::as_str));
        let is_wanted = |entry: &&Arc<Entry>| {
            self.sight.has_path(&entry.spiffe_path) && !has_unused_token(&directory, entry)
        };
        let entries = parents
            .into_iter()
            .filter(|parent| *parent >= first)
            .flat_map(|parent| {
                let after = if parent == first { sequence } else { 0 };
                directory.entries_of_parent_after(parent, after)
            });
        let page = entries.filter(is_wanted).take(PAGE_SIZE);
        Ok(Vec::from_iter(
            page.map(|entry| Table::Entries.key(entry.id.as_bytes())),
        ))
    }

    /// The last entry of the page before; `None` for the first page.
    fn last_entry(&self, id: &str) -> Result<Option<Entry>, Status> {
        let row_key = Table::Entries.key(id.as_bytes());
        match self.stored(&self.service.state.local(), &row_key) {
            Some(SetObject::Entry(last)) => Ok(Some(last)),
            _ if id.is_empty() => Ok(None),
            _ => Err(Status::aborted(
                "an entry was deleted while the entries were listed; try again",
            )),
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
