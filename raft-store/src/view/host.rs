//! The names of hosts, and former entries.

use super::{Table, Txn, parent_key};
use crate::model::{Entry, FormerEntry, HostGroup, NameHolders, Origin, OriginKind};
use crate::store::StoreError;

impl Txn<'_> {
    /// Who has this name, apart from the agent `except`.
    pub fn name_holders(&self, path: &str, except: &str) -> Result<NameHolders, StoreError> {
        let mut holders = NameHolders {
            is_confirmed_group: self
                .get_bytes(Table::HostGroups, path.as_bytes())?
                .is_some(),
            ..NameHolders::default()
        };
        if holders.is_confirmed_group {
            return Ok(holders);
        }
        for alias in self.entries_named(path)? {
            let is_new = holders
                .hosts
                .iter()
                .all(|host| alias.parent_path != host.path.as_str());
            if holders.hosts.len() < 2
                && is_new
                && alias.is_automatic()
                && alias.parent_path != except
            {
                holders.hosts.extend(self.agent(&alias.parent_path)?);
            }
        }
        holders.closures = self.closures_of(&Origin::new(OriginKind::HostName, path))?;
        Ok(holders)
    }

    /// The groups whose path begins with this text.
    pub(crate) fn host_groups(&self, prefix: &str) -> Result<Vec<HostGroup>, StoreError> {
        self.records(Table::HostGroups, prefix.as_bytes(), usize::MAX / 4)
    }

    /// Inserts or removes a group.
    pub(crate) fn set_host_group(&mut self, path: &str, is_group: bool) {
        match is_group {
            true => self.put(
                Table::HostGroups,
                path.as_bytes(),
                &HostGroup {
                    path: path.to_owned(),
                },
            ),
            false => self.remove(Table::HostGroups, path.as_bytes()),
        }
    }

    /// Remembers what this revision of an entry issued.
    pub(crate) fn put_former_entry(&mut self, entry: &Entry) {
        let mut key = parent_key(&entry.parent_path, None);
        key.extend(entry.sequence.to_be_bytes());
        key.extend(entry.revision_number.to_be_bytes());
        self.put(
            Table::FormerEntries,
            &key,
            &FormerEntry::of(entry, self.now()),
        );
    }

    /// Forgets a former entry.
    pub(crate) fn remove_former_entry(&mut self, key: &[u8]) {
        self.remove(Table::FormerEntries, key);
    }
}
