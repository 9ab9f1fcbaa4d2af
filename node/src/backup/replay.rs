//! Finds the audit logs that a restore replays, and reports what it has applied and what it has undone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use chancery_audit::RESTORED_LOGS;
use chancery_audit::replay::{Baseline, LaterChanges};
use chancery_audit_log::{PublicKey, SigningKey, Timestamp, Writer, copies, find_directories};
use chancery_backup::Facts;
use chancery_base::environment;
use chancery_department::clusters;
use chancery_explain::shell_word;
use chancery_raft_store::apply::{Object, Withdrawal, WithdrawalResult};
use chancery_raft_store::epoch::Begun;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::migrate::UncertainEntry;
use chancery_raft_store::model::LockKind;
use chancery_server_config::Config;
use chancery_telemetry::rfc3339;
use chancery_transport::PeerKey;
use serde::{Deserialize, Serialize};

use super::admin_logs::Sent;
use super::published_roots::Difference;
use super::{BackupError, Options, Purpose, exchange, input, key_files, undone};

/// What to do if the cluster gets new roots.
const NEW_ROOT: &str = "It creates a new root: write the output of `chancery bundle show` to `trust_bundle_path` on each host, and \
    let the hosts join again. See \"If no CA key is left\" in docs/runbooks/back-up-and-restore.md.";
/// Most items of each list that are printed.
const PRINTED_MAX: usize = 1_000;
/// File in the data directory with the report, for the audit log.
const REPORT_FILE: &str = "restored-from.replay";
/// Most items of each list in the audit event.
const LOGGED_MAX: usize = 100;
/// Most items of each list in a refusal.
const REFUSED_MAX: usize = 20;

/// The later changes, before they are applied.
pub(crate) struct Replay {
    later: LaterChanges,
    published: Difference,
    is_skipped: bool,
    /// It has read a log that continues after the state, from another source than the backup itself.
    pub(super) has_later_log: bool,
    past_cluster_ids: Vec<String>,
    /// Those of the state after the replay.
    pub(crate) facts: Facts,
    /// The state had an authority that could sign under its own root, and the replay leaves none.
    pub(super) has_revoked_roots: bool,
    pub(super) has_new_roots: bool,
    /// Why the CA keys could not be tried.
    pub(super) untried_keys: Option<String>,
    /// Of a recovery that has migrated an older state.
    pub(super) uncertain: Vec<UncertainEntry>,
}

/// The result of a replay. Members of its JSON object may be added, never renamed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplayReport {
    skipped: bool,
    applied: Vec<String>,
    /// The ConfigMap with the former cluster's roots, and what was applied from it.
    published_in: String,
    applied_from_config_map: Vec<String>,
    /// The IDs of newer roots that leave the trust bundle.
    lost_roots: Vec<String>,
    unread_config_map: Option<String>,
    pub(crate) commands_to_repeat: Vec<String>,
    periods_without_log: Vec<PeriodReport>,
    problems: Vec<String>,
    uncertain_log_entries: Vec<String>,
    leaves_no_root: bool,
    untried_keys: Option<String>,
    lost: Vec<String>,
    /// The SPIFFE ID of each lost host's name, by that of its agent.
    pub(crate) lost_hosts: BTreeMap<String, String>,
    departments_to_reconnect: Vec<String>,
    undone_on_request: Vec<String>,
    /// The IDs that the cluster had before, the oldest first.
    pub(crate) past_cluster_ids: Vec<String>,
    /// The positions in the Raft log of the changes that it has applied.
    applied_positions: BTreeSet<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PeriodReport {
    from: String,
    to: Option<String>,
}

