//! Creates, updates and deletes entries in batches. Each item has SPIRE's status; `service::batch`
//! writes the commands.

use chancery_api::spire::api::server::entry::v1::batch_create_entry_response::Result as Created;
use chancery_api::spire::api::server::entry::v1::batch_delete_entry_response::Result as Deleted;
use chancery_api::spire::api::server::entry::v1::batch_update_entry_response::Result as Updated;
use chancery_api::spire::api::types;
use chancery_cluster::state_handle::{StateHandle, breach_status};
use chancery_common_services::batch::{Batch, check_response_size};
use chancery_common_services::page::{self, RESPONSE_BYTES_MAX};
use chancery_common_services::status::{self, Subject};
use chancery_department::separation;
use chancery_department::sight::Sight;
use chancery_identity::entry::EntryId;
use chancery_identity::id::TrustDomain;
use chancery_raft_store::command::{
    Actor, Breach, Command, CreateEntries, DeleteEntries, EntryResult, EntryUpdate, Outcome, Rule,
    UpdateEntries,
};
use chancery_raft_store::model::{Entry, Position};
use chancery_raft_store::{Directory, Refusal};
use prost::Message;
use tonic::{Code, Status};

use super::convert;

/// Bytes of an item of the response in addition to the entry that was sent: ID, creation time,
/// status, and their tags.
const ITEM_OVERHEAD: usize = 128;

/// Who creates or updates entries.
pub(super) struct Author<'a> {
    pub(super) actor: &'a Actor,
    pub(super) sight: &'a Sight,
    /// An administrator accepts that an entry lets one team reach another.
    pub(super) is_forced: bool,
}

impl Author<'_> {
    /// `apply` has stricter rules for the members of departments.
    fn needs_check(&self) -> bool {
        self.sight.is_administrator() && !self.is_forced
    }
}

fn check_separation(
    directory: &Directory,
    wanted: &Entry,
    stored: Option<&Entry>,
) -> Result<(), Status> {
    separation::check_entry(directory, &[], wanted, stored).map_err(|why| {
        Status::failed_precondition(format!("{why}. To write it all the same, add -force"))
    })
}

/// Rejects a batch whose response would be too large for clients, before anything is written.
pub(super) fn check_size(entries: &[types::Entry]) -> Result<(), Status> {
    let bytes: usize = entries
        .iter()
        .map(|e| page::field_bytes(e) + ITEM_OVERHEAD)
        .sum();
    check_response_size(bytes)
}

/// Without a `position`, each entry follows all earlier ones.
pub(super) async fn create(
    state: &StateHandle,
    author: &Author<'_>,
    trust_domain: &TrustDomain,
    entries: Vec<types::Entry>,
    position: Option<Position>,
    mask: Option<&types::EntryMask>,
) -> Result<Vec<Created>, Status> {
    let Author { actor, sight, .. } = *author;
    let batch = Batch::validate(entries, |entry| {
        let has_id = !entry.id.is_empty();
        let draft = Entry {
            position,
            ..convert::draft(trust_domain, entry)?
        };
        if author.needs_check() {
            check_separation(&state.local(), &draft, None)?;
        }
        match has_id && !sight.is_whole() {
            true => check_own_id(&state.local(), sight, draft),
            false => Ok(draft),
        }
    });
    let command = |entries| Command::CreateEntries(CreateEntries { entries });
    let mut results = write(batch, state, actor, Entry::encoded_len, command).await?;
    read_omitted(&state.local(), &mut results);
    let created = |result| created(trust_domain, result, mask);
    Ok(drop_oversized(results.into_iter().map(created).collect()))
}

/// A member of a department chooses only IDs that are reserved for it. Any other could show that
/// another department has an entry with that ID.
fn check_own_id(directory: &Directory, sight: &Sight, draft: Entry) -> Result<Entry, Status> {
    let department = directory.departments().of_path(&draft.spiffe_path);
    match department.filter(|d| sight.has_department(&d.name) && !d.has_name(&draft.id)) {
        Some(department) => Err(breach_status(&Breach::new(
            Rule::Name,
            &department.name,
            &draft.id,
            "",
        ))),
        None => Ok(draft),
    }
}

