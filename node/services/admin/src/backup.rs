//! `chancery.backup.v1.Backup`: streams a backup of the whole state from a running node.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_admission::call::permit;
use chancery_api::chancery::backup::v1 as api;
use chancery_api::chancery::backup::v1::backup_server::Backup;
use chancery_audit::events;
use chancery_cluster::formation::VERSION;
use chancery_cluster::state_handle::Freshness;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::consensus::BACKUP_FAILED;
use chancery_grpc_service::grpc_service;
use chancery_raft_store::machine::BackupMaker;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Bytes of one message.
const CHUNK_BYTES: usize = 256 << 10;
/// Messages queued for the caller.
const QUEUE_MAX: usize = 4;
/// The backup is cancelled if the caller reads nothing for this long: while a backup runs, the
/// store cannot free replaced data.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

type Message = Result<api::SaveResponse, Status>;

/// File in the data directory with the time of the last backup, in Unix seconds.
const LAST_BACKUP: &str = "last-backup";

/// The time of this node's last backup, for the metrics. It survives a restart, so that an alert
/// about old backups does not fire after each upgrade.
#[derive(Clone)]
pub struct LastBackup {
    file: PathBuf,
    /// The time of the last state that was sent completely, and that no caller has confirmed yet, in Unix milliseconds.
    unconfirmed: Arc<Mutex<Option<i64>>>,
}

impl LastBackup {
    /// Reads the time from the data directory, and sets the metric.
    pub fn load(data_dir: &Path) -> Self {
        let file = data_dir.join(LAST_BACKUP);
        let unix_s = std::fs::read_to_string(&file);
        let unix_s = unix_s.ok().and_then(|text| text.trim().parse().ok());
        chancery_telemetry::last_backup(unix_s.unwrap_or_default());
        Self {
            file,
            unconfirmed: Arc::default(),
        }
    }

    fn record(&self, unix_ms: i64) {
        let unix_s = unix_ms.max(0).unsigned_abs() / 1_000;
        chancery_telemetry::last_backup(unix_s);
        if let Err(error) = std::fs::write(&self.file, format!("{unix_s}\n")) {
            tracing::warn!(%error, path = %self.file.display(), "cannot write the time of the last backup");
            let cause = format!("cannot write {}: {error}", self.file.display());
            BACKUP_FAILED.note("", cause);
        }
    }
}

pub(crate) struct BackupService {
    state: StateHandle,
    last: LastBackup,
    /// One backup at a time: each reads the whole store.
    slot: Arc<Semaphore>,
}

impl BackupService {
    pub(super) fn new(state: StateHandle, last: LastBackup) -> Self {
        Self {
            state,
            last,
            slot: Arc::new(Semaphore::new(1)),
        }
    }
}

#[grpc_service]
impl Backup for BackupService {
    type SaveStream = BoxStream<'static, Message>;

    async fn confirm(
        &self,
        request: Request<api::ConfirmRequest>,
    ) -> Result<Response<api::ConfirmResponse>, Status> {
        permit(&request)?;
        let sent = chancery_base::lock(&self.last.unconfirmed).take();
        self.last.record(sent.ok_or_else(|| {
            Status::failed_precondition(
                "this node has sent no backup that waits for a confirmation",
            )
        })?);
        Ok(Response::new(api::ConfirmResponse {}))
    }

    async fn save(
        &self,
        request: Request<api::SaveRequest>,
    ) -> Result<Response<Self::SaveStream>, Status> {
        let permit = permit(&request)?;
        let slot = Arc::clone(&self.slot).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted("another backup of this node is running; try again later")
        })?;
        let freshness = self.state.linearizable().await;
        let stale_ms = stale_ms(freshness);
        if stale_ms.is_some() && !request.get_ref().stale_ok {
            return Err(unconfirmed(freshness));
        }
        events::backup(permit.actor(), stale_ms);
        let maker = BackupMaker {
            created_at_ms: self.state.consensus().clock().now_unix_ms(),
            node_id: self.state.consensus().me(),
            program_version: VERSION.into(),
            stale_ms,
        };
        let registry = self.state.registry().clone();
        let last = self.last.clone();
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        let runtime = Handle::current();
        let make = move || {
            let _slot = slot;
            let out = ChunkWriter {
                runtime: runtime.clone(),
                sender: sender.clone(),
                chunk: Vec::new(),
            };
            match registry.write_backup(out, &maker) {
                Ok(header) => {
                    BACKUP_FAILED.clear("");
                    *chancery_base::lock(&last.unconfirmed) = Some(maker.created_at_ms);
                    tracing::info!(
                        cluster = %header.cluster_id,
                        stale_ms = maker.stale_ms,
                        "backup written"
                    );
                }
                Err(error) => {
                    tracing::warn!(%error, "backup failed");
                    BACKUP_FAILED.note("", format!("the last backup failed: {error}"));
                    // The caller may have disconnected, which may be the reason.
                    let _ = send(&runtime, &sender, Err(Status::internal(error.to_string())));
                }
            }
        };
        std::thread::Builder::new()
            .name("backup".into())
            .spawn(make)
            .map_err(|e| Status::internal(format!("cannot start the backup: {e}")))?;
        Ok(freshness.mark(Response::new(ReceiverStream::new(receiver).boxed())))
    }
}

