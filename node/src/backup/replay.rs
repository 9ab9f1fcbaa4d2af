//! Finds the audit logs that a restore replays, and reports what it has applied and what it has undone.

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use chancery_audit::replay::{Baseline, LaterChanges};
use chancery_audit_log::{PublicKey, SigningKey, Writer, find_directories};
use chancery_backup::Facts;
use chancery_base::environment;
use chancery_commands::ReplayFlags;
use chancery_explain::shell_word;
use chancery_raft_store::apply::{Withdrawal, WithdrawalResult};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::migrate::UncertainEntry;
use chancery_raft_store::model::LockKind;
use chancery_raft_store::snapshot::Survey;
use chancery_server_config::Config;
use chancery_telemetry::rfc3339;
use chancery_transport::PeerKey;
use serde::{Deserialize, Serialize};

use super::{BackupError, exchange, input, key_files, undone};

/// What to do if the replay has left no root.
pub(crate) const NEW_ROOT: &str = "The backup's CA was revoked or declared stolen later, so it cannot sign again. A backup from after \
    that rotation avoids this. With this one, the server creates a new root: write the output of `chancery bundle show` to \
    `trust_bundle_path` on each host, and let the hosts join again. See \"If the backup's root was revoked\" in \
    docs/runbooks/back-up-and-restore.md.";
/// File in the data directory with the report, for the audit log.
const REPORT_FILE: &str = "restored-from.replay";
/// Most items of each list in the audit event.
const LOGGED_MAX: usize = 100;

/// The later changes, before they are applied.
#[derive(Default)]
pub(crate) struct Replay {
    later: LaterChanges,
    is_skipped: bool,
    /// Those of the state after the replay.
    pub(crate) facts: Facts,
    /// The state had an authority that could sign under its own root, and the replay leaves none.
    pub(crate) leaves_no_root: bool,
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
    pub(crate) leaves_no_root: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct PeriodReport {
    from: String,
    to: Option<String>,
}

impl Replay {
    pub(crate) fn after_backup(
        config: &Config,
        flags: &ReplayFlags,
        survey: &Survey,
        facts: &Facts,
    ) -> Result<Self, BackupError> {
        let origin = survey.header.origin.as_ref();
        let baseline = Baseline {
            cluster: &survey.cluster,
            members: &facts.members,
            bundle_authorities: &facts.bundle_authorities,
            applied: survey.applied.index,
            last: survey.applied.index,
            at_ms: origin
                .filter(|origin| origin.stale_ms.is_none())
                .map_or(survey.cluster.clock_ms, |origin| origin.created_at_ms),
        };
        Self::read(config, flags, baseline, facts.clone())
    }

    /// Fails only for a wrong archive. A damaged log must not prevent a restore, so it is reported.
    pub(super) fn read(
        config: &Config,
        flags: &ReplayFlags,
        baseline: Baseline<'_>,
        mut facts: Facts,
    ) -> Result<Self, BackupError> {
        let mut directories = vec![config.audit.directory.clone()];
        if let Some(archive) = &flags.audit_archive {
            let found = find_directories(archive).map_err(input::unreadable(archive))?;
            if found.is_empty() {
                return Err(BackupError::NoAuditLog(archive.clone()));
            }
            directories.extend(found);
        }
        let own_keys = own_audit_keys(&config.data_dir, baseline);
        let mut later = LaterChanges::read(baseline, own_keys, &directories);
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
        let leaves_no_root = had_root && facts.signing_authorities(now).next().is_none();
        Ok(Self {
            later,
            is_skipped: flags.skip_replay,
            facts,
            leaves_no_root,
            uncertain: Vec::new(),
        })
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
            .filter(|(_, result)| **result == WithdrawalResult::Applied)
            .map(|(withdrawal, _)| describe(withdrawal))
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
            leaves_no_root: self.leaves_no_root,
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
                "warning: the replay was skipped, so no later lock, ban, suspension or revocation is in force."
            )?;
        } else if self.applied.is_empty() {
            writeln!(
                f,
                "No later lock, ban, suspension or revocation was applied."
            )?;
        } else {
            writeln!(
                f,
                "Applied from the audit log:\n  {}",
                self.applied.join("\n  ")
            )?;
        }
        for problem in &self.problems {
            writeln!(f, "warning: audit log: {problem}")?;
        }
        if !self.uncertain_log_entries.is_empty() {
            writeln!(
                f,
                "warning: the last log entries were applied by this version's rules. Check these changes, and repeat or \
                 undo them:\n  {}",
                self.uncertain_log_entries.join("\n  ")
            )?;
        }
        if !self.commands_to_repeat.is_empty() {
            writeln!(
                f,
                "warning: these later changes are undone. Check them, and repeat those that you still want:\n  {}",
                self.commands_to_repeat.join("\n  ")
            )?;
        }
        for PeriodReport { from, to } in &self.periods_without_log {
            writeln!(
                f,
                "warning: there is no verified audit log from {from} to {}.",
                to.as_deref().unwrap_or("now")
            )?;
        }
        writeln!(
            f,
            "If the cluster changed in that time, repeat its locks and revocations, or restore again with the logs of other nodes (-auditArchive)."
        )?;
        if self.leaves_no_root {
            writeln!(f, "warning: hosts will not trust this server. {NEW_ROOT}")?;
        }
        Ok(())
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
    let known: BTreeSet<_> = later.withdrawals().map(describe).collect();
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
    let (action, name) = match withdrawal {
        Withdrawal::Lock(lock) if lock.kind() == LockKind::Rekey => ("rekeyed", &lock.target),
        Withdrawal::Lock(lock) => ("locked", &lock.target),
        Withdrawal::Unlock(lock) if lock.kind() == LockKind::Rekey => {
            ("ended the rekey of", &lock.target)
        }
        Withdrawal::Unlock(lock) => ("unlocked", &lock.target),
        Withdrawal::Ban(agent) => ("banned", &agent.path),
        Withdrawal::Evict(agent) => ("evicted", &agent.path),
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
