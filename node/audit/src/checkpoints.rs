//! Checkpoints on their way into the Raft log, and to the upstream cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use chancery_api::chancery::audit::v1 as api;
use chancery_audit_log::write::Log;
use chancery_audit_log::{Checkpoint, LogName, PublicKey};
use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::audit::{AUDIT_CHECKPOINTS_FAILING, AUDIT_CHECKPOINTS_REFUSED};
use chancery_raft_store::command::RecordCheckpoints;
use chancery_raft_store::model::{AuditCheckpoint, Child};
use chancery_raft_store::{Command, Directory};
use tokio::time::Instant;

use crate::upkeep::{CHECKPOINT_INTERVAL, FIRST_LOOK_INTERVAL};
use crate::{Audit, Inner, watchdog};

/// How often the task looks for new checkpoints.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A delay becomes a condition after this time. Shorter ones have conditions of their own.
const DELAY_MAX: Duration = Duration::from_secs(60);

/// Proposes this node's checkpoints when they have changed, at most every 10 s, and reports a disk that
/// hangs. Never returns.
pub async fn publish_checkpoints(audit: Audit, state: StateHandle) {
    // Separate loops, because a proposal can wait for seconds.
    tokio::join!(watchdog::run(&audit.inner), publish(&audit, &state));
}

async fn publish(audit: &Audit, state: &StateHandle) {
    let node_id = state.consensus().me();
    let started = Instant::now();
    let (mut next, mut failing_since) = (started, None);
    let mut signed = audit.inner.signed.subscribe();
    loop {
        let pause = match next == started && started.elapsed() < CHECKPOINT_INTERVAL {
            true => FIRST_LOOK_INTERVAL,
            false => LOOK_INTERVAL,
        };
        tokio::select! {
            () = environment::next_tick(pause) => {}
            _ = signed.changed(), if Instant::now() >= next => {}
        }
        let (settled_time, recorded) = {
            let directory = state.local();
            let member = directory.member(node_id).cloned();
            (directory.settled_time(), member)
        };
        audit
            .inner
            .settled_time
            .store(settled_time.unix_seconds(), Ordering::Relaxed);
        let checkpoints = audit.checkpoints();
        let is_new = recorded.is_some_and(|member| {
            let mut own = checkpoints.iter();
            own.any(|checkpoint| !member.audit_checkpoints.contains(checkpoint))
        });
        if !is_new {
            failing_since = None;
            AUDIT_CHECKPOINTS_FAILING.clear("raft");
        } else if Instant::now() >= next {
            next = Instant::now() + CHECKPOINT_INTERVAL;
            let command = Command::RecordCheckpoints(RecordCheckpoints {
                node_id,
                checkpoints,
            });
            let why = match state
                .propose(command)
                .await
                .map(|outcome| outcome.accepted())
            {
                Ok(Ok(_)) => {
                    failing_since = None;
                    AUDIT_CHECKPOINTS_FAILING.clear("raft");
                    continue;
                }
                Ok(Err(refusal)) => format!("{refusal:?}"),
                Err(error) => error.to_string(),
            };
            if failing_since.get_or_insert_with(Instant::now).elapsed() > DELAY_MAX {
                let cause = format!("checkpoints do not reach the Raft log: {why}");
                AUDIT_CHECKPOINTS_FAILING.raise("raft", cause);
            }
        }
    }
}

impl Audit {
    /// The latest checkpoints. Those of the `checkpoints` log are left out: recording one would make
    /// that log grow again, and the cluster would never be idle.
    pub(crate) fn checkpoints(&self) -> Vec<AuditCheckpoint> {
        let Some(files) = self.inner.files.get() else {
            return Vec::new();
        };
        let logs = LogName::ALL
            .into_iter()
            .zip(self.inner.signed.borrow().clone());
        let published = logs.filter(|(name, _)| *name != LogName::Checkpoints);
        let record = |checkpoint: Checkpoint| AuditCheckpoint {
            note: checkpoint.to_string(),
            key: files.key.to_string(),
        };
        published
            .filter_map(|(_, checkpoint)| checkpoint)
            .map(record)
            .collect()
    }
}

