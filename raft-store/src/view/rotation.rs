//! The rows that a rotation reads and writes.

use super::{Table, Txn, authority_key};
use crate::feed::ChangeKind;
use crate::model::{Authority, Cluster, JoinToken, NodeToken, Rotations};
use crate::store::StoreError;

/// Key of the one row of [`Table::Rotations`].
pub(crate) const ROTATIONS_KEY: &[u8] = b"rotations";
/// No limit, with room for the sums that a search computes.
const ALL: usize = usize::MAX / 4;

impl Txn<'_> {
    /// The cluster's record, if it has reached this version's feature level.
    pub fn upgraded_cluster(&self) -> Result<Option<&Cluster>, StoreError> {
        Ok(self.cluster()?.filter(|cluster| cluster.is_upgraded()))
    }

    /// Whether it has.
    pub fn is_upgraded(&self) -> Result<bool, StoreError> {
        Ok(self.upgraded_cluster()?.is_some())
    }

    /// The last rotation and the removed servers.
    pub fn rotations(&self) -> Result<Rotations, StoreError> {
        Ok(self
            .get(Table::Rotations, ROTATIONS_KEY)?
            .unwrap_or_default())
    }

    /// Replaces them.
    pub fn put_rotations(&mut self, rotations: &Rotations) {
        self.put(Table::Rotations, ROTATIONS_KEY, rotations);
        self.changed(ChangeKind::RotationChanged);
    }

    /// The authorities of all kinds.
    pub fn all_authorities(&self) -> Result<Vec<Authority>, StoreError> {
        self.records(Table::Authorities, &[], ALL)
    }

    /// An authority as it was before this command.
    pub fn stored_authority(&self, of: &Authority) -> Result<Option<Authority>, StoreError> {
        let before = Txn::new(self.base, self.batch, self.log_index, 0);
        before.authority(of.kind, &of.id)
    }

    /// Replaces an authority that this command has announced in the change feed already.
    pub fn put_authority_quietly(&mut self, authority: &Authority) {
        let key = authority_key(authority.kind, &authority.id);
        self.put(Table::Authorities, &key, authority);
    }

    /// All unused join tokens.
    pub fn join_tokens(&self) -> Result<Vec<JoinToken>, StoreError> {
        self.records(Table::JoinTokens, &[], ALL)
    }

    /// All unused node tokens.
    pub fn node_tokens(&self) -> Result<Vec<NodeToken>, StoreError> {
        self.records(Table::NodeTokens, &[], ALL)
    }

    /// What this command has changed so far.
    pub fn changes(&self) -> impl Iterator<Item = &ChangeKind> {
        self.changes.iter().map(|change| &change.kind)
    }

    /// The running time at which something ends that is created now and lasts `seconds`; 0 before this version's feature level.
    pub fn running_end_ms(&self, seconds: i64) -> Result<i64, StoreError> {
        let now = self.time().running().0;
        let is_counted = now > 0 && self.upgraded_cluster()?.is_some();
        Ok(match is_counted {
            true => now.saturating_add(seconds.saturating_mul(1_000)),
            false => 0,
        })
    }
}
