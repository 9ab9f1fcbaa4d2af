//! Finds the audit logs that a restore replays, and reports what it has applied and what it has undone.

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use chancery_audit::replay::{Baseline, LaterChanges};
use chancery_audit_log::{PublicKey, SigningKey, Writer, copies, find_directories};
use chancery_backup::Facts;
use chancery_base::environment;
use chancery_explain::shell_word;
use chancery_raft_store::apply::{Object, Withdrawal, WithdrawalResult};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::migrate::UncertainEntry;
use chancery_raft_store::model::LockKind;
use chancery_server_config::Config;
use chancery_telemetry::rfc3339;
use chancery_transport::PeerKey;
use serde::{Deserialize, Serialize};

use super::{BackupError, Options, exchange, input, key_files, undone};

/// What to do if the cluster gets new roots.
const NEW_ROOT: &str = "It creates a new root: write the output of `chancery bundle show` to `trust_bundle_path` on each host, and \
    let the hosts join again. See \"If no CA key is left\" in docs/runbooks/back-up-and-restore.md.";
/// Most items of each list that are printed.
const PRINTED_MAX: usize = 1_000;
/// File in the data directory with the report, for the audit log.
const REPORT_FILE: &str = "restored-from.replay";
/// Most items of each list in the audit event.
const LOGGED_MAX: usize = 100;

/// The later changes, before they are applied.
pub(crate) struct Replay {
    later: LaterChanges,
    is_skipped: bool,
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
    pub(crate) commands_to_repeat: Vec<String>,
    periods_without_log: Vec<PeriodReport>,
    problems: Vec<String>,
    uncertain_log_entries: Vec<String>,
    leaves_no_root: bool,
    untried_keys: Option<String>,
    lost: Vec<String>,
    undone_on_request: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PeriodReport {
    from: String,
    to: Option<String>,
}

impl Replay {
    /// Fails only for a wrong archive. A damaged log must not prevent a restore, so it is reported.
    pub(super) fn read(
        config: &Config,
        flags: &Options,
        baseline: Baseline<'_>,
        mut facts: Facts,
        logs: &[PathBuf],
    ) -> Result<Self, BackupError> {
        // Also the logs that `set-aside` has moved, and those of earlier restores. A new machine has none of these folders.
        let mut folders = exchange::states(&config.data_dir).unwrap_or_default();
        folders.extend(logs.iter().chain([&config.audit.directory]).cloned());
        let mut directories = BTreeSet::from_iter(
            folders
                .iter()
                .flat_map(|folder| find_directories(folder).unwrap_or_default()),
        );
        directories.insert(config.audit.directory.clone());
        // They may have what a lost server logged while this one was behind.
        let copies = directories
            .iter()
            .flat_map(|own| copies::directories(own).unwrap_or_default());
        directories.extend(Vec::from_iter(copies));
        if let Some(archive) = &flags.audit_archive {
            let found = find_directories(archive).map_err(input::unreadable(archive))?;
            if found.is_empty() {
                return Err(BackupError::NoAuditLog(archive.clone()));
            }
            directories.extend(found);
        }
        let own_keys = own_audit_keys(&config.data_dir, baseline);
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
        later.problems.extend(of_earlier_restores(
            &config.data_dir,
            baseline.at_ms,
            &later,
        ));
        let now = environment::now();
        let had_root = facts
            .signing_authorities(now)
            .any(|authority| !authority.has_upstream_root());
        for withdrawal in later.withdrawals() {
            for authority in &mut facts.authorities {
                withdrawal.apply_to_authority(authority);
            }
        }
        let has_revoked_roots = had_root && facts.signing_authorities(now).next().is_none();
        Ok(Self {
            later,
            is_skipped: flags.skip_replay,
            facts,
            has_revoked_roots,
            has_new_roots: false,
            untried_keys: None,
            uncertain: Vec::new(),
        })
    }

    pub(super) fn note(&mut self, problem: Option<String>) {
        self.later.problems.extend(problem);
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
        self.later.withdrawals().cloned().collect()
    }

