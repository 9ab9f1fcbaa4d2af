//! The server's part: passes the key between members, asks for a backup after a change, and reports its age.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::ensure;
use chancery_api::chancery::backup::v1::backup_peer_client::BackupPeerClient;
use chancery_api::chancery::backup::v1::backup_peer_server::BackupPeer;
use chancery_api::chancery::backup::v1::{GetKeyRequest, GetKeyResponse};
use chancery_api::chancery::cluster::v1::BackupStatus;
use chancery_base::environment::{Stopwatch, next_tick};
use chancery_base::lock;
use chancery_cluster::peer_channels::PeerChannels;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::consensus::{FULL_BACKUP_MISSING, RECOVERY_KEY_ON_SERVER};
use chancery_grpc_service::grpc_service;
use chancery_raft_store::model::{AuthorityKind, EpochEnd, RunningTime};
use tokio::task::spawn_blocking;
use tonic::{Request, Response, Status};

use crate::facts::Comparison;
use crate::folder::KeyFiles;
use crate::sender::Sent;
use crate::store::Address;
use crate::{Folder, LastFullBackup, WriterKey};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const FETCH_LIMIT: Duration = Duration::from_secs(5);
/// Changes come in groups, such as the steps of a rotation.
const ASK_DELAY: Duration = Duration::from_secs(10);
/// Limits the cost of many locks, and of a backup that keeps failing.
const ASK_INTERVAL: Duration = Duration::from_secs(60);
/// The same for deletions and updates, which a controller may make all day.
const WITHDRAWALS_INTERVAL: Duration = Duration::from_secs(300);
const OVERDUE_AFTER: Duration = Duration::from_secs(600);
/// The daily timer has an hour of random delay, and a day may have 25 hours.
const AGE_MAX_S: u64 = 27 * 3_600;

/// The same if the server writes its backups itself.
const OWN_AGE_MAX_S: u64 = 24 * 3_600;
/// The time that an installed cluster has to get a recovery key.
const SETUP_TIME: RunningTime = RunningTime(86_400_000);
const LACKS_KEY: &str = "it writes no full backups, because the cluster has no recovery key; run `chancery backup recovery-key` on a server";
const LACKS_WITHDRAWALS: &str =
    "its last full backup lacks the latest changes that took access away";

/// Writes a full backup, and records the result in the [`Folder`]. It blocks.
pub type WriteBackup = Arc<dyn Fn() -> anyhow::Result<()> + Send + Sync>;

/// The background task.
pub struct Upkeep {
    /// Has the authorities, locks and members.
    pub state: StateHandle,
    /// Connects to the members.
    pub channels: PeerChannels,
    /// This server's files.
    pub folder: Folder,
    /// Whether the package's units write backups. Otherwise the first one is overdue only after a day.
    pub is_packaged: bool,
    /// Whether the cluster needs a recovery key. One that will be thrown away does not.
    pub needs_key: bool,
    /// For a server that writes its backups itself.
    pub write: Option<WriteBackup>,
    /// The object store.
    pub store: Option<Address>,
    /// A file with a key, which counts like that of another member.
    pub key_file: Option<PathBuf>,
    /// Receives what `status` shows; `None` until the files have been read.
    pub status: Arc<Mutex<Option<BackupStatus>>>,
}

/// The files at one time.
struct Seen {
    key: anyhow::Result<Option<WriterKey>>,
    last: LastFullBackup,
    state_saved_at: Option<i64>,
    stored_backup_at: Option<i64>,
    has_unsent_backup: bool,
    /// See [`BackupStatus::is_in_use`].
    is_in_use: bool,
    key_files: KeyFiles,
}

