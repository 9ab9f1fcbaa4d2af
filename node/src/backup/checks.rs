//! The checks that `init -restore`, `backup restore`, `cluster recover` and `[recovery]` share. They change nothing.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{bail, ensure};
use chancery_audit::replay::{Baseline, Mistake};
use chancery_backup::Facts;
use chancery_base::environment::{self, SystemClock};
use chancery_cluster::formation::running_cluster;
use chancery_commands::RestoreFlags;
use chancery_raft_store::apply::Withdrawal;
use chancery_raft_store::command::AuthorityName;
use chancery_raft_store::epoch::KeptKeys;
use chancery_raft_store::model::AuthorityKind;
use chancery_server_config::{Config, Recovery};
use chancery_telemetry::rfc3339;
use chancery_transport::{PeerKey, PeerTls};

use super::admin_logs::Sent;
use super::key_files::OpenKeys;
use super::replay::Replay;
use super::roots::{self, Continuation, InToken};

/// What to do if the replay has left no root.
const REVOKED_ROOT: &str = "The backup's CA was revoked or declared stolen later, so it cannot sign again. A backup from after that \
    rotation avoids this. See \"If the backup's root was revoked\" in docs/runbooks/back-up-and-restore.md.";

/// What to do if no log continues after the backup.
const NO_LATER_LOG: &str = "Restore from the address of your object store, or add -auditArchive DIR with an archive or a copy of any \
    server's audit directory (in [recovery]: audit_archive). If you have neither, take the newest backup of any server, add \
    -acceptIncompleteLog (in [recovery]: accept_incomplete_log), and keep hosts away until you have repeated the later locks and \
    deletions. See \"If you have no later audit log\" in docs/runbooks/back-up-and-restore.md.";

/// What the operator has decided.
#[derive(Clone, Default)]
pub(crate) struct Options {
    pub(crate) audit_archive: Option<PathBuf>,
    pub(crate) skip_replay: bool,
    pub(crate) mistake: Mistake,
    pub(crate) accept_incomplete_log: bool,
    pub(crate) accept_new_roots: bool,
    pub(crate) stolen_cluster: Option<String>,
    /// Peer addresses of servers that are known to have left the former cluster.
    pub(crate) standing_by: Vec<String>,
    pub(crate) purpose: Purpose,
    /// What a repeated restore must have too.
    pub(crate) deciding_flags: Vec<String>,
}

/// What becomes of the new cluster.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It takes the place of the former one.
    #[default]
    Replace,
    /// It runs beside it, with other keys.
    Drill,
    /// It never runs.
    Rehearsal,
}

impl Options {
    pub(crate) fn of_flags(flags: &RestoreFlags, now: i64) -> Self {
        Self {
            audit_archive: flags.audit_archive.clone(),
            skip_replay: flags.skip_replay,
            mistake: Mistake {
                from: flags.undo_from.map(|time| time.start(now)),
                until: flags.undo_until.map(|time| time.end(now)),
                actor: flags.undo_actor.clone(),
            },
            accept_incomplete_log: flags.accept_incomplete_log,
            accept_new_roots: flags.accept_new_roots,
            stolen_cluster: flags.stolen_cluster.clone(),
            deciding_flags: super::repeat::deciding_flags(flags),
            ..Self::default()
        }
    }

    pub(crate) fn of_section(recovery: &Recovery, standing_by: Vec<String>) -> Self {
        Self {
            audit_archive: recovery.audit_archive.clone(),
            skip_replay: recovery.skip_replay,
            mistake: Mistake {
                from: recovery.undo_from,
                until: recovery.undo_until,
                actor: recovery.undo_actor.clone(),
            },
            accept_incomplete_log: recovery.accept_incomplete_log,
            accept_new_roots: recovery.accept_new_roots,
            stolen_cluster: recovery.stolen_cluster.clone(),
            standing_by,
            deciding_flags: vec!["[recovery]".to_owned()],
            ..Self::default()
        }
    }
}

/// The state that a new cluster would begin with.
pub(crate) struct Candidate<'a> {
    pub(crate) baseline: Baseline<'a>,
    /// Otherwise it is a survivor's, which ends where that server stopped.
    pub(super) is_backup: bool,
    pub(crate) facts: Facts,
    pub(super) sent: &'a Sent,
    /// Where the backup's server had its audit log, if not in its data directory.
    pub(super) former_audit_directory: Option<&'a Path>,
    /// The CA keys in files that the new server would have.
    pub(crate) files: &'a [&'a OpenKeys],
    pub(crate) in_token: InToken<'a>,
}

/// A restore or a recovery that has passed the checks.
pub(crate) struct Checked {
    pub(crate) replay: Replay,
    /// `None` if the cluster gets new roots.
    pub(crate) continuation: Option<Continuation>,
    pub(super) keys: KeptKeys,
    pub(super) withdrawals: Vec<Withdrawal>,
    pub(super) purpose: Purpose,
}

