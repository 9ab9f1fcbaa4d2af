//! Departments and what they use, the estate, role bindings and sign-ins.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::{Lookup, Table, Txn, decode, parent_key};
use crate::feed::ChangeKind;
use crate::model::Invitation;
use crate::model::Invited;
use crate::model::{
    Agent, Binding, ChildHealth, Department, Entry, Estate, JoinToken, Selector, SignIn,
};
use crate::standing::administrator_path;
use crate::store::StoreError;

/// Key of the one row of [`Table::Estate`].
pub(crate) const ESTATE_KEY: &[u8] = b"estate";

/// By entry id, how that entry may give rights beyond a department.
pub type Guarded = BTreeMap<String, Guard>;

/// How an entry may give rights beyond a department. It does not depend on the department's limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Guard {
    /// To whoever has this path of the department.
    Path(String),
    /// Its parent is in the department, and it has values that the department may not be allowed.
    SvidValues,
}

/// Departments.
impl Txn<'_> {
    /// Department by name.
    pub fn department(&self, name: &str) -> Result<Option<Department>, StoreError> {
        self.get(Table::Departments, name.as_bytes())
    }

    /// Every department, by name.
    pub fn departments(&self) -> Result<Vec<Department>, StoreError> {
        self.records(Table::Departments, &[], Department::COUNT_MAX)
    }

    /// Inserts or replaces a department.
    pub fn put_department(&mut self, department: &Department) {
        self.put(Table::Departments, department.name.as_bytes(), department);
        self.changed(ChangeKind::DepartmentsChanged);
    }

    /// Removes a department with its roles, its invitations and its unused join tokens.
    pub fn remove_department(&mut self, name: &str) -> Result<(), StoreError> {
        for binding in self.bindings()? {
            if binding.department == name {
                self.remove_binding(&binding);
            }
        }
        for token in self.records::<JoinToken>(Table::JoinTokens, &[], usize::MAX / 4)? {
            if token.department == name {
                self.remove_join_token(&token.sha256)?;
            }
        }
        for invitation in self.invitations()? {
            if invitation.department == name
                || invitation.kind() == Invited::Department && invitation.name == name
            {
                self.remove_invitation(&invitation)?;
            }
        }
        for sign_in in self.sign_ins()? {
            if sign_in
                .invited_as
                .as_ref()
                .is_some_and(|role| role.department == name)
            {
                self.put_sign_in(&SignIn {
                    ended: true,
                    ..sign_in
                });
            }
        }
        // A later department of this name must not see or lift its locks.
        for mut lock in self.locks()? {
            if lock.department == name {
                lock.department.clear();
                self.put_lock(&lock);
            }
        }
        self.remove(Table::Departments, name.as_bytes());
        self.changed(ChangeKind::DepartmentsChanged);
        Ok(())
    }

    /// The estate; empty until the cluster has a parent or an isolated department.
    pub fn estate(&self) -> Result<Estate, StoreError> {
        Ok(self.get(Table::Estate, ESTATE_KEY)?.unwrap_or_default())
    }

    /// Replaces the estate.
    pub fn put_estate(&mut self, estate: &Estate) {
        self.put(Table::Estate, ESTATE_KEY, estate);
        self.changed(ChangeKind::EstateChanged);
    }

    /// Inserts or replaces the health of a downstream cluster.
    pub fn put_child_health(&mut self, health: &ChildHealth) {
        let key = parent_key(&health.path, Some(&health.cluster_id));
        self.put(Table::ChildHealth, &key, health);
    }

    /// Number of entries, agents or join tokens of a department, or of the whole cluster.
    pub fn count(&self, table: Table, of: Option<&Department>) -> Result<usize, StoreError> {
        let counts = |value: Option<&[u8]>| -> Result<usize, StoreError> {
            let is_counted = match (value, of) {
                (None, _) => false,
                (Some(_), None) => true,
                (Some(value), Some(of)) => match table {
                    Table::Entries => of.contains(&decode::<Entry>(table, value)?.spiffe_path),
                    Table::Agents => decode::<Agent>(table, value)?.department == of.name,
                    _ => decode::<JoinToken>(table, value)?.department == of.name,
                },
            };
            Ok(is_counted.into())
        };
        let Some(mut count) = self.base.count(table, of) else {
            let rows = self.pairs(table, &[], usize::MAX / 4)?;
            return rows.iter().map(|(_, value)| counts(Some(value))).sum();
        };
        for (key, value) in self.written(table) {
            count += counts(value)?;
            if !self.base.is_absent(Lookup::Row(table, key)) {
                count -= counts(self.base.row(&table.key(key))?.as_deref())?;
            }
        }
        Ok(count)
    }

    /// The entries that give rights beyond a department by one of its paths.
    pub fn guarded(&self, department: &Department) -> Result<Guarded, StoreError> {
        let (mut guarded, entries) = match self.base.guarded(department) {
            None => {
                let all = self.records::<Entry>(Table::Entries, &[], usize::MAX / 4)?;
                (Guarded::new(), all)
            }
            Some(mut guarded) => {
                let written = self.written(Table::Entries);
                guarded.retain(|id, _| !written.contains_key(id.as_bytes()));
                let entries = written.into_values().flatten();
                let entries = entries.map(|value| decode(Table::Entries, value));
                (guarded, entries.collect::<Result<_, _>>()?)
            }
        };
        for entry in &entries {
            if let Some(guard) = department.guard(entry) {
                guarded.insert(entry.id.to_string(), guard);
            }
        }
        Ok(guarded)
    }

    /// The parents of the entries with this SPIFFE path.
    pub fn parents_of(&self, path: &str) -> Result<BTreeSet<String>, StoreError> {
        let entries = self.entries_named(path)?;
        Ok(entries.iter().map(|e| e.parent_path.to_string()).collect())
    }

    /// The paths of the agents that have all these selectors.
    pub(crate) fn agents_with(
        &self,
        selectors: &[Selector],
    ) -> Result<BTreeSet<String>, StoreError> {
        let mut paths = BTreeSet::new();
        let others: Vec<Agent> = match self.base.agents_with(selectors) {
            None => self.records(Table::Agents, &[], usize::MAX / 4)?,
            Some(stored) => {
                let written = self.written(Table::Agents);
                paths = stored;
                paths.retain(|path| !written.contains_key(path.as_bytes()));
                written
                    .into_values()
                    .flatten()
                    .map(|value| decode(Table::Agents, value))
                    .collect::<Result<_, _>>()?
            }
        };
        let matching = others
            .into_iter()
            .filter(|agent| selectors.iter().all(|s| agent.selectors.contains(s)));
        paths.extend(matching.map(|agent| agent.path));
        Ok(paths)
    }

    /// The department of the whole cluster, if roles can be bound in it. A department of this cluster with
    /// the same name takes precedence.
    pub fn department_with_roles(&self) -> Result<Option<Department>, StoreError> {
        Ok(match self.estate()?.department {
            Some(own) if self.department(&own.name)?.is_none() => Some(own),
            _ => None,
        })
    }

    /// Whether this command has written a row of the table.
    pub(crate) fn has_written(&self, table: Table) -> bool {
        self.own
            .range(vec![table as u8]..vec![table as u8 + 1])
            .next()
            .is_some()
    }

    /// The rows of a table that this command and earlier ones of its batch have written.
    pub(super) fn written(&self, table: Table) -> BTreeMap<&[u8], Option<&[u8]>> {
        let range = || vec![table as u8]..vec![table as u8 + 1];
        let rows = self.batch.range(range()).chain(self.own.range(range()));
        rows.map(|(key, value)| (&key[1..], value.as_deref()))
            .collect()
    }

    pub(super) fn records<M: Message + Default>(
        &self,
        table: Table,
        prefix: &[u8],
        limit: usize,
    ) -> Result<Vec<M>, StoreError> {
        let rows = self.pairs(table, prefix, limit)?.into_iter();
        rows.map(|(_, bytes)| decode(table, &bytes)).collect()
    }
}