impl Replay {
    /// A damaged log is no error here; see [`Self::check_complete`].
    pub(super) fn read(
        config: &Config,
        flags: &Options,
        baseline: Baseline<'_>,
        mut facts: Facts,
        sent: &Sent,
        former_audit_directory: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let scratch = super::temporary_folder()?;
        sent.own
            .write(&scratch.path().join("own"))
            .and_then(|()| sent.of_later_clusters.write(&scratch.path().join("later")))
            .context("cannot write the admin log to a temporary folder; check TMPDIR")?;
        let mut unread = sent.unread.clone();
        let mut listed = |folder: &Path, found: io::Result<Vec<PathBuf>>| {
            found.unwrap_or_else(|error| {
                // A new machine has none of these folders.
                if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
                    unread.push(format!("{}: {error}", folder.display()));
                }
                Vec::new()
            })
        };
        // Also the logs that `set-aside` has moved, and those of earlier restores.
        let states = exchange::states(&config.data_dir);
        let further = [config.audit.directory.as_path(), scratch.path()];
        let mut directories = BTreeSet::from([config.audit.directory.clone()]);
        for folder in states
            .iter()
            .map(PathBuf::as_path)
            .chain(further)
            .chain(former_audit_directory)
        {
            directories.extend(listed(folder, find_directories(folder)));
        }
        if let Some(archive) = &flags.audit_archive {
            let found = find_directories(archive).map_err(input::unreadable(archive))?;
            ensure!(!found.is_empty(), BackupError::NoAuditLog(archive.clone()));
            directories.extend(found);
        }
        // They may have what a lost server logged while the others were behind.
        for own in directories.clone() {
            directories.extend(listed(&own, copies::directories(&own)));
        }
        let mut own_keys = own_audit_keys(&states, baseline);
        own_keys.extend(sent.own.keys_of_members(baseline));
        let mut later = LaterChanges::read(
            baseline,
            own_keys,
            &Vec::from_iter(directories),
            &flags.mistake,
        );
        if flags.skip_replay {
            for change in &mut later.changes {
                change.withdrawal = None;
            }
        }
        later.unread.extend(unread);
        later
            .unread
            .extend(of_earlier_restores(&states, baseline, &later));
        let now = environment::now();
        let had_root = facts
            .signing_authorities(now)
            .any(|authority| !authority.has_upstream_root());
        let logged = Vec::from_iter(later.withdrawals().cloned());
        let published = match flags.purpose == Purpose::Replace && !flags.skip_replay {
            true => Difference::read(config, baseline, &facts, &logged, now)?,
            false => Difference::default(),
        };
        for withdrawal in logged.iter().chain(&published.withdrawals) {
            for authority in &mut facts.authorities {
                withdrawal.apply_to_authority(authority);
            }
        }
        let has_revoked_roots = had_root && facts.signing_authorities(now).next().is_none();
        Ok(Self {
            has_later_log: sent.is_from_store || has_other_log(&later.continuing, scratch.path()),
            later,
            published,
            is_skipped: flags.skip_replay,
            past_cluster_ids: baseline.cluster.ids().cloned().collect(),
            facts,
            has_revoked_roots,
            has_new_roots: false,
            untried_keys: None,
            uncertain: Vec::new(),
        })
    }

    /// Fails if the restore knows of events that may have taken access away, and cannot apply them.
    pub(super) fn check_complete(&self) -> anyhow::Result<()> {
        let unverified = Vec::from_iter(self.later.unverified_withdrawals().map(undone::describe));
        let mut reasons = String::new();
        for (title, items) in [
            ("It cannot read all later events:", &self.later.unread),
            (
                "No key that it knows has signed these changes, so it cannot apply them:",
                &unverified,
            ),
        ] {
            if !items.is_empty() {
                let shown = &items[..items.len().min(REFUSED_MAX)];
                reasons += &format!("{title}\n  {}\n", shown.join("\n  "));
            }
            if items.len() > REFUSED_MAX {
                reasons += &format!("  and {} more\n", items.len() - REFUSED_MAX);
            }
        }
        ensure!(
            reasons.is_empty(),
            "nothing was changed, because this restore could give back access that was taken away.\n{reasons}\
             Correct that, or use a newer backup, also one of a cluster that was restored since. To continue with only the verified \
             events, add -acceptIncompleteLog (in [recovery]: accept_incomplete_log), and then repeat the changes that the report lists."
        );
        Ok(())
    }

    /// Whether the operator's period or actor matches any change.
    pub(super) fn undoes_something(&self) -> bool {
        self.later.changes.iter().any(|change| change.is_mistake)
    }

    /// Whether a server has replaced the recovery key with this ID.
    pub(crate) fn has_replaced(&self, key_id: &str) -> bool {
        self.later.replaced_recovery_keys.contains(key_id)
    }

    pub(super) fn withdrawals(&self) -> Vec<Withdrawal> {
        let all = self.later.withdrawals().chain(&self.published.withdrawals);
        all.cloned().collect()
    }

    /// The path of the ConfigMap by which a root is withdrawn.
    pub(super) fn withdrawing_config_map(&self) -> Option<&str> {
        let mut all = self.published.withdrawals.iter();
        all.any(|withdrawal| !withdrawal.is_lift())
            .then_some(&self.published.source)
    }

    pub(super) fn report(&self, begun: &Begun) -> ReplayReport {
        let results = &begun.withdrawal_results;
        let mut applied: Vec<_> = self
            .later
            .withdrawals()
            .zip(results)
            .filter_map(|(withdrawal, result)| match (withdrawal, result) {
                (_, WithdrawalResult::Unchanged) => None,
                (Withdrawal::Narrow(bound), WithdrawalResult::Deleted) => {
                    describe(&Withdrawal::Delete(bound.object()))
                }
                _ => describe(withdrawal),
            })
            .collect();
        applied.dedup();
        let mut remaining = results.iter().copied();
        let changes = Vec::from_iter(self.later.changes.iter().map(|change| {
            (
                change,
                change.withdrawal.as_ref().and_then(|_| remaining.next()),
            )
        }));
        let has_changed = |result: &Option<WithdrawalResult>| {
            result.is_some_and(|result| result != WithdrawalResult::Unchanged)
        };
        let positions = changes.iter().filter(|(change, result)| {
            has_changed(result) && change.withdrawal.as_deref().and_then(describe).is_some()
        });
        let from_config_map = (self.published.withdrawals.iter())
            .zip(remaining)
            .filter(|(_, result)| *result != WithdrawalResult::Unchanged)
            .filter_map(|(withdrawal, _)| describe(withdrawal));
        ReplayReport {
            published_in: self.published.source.clone(),
            applied_from_config_map: from_config_map.collect(),
            lost_roots: self.published.lost.clone(),
            unread_config_map: self.published.unread.clone(),
            applied_positions: positions.map(|(change, _)| change.log_index).collect(),
            skipped: self.is_skipped,
            applied,
            commands_to_repeat: undone::commands(&changes),
            periods_without_log: Vec::from_iter(self.later.gaps.iter().map(|gap| PeriodReport {
                from: rfc3339(gap.from.seconds()),
                to: gap.to.map(|to| rfc3339(to.seconds())),
            })),
            problems: [&self.later.unread[..], &self.later.problems[..]].concat(),
            uncertain_log_entries: self.uncertain.iter().map(ToString::to_string).collect(),
            leaves_no_root: self.has_new_roots,
            untried_keys: self.untried_keys.clone(),
            past_cluster_ids: self.past_cluster_ids.clone(),
            lost: undone::lost(&changes),
            lost_hosts: undone::lost_hosts(&changes),
            departments_to_reconnect: begun
                .departments_without_servers
                .iter()
                .map(clusters::how_to_reconnect)
                .collect(),
            undone_on_request: undone::mistakes(&self.later.changes),
        }
    }
}

