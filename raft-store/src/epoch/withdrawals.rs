//! Applies [`Withdrawal`]s to the stored state of a new epoch.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Begun;
use crate::apply::{DefaultTtls, Withdrawal, WithdrawalResult};
use crate::machine::transfer::for_each_row;
use crate::model::{Cluster, Department, Entry, LockKind};
use crate::store::{Column, Row, Store, StoreError};
use crate::view::{StoredState, Table, Txn, View, Writes, decode};

/// Adds the results to `begun`. The digest stays as it is, because this node chooses its first value alone.
pub(super) fn apply(
    store: &dyn Store,
    column: Column,
    begun: &mut Begun,
    withdrawals: &[Withdrawal],
    defaults: DefaultTtls,
) -> Result<(), StoreError> {
    let state = StateWithRekeys::new(
        StoredState { store, column },
        &begun.trust_domain,
        withdrawals,
    )?;
    let mut written = Writes::new();
    for withdrawal in withdrawals {
        let txn = Txn::new(&state, &written, begun.log_index, 0);
        let time = txn.cluster()?.map(Cluster::time).unwrap_or_default();
        let mut txn = txn.at(time);
        let result = withdrawal.apply(&mut txn, defaults)?;
        let (writes, _) = txn.finish();
        begun.withdrawal_results.push(match writes.is_empty() {
            true => WithdrawalResult::Unchanged,
            false => result,
        });
        written.extend(writes);
    }
    let txn = Txn::new(&state, &written, begun.log_index, 0);
    for department in txn.departments()? {
        if lacks_servers(&txn, &department)? {
            begun.departments_without_servers.push(department);
        }
    }
    drop(txn);
    state.stored.write(written)?;
    Ok(())
}

/// [`crate::Directory::lacks_servers`] for a state that is not loaded.
fn lacks_servers(txn: &Txn<'_>, department: &Department) -> Result<bool, StoreError> {
    let mut servers = Vec::new();
    for id in &department.enrolled {
        if let Some(entry) = txn.entry(id)? {
            servers.extend(txn.agent(&entry.parent_path)?);
        }
    }
    let clusters = txn.children_of(&department.server_path())?;
    let is_last_retired = match department.cluster_ids.last() {
        Some(last) => txn.retired_cluster(last)?.is_some(),
        None => false,
    };
    Ok(department.lacks_servers(servers.iter(), clusters.iter(), is_last_retired))
}

struct StateWithRekeys<'a> {
    stored: StoredState<'a>,
    /// The entries of rekeyed paths. Without them, each rekey would load all entries.
    rekeyed: BTreeMap<&'a str, Vec<Arc<Entry>>>,
}

impl<'a> StateWithRekeys<'a> {
    fn new(
        stored: StoredState<'a>,
        trust_domain: &str,
        withdrawals: &'a [Withdrawal],
    ) -> Result<Self, StoreError> {
        let root = format!("spiffe://{trust_domain}");
        let mut rekeyed = BTreeMap::new();
        for withdrawal in withdrawals {
            if let Withdrawal::Lock(lock) = withdrawal
                && lock.kind() == LockKind::Rekey
                && let Some(path) = lock.target.strip_prefix(&root)
            {
                rekeyed.insert(path, Vec::new());
            }
        }
        if !rekeyed.is_empty() {
            for_each_row(stored.store, stored.column, &mut |key, value| {
                if let Some((Table::Entries, _)) = Table::of(&key) {
                    let entry: Entry = decode(Table::Entries, &value)?;
                    if let Some(entries) = rekeyed.get_mut(&*entry.spiffe_path) {
                        entries.push(Arc::new(entry));
                    }
                }
                Ok(())
            })?;
        }
        Ok(Self { stored, rekeyed })
    }
}

impl View for StateWithRekeys<'_> {
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.stored.row(key)
    }

    fn rows(&self, prefix: &[u8], limit: usize) -> Result<Vec<Row>, StoreError> {
        self.stored.rows(prefix, limit)
    }

    fn entries_named(&self, path: &str) -> Option<Vec<Arc<Entry>>> {
        self.rekeyed.get(path).cloned()
    }
}
