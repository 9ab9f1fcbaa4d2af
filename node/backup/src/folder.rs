//! What a server keeps about its full backups. The server and `chancery backup full` share this folder.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use chancery_base::own_files::hand_over;
use chancery_base::secret_file::SecretFile;
use chancery_base::{NewFile, environment};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::WriterKey;
use crate::sender::Sent;

/// Its name in the data directory.
pub const FOLDER: &str = "full-backup";
const KEY: &str = "key";
/// An empty file that exists from before a command creates a cluster until that cluster has a key.
const FIRST_KEY_DUE: &str = "first-key-due";
const LAST: &str = "last";
const DATA_DIR_OF_PACKAGES: &str = "/var/lib/chancery";
/// Version 0.5.0 wrote the recovery key there, and made no record of that.
const KEY_FILE_OF_OLDER_PACKAGES: &str = "/etc/credstore/chancery.recovery-key";
/// systemd starts a backup when this file is written.
const DUE: &str = "due";
const SENT: &str = "sent";
/// An empty file that exists once this server knows of a backup of any member.
const IN_USE: &str = "in-use";
/// Has the path of the file to which a command has written the recovery key.
const RECOVERY_KEY_PATH: &str = "recovery-key-path";
/// Begins the name of a backup that waits to be sent to the object store.
const OUTBOX: &str = "outbox_";
const BYTES_MAX: usize = 1 << 20;

/// The result of `chancery backup full`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LastFullBackup {
    /// The cluster that it is of.
    pub cluster_id: String,
    /// Unix seconds; `None` if no attempt has succeeded.
    pub written_at: Option<i64>,
    /// The recovery key that opens it.
    pub key_id: String,
    /// [`crate::Facts::fingerprint`].
    pub fingerprint: String,
    /// [`chancery_raft_store::model::Cluster::withdrawals`] in that backup.
    pub withdrawals: u64,
    /// [`crate::Facts::tainted_roots`], each with the time of the first backup that had it. Empty if the backup has no
    /// other root to sign with.
    pub tainted_roots: BTreeMap<String, i64>,
    /// What a restore needs from elsewhere.
    pub lacks: Vec<String>,
    /// Why the last attempt failed, or is incomplete.
    pub failure: Option<String>,
}

/// A backup that waits to be sent to the object store.
pub(crate) struct Waiting {
    pub(crate) path: PathBuf,
    pub(crate) cluster_id: String,
    pub(crate) key_id: String,
    pub(crate) log_index: u64,
    pub(crate) written_at: i64,
}

impl Waiting {
    /// The server and a command may both remove it.
    pub(crate) fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.path).or_else(|error| {
            if self.path.exists() {
                Err(error)
            } else {
                Ok(())
            }
        })
    }
}

/// Most files with a recovery key that are remembered.
const KEY_FILES_MAX: usize = 4;
const PRIVATE_FOLDERS: [&str; 2] = ["/tmp", "/var/tmp"];

/// Paths of the files in which commands have left or found a recovery key.
#[derive(Default)]
pub(crate) struct KeyFiles {
    pub(crate) present: Vec<String>,
    /// This process cannot find out whether they exist.
    pub(crate) unseen: Vec<String>,
}

/// The folder. Methods fail if a file cannot be read or written.
#[derive(Clone)]
pub struct Folder {
    pub(crate) data_dir: PathBuf,
}

