//! Finds the newest backup in an object store, and the later events of the admin log.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Seek as _};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_backup::store::{Address, Kind, Object, Store};
use chancery_backup::{RecoveryKey, archive};
use chancery_raft_store::epoch::GAP;
use chancery_telemetry::rfc3339;

use super::Backup;
use super::admin_logs::{AdminLogs, Sent};

/// No server sends a larger piece of its log.
const LOG_BYTES_MAX: u64 = 8 << 20;

/// A recovery must not wait long for a store that is down.
const LIST_LIMIT: Duration = Duration::from_secs(20);

/// What the operator's flags mean for the search.
#[derive(Default)]
pub(crate) struct Wanted {
    /// The start of a mistake, in Unix seconds. Later backups contain it.
    pub(crate) before_s: Option<i64>,
    /// It has replaced the key of the backup, and opens the later events.
    pub(crate) newer_key: Option<RecoveryKey>,
    /// Of several clusters, take the one with the latest backup. Only for a check: the thief of a server can
    /// make up a cluster, so for a restore the operator chooses.
    pub(crate) picks_cluster: bool,
}

struct Search<F> {
    /// Fetches and decrypts a backup. The outer error is the store's, and the inner one the object's.
    open: F,
    /// Of one cluster and this key, the highest log position first.
    objects: Vec<Object>,
    tried: BTreeSet<String>,
    warnings: Vec<String>,
}

/// `address` names a store, the folder of one cluster, or one backup.
pub(super) async fn fetch(
    address: &Address,
    key: &RecoveryKey,
    wanted: &Wanted,
) -> anyhow::Result<Backup> {
    let store = Store::for_reading(&if address.is_object() {
        address.parent()
    } else {
        address.clone()
    })?;
    let mut all = store.list().await?;
    let mut warnings = Vec::new();
    if wanted.picks_cluster {
        warnings.extend(keep_latest_cluster(&mut all, key));
    }
    check_one_cluster(address, &all)?;
    let (mut objects, others): (Vec<_>, Vec<_>) = all
        .into_iter()
        .partition(|object| object.name.key_id == key.id());
    let first_ms = |objects: &[Object], key_id: &str| {
        objects
            .iter()
            .filter(|one| one.name.key_id == key_id)
            .map(|one| one.stored_ms)
            .min()
    };
    let newest_key = BTreeSet::from_iter(others.iter().map(|one| one.name.key_id.as_str()))
        .into_iter()
        .max_by_key(|id| first_ms(&others, id))
        .filter(|id| first_ms(&others, id) > first_ms(&objects, &key.id()));
    let last = objects
        .iter()
        .chain(&others)
        .max_by_key(|one| one.stored_ms)
        .cloned();
    let mut of_newer_key = None;
    if let Some(newer) = newest_key {
        let has_key = wanted
            .newer_key
            .as_ref()
            .is_some_and(|key| key.id() == newer);
        let is_newer_backup =
            |one: &Object| one.name.key_id == newer && is_wanted_backup(one, wanted);
        ensure!(
            address.is_object() || !others.iter().any(is_newer_backup),
            "the newest backups at {address} are for the recovery key {newer}, not for {}. Use that key; if it is lost, name the \
             address of one older backup",
            key.id()
        );
        let unread = format!(
            "the newest events at {address} are for the recovery key {newer}. To apply them, restore with that key as -newRecoveryKeyFile \
             (in [recovery]: new_recovery_key_file)"
        );
        ensure!(
            has_key || address.is_object(),
            "{unread}. If it is lost, name the address of one backup, and add -acceptIncompleteLog"
        );
        of_newer_key = (!has_key).then_some(unread);
    }
    objects.retain(|one| {
        address.is_object() || one.name.kind != Kind::Backup || is_wanted_backup(one, wanted)
    });
    objects.sort_by_key(|object| std::cmp::Reverse((object.name.log_index, object.stored_ms)));
    let open = async |object: &Object| {
        let mut file = super::temporary_file()?;
        store.get(object, &file).await?;
        file.rewind()?;
        Ok(Backup::decrypt(&object.address.to_string(), file, key))
    };
    let mut search = Search {
        open,
        objects,
        tried: BTreeSet::new(),
        warnings,
    };
    let found = match address.is_object() {
        true => search.named(address).await?,
        false => search.newest().await?,
    };
    let mut backup = found.with_context(|| {
        let period = wanted
            .before_s
            .map_or_else(String::new, |at| format!(" from before {}", rfc3339(at)));
        let problem = format!(
            "{address} has no backup{period} that the recovery key {} opens.",
            key.id()
        );
        let backups = others.iter().filter(|one| is_wanted_backup(one, wanted));
        let advice = backups.max_by_key(|one| one.stored_ms).map(|one| {
            format!(
                "Pass the key {} as -recoveryKeyFile, and this one as -newRecoveryKeyFile (in [recovery]: recovery_key_file \
                 and new_recovery_key_file).",
                one.name.key_id
            )
        });
        [&[problem], advice.as_slice(), &search.warnings]
            .concat()
            .join(" ")
    })?;
    backup.logs.unread.extend(of_newer_key);
    let index = backup.survey.applied.index;
    backup.logs.is_from_store = has_log_since(search.objects.iter().chain(&others), index);
    let newer = wanted.newer_key.iter().map(|key| (key, &others));
    for (key, objects) in [(key, &search.objects)].into_iter().chain(newer) {
        let damage = add_logs(&store, objects, key, index, &mut backup.logs.own).await?;
        backup.logs.unread.extend(damage);
    }
    if let Some(last) = last {
        let store = Store::for_reading(&last.address.parent().parent())?;
        // The credentials may allow only the chosen folder.
        let all = store.list().await.unwrap_or_default();
        search.warnings.extend(later_cluster(&last, &all));
        let keys = Vec::from_iter([key].into_iter().chain(&wanted.newer_key));
        add_later_clusters(
            &store,
            &all,
            &last.name.cluster_id,
            index,
            &keys,
            &mut backup.logs,
        )
        .await?;
    }
    backup.warnings = search.warnings;
    backup.is_key_replaced = newest_key.is_some();
    Ok(backup)
}

