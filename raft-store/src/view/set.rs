//! Sets, and which set each object is in.

use super::{Table, Txn, text};
use crate::command::SetObject;
use crate::model::Set;
use crate::store::StoreError;

impl Txn<'_> {
    /// Revision of a set; 0 if it has no objects.
    pub fn set_revision(&self, name: &str) -> Result<u64, StoreError> {
        let set = self.get::<Set>(Table::Sets, name.as_bytes())?;
        Ok(set.map_or(0, |set| set.revision))
    }

    /// Name of the set of the object with this row key.
    pub fn set_of(&self, row_key: &[u8]) -> Result<Option<String>, StoreError> {
        let name = self.get_bytes(Table::SetMembers, row_key)?;
        name.map(|name| text(Table::SetMembers, &name)).transpose()
    }

    /// The object with this row key.
    pub fn object(&self, row_key: &[u8]) -> Result<Option<SetObject>, StoreError> {
        let Some((table, key)) = Table::of(row_key) else {
            return Ok(None);
        };
        Ok(match table {
            Table::Departments => self.get(table, key)?.map(SetObject::Department),
            Table::Relationships => self.get(table, key)?.map(SetObject::of_relationship),
            Table::Swarms => self.get(table, key)?.map(SetObject::Swarm),
            Table::Bindings => self.get(table, key)?.map(SetObject::Binding),
            Table::Entries => self.get(table, key)?.map(SetObject::Entry),
            _ => None,
        })
    }

    /// Moves an object into a set. The set that it leaves keeps its revision, so that one run of
    /// `chancery apply` can change both.
    pub fn join_set(&mut self, row_key: &[u8], name: &str) -> Result<(), StoreError> {
        if let Some(old) = self.set_of(row_key)? {
            self.change_set(&old, |set| set.objects = set.objects.saturating_sub(1))?;
        }
        self.put_bytes(Table::SetMembers, row_key, name.into());
        let revision = self.log_index;
        self.change_set(name, |set| {
            (set.objects, set.revision) = (set.objects + 1, revision);
        })
    }

    /// Raises the revision of each set whose objects this command has written, and removes deleted
    /// objects from their sets. Every command ends with it, so no command needs to know about sets.
    pub fn update_sets(&mut self) -> Result<(), StoreError> {
        let mut written = Vec::new();
        for table in SetObject::TABLES {
            for (row_key, value) in self.own.range(vec![table as u8]..vec![table as u8 + 1]) {
                if let Some(set) = self.set_of(row_key)? {
                    written.push((set, value.is_none().then(|| row_key.clone())));
                }
            }
        }
        let revision = self.log_index;
        for (name, deleted) in written {
            if let Some(row_key) = &deleted {
                self.remove(Table::SetMembers, row_key);
            }
            self.change_set(&name, |set| {
                set.objects = set.objects.saturating_sub(deleted.is_some().into());
                set.revision = revision;
            })?;
        }
        Ok(())
    }

    fn change_set(&mut self, name: &str, change: impl FnOnce(&mut Set)) -> Result<(), StoreError> {
        let key = name.as_bytes();
        let mut set = self.get::<Set>(Table::Sets, key)?.unwrap_or_default();
        name.clone_into(&mut set.name);
        change(&mut set);
        match set.objects {
            0 => self.remove(Table::Sets, key),
            _ => self.put(Table::Sets, key, &set),
        }
        Ok(())
    }
}
