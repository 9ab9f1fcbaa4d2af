//! The file in which an agent keeps what it serves, for its next process, and a second one for its JWT-SVIDs
//! and WIT-SVIDs. They have private keys, so they are only ever on a file system in memory.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_base::{environment, folders};
use zeroize::Zeroizing;

use crate::config::Config;

/// Begins the name of each file, so that no other file of the folder is deleted.
const PREFIX: &str = "svids-";
/// The file in `data_dir` that has the path of the current file.
const PATH_FILE: &str = "agent.cache-path";
/// Another agent may still write a file whose time is this close.
const WRITE_TIME_MAX: i64 = 60;

/// Its time of modification is the expiry of its last SVID.
#[derive(Clone)]
pub(super) struct RestartFile {
    folder: PathBuf,
    path: PathBuf,
}

impl RestartFile {
    /// Chooses the folder, and deletes the expired files of other agents in it. The date may be wrong, so the ages of
    /// the SVIDs decide about this agent's file.
    ///
    /// # Errors
    /// Why each folder is unsuitable.
    pub(super) fn open(config: &Config) -> Result<Self, String> {
        let folders = match &config.cache.directory {
            Some(configured) => vec![configured.clone()],
            None => default_folders(std::env::var_os),
        };
        let broker = config.broker.as_ref().and_then(|b| b.socket_path.as_ref());
        let sockets = [
            Some(&config.socket_path),
            config.admin_socket_path.as_ref(),
            broker,
        ];
        let mounted: Vec<_> = sockets
            .into_iter()
            .flatten()
            .filter_map(|s| s.parent())
            .collect();
        let file = Self::in_first_of(folders, &mounted, &config.data_dir);
        let path = file.as_ref().map_or(Path::new(""), |file| &file.path);
        record_path(&config.data_dir, path)
            .map_err(|error| format!("{}: {error}", config.data_dir.join(PATH_FILE).display()))?;
        file
    }

    fn in_first_of(
        folders: Vec<PathBuf>,
        mounted: &[&Path],
        data_dir: &Path,
    ) -> Result<Self, String> {
        let mut problems = Vec::new();
        for folder in folders {
            let path = folder.join(file_name(data_dir));
            match prepare(&folder, mounted, &path) {
                Ok(()) => return Ok(Self { folder, path }),
                Err(error) => problems.push(format!("{}: {error}", folder.display())),
            }
        }
        Err(problems.join("; "))
    }

    /// The file for tokens. It is deleted with this one.
    pub(super) fn for_tokens(&self) -> Self {
        Self {
            folder: self.folder.clone(),
            path: tokens_path(&self.path),
        }
    }

    pub(super) fn exists(&self) -> bool {
        self.path.exists()
    }

    pub(super) fn read(&self) -> io::Result<Zeroizing<Vec<u8>>> {
        std::fs::read(&self.path).map(Zeroizing::new)
    }

    /// Replaces the file. `expires_at` is in Unix seconds.
    pub(super) fn write(&self, bytes: &[u8], expires_at: i64) -> io::Result<()> {
        // systemd-logind may have deleted it, and another user may have created it since.
        folders::make_private(&self.folder)?;
        let mut file = tempfile::NamedTempFile::with_prefix_in(PREFIX, &self.folder)?;
        file.write_all(bytes)?;
        file.as_file().set_modified(unix_time(expires_at))?;
        file.persist(&self.path)?;
        Ok(())
    }

    pub(super) fn remove(&self) {
        remove(&self.path);
    }
}

/// The files that the last agent with this `data_dir` has left.
pub(crate) fn cache_files(data_dir: &Path) -> Vec<PathBuf> {
    let path = recorded_path(data_dir);
    // The agent's user can write the record, and must not make root delete another file.
    let is_own = path.ends_with(file_name(data_dir));
    let files = [tokens_path(&path), path].into_iter();
    files.filter(|path| is_own && path.exists()).collect()
}

fn tokens_path(path: &Path) -> PathBuf {
    path.with_extension("tokens")
}

fn remove(path: &Path) {
    for path in [path, &tokens_path(path)] {
        if let Err(error) = std::fs::remove_file(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::error!(%error, path = %path.display(), "cannot delete the cached SVIDs; delete the file before the agent restarts");
        }
    }
}

fn recorded_path(data_dir: &Path) -> PathBuf {
    OsString::from_vec(std::fs::read(data_dir.join(PATH_FILE)).unwrap_or_default()).into()
}

/// The folder can differ between starts, for example by hand and under systemd. Only the file of the last
/// start is current: any other may have what was withdrawn since.
fn record_path(data_dir: &Path, path: &Path) -> io::Result<()> {
    let previous = recorded_path(data_dir);
    if previous == path {
        return Ok(());
    }
    // A copy of another agent's `data_dir` names that agent's file.
    let own = file_name(data_dir);
    for outdated in [&previous, path]
        .into_iter()
        .filter(|path| path.ends_with(&own))
    {
        remove(outdated);
    }
    chancery_base::replace_file(&data_dir.join(PATH_FILE), path.as_os_str().as_bytes())
}

fn file_name(data_dir: &Path) -> String {
    let data_dir: PathBuf = data_dir.components().collect();
    let hash = digest(&SHA256, data_dir.as_os_str().as_bytes());
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(hash))
}