    /// `results` has one item for each withdrawal.
    pub(super) fn report(&self, results: &[WithdrawalResult]) -> ReplayReport {
        let mut applied: Vec<_> = self
            .later
            .withdrawals()
            .zip(results)
            .filter_map(|(withdrawal, result)| match (withdrawal, result) {
                (_, WithdrawalResult::Unchanged) => None,
                (Withdrawal::Narrow(bound), WithdrawalResult::Deleted) => {
                    Some(describe(&Withdrawal::Delete(bound.object())))
                }
                _ => Some(describe(withdrawal)),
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
        ReplayReport {
            skipped: self.is_skipped,
            applied,
            commands_to_repeat: undone::commands(&changes),
            periods_without_log: Vec::from_iter(self.later.gaps.iter().map(|gap| PeriodReport {
                from: rfc3339(gap.from.seconds()),
                to: gap.to.map(|to| rfc3339(to.seconds())),
            })),
            problems: self.later.problems.clone(),
            uncertain_log_entries: self.uncertain.iter().map(ToString::to_string).collect(),
            leaves_no_root: self.has_new_roots,
            untried_keys: self.untried_keys.clone(),
            lost: undone::lost(&changes),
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
        } else if self.applied.is_empty() {
            writeln!(
                f,
                "No later lock, deletion or other withdrawal was applied."
            )?;
        }
        list(f, "Applied from the audit log:", &self.applied)?;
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
             To restore again, first run `chancery set-aside` (for `init -restore`) or `chancery cluster rejoin` (for `backup restore`)."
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

/// The audit keys of the baseline's members that ran on this machine, derived from their pinned peer keys.
/// A state has no audit key of a member that had not yet recorded a checkpoint.
fn own_audit_keys(data_dir: &Path, baseline: Baseline<'_>) -> Vec<PublicKey> {
    let audit_key = |dir: &PathBuf| {
        let record = IdentityRecord::load(dir).ok()??;
        let pin = PeerKey::from_pkcs8(&record.peer_key).ok()?.spki_sha256();
        let mut members = baseline.members.iter();
        let member = members.find(|member| member.spki_sha256 == pin)?;
        let writer = Writer {
            cluster: record.cluster_id.clone(),
            node: member.node_id,
        };
        let key = SigningKey::derive(writer, &record.peer_key);
        Some(key.public().clone())
    };
    // A new machine has no data directory yet.
    let states = exchange::states(data_dir).unwrap_or_default();
    states.iter().filter_map(audit_key).collect()
}

/// What an earlier restore on this machine took from an archive is not in this machine's log.
fn of_earlier_restores(data_dir: &Path, since_ms: i64, later: &LaterChanges) -> Option<String> {
    let mut known: BTreeSet<_> = later.withdrawals().map(describe).collect();
    known.extend(
        later
            .withdrawals()
            .filter_map(|withdrawal| match withdrawal {
                Withdrawal::Narrow(bound) => Some(describe(&Withdrawal::Delete(bound.object()))),
                _ => None,
            }),
    );
    let is_later = |dir: &PathBuf| {
        dir.join(REPORT_FILE)
            .metadata()
            .is_ok_and(|found| found.mtime() > since_ms.div_euclid(1_000))
    };
    let missing: Vec<_> = data_dir
        .read_dir()
        .ok()?
        .flatten()
        .map(|item| item.path())
        .chain([data_dir.to_owned()])
        .filter(is_later)
        .filter_map(|dir| ReplayReport::load(&dir))
        .flat_map(|report| report.applied)
        .filter(|change| !known.contains(change))
        .collect();
    (!missing.is_empty()).then(|| format!(
        "an earlier restore applied these changes, and this one does not; repeat them, or restore again with its -auditArchive:\n  {}",
        missing.join("\n  ")
    ))
}

fn describe(withdrawal: &Withdrawal) -> String {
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
        Withdrawal::Delete(deleted) => return format!("deleted {}", object(deleted)),
        Withdrawal::Narrow(bound) => return format!("narrowed {}", object(&bound.object())),
        Withdrawal::RevokeInSwarm { path, .. } => ("revoked", path),
        Withdrawal::EndRevocation(path) => ("withdrew the revocation of", path),
        Withdrawal::Suspend(department) => ("suspended", &department.name),
        Withdrawal::Resume(department) => ("resumed", &department.name),
        Withdrawal::MarkCompromised(authority) => {
            ("marked as compromised: authority", &authority.id)
        }
        Withdrawal::Revoke(authority) => ("revoked authority", &authority.id),
        Withdrawal::RemoveFromBundle(key) => ("removed from the trust bundle: key", &key.id),
    };
    format!("{action} {}", shell_word(name))
}