impl ReplayReport {
    pub(super) fn save(&self, data_dir: &Path) -> Result<(), BackupError> {
        let path = data_dir.join(REPORT_FILE);
        let json = serde_json::to_vec_pretty(self).map_err(BackupError::of_store("the report"))?;
        key_files::write_private(&path, &json).map_err(exchange::failed("cannot write", &path))
    }

    /// `None` unless this node began its cluster with a restore or a recovery.
    pub(crate) fn load(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(data_dir.join(REPORT_FILE)).ok()?).ok()
    }

    /// Writes the audit event.
    pub(super) fn log(&self) {
        let first = |items: &[String]| serde_json::json!(items[..items.len().min(LOGGED_MAX)]);
        tracing::info!(
            target: "chancery::audit",
            event = "restore_replayed",
            skipped = self.skipped,
            applied_count = self.applied.len(),
            applied = %first(&self.applied),
            applied_from_config_map = %first(&self.applied_from_config_map),
            undone_count = self.commands_to_repeat.len(),
            periods_without_log = %serde_json::json!(self.periods_without_log),
            problems = %first(&self.problems),
            uncertain_log_entries = %first(&self.uncertain_log_entries),
        );
    }
}

impl fmt::Display for ReplayReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.skipped {
            writeln!(
                f,
                "warning: the replay was skipped, so all access that was withdrawn after the backup is back."
            )?;
        } else if self.applied.is_empty() && self.applied_from_config_map.is_empty() {
            writeln!(
                f,
                "No later lock, deletion or other withdrawal was applied."
            )?;
        }
        list(f, "Applied from the audit log:", &self.applied)?;
        let title = format!("Applied from the trust bundle in {}:", self.published_in);
        list(f, &title, &self.applied_from_config_map)?;
        list(
            f,
            "warning: these roots are newer than the restored state, and leave the trust bundle. Their SVIDs are refused, so restart \
             the proxies of a mesh:",
            &self.lost_roots,
        )?;
        if let Some(why) = &self.unread_config_map {
            writeln!(
                f,
                "warning: {why}. The server will overwrite that trust bundle, even if a root was revoked since."
            )?;
        }
        list(f, "Undone as you have asked:", &self.undone_on_request)?;
        for problem in &self.problems {
            writeln!(f, "warning: audit log: {problem}")?;
        }
        list(
            f,
            "warning: the last log entries were applied by this version's rules. Check these changes, and repeat or undo them:",
            &self.uncertain_log_entries,
        )?;
        list(
            f,
            "warning: these objects are newer than the restored state, and are lost. Create or invite them again:",
            &self.lost,
        )?;
        list(
            f,
            "warning: these later changes are undone. Check them, and repeat those that you still want:",
            &self.commands_to_repeat,
        )?;
        list(
            f,
            "warning: these departments get no new CA certificates, limits or locks until you reconnect them:",
            &self.departments_to_reconnect,
        )?;
        for PeriodReport { from, to } in &self.periods_without_log {
            writeln!(
                f,
                "warning: there is no verified audit log from {from} to {}.",
                to.as_deref().unwrap_or("now")
            )?;
        }
        writeln!(
            f,
            "If the cluster changed in that time, repeat its locks and deletions, or restore with the logs of other nodes (-auditArchive).\n\
             To restore again, first run `chancery set-aside`, or `chancery cluster rejoin` to keep this server's settings and keys."
        )?;
        if let Some(why) = &self.untried_keys {
            writeln!(
                f,
                "warning: the CA keys were not checked, because {why}. Check `chancery status` after the start."
            )?;
        }
        if self.leaves_no_root {
            writeln!(f, "warning: hosts will not trust this server. {NEW_ROOT}")?;
        }
        Ok(())
    }
}

