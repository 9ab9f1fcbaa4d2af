//! A department's cluster that was retired stays retired: under any name, and also as a restore of its backup.
//!
//! A cluster states its IDs itself. So this prevents mistakes; a thief is kept out by the lack of an enrolment.

use std::collections::BTreeSet;

use super::child;
use crate::model::{Child, ChildStanding, Department, RetiredCluster};
use crate::store::StoreError;
use crate::view::Txn;

/// Whether the cluster with this ID and these earlier IDs is retired.
pub(super) fn is_retired(txn: &Txn<'_>, id: &str, past_ids: &[String]) -> Result<bool, StoreError> {
    for past in past_ids {
        if txn
            .retired_cluster(past)?
            .is_some_and(|past| past.with_successors)
        {
            return Ok(true);
        }
    }
    Ok(txn.retired_cluster(id)?.is_some())
}

/// Adds the IDs of a reporting cluster to its department. If it `replaces` the others, it retires them first.
pub(super) fn note_cluster(
    txn: &mut Txn<'_>,
    reporting: &Child,
    past_ids: &[String],
    replaces: bool,
) -> Result<(), StoreError> {
    let Some(mut department) = department_of(txn, reporting)? else {
        return Ok(());
    };
    let own = Vec::from_iter(past_ids.iter().chain([&reporting.cluster_id]));
    if replaces {
        let others = department.cluster_ids.iter().filter(|id| !own.contains(id));
        retire(txn, &department, others.cloned().collect(), true)?;
    }
    let ids = &mut department.cluster_ids;
    if own.iter().all(|id| ids.contains(id)) {
        return Ok(());
    }
    ids.retain(|id| !own.contains(&id));
    ids.extend(own.into_iter().cloned());
    ids.drain(..ids.len().saturating_sub(Department::CLUSTER_IDS_MAX));
    txn.put_department(&department);
    Ok(())
}

/// Retires one cluster of a department that continues. Its successors are not refused: one may be the real cluster.
pub(super) fn retire_one(txn: &mut Txn<'_>, cluster: &Child) -> Result<(), StoreError> {
    match department_of(txn, cluster)? {
        Some(department) => retire(txn, &department, [cluster.cluster_id.clone()].into(), false),
        None => Ok(()),
    }
}

/// Retires every cluster that a department has had. Call it before its servers and keys are removed.
pub(super) fn retire_all(txn: &mut Txn<'_>, department: &Department) -> Result<(), StoreError> {
    let mut ids = BTreeSet::from_iter(department.cluster_ids.iter().cloned());
    // These show the clusters that have not reported yet, or not since the upgrade.
    let recorded = txn.children_of(&department.server_path())?;
    ids.extend(recorded.into_iter().map(|cluster| cluster.cluster_id));
    let keys = txn.bundle_authorities()?.into_iter();
    let keys = keys.filter(|key| key.is_published_key() && department.has_server(&key.publisher));
    ids.extend(keys.map(|key| key.cluster_id));
    for id in &department.enrolled {
        if let Some(entry) = txn.entry(id)?
            && let Some(member) = txn
                .agent(&entry.parent_path)?
                .and_then(|agent| agent.member)
        {
            ids.insert(member.cluster_id);
        }
    }
    retire(txn, department, ids, true)
}

/// Repeats a retirement in a restored state, where the cluster may still count.
pub(super) fn repeat(txn: &mut Txn<'_>, retired: &RetiredCluster) -> Result<(), StoreError> {
    txn.put_retired_clusters(std::slice::from_ref(retired))?;
    let path = format!("{}{}", Department::SERVERS, retired.department);
    let cluster = txn.child(&path, &retired.cluster_id)?;
    if let Some(cluster) = cluster.filter(|found| found.standing() != ChildStanding::Retired) {
        child::set_standing(txn, &cluster, ChildStanding::Retired)?;
    }
    Ok(())
}

fn retire(
    txn: &mut Txn<'_>,
    department: &Department,
    mut ids: BTreeSet<String>,
    with_successors: bool,
) -> Result<(), StoreError> {
    ids.remove("");
    // Otherwise a department could lock out another one, by reporting that one's ID as its own.
    for other in txn.departments()? {
        if other.name != department.name {
            ids.retain(|id| !other.cluster_ids.contains(id));
        }
    }
    for other in txn.children()? {
        if other.is_current() && !department.has_server(&other.path) {
            ids.remove(&other.cluster_id);
        }
    }
    let records = Vec::from_iter(ids.into_iter().map(|cluster_id| RetiredCluster {
        cluster_id,
        department: department.name.clone(),
        retired_at: txn.now(),
        with_successors,
    }));
    txn.put_retired_clusters(&records)
}

fn department_of(txn: &Txn<'_>, cluster: &Child) -> Result<Option<Department>, StoreError> {
    match cluster.path.strip_prefix(Department::SERVERS) {
        Some(name) => txn.department(name),
        None => Ok(None),
    }
}