impl Inner {
    /// Call it after a log may have been signed. It blocks while a write to that log hangs.
    pub(crate) fn note_checkpoint(&self, name: LogName, log: &Log) {
        let end = |signed: &Checkpoint| (signed.origin.segment, signed.size);
        let latest = log.checkpoint();
        self.signed.send_if_modified(|signed| {
            // Two threads sign the admin log.
            let is_newer = latest.as_ref().map(end) > signed[name as usize].as_ref().map(end);
            if is_newer {
                signed[name as usize] = latest;
            }
            is_newer
        });
    }
}

/// The latest checkpoints of all members, as many as an upstream cluster takes.
pub fn of_members(directory: &Directory) -> Vec<api::Checkpoint> {
    let all = directory
        .members()
        .flat_map(|member| &member.audit_checkpoints);
    all.take(AuditCheckpoint::OF_CHILD_MAX)
        .map(message)
        .collect()
}

/// The valid checkpoints among those that a downstream cluster reported. Others raise a condition;
/// they must not keep the cluster from receiving its trust bundle.
pub fn of_downstream(cluster_id: &str, reported: Vec<api::Checkpoint>) -> Vec<AuditCheckpoint> {
    let count = reported.len();
    let valid = |api::Checkpoint { note, key }| {
        let is_short = note.len() + key.len() <= AuditCheckpoint::BYTES_MAX;
        let checkpoint = Checkpoint::parse(&note).filter(|_| is_short)?;
        let key = PublicKey::parse(&key).filter(|key| key.writer.cluster == cluster_id)?;
        checkpoint.is_signed_by(&key).then(|| AuditCheckpoint {
            note: checkpoint.to_string(),
            key: key.to_string(),
        })
    };
    let limited = reported.into_iter().take(AuditCheckpoint::OF_CHILD_MAX);
    let valid: Vec<_> = limited.filter_map(valid).collect();
    if valid.len() < count {
        let cause = format!("downstream cluster {cluster_id} sent invalid checkpoints");
        AUDIT_CHECKPOINTS_FAILING.note("downstream", cause);
    }
    valid
}

/// The checkpoints of a downstream cluster's report that this cluster keeps.
///
/// A caller can report any cluster ID, and false checkpoints would make that cluster's verification
/// fail. So only the SPIFFE ID that first reported a cluster ID may introduce keys for it.
pub fn checkpoints_to_keep(directory: &Directory, report: &Child) -> Vec<AuditCheckpoint> {
    let cluster = directory.cluster();
    if cluster.id == report.cluster_id {
        return Vec::new();
    }
    let mut kept = report.audit_checkpoints.clone();
    let records = directory
        .children()
        .filter(|child| child.cluster_id == report.cluster_id);
    let first = records.min_by_key(|child| child.first_seen);
    if let Some(first) = first.filter(|first| first.path != report.path) {
        kept.retain(|one| {
            first
                .audit_checkpoints
                .iter()
                .any(|known| known.key == one.key)
        });
        if kept.len() < report.audit_checkpoints.len() {
            let [caller, owner] = [&report.path, &first.path]
                .map(|path| format!("spiffe://{}{path}", cluster.trust_domain));
            let cause = format!(
                "{caller} reports checkpoints with unknown keys for cluster {}, which attached as {owner}",
                report.cluster_id
            );
            AUDIT_CHECKPOINTS_REFUSED.note(&caller, cause);
        }
    }
    kept
}

pub(crate) fn message(checkpoint: &AuditCheckpoint) -> api::Checkpoint {
    api::Checkpoint {
        note: checkpoint.note.clone(),
        key: checkpoint.key.clone(),
    }
}