/// Age of state that no quorum confirmed; -1 if unknown.
fn stale_ms(freshness: Freshness) -> Option<i64> {
    match freshness {
        Freshness::Linearizable => None,
        Freshness::Stale(age) => {
            Some(age.map_or(-1, |a| i64::try_from(a.as_millis()).unwrap_or(i64::MAX)))
        }
    }
}

fn unconfirmed(freshness: Freshness) -> Status {
    let age = match stale_ms(freshness) {
        Some(ms) if ms >= 0 => format!("was last confirmed {ms} ms ago"),
        _ => "has not been confirmed since this node started".to_owned(),
    };
    Status::unavailable(format!(
        "no quorum confirms the state of this node, which {age}, so acknowledged writes may be missing; restart \
         other nodes, or back up this state with -staleOK"
    ))
}

/// Sends within [`SEND_TIMEOUT`]; blocks.
fn send(runtime: &Handle, sender: &mpsc::Sender<Message>, message: Message) -> io::Result<()> {
    let sent =
        runtime.block_on(async { tokio::time::timeout(SEND_TIMEOUT, sender.send(message)).await });
    match sent {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(io::Error::other("the caller disconnected")),
        Err(_) => Err(io::Error::other(format!(
            "the caller read nothing for {} s",
            SEND_TIMEOUT.as_secs()
        ))),
    }
}

/// Sends what is written to it as messages of [`CHUNK_BYTES`].
struct ChunkWriter {
    runtime: Handle,
    sender: mpsc::Sender<Message>,
    chunk: Vec<u8>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() == CHUNK_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::take(&mut self.chunk);
        send(&self.runtime, &self.sender, Ok(api::SaveResponse { chunk }))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn chunk_writer_sends_bytes_in_order_and_in_chunks() {
        let (sender, mut receiver) = mpsc::channel(QUEUE_MAX);
        let runtime = Handle::current();
        let bytes: Vec<u8> = (0..CHUNK_BYTES * 5 / 2).map(|n| (n % 251) as u8).collect();
        let expected = bytes.clone();
        let writer = std::thread::spawn(move || {
            let mut out = ChunkWriter {
                runtime,
                sender,
                chunk: Vec::new(),
            };
            for part in bytes.chunks(100_000) {
                out.write_all(part)?;
            }
            out.flush()
        });
        let (mut seen, mut sizes) = (Vec::new(), Vec::new());
        while let Some(message) = receiver.recv().await {
            let chunk = message.unwrap().chunk;
            sizes.push(chunk.len());
            seen.extend(chunk);
        }
        writer.join().unwrap().unwrap();
        assert!(seen == expected);
        assert_eq!(sizes, [CHUNK_BYTES, CHUNK_BYTES, CHUNK_BYTES / 2]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn chunk_writer_disconnected_caller_is_error() {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        drop(receiver);
        let runtime = Handle::current();
        let ended = std::thread::spawn(move || {
            let chunk = vec![1];
            ChunkWriter {
                runtime,
                sender,
                chunk,
            }
            .flush()
        });
        let error = ended.join().unwrap().unwrap_err();
        assert_eq!(error.to_string(), "the caller disconnected");
    }

    #[test]
    fn unconfirmed_state_is_unavailable_with_age() {
        let age = Freshness::Stale(Some(Duration::from_millis(1_500)));
        assert_eq!(stale_ms(age), Some(1_500));
        let status = unconfirmed(age);
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert!(
            status.message().contains("confirmed 1500 ms ago"),
            "{status:?}"
        );
        assert!(status.message().contains("-staleOK"), "{status:?}");
        assert_eq!(stale_ms(Freshness::Stale(None)), Some(-1));
        assert_eq!(stale_ms(Freshness::Linearizable), None);
    }
}
