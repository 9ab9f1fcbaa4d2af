//! Replaces files atomically.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::environment::random;

/// Replaces the file `path`, or creates it with mode 0600. After a crash it has either the old or
/// the new content. The new content is first written to a file with the extension `new`.
///
/// # Errors
/// The new file cannot be written, synced or renamed.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    NewFile::create(path.with_extension("new"), 0o600)?.finish(bytes, path)
}

/// A file that gets its name only when it is complete. Until then, dropping it removes the file.
#[derive(Debug)]
pub struct NewFile {
    path: PathBuf,
    file: File,
    is_renamed: bool,
}

impl NewFile {
    /// Creates it under the temporary name `path`. A file that is there is removed: it may be a link,
    /// belong to another user, or have other permissions.
    pub fn create(path: PathBuf, mode: u32) -> io::Result<Self> {
        match Self::exclusive(path.clone(), mode) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                fs::remove_file(&path)?;
                Self::exclusive(path, mode)
            }
            created => created,
        }
    }

    /// Creates it at `path`, and fails if anything is there.
    pub(crate) fn exclusive(path: PathBuf, mode: u32) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let file = options
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&path)?;
        Ok(Self {
            path,
            file,
            is_renamed: false,
        })
    }

    /// Creates it under a hidden, random name in the folder of `name`, which several processes may replace
    /// at once.
    pub fn beside(name: &Path, mode: u32) -> io::Result<Self> {
        let hidden = format!(".new-{:016x}", u64::from_le_bytes(random()));
        Self::create(folder_of(name).join(hidden), mode)
    }

    /// Its temporary name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The open file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Writes `bytes`, and then does what [`NewFile::keep`] does.
    pub fn finish(mut self, bytes: &[u8], name: &Path) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.keep(name)
    }

    /// Syncs the file, renames it to `name`, and syncs the folder.
    pub fn keep(self, name: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        self.keep_unsynced(name)?;
        File::open(folder_of(name))?.sync_all()
    }

    /// Only renames it, so a power failure can leave it empty. For content that is fetched again then.
    pub fn keep_unsynced(mut self, name: &Path) -> io::Result<()> {
        fs::rename(&self.path, name)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            // If it cannot be removed, its name still shows that it is incomplete.
            let _ = fs::remove_file(&self.path);
        }
    }
}

pub(crate) fn folder_of(name: &Path) -> &Path {
    name.parent()
        .filter(|folder| !folder.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn finish_failed_rename_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let name = dir.path().join("folder");
        fs::create_dir(&name).unwrap();
        assert!(
            NewFile::beside(&name, 0o600)
                .unwrap()
                .finish(b"new", &name)
                .is_err()
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn replace_file_link_in_place_of_the_new_file_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let other = dir.path().join("other");
        fs::write(&other, "kept").unwrap();
        std::os::unix::fs::symlink(&other, dir.path().join("state.new")).unwrap();
        replace_file(&dir.path().join("state"), b"new").unwrap();
        assert_eq!(fs::read_to_string(other).unwrap(), "kept");
    }

    #[test]
    fn replace_file_existing_file_has_only_the_new_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        for content in ["the first content", "the second"] {
            replace_file(&path, content.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
        }
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(replace_file(&dir.path().join("missing/state"), b"").is_err());
    }
}
