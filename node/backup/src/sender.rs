//! Sends this server's full backups and its admin log to the object store. Nothing else waits for that.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use chancery_audit_log::SegmentName;
use chancery_audit_log::read::Position;
use chancery_base::environment::Stopwatch;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::consensus::BACKUP_NOT_SENT;
use chancery_telemetry::rfc3339;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::archive::{self, Files};
use crate::store::{Address, Kind, Name, Store};
use crate::{Folder, WriterKey, admin_log, writer_proof};

const INTERVAL: Duration = Duration::from_secs(2);
/// Failures are reported after this time.
const PATIENCE: Duration = Duration::from_secs(60);
/// A long log must not delay the next backup.
const PIECES_IN_ROUND: usize = 32;

/// What a server has sent to one store, for one cluster and recovery key.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sent {
    to: String,
    /// The segment and the index at which the log continues.
    log_end: Option<(String, u64)>,
    locked: BTreeSet<u64>,
    /// When the last backup was written, in Unix seconds.
    pub(crate) backup_at: Option<i64>,
    /// The file is behind, because it could not be written.
    #[serde(skip)]
    is_unsaved: bool,
}

impl Sent {
    /// A record that cannot be read counts as none, so everything is sent again under new names.
    pub(crate) fn load(folder: &Folder, address: &Address, key: &WriterKey) -> Self {
        let mut sent = Self::default();
        sent.continue_to(folder, destination(address, key));
        sent
    }

    /// Reads the file only for another destination. Otherwise a server with a full disk would send the same again and again.
    fn continue_to(&mut self, folder: &Folder, to: String) {
        if self.to != to {
            *self = folder.sent().filter(|sent| sent.to == to).unwrap_or(Self {
                to,
                ..Self::default()
            });
        } else if self.is_unsaved {
            self.save(folder);
        }
    }

    /// Sending continues after a failure, because the store matters most when the disk fails.
    fn save(&mut self, folder: &Folder) {
        let error = folder.set_sent(self).err();
        if let Some(error) = error.as_ref().filter(|_| !self.is_unsaved) {
            tracing::warn!(
                "{error:#}; sending to the object store continues, but a restart would send some objects again"
            );
        }
        self.is_unsaved = error.is_some();
    }
}

fn destination(address: &Address, key: &WriterKey) -> String {
    format!("{address} {} {}", key.cluster_id, key.id())
}

/// The background task.
pub struct Sender {
    /// Has the log position, and the locked servers.
    pub state: StateHandle,
    /// This server's files.
    pub folder: Folder,
    /// Its audit directory.
    pub audit_directory: PathBuf,
    /// Its peer key, as PKCS#8.
    pub peer_key: Zeroizing<Vec<u8>>,
    /// The store.
    pub address: Address,
}

impl Sender {
    /// Starts a thread, because the work reads files and encrypts.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(self) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        std::thread::Builder::new()
            .name("backup-sender".into())
            .spawn(move || runtime.block_on(self.run()))
            .map(drop)
    }

    async fn run(self) {
        let (mut store, mut failing) = (None, None::<Stopwatch>);
        let node = format!("node {}", self.state.consensus().me());
        let mut sent = Sent::default();
        loop {
            match self.round(&mut store, &mut sent).await {
                Ok(()) => {
                    failing = None;
                    BACKUP_NOT_SENT.clear(&node);
                }
                Err(error) => {
                    let cause = format!(
                        "{node} cannot send to {}: {:.500}",
                        self.address,
                        format!("{error:#}")
                    );
                    if failing.is_none() {
                        tracing::warn!("{cause}; retrying");
                    }
                    if failing.get_or_insert_with(Stopwatch::start).elapsed() > PATIENCE {
                        BACKUP_NOT_SENT.raise(&node, cause);
                    }
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn round(&self, store: &mut Option<Store>, sent: &mut Sent) -> anyhow::Result<()> {
        let cluster_id = self.state.local().cluster().id.clone();
        let key = self
            .folder
            .key(&cluster_id)?
            .context("the cluster has no recovery key; run `chancery backup recovery-key`")?;
        let store = match store {
            Some(store) => store,
            None => store.insert(Store::for_writing(&self.address)?),
        };
        let me = self.state.consensus().me();
        sent.continue_to(&self.folder, destination(&self.address, &key));
        let name = |kind, node_id, detail: &str| {
            Name::new(
                &key,
                kind,
                self.state.registry().applied_index(),
                node_id,
                detail,
            )
        };

        let locked =
            BTreeSet::from_iter(self.state.local().rotations().stolen_nodes.iter().copied());
        for node_id in &locked - &sent.locked {
            let name = name(Kind::Locked, node_id, &rfc3339(self.state.own_clock()));
            store
                .put(&name, &self.seal(&key, Files::new())?[..])
                .await?;
            sent.locked.insert(node_id);
            sent.save(&self.folder);
        }
        for _ in 0..PIECES_IN_ROUND {
            let from = sent.log_end.as_ref().and_then(|(segment, index)| {
                Some(Position {
                    segment: SegmentName::parse(segment)?,
                    index: *index,
                })
            });
            let Some((file, end)) = admin_log::next(&self.audit_directory, from)
                .context("cannot read the admin log")?
            else {
                break;
            };
            let object = self.seal(&key, Files::from([(admin_log::name(0), file.into())]))?;
            store
                .put(&name(Kind::Log, me, &end.segment.to_string()), &object[..])
                .await?;
            sent.log_end = Some((end.segment.to_string(), end.index));
            sent.save(&self.folder);
        }
        for waiting in self.folder.outbox()? {
            if (&waiting.cluster_id, &waiting.key_id) == (&cluster_id, &key.id()) {
                let name = Name::new(
                    &key,
                    Kind::Backup,
                    waiting.log_index,
                    me,
                    &rfc3339(waiting.written_at),
                );
                store.put(&name, File::open(&waiting.path)?).await?;
                sent.backup_at = Some(waiting.written_at);
                sent.save(&self.folder);
            }
            waiting.remove()?;
        }
        Ok(())
    }

    fn seal(&self, key: &WriterKey, mut files: Files) -> anyhow::Result<Vec<u8>> {
        writer_proof::add(&mut files, &self.peer_key)?;
        let mut object = Vec::new();
        archive::write(&mut object, key, &files, io::empty(), 0)?;
        Ok(object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continue_to_while_the_file_cannot_be_written_keeps_the_position() {
        let data_dir = tempfile::tempdir().unwrap();
        let folder = Folder::of(data_dir.path());
        let obstacle = data_dir.path().join(crate::folder::FOLDER).join("sent");
        std::fs::create_dir_all(&obstacle).unwrap();
        let end = Some(("20260131T120000.000Z".to_owned(), 7));

        let mut sent = Sent::default();
        sent.continue_to(&folder, "store".to_owned());
        sent.log_end.clone_from(&end);
        sent.save(&folder);
        sent.continue_to(&folder, "store".to_owned());
        assert_eq!(sent.log_end, end);
        assert!(folder.sent().is_none());

        std::fs::remove_dir(&obstacle).unwrap();
        sent.continue_to(&folder, "store".to_owned());
        assert_eq!(folder.sent().unwrap().log_end, end);

        sent.continue_to(&folder, "another store".to_owned());
        assert_eq!(sent.log_end, None);
    }
}