fn list(f: &mut fmt::Formatter<'_>, title: &str, items: &[String]) -> fmt::Result {
    if !items.is_empty() {
        writeln!(
            f,
            "{title}\n  {}",
            items[..items.len().min(PRINTED_MAX)].join("\n  ")
        )?;
    }
    match items.len().saturating_sub(PRINTED_MAX) {
        0 => Ok(()),
        more => writeln!(
            f,
            "  and {more} more; after the restore, {REPORT_FILE} in the data directory has all"
        ),
    }
}

/// Whether one of these logs is not the backup's own, which is below `own` and can end shortly after the state. An earlier
/// restore has left that log in two more places, so a log there counts only if it ends later.
fn has_other_log(continuing: &[(PathBuf, Timestamp)], own: &Path) -> bool {
    let of_backup = continuing.iter().filter(|(dir, _)| dir.starts_with(own));
    let own_end = of_backup.map(|(_, end)| *end).max();
    continuing.iter().any(|(dir, end)| {
        let may_be_own = dir.starts_with(own)
            || dir
                .iter()
                .any(|part| part == RESTORED_LOGS || part == copies::FOLDER);
        !may_be_own || Some(*end) > own_end
    })
}

/// The audit keys of the nodes that ran on this machine, derived from their peer keys. In the baseline's own cluster,
/// only its members count. A state has no audit key of a member that had not yet recorded a checkpoint.
fn own_audit_keys(states: &[PathBuf], baseline: Baseline<'_>) -> Vec<PublicKey> {
    let audit_key = |dir: &PathBuf| {
        let record = IdentityRecord::load(dir).ok()??;
        let node = match record.cluster_id == baseline.cluster.id {
            true => {
                let pin = PeerKey::from_pkcs8(&record.peer_key).ok()?.spki_sha256();
                let mut members = baseline.members.iter();
                members.find(|member| member.spki_sha256 == pin)?.node_id
            }
            false => record.node_id,
        };
        let writer = Writer {
            cluster: record.cluster_id.clone(),
            node,
        };
        let key = SigningKey::derive(writer, &record.peer_key);
        Some(key.public().clone())
    };
    states.iter().filter_map(audit_key).collect()
}