impl Upkeep {
    /// Never returns.
    pub async fn run(self) {
        let mut due_since = Stopwatch::start();
        let mut asked: Option<(Stopwatch, _)> = None;
        let mut taints_asked_for = 0;
        let mut is_first = true;
        let mut comparison = Comparison::default();
        loop {
            if !std::mem::take(&mut is_first) {
                next_tick(LOOK_INTERVAL).await;
            }
            let Some(seen) = self.look().await else {
                continue;
            };
            let is_outdated = comparison.is_outdated(&seen.last.fingerprint, &self.state.local());
            let status = self.status_of(&seen, is_outdated);
            let before = lock(&self.status)
                .replace(status.clone())
                .unwrap_or_default();
            if before.key_id != status.key_id {
                tracing::info!(target: "chancery::audit", event = "recovery_key", key_id = status.key_id, before = before.key_id);
            }
            let due = self.reason_for_backup(&status, &seen, is_outdated);
            if due.is_none() || before.full_written_at != status.full_written_at {
                due_since = Stopwatch::start();
            }
            let interval = if due == Some(LACKS_WITHDRAWALS) {
                WITHDRAWALS_INTERVAL
            } else {
                ASK_INTERVAL
            };
            let has_paused = asked.as_ref().is_none_or(|(at, reason)| {
                at.elapsed()
                    > if *reason == due {
                        interval
                    } else {
                        ASK_INTERVAL
                    }
            });
            // The revocation of a tainted root waits for this backup.
            let taints = self.tainted_roots();
            taints_asked_for = taints.min(taints_asked_for);
            if due_since.elapsed() > ASK_DELAY && (has_paused || taints > taints_asked_for) {
                (asked, taints_asked_for) = (Some((Stopwatch::start(), due)), taints);
                let (folder, write) = (self.folder.clone(), self.write.clone());
                let ask =
                    move || write.map_or_else(|| Ok(folder.ask_for_backup()?), |write| write());
                if let Ok(Err(error)) = spawn_blocking(ask).await {
                    tracing::warn!(error = format!("{error:#}"), "cannot get a full backup");
                }
            }
            if let Some(at) = status.full_written_at.max(status.state_saved_at) {
                chancery_telemetry::last_backup(at.unsigned_abs());
            }
            let running = self.state.cluster_time().running();
            let lacks_key =
                self.needs_key && is_key_overdue(&status, self.others_generation(), running);
            let overdue = due
                .filter(|_| is_overdue(due_since.elapsed(), self.is_packaged, &seen.last))
                .or(lacks_key.then_some(LACKS_KEY));
            let problem = match self.fetch_newer_key(&status).await.and(seen.key) {
                Err(error) => Some(format!("{error:#}")),
                Ok(_) => seen.last.failure.or(overdue.map(str::to_owned)),
            };
            let node = format!("node {}", self.state.consensus().me());
            FULL_BACKUP_MISSING.set(&node, problem.map(|problem| format!("{node}: {problem}")));
            let left = seen.key_files.present.join(" and ");
            RECOVERY_KEY_ON_SERVER.set(
                &node,
                (!left.is_empty()).then(|| format!("{node} still has {left}")),
            );
        }
    }

    async fn look(&self) -> Option<Seen> {
        let folder = self.folder.clone();
        let cluster_id = self.state.local().cluster().id.clone();
        if cluster_id.is_empty() {
            return None;
        }
        let (store, key_file) = (self.store.clone(), self.key_file.clone());
        let (others, knows_of_backup) = (self.others_generation(), self.knows_of_backup());
        let read = move || {
            let adopt_file = |file: PathBuf| {
                let key = WriterKey::read(&file)?;
                match others.is_some_and(|others| others <= key.generation) {
                    true => adopt(&folder, key, &cluster_id),
                    false => Ok(()),
                }
            };
            let adopted = key_file.map(adopt_file).transpose();
            let key = folder.key(&cluster_id);
            let own = key.as_ref().ok().and_then(Option::as_ref);
            let last = folder.last(&cluster_id);
            let state_saved_at = std::fs::read_to_string(folder.data_dir.join("last-backup"))
                .ok()
                .and_then(|text| text.trim().parse::<i64>().ok());
            let was_in_use = folder.is_in_use();
            let is_in_use =
                was_in_use || knows_of_backup || last.written_at.or(state_saved_at).is_some();
            if is_in_use
                && !was_in_use
                && let Err(error) = folder.set_in_use()
            {
                tracing::debug!("{error:#}; trying again");
            }
            Seen {
                // The outbox first, because a backup leaves it only after it is recorded as sent.
                has_unsent_backup: store.is_some()
                    && folder.outbox().is_ok_and(|waiting| !waiting.is_empty()),
                stored_backup_at: store
                    .zip(own)
                    .and_then(|(address, key)| Sent::load(&folder, &address, key).backup_at),
                key: adopted.and(key),
                last,
                key_files: folder.recovery_key_files(),
                state_saved_at,
                is_in_use,
            }
        };
        spawn_blocking(read).await.ok()
    }