impl Candidate<'_> {
    pub(crate) fn check(self, config: &Config, options: &Options) -> anyhow::Result<Checked> {
        let now = environment::now();
        if options.purpose == Purpose::Replace {
            refuse_beside_former_cluster(self.baseline, options)?;
        }
        let mut replay = Replay::read(
            config,
            options,
            self.baseline,
            self.facts,
            self.sent,
            self.former_audit_directory,
        )?;
        let needs_whole_log = options.purpose == Purpose::Replace
            && !options.skip_replay
            && !options.accept_incomplete_log;
        if needs_whole_log {
            replay.check_complete()?;
        }
        let made_s = self.baseline.at_ms / 1_000;
        let is_too_new = options
            .mistake
            .from
            .is_some_and(|from| from.seconds() < made_s);
        ensure!(
            !is_too_new && (options.mistake == Mistake::default() || replay.undoes_something()),
            "nothing was changed, because this state is from {}, and {}. Choose a backup from before the mistake, and compare the \
             times and the actor with `chancery audit search`",
            rfc3339(made_s),
            if is_too_new {
                "the period to undo begins earlier"
            } else {
                "no later change matches the period or actor to undo"
            }
        );
        let (facts, mut withdrawals) = (&replay.facts, replay.withdrawals());
        if options.purpose == Purpose::Drill {
            withdrawals.extend(
                facts
                    .authorities
                    .iter()
                    .map(|authority| Withdrawal::Revoke(authority.name())),
            );
            let others = facts.bundle_authorities.iter().map(|key| AuthorityName {
                kind: key.kind,
                id: key.id.clone(),
            });
            withdrawals.extend(others.map(Withdrawal::RemoveFromBundle));
            return Ok(Checked {
                replay,
                continuation: None,
                keys: KeptKeys::NoneForDrill,
                withdrawals,
                purpose: options.purpose,
            });
        }
        let continuation = Continuation::find(config, facts, now, self.files, self.in_token);
        let keys = match &continuation {
            Some(found) => found.kept_keys(config, facts, now),
            // For example, the first request still waits for an offline CA.
            None if !facts
                .authorities
                .iter()
                .any(|a| a.kind() == AuthorityKind::X509) =>
            {
                KeptKeys::Current
            }
            None if options.accept_new_roots => KeptKeys::None,
            None if options.purpose == Purpose::Rehearsal => bail!(roots::missing(facts, now)),
            None => {
                let why = match replay.has_revoked_roots {
                    true => {
                        let source = replay.withdrawing_config_map();
                        let source =
                            source.map(|path| format!(" The trust bundle in {path} shows that."));
                        let source = source.unwrap_or_default();
                        format!("hosts would not trust this server. {REVOKED_ROOT}{source}")
                    }
                    false => format!(
                        "{}\nUse a full backup, another server, or the HSM that has one of them.",
                        roots::missing(facts, now)
                    ),
                };
                bail!(
                    "{why}\nNothing was changed. To continue with new roots, pass -acceptNewRoots (in [recovery]: accept_new_roots)."
                );
            }
        };
        ensure!(
            replay.has_later_log || !self.is_backup || !needs_whole_log,
            "nothing was changed, because this restore has no audit log from after the backup, which is from {}. Hosts and people \
             that were locked since then, and entries and roles that were deleted, would work again.\n{NO_LATER_LOG}",
            rfc3339(made_s)
        );
        replay.has_new_roots = continuation.is_none() && keys == KeptKeys::None;
        if let Some(Continuation::Untried(why)) = &continuation {
            replay.untried_keys = Some(why.clone());
        }
        Ok(Checked {
            replay,
            continuation,
            keys,
            withdrawals,
            purpose: options.purpose,
        })
    }
}

/// Two clusters would sign under the same roots, and each would miss the locks of the other.
fn refuse_beside_former_cluster(baseline: Baseline<'_>, options: &Options) -> anyhow::Result<()> {
    let tls = PeerTls::new(&PeerKey::generate()?, Arc::new(SystemClock))?;
    let probe = running_cluster(
        &tls,
        &baseline.cluster.id,
        baseline.members,
        &options.standing_by,
    );
    match super::block_on(async { anyhow::Ok(probe.await) })? {
        Some(running) if options.stolen_cluster.as_ref() != Some(&running.id) => bail!(
            "nothing was changed, because the cluster {id} still runs with a quorum at {}, and two clusters would sign. Stop its \
             servers first. If a thief has them, add -stolenCluster {id} (in [recovery]: stolen_cluster), and run `chancery rotate \
             -compromised` afterwards. For an exercise, use `chancery init -restore FILE -drill`",
            running.address,
            id = chancery_base::printable(&running.id),
        ),
        _ => Ok(()),
    }
}