/// Role bindings and sign-ins.
impl Txn<'_> {
    /// Every binding, by subject.
    pub fn bindings(&self) -> Result<Vec<Binding>, StoreError> {
        self.records(Table::Bindings, &[], Binding::COUNT_MAX)
    }

    /// The bindings of one subject.
    pub fn bindings_of(&self, subject: &str) -> Result<Vec<Binding>, StoreError> {
        let prefix = parent_key(subject, None);
        self.records(Table::Bindings, &prefix, Binding::COUNT_MAX)
    }

    /// Inserts a binding.
    pub fn put_binding(&mut self, binding: &Binding) {
        self.put(Table::Bindings, &binding.row_key(), binding);
        self.note_binding(binding);
    }

    /// Removes a binding.
    pub fn remove_binding(&mut self, binding: &Binding) {
        self.remove(Table::Bindings, &binding.row_key());
        self.note_binding(binding);
    }

    fn note_binding(&mut self, binding: &Binding) {
        if let Some(path) = administrator_path(binding) {
            self.changed(ChangeKind::AdministratorChanged(path.to_owned()));
        }
    }

    /// Sign-in by the key of its row.
    pub fn sign_in(&self, row_key: &[u8]) -> Result<Option<SignIn>, StoreError> {
        self.get(Table::SignIns, row_key)
    }

    /// Every sign-in, also ended ones.
    pub fn sign_ins(&self) -> Result<Vec<SignIn>, StoreError> {
        self.records(Table::SignIns, &[], usize::MAX / 4)
    }

    /// Inserts or replaces a sign-in.
    pub fn put_sign_in(&mut self, sign_in: &SignIn) {
        self.put(Table::SignIns, &sign_in.row_key(), sign_in);
    }

    /// Removes those of the `limit` oldest sign-ins that have ended and whose token has expired.
    pub fn forget_sign_ins(&mut self, limit: usize) -> Result<(), StoreError> {
        for sign_in in self.records::<SignIn>(Table::SignIns, &[], limit)? {
            let settled = self.settled();
            if settled.has_passed(sign_in.token_expires_at)
                && !sign_in.is_valid(settled.unix_seconds())
            {
                self.remove(Table::SignIns, &sign_in.row_key());
            }
        }
        Ok(())
    }
}

/// Invitations.
impl Txn<'_> {
    /// Invitation by the digest of its secret.
    pub fn invitation(&self, sha256: &[u8]) -> Result<Option<Invitation>, StoreError> {
        self.get(Table::Invitations, sha256)
    }

    /// Every invitation.
    pub fn invitations(&self) -> Result<Vec<Invitation>, StoreError> {
        self.records(
            Table::Invitations,
            &[],
            Invitation::OF_DEPARTMENTS_MAX + Invitation::OF_DEPARTMENT_MAX,
        )
    }

    /// Inserts or replaces an invitation.
    pub fn put_invitation(&mut self, invitation: &Invitation) {
        self.put(Table::Invitations, &invitation.sha256, invitation);
    }

    /// Removes an invitation, with the unused tokens that it has created.
    pub fn remove_invitation(&mut self, invitation: &Invitation) -> Result<(), StoreError> {
        self.remove(Table::Invitations, &invitation.sha256);
        for sha256 in &invitation.used_for {
            self.remove_join_token(sha256)?;
            self.remove_node_token(sha256);
        }
        Ok(())
    }
}