fn is_wanted_backup(object: &Object, wanted: &Wanted) -> bool {
    object.name.kind == Kind::Backup
        && wanted
            .before_s
            .is_none_or(|at| object.stored_ms / 1_000 < at)
}

/// Whether these objects of one cluster show that it has sent its log, and was still sending at the log position `index`.
/// The last piece can be older than that position, because not every log entry has an event.
fn has_log_since<'a>(mut objects: impl Iterator<Item = &'a Object> + Clone, index: u64) -> bool {
    objects.clone().any(|one| one.name.kind == Kind::Log)
        && objects.any(|one| one.name.log_index >= index)
}

/// Where a state comes from, if not from the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Base {
    Survivor,
    File,
}

/// Adds the events that follow such a state.
pub(super) async fn later_logs(
    address: &str,
    cluster_id: &str,
    index: u64,
    key: Option<&RecoveryKey>,
    base: Base,
    logs: &mut Sent,
) -> anyhow::Result<()> {
    let address: &Address = &address
        .parse()
        .map_err(|why| anyhow::anyhow!("backup.store {why}"))?;
    let store = Store::for_reading(address)?;
    let listed = tokio::time::timeout(LIST_LIMIT, store.list()).await;
    let mut objects = match listed
        .map_err(anyhow::Error::from)
        .and_then(|listed| listed)
    {
        Ok(objects) => objects,
        Err(error) => {
            logs.unread.push(format!(
                "cannot look for later events at {address}, which needs credentials that may read it: {error:#}"
            ));
            return Ok(());
        }
    };
    add_later_clusters(&store, &objects, cluster_id, index, key.as_slice(), logs).await?;
    objects.retain(|one| one.name.cluster_id == cluster_id);
    logs.is_from_store = has_log_since(objects.iter(), index);
    let later = objects.iter().filter(|one| one.name.log_index > index);
    let Some(newest) = later.max_by_key(|one| one.stored_ms) else {
        return Ok(());
    };
    let key = key.filter(|key| key.id() == newest.name.key_id).with_context(|| {
        let id = &newest.name.key_id;
        let advice = match base {
            Base::Survivor => format!("pass the recovery key {id} as -recoveryKeyFile (in [recovery]: recovery_key_file)"),
            Base::File => format!("restore from that address in place of the file, with the recovery key {id}"),
        };
        format!(
            "nothing was changed, because {address} has events that this server lacks, such as locks. To apply them, {advice}. To lose \
             them, pass -skipReplay (in [recovery]: skip_replay)"
        )
    })?;
    let damage = add_logs(&store, &objects, key, index, &mut logs.own).await?;
    logs.unread.extend(damage);
    Ok(())
}