/// The service's own folder, then folders of this user. Containers that share the host's IPC namespace see
/// `/dev/shm`, so it comes last.
fn default_folders(variable: fn(&'static str) -> Option<OsString>) -> Vec<PathBuf> {
    let below = |name, folder| {
        std::env::split_paths(&variable(name)?)
            .next()
            .map(|dir| dir.join(folder))
    };
    let uid = rustix::process::geteuid();
    let folders = [
        below("RUNTIME_DIRECTORY", "cache"),
        uid.is_root().then(|| "/run/chancery-agent-cache".into()),
        below("XDG_RUNTIME_DIR", "chancery-agent-cache"),
        Some(format!("/dev/shm/chancery-agent-cache-{uid}").into()),
    ];
    folders
        .into_iter()
        .flatten()
        .filter(|folder| folder.is_absolute())
        .collect()
}

fn prepare(folder: &Path, mounted: &[&Path], own: &Path) -> io::Result<()> {
    let existing = folder.ancestors().find_map(|path| path.canonicalize().ok());
    let existing = existing.ok_or(io::ErrorKind::NotFound)?;
    if rustix::fs::statfs(&existing)?.f_type != nix::libc::TMPFS_MAGIC {
        return Err(io::Error::other("it is not on a tmpfs"));
    }
    let contains_it = |dir: &&&Path| {
        folder.starts_with(dir)
            || dir
                .canonicalize()
                .is_ok_and(|dir| existing.starts_with(dir))
    };
    if let Some(dir) = mounted.iter().find(contains_it) {
        let why = format!("workloads may mount {}, which has a socket", dir.display());
        return Err(io::Error::other(why));
    }
    folders::make_private(folder)?;
    let expired = unix_time(environment::now() - WRITE_TIME_MAX);
    for file in std::fs::read_dir(folder)?.flatten() {
        let modified = file.metadata().and_then(|found| found.modified());
        if file.file_name().as_bytes().starts_with(PREFIX.as_bytes())
            && file.path() != own
            && modified.is_ok_and(|at| at < expired)
        {
            // Another agent may be faster.
            let _ = std::fs::remove_file(file.path());
        }
    }
    Ok(())
}

fn unix_time(seconds: i64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn open(folders: &[&Path], mounted: &Path, data_dir: &str) -> Result<RestartFile, String> {
        let folders = folders.iter().map(PathBuf::from).collect();
        RestartFile::in_first_of(folders, &[mounted], Path::new(data_dir))
    }

    #[test]
    fn open_refuses_disks_and_the_folders_of_sockets() {
        let memory = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let (public, link) = (memory.path().join("public"), memory.path().join("link"));
        std::fs::create_dir(&public).expect("is created");
        std::os::unix::fs::symlink(&public, &link).expect("is created");
        let unsuitable = [
            Path::new("/proc/cache"),
            &public.join("cache"),
            &link.join("cache"),
        ];
        let error = open(&unsuitable, &public, "/a")
            .err()
            .expect("has no folder");
        assert!(
            error.starts_with("/proc/cache: it is not on a tmpfs"),
            "{error}"
        );
        assert_eq!(error.matches("workloads may mount").count(), 2, "{error}");
        assert!(!public.join("cache").exists());

        let private = memory.path().join("cache");
        let file = open(&[unsuitable[1], &private], &public, "/a").expect("has a folder");
        file.write(b"key", environment::now() + 60).expect("writes");
        let mode = |path: &Path| path.metadata().expect("exists").mode() & 0o777;
        assert_eq!((mode(&private), mode(&file.path)), (0o700, 0o600));
    }

    #[test]
    fn cache_files_lists_only_those_of_this_data_dir() {
        let memory = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let data_dir = memory.path();
        let with_slash = format!("{}/", data_dir.display());
        let listed = |file: &RestartFile| {
            record_path(data_dir, &file.path).expect("is recorded");
            for file in [file, &file.for_tokens()] {
                file.write(b"key", environment::now() + 60).expect("writes");
            }
            cache_files(data_dir).len()
        };
        let file = |data_dir| open(&[memory.path()], Path::new("/none"), data_dir).expect("opens");
        assert_eq!(listed(&file("/other")), 0);
        assert_eq!(listed(&file(&with_slash)), 2);
        file(&with_slash).remove();
        assert!(cache_files(data_dir).is_empty());
    }

    #[test]
    fn open_deletes_only_expired_files_of_other_agents() {
        let memory = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let file = |data_dir| open(&[memory.path()], Path::new("/none"), data_dir).expect("opens");
        let other = std::fs::File::create(memory.path().join("other")).expect("is created");
        other.set_modified(unix_time(0)).expect("changes");
        file("/a")
            .write(b"a", environment::now() + 60)
            .expect("writes");
        file("/b")
            .write(b"b", environment::now() - 3_600)
            .expect("writes");
        let expired = file("/b");
        assert!(expired.exists());
        assert_eq!(*file("/a").read().expect("is kept"), b"a");
        assert!(!expired.exists());
        file("/c");
        assert!(file("/a").exists());
        assert!(memory.path().join("other").exists());
    }
}