pub(super) async fn update(
    state: &StateHandle,
    author: &Author<'_>,
    trust_domain: &TrustDomain,
    entries: Vec<types::Entry>,
    input_mask: Option<&types::EntryMask>,
    output_mask: Option<&types::EntryMask>,
) -> Result<Vec<Updated>, Status> {
    let ids: Vec<_> = entries.iter().map(|entry| entry.id.to_string()).collect();
    let Author { actor, sight, .. } = *author;
    let batch = Batch::validate(entries, |entry| {
        let update = convert::update(trust_domain, entry, input_mask)?;
        let directory = state.local();
        if let Some(stored) = directory.entry(&update.id).filter(|_| author.needs_check()) {
            check_separation(&directory, &update.onto(stored), Some(stored))?;
        }
        Ok(update)
    });
    let message = |entry: &Entry| convert::message(trust_domain, entry, output_mask);
    check_response_size(response_bytes(
        &state.local(),
        sight,
        ids.len(),
        batch.valid(),
        message,
    ))?;
    let command = |updates| Command::UpdateEntries(UpdateEntries { updates });
    let mut results = write(batch, state, actor, EntryUpdate::encoded_len, command).await?;
    read_omitted(&state.local(), &mut results);
    let shown = |entry: &Entry| message(&sight.entry(state, entry));
    Ok(ids
        .iter()
        .zip(results)
        .map(|(id, result)| updated(id, result, shown))
        .collect())
}

/// Reads entries that were too large for the outcome of the command from the state, which has
/// applied it. An entry that was deleted since then stays omitted.
fn read_omitted(directory: &Directory, results: &mut [Result<EntryResult, Status>]) {
    for result in results.iter_mut().flatten() {
        if !result.entry_id.is_empty() {
            result.entry = directory
                .entry(&result.entry_id)
                .map(|entry| (**entry).clone());
        }
    }
}

/// Keeps the response small enough for clients: omits entries that already existed, which may be
/// larger than those that were sent. Their items keep their status.
fn drop_oversized(mut results: Vec<Created>) -> Vec<Created> {
    let (ok, mut bytes) = (status::item_ok(), results.len() * ITEM_OVERHEAD);
    for item in results.iter().filter(|item| item.status == ok) {
        bytes += item.entry.as_ref().map_or(0, page::field_bytes);
    }
    for item in results.iter_mut().filter(|item| item.status != ok) {
        let more = item.entry.as_ref().map_or(0, page::field_bytes);
        if bytes + more > RESPONSE_BYTES_MAX {
            item.entry = None;
        } else {
            bytes += more;
        }
    }
    results
}

/// Size of the response to updates, estimated from the current entries: the response to an update
/// of a few bytes has the whole entry.
fn response_bytes(
    directory: &Directory,
    sight: &Sight,
    items: usize,
    updates: &[(usize, EntryUpdate)],
    message: impl Fn(&Entry) -> types::Entry,
) -> usize {
    let whole = |(_, update): &(usize, EntryUpdate)| {
        let entry = directory.entry(&update.id);
        let entry = entry.filter(|entry| sight.has_path(&entry.spiffe_path))?;
        Some(page::field_bytes(&message(&update.onto(entry))))
    };
    items * ITEM_OVERHEAD + updates.iter().filter_map(whole).sum::<usize>()
}

pub(super) async fn delete(
    state: &StateHandle,
    actor: &Actor,
    ids: Vec<String>,
) -> Result<Vec<Deleted>, Status> {
    let batch = Batch::validate(ids.clone(), parse_id);
    let command = |ids| Command::DeleteEntries(DeleteEntries { ids });
    let results = write(batch, state, actor, String::len, command).await?;
    Ok(ids
        .into_iter()
        .zip(results)
        .map(|(id, result)| deleted(id, result))
        .collect())
}

