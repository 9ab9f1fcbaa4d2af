//! Converts the objects of sets between messages and records.

use std::sync::Arc;

use chancery_api::chancery::access::v1::Binding;
use chancery_api::chancery::set::v1::object::Object as Message;
use chancery_api::chancery::set::v1::{self as api, Kind};
use chancery_api::chancery::swarm::v1::Template;
use chancery_api::spire::api::types;
use chancery_department::record;
use chancery_raft_store::Directory;
use chancery_raft_store::command::SetObject;
use chancery_raft_store::model::{Department, Entry};
use chancery_raft_store::view::Table;
use chancery_spire_services::{entry, trust_domain};
use chancery_swarm_services as swarm;
use tonic::Status;

use super::Call;
use crate::access::{self, roles};

/// A problem without its position.
pub(super) fn problem(field: &str, message: impl ToString) -> api::Problem {
    api::Problem {
        field: field.to_owned(),
        message: message.to_string(),
        ..api::Problem::default()
    }
}

/// The errors of the other services name their field in words.
fn invalid(message: &str) -> api::Problem {
    const FIELDS: [(&str, &str); 31] = [
        ("allowed claim", "allowed_claims"),
        ("allowed subject field", "allowed_subject_fields"),
        ("allowed IP range", "allowed_ip_ranges"),
        ("the claim \"", "claims"),
        ("the subject field", "subject"),
        ("the IP address", "ip_addresses"),
        ("allowed namespace", "allowed_namespaces"),
        ("required selector", "required_selectors"),
        ("rule for agents", "agents"),
        ("parent ID", "parent_id"),
        ("endpoint SPIFFE ID", "endpoint_spiffe_id"),
        ("spiffe ID", "spiffe_id"),
        ("the name of a", "name"),
        ("DNS suffix", "dns_suffixes"),
        ("allowed parent", "allowed_parents"),
        ("federated trust domain", "federates_with"),
        ("invalid subject", "subject"),
        ("minter", "minters"),
        ("kind", "kinds"),
        ("prefix", "prefix"),
        ("ttl ", "ttl"),
        ("lifetime", "lifetime"),
        ("max_live", "max_live"),
        ("rate is", "rate"),
        ("depth", "depth"),
        ("audiences", "audiences"),
        ("resources", "resources"),
        ("scopes", "scopes"),
        ("URL", "bundle_endpoint_url"),
        ("trust domain", "trust_domain"),
        ("SVID", "store_svid"),
    ];
    let field = FIELDS.iter().find(|(words, _)| message.contains(words));
    let prefixes = [
        "failed to convert entry: ",
        "failed to create entry: ",
        "datastore-validation: ",
    ];
    let text = prefixes
        .iter()
        .fold(message, |text, prefix| text.trim_start_matches(prefix));
    problem(field.map_or("", |(_, field)| field), text)
}

pub(super) fn table_of(kind: Kind) -> Result<Table, Status> {
    Ok(match kind {
        Kind::Unspecified => return Err(Status::invalid_argument("the kind of object is unknown")),
        Kind::Department => Table::Departments,
        Kind::Federation => Table::Relationships,
        Kind::Swarm => Table::Swarms,
        Kind::RoleBinding => Table::Bindings,
        Kind::Entry => Table::Entries,
    })
}

/// The key of the row of an object.
pub(super) fn row_key(kind: Kind, name: &str) -> Result<Vec<u8>, Status> {
    if kind != Kind::RoleBinding {
        return Ok(table_of(kind)?.key(name.as_bytes()));
    }
    let mut words = name.splitn(3, ' ').map(str::to_owned);
    let mut word = || words.next().unwrap_or_default();
    let (role, department, subject) = (word(), word().replace('*', ""), word());
    let binding = Binding {
        subject,
        role,
        department,
    };
    Ok(SetObject::Binding(roles::record(Some(&binding))?).row_key())
}

/// Who else changes this entry, if the server does.
pub(super) fn manager(directory: &Directory, entry: &Entry) -> Option<&'static str> {
    let server = entry.spiffe_path.strip_prefix(Department::SERVERS);
    let department = server.and_then(|name| directory.departments().get(name));
    if chancery_registrar::cluster_of(&entry.id).is_some() {
        Some("the Kubernetes registrar")
    } else if entry.is_join_token_alias(&directory.cluster().trust_domain) {
        Some("`chancery invite host`")
    } else if department
        .is_some_and(|department| department.enrolled.iter().any(|id| *id == entry.id))
    {
        Some("`chancery invite department`")
    } else {
        None
    }
}