/// Adds the logs of the other clusters that may have continued a state. Those have later log positions, which a
/// restore has moved far ahead.
async fn add_later_clusters(
    store: &Store,
    all: &[Object],
    cluster_id: &str,
    index: u64,
    keys: &[&RecoveryKey],
    logs: &mut Sent,
) -> anyhow::Result<()> {
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for one in all {
        let name = &one.name;
        if name.kind == Kind::Log
            && name.cluster_id != cluster_id
            && name.log_index > index.max(GAP)
        {
            clusters
                .entry(one.address.parent().to_string())
                .or_default()
                .push(one.clone());
        }
    }
    for (folder, pieces) in clusters {
        let mut missing = BTreeSet::from_iter(pieces.iter().map(|one| &one.name.key_id));
        for key in keys {
            missing.remove(&key.id());
            let damage = add_logs(store, &pieces, key, index, &mut logs.of_later_clusters).await?;
            logs.unread.extend(damage);
        }
        logs.unread.extend(missing.first().map(|id| {
            format!("{folder} has the events of a later cluster, for the recovery key {id}; restore from that address")
        }));
    }
    Ok(())
}

/// A segment can be verified only from its beginning, which may be older than the log position `index`. Returns what it has skipped.
async fn add_logs(
    store: &Store,
    objects: &[Object],
    key: &RecoveryKey,
    index: u64,
    logs: &mut AdminLogs,
) -> anyhow::Result<Option<String>> {
    let key_id = key.id();
    let pieces = Vec::from_iter(
        objects
            .iter()
            .filter(|one| one.name.kind == Kind::Log && one.name.key_id == key_id),
    );
    let segment = |object: &Object| (object.name.node_id, object.name.detail.clone());
    let later = pieces.iter().filter(|one| one.name.log_index >= index);
    let segments = BTreeSet::from_iter(later.map(|one| segment(one)));
    let mut skipped = 0;
    for object in pieces {
        if !segments.contains(&segment(object)) {
            continue;
        }
        let mut bytes = Vec::new();
        if object.bytes <= LOG_BYTES_MAX {
            store.get(object, &mut bytes).await?;
        }
        match archive::read(&bytes[..], key, io::sink()) {
            Ok(files) => logs.add(&files),
            Err(_) => skipped += 1,
        }
    }
    Ok((skipped > 0)
        .then(|| format!("{skipped} pieces of the admin log in the object store are damaged")))
}

/// Log positions of different clusters say nothing about which one the operator wants.
fn check_one_cluster(address: &Address, objects: &[Object]) -> anyhow::Result<()> {
    let mut clusters = BTreeMap::<_, i64>::new();
    for object in objects {
        let last = clusters
            .entry(object.address.parent().to_string())
            .or_default();
        *last = object.stored_ms.max(*last);
    }
    ensure!(
        !clusters.is_empty(),
        "{address} has no backup; check the address against backup.store"
    );
    let lines = clusters
        .iter()
        .map(|(folder, ms)| format!("\n  {folder}  (last object at {})", rfc3339(ms / 1_000)));
    ensure!(
        clusters.len() == 1,
        "{address} has the backups of several clusters; repeat this with the address of one:{}",
        String::from_iter(lines)
    );
    Ok(())
}

/// Keeps only the objects of the cluster that has sent the latest backup for this key. Says so if there were others.
fn keep_latest_cluster(objects: &mut Vec<Object>, key: &RecoveryKey) -> Option<String> {
    let (key_id, count) = (key.id(), objects.len());
    let backups = objects
        .iter()
        .filter(|one| one.name.kind == Kind::Backup && one.name.key_id == key_id);
    let folder = backups
        .max_by_key(|one| (one.stored_ms, one.name.log_index))?
        .address
        .parent();
    objects.retain(|one| one.address.parent() == folder);
    (objects.len() < count).then(|| {
        format!("The store has several clusters, and this is the one with the latest backup. To restore it, give the address {folder}")
    })
}