/// Writes a batch; returns the result of each item.
async fn write<T: Clone>(
    batch: Batch<T, EntryResult>,
    state: &StateHandle,
    actor: &Actor,
    size: impl Fn(&T) -> usize,
    command: impl Fn(Vec<T>) -> Command,
) -> Result<Vec<Result<EntryResult, Status>>, Status> {
    let results = |outcome: Outcome| outcome.entries;
    let written = batch
        .write(state, actor, "entry", size, command, results)
        .await?;
    let results = written.into_iter();
    Ok(results
        .map(|result| result.map(|(_, result)| result))
        .collect())
}

fn created(
    trust_domain: &TrustDomain,
    result: Result<EntryResult, Status>,
    mask: Option<&types::EntryMask>,
) -> Created {
    let result = match result {
        Ok(result) => result,
        Err(status) => {
            status::log(&status, Subject::default());
            return Created {
                status: status::item(&status),
                entry: None,
            };
        }
    };
    let is_similar = result.entry.is_some() || !result.entry_id.is_empty();
    let status = match (result.refusal(), is_similar) {
        (Refusal::None, _) => status::item_ok(),
        // Controllers take the existing entry from this response.
        (Refusal::AlreadyExists, true) => {
            status::item(&Status::already_exists("similar entry already exists"))
        }
        (Refusal::AlreadyExists, false) => status::item(&Status::already_exists(
            "failed to create entry: an entry with this ID already exists",
        )),
        (Refusal::NoFederatedBundle, _) => {
            status::item(&convert::unknown_bundle(convert::CREATE, &result))
        }
        _ => status::item(&status::of_entry(&result)),
    };
    let entry = result
        .entry
        .map(|entry| convert::message(trust_domain, &entry, mask));
    Created { status, entry }
}

fn updated(
    id: &str,
    result: Result<EntryResult, Status>,
    message: impl Fn(&Entry) -> types::Entry,
) -> Updated {
    let result = result.and_then(|result| match result.refusal() {
        Refusal::None => Ok(result.entry),
        _ => Err(convert::refused_update(&result)),
    });
    match result {
        Ok(entry) => Updated {
            status: status::item_ok(),
            entry: entry.as_ref().map(message),
        },
        Err(status) => Updated {
            status: refused_item(id, &status),
            entry: None,
        },
    }
}

fn deleted(id: String, result: Result<EntryResult, Status>) -> Deleted {
    let result = result.and_then(|result| match result.refusal() {
        Refusal::None => Ok(()),
        _ => Err(status::of_entry(&result)),
    });
    let status = match result {
        Ok(()) => status::item_ok(),
        Err(status) => refused_item(&id, &status),
    };
    Deleted { status, id }
}

/// Logs the error of an item and returns its status.
fn refused_item(id: &str, status: &Status) -> Option<types::Status> {
    let subject = Subject {
        entry_id: Some(id),
        ..Subject::default()
    };
    status::log(status, subject);
    status::item(status)
}

pub(super) fn any_deleted(results: &[Deleted]) -> bool {
    let ok = i32::from(Code::Ok);
    results.iter().any(|result| {
        result
            .status
            .as_ref()
            .is_some_and(|status| status.code == ok)
    })
}

