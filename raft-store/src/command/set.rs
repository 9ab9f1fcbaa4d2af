//! The command that changes the objects of a set.

use std::collections::BTreeSet;

use prost::{Enumeration, Message, Oneof};

use super::{EntryResult, RelationshipDraft};
use crate::model::{Binding, Department, Entry, FederationRelationship, Swarm};
use crate::view::Table;

/// See [`super::Command::ApplySet`].
#[derive(Clone, PartialEq, Message)]
pub struct ApplySet {
    /// Name of the set.
    #[prost(string, tag = "1")]
    pub set: String,
    /// The revision that it must have; 0 if it must have no objects.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// In the order in which they are made.
    #[prost(message, repeated, tag = "3")]
    pub changes: Vec<SetChange>,
}

/// A change of one object.
#[derive(Clone, PartialEq, Message)]
pub struct SetChange {
    /// What to do.
    #[prost(enumeration = "SetAction", tag = "1")]
    pub action: i32,
    /// The object as it is to be. Of an object that is deleted, only the name counts.
    #[prost(oneof = "SetObject", tags = "2, 3, 4, 5, 6")]
    pub object: Option<SetObject>,
}

/// What happens to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum SetAction {
    /// It must not exist.
    Create = 0,
    /// It must be in the set.
    Update = 1,
    /// It must exist. It joins the set, and is updated if it differs.
    Adopt = 2,
    /// It must be in the set.
    Delete = 3,
}

/// An object that can be in a set.
#[derive(Clone, PartialEq, Oneof)]
pub enum SetObject {
    /// A department.
    #[prost(message, tag = "2")]
    Department(Department),
    /// A federation relationship. Its bundle is stored only if the cluster has none.
    #[prost(message, tag = "3")]
    Relationship(RelationshipDraft),
    /// A swarm.
    #[prost(message, tag = "4")]
    Swarm(Swarm),
    /// A role binding.
    #[prost(message, tag = "5")]
    Binding(Binding),
    /// A registration entry.
    #[prost(message, tag = "6")]
    Entry(Entry),
}

/// The result of [`ApplySet`].
#[derive(Clone, PartialEq, Message)]
pub struct SetOutcome {
    /// The set's revision afterwards.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The first changes that were refused. If there are any, nothing has changed.
    #[prost(message, repeated, tag = "2")]
    pub refused: Vec<RefusedChange>,
}

/// Why a change was refused.
#[derive(Clone, PartialEq, Message)]
pub struct RefusedChange {
    /// Its position in the command, from 0.
    #[prost(uint32, tag = "1")]
    pub position: u32,
    /// The reason. `entry_id` names a similar entry.
    #[prost(message, required, tag = "2")]
    pub result: EntryResult,
}

impl SetOutcome {
    /// Most refusals in an outcome.
    pub const REFUSED_MAX: usize = 100;
}

impl SetObject {
    /// The tables of objects.
    pub const TABLES: [Table; 5] = [
        Table::Departments,
        Table::Relationships,
        Table::Swarms,
        Table::Bindings,
        Table::Entries,
    ];

    /// A stored relationship as an object.
    pub fn of_relationship(relationship: FederationRelationship) -> Self {
        Self::Relationship(RelationshipDraft {
            relationship: Some(relationship),
            bundle: None,
        })
    }

    /// An object that has only the name in this row key.
    pub fn of_row_key(row_key: &[u8]) -> Option<Self> {
        let (table, key) = Table::of(row_key)?;
        let name = str::from_utf8(key).ok()?.to_owned();
        Some(match table {
            Table::Departments => Self::Department(Department {
                name,
                ..Department::default()
            }),
            Table::Relationships => Self::of_relationship(FederationRelationship {
                trust_domain: name,
                ..FederationRelationship::default()
            }),
            Table::Swarms => Self::Swarm(Swarm {
                name,
                ..Swarm::default()
            }),
            Table::Bindings => {
                let (subject, rest) = name.split_once('\0')?;
                let (department, role) = rest.split_once('\0')?;
                Self::Binding(Binding {
                    subject: subject.to_owned(),
                    department: department.to_owned(),
                    role: role.bytes().next()?.into(),
                })
            }
            Table::Entries => Self::Entry(Entry {
                id: name.into(),
                ..Entry::default()
            }),
            _ => return None,
        })
    }

