//! Downstream clusters, and the CA certificates that they hold.

use std::collections::BTreeSet;

use super::{Table, Txn, decode, parent_key};
use crate::model::{AuthorityKind, AuthorityStatus, Child, DownstreamCa, RetiredCluster};
use crate::store::StoreError;

impl Txn<'_> {
    /// Downstream cluster by path and cluster id.
    pub fn child(&self, path: &str, cluster_id: &str) -> Result<Option<Child>, StoreError> {
        self.get(Table::Children, &parent_key(path, Some(cluster_id)))
    }

    /// Every downstream cluster, by path and cluster id. There are at most [`Child::COUNT_MAX`].
    pub fn children(&self) -> Result<Vec<Child>, StoreError> {
        self.pairs(Table::Children, &[], usize::MAX / 4)?
            .into_iter()
            .map(|(_, bytes)| decode(Table::Children, &bytes))
            .collect()
    }

    /// The downstream clusters with this path.
    pub(crate) fn children_of(&self, path: &str) -> Result<Vec<Child>, StoreError> {
        self.records(Table::Children, &parent_key(path, None), usize::MAX / 4)
    }

    /// Inserts or replaces a downstream cluster.
    pub fn put_child(&mut self, child: &Child) {
        self.put(Table::Children, &child_key(child), child);
    }

    /// Removes a downstream cluster.
    pub fn remove_child(&mut self, child: &Child) -> Result<(), StoreError> {
        self.remove(Table::Children, &child_key(child));
        if self
            .get_bytes(Table::ChildHealth, &child_key(child))?
            .is_some()
        {
            self.remove(Table::ChildHealth, &child_key(child));
        }
        Ok(())
    }

    /// The record of a retired cluster.
    pub(crate) fn retired_cluster(&self, id: &str) -> Result<Option<RetiredCluster>, StoreError> {
        self.get(Table::RetiredClusters, id.as_bytes())
    }

    /// Records retired clusters, and forgets the oldest ones beyond the limit. It never weakens a record.
    pub(crate) fn put_retired_clusters(
        &mut self,
        clusters: &[RetiredCluster],
    ) -> Result<(), StoreError> {
        if clusters.is_empty() {
            return Ok(());
        }
        for new in clusters {
            let known = self.retired_cluster(&new.cluster_id)?;
            if known.is_none_or(|known| new.with_successors && !known.with_successors) {
                self.put(Table::RetiredClusters, new.cluster_id.as_bytes(), new);
            }
        }
        let mut all: Vec<RetiredCluster> =
            self.records(Table::RetiredClusters, &[], usize::MAX / 4)?;
        let excess = all.len().saturating_sub(RetiredCluster::COUNT_MAX);
        all.sort_by_key(|one| one.retired_at);
        // The date may have been set back, so the new ones are not always the last.
        let earlier = all
            .iter()
            .filter(|one| clusters.iter().all(|new| new.cluster_id != one.cluster_id));
        for oldest in earlier.take(excess) {
            self.remove(Table::RetiredClusters, oldest.cluster_id.as_bytes());
        }
        Ok(())
    }

    /// Paths and cluster ids of servers that hold a valid and trusted CA certificate; `None` if
    /// there are more than `limit` certificates to check.
    pub fn holders_of_cas(
        &self,
        limit: usize,
    ) -> Result<Option<BTreeSet<(String, String)>>, StoreError> {
        let rows = self.pairs(Table::DownstreamCas, &[], limit.saturating_add(1))?;
        if rows.len() > limit {
            return Ok(None);
        }
        let authorities = self.authorities(AuthorityKind::X509.into())?;
        let trusted = authorities
            .into_iter()
            .filter(|a| a.status() != AuthorityStatus::Revoked);
        let trusted: BTreeSet<String> = trusted.map(|a| a.id).collect();
        let mut holders = BTreeSet::new();
        for (_, bytes) in rows {
            let ca: DownstreamCa = decode(Table::DownstreamCas, &bytes)?;
            if !self.settled().has_passed(ca.expires_at) && trusted.contains(&ca.authority_id) {
                holders.insert((ca.caller_path, ca.cluster_id));
            }
        }
        Ok(Some(holders))
    }

    /// At most `limit` CA certificates of downstream servers, in the order of their expiry.
    pub fn downstream_cas(&self, limit: usize) -> Result<Vec<DownstreamCa>, StoreError> {
        let rows = self.pairs(Table::DownstreamCas, &[], limit)?;
        let rows = rows.into_iter();
        rows.map(|(_, bytes)| decode(Table::DownstreamCas, &bytes))
            .collect()
    }
}

/// Key of a downstream cluster in its table.
pub(crate) fn child_key(child: &Child) -> Vec<u8> {
    parent_key(&child.path, Some(&child.cluster_id))
}