/// Validates an entry ID. For an ID that no entry can have, the entry is not found.
fn parse_id(id: String) -> Result<String, Status> {
    if id.is_empty() {
        return Err(Status::invalid_argument("missing entry ID"));
    }
    EntryId::parse(id.as_str()).map_err(|_| Status::not_found("entry not found"))?;
    Ok(id)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use chancery_common_services::batch::not_written;

    fn domain() -> TrustDomain {
        TrustDomain::parse("example.org").unwrap()
    }

    fn result(refusal: Refusal, id: Option<&str>) -> EntryResult {
        let entry = id.map(|id| Entry {
            id: id.into(),
            ..Entry::default()
        });
        EntryResult {
            refusal: refusal.into(),
            entry,
            ..EntryResult::default()
        }
    }

    fn outcome(result: Result<EntryResult, Status>) -> (i32, String, Option<String>) {
        let created = created(&domain(), result, None);
        let status = created.status.unwrap();
        (status.code, status.message, created.entry.map(|e| e.id))
    }

    #[test]
    fn parse_id_invalid_id_keeps_position_and_returns_spire_message() {
        let items = vec!["a", "", "b", "a/b", "c"];
        let batch: Batch<_, EntryResult> = Batch::validate(items, |id| parse_id(id.into()));
        let fit = batch.valid().iter();
        let places: Vec<_> = fit.map(|(at, id)| (*at, id.as_str())).collect();
        assert_eq!(places, [(0, "a"), (2, "b"), (4, "c")]);
        let refused = |id: &str| parse_id(id.into()).unwrap_err().message().to_owned();
        assert_eq!(refused(""), "missing entry ID");
        assert_eq!(refused("a/b"), "entry not found");
        assert_eq!(not_written().code(), Code::Unavailable);
    }

    #[test]
    fn created_each_result_returns_spire_status() {
        assert_eq!(
            outcome(Ok(result(Refusal::None, Some("new")))),
            (0, "OK".into(), Some("new".into()))
        );
        assert_eq!(
            outcome(Ok(result(Refusal::AlreadyExists, Some("old")))),
            (6, "similar entry already exists".into(), Some("old".into()))
        );
        let (code, text, entry) = outcome(Ok(result(Refusal::AlreadyExists, None)));
        assert_eq!((code, entry), (6, None));
        assert_ne!(text, "similar entry already exists");
        assert_eq!(outcome(Err(not_written())).0, 14);
        let unknown = EntryResult {
            unknown_bundle: "other.test".into(),
            ..result(Refusal::NoFederatedBundle, None)
        };
        let text =
            "failed to create entry: unable to find federated bundle \"spiffe://other.test\"";
        assert_eq!(outcome(Ok(unknown)), (13, text.into(), None));
    }

    #[test]
    fn read_omitted_entries_come_from_state() {
        let mut directory = Directory::default();
        let stored = Entry {
            id: "a".into(),
            hint: "stored".into(),
            ..Entry::default()
        };
        let key = chancery_raft_store::view::Table::Entries.key(b"a");
        directory
            .absorb_row(&key, Some(&stored.encode_to_vec()))
            .unwrap();
        let left_out = |id: &str, refusal| {
            Ok(EntryResult {
                entry_id: id.into(),
                ..result(refusal, None)
            })
        };
        let mut results = vec![
            left_out("a", Refusal::None),
            left_out("gone", Refusal::AlreadyExists),
            Ok(result(Refusal::AlreadyExists, None)),
        ];
        read_omitted(&directory, &mut results);
        let entries: Vec<_> = results
            .iter()
            .map(|r| r.as_ref().unwrap().entry.clone())
            .collect();
        assert_eq!(entries, [Some(stored), None, None]);
        let similar = outcome(results.remove(1));
        assert_eq!(similar, (6, "similar entry already exists".into(), None));
    }

    #[test]
    fn drop_oversized_omits_existing_entries_only() {
        let large = |refusal| {
            let mut result = result(refusal, Some("a"));
            result.entry.as_mut().unwrap().dns_names = vec!["x".repeat(1 << 20)].into();
            created(&domain(), Ok(result), None)
        };
        let results = [
            Refusal::AlreadyExists,
            Refusal::AlreadyExists,
            Refusal::None,
            Refusal::AlreadyExists,
            Refusal::None,
        ];
        let results = drop_oversized(results.into_iter().map(large).collect());
        let kept: Vec<_> = results.iter().map(|item| item.entry.is_some()).collect();
        assert_eq!(kept, [true, false, true, false, true]);
        assert!(results.iter().map(page::field_bytes).sum::<usize>() < RESPONSE_BYTES_MAX);
    }

    #[test]
    fn updated_each_result_returns_spire_status() {
        let outcome = |result| {
            let message = |entry: &Entry| convert::message(&domain(), entry, None);
            let updated = updated("a", result, message);
            let status = updated.status.unwrap();
            (status.code, status.message, updated.entry.map(|e| e.id))
        };
        let table = [
            (Refusal::None, Some("a"), 0, "OK"),
            (Refusal::NotFound, None, 5, "failed to update entry"),
            (
                Refusal::EntryMixedSelectors,
                None,
                3,
                "failed to update entry: datastore-validation: invalid registration entry: \
                 selector types must be the same when store SVID is enabled",
            ),
            (
                Refusal::EntryTooLarge,
                None,
                3,
                "failed to update entry: datastore-validation: invalid registration entry: \
                 larger than 262144 bytes",
            ),
        ];
        for (refusal, entry, code, text) in table {
            assert_eq!(
                outcome(Ok(result(refusal, entry))),
                (code, text.into(), entry.map(String::from)),
                "{refusal:?}"
            );
        }
        let unknown = EntryResult {
            unknown_bundle: "other.test".into(),
            ..result(Refusal::NoFederatedBundle, None)
        };
        let text =
            "failed to update entry: unable to find federated bundle \"spiffe://other.test\"";
        assert_eq!(outcome(Ok(unknown)), (13, text.into(), None));
        assert_eq!(outcome(Err(not_written())).0, 14);
    }

    #[test]
    fn response_bytes_counts_updated_entries() {
        let mut directory = Directory::default();
        let stored = Entry {
            id: "a".into(),
            sequence: 1,
            hint: "x".repeat(1000).into(),
            ..Entry::default()
        };
        let key = chancery_raft_store::view::Table::Entries.key(b"a");
        directory
            .absorb_row(&key, Some(&stored.encode_to_vec()))
            .unwrap();
        let update = |id: &str| EntryUpdate {
            id: id.into(),
            ..EntryUpdate::default()
        };
        let message = |entry: &Entry| convert::message(&domain(), entry, None);
        let bytes = |ids: &[&str]| {
            let updates: Vec<_> = ids.iter().map(|id| (0, update(id))).collect();
            response_bytes(&directory, &Sight::default(), ids.len(), &updates, message)
        };
        assert!(bytes(&["a"]) > 1000 && bytes(&["a", "a"]) == 2 * bytes(&["a"]));
        assert!(bytes(&["none"]) < 1000);
        let hidden =
            |entry: &Entry| convert::message(&domain(), entry, Some(&types::EntryMask::default()));
        assert!(
            response_bytes(
                &directory,
                &Sight::default(),
                1,
                &[(0, update("a"))],
                hidden
            ) < 1000
        );
    }

    #[test]
    fn deleted_each_result_returns_id_and_status() {
        let gone = deleted("a".into(), Ok(result(Refusal::None, Some("a"))));
        assert_eq!(
            (gone.id.as_str(), gone.status.clone()),
            ("a", status::item_ok())
        );
        let absent = deleted("b".into(), Ok(result(Refusal::NotFound, None)));
        let status = absent.status.clone().unwrap();
        assert_eq!((absent.id.as_str(), status.code), ("b", 5));
        assert_eq!(status.message, "entry not found");
        assert!(any_deleted(&[absent.clone(), gone]));
        assert!(!any_deleted(&[absent]));
    }

    #[test]
    fn check_size_too_large_response_is_resource_exhausted() {
        let entry = types::Entry {
            hint: "x".repeat(1 << 20),
            ..Default::default()
        };
        assert!(check_size(&[entry.clone(), entry.clone(), entry.clone()]).is_ok());
        let status = check_size(&[entry.clone(), entry.clone(), entry.clone(), entry]).unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(check_size(&vec![types::Entry::default(); 40_000]).is_err());
    }
}
