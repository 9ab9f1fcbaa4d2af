//! Sets and their objects, in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use super::{Directory, text, value_of};
use crate::command::SetObject;
use crate::model::Set;
use crate::store::StoreError;
use crate::view::Table;

/// Which objects are in which set. An object is named by its row key.
#[derive(Debug, Default)]
pub struct Sets {
    by_name: BTreeMap<String, Set>,
    owners: BTreeMap<Arc<[u8]>, Arc<str>>,
    members: BTreeMap<Arc<str>, BTreeSet<Arc<[u8]>>>,
}

impl Sets {
    /// Revision of a set; 0 if it has no objects.
    pub fn revision(&self, name: &str) -> u64 {
        self.by_name.get(name).map_or(0, |set| set.revision)
    }

    /// The sets whose names come after this one.
    pub fn after<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Set> + use<'a> {
        let after = self.by_name.range::<str, _>((Excluded(name), Unbounded));
        after.map(|(_, set)| set)
    }

    /// Name of an object's set.
    pub fn of(&self, row_key: &[u8]) -> Option<&str> {
        self.owners.get(row_key).map(|name| &**name)
    }

    /// The objects of a set that come after this row key.
    pub fn members_after<'a>(
        &'a self,
        name: &str,
        row_key: &'a [u8],
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let members = self.members.get(name).into_iter();
        let after =
            members.flat_map(move |keys| keys.range::<[u8], _>((Excluded(row_key), Unbounded)));
        after.map(|key| &**key)
    }

    /// Takes over a row of one of the two tables; `None` removes it.
    pub(super) fn absorb(
        &mut self,
        table: Table,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        if table == Table::Sets {
            let name = text(table, key)?;
            match value_of(table, value)? {
                Some(set) => self.by_name.insert(name, set),
                None => self.by_name.remove(&name),
            };
            return Ok(());
        }
        if let Some(old) = self.owners.remove(key)
            && let Some(members) = self.members.get_mut(&old)
        {
            members.remove(key);
            if members.is_empty() {
                self.members.remove(&old);
            }
        }
        if let Some(name) = value {
            let members = self.members.entry(text(table, name)?.into());
            let key = Arc::<[u8]>::from(key);
            // All objects of a set share one copy of its name.
            self.owners.insert(key.clone(), members.key().clone());
            members.or_default().insert(key);
        }
        Ok(())
    }
}

impl Directory {
    /// Sets and their objects.
    pub fn sets(&self) -> &Sets {
        &self.sets
    }

    /// A copy of the object with this row key.
    pub fn object(&self, row_key: &[u8]) -> Option<SetObject> {
        let (table, key) = Table::of(row_key)?;
        let name = str::from_utf8(key).ok()?;
        Some(match table {
            Table::Departments => SetObject::Department((**self.departments.get(name)?).clone()),
            Table::Relationships => {
                SetObject::of_relationship((**self.federation.relationship(name)?).clone())
            }
            Table::Swarms => SetObject::Swarm((**self.swarms.get(name)?).clone()),
            Table::Bindings => SetObject::Binding(self.access.binding(key)?.clone()),
            Table::Entries => SetObject::Entry((**self.entry(name)?).clone()),
            _ => return None,
        })
    }
}