    /// Key of its row, with the byte of the table.
    pub fn row_key(&self) -> Vec<u8> {
        let table = match self {
            Self::Binding(binding) => return Table::Bindings.key(&binding.row_key()),
            Self::Department(_) => Table::Departments,
            Self::Relationship(_) => Table::Relationships,
            Self::Swarm(_) => Table::Swarms,
            Self::Entry(_) => Table::Entries,
        };
        table.key(self.name().as_bytes())
    }

    /// Its kind, as audit events name it.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Department(_) => "department",
            Self::Relationship(_) => "federation",
            Self::Swarm(_) => "swarm",
            Self::Binding(_) => "role_binding",
            Self::Entry(_) => "entry",
        }
    }

    /// Its name. That of a binding is the role, the department or `*`, and the subject, separated by
    /// spaces.
    pub fn name(&self) -> String {
        match self {
            Self::Department(department) => department.name.clone(),
            Self::Relationship(draft) => {
                let relationship = draft.relationship.as_ref();
                relationship.map_or_else(String::new, |r| r.trust_domain.clone())
            }
            Self::Swarm(swarm) => swarm.name.clone(),
            Self::Binding(binding) => {
                let department = match binding.department.as_str() {
                    "" => "*",
                    name => name,
                };
                let role = binding.role().as_str();
                format!("{role} {department} {}", binding.subject)
            }
            Self::Entry(entry) => entry.id.to_string(),
        }
    }

    /// The field that can never change, if it differs from that of the stored object.
    pub fn fixed_difference(&self, stored: &Self) -> Option<&'static str> {
        match (self, stored) {
            (Self::Department(a), Self::Department(b)) if a.trust_domain != b.trust_domain => {
                Some("trust_domain")
            }
            (Self::Department(a), Self::Department(b)) if a.prefix != b.prefix => Some("prefix"),
            (Self::Swarm(a), Self::Swarm(b)) if a.prefix != b.prefix => Some("prefix"),
            _ => None,
        }
    }

    /// Whether an update of the stored object would change anything. Suspensions, revocations, bundles
    /// and the order of selectors do not count.
    pub fn differs_from(&self, stored: &Self) -> bool {
        match (self, stored) {
            (Self::Department(wanted), Self::Department(stored)) => wanted.limits != stored.limits,
            (Self::Relationship(wanted), Self::Relationship(stored)) => {
                let values = |draft: &RelationshipDraft| FederationRelationship {
                    sequence: 0,
                    ..draft.relationship.clone().unwrap_or_default()
                };
                values(wanted) != values(stored)
            }
            (Self::Swarm(wanted), Self::Swarm(stored)) => {
                let updated = Swarm {
                    instance: stored.instance,
                    revision: stored.revision,
                    created_at: stored.created_at,
                    revoked: stored.revoked,
                    secret: stored.secret.clone(),
                    ..wanted.clone()
                };
                updated != *stored
            }
            (Self::Entry(wanted), Self::Entry(stored)) => {
                let updated = Entry {
                    sequence: stored.sequence,
                    position: stored.position,
                    revision_number: stored.revision_number,
                    created_at: stored.created_at,
                    selectors: stored.selectors.clone(),
                    federates_with: stored.federates_with.clone(),
                    ..wanted.clone()
                };
                updated != *stored
                    || !has_same_items(&wanted.selectors, &stored.selectors)
                    || !has_same_items(&wanted.federates_with, &stored.federates_with)
            }
            (wanted, stored) => wanted != stored,
        }
    }
}

fn has_same_items<T: Ord>(one: &[T], other: &[T]) -> bool {
    one == other || BTreeSet::from_iter(one) == BTreeSet::from_iter(other)
}
