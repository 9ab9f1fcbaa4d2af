//! The data directory of a node: its lock, its quarantine, and the commands that found a cluster in
//! it or set it aside.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use chancery_base::environment::uuid_v4;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::{Config, Defaults};

use super::node::load_or_create_record;
use super::own_files::{check_owner, give_to_owner};

/// File with the reason why no server may run on the data directory.
pub(crate) const QUARANTINE: &str = "quarantine";

/// A locked data directory. When it is dropped, files that root created there go to the owner of
/// the directory, so that a command of root leaves nothing that the service cannot use.
pub(crate) struct LockedDataDir {
    dir: PathBuf,
    _lock: File,
}

impl Drop for LockedDataDir {
    fn drop(&mut self) {
        give_to_owner(&self.dir);
    }
}

/// Creates the data directory if it is missing and locks it until the returned value is dropped.
/// Then it completes a restore or recovery that was interrupted.
///
/// Without the lock a second server would count the first one's starts, and could take its
/// unfinished store for the remains of a crash.
pub(crate) fn lock_data_dir(dir: &Path) -> anyhow::Result<LockedDataDir> {
    use rustix::fs::{FlockOperation, flock};
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .with_context(|| format!("cannot create the data directory {}", dir.display()))?;
    check_owner(dir)?;
    let path = dir.join("lock");
    let lock = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => anyhow!(
                "{}: permission denied; run this command as the user that owns the data directory",
                path.display()
            ),
            _ => anyhow::Error::new(error).context(format!("cannot open {}", path.display())),
        })?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {
            let locked = LockedDataDir {
                dir: dir.to_owned(),
                _lock: lock,
            };
            crate::backup::complete_exchange(dir)?;
            Ok(locked)
        }
        Err(rustix::io::Errno::WOULDBLOCK) => bail!(
            "another process uses the data directory {}: stop it first. A second server on this machine needs a data_dir of its own",
            dir.display()
        ),
        Err(error) => Err(error).with_context(|| format!("cannot lock {}", path.display())),
    }
}

/// Makes this node the first of a new cluster, which it founds at its next start. Others join with
/// tokens. Returns the cluster id.
///
/// # Errors
/// The node belongs to a cluster already, its configuration lists peers, has a join token or
/// lacks a choice, a server runs on the data directory, or the identity record cannot be written.
pub fn init_cluster(config: &Config) -> anyhow::Result<String> {
    if config.cluster.peers.len() > 1 {
        bail!(
            "[cluster] peers lists {} nodes, which form a cluster when they start: start them, or remove the list",
            config.cluster.peers.len()
        );
    }
    if config.cluster.join_token_file.is_some() {
        bail!("[cluster] join_token_file is for joining a cluster: remove it to create one");
    }
    if let Some(why) = config.unfit_to_found() {
        bail!(why);
    }
    let _lock = lock_data_dir(&config.data_dir)?;
    let mut record = load_or_create_record(config)?;
    if record.node_id != 0 {
        bail!(
            "{} belongs to node {} of cluster {} already: nothing was changed. To leave that cluster for good, run \
             `chancery cluster rejoin -yes`",
            config.data_dir.display(),
            record.node_id,
            record.cluster_id
        );
    }
    record.cluster_id = uuid_v4();
    record.node_id = 1;
    record.has_safe_defaults = config.defaults == Defaults::Safe;
    record.save(&config.data_dir)?;
    Ok(record.cluster_id)
}

/// A node whose files were set aside.
pub struct SetAside {
    /// Its id; 0 if the identity record could not be read.
    pub node_id: u64,
    /// Its cluster.
    pub cluster_id: String,
    /// Folder that has its identity, store and snapshots now.
    pub to: PathBuf,
}

/// Moves identity, store and snapshots of the node into a folder, so that it joins under a new id
/// at its next start. Returns `None` if it belongs to no cluster. The folder has the peer key and
/// the state: remove it when it is no longer needed.
///
/// # Errors
/// A server runs on the data directory, or the files cannot be moved.
pub fn set_aside(config: &Config) -> anyhow::Result<Option<SetAside>> {
    set_aside_locked(&config.data_dir, &lock_data_dir(&config.data_dir)?)
}

/// [`set_aside`] for a process that has locked the directory.
pub(super) fn set_aside_locked(dir: &Path, _: &LockedDataDir) -> anyhow::Result<Option<SetAside>> {
    // An unreadable record is one of the reasons to set a directory aside.
    let (node_id, cluster_id) = match IdentityRecord::load(dir) {
        Ok(Some(record)) => (record.node_id, record.cluster_id),
        Ok(None) if !store_path(dir).exists() => return Ok(None),
        Ok(None) | Err(_) => (0, String::new()),
    };
    let to = (1u32..)
        .map(|n| dir.join(format!("set-aside-{n}")))
        .find(|to| !to.exists())
        .unwrap_or_else(|| dir.join("set-aside"));
    fs::DirBuilder::new()
        .mode(0o700)
        .create(&to)
        .with_context(|| format!("cannot create {}", to.display()))?;
    // The identity record is moved last: after an interruption the next start still finds it, and
    // reports that the store is missing.
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let name = entry?.file_name();
        // `lost+found` is the file system's, in the root of a volume. The audit log and the backups continue.
        let kept = name == "lock"
            || name == chancery_audit::DIRECTORY
            || name == chancery_backup::FOLDER
            || name == "lost+found"
            || name.to_string_lossy().starts_with("set-aside");
        if !kept && name != "identity" {
            names.push(name);
        }
    }
    if IdentityRecord::path(dir).exists() {
        names.push("identity".into());
    }
    for name in names {
        let from = dir.join(&name);
        fs::rename(&from, to.join(&name))
            .with_context(|| format!("cannot move {} to {}", from.display(), to.display()))?;
    }
    File::open(dir)?.sync_all()?;
    Ok(Some(SetAside {
        node_id,
        cluster_id,
        to,
    }))
}

/// Marks the data directory, so that no later start serves its state: it differs from that of the
/// majority. Returns the error to stop with.
pub(super) fn quarantine(dir: &Path, index: u64) -> anyhow::Error {
    let why =
        format!("the state of this node differs from that of the majority at log entry {index}");
    prevent_starts(dir, &why);
    anyhow::anyhow!("{why}; let it join under a new id (chancery cluster rejoin -yes)")
}

/// Writes the quarantine file. The server refuses to start while it exists, and the package's unit
/// does not try.
pub(super) fn prevent_starts(dir: &Path, why: &str) {
    let path = dir.join(QUARANTINE);
    // Without the file the next start detects the cause again.
    if let Err(error) = fs::write(&path, format!("{why}\n")) {
        tracing::error!(%error, path = %path.display(), "cannot write the quarantine file");
    }
}

/// The store below a data directory.
pub(super) fn store_path(data_dir: &Path) -> PathBuf {
    data_dir.join("store")
}