impl Call<'_> {
    /// The object with this row key, if the caller may see it.
    pub(super) fn stored(&self, directory: &Directory, row_key: &[u8]) -> Option<SetObject> {
        directory
            .object(row_key)
            .filter(|object| self.sight.has_object(object))
    }

    /// Validates an object, and fills in its defaults. `planned` collects the departments of the request.
    pub(super) fn record(
        &self,
        object: api::Object,
        planned: &mut Vec<Arc<Department>>,
    ) -> Result<SetObject, api::Problem> {
        let own = &self.service.trust_domain;
        let record = match object.object {
            None => return Err(problem("", "this version does not know the kind of object")),
            Some(Message::Department(mut message)) => {
                let row_key = Table::Departments.key(message.name.as_bytes());
                if let Some(SetObject::Department(stored)) =
                    self.stored(&self.service.state.local(), &row_key)
                {
                    record::keep_policy(message.limits.get_or_insert_default(), &stored);
                }
                let above = self.service.state.local().departments().own().cloned();
                let above = above.as_ref().map_or("", |above| &above.prefix);
                let draft = record::draft(own, above, message).map_err(|why| invalid(&why))?;
                planned.push(Arc::new(draft.clone()));
                Ok(SetObject::Department(draft))
            }
            Some(Message::Federation(message)) => {
                trust_domain::new_draft(own, message).map(SetObject::Relationship)
            }
            Some(Message::Swarm(template)) => self.swarm(template, planned),
            Some(Message::RoleBinding(message)) => self.binding(&message),
            Some(Message::Entry(message)) if message.id.is_empty() => {
                return Err(problem("name", "an entry of a set needs a name"));
            }
            Some(Message::Entry(message)) => self.entry(message),
        };
        record.map_err(|status| invalid(status.message()))
    }

    fn swarm(
        &self,
        mut template: Template,
        planned: &[Arc<Department>],
    ) -> Result<SetObject, Status> {
        let row_key = Table::Swarms.key(template.name.as_bytes());
        let stored = self.stored(&self.service.state.local(), &row_key);
        if let Some(SetObject::Swarm(stored)) = &stored {
            swarm::template::keep_missing(&mut template, stored);
        }
        if template.prefix.is_empty() {
            template.prefix = match stored {
                Some(SetObject::Swarm(stored)) => stored.prefix,
                _ => swarm::default_prefix(
                    &self.service.templates,
                    &self.sight,
                    &template.name,
                    planned,
                ),
            };
        }
        swarm::record(&self.service.templates, template).map(SetObject::Swarm)
    }

    fn binding(&self, message: &Binding) -> Result<SetObject, Status> {
        let mut binding = roles::record(Some(message))?;
        let row_key = Table::Bindings.key(&binding.row_key());
        // The provider of an existing binding may no longer be configured.
        if self.stored(&self.service.state.local(), &row_key).is_none() {
            let own = &self.service.trust_domain;
            binding.subject =
                access::subject(own, &self.service.verifier.settings(), &binding.subject)?;
        }
        Ok(SetObject::Binding(binding))
    }

    fn entry(&self, mut message: types::Entry) -> Result<SetObject, Status> {
        let own = &self.service.trust_domain;
        let ids = message.spiffe_id.iter_mut().chain(&mut message.parent_id);
        for id in ids.filter(|id| id.trust_domain.is_empty()) {
            id.trust_domain = own.to_string();
        }
        entry::convert::draft(own, message).map(SetObject::Entry)
    }

    /// The message of an object, with all its values.
    pub(super) fn message(&self, object: &SetObject) -> api::Object {
        let own = &self.service.trust_domain;
        let object = match object {
            SetObject::Department(department) => {
                Some(Message::Department(record::message(department)))
            }
            SetObject::Relationship(draft) => {
                trust_domain::convert::draft_message(draft, None).map(Message::Federation)
            }
            SetObject::Swarm(record) => Some(Message::Swarm(swarm::template::message(record))),
            SetObject::Binding(binding) => Some(Message::RoleBinding(roles::message(binding))),
            SetObject::Entry(record) => {
                Some(Message::Entry(entry::convert::message(own, record, None)))
            }
        };
        api::Object { object }
    }

    /// The message of a stored object, as the caller may see it.
    pub(super) fn shown(&self, directory: &Directory, object: &SetObject) -> api::Object {
        match object {
            SetObject::Entry(entry) => self.message(&SetObject::Entry(
                self.sight.entry_in(directory, entry).into_owned(),
            )),
            SetObject::Department(department) => self.message(&SetObject::Department(
                self.sight.department_in(directory, department),
            )),
            object => self.message(object),
        }
    }
}