impl Folder {
    /// It is created with its first file.
    pub fn of(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
        }
    }

    /// The key for the backups of this cluster.
    pub fn key(&self, cluster_id: &str) -> anyhow::Result<Option<WriterKey>> {
        Ok(self.any_key()?.filter(|key| key.cluster_id == cluster_id))
    }

    /// Replaces the key.
    pub fn set_key(&self, key: &WriterKey) -> anyhow::Result<()> {
        self.write(KEY, &key.to_bytes())?;
        // The key is stored, and a file that stays has no effect beside it.
        let _ = fs::remove_file(self.path(FIRST_KEY_DUE));
        Ok(())
    }

    /// Records that a command is about to create a cluster, and then its first key.
    pub fn note_first_key_due(&self) -> anyhow::Result<()> {
        self.write(FIRST_KEY_DUE, &[])
    }

    /// Whether that command has ended before it stored the key.
    pub fn is_first_key_due(&self) -> bool {
        self.path(FIRST_KEY_DUE).exists()
    }

    /// Keeps the key for the cluster that a restore or a recovery creates here. A damaged key does not stop those.
    pub fn pass_key_to(&self, cluster_id: &str) -> anyhow::Result<()> {
        let Ok(Some(mut key)) = self.any_key() else {
            return Ok(());
        };
        cluster_id.clone_into(&mut key.cluster_id);
        self.set_key(&key)
    }

    /// A record that cannot be read counts as no backup.
    pub fn last(&self, cluster_id: &str) -> LastFullBackup {
        self.read(LAST)
            .ok()
            .and_then(|bytes| serde_json::from_slice::<LastFullBackup>(&bytes?).ok())
            .filter(|last| last.cluster_id == cluster_id)
            .unwrap_or_else(|| LastFullBackup {
                cluster_id: cluster_id.to_owned(),
                ..LastFullBackup::default()
            })
    }

    /// Records a result.
    pub fn set_last(&self, last: &LastFullBackup) -> anyhow::Result<()> {
        self.write(LAST, &serde_json::to_vec(last)?)
    }

    /// Records that this file has the recovery key, so that the server can report it until it is gone.
    pub fn note_recovery_key_file(&self, file: &Path) -> anyhow::Result<()> {
        // A pipe has no such path.
        let Some(file) = file.canonicalize().ok().filter(|file| file.is_file()) else {
            return Ok(());
        };
        let mut files = self.noted_key_files();
        files.retain(|other| *other != file && other.is_file());
        files.insert(0, file);
        files.truncate(KEY_FILES_MAX);
        let paths = Vec::from_iter(files.iter().map(|file| file.as_os_str().as_bytes()));
        self.write(RECOVERY_KEY_PATH, &paths.join(&0))
    }

    /// What has become of those files.
    pub(crate) fn recovery_key_files(&self) -> KeyFiles {
        let mut files = KeyFiles::default();
        let mut paths = self.noted_key_files();
        let of_package = PathBuf::from(KEY_FILE_OF_OLDER_PACKAGES);
        if self.data_dir == Path::new(DATA_DIR_OF_PACKAGES) && !paths.contains(&of_package) {
            paths.push(of_package);
        }
        for path in paths {
            let shown = path.display().to_string();
            match path.metadata() {
                Ok(found) if found.is_file() => files.present.push(shown),
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    files.unseen.push(shown);
                }
                // The package's service has empty folders of its own in their place.
                Err(_)
                    if PRIVATE_FOLDERS
                        .iter()
                        .any(|folder| path.starts_with(folder)) =>
                {
                    files.unseen.push(shown);
                }
                _ => {}
            }
        }
        files
    }

    fn noted_key_files(&self) -> Vec<PathBuf> {
        let paths = self.read(RECOVERY_KEY_PATH).ok().flatten();
        paths.map_or_default(|paths| {
            let paths = paths.split(|byte| *byte == 0);
            paths.map(|path| OsStr::from_bytes(path).into()).collect()
        })
    }

    /// Leaves a backup for the server to send, in place of those that it has not sent yet.
    pub fn put_in_outbox(
        &self,
        key: &WriterKey,
        log_index: u64,
        written_at: i64,
        mut backup: impl io::Read,
    ) -> anyhow::Result<()> {
        let path = self.path(&format!(
            "{OUTBOX}{}_{}_{log_index}_{written_at}",
            key.cluster_id,
            key.id()
        ));
        let earlier = self.outbox()?;
        // A fixed name, so that the next attempt replaces the remains of an interrupted one.
        let new = NewFile::create(self.path("outbox.new"), 0o600)?;
        io::copy(&mut backup, &mut new.file())
            .with_context(|| format!("cannot write {}", path.display()))?;
        hand_over(&self.data_dir, |name| name == FOLDER)?;
        new.keep(&path)?;
        Ok(earlier
            .iter()
            .filter(|other| other.path != path)
            .try_for_each(Waiting::remove)?)
    }

    pub(crate) fn outbox(&self) -> io::Result<Vec<Waiting>> {
        let parse = |item: fs::DirEntry| {
            let name = item.file_name().into_string().ok()?;
            let mut parts = name.strip_prefix(OUTBOX)?.split('_');
            Some(Waiting {
                path: item.path(),
                cluster_id: parts.next()?.to_owned(),
                key_id: parts.next()?.to_owned(),
                log_index: parts.next()?.parse().ok()?,
                written_at: parts.next()?.parse().ok()?,
            })
        };
        Ok(self
            .data_dir
            .join(FOLDER)
            .read_dir()?
            .flatten()
            .filter_map(parse)
            .collect())
    }

    pub(crate) fn sent(&self) -> Option<Sent> {
        serde_json::from_slice(&self.read(SENT).ok()??).ok()
    }

    pub(crate) fn set_sent(&self, sent: &Sent) -> anyhow::Result<()> {
        self.write(SENT, &serde_json::to_vec(sent)?)
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.path(IN_USE).exists()
    }

    pub(crate) fn set_in_use(&self) -> anyhow::Result<()> {
        self.write(IN_USE, &[])
    }

    pub(crate) fn ask_for_backup(&self) -> io::Result<()> {
        let mut file = fs::File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(self.path(DUE))?;
        writeln!(file, "{}", environment::now())
    }

    /// The key, whichever cluster it is for.
    pub fn any_key(&self) -> anyhow::Result<Option<WriterKey>> {
        self.read(KEY)?
            .map(|bytes| WriterKey::parse(&bytes))
            .transpose()
            .with_context(|| self.path(KEY).display().to_string())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.data_dir.join(FOLDER).join(name)
    }

    fn read(&self, name: &str) -> anyhow::Result<Option<Zeroizing<Vec<u8>>>> {
        let path = self.path(name);
        if matches!(path.try_exists(), Ok(false)) {
            return Ok(None);
        }
        Ok(Some(
            SecretFile::document(&path, BYTES_MAX)
                .may_be_open(true)
                .read()?,
        ))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        let folder = self.data_dir.join(FOLDER);
        ensure!(
            !folder.is_symlink(),
            "{} is a link; remove it",
            folder.display()
        );
        let path = self.path(name);
        let write = || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&folder)?;
            let new = NewFile::beside(&path, 0o600)?;
            // Before the file has its name, so that the server never finds one of root.
            hand_over(&self.data_dir, |name| name == FOLDER)?;
            new.finish(bytes, &path)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}
