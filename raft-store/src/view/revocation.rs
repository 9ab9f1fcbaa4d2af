//! Revocations in swarms. A path has at most one, and they have two indexes.

use chancery_identity::swarm::ancestors;

use super::{Table, Txn, decode, parent_key};
use crate::feed::ChangeKind;
use crate::model::Revocation;
use crate::store::StoreError;

/// A limit that returns all rows.
const ALL: usize = usize::MAX / 4;

impl Txn<'_> {
    /// The revocation of exactly this path, which may have ended or be withdrawn.
    pub fn revocation(&self, path: &str) -> Result<Option<Revocation>, StoreError> {
        match self.get_bytes(Table::RevocationPath, path.as_bytes())? {
            Some(key) => self.get(Table::Revocations, &key),
            None => Ok(None),
        }
    }

    /// The latest end of the revocations above, at and below this path, withdrawn ones included.
    pub fn last_revocation_end(&self, path: &str) -> Result<Option<i64>, StoreError> {
        let below = self.pairs(Table::RevocationPath, format!("{path}/").as_bytes(), ALL)?;
        let mut last = below.iter().filter_map(|(_, key)| end_of(key)).max();
        for path in ancestors(path) {
            last = last.max(self.revocation(path)?.map(|revocation| revocation.until));
        }
        Ok(last)
    }

    /// Number of a minter's revocations that are in force.
    pub fn revocation_count_of(&self, minter: &str) -> Result<u64, StoreError> {
        let prefix = parent_key(minter, None);
        let keys = self.keys(Table::RevocationMinter, &prefix, ALL)?;
        let ends = keys.iter().filter_map(|key| end_of(&key[prefix.len()..]));
        Ok(ends.filter(|until| *until >= self.now()).count() as u64)
    }

    /// Inserts a revocation, which replaces that of the same path.
    pub fn put_revocation(&mut self, revocation: &Revocation) -> Result<(), StoreError> {
        let key = revocation_key(revocation);
        if let Some(before) = self.revocation(&revocation.path)? {
            self.remove_revocation(&before)?;
        }
        let path = revocation.path.as_bytes();
        self.put_bytes(Table::RevocationPath, path, key.clone());
        if let Some(key) = minter_key(revocation) {
            self.put_bytes(Table::RevocationMinter, &key, Vec::new());
        }
        self.put(Table::Revocations, &key, revocation);
        self.changed(ChangeKind::RevocationAdded);
        let counted = u64::from(!revocation.is_withdrawn());
        self.change_cluster(|cluster| cluster.revocations += counted)
    }

    /// Removes at most `limit` revocations that have ended, the oldest first.
    pub fn forget_ended_revocations(&mut self, limit: usize) -> Result<(), StoreError> {
        // After an outage, ended revocations must not use up the room for new ones.
        let count = self.cluster()?.map_or(0, |cluster| cluster.revocations);
        let ended_before = match count >= Revocation::COUNT_MAX / 2 {
            true => self.now(),
            false => self.settled().unix_seconds(),
        };
        for (_, bytes) in self.pairs(Table::Revocations, &[], limit)? {
            let revocation: Revocation = decode(Table::Revocations, &bytes)?;
            if revocation.until >= ended_before {
                break;
            }
            self.remove_revocation(&revocation)?;
        }
        Ok(())
    }

    fn remove_revocation(&mut self, revocation: &Revocation) -> Result<(), StoreError> {
        self.remove(Table::Revocations, &revocation_key(revocation));
        self.remove(Table::RevocationPath, revocation.path.as_bytes());
        if let Some(key) = minter_key(revocation) {
            self.remove(Table::RevocationMinter, &key);
        }
        let counted = u64::from(!revocation.is_withdrawn());
        self.change_cluster(|c| c.revocations = c.revocations.saturating_sub(counted))
    }
}

/// Key of a revocation in its table. Times are positive, so their bytes have the order of their values.
pub(crate) fn revocation_key(revocation: &Revocation) -> Vec<u8> {
    let Revocation {
        until, sequence, ..
    } = revocation;
    [until.to_be_bytes(), sequence.to_be_bytes()].concat()
}

fn end_of(revocation_key: &[u8]) -> Option<i64> {
    revocation_key
        .first_chunk()
        .copied()
        .map(i64::from_be_bytes)
}

/// Key in the index by minter, if the revocation counts toward the limit of one.
fn minter_key(revocation: &Revocation) -> Option<Vec<u8>> {
    let is_counted = !revocation.minter.is_empty() && !revocation.is_withdrawn();
    is_counted.then(|| {
        [
            parent_key(&revocation.minter, None),
            revocation_key(revocation),
        ]
        .concat()
    })
}