/// Warns if another cluster has followed the one that has sent this `last` object.
fn later_cluster(last: &Object, all: &[Object]) -> Option<String> {
    let newest = all.iter().max_by_key(|one| one.stored_ms)?;
    (newest.name.cluster_id != last.name.cluster_id).then(|| {
        format!(
            "The store has newer data, from another cluster: {} (last object at {}).",
            newest.address.parent(),
            rfc3339(newest.stored_ms / 1_000)
        )
    })
}

impl<F: AsyncFn(&Object) -> anyhow::Result<anyhow::Result<Backup>>> Search<F> {
    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.objects
            .iter()
            .filter(move |object| object.name.kind == kind)
    }

    async fn named(&mut self, address: &Address) -> anyhow::Result<Option<Backup>> {
        let Some(named) = self
            .of_kind(Kind::Backup)
            .find(|object| object.address == *address)
            .cloned()
        else {
            return Ok(None);
        };
        let is_earlier_lock = |lock: &Object| {
            lock.name.node_id == named.name.node_id && lock.stored_ms <= named.stored_ms
        };
        ensure!(
            !self.of_kind(Kind::Locked).any(is_earlier_lock),
            "node {} sent {address} after it was locked as stolen; use another backup",
            named.name.node_id
        );
        let newer = self
            .of_kind(Kind::Backup)
            .find(|other| other.name.log_index > named.name.log_index);
        let warning = newer.map(|newer| format!("The store has a newer backup: {}", newer.address));
        self.warnings.extend(warning);
        self.first(|object| object.address == *address, |_| true)
            .await
    }

    /// The thief of a server can write under any name, and any contents. Only the store's own times and the peer keys
    /// are beyond that. So after a lock, each backup must be signed by an unlocked member of the one before.
    async fn newest(&mut self) -> anyhow::Result<Option<Backup>> {
        let first_backup = self
            .of_kind(Kind::Backup)
            .map(|object| object.stored_ms)
            .min();
        let lock_times = self.of_kind(Kind::Locked).map(|lock| lock.stored_ms);
        // A lock from before the first backup is older than this recovery key.
        let Some(locked_ms) = lock_times.filter(|ms| Some(*ms) > first_backup).min() else {
            return self.first(|_| true, |_| true).await;
        };
        let locked = BTreeSet::from_iter(self.of_kind(Kind::Locked).map(|lock| lock.name.node_id));
        let Some(mut best) = self
            .first(|object| object.stored_ms < locked_ms, |_| true)
            .await?
        else {
            return Ok(None);
        };
        loop {
            let trusted = best.facts.members.iter().filter(|member| {
                !locked.contains(&member.node_id)
                    && !best.facts.stolen_nodes.contains(&member.node_id)
            });
            let trusted = BTreeMap::from_iter(
                trusted.map(|member| (member.node_id, member.spki_sha256.clone())),
            );
            let is_later = |object: &Object| {
                object.name.log_index > best.survey.applied.index
                    && trusted.contains_key(&object.name.node_id)
            };
            let is_signed = |backup: &Backup| {
                backup
                    .writer()
                    .is_some_and(|key| trusted.values().any(|known| *known == key))
            };
            match self.first(is_later, is_signed).await? {
                Some(later) => best = later,
                None => return Ok(Some(best)),
            }
        }
    }

    /// The wanted backup with the highest position that is what its name says.
    async fn first(
        &mut self,
        is_wanted: impl Fn(&Object) -> bool,
        is_trusted: impl Fn(&Backup) -> bool,
    ) -> anyhow::Result<Option<Backup>> {
        for object in Vec::from_iter(
            self.of_kind(Kind::Backup)
                .filter(|object| is_wanted(object))
                .cloned(),
        ) {
            let address = object.address.to_string();
            if !self.tried.insert(address.clone()) {
                continue;
            }
            let why = match (self.open)(&object).await? {
                Err(error) => format!("{:#}", error.root_cause()),
                Ok(backup)
                    if (
                        &backup.survey.header.cluster_id,
                        backup.survey.applied.index,
                    ) != (&object.name.cluster_id, object.name.log_index) =>
                {
                    "its contents differ from its name".to_owned()
                }
                Ok(backup) if !is_trusted(&backup) => {
                    "a server was stolen, and no other one has signed it".to_owned()
                }
                Ok(backup) => return Ok(Some(backup)),
            };
            self.warnings.push(format!("Skipped {address}: {why}."));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
