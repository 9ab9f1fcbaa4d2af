//! Compares objects with those that exist, and finds the agents that would see a change.

use std::collections::BTreeSet;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_api::chancery::set::v1 as api;
use chancery_common_services::batch::ResponseBudget;
use chancery_department::{separation, warnings};
use chancery_identity::dns;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{Breach, Rule, SetObject};
use chancery_raft_store::directory::EntryOwners;
use chancery_raft_store::model::{Department, Entry};
use chancery_spire_services::entry::unmatched;
use tonic::Status;

use super::Call;
use super::objects::{manager, problem, row_key};

const OBJECTS_MAX: usize = 5_000;
/// Of one object.
const WARNINGS_MAX: usize = 5;
/// Objects after which other calls get their turn.
const YIELD_EVERY: usize = 256;

/// A difference, with the old and the new version of an entry that changes.
type Compared = (api::Difference, Vec<Arc<Entry>>);

impl Call<'_> {
    pub(super) async fn differences(
        &self,
        request: api::GetDifferencesRequest,
    ) -> Result<api::GetDifferencesResponse, Status> {
        if request.wanted.len() + request.unwanted.len() > OBJECTS_MAX {
            return Err(Status::invalid_argument(format!(
                "there are more than {OBJECTS_MAX} objects"
            )));
        }
        let state = &self.service.state;
        // Read first: a change during the comparison must make `ApplyChanges` fail.
        let revision = state.local().sets().revision(&request.set);
        let (mut differences, mut changed, mut planned) = (Vec::new(), Vec::new(), Vec::new());
        let mut budget = ResponseBudget::default();
        let wanted = request.wanted.into_iter().map(Ok);
        for item in wanted.chain(request.unwanted.into_iter().map(Err)) {
            let (difference, entries) = match item {
                Ok(object) => {
                    let compared = self
                        .record(object, &mut planned)
                        .and_then(|wanted| self.compare(wanted, &planned));
                    compared.unwrap_or_else(|problem| {
                        let problem = Some(problem);
                        (
                            api::Difference {
                                problem,
                                ..api::Difference::default()
                            },
                            Vec::new(),
                        )
                    })
                }
                Err(name) => self.unwanted(name)?,
            };
            let Some(difference) = budget.take(difference) else {
                break;
            };
            differences.push(difference);
            changed.extend(entries);
            if differences.len() % YIELD_EVERY == 0 {
                tokio::task::yield_now().await;
            }
        }

        let directory = state.local();
        let agents = EntryOwners::of(&directory, changed.into_iter()).agents(&directory);
        let seen = agents
            .iter()
            .filter(|agent| self.sight.has_agent(&directory, agent));
        Ok(api::GetDifferencesResponse {
            revision,
            differences,
            agents: seen.map(|agent| hash(&agent.path)).collect(),
        })
    }

    fn compare(
        &self,
        wanted: SetObject,
        planned: &[Arc<Department>],
    ) -> Result<Compared, api::Problem> {
        let (directory, row_key) = (self.service.state.local(), wanted.row_key());
        let stored = self.stored(&directory, &row_key);
        self.check_object(&directory, planned, &wanted, stored.as_ref())?;
        let mut difference = api::Difference {
            name: wanted.name(),
            exists: stored.is_some(),
            set: stored
                .as_ref()
                .map(|_| self.sight.set_of(&directory, &row_key))
                .unwrap_or_default(),
            position: position(&directory, &wanted, stored.as_ref()),
            ..api::Difference::default()
        };
        if stored
            .as_ref()
            .is_some_and(|stored| !wanted.differs_from(stored))
        {
            return Ok((difference, Vec::new()));
        }
        difference.current = stored.as_ref().map(|stored| self.shown(&directory, stored));
        difference.wanted = Some(self.message(&wanted));
        difference.warnings = self.warnings(&directory, &wanted, planned);
        let is_known = |object: &SetObject| match object {
            SetObject::Entry(entry) => self.sight.has_parent(&directory, &entry.parent_path),
            _ => false,
        };
        let wanted = Some(wanted).filter(is_known);
        Ok((difference, entries(stored.into_iter().chain(wanted))))
    }

    fn warnings(
        &self,
        directory: &Directory,
        wanted: &SetObject,
        planned: &[Arc<Department>],
    ) -> Vec<api::Problem> {
        match wanted {
            SetObject::Department(department) if self.sight.is_whole() => {
                let stored = directory
                    .departments()
                    .all()
                    .filter(|d| planned.iter().all(|new| new.name != d.name));
                warnings::of_department(directory, department, stored.chain(planned).map(|d| &**d))
                    .into_iter()
                    .take(WARNINGS_MAX)
                    .map(|text| problem("", text))
                    .collect()
            }
            SetObject::Entry(entry) if self.sight.has_path(&entry.spiffe_path) => {
                let platforms = &self.service.platforms;
                let unmatched = unmatched::warning(directory, platforms, &self.sight, entry);
                warnings::of_entry(directory, entry)
                    .map(|text| problem("spiffe_id", text))
                    .into_iter()
                    .chain(unmatched.map(|(field, text)| problem(field, text)))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    fn unwanted(&self, name: api::Name) -> Result<Compared, Status> {
        let (directory, row_key) = (
            self.service.state.local(),
            row_key(name.kind(), &name.name)?,
        );
        let stored = self.stored(&directory, &row_key);
        let difference = api::Difference {
            name: name.name,
            exists: stored.is_some(),
            set: stored
                .as_ref()
                .map(|_| self.sight.set_of(&directory, &row_key))
                .unwrap_or_default(),
            current: stored.as_ref().map(|stored| self.shown(&directory, stored)),
            ..api::Difference::default()
        };
        Ok((difference, entries(stored.into_iter())))
    }

    /// The rules that `apply` does not have, or cannot explain. `stored` is what the caller sees.
    pub(super) fn check_object(
        &self,
        directory: &Directory,
        planned: &[Arc<Department>],
        wanted: &SetObject,
        stored: Option<&SetObject>,
    ) -> Result<(), api::Problem> {
        if let Some(field) = stored.and_then(|stored| wanted.fixed_difference(stored)) {
            let text = format!(
                "it differs from that of the existing {}, and can never change",
                wanted.kind()
            );
            return Err(problem(field, text));
        }
        for object in stored.into_iter().chain([wanted]) {
            if let SetObject::Entry(entry) = object
                && let Some(manager) = manager(directory, entry)
            {
                return Err(problem(
                    "name",
                    format!("such entries belong to {manager}, so a set cannot have them"),
                ));
            }
        }
        check_dns_names(wanted, stored)?;
        if self.sight.is_administrator() {
            check_separation(directory, planned, wanted, stored)?;
        }
        if let (SetObject::Swarm(draft), None) = (wanted, stored)
            && !self.sight.is_whole()
            && self.sight.has_path(&draft.prefix)
        {
            let now = self.service.state.earlier_clock();
            chancery_swarm_services::check_department(directory, &draft.prefix, now)
                .map_err(|status| problem("", status.message()))?;
        }
        match (wanted, stored) {
            // Any other ID could show that another department has an entry with that ID.
            (SetObject::Entry(entry), None) if !self.sight.is_whole() => {
                let department = directory.departments().of_path(&entry.spiffe_path);
                match department.filter(|d| self.sight.has_department(&d.name)) {
                    Some(own) if own.has_name(&entry.id) => Ok(()),
                    Some(own) => Err(problem(
                        "name",
                        Breach::new(Rule::Name, &own.name, &entry.id, ""),
                    )),
                    None => Err(problem(
                        "spiffe_id",
                        Breach::new(Rule::Prefix, "", &entry.spiffe_path, ""),
                    )),
                }
            }
            (SetObject::Swarm(swarm), None) if self.sight.has_path(&swarm.prefix) => directory
                .entry_within(&swarm.prefix)
                .map_or(Ok(()), |entry| {
                    let text = format!(
                        "{} covers the SPIFFE ID of entry {}; choose another prefix",
                        swarm.prefix, entry.id
                    );
                    Err(problem("prefix", text))
                }),
            _ => Ok(()),
        }
    }
}

/// The position of an entry after the change. A renamed entry inherits that of the one that it replaces.
fn position(directory: &Directory, wanted: &SetObject, stored: Option<&SetObject>) -> Option<u64> {
    let wanted = match (wanted, stored) {
        _ if !directory.cluster().is_upgraded() => return None,
        (_, Some(SetObject::Entry(stored))) => return Some(stored.position().into()),
        (SetObject::Entry(wanted), _) => wanted,
        _ => return None,
    };
    // It is in both lists, and either may be long. So the search ends with the shorter one.
    let named = directory.entries_named(&wanted.spiffe_path);
    let siblings = directory.entries_of_parent_after(&wanted.parent_path, 0);
    let replaced = named.zip(siblings).flat_map(|(a, b)| [a, b]).find(|other| {
        other.spiffe_path == wanted.spiffe_path
            && other.parent_path == wanted.parent_path
            && BTreeSet::from_iter(other.selectors.iter())
                == BTreeSet::from_iter(wanted.selectors.iter())
    });
    Some(replaced.map_or(u64::MAX, |entry| entry.position().into()))
}

fn check_dns_names(wanted: &SetObject, stored: Option<&SetObject>) -> Result<(), api::Problem> {
    fn names(object: Option<&SetObject>) -> &[String] {
        match object {
            Some(SetObject::Entry(entry)) => &entry.dns_names,
            _ => &[],
        }
    }
    dns::new_address(names(Some(wanted)), names(stored)).map_or(Ok(()), |address| {
        let breach = Breach::new(Rule::AddressAsDnsName, "", address, "ip_addresses");
        Err(problem("dns_names", breach))
    })
}

fn check_separation(
    directory: &Directory,
    planned: &[Arc<Department>],
    wanted: &SetObject,
    stored: Option<&SetObject>,
) -> Result<(), api::Problem> {
    match wanted {
        SetObject::Department(wanted) => {
            let stored = match stored {
                Some(SetObject::Department(stored)) => Some(stored),
                _ => None,
            };
            separation::check_department(wanted, stored)
                .map_err(|why| problem("allowed_parents", why))
        }
        SetObject::Entry(wanted) => {
            let stored = match stored {
                Some(SetObject::Entry(stored)) => Some(stored),
                _ => None,
            };
            separation::check_entry(directory, planned, wanted, stored)
                .map_err(|why| problem("spiffe_id", why))
        }
        SetObject::Swarm(wanted) if stored.is_none() => {
            separation::check_swarm(directory, planned, &wanted.prefix)
                .map_err(|why| problem("prefix", why))
        }
        _ => Ok(()),
    }
}

fn entries(objects: impl Iterator<Item = SetObject>) -> Vec<Arc<Entry>> {
    let entry = |object| match object {
        SetObject::Entry(entry) => Some(Arc::new(entry)),
        _ => None,
    };
    objects.filter_map(entry).collect()
}

/// The same on every node, so that a client can count the agents of several responses.
fn hash(agent_path: &str) -> u64 {
    let digest = digest(&SHA256, agent_path.as_bytes());
    digest
        .as_ref()
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