/// What an earlier restore on this machine took from an archive is not in this machine's log.
fn of_earlier_restores(
    states: &[PathBuf],
    baseline: Baseline<'_>,
    later: &LaterChanges,
) -> Vec<String> {
    let seen = BTreeSet::from_iter(later.changes.iter().map(|change| change.log_index));
    let lacks = |report: &ReplayReport| {
        report.past_cluster_ids.contains(&baseline.cluster.id)
            && report
                .applied_positions
                .iter()
                .any(|at| *at > baseline.last && !seen.contains(at))
    };
    let lacking = states
        .iter()
        .filter(|dir| ReplayReport::load(dir).is_some_and(|report| lacks(&report)));
    Vec::from_iter(lacking.map(|dir| {
        format!(
            "an earlier restore applied changes that these logs lack; pass its -auditArchive again. {} lists them",
            dir.join(REPORT_FILE).display()
        )
    }))
}

/// `None` for a lasting key, because a line for each host would hide the locks, and for a cluster, which has its own list.
fn describe(withdrawal: &Withdrawal) -> Option<String> {
    let object = |object: &Object| {
        let (kind, name) = match object {
            Object::Entry(id) => ("entry".to_owned(), id),
            Object::Binding(role) => (
                format!("the role {} of", role.role().as_str()),
                &role.subject,
            ),
            Object::Department(name) => ("department".to_owned(), name),
            Object::Swarm(name) => ("swarm".to_owned(), name),
            Object::FederatedBundle(name) => ("the bundle of".to_owned(), name),
            Object::Relationship(name) => ("the federation with".to_owned(), name),
            Object::HostGroup(path) => ("the host group".to_owned(), path),
        };
        format!("{kind} {}", shell_word(name))
    };
    let (action, name) = match withdrawal {
        Withdrawal::Lock(lock) if lock.kind() == LockKind::Rekey => ("rekeyed", &lock.target),
        Withdrawal::Lock(lock) => ("locked", &lock.target),
        Withdrawal::Unlock(lock) if lock.kind() == LockKind::Rekey => {
            ("ended the rekey of", &lock.target)
        }
        Withdrawal::Unlock(lock) => ("unlocked", &lock.target),
        Withdrawal::Ban(agent) => ("banned", &agent.path),
        Withdrawal::Evict { path, .. } => ("evicted", path),
        Withdrawal::Delete(deleted) => return Some(format!("deleted {}", object(deleted))),
        Withdrawal::Narrow(bound) => return Some(format!("narrowed {}", object(&bound.object()))),
        Withdrawal::RegisterLastingKey { .. } | Withdrawal::NoteCluster { .. } => return None,
        Withdrawal::RemoveServer(path) => ("removed a department's server:", path),
        Withdrawal::RecreateDepartment(department) => ("created department", &department.name),
        Withdrawal::RevokeInSwarm { path, .. } => ("revoked", path),
        Withdrawal::EndRevocation(path) => ("withdrew the revocation of", path),
        Withdrawal::Suspend(department) => ("suspended", &department.name),
        Withdrawal::Resume(department) => ("resumed", &department.name),
        Withdrawal::RetireCluster(retired) => ("retired the cluster", &retired.cluster_id),
        Withdrawal::MarkCompromised(authority) => {
            ("marked as compromised: authority", &authority.id)
        }
        Withdrawal::Revoke(authority) => ("revoked authority", &authority.id),
        Withdrawal::KeepRoot(root) if root.upstream => ("kept the newer root", &root.id),
        Withdrawal::KeepRoot(root) => ("kept for a day: the newer root", &root.id),
        Withdrawal::RemoveFromBundle(key) => ("removed from the trust bundle: key", &key.id),
    };
    Some(format!("{action} {}", shell_word(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_other_log_ignores_the_log_of_the_backup_and_its_copies() {
        for (directory, end, counts) in [
            ("/scratch/own/b/c/node-2", 11, false),
            ("/data/set-aside-1/restored-audit/a/c/node-1", 10, false),
            ("/data/audit/peer-copies/c/node-1", 10, false),
            ("/data/audit/peer-copies/c/node-1", 11, true),
            ("/data/set-aside-1/audit", 10, true),
        ] {
            let logs = [("/scratch/own/a/c/node-1", 10), (directory, end)];
            let logs = logs.map(|(dir, end)| (PathBuf::from(dir), Timestamp::from_seconds(end)));
            let found = has_other_log(&logs, Path::new("/scratch"));
            assert_eq!(found, counts, "{directory} until {end}");
        }
    }
}