    /// Whether another member reports that the cluster has had a backup, or the cluster was restored from one.
    fn knows_of_backup(&self) -> bool {
        let statuses = self.state.members().statuses();
        let mut others = statuses.values().filter_map(|of| of.backup.as_ref());
        let directory = self.state.local();
        let mut epochs = directory.cluster().past_epochs.iter();
        others.any(|of| of.is_in_use)
            || epochs.any(|past| past.end() == EpochEnd::Restored && !past.is_drill)
    }

    fn tainted_roots(&self) -> usize {
        let directory = self.state.local();
        let roots = directory.authorities_of(AuthorityKind::X509);
        roots.filter(|root| root.tainted).count()
    }

    /// The highest generation of the other members' keys. `None` until the leader has reported its key, because a server
    /// that has just joined does not know whether the key in its file was replaced.
    fn others_generation(&self) -> Option<u64> {
        let consensus = self.state.consensus();
        let leader = consensus.leadership().leader?;
        let statuses = self.state.members().statuses();
        let is_known =
            leader == consensus.me() || statuses.get(&leader).is_some_and(|of| of.backup.is_some());
        let generations = statuses
            .values()
            .filter_map(|of| Some(of.backup.as_ref()?.key_generation));
        is_known.then(|| generations.max().unwrap_or(0))
    }

    fn status_of(&self, seen: &Seen, is_outdated: bool) -> BackupStatus {
        let key = seen.key.as_ref().ok().and_then(Option::as_ref);
        let is_outdated = is_outdated || self.lacks_withdrawals(&seen.last);
        BackupStatus {
            key_id: key.map(WriterKey::id).unwrap_or_default(),
            key_generation: key.map_or(0, |key| key.generation),
            state_saved_at: seen.state_saved_at,
            full_written_at: seen.last.written_at,
            full_key_id: seen.last.key_id.clone(),
            is_outdated,
            fingerprint: seen.last.fingerprint.clone(),
            lacks: seen.last.lacks.clone(),
            has_store: self.store.is_some(),
            stored_backup_at: seen.stored_backup_at,
            unseen_key_files: seen.key_files.unseen.clone(),
            is_in_use: seen.is_in_use,
            tainted_roots: seen.last.tainted_roots.clone(),
        }
    }

    fn lacks_withdrawals(&self, last: &LastFullBackup) -> bool {
        last.written_at.is_some() && last.withdrawals != self.state.local().cluster().withdrawals
    }

    fn reason_for_backup(
        &self,
        status: &BackupStatus,
        seen: &Seen,
        is_outdated: bool,
    ) -> Option<&'static str> {
        let last = &seen.last;
        let age_max_s = if self.write.is_some() {
            OWN_AGE_MAX_S
        } else {
            AGE_MAX_S
        };
        Some(match last.written_at {
            _ if status.key_id.is_empty() => return None,
            None => "it has no full backup",
            _ if last.failure.is_some() => "its last full backup failed",
            _ if last.key_id != status.key_id => {
                "its last full backup needs the previous recovery key"
            }
            _ if is_outdated => "its last full backup lacks the latest authorities or locks",
            _ if status.has_store
                && status.stored_backup_at.is_none()
                && !seen.has_unsent_backup =>
            {
                "the object store has none of its backups"
            }
            _ if self.lacks_withdrawals(last) => LACKS_WITHDRAWALS,
            Some(at) if at.abs_diff(self.state.own_clock()) > age_max_s => {
                "its last full backup is more than a day old"
            }
            Some(_) => return None,
        })
    }

    async fn fetch_newer_key(&self, own: &BackupStatus) -> anyhow::Result<()> {
        let own = (own.key_generation, own.key_id.clone());
        let newest = self
            .state
            .members()
            .statuses()
            .into_iter()
            .filter_map(|(node, status)| {
                status
                    .backup
                    .map(|of| ((of.key_generation, of.key_id), node))
            })
            .max();
        let Some((_, node)) = newest.filter(|(newest, _)| *newest > own) else {
            return Ok(());
        };
        let fetch = async {
            let (channel, target) = self.channels.to(node)?;
            BackupPeerClient::new(channel)
                .get_key(GetKeyRequest {
                    target: Some(target),
                })
                .await
        };
        // A member that does not answer has a condition of its own.
        let Ok(Ok(response)) = tokio::time::timeout(FETCH_LIMIT, fetch).await else {
            return Ok(());
        };
        let key = WriterKey::parse(&response.get_ref().key)?;
        ensure!(
            key.cluster_id == self.state.local().cluster().id,
            "node {node} has the key of another cluster"
        );
        let folder = self.folder.clone();
        let cluster_id = key.cluster_id.clone();
        spawn_blocking(move || adopt(&folder, key, &cluster_id)).await?
    }
}

/// Whether a backup that has been due for this long is a condition.
fn is_overdue(due_for: Duration, is_packaged: bool, last: &LastFullBackup) -> bool {
    match is_packaged || last.written_at.is_some() {
        true => due_for > OVERDUE_AFTER,
        // The administrator has a day to set up backups.
        false => due_for.as_secs() > AGE_MAX_S,
    }
}

/// Whether no member has a key after [`SETUP_TIME`]. A server that has just joined gets that of the others.
fn is_key_overdue(
    own: &BackupStatus,
    others_generation: Option<u64>,
    running: RunningTime,
) -> bool {
    own.key_id.is_empty() && others_generation == Some(0) && running >= SETUP_TIME
}

/// Uses `key` from now on, unless this server has a newer one.
fn adopt(folder: &Folder, mut key: WriterKey, cluster_id: &str) -> anyhow::Result<()> {
    cluster_id.clone_into(&mut key.cluster_id);
    match folder.key(cluster_id) {
        Ok(Some(own)) if (own.generation, own.id()) >= (key.generation, key.id()) => Ok(()),
        _ => folder.set_key(&key),
    }
}

/// Answers the other members.
pub struct PeerService {
    /// Admits them.
    pub peers: PeerServer,
    /// Has the key.
    pub folder: Folder,
    /// The cluster of this server.
    pub cluster_id: String,
}

#[grpc_service]
impl BackupPeer for PeerService {
    async fn get_key(
        &self,
        request: Request<GetKeyRequest>,
    ) -> Result<Response<GetKeyResponse>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        let folder = self.folder.clone();
        let cluster_id = self.cluster_id.clone();
        match spawn_blocking(move || folder.key(&cluster_id)).await {
            Ok(Ok(Some(key))) => Ok(Response::new(GetKeyResponse {
                key: key.to_bytes().to_vec(),
            })),
            _ => Err(Status::not_found("this node has no key for full backups")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_key_overdue_after_a_day_if_no_member_has_one() {
        for (key_id, others_generation, running, expected) in [
            ("", Some(0), SETUP_TIME, true),
            ("", Some(0), RunningTime(SETUP_TIME.0 - 1), false),
            ("", Some(1), SETUP_TIME, false),
            ("", None, SETUP_TIME, false),
            ("18ffef84", Some(0), SETUP_TIME, false),
        ] {
            let own = BackupStatus {
                key_id: key_id.into(),
                ..BackupStatus::default()
            };
            let found = is_key_overdue(&own, others_generation, running);
            assert_eq!(
                found, expected,
                "{key_id} {others_generation:?} {running:?}"
            );
        }
    }

    #[test]
    fn is_overdue_first_backup_without_the_package_has_27_hours() {
        let none = LastFullBackup::default();
        let written = LastFullBackup {
            written_at: Some(1),
            ..LastFullBackup::default()
        };
        for (is_packaged, last, limit) in [
            (false, &none, 27 * 3_600),
            (true, &none, 600),
            (false, &written, 600),
        ] {
            let found = [limit, limit + 1]
                .map(|seconds| is_overdue(Duration::from_secs(seconds), is_packaged, last));
            assert_eq!(found, [false, true], "{is_packaged} {limit}");
        }
    }
}
